//! The read-only mounts of an attempt's data sets.

use std::io;
use std::path::{Path, PathBuf};

use fabric_files::directory::Directory;

use super::mount_calls::{PathHandle, bind, make_read_only};
use crate::cache::input_cache::directory::{EntryDirectory, HeldEntry};
use crate::protocol::DataSetPlan;

/// The supervisor holds the entries itself, so that they stay while its agent is down.
pub(super) fn hold(data_sets: &[DataSetPlan]) -> io::Result<Vec<HeldEntry>> {
    let mut held = Vec::new();
    for DataSetPlan { to, entry } in data_sets {
        let Some(entry) = EntryDirectory::from_blob(entry)?.hold()? else {
            return Err(io::Error::other(format!("the data set at `{to}` has left the cache")));
        };
        held.push(entry);
    }
    Ok(held)
}

pub(super) fn files_of(data_set: &DataSetPlan) -> io::Result<PathBuf> {
    Ok(EntryDirectory::from_blob(&data_set.entry)?.files())
}

/// Mounts them in the work folder, so that each later mount of that folder has them too. The calling
/// thread has to be in a private mount namespace.
pub(super) fn mount_in(work: &Path, data_sets: &[DataSetPlan]) -> io::Result<()> {
    for data_set in data_sets {
        let to = &data_set.to;
        let target = Directory::open(work)?.open_directory(to.as_bytes()).map_err(|error| {
            io::Error::other(format!("cannot mount the data set at `{to}`: {error}"))
        })?;
        // The second mount inherits the flags, so a path of the job is resolved only once.
        let files = files_of(data_set)?;
        make_read_only(&files)?;
        bind(&files, &PathHandle::from(target).path())?;
    }
    Ok(())
}
