//! `federation job …`.

mod args;
mod cancel;
mod check;
mod cursor;
mod dependencies;
mod describe;
mod export;
mod exported_variables;
mod files;
mod flags;
pub(crate) mod input;
pub(crate) mod list;
pub(crate) mod logs;
mod lookup;
mod programs;
mod rerun;
mod script;
mod set;
mod show;
mod state;
mod submit;
pub(crate) mod view;
mod wait;
mod warnings;
mod why;

use clap::Subcommand;
use specs::jobfile;

use crate::app::App;
use crate::error::Outcome;
use crate::options::FormatArgs;
use crate::output;
use args::{JobCancelArgs, JobCheckArgs, JobShowArgs};
use list::JobListArgs;
use logs::LogsArgs;
use rerun::JobRerunArgs;
use set::SetArgs;
use state::JobStateArgs;
use submit::RunArgs;

pub(crate) async fn run(app: &App, command: JobCommand) -> Outcome<()> {
    match command {
        JobCommand::Run(args) => submit::run(app, *args).await,
        JobCommand::Rerun(args) => rerun::run(app, *args).await,
        JobCommand::Check(args) => check::run(app, *args).await,
        JobCommand::Ls(args) => list::run(app, args).await,
        JobCommand::Show(args) => show::run(app, args).await,
        JobCommand::State(args) => state::run(app, args).await,
        JobCommand::Logs(args) => logs::run(app, args).await,
        JobCommand::Cp(args) => files::copy::run(app, args).await,
        JobCommand::Files(command) => Box::pin(files::run(app, command)).await,
        JobCommand::Cancel(args) => cancel::run(app, args).await,
        JobCommand::Set(args) => set::run(app, args).await,
        JobCommand::Wait { job, format } => wait::run(app, &job, app.output(format)).await,
        JobCommand::Why { job, format } => why::run(app, &job, app.output(format)).await,
        JobCommand::Schema => output::line(jobfile::SCHEMA, ""),
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum JobCommand {
    /// Submit job files, or a script with its arguments
    #[command(visible_alias = "submit")]
    Run(Box<RunArgs>),
    /// Submit a job again, with its command and environment
    Rerun(Box<JobRerunArgs>),
    /// Show what job files or a script ask for and where the jobs could run; submits nothing
    Check(Box<JobCheckArgs>),
    /// List jobs, the latest last
    #[command(visible_alias = "list")]
    Ls(JobListArgs),
    /// Show what a job asks for, how it is and its attempts; of an array, its elements
    Show(JobShowArgs),
    /// Print the id, state and exit code of jobs; waits while the controllers are unavailable
    State(JobStateArgs),
    /// Print what a job's task wrote
    Logs(LogsArgs),
    /// Copy the outputs or the last checkpoint of a job to this machine, also while it runs
    Cp(files::copy::CopyArgs),
    /// The files that the site's stores hold for a job
    #[command(subcommand)]
    Files(files::FilesCommand),
    /// Stop jobs for good
    Cancel(JobCancelArgs),
    /// Change the time limit of a job that waits or runs
    Set(SetArgs),
    /// Wait until a job ends, and end as it did
    Wait {
        /// An id, the beginning of one, or a name
        job: String,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Say, for each site, why a job does not run there
    Why {
        /// An id, the beginning of one, or a name
        job: String,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Print the JSON Schema of job files
    Schema,
}
