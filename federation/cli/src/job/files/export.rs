//! `federation job files export`.

use clap::Args;
use federation_client::jobs::files::exports;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::note;
use specs::fault::FaultCode;
use specs::version::ClusterVersion;
use specs::wire::client::{BucketTaskState, ExportRequest, JobFilesView};

use crate::job::wait::with_deadline;

#[derive(Debug, Args)]
pub(crate) struct FilesExportArgs {
    /// Job name, number, id or id prefix; `sweep[3]` for an element of an array
    job: String,
    /// Also repeat complete exports, and export the results of a job that did not succeed
    #[arg(long)]
    force: bool,
    /// Stop the exports instead; objects that are written already stay in the bucket
    #[arg(long, conflicts_with_all = ["force", "detach"])]
    cancel: bool,
    /// Do not wait for the exports
    #[arg(short, long)]
    detach: bool,
}

pub(super) async fn run(app: &App, args: FilesExportArgs) -> Outcome<()> {
    let FilesExportArgs { job, force, cancel, detach } = args;
    let begun = app.env().clock.now();
    let mut client = app.client_for_waiting()?;
    client.require_version(ClusterVersion::DATA, "an export").await?;
    let resume = format!("federation job wait {job}");
    let request = ExportRequest { text: job, cancels: cancel, force };
    let mut views = exports::change(&mut client, &request).await?;
    if !detach {
        let work = async { Ok(exports::all_ended(&mut client, views).await?) };
        views = with_deadline(app, begun, &resume, Box::pin(work)).await?;
    }
    client.close().await;
    let all = Vec::from_iter(views.iter().flat_map(JobFilesView::exports));
    all.iter().for_each(|export| note(&export.to_string()));
    if cancel {
        return Ok(());
    }
    let incomplete = Failure::new(FaultCode::Conflict, format!("{} is not exported", request.text));
    if all.iter().any(|export| export.state == BucketTaskState::Failed) {
        return Err(incomplete);
    }
    if all.iter().all(|export| export.state == BucketTaskState::Skipped) {
        return Err(incomplete.with_hint("add `--force`"));
    }
    Ok(())
}
