//! `federation store recovered …`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};
use federation_client::Client;
use federation_client::jobs::files::recovered;
use federation_terminal::app::{App, unless_interrupted};
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{FormatArgs, local_path};
use federation_terminal::output::note;
use specs::fault::FaultCode;
use specs::id::{JobId, NodeId};
use specs::wire::client::{RecoveredRemove, RecoveredResults};
use specs::wire::method::rpc;

#[derive(Debug, Subcommand)]
pub(crate) enum RecoveredCommand {
    /// List them, with a row for each attempt
    Ls(FormatArgs),
    /// Copy those of a job to this machine
    Cp(RecoveredCopyArgs),
    /// Delete those of a job
    Rm {
        /// The job's whole id
        job: JobId,
    },
}

#[derive(Debug, Args)]
pub(crate) struct RecoveredCopyArgs {
    /// The job's whole id
    job: JobId,
    /// The local folder that receives them. Existing files with the same names are replaced
    #[arg(value_name = "DEST", value_hint = ValueHint::DirPath, value_parser = local_path())]
    destination: PathBuf,
    /// Copy the results of this attempt [default: the latest]
    #[arg(long, value_name = "N")]
    attempt: Option<u32>,
    /// Copy only the files from this node of a multi-node job
    #[arg(long)]
    node: Option<NodeId>,
}

pub(super) async fn run(app: &App, command: RecoveredCommand) -> Outcome<()> {
    let mut client = app.client()?;
    match command {
        RecoveredCommand::Ls(format) => {
            let all = recovered::read(&mut client, None).await?;
            app.output(format).list(&all.results, Some(all.revision))?;
        }
        RecoveredCommand::Cp(args) => {
            unless_interrupted(Box::pin(copy(app, &mut client, args)), String::new).await?;
        }
        RecoveredCommand::Rm { job } => {
            if recovered::read(&mut client, Some(job)).await?.results.is_empty() {
                return Err(not_found(&job.to_string()));
            }
            client.call(rpc::RecoveredRemove, &RecoveredRemove { job }).await?;
            note(&format!("the recovered results of {job} are deleted"));
        }
    }
    client.close().await;
    Ok(())
}

async fn copy(app: &App, client: &mut Client, args: RecoveredCopyArgs) -> Outcome<()> {
    let RecoveredCopyArgs { job, destination, attempt, node } = args;
    let RecoveredResults { mut results, stores, .. } = recovered::read(client, Some(job)).await?;
    results.retain(|result| attempt.is_none_or(|attempt| attempt == result.epoch.0));
    let Some(mut result) = results.pop() else {
        let attempt = attempt.map(|attempt| format!("attempt {attempt} of ")).unwrap_or_default();
        return Err(not_found(&format!("{attempt}{job}")));
    };
    result.parts.retain(|part| node.is_none() || part.node == node);
    if let Some(node) = node.filter(|_| result.parts.is_empty()) {
        return Err(not_found(&format!("{job} from {node}")));
    }
    recovered::copy(client, stores, &result.parts, &destination, app.timeout()).await?;
    note(&format!("copied the results of attempt {} of {job}", result.epoch));
    if !results.is_empty() {
        note("earlier attempts have results too; copy them with --attempt");
    }
    Ok(())
}

fn not_found(what: &str) -> Failure {
    Failure::new(FaultCode::NotFound, format!("there are no recovered results of {what}"))
        .with_hint("see `federation store recovered ls`")
}
