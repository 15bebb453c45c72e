//! Serves backups: a user reads the whole state in pieces while the site continues to run.

use std::sync::Arc;

use bytes::Bytes;
use specs::codec::Blob;
use specs::fault::Fault;
use specs::wire::client::{BackupOpen, BackupOpened, BackupRead};
use specs::wire::method::Method;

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

async fn read(shared: &Arc<Shared>, request: &ClientRequest) -> Result<Bytes, Fault> {
    let BackupRead { backup, piece, disk } = decode(request)?;
    let piece = shared.backups.read(backup, piece, shared.env.clock.now()).await?;
    if piece.last {
        shared.backups.note(shared.env.clock.wall(), disk);
    }
    Ok(encode(&piece))
}
