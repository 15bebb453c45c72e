//! Answers members that fetch archived jobs.

use std::sync::Arc;

use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};

use super::Archive;
use super::store::ArchivedRecord;
use crate::raft::wire::{ArchiveRequest, ArchiveResponse, WireArchived};

/// Most jobs of a piece.
pub(crate) const PIECE_JOBS: u64 = 1_000;
/// Most bytes of jobs that are read at once to be listed.
pub(crate) const LISTED_BYTES: usize = 4 << 20;
/// An answer holds no more once it is this long, bytes.
const PIECE_BYTES: usize = 1 << 20;

/// Answers another member.
pub(crate) async fn answer(
    archive: &Arc<Archive>,
    it: ArchiveRequest,
) -> Result<ArchiveResponse, Fault> {
    let found = archive.off_thread(move |archive| match it.job {
        Some(id) => archive.find(id, id, 1),
        None => {
            let last = it.from.saturating_add(PIECE_JOBS - 1);
            archive.read(it.from.max(1), it.upto.min(last), PIECE_BYTES)
        }
    });
    let found = found.await.map_err(|error| {
        Fault::new(FaultCode::Internal, format!("the archive cannot be read: {error}"))
    })?;
    let wire =
        |it: ArchivedRecord| WireArchived { number: it.number, id: it.job, job: Blob(it.bytes) };
    let dropped = archive.view(u64::MAX).dropped;
    Ok(ArchiveResponse { jobs: found.into_iter().map(wire).collect(), dropped })
}
