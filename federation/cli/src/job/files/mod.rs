//! The files that travel with a job: `--upload`, `federation job cp` and `federation job files …`.

pub(super) mod copy;
mod export;
mod list;
mod remove;

use clap::Subcommand;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;

#[derive(Debug, Subcommand)]
pub(crate) enum FilesCommand {
    /// List the uploads, the checkpoints and the results that are stored for a job
    Ls(list::FilesListArgs),
    /// Repeat the failed exports of a job to its buckets, and wait for them
    Export(export::FilesExportArgs),
    /// Delete the stored files and logs of ended jobs; an upload stays while an active job needs it
    Rm {
        /// Job names, numbers, ids or id prefixes; `sweep[3]` for an element of an array
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
}

pub(super) async fn run(app: &App, command: FilesCommand) -> Outcome<()> {
    match command {
        FilesCommand::Ls(args) => list::run(app, args).await,
        FilesCommand::Export(args) => Box::pin(export::run(app, args)).await,
        FilesCommand::Rm { jobs } => remove::run(app, jobs).await,
    }
}
