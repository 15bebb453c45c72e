//! Waits for the exports of ended jobs, and repeats them.

use specs::fault::FaultCode;
use specs::unit::Millis;
use specs::wire::client::{BucketTaskState, ExportRequest, JobFilesQuery, JobFilesView};
use specs::wire::method::rpc;

use super::notices::FileNotices;
use crate::jobs::wait::poll_until_answered;
use crate::{Client, ClientError, ClientResult};

const POLL_INTERVAL: Millis = Millis(250);

/// Repeats or cancels exports. Returns the files of the jobs that have exports.
pub async fn change(
    client: &mut Client,
    request: &ExportRequest,
) -> ClientResult<Vec<JobFilesView>> {
    client.call(rpc::FilesExport, request).await?;
    let mut views = super::read(client, &request.text).await?.jobs;
    views.retain(|view| view.exports().next().is_some());
    if views.is_empty() {
        let message = format!("the results of {} are not stored any more", request.text);
        return Err(ClientError::new(FaultCode::NotFound, message));
    }
    Ok(views)
}

/// Returns the files of the jobs once all their exports have ended.
pub async fn all_ended(
    client: &mut Client,
    views: Vec<JobFilesView>,
) -> ClientResult<Vec<JobFilesView>> {
    let mut notices = FileNotices::new(client);
    let mut all = Vec::new();
    for view in views {
        all.push(ended(client, view, &mut notices).await?);
    }
    Ok(all)
}

pub(super) async fn ended(
    client: &mut Client,
    mut view: JobFilesView,
    notices: &mut FileNotices,
) -> ClientResult<JobFilesView> {
    let query = JobFilesQuery { text: view.job.to_string(), first_index: 0, wait: Millis::ZERO };
    let mut pause = Millis::ZERO;
    while view.exports().any(|export| export.state.is_open()) {
        client.env().sleep(std::mem::replace(&mut pause, POLL_INTERVAL)).await;
        let next =
            poll_until_answered(client, rpc::FilesList, &query, query.wait).await?.jobs.pop();
        view = next.ok_or_else(|| ClientError::internal("the answer names no job"))?;
        if view.exports().next().is_none() {
            let message = format!("the site has no record of the export of {} any more", view.job);
            return Err(ClientError::new(FaultCode::NotFound, message));
        }
        notices.report_buckets(client.env().clock.now(), &view);
    }
    Ok(view)
}

/// A sentence for each export that has failed.
pub(super) fn failures(view: &JobFilesView) -> impl Iterator<Item = String> {
    let failed = view.exports().filter(|export| export.state == BucketTaskState::Failed);
    failed.map(|export| {
        let repeat = format!("federation job files export {}", view.job);
        format!("{export}; copy the results with `job cp`, or fix the cause and run `{repeat}`")
    })
}
