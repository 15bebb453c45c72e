//! Arguments of `federation job …`.

use std::ffi::OsString;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum, ValueHint};
use federation_client::jobs::flags::{JobFlags, parse_label};
use federation_terminal::options::FormatArgs;
use specs::id::AccountId;
use specs::wire::listing::JobFilter;

/// Jobs that match all that is given.
#[derive(Debug, Args)]
pub(crate) struct FilterArgs {
    /// Only jobs in these states, as `job ls` prints them, such as `running,queued`; `failed` is any exit
    /// code but 0, and also `timeout`, `lost` and `refused`
    #[arg(long, value_delimiter = ',', value_name = "STATE")]
    pub(crate) state: Vec<String>,
    /// Only jobs with this label; may be repeated
    #[arg(long, value_parser = parse_label, value_name = "NAME=VALUE")]
    pub(crate) label: Vec<(String, String)>,
    /// Only jobs of this account and its subaccounts
    #[arg(long, short = 'A', value_name = "ACCOUNT")]
    pub(crate) account: Option<AccountId>,
    /// Only jobs that this user submitted
    #[arg(long = "user", short = 'u', alias = "submitter", value_name = "USER", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) submitter: Option<String>,
}

impl FilterArgs {
    pub(crate) fn into_filter(self) -> JobFilter {
        JobFilter {
            states: self.state,
            labels: self.label.into_iter().collect(),
            account: self.account,
            submitter: self.submitter.unwrap_or_default(),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct JobShowArgs {
    /// Job names, numbers, ids or id prefixes; `sweep[3]` for an element of an array
    #[arg(required = true, value_name = "JOB")]
    pub(crate) jobs: Vec<String>,
    /// Also print the values of the job's environment variables
    #[arg(long)]
    pub(crate) env: bool,
    /// Output format
    #[arg(
        short = 'o',
        long = "format",
        alias = "output",
        value_enum,
        default_value = "table",
        value_name = "FORMAT"
    )]
    pub(crate) format: ShowFormat,
    /// Omit the table's header row
    #[arg(long)]
    pub(crate) no_headers: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ShowFormat {
    /// A table for reading; its layout may change
    Table,
    /// JSON for scripts; its keys are stable
    Json,
    /// Ids only
    Name,
    /// The job file, which `job run` accepts
    Yaml,
}

#[derive(Debug, Args)]
pub(crate) struct JobCancelArgs {
    /// Job names, numbers, ids or id prefixes; `sweep[3]` for an element of an array
    #[arg(
        required_unless_present_any = ["state", "label", "account", "submitter"],
        value_name = "JOB"
    )]
    pub(crate) jobs: Vec<String>,
    #[command(flatten)]
    pub(crate) filter: FilterArgs,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum CheckFormat {
    /// A table for reading; its layout may change
    Table,
    /// The equivalent job file; where the job could run is printed to stderr
    Yaml,
    /// The same file as JSON
    Json,
}

#[derive(Debug, Args)]
pub(crate) struct JobCheckArgs {
    /// Job files, or a script and its arguments, as for `job run`; `-` reads stdin
    #[arg(required = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub(crate) files: Vec<OsString>,
    /// Output format
    #[arg(
        short = 'o',
        long = "format",
        alias = "output",
        value_enum,
        default_value = "table",
        value_name = "FORMAT"
    )]
    pub(crate) format: CheckFormat,
    #[command(flatten)]
    pub(crate) job: JobFlags,
}
