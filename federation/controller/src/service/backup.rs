//! Serves backups: a user reads the whole state in pieces while the site continues to run.

use std::sync::Arc;

use bytes::Bytes;
use federation_core::Audited;
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::version::ClusterVersion;
use specs::wire::client::{BackupOpen, BackupOpened, BackupRead};
use specs::wire::method::Method;

use crate::access::audited;
use crate::access::authenticate::{Consistency, authenticate_user};
use crate::service::{ClientRequest, decode, encode};
use crate::shared::Shared;

/// Opens a backup, or returns one of its pieces.
pub(crate) async fn answer(shared: &Arc<Shared>, request: &ClientRequest) -> Result<Bytes, Fault> {
    if request.method == Method::BackupOpen {
        open(shared, request).await
    } else {
        read(shared, request).await
    }
}

/// Captures the state. It is confirmed to be the newest unless the caller accepts a stale one.
async fn open(shared: &Arc<Shared>, request: &ClientRequest) -> Result<Bytes, Fault> {
    let BackupOpen { stale } = decode(request)?;
    let heard = shared.group.heard();
    let state = if stale { shared.group.state() } else { shared.confirm().await? };
    record_read(shared, request, stale).await?;
    let backup = u64::from_be_bytes(shared.env.random_bytes());
    let revision = state.revision;
    shared.backups.open(backup, state, shared.env.clock.now())?;
    Ok(encode(&BackupOpened {
        backup,
        site: shared.site.clone(),
        revision,
        at: shared.env.clock.wall(),
        controller: shared.id,
        authority: Blob(shared.env.crypto.sha256(shared.authority.certificate()).to_vec()),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        heard,
    }))
}

/// Records the backup in the audit log. A stale backup is the last resort of a site without a
/// leader, so its entry is sent once there is one.
async fn record_read(
    shared: &Shared,
    request: &ClientRequest,
    is_stale: bool,
) -> Result<(), Fault> {
    let state = shared.group.state();
    if state.version < ClusterVersion::USERS {
        return Ok(());
    }
    let objects = vec!["backup".to_owned()];
    if !is_stale {
        if request.gateway.is_none() {
            authenticate_user(shared, &state, request, Consistency::Leader).await?;
        }
        return audited::record(shared, request, objects).await;
    }
    tracing::warn!(user = request.user(), address = request.address, "a stale backup is read");
    let read = Audited { objects, ..request.envelope(shared.env.clock.wall(), Vec::new()) };
    if shared.pending_audit.add_read(read) {
        return Ok(());
    }
    Err(Fault::new(FaultCode::Busy, "too many backups wait to be recorded in the audit log"))
}

async fn read(shared: &Arc<Shared>, request: &ClientRequest) -> Result<Bytes, Fault> {
    let BackupRead { backup, piece, disk } = decode(request)?;
    let piece = shared.backups.read(backup, piece, shared.env.clock.now()).await?;
    if piece.last {
        shared.backups.note(shared.env.clock.wall(), disk);
    }
    Ok(encode(&piece))
}
