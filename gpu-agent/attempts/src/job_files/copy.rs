//! Copies files out of a work folder whose job may still write to it.
//!
//! The module clones open files with `FICLONE` itself. The crate `reflink-copy` opens by path, but
//! a job's files have to be opened with `openat2` and the job's rights.

use std::any::Any;
use std::fs::{DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fabric_files::directory::{Directory, Owners, Rights, io_fault};
use fabric_files::manifest::{Entry, EntryKind};
use fabric_files::scan::{SkipReason, Skipped};
use fabric_files::unpack::set_modified;
use rustix::fs::SeekFrom;
use rustix::thread::CapabilitySet;
use specs::fault::{Fault, FaultCode};
use specs::id::LeaseId;
use specs::job::files::WORK_FOLDER;

use crate::files::Attempts;
use crate::isolation::user::JobUser;
use crate::lifecycle::setup_marker::SetupMarker;
use crate::system::directory_tree;

/// Most entries that a note names.
const NAMED_MAX: usize = 4;
/// An agent in a container usually lacks the narrower `CAP_DAC_READ_SEARCH`.
const READ_ANY: CapabilitySet = CapabilitySet::DAC_OVERRIDE;

/// The work folder, with the rights of its owner, or of root in the attempt's container.
pub(super) fn open_work_folder(
    attempts: &Attempts,
    lease: LeaseId,
    data_paths: &[String],
) -> io::Result<Directory> {
    let path = attempts.work(lease);
    let container = attempts.container(lease).unwrap_or_default();
    let aliases = [WORK_FOLDER, &container.workdir].into_iter().filter(|path| !path.is_empty());
    let work = Directory::open(&path)?.with_aliases(aliases.map(PathBuf::from).collect());
    let mut work = work.with_hidden(data_paths);
    // A job with a setup step creates its environment again wherever it runs.
    if SetupMarker::of(attempts, lease).read().is_some() {
        work = work.without_environments();
    }
    let owner = owner_of(&path)?;
    let Some(user) = owner.clone().filter(|_| container.uid_count > 0) else {
        return Ok(work.with_rights(rights_of(owner)));
    };
    // The job cannot bring a file of another owner here: no link is followed, and hard links do not
    // cross the mount of its work folder.
    let others = container.first_uid..container.first_uid.saturating_add(container.uid_count);
    let work = work.with_owners(Owners { first: user.uid.as_raw(), others });
    Ok(work.with_rights(Some(Arc::new(move || Ok(Box::new(user.assume_rights_with(READ_ANY)?))))))
}

/// Opens the work folder, and creates an empty directory for copies of its files.
pub(super) fn open_for_copy(
    attempts: &Attempts,
    lease: LeaseId,
    data_paths: &[String],
    copy: &Path,
) -> Result<[Directory; 2], Fault> {
    let work = open_work_folder(attempts, lease, data_paths).map_err(no_work_folder)?;
    let owner = owner_of(&attempts.work(lease)).map_err(no_work_folder)?;
    let to = create_for(copy, owner).map_err(|it| io_fault("copy", b"", &it))?;
    Ok([work, to])
}

pub(super) fn no_work_folder(error: io::Error) -> Fault {
    if error.kind() == io::ErrorKind::NotFound {
        return Fault::new(FaultCode::NotFound, "the attempt has no work folder yet");
    }
    Fault::new(FaultCode::Internal, format!("cannot open the work folder: {error}"))
}

/// The owner of a directory; none if it is the agent's user.
fn owner_of(path: &Path) -> io::Result<Option<JobUser>> {
    let metadata = path.metadata()?;
    let is_own = metadata.uid() == rustix::process::geteuid().as_raw();
    Ok((!is_own).then(|| JobUser::with_ids(metadata.uid(), metadata.gid())))
}

/// Creates an empty directory that belongs to the user, and opens it with that user's rights.
pub(super) fn create_for(path: &Path, user: Option<JobUser>) -> io::Result<Directory> {
    directory_tree::remove(path)?;
    DirBuilder::new().mode(0o700).recursive(true).create(path)?;
    if let Some(user) = &user {
        chown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw()))?;
    }
    Ok(Directory::open(path)?.with_rights(rights_of(user)))
}

fn rights_of(user: Option<JobUser>) -> Option<Rights> {
    let user = user?;
    Some(Arc::new(move || Ok(Box::new(user.assume_rights()?) as Box<dyn Any>)))
}

/// The state of a file after its copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Copied {
    /// The copy has the content that the scan has described.
    Unchanged,
    Changed,
    /// There is no copy.
    Missing,
}

/// Copies one entry whose parent was copied before.
pub(super) fn copy_entry(from: &Directory, to: &Directory, entry: &Entry) -> io::Result<Copied> {
    let path = &entry.path.0;
    match entry.kind {
        EntryKind::Directory => to.create_directory(path, entry.mode).map(|()| Copied::Unchanged),
        EntryKind::Link => to.create_link(entry).map(|()| Copied::Unchanged),
        EntryKind::File => match from.open_file(path) {
            Ok(source) => copy_file(&source, to, entry),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Copied::Missing),
            Err(error) => Err(error),
        },
    }
}

pub(super) fn copy_file(source: &File, to: &Directory, entry: &Entry) -> io::Result<Copied> {
    let mut target = to.create_file(&entry.path.0, entry.mode)?;
    // A clone takes no time and no space, on file systems that have them.
    if rustix::fs::ioctl_ficlone(&target, source).is_err() {
        io::copy(&mut source.take(source.metadata()?.len()), &mut target)?;
    }
    set_modified(&target, entry)?;
    let metadata = source.metadata()?;
    let is_unchanged =
        metadata.len() == entry.bytes && modified(&metadata).max(1) == entry.modified;
    Ok(if is_unchanged { Copied::Unchanged } else { Copied::Changed })
}

/// Waits for the end of a truncation of the file. The kernel sets the size first, and changes the file's
/// times and notifies watchers only after it has freed the content.
pub(super) fn await_truncation(from: &Directory, entry: &Entry) {
    // The copy reports any error.
    let Ok(file) = from.open_file(&entry.path.0) else { return };
    // The seek takes the inode's lock on ext4, Btrfs and tmpfs, and the read takes it on XFS.
    let _ = rustix::fs::seek(&file, SeekFrom::Data(0));
    let _ = file.read_at(&mut [0], entry.bytes);
}

/// In nanoseconds since 1970.
pub(super) fn modified(metadata: &std::fs::Metadata) -> u64 {
    let seconds = u64::try_from(metadata.mtime()).unwrap_or_default();
    seconds.saturating_mul(1_000_000_000).saturating_add(metadata.mtime_nsec().unsigned_abs())
}

/// Names the first entries that were left out, the unreadable ones first, and counts the others.
pub(super) fn skipped_note(skipped: &[Skipped]) -> String {
    let mut ordered = Vec::from_iter(skipped);
    ordered.sort_by_key(|it| !matches!(it.reason, SkipReason::Unreadable(_)));
    let mut texts = Vec::from_iter(ordered.iter().take(NAMED_MAX).map(ToString::to_string));
    if skipped.len() > NAMED_MAX {
        texts.insert(0, format!("{} entries are left out", skipped.len()));
    }
    texts.join("; ")
}
