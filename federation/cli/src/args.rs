//! The command line definition. Doc comments here are the help texts.

use std::path::PathBuf;

use clap::{Args, CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use federation_demo::dev::DevArgs;
use federation_demo::router::RouterArgs;
use federation_demo::{BenchArgs, DemoArgs};
use federation_terminal::options::{FormatArgs, Global};

use crate::access::api_token::ApiTokenCommand;
use crate::access::audit::AuditCommand;
use crate::access::login::LoginArgs;
use crate::access::registry::RegistryCommand;
use crate::access::secret::SecretCommand;
use crate::access::sso::SsoCommand;
use crate::access::user_args::UserCommand;
use crate::context::ContextCommand;
use crate::controller::ControllerCommand;
use crate::controller::authority::AuthorityCommand;
use crate::controller::backup::{BackupArgs, RestoreArgs};
use crate::controller::doctor::DoctorArgs;
use crate::controller::init::InitArgs;
use crate::controller::serve::ServeArgs;
use crate::controller::upgrade::UpgradeCommand;
use crate::data::DataSetCommand;
use crate::endpoint::ExposedCommand;
use crate::gpu::GpuCommand;
use crate::help::{examples, spellings};
use crate::job::JobCommand;
use crate::job::notebook::NotebookArgs;
use crate::node::NodeCommand;
use crate::notify::NotifyCommand;
use crate::quota::QuotaCommand;
use crate::replay::ReplayCommand;
use crate::reservation::args::ReservationCommand;
use crate::simulate::SimulateArgs;
use crate::site::SiteCommand;
use crate::site::lending::{ListCommand, LoanCommand};
use crate::site::peering::{InviteArgs, JoinArgs};
use crate::site_file::{SiteExportArgs, SiteFileArgs};
use crate::status::StatusArgs;
use crate::store::StoreCommand;
use crate::usage::UsageCommand;
use crate::web::WebArgs;

/// Run GPU jobs at your site and, when it is full, at the sites that lend GPUs to it.
#[derive(Debug, Args)]
#[command(version, max_term_width = 100, after_help = EXIT_CODES, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl CommandFactory for Cli {
    fn command() -> clap::Command {
        let root = Self::augment_args(clap::Command::new("federation"));
        examples::add(spellings::add_aliases(root))
    }

    fn command_for_update() -> clap::Command {
        Self::command()
    }
}

impl Parser for Cli {}

const EXIT_CODES: &str = "\
Exit codes:
  0  Success                        5  Conflict with the current state
  1  Other error                    6  No site can run the job
  2  Invalid command line or file   7  Unreachable or timed out; safe to retry
  3  Not found                      8  Outcome unknown; retry with the printed
  4  Not allowed                       request id
                                  130  Interrupted

`job wait`, `run --wait` and `run --follow` exit with the job's exit code. They
keep waiting while controllers restart. Without such a code, they print the
reason and exit with 124 (timeout) or 125 (the job was lost, refused or
cancelled, its results are lost or wait for space, or its site has not answered
for an hour).";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Submit, list, inspect and cancel jobs, and fetch their logs and results
    #[command(subcommand)]
    Job(JobCommand),
    /// Show your jobs, the GPUs that you can get, your budget and what needs attention
    Status(StatusArgs),
    /// Store, share and fetch the data sets that jobs get with `--data`
    #[command(subcommand)]
    Data(DataSetCommand),
    /// Show the number of GPUs at each site, by model
    Capacity(FormatArgs),
    /// Manage the credentials with which jobs pull private container images
    #[command(subcommand)]
    Registry(RegistryCommand),
    /// Start JupyterLab and open it; its folder returns with each start
    Notebook(Box<NotebookArgs>),
    /// Manage the tokens and keys that jobs get with `--secret`
    #[command(subcommand)]
    Secret(SecretCommand),
    /// List the addresses of jobs with `--expose`, and manage their keys
    #[command(subcommand)]
    Endpoint(ExposedCommand),
    /// Manage your own tokens for scripts and the HTTP API
    #[command(subcommand)]
    Token(ApiTokenCommand),
    /// Install `sbatch`, `squeue` and Slurm's other commands as links to this program
    SlurmCommands {
        /// The directory for the links; it is created if necessary
        dir: PathBuf,
    },
    /// Set up single sign-on with OpenID Connect
    #[command(subcommand)]
    Sso(SsoCommand),
    /// Log in to a site with a one-time token, or with single sign-on
    Login(LoginArgs),
    /// Select the site that commands connect to
    #[command(subcommand)]
    Context(ContextCommand),
    /// Run a site with one node and its page on this machine, until Ctrl-C
    Dev(DevArgs),
    /// Run two sites with emulated GPUs on this machine, and move a job between them
    Demo(DemoArgs),
    /// Forward UDP datagrams to the servers of one demo site
    #[command(hide = true)]
    DemoRouter(RouterArgs),
    /// Simulate the scheduling of a job trace on sites that you describe
    Simulate(Box<SimulateArgs>),
    /// Compare Spillway's scheduler with published policies on a job trace
    #[command(subcommand)]
    Replay(ReplayCommand),
    /// Measure start-up, latency, failover and memory of two sites on this machine
    Bench(BenchArgs),
    /// Create a site: its keys, its first controller and the administrator's context
    Init(Box<InitArgs>),
    /// Run a controller
    Serve(ServeArgs),
    /// Add, list, replace and remove the site's controllers
    #[command(subcommand)]
    Controller(ControllerCommand),
    /// Add, list, drain and remove the machines that run jobs
    #[command(subcommand)]
    Node(NodeCommand),
    /// Show the health of GPUs, and take them out of service or return them
    #[command(subcommand)]
    Gpu(GpuCommand),
    /// Manage the servers that store the uploads, checkpoints and results of jobs
    #[command(subcommand)]
    Store(StoreCommand),
    /// Serve the web page and the HTTP API, for you or for all users of a site
    Web(WebArgs),
    /// Send messages about jobs and budgets, by mail or to a webhook
    #[command(subcommand)]
    Notify(NotifyCommand),
    /// Print a one-time token with which another site joins this one
    Invite(InviteArgs),
    /// Join the site that issued a token, or the sites of a members file
    Join(JoinArgs),
    /// List this site and its peers, and configure lending and placement
    #[command(subcommand, alias = "peer")]
    Site(SiteCommand),
    /// List or recall jobs that run on another site's GPUs
    #[command(subcommand)]
    Loan(LoanCommand),
    /// List the GPUs that one site has set aside for another
    #[command(subcommand)]
    Grant(ListCommand),
    /// Manage users, their roles, keys and tokens
    #[command(subcommand)]
    User(UserCommand),
    /// Manage the accounts of organisations, projects and users, with their quotas and budgets
    #[command(subcommand, name = "account", alias = "quota")]
    Quota(QuotaCommand),
    /// Report what accounts and peers have used, and settle with peers
    #[command(subcommand)]
    Usage(UsageCommand),
    /// Reserve nodes for an account
    #[command(subcommand)]
    Reservation(ReservationCommand),
    /// Read and verify the log of changes, denied requests and reads of secrets
    #[command(subcommand)]
    Audit(AuditCommand),
    /// Make the site's settings, accounts, users, prices and lend rules match a file
    Apply(SiteFileArgs),
    /// Show what `apply` would change; exits with 1 if there is anything
    Diff(SiteFileArgs),
    /// Print the site's settings, accounts, users, prices and lend rules as a file for `apply`
    Export(SiteExportArgs),
    /// Diagnose problems of the site and suggest fixes; changes nothing
    Doctor(DoctorArgs),
    /// Save the state of a running site to a file
    Backup(BackupArgs),
    /// Restore a site from a backup after the loss of most of its controllers
    Restore(Box<RestoreArgs>),
    /// Show or finalize an upgrade
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Replace the site's signing key
    #[command(subcommand)]
    Authority(AuthorityCommand),
    /// Print a shell completion script
    Completion {
        /// The shell that reads the script
        shell: Shell,
    },
    /// Write a man page for each command
    Manual {
        /// The directory for the pages
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Print the version
    Version(FormatArgs),
}

#[cfg(test)]
mod tests {
    use federation_terminal::options::parse_span;

    use super::*;
    use crate::controller::args::parse_lend;
    use specs::unit::GpuCount;
    use specs::unit::Millis;

    #[test]
    fn the_command_line_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_span_is_a_sum_of_numbers_with_units() {
        assert_eq!(parse_span("1h30m"), Ok(Millis(5_400_000)));
        assert_eq!(parse_span("500ms"), Ok(Millis(500)));
        for wrong in ["", "5", "s", "1.5h", "1 h", "-1s", "99999999999999999999s"] {
            assert!(parse_span(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_lending_rule_has_a_class_a_limit_and_a_reserve() {
        let rule = parse_lend("b200=8:2").unwrap();
        assert_eq!((rule.gpus_max, rule.keep_free), (GpuCount(8), GpuCount(2)));
        assert_eq!(rule.class.unwrap().as_str(), "b200");
        let rule = parse_lend("all=16").unwrap();
        assert_eq!((rule.class, rule.gpus_max, rule.keep_free), (None, GpuCount(16), GpuCount(0)));
        for wrong in ["b200", "b200=x", "=1", "b200=1:", "B 200=1"] {
            assert!(parse_lend(wrong).is_err(), "{wrong:?}");
        }
    }
}
