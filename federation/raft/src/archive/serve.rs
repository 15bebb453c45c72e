//! Answers members that fetch archived jobs.

use std::sync::Arc;

use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};

use super::Archive;
use super::store::ArchivedRecord;
use crate::wire::{ArchiveRequest, ArchiveResponse, WireArchived};

/// The limit of jobs in one piece.
pub(crate) const PIECE_JOBS: u64 = 1_000;
/// The limit of bytes that one read for a listing returns.
pub(crate) const LISTED_BYTES: usize = 4 << 20;
/// An answer ends once it exceeds this many bytes.
pub(super) const PIECE_BYTES: usize = 1 << 20;

/// Answers another member.
pub(crate) async fn answer(
    archive: &Arc<Archive>,
    request: ArchiveRequest,
) -> Result<ArchiveResponse, Fault> {
    let found = archive.off_thread(move |archive| match request.job {
        Some(id) => archive.find(id, id, 1),
        None => {
            let last = request.from.saturating_add(PIECE_JOBS - 1);
            archive.read(request.from.max(1), request.upto.min(last), PIECE_BYTES)
        }
    });
    let found = found.await.map_err(|error| {
        Fault::new(FaultCode::Internal, format!("the archive cannot be read: {error}"))
    })?;
    let jobs = found.into_iter().map(|ArchivedRecord { number, job, bytes }| WireArchived {
        number,
        id: job,
        job: Blob(bytes),
    });
    let dropped = archive.view(u64::MAX).dropped;
    Ok(ArchiveResponse { jobs: jobs.collect(), dropped })
}
