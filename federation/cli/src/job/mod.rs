//! `federation job …`.

pub(crate) mod architectures;
mod args;
mod cancel;
mod check;
mod cost;
mod dependencies;
mod describe;
mod fetch;
mod files;
pub(crate) mod input;
pub(crate) mod list;
pub(crate) mod logs;
mod lookup;
pub(crate) mod notebook;
mod ready;
mod rerun;
mod restart;
mod secrets;
mod session;
mod set;
mod show;
mod state;
mod submit;
mod wait;
mod why;

use clap::Subcommand;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::FormatArgs;
use federation_terminal::output;
use specs::jobfile;

use args::{JobCancelArgs, JobCheckArgs, JobShowArgs};
use list::JobListArgs;
use logs::LogsArgs;
use rerun::JobRerunArgs;
use session::{exec, port_forward, ssh_config, ssh_proxy};
use set::SetArgs;
use state::JobStateArgs;
use submit::RunArgs;

pub(crate) async fn run(app: &App, command: JobCommand) -> Outcome<()> {
    match command {
        JobCommand::Run(args) => Box::pin(submit::run(app, *args)).await,
        JobCommand::Rerun(args) => Box::pin(rerun::run(app, *args)).await,
        JobCommand::Check(args) => check::run(app, *args).await,
        JobCommand::Ls(args) => list::run(app, args).await,
        JobCommand::Show(args) => show::run(app, args).await,
        JobCommand::State(args) => state::run(app, args).await,
        JobCommand::Logs(args) => logs::run(app, args).await,
        JobCommand::Exec(args) => Box::pin(exec::run(app, args)).await,
        JobCommand::PortForward(args) => Box::pin(port_forward::run(app, args)).await,
        JobCommand::SshConfig(args) => ssh_config::run(app, &args),
        JobCommand::SshProxy(args) => Box::pin(ssh_proxy::run(app, args)).await,
        JobCommand::Cp(args) => files::copy::run(app, args).await,
        JobCommand::Files(command) => Box::pin(files::run(app, command)).await,
        JobCommand::Cancel(args) => cancel::run(app, args).await,
        JobCommand::Restart(args) => restart::run(app, args).await,
        JobCommand::Set(args) => set::run(app, args).await,
        JobCommand::Wait { job, format } => wait::run(app, &job, app.output(format)).await,
        JobCommand::Ready { job, format } => {
            Box::pin(ready::run(app, &job, app.output(format))).await
        }
        JobCommand::Why { job, format } => why::run(app, &job, app.output(format)).await,
        JobCommand::Usage { job, format } => {
            crate::usage::job::run(app, job, app.output(format)).await
        }
        JobCommand::Schema => output::line(jobfile::SCHEMA, ""),
    }
}

const RUN_USAGE: &str = "\
federation job run [OPTIONS] -- <COMMAND> [ARG]...
       federation job run [OPTIONS] <SCRIPT> [ARG]...
       federation job run [OPTIONS] <FILE>...
       federation job run [OPTIONS] --interactive [<FILE> | -- <COMMAND> [ARG]...]";

#[derive(Debug, Subcommand)]
pub(crate) enum JobCommand {
    /// Submit a command, a script or job files
    #[command(alias = "submit", override_usage = RUN_USAGE)]
    Run(Box<RunArgs>),
    /// Submit a job again, with its command and environment
    Rerun(Box<JobRerunArgs>),
    /// Validate job files or a script, and show where the jobs could run; submits nothing
    Check(Box<JobCheckArgs>),
    /// List jobs, oldest first
    Ls(JobListArgs),
    /// Show a job's request, state and attempts, or the elements of an array
    #[command(alias = "status")]
    Show(JobShowArgs),
    /// Print the id, state and exit code of jobs; waits while the controllers are unavailable
    State(JobStateArgs),
    /// Print a job's output
    Logs(LogsArgs),
    /// Run a command or a shell in a running job, and exit with its exit code
    Exec(exec::ExecArgs),
    /// Forward local ports to servers in a job, through all its attempts
    PortForward(port_forward::PortForwardArgs),
    /// Print an entry for `~/.ssh/config` that makes `ssh JOB.spillway` enter a job
    SshConfig(ssh_config::SshConfigArgs),
    /// Serve SSH for a job on stdin and stdout; `ssh` runs this as its `ProxyCommand`
    #[command(hide = true)]
    SshProxy(ssh_proxy::SshProxyArgs),
    /// Copy the outputs or the last checkpoint of a job to this machine, also while it runs
    Cp(files::copy::CopyArgs),
    /// List or delete a job's stored files
    #[command(subcommand)]
    Files(files::FilesCommand),
    /// Show a job's GPU-hours, energy, cost, efficiency and goodput
    Usage {
        /// A job's name or id; an array's name selects all its elements
        job: String,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Cancel jobs
    #[command(aliases = ["stop", "kill"])]
    Cancel(JobCancelArgs),
    /// Stop a job's attempt with notice, and start the next from its checkpoint
    Restart(restart::RestartArgs),
    /// Change a job's time limit, or a queued job's priority
    Set(SetArgs),
    /// Wait until a job ends, and exit with the job's exit code
    Wait {
        /// A job name, number, id or id prefix
        job: String,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Wait until the server of an exposed job takes requests
    Ready {
        /// A job's name or id; an array's name selects all its elements
        job: String,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Explain, for each site, why a job is not running there
    Why {
        /// A job name, number, id or id prefix
        job: String,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Print the JSON Schema of job files
    Schema,
}
