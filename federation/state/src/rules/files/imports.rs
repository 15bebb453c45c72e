//! The folders that stores import from buckets. They are uploads of the importing account.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::DataName;
use specs::job::files::{Digest, Folder, FolderId};
use specs::wire::bucket::{BucketTryId, IMPORT_FOLDERS_MAX};
use specs::wire::client::BucketTaskState;
use specs::wire::parts::{InputFiles, NodeFolder};
use specs::wire::store::WriteRequest;

use crate::state::{BucketTask, Job, State};

/// The folders that were imported for the job.
pub fn imported_folders<'a>(state: &'a State, job: &Job) -> impl Iterator<Item = &'a Folder> {
    state.bucket_tasks_of(job.order, None).flat_map(|(_, task)| &task.imported.folders)
}

/// The inputs that the job's imports provide.
pub(super) fn inputs(state: &State, job: &Job) -> impl Iterator<Item = InputFiles> {
    state.bucket_tasks_of(job.order, None).map(|(_, task)| {
        let folders = task.imported.folders.iter().cloned();
        InputFiles {
            parts: folders.map(|folder| NodeFolder { node: None, folder }).collect(),
            from: task.imported.file_name.clone(),
            to: task.path.clone(),
            earlier: None,
            is_data_set: false,
        }
    })
}

/// Why the files of an import will never be stored.
pub(super) fn problem(state: &State, task: &BucketTask) -> Option<String> {
    let BucketTask { url, note, imported, .. } = task;
    match task.state {
        BucketTaskState::Waiting | BucketTaskState::Running => None,
        BucketTaskState::Failed | BucketTaskState::Skipped => {
            Some(format!("the import of {url} has failed: {note}"))
        }
        BucketTaskState::Done => {
            let is_gone = imported.folders.iter().any(|it| !state.folders.contains(&it.id));
            is_gone.then(|| format!("the files that were imported from {url} are gone"))
        }
    }
}

/// Checks that a running import may write the folder.
pub(crate) fn check_write(
    state: &State,
    import: BucketTryId,
    write: &WriteRequest,
) -> Result<(), Fault> {
    let Some(task) = state.task_of_try(import).filter(|_| import.task.job.is_none()) else {
        return Err(Fault::new(FaultCode::Conflict, "the import has ended"));
    };
    let upload = write.folder.as_ref().filter(|it| write.part.is_none() && it.id.job.is_none());
    if upload.is_none_or(|it| it.id.account != task.account || !state.is_own(&it.id.home)) {
        let message = "an import writes only uploads of its account";
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    let others = task.imported.folders.iter().filter(|known| Some(*known) != upload);
    if others.count() >= IMPORT_FOLDERS_MAX {
        let message = format!("an import has at most {IMPORT_FOLDERS_MAX} folders");
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    Ok(())
}

/// A warning for an attempt whose import may lack the files of a dependency.
pub(crate) fn notice(state: &State, job: &Job) -> Option<String> {
    let (_, task) = state.bucket_tasks_of(job.order, None).find(|(_, it)| !it.note.is_empty())?;
    Some(format!("warning: {} may be incomplete or outdated: {}", task.url, task.note))
}

/// True if an import announces its size without a digest, and the account has an upload of that size.
/// They are probably the same folder. The quota is checked again when the digest is known.
pub(super) fn is_probably_stored(state: &State, folder: &Folder) -> bool {
    if folder.id.digest != Digest::default() || folder.id.job.is_some() {
        return false;
    }
    let last = FolderId { digest: Digest([u8::MAX; 32]), ..folder.id.clone() };
    let mut uploads = state.folders.range(folder.id.clone()..=last);
    uploads.any(|(_, it)| it.bytes == folder.bytes && it.files == folder.files)
}

/// The folders that running imports write for each data set. `new` may be one of them.
pub(super) fn pushed_folders<'a>(
    state: &'a State,
    new: &'a Folder,
) -> BTreeMap<&'a DataName, Vec<&'a Folder>> {
    let mut pushed: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for task in state.open_bucket_tasks.values().filter(|task| task.running_try().is_some()) {
        let Some(name) = &task.data_set else { continue };
        if state.pushed_sets.get(name).is_some_and(|set| set.owner == task.account) {
            let own = Some(new).filter(|it| it.id.account == task.account && it.id.job.is_none());
            pushed.entry(name).or_default().extend(task.imported.folders.iter().chain(own));
        }
    }
    pushed
}
