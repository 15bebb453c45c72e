//! The command line definition. Doc comments here are the help texts.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use clap_complete::Shell;

use crate::access::audit::AuditCommand;
use crate::access::login::LoginArgs;
use crate::access::registry::RegistryCommand;
use crate::access::user_args::UserCommand;
use crate::context::ContextCommand;
use crate::controller::ControllerCommand;
use crate::controller::backup::{BackupArgs, RestoreArgs};
use crate::controller::doctor::DoctorArgs;
use crate::controller::init::InitArgs;
use crate::controller::serve::ServeArgs;
use crate::controller::upgrade::UpgradeCommand;
use crate::demo::{BenchArgs, DemoArgs};
use crate::gpu::GpuCommand;
use crate::job::JobCommand;
use crate::node::NodeCommand;
use crate::options::{FormatArgs, Global};
use crate::quota::QuotaCommand;
use crate::replay::ReplayCommand;
use crate::reservation::args::ReservationCommand;
use crate::simulate::SimulateArgs;
use crate::site::SiteCommand;
use crate::site::lending::{ListCommand, LoanCommand};
use crate::site::peering::{InviteArgs, JoinArgs};
use crate::store::StoreCommand;

/// Run GPU jobs on a site and, when it is full, on the sites that lend to it.
#[derive(Debug, Parser)]
#[command(name = "federation", version, max_term_width = 100, after_help = EXIT_CODES)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

const EXIT_CODES: &str = "\
Exit codes: 0 done; 1 other; 2 usage; 3 not found; 4 not allowed; 5 conflict; 6 unplaceable;
7 unreachable or timed out, safe to repeat; 8 outcome unknown, repeat with the printed request id.
`job wait` and `job run --wait` or `--follow` end with the job's own code, through restarts of the
controllers. If stderr says that the code is not the job's own: 124 time ran out; 125 the job was
lost, refused or cancelled, its results are lost or wait for space, or its site has not answered for
an hour. 130 Ctrl-C.";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// See it work: two sites on this machine, jobs that spill from one to the other
    Demo(DemoArgs),
    /// Measure start-up, latency, failover and memory on two sites on this machine
    Bench(BenchArgs),
    /// Found a site: its keys, its first controller and a context for its administrator
    Init(Box<InitArgs>),
    /// Run a controller
    Serve(ServeArgs),
    /// The controllers of a site
    #[command(subcommand)]
    Controller(ControllerCommand),
    /// Write the site's state to a file, while the site goes on
    Backup(BackupArgs),
    /// Found the site's group again from a backup, when no majority of it is left
    Restore(Box<RestoreArgs>),
    /// Look for what is wrong with the controllers, and say what to do; changes nothing
    Doctor(DoctorArgs),
    /// Which versions the controllers know, and raising that of the site
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Print a one-time token with which another site joins this one
    Invite(InviteArgs),
    /// Join the site that issued a token
    Join(JoinArgs),
    /// The sites that this one knows
    #[command(subcommand)]
    Site(SiteCommand),
    /// The machines of a site
    #[command(subcommand)]
    Node(NodeCommand),
    /// The processes that hold the files of a site's jobs
    #[command(subcommand)]
    Store(StoreCommand),
    /// The GPUs of a site, and what is known of their health
    #[command(subcommand)]
    Gpu(GpuCommand),
    /// How many GPUs of which class each site has
    Capacity(FormatArgs),
    /// Capacity promised between sites
    #[command(subcommand)]
    Grant(ListCommand),
    /// Jobs that run at another site than their home
    #[command(subcommand)]
    Loan(LoanCommand),
    /// How many GPUs organisations, projects and users may hold
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Nodes that are an account's alone for a time
    #[command(subcommand)]
    Reservation(ReservationCommand),
    /// Jobs
    #[command(subcommand)]
    Job(JobCommand),
    /// Logins with which jobs pull private container images
    #[command(subcommand)]
    Registry(RegistryCommand),
    /// The users of a site, their roles, keys and tokens
    #[command(subcommand)]
    User(UserCommand),
    /// Create a context from a one-time token
    Login(LoginArgs),
    /// The record of all changes, refusals and reads of secrets
    #[command(subcommand)]
    Audit(AuditCommand),
    /// What if: jobs of trace files on sites that you make up, with this very planner, in virtual time
    Simulate(Box<SimulateArgs>),
    /// Replay published scheduling protocols on trace files, with the published policies and ours
    #[command(subcommand)]
    Replay(ReplayCommand),
    /// Which site commands talk to
    #[command(subcommand)]
    Context(ContextCommand),
    /// Print the completion script of a shell
    Completion { shell: Shell },
    /// Write a page of the manual for each command into a folder, for `man`
    Manual {
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Print the version
    Version(FormatArgs),
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::controller::args::parse_lend;
    use crate::options::parse_span;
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
