//! Options that several commands share, and the parsers of their values.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{ArgMatches, Args, Command, FromArgMatches, ValueEnum};
use specs::id::GpuIndex;
use specs::job::buckets::is_url;
use specs::jobfile::span_or_hint;
use specs::unit::{GpuCount, Millis};

#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// The context (saved site and credentials) to use instead of the current one
    #[arg(long, global = true, env = "SPILLWAY_CONTEXT", value_name = "NAME")]
    pub context: Option<String>,
    /// Connect to these controllers instead of the context's
    #[arg(long, global = true, value_delimiter = ',', value_name = "HOST:PORT")]
    pub server: Vec<String>,
    /// How long to wait for a response [default: 15s]; with `job wait`, `--wait` and `--follow`,
    /// how long to wait for completion
    #[arg(long, global = true, value_parser = parse_span, value_name = "SPAN")]
    pub timeout: Option<Millis>,
    /// Read from any reachable controller, even without a leader; the data may be outdated
    #[arg(long, global = true)]
    pub stale: bool,
    /// The configuration file [default: ~/.config/spillway/config.toml]
    #[arg(long, global = true, env = "SPILLWAY_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// A table for reading; its layout may change
    Table,
    /// JSON for scripts; its keys are stable
    Json,
    /// Names or ids only
    Name,
}

#[derive(Debug, Clone, Copy)]
pub struct FormatArgs {
    pub format: Format,
    pub no_headers: bool,
    /// A table keeps all its columns, even if the terminal is narrower.
    pub is_wide: bool,
}

impl FormatArgs {
    pub const TABLE: Self = Self { format: Format::Table, no_headers: false, is_wide: false };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FormatName {
    /// A table for reading; its layout may change
    Table,
    /// A table with all its columns, whatever the terminal's width
    Wide,
    /// JSON for scripts; its keys are stable
    Json,
    /// Names or ids only
    Name,
}

#[derive(Debug, Clone, Copy, Args)]
struct FormatFlags {
    /// Output format
    #[arg(
        short = 'o',
        long = "format",
        alias = "output",
        value_enum,
        default_value = "table",
        value_name = "FORMAT"
    )]
    format: FormatName,
    /// Omit the table's header row
    #[arg(long)]
    no_headers: bool,
}

impl Args for FormatArgs {
    fn augment_args(command: Command) -> Command {
        FormatFlags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        FormatFlags::augment_args_for_update(command)
    }
}

impl FromArgMatches for FormatArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let FormatFlags { format: name, no_headers } = FormatFlags::from_arg_matches(matches)?;
        let format = match name {
            FormatName::Table | FormatName::Wide => Format::Table,
            FormatName::Json => Format::Json,
            FormatName::Name => Format::Name,
        };
        Ok(Self { format, no_headers, is_wide: name == FormatName::Wide })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|updated| *self = updated)
    }
}

/// The destination of a copy. A URL would become a local folder such as `s3:`.
pub fn local_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        if path.to_str().is_some_and(is_url) {
            return Err(
                "a URL is not a local path; a job writes to a bucket with --outputs PATH=URL",
            );
        }
        Ok(path)
    })
}

/// A span of time: `500ms`, `30s`, `5m`, `2h`, `1h30m`, `1d`.
pub fn parse_span(text: &str) -> Result<Millis, String> {
    span_or_hint(text)
}

/// A size such as `500Gi`, in bytes.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let bytes = specs::jobfile::parse_mib(text).and_then(|mib| mib.checked_mul(1 << 20));
    bytes
        .filter(|bytes| *bytes > 0)
        .ok_or_else(|| format!("`{text}` is not a size such as `500Gi` or `20Ti`"))
}

pub fn parse_gpus(text: &str) -> Result<GpuCount, String> {
    text.parse().map(GpuCount).map_err(|_| format!("`{text}` is not a number of GPUs"))
}

pub fn parse_gpu(text: &str) -> Result<GpuIndex, String> {
    text.parse().map(GpuIndex).map_err(|_| format!("`{text}` is not the number of a GPU"))
}
