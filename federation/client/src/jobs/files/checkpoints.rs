//! Selects one of the checkpoints that a job keeps.

use specs::fault::FaultCode;
use specs::id::JobId;
use specs::version::ClusterVersion;
use specs::wire::client::{CheckpointView, JobFilesView};

use crate::documents::job_files::{checkpoint_names, kept_text};
use crate::{Client, ClientError, ClientResult};

/// Selects the checkpoint before the last one.
const PREVIOUS: &str = "previous";

/// The checkpoint with that name. Of several with one label, it is the newest.
pub(super) fn find<'a>(view: &'a JobFilesView, name: &str) -> ClientResult<&'a CheckpointView> {
    let kept = &view.checkpoints;
    let named = checkpoint_names(view).into_iter().rposition(|own| own == name);
    let previous = kept.len().checked_sub(2).filter(|_| name == PREVIOUS);
    if let Some(position) = named.or(previous) {
        return Ok(&kept[position]);
    }
    let message = format!("{} keeps no checkpoint `{name}`", view.job);
    let hint = match kept_text(view) {
        text if text.is_empty() => "it has none".to_owned(),
        text => format!("it has {text}; `--checkpoint-keep` keeps more"),
    };
    Err(ClientError::new(FaultCode::NotFound, message).with_hint(hint))
}

/// The number by which the site knows that checkpoint of the job.
pub async fn number_of(client: &mut Client, job: JobId, name: &str) -> ClientResult<u64> {
    client.require_version(ClusterVersion::V35, "starting from an earlier checkpoint").await?;
    let mut views = super::read(client, &job.to_string()).await?.jobs;
    if let Some(holder) = views.first().and_then(|view| view.continues) {
        views = super::read(client, &holder.to_string()).await?.jobs;
    }
    let view = views.first().ok_or_else(|| ClientError::internal("the answer names no job"))?;
    Ok(find(view, name)?.number)
}

/// The elements of an array have different checkpoints.
pub(crate) fn for_one_job(text: &str) -> ClientError {
    ClientError::usage(format!("a checkpoint is selected for one job, and `{text}` names several"))
        .with_hint("name one element, as in `sweep[3]`")
}
