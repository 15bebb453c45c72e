//! Pushes a data set from a bucket. A store reads the objects, and none passes through the client.

use specs::fault::FaultCode;
use specs::job::buckets::BucketUrl;
use specs::unit::Millis;
use specs::wire::bucket::{BucketProgress, BucketTaskId};
use specs::wire::client::{BucketTaskState, BucketTaskView, DataPush, ImportStart};
use specs::wire::method::rpc;

use super::data_transfer::{TransferObserver, TransferStep, TransferredData};
use crate::jobs::wait::poll_until_answered;
use crate::{Client, ClientError, ClientResult};

const POLL_INTERVAL: Millis = Millis(250);
/// A wait for a store is reported after this time.
const QUIET_SPAN: Millis = Millis(2_000);

/// Makes the objects the current version. `push` has no folders yet. The import fails once it has
/// made no progress for `timeout`.
pub async fn push(
    client: &mut Client,
    url: BucketUrl,
    push: DataPush,
    timeout: Option<Millis>,
    observer: &dyn TransferObserver,
) -> ClientResult<TransferredData> {
    let account = client.poll(rpc::DataPrepare, &push, Millis::ZERO).await?.account;
    let start = ImportStart { url, account, data_set: push.name.clone() };
    let id = client.poll(rpc::ImportStart, &start, Millis::ZERO).await?;
    let import = complete(client, id, timeout, observer).await?;
    let set = client.call(rpc::DataCommit, &DataPush { folders: import.folders, ..push }).await?;
    Ok(TransferredData { set, transferred_bytes: import.progress.total_bytes })
}

async fn complete(
    client: &mut Client,
    id: BucketTaskId,
    timeout: Option<Millis>,
    observer: &dyn TransferObserver,
) -> ClientResult<BucketTaskView> {
    let mut progress = BucketProgress::default();
    let mut progressed_at = client.env().clock.now();
    let mut reported = String::new();
    loop {
        let import = poll_until_answered(client, rpc::ImportShow, &id, Millis::ZERO).await?;
        if import.state == BucketTaskState::Done {
            return Ok(import);
        }
        if !import.state.is_open() {
            return Err(ClientError::new(FaultCode::Conflict, import.to_string()));
        }
        let now = client.env().clock.now();
        if std::mem::replace(&mut progress, import.progress) != import.progress {
            progressed_at = now;
        }
        let idle = now.since(progressed_at);
        if timeout.is_some_and(|timeout| idle >= timeout) {
            let message =
                format!("the import of {} makes no progress: it {}", import.url, import.status());
            return Err(ClientError::new(FaultCode::Unreachable, message)
                .with_hint("the site cancels it; the data set is unchanged"));
        }
        if import.state == BucketTaskState::Waiting && idle >= QUIET_SPAN && import.note != reported
        {
            observer.note(&import.to_string());
            reported = import.note;
        }
        let BucketProgress { done_bytes, total_bytes, .. } = progress;
        let copying = TransferStep::Copying { done_bytes, total_bytes };
        observer.progress(if done_bytes == 0 { TransferStep::Reading } else { copying });
        client.env().sleep(POLL_INTERVAL).await;
    }
}
