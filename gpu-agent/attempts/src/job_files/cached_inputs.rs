//! Gives an attempt its data sets and uploads from the node's input cache.

use std::io;

use fabric_files::directory::{Directory, io_fault, run_blocking};
use fabric_files::manifest::Entry;
use fabric_files::path;
use fabric_files::unpack::digest_of;
use specs::fault::{Fault, FaultCode};
use specs::job::files::{Folder, size_text};
use specs::wire::parts::InputFiles;

use super::context::FileContext;
use super::copy::copy_file;
use crate::cache::input_cache::{EntryState, HeldEntry};
use crate::cache::input_metrics::CacheLookup;
use crate::protocol::DataSetPlan;

/// A smaller upload is not worth an entry.
const UPLOAD_BYTES_MIN: u64 = 1 << 20;
/// A new entry that is copied needs this many times its size free, so that the copy fills no disk.
const COPY_SPACE_FACTOR: u64 = 3;
const MOUNT_POINT_MODE: u32 = 0o755;

/// A data set that the attempt's supervisor is to mount.
pub(crate) struct HeldDataSet {
    to: String,
    entry: HeldEntry,
}

/// An entry from which an attempt copies an input.
#[derive(Clone)]
pub(super) struct CachedFiles {
    context: FileContext,
    folders: Vec<Folder>,
    files: Directory,
    /// The input's path in the entry.
    from: Vec<u8>,
    /// The jobs of a node that does not isolate them can write to its cache.
    is_isolated: bool,
    _entry: HeldEntry,
}

impl HeldDataSet {
    pub(super) async fn fetch(context: &FileContext, input: &InputFiles) -> Result<Self, Fault> {
        let folders = folders_of(input);
        let is_overflowing = context.overflow.state(&folders) != EntryState::Absent;
        if is_overflowing {
            context.inputs.metrics.count(CacheLookup::Bypass);
        } else if let Some(entry) = look_up(context, &folders).await? {
            return Ok(Self { to: input.to.clone(), entry });
        }
        match context.overflow.fill(&folders).await {
            Err(fault) if fault.code == FaultCode::DiskFull => Err(no_space(context, input)),
            filled => Ok(Self { to: input.to.clone(), entry: filled? }),
        }
    }

    pub(crate) fn plan(&self) -> DataSetPlan {
        DataSetPlan { to: self.to.clone(), entry: self.entry.directory.to_blob() }
    }
}

impl CachedFiles {
    /// None if the attempt has to fetch the input itself.
    pub(super) async fn fetch(
        context: &FileContext,
        input: &InputFiles,
        is_isolated: bool,
    ) -> Result<Option<Self>, Fault> {
        let folders = folders_of(input);
        let bytes = bytes_of(input);
        let is_result = folders.iter().any(|folder| folder.id.job.is_some());
        if is_result || (bytes < UPLOAD_BYTES_MIN && !input.is_data_set) {
            return Ok(None);
        }
        let cache = &context.inputs;
        let free = free_bytes(context).await?;
        let is_new = cache.state(&folders) == EntryState::Absent;
        if is_new && !cache.is_shared && free / COPY_SPACE_FACTOR < bytes {
            cache.metrics.count(CacheLookup::Bypass);
            return Ok(None);
        }
        let Some(entry) = look_up(context, &folders).await? else { return Ok(None) };
        let path = entry.directory.files();
        let files = run_blocking(move || Ok(Directory::open(&path).ok())).await?;
        Ok(files.map(|files| Self {
            context: context.clone(),
            folders,
            files,
            from: input.from.clone().into_bytes(),
            is_isolated,
            _entry: entry,
        }))
    }

    /// Copies the input's file at `source` to the path of `file`. If it returns false, the caller
    /// has to replace what is at that path. Blocks on the disk.
    pub(super) fn copy(&self, source: &[u8], to: &Directory, file: &Entry) -> bool {
        let Ok(is_intact) = self.copy_if_intact(source, to, file) else { return false };
        if let Some(folder) = self.folders.first().filter(|_| !is_intact) {
            self.context.inputs.handle_damage(&folder.id);
        }
        is_intact
    }

    fn copy_if_intact(&self, source: &[u8], to: &Directory, file: &Entry) -> io::Result<bool> {
        let source = match self.files.open_file(&path::join(&self.from, source)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            opened => opened?,
        };
        if source.metadata()?.len() != file.bytes {
            return Ok(false);
        }
        copy_file(&source, to, file)?;
        Ok(self.is_isolated || Some(digest_of(&to.open_file(&file.path.0)?)?) == file.digest)
    }
}

/// Creates the directory at which a data set appears. Follows no link. Blocks on the disk.
pub(super) fn create_mount_point(work: &Directory, to: &[u8]) -> Result<(), Fault> {
    for path in path::ancestors(to).chain([to]) {
        let Err(error) = work.create_directory(path, MOUNT_POINT_MODE) else { continue };
        if error.kind() != io::ErrorKind::NotADirectory {
            return Err(io_fault("create", path, &error));
        }
        let message = format!(
            "another input or the checkpoint has a file or a link at `{}`; give the data set \
             another path",
            path::display(path)
        );
        return Err(Fault::new(FaultCode::Conflict, message));
    }
    Ok(())
}

/// Refuses a download that would only fill the disk of running jobs.
pub(super) async fn check_space(context: &FileContext, input: &InputFiles) -> Result<(), Fault> {
    if free_bytes(context).await? < bytes_of(input) {
        return Err(no_space(context, input));
    }
    Ok(())
}

pub(super) fn bytes_of(input: &InputFiles) -> u64 {
    input.all_parts().map(|part| part.folder.bytes).fold(0, u64::saturating_add)
}

async fn free_bytes(context: &FileContext) -> Result<u64, Fault> {
    let attempts = context.attempts.clone();
    run_blocking(move || Ok(attempts.disk_free().unwrap_or(u64::MAX))).await
}

fn no_space(context: &FileContext, input: &InputFiles) -> Fault {
    let size = size_text(bytes_of(input));
    let message = format!(
        "the disk of {} has no space for its {size}; use a node with more free space",
        context.node
    );
    Fault::new(FaultCode::DiskFull, message)
}

/// None if the cache cannot take the entry. The error is that of the stores.
async fn look_up(context: &FileContext, folders: &[Folder]) -> Result<Option<HeldEntry>, Fault> {
    let cache = &context.inputs;
    let fault = match cache.fill(folders).await {
        Ok(entry) => {
            cache.metrics.count(if entry.is_hit { CacheLookup::Hit } else { CacheLookup::Miss });
            return Ok(Some(entry));
        }
        Err(fault) => fault,
    };
    if fault.code == FaultCode::Unreachable {
        return Err(fault);
    }
    if fault.code != FaultCode::DiskFull {
        tracing::warn!(%fault, "cannot cache an input; the attempt fetches it without the cache");
    }
    cache.metrics.count(CacheLookup::Bypass);
    Ok(None)
}

fn folders_of(input: &InputFiles) -> Vec<Folder> {
    input.all_parts().map(|part| part.folder.clone()).collect()
}
