//! Checks for a torn tail before a log is opened. Opening truncates it permanently, and the owner
//! may have to record that first.

use crate::disk::Disk;
use crate::recover::Recovery;
use crate::wal::OpenError;
use crate::writer::{failed, lock_directory, read_segment, segment_indexes, segment_name};

/// True if [`crate::Wal::open`] would truncate the log in this directory. Changes nothing. False
/// for a log that does not open at all.
///
/// # Errors
/// Another process has the log open, or the disk failed.
pub fn has_torn_tail(disk: &dyn Disk) -> Result<bool, OpenError> {
    let _lock = lock_directory(disk)?;
    let names = disk.list().map_err(failed("list the directory"))?;
    // Only the newest segment may be torn: a segment is created when all earlier ones are durable.
    let Some(newest) = segment_indexes(&names).into_iter().max() else {
        return Ok(false);
    };
    let mut file = disk.open(&segment_name(newest)).map_err(failed("open a segment"))?;
    let mut bytes = Vec::new();
    read_segment(file.as_mut(), &mut bytes).map_err(failed("read a segment"))?;
    let mut recovery = Recovery::default();
    let is_sound = recovery.push(newest, &bytes, &mut |_, _| ()).is_ok();
    Ok(is_sound && recovery.finish().truncated_tail)
}
