//! Which folders are protected, which are evicted, and the storage limits of accounts.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use core::cell::LazyCell;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, JobId, StoreId};
use specs::job::data_sets::DataMount;
use specs::job::files::{Digest, Folder, FolderId, size_text};
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::parts::PartKind;
use specs::wire::store::WriteRequest;

use super::carried_outputs::ancestors;
use super::copies::{is_kept_by, surplus_checkpoints};
use super::imports::{imported_folders, is_probably_stored, pushed_folders};
use super::parts::{folder_of, id_of};
use super::recovered::{is_only_recovered, is_unverified};
use super::{logs, notebooks};
use crate::rules::data_sets::pushed_within;
use crate::state::{FileWaitKind, Job, JobFiles, State, StoredFolder};

/// How long a result is protected after it has arrived.
pub(crate) const RESULT_KEPT: Millis = Millis(30 * 86_400_000);
/// How long an upload without a job is protected.
pub const UPLOAD_KEPT: Millis = Millis(600_000);
/// Most folders of a site. Each takes about 250 bytes of each controller's memory.
const FOLDERS_MAX: usize = 1_000_000;
/// Most folders of one eviction.
pub(super) const EVICTED_MAX: usize = 5_000;

/// What a write lacks.
#[derive(Debug, Clone, Copy)]
pub struct SpaceShortage<'a> {
    pub store: &'a StoreId,
    /// The space that the store lacks.
    pub bytes: u64,
    /// The folder, if this site is its home.
    pub folder: Option<&'a Folder>,
    pub kind: WriteKind,
}

/// The folders of active jobs, of open imports and exports, and of the current versions of data sets.
#[derive(Debug, Clone, Default)]
pub struct FoldersInUse {
    uploads: BTreeSet<FolderId>,
    jobs: BTreeSet<JobId>,
    /// Provisional and recovered results, earlier outputs and surplus checkpoints of those jobs.
    /// They must not take the space of a checkpoint.
    provisional: BTreeSet<FolderId>,
    /// The versions of data sets that are current or mounted.
    data: BTreeSet<FolderId>,
    /// The folders of unfinished pushes, and when their protection ends.
    incoming: BTreeMap<FolderId, Timestamp>,
    /// The last save of each notebook.
    notebooks: BTreeSet<FolderId>,
}

impl FoldersInUse {
    /// Linear in the jobs with files, and in the pushed data sets.
    pub fn of(state: &State) -> Self {
        let mut in_use = Self::default();
        let jobs = state.job_files.keys().filter_map(|id| state.jobs.get(id));
        let mut admissions = BTreeSet::new();
        for job in jobs.filter(|job| !job.has_ended()) {
            in_use.jobs.insert(job.id);
            in_use.jobs.extend(state.job_files.get(&job.id).and_then(|it| it.continues));
            let inherited =
                state.job_files.get(&job.id).into_iter().flat_map(|it| ancestors(state, it));
            for (source, record) in inherited {
                in_use.jobs.insert(source);
                let results =
                    record.result_parts().filter_map(|it| folder_of(state, source, record, it));
                let is_default = record.output_rules().has_default_results;
                in_use.provisional.extend(results.filter(|_| is_default).map(|folder| folder.id));
            }
            in_use.provisional.extend(provisional_folders(state, job));
            // The elements of an array share their spec.
            if admissions.insert(job.order)
                && let Some(files) = job.spec.files()
            {
                in_use.uploads.extend(files.uploaded().map(|folder| folder.id.clone()));
                in_use.jobs.extend(files.source_jobs());
                in_use.uploads.extend(imported_folders(state, job).map(|it| it.id.clone()));
                let mounted = files.data.iter().flat_map(DataMount::folders);
                in_use.data.extend(mounted.map(|folder| folder.id.clone()));
            }
        }
        for jobs in notebooks::all(state).values() {
            let save = notebooks::holder(jobs).and_then(|job| job.last_save(state));
            in_use.notebooks.extend(save.map(|folder| folder.id));
        }
        for set in state.pushed_sets.values() {
            in_use.data.extend(set.current().iter().map(|folder| folder.id.clone()));
            in_use
                .incoming
                .extend(set.incoming.iter().map(|it| (it.id.clone(), set.incoming_until)));
        }
        for (id, task) in state.open_bucket_tasks.iter() {
            in_use.jobs.extend(id.job);
            in_use.uploads.extend(task.imported.folders.iter().map(|it| it.id.clone()));
        }
        if state.version >= ClusterVersion::TENANT_SEPARATION {
            let recovered = state.recovered.keys().filter(|id| is_only_recovered(state, id));
            in_use.provisional.extend(recovered.cloned());
        }
        in_use
    }

    pub(crate) fn contains(&self, id: &FolderId) -> bool {
        let Some(job) = id.job else { return self.is_upload(id) || self.data.contains(id) };
        (self.jobs.contains(&job) && !self.provisional.contains(id)) || self.notebooks.contains(id)
    }

    /// True if the folder is an upload of an active job.
    pub(crate) fn is_upload(&self, id: &FolderId) -> bool {
        self.uploads.contains(id)
    }

    /// True if the job is active, or an active job reads its results.
    pub(crate) fn contains_job(&self, job: JobId) -> bool {
        self.jobs.contains(&job)
    }

    /// A log yields to all other files.
    pub fn protects(&self, id: &FolderId, folder: &StoredFolder, at: Timestamp) -> bool {
        at < folder.keep_until
            || (self.contains(id) && folder.log.is_none())
            || self.incoming.get(id).is_some_and(|until| at < *until)
    }
}

/// The folders that are provisional results or surplus checkpoints of the job, and nothing else.
fn provisional_folders(state: &State, job: &Job) -> Vec<FolderId> {
    let Some(record) = state.job_files.get(&job.id) else { return Vec::new() };
    let has_copies = state.version >= ClusterVersion::COPIES;
    let surplus = if has_copies { surplus_checkpoints(job, record) } else { 0 };
    let parts = record.checkpoints.iter().take(surplus).flat_map(|it| &it.parts);
    let of_surplus = parts.filter_map(|part| part.digest);
    let mut digests: BTreeSet<_> = of_surplus.clone().chain(record.provisional_digests()).collect();
    for needed in record.needed_digests().skip(of_surplus.count()) {
        digests.remove(&needed);
    }
    digests.extend(copies_of_outputs(state, job, record));
    digests.into_iter().filter_map(|digest| id_of(state, job.id, record, digest)).collect()
}

/// Copies of outputs give way to a checkpoint: all while the nodes have the files, and those from
/// before the attempt's end until its last checkpoint has arrived.
fn copies_of_outputs(state: &State, job: &Job, record: &JobFiles) -> BTreeSet<Digest> {
    if record.carried.is_none() {
        return BTreeSet::new();
    }
    let attempt = job.attempts.last();
    let is_running =
        attempt.is_some_and(|it| it.started_at != Timestamp::ZERO && it.outcome.is_none());
    let is_saving =
        state.file_waits.get(&job.id).is_some_and(|it| it.kind == FileWaitKind::Checkpoint);
    let carried = record
        .carried_parts()
        .filter(|it| is_running || (is_saving && !(it.is_last && it.epoch == job.epoch)));
    let parts = carried.map(|it| &it.part).chain(&record.snapshot);
    let mut digests = BTreeSet::from_iter(parts.filter_map(|part| part.digest));
    for shard in record.checkpoints.iter().chain(&record.partial).flat_map(|it| &it.parts) {
        digests.remove(&shard.digest.unwrap_or_default());
    }
    digests
}

/// What a write is, which decides what it may evict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteKind {
    File,
    /// It replaces only expired folders.
    Log,
    /// It replaces no recent log or recovered result, and nothing of an active job.
    SecondCopy,
    /// It replaces only expired folders, and no second copy of a protected one.
    UnverifiedResult,
    /// The same applies to the results of a job that names no outputs.
    DefaultResult,
}

impl WriteKind {
    /// `keepers` are the stores whose copies count.
    #[must_use]
    pub fn of(state: &State, write: &WriteRequest, keepers: &[StoreId]) -> Self {
        let known = write.folder.as_ref().and_then(|folder| state.folders.get(&folder.id));
        match known {
            Some(folder) if is_kept_by(folder, keepers) => Self::SecondCopy,
            None if write.log_part().is_some() => Self::Log,
            None if write.part.as_ref().is_some_and(|it| is_unverified(state, it)) => {
                Self::UnverifiedResult
            }
            None if write.part.as_ref().is_some_and(|it| {
                it.is_default || (it.kind == PartKind::Result && has_default_results(state, it.job))
            }) =>
            {
                Self::DefaultResult
            }
            Some(_) | None => Self::File,
        }
    }

    /// For a folder that is not protected.
    pub(super) fn may_evict(
        self,
        state: &State,
        id: &FolderId,
        folder: &StoredFolder,
        at: Timestamp,
    ) -> bool {
        match self {
            Self::File => true,
            Self::Log | Self::UnverifiedResult | Self::DefaultResult => {
                is_expired(state, id, folder, at)
            }
            Self::SecondCopy => {
                id.job.and_then(|job| state.jobs.get(&job)).is_none_or(Job::has_ended)
                    && !logs::is_recent_log(state, folder, at)
                    && !is_awaited_output(state, id)
                    && (is_expired(state, id, folder, at) || !is_only_recovered(state, id))
            }
        }
    }
}

/// Such results are never protected.
pub(crate) fn has_default_results(state: &State, job: JobId) -> bool {
    state.job_files.get(&job).is_some_and(|record| record.output_rules().has_default_results)
}

/// The folders to evict for a write, the least recently used first. Empty if nothing is lacking.
///
/// # Errors
/// `disk-full` if evicting all that it may would not be enough. Nothing is evicted then.
pub fn select_evictions(
    state: &State,
    shortage: SpaceShortage<'_>,
    at: Timestamp,
) -> Result<Vec<FolderId>, Fault> {
    let SpaceShortage { store, bytes, folder, kind } = shortage;
    let new = folder.filter(|folder| !state.folders.contains(&folder.id));
    let new = new.filter(|folder| !is_probably_stored(state, folder));
    if let Some(excess) = new.and_then(|folder| excess(state, folder)) {
        return excess.evictions(state, at, kind).ok_or_else(|| excess.fault());
    }
    if new.is_some() && state.folders.len() >= FOLDERS_MAX {
        let message = format!("the site stores {FOLDERS_MAX} folders, which is the limit");
        return oldest(state, at, kind, 1, |_, _| true).ok_or_else(|| no_space(&message));
    }
    if bytes == 0 {
        return Ok(Vec::new());
    }
    let selected = oldest(state, at, kind, bytes, |_, it| it.stores.contains(store));
    selected.ok_or_else(|| {
        no_space(&format!("the store {store} is full: it lacks {}", size_text(bytes)))
    })
}

/// False if the limits of the job's accounts would refuse another checkpoint as large as its last.
pub fn has_room_for_checkpoint(state: &State, job: &Job, at: Timestamp) -> bool {
    let Some(record) = state.job_files.get(&job.id) else { return true };
    let parts = record.checkpoints.last().into_iter().flat_map(|checkpoint| &checkpoint.parts);
    let folders = parts.filter_map(|part| folder_of(state, job.id, record, part));
    let next =
        folders.reduce(|sum, it| Folder { bytes: sum.bytes.saturating_add(it.bytes), ..sum });
    let excess = next.and_then(|folder| excess(state, &folder));
    excess.is_none_or(|excess| excess.evictions(state, at, WriteKind::File).is_some())
}

/// True if an unprotected folder is worth less than a recent log.
fn is_expired(state: &State, id: &FolderId, folder: &StoredFolder, at: Timestamp) -> bool {
    if let Some(key) = folder.log {
        return logs::is_expired(state, key, at);
    }
    id.job.is_none()
        || (at.minus(folder.used_at).0 >= RESULT_KEPT.0 && !is_awaited_output(state, id))
}

/// The size of the folders in each store that are not protected.
#[must_use]
pub fn evictable_bytes(state: &State, at: Timestamp) -> BTreeMap<&StoreId, u64> {
    let in_use = FoldersInUse::of(state);
    let mut sizes: BTreeMap<&StoreId, u64> = state.stores.keys().map(|name| (name, 0)).collect();
    for (_, folder) in state.folders.iter().filter(|(id, it)| !in_use.protects(id, it, at)) {
        for name in &folder.stores {
            *sizes.entry(name).or_default() += folder.bytes;
        }
    }
    sizes
}

fn oldest(
    state: &State,
    at: Timestamp,
    kind: WriteKind,
    bytes: u64,
    helps: impl Fn(&FolderId, &StoredFolder) -> bool,
) -> Option<Vec<FolderId>> {
    let in_use = FoldersInUse::of(state);
    let folders = state
        .folders
        .iter()
        .filter(|(id, folder)| helps(id, folder) && kind.may_evict(state, id, folder, at));
    let mut candidates: Vec<_> = folders.filter(|(id, it)| !in_use.protects(id, it, at)).collect();
    let has_recovered = candidates.iter().any(|(id, _)| is_only_recovered(state, id));
    candidates.sort_by_cached_key(|(id, folder)| {
        // An unverified result must not displace a provisional one, whose sender is known.
        let is_spared = has_recovered
            && id.job.is_some_and(|job| in_use.contains_job(job))
            && !is_only_recovered(state, id);
        (is_awaited_output(state, id), is_spared, folder.used_at)
    });
    if candidates.iter().any(|(_, folder)| folder.log.is_some()) {
        // Recent logs come after expired folders, and before the other files of jobs.
        candidates
            .sort_by_cached_key(|(id, it)| (!is_expired(state, id, it, at), it.log.is_none()));
    }
    let mut freed = 0_u64;
    let last = candidates.iter().position(|(_, folder)| {
        freed = freed.saturating_add(folder.bytes.max(1));
        freed >= bytes
    })?;
    let selected = candidates.into_iter().take(EVICTED_MAX.min(last + 1));
    Some(selected.map(|(id, _)| id.clone()).collect())
}

/// True for the outputs of an interrupted attempt, until the job's results are complete. They are
/// evicted last.
fn is_awaited_output(state: &State, id: &FolderId) -> bool {
    let Some(job) = id.job.and_then(|job| state.jobs.get(&job)) else { return false };
    let record = state.job_files.get(&job.id).filter(|_| !has_default_results(state, job.id));
    let carried = record.into_iter().flat_map(JobFiles::carried_parts).map(|it| &it.part);
    let mut parts = record.into_iter().flat_map(JobFiles::earlier_parts).chain(carried);
    (!job.has_ended() || state.file_waits.contains(&job.id))
        && parts.any(|part| part.digest == Some(id.digest))
}

/// By how much a new folder would exceed the limit of an account.
pub(crate) struct LimitExcess {
    account: AccountId,
    max_bytes: u64,
    bytes: u64,
}

pub(crate) fn excess(state: &State, folder: &Folder) -> Option<LimitExcess> {
    folder.id.account.line().find_map(|account| {
        let max_bytes = *state.storage_limits.get(&account)?;
        let stored = state.stored_bytes.get(&account).copied().unwrap_or_default();
        let bytes = stored.saturating_add(folder.bytes).saturating_sub(max_bytes);
        if bytes == 0 {
            return None;
        }
        let bytes = bytes.saturating_sub(exempt_bytes(state, &account, folder));
        let bytes = bytes.saturating_sub(carried_bytes(state, folder).min(max_bytes));
        (bytes > 0).then_some(LimitExcess { account, max_bytes, bytes })
    })
}

/// The outputs that a job carries do not count against its own writes. Otherwise they would take the
/// space of its checkpoint, and outputs above half of a limit could never change.
fn carried_bytes(state: &State, new: &Folder) -> u64 {
    let Some((job, record)) = new.id.job.and_then(|job| Some((job, state.job_files.get(&job)?)))
    else {
        return 0;
    };
    let folders = record.carried_parts().filter_map(|it| folder_of(state, job, record, &it.part));
    folders.map(|folder| folder.bytes).fold(0, u64::saturating_add)
}

/// The incoming and the mounted versions of a data set usually share their blocks with the current
/// one. Up to its size they do not count, or a data set above half the limit could never change.
fn exempt_bytes(state: &State, account: &AccountId, new: &Folder) -> u64 {
    let in_use = LazyCell::new(|| FoldersInUse::of(state));
    let current = pushed_within(state, account).flat_map(|(_, set)| set.current());
    let mut counted: BTreeSet<&FolderId> = current.map(|folder| &folder.id).collect();
    let mut unclaimed = counted.clone();
    let mut exempt = notebooks::replaced_bytes(state, new);
    let mut imported = pushed_folders(state, new);
    for (name, set) in pushed_within(state, account) {
        let protected =
            set.folders().filter(|it| set.incoming.contains(it) || in_use.contains(&it.id));
        let protected = protected.chain(imported.remove(name).unwrap_or_default());
        let others = stored_size(state, protected.filter(|it| counted.insert(&it.id)), new);
        if others > 0 {
            let own = set.current().iter().filter(|folder| unclaimed.remove(&folder.id));
            exempt = exempt.saturating_add(others.min(stored_size(state, own, new)));
        }
    }
    exempt
}

/// The size of those folders that are stored once `new` is.
fn stored_size<'a>(state: &State, folders: impl Iterator<Item = &'a Folder>, new: &Folder) -> u64 {
    let sizes = folders.filter_map(|folder| {
        let stored = state.folders.get(&folder.id).map(|stored| stored.bytes);
        stored.or((folder.id == new.id).then_some(new.bytes))
    });
    sizes.fold(0, u64::saturating_add)
}

impl LimitExcess {
    fn evictions(&self, state: &State, at: Timestamp, kind: WriteKind) -> Option<Vec<FolderId>> {
        oldest(state, at, kind, self.bytes, |id, _| id.account.is_within(&self.account))
    }

    pub(crate) fn fault(&self) -> Fault {
        let max = size_text(self.max_bytes);
        let lacking = size_text(self.bytes);
        no_space(&format!("{} may store {max}, and lacks {lacking}", self.account))
    }
}

fn no_space(message: &str) -> Fault {
    Fault::new(FaultCode::DiskFull, message).with_hint(
        "delete the files of ended jobs: `federation job files rm JOB`; or a data set: \
         `federation data rm NAME`",
    )
}
