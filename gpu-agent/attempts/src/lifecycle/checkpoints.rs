//! When an attempt last saved a checkpoint. A job touches the file that [`FILE_VARIABLE`] names
//! whenever a checkpoint is complete, and the agent reports its modification time.

use std::fs::{self, Metadata};
use std::time::UNIX_EPOCH;

use specs::id::LeaseId;
use specs::unit::Timestamp;

use crate::files::Attempts;

/// In the environment of each task.
pub(crate) const FILE_VARIABLE: &str = "SPILLWAY_CHECKPOINT_FILE";

/// When the file was last written or touched; none if it is not there.
pub(crate) fn saved_at(attempts: &Attempts, lease: LeaseId) -> Option<Timestamp> {
    let metadata = fs::metadata(attempts.checkpoint(lease))
        .or_else(|_| fs::symlink_metadata(attempts.private_checkpoint(lease)))
        .ok()?;
    modified_at(&metadata)
}

pub(crate) fn modified_at(metadata: &Metadata) -> Option<Timestamp> {
    let since = metadata.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(since.as_millis()).ok().map(Timestamp)
}
