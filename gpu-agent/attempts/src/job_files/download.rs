//! Fills the work folder of an attempt with its inputs, its checkpoint and its earlier outputs, before
//! it starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fabric_files::directory::{Directory, io_fault, run_blocking, threads_for};
use fabric_files::fetch::RemoteFolder;
use fabric_files::manifest::{Entry, EntryKind};
use fabric_files::path;
use fabric_files::select::{OnConflict, PartListing, SelectedEntry, Selection};
use fabric_files::unpack::{UnpackMode, unpack};
use futures::future::try_join_all;
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::job::files::{CheckpointSpec, Folder, normalize, shown};
use specs::unit::Millis;
use specs::wire::agent::{Cause, Outcome};
use specs::wire::parts::{InputFiles, StartFiles};
use tokio::sync::{oneshot, watch};

use super::cache::EarlierFiles;
use super::cached_inputs::{CachedFiles, HeldDataSet, bytes_of, check_space, create_mount_point};
use super::checkpoint::is_log;
use super::context::FileContext;
use super::copy::create_for;
use super::outbox::Outbox;
use super::outputs::restore::RestoredOutputs;
use super::own_shard;
use super::restored::{GangPosition, RestoredFiles, RestoredList};
use super::retention;
use crate::cache::input_cache::make_read_only;
use crate::isolation::user::JobUser;
use crate::lifecycle::mount_wait::interruption;
use crate::lifecycle::refusal::Refusal;
use crate::output::file_paths::output_files;
use crate::protocol::{Assignment, SupervisorOrders};

/// How often a download checks whether its attempt has to end.
const POLL_INTERVAL: Millis = Millis(50);
/// Copying this many bytes takes about as long as creating a file.
const BYTES_PER_FILE_COST: u64 = 64 << 10;

pub struct Download {
    context: FileContext,
    outbox: Arc<Outbox>,
    files: Option<Box<StartFiles>>,
    /// The outboxes of ended attempts that only retain files.
    retaining: Vec<Arc<Outbox>>,
}

/// A staging directory that is being filled.
struct Staging {
    directory: Directory,
    earlier: EarlierFiles,
    outputs: RestoredOutputs,
    fetched_bytes: u64,
    is_isolated: bool,
    copies: CopySource,
}

/// The result of filling a staging directory.
struct StagedFiles {
    held: Vec<HeldDataSet>,
    /// For the job's standard error.
    warning: Option<String>,
}

/// Where the inputs that an attempt gets as copies come from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CopySource {
    InputCache,
    /// The disk has no space for both an entry and its copy.
    Stores,
}

impl Download {
    pub(super) fn new(
        context: FileContext,
        outbox: Arc<Outbox>,
        files: Option<Box<StartFiles>>,
        retaining: Vec<Arc<Outbox>>,
    ) -> Self {
        Self { context, outbox, files, retaining }
    }

    /// Fills the staging directory, which becomes the attempt's work folder. Adds the data sets
    /// that have to be mounted to the assignment. The result keeps them in the cache.
    ///
    /// # Errors
    /// The outcome of the attempt, which must not start.
    pub(crate) async fn run(
        self,
        assignment: &mut Assignment,
        orders: &watch::Receiver<SupervisorOrders>,
    ) -> Result<Vec<HeldDataSet>, Outcome> {
        let StagedFiles { held, warning } = self.stage_until_stopped(assignment, orders).await?;
        if let Some((files, warning)) = assignment.launch.files.as_mut().zip(warning) {
            files.add_notice(&warning);
        }
        if let Some(plan) = &mut assignment.isolation {
            plan.data_sets = held.iter().map(HeldDataSet::plan).collect();
        }
        Ok(held)
    }

    async fn stage_until_stopped(
        &self,
        assignment: &Assignment,
        orders: &watch::Receiver<SupervisorOrders>,
    ) -> Result<StagedFiles, Outcome> {
        let env = &self.context.env;
        let mut staging = Box::pin(self.stage(assignment));
        loop {
            let staged = env.timeout(POLL_INTERVAL, &mut staging).await;
            if let Some(outcome) = interruption(&orders.borrow(), env.clock.now()) {
                return Err(outcome);
            }
            if let Ok(staged) = staged {
                return staged.map_err(Refusal::outcome);
            }
        }
    }

    /// Cached and retained files never take the space that an attempt needs.
    async fn stage(&self, assignment: &Assignment) -> Result<StagedFiles, Refusal> {
        let FileContext { env, attempts, cache, inputs, .. } = &self.context;
        let can_free_space =
            !cache.is_empty() || !self.retaining.is_empty() || inputs.bytes_max() > 0;
        match self.try_stage(assignment, CopySource::InputCache).await {
            Err(refusal) if refusal.cause() == Some(Cause::Disk) && can_free_space => {
                retention::give_up(env, &self.retaining).await;
                cache.clear().await;
                inputs.clear(attempts, self.largest_data_set_bytes()).await;
                self.try_stage(assignment, CopySource::Stores).await
            }
            staged => staged,
        }
    }

    fn largest_data_set_bytes(&self) -> u64 {
        let inputs = self.files.iter().flat_map(|files| &files.inputs);
        inputs.filter(|input| input.is_data_set).map(bytes_of).max().unwrap_or(0)
    }

    async fn try_stage(
        &self,
        assignment: &Assignment,
        copies: CopySource,
    ) -> Result<StagedFiles, Refusal> {
        let files = self.files.as_deref();
        let files = files.ok_or_else(|| Refusal::new(Cause::Store, "its lease names no files"))?;
        let user = resolve_user(assignment).await?;
        self.find_streams(assignment, user.clone()).await?;
        let outputs = self.open_outputs(files, assignment).await;
        let outputs = outputs.map_err(|fault| refusal("the earlier outputs", &fault))?;
        self.outbox.save().await.map_err(|error| {
            Refusal::new(Cause::Disk, format!("cannot create the attempt's outbox: {error}"))
        })?;
        let directory = self.create_directory(assignment, user).await?;
        let record = self.outbox.record().clone();
        let directory = directory.with_hidden(&record.data_paths);
        let earlier = self.context.cache.find(record).await;
        let is_isolated = assignment.isolation.is_some();
        let mut staging =
            Staging { directory, earlier, outputs, fetched_bytes: 0, is_isolated, copies };
        let mut inputs = Vec::from_iter(files.inputs.iter().filter(|it| !it.is_data_set));
        // An input replaces files of an input that contains it.
        inputs.sort_by_key(|input| input.to.len());
        let checkpoint = self.outbox.record().checkpoint.clone();
        let restored = checkpoint.filter(|_| !files.checkpoint.is_empty()).map(|it| it.path);
        for input in inputs {
            let unpacked = self.unpack_input(input, restored.as_deref(), &mut staging).await;
            unpacked.map_err(|it| refusal(&format!("the input `{}`", shown(&input.to)), &it))?;
        }
        let launch = &assignment.launch;
        let position =
            GangPosition { rank: launch.node_rank as usize, nodes: launch.spec.nodes as usize };
        let unpacked = self.unpack_checkpoint(&files.checkpoint, position, &mut staging).await;
        let warning = unpacked.map_err(|fault| refusal("the checkpoint", &fault))?;
        let unpacked = self.unpack_outputs(position, &mut staging).await;
        unpacked.map_err(|fault| refusal("the earlier outputs", &fault))?;
        let mut held = Vec::new();
        for input in files.inputs.iter().filter(|it| it.is_data_set) {
            let added = self.add_data_set(input, &mut staging).await;
            let what = format!("the data set at `{}`", input.to);
            held.extend(added.map_err(|fault| refusal(&what, &fault))?);
        }
        let Staging { directory, earlier, fetched_bytes, .. } = staging;
        if !files.checkpoint.is_empty() || files.outputs.is_some() {
            tracing::info!(lease = %assignment.lease, fetched_bytes, "a checkpoint is restored");
        }
        self.context.cache.release(&self.context.env, earlier);
        self.outbox.watch_checkpoints(Some(directory), is_isolated).await;
        Ok(StagedFiles { held, warning })
    }

    /// Returns none for an attempt without a mount namespace, which gets a copy.
    async fn add_data_set(
        &self,
        input: &InputFiles,
        staging: &mut Staging,
    ) -> Result<Option<HeldDataSet>, Fault> {
        let to = input.to.clone();
        staging.directory.run(move |work| create_mount_point(work, to.as_bytes())).await?;
        if staging.is_isolated {
            return HeldDataSet::fetch(&self.context, input).await.map(Some);
        }
        self.unpack_input(input, None, staging).await.map(|()| None)
    }

    /// The path of a script's file may have the user's name, for which the name service is asked.
    async fn find_streams(
        &self,
        assignment: &Assignment,
        user: Option<JobUser>,
    ) -> Result<(), Refusal> {
        if !self.outbox.record().rules.restores_streams {
            return Ok(());
        }
        let assignment = assignment.clone();
        let files = run_blocking(move || Ok(output_files(&assignment, user.as_ref()))).await;
        let files = files.map_err(|fault| Refusal::new(Cause::Start, fault.message))?;
        let paths = BTreeSet::from_iter(files.iter().flat_map(|file| normalize(&file.path)));
        let mut record = self.outbox.record();
        record.stream_paths = paths.into_iter().filter(|path| record.is_result(path)).collect();
        Ok(())
    }

    async fn open_outputs(
        &self,
        files: &StartFiles,
        assignment: &Assignment,
    ) -> Result<RestoredOutputs, Fault> {
        let Some(earlier) = &files.outputs else { return Ok(RestoredOutputs::default()) };
        let parts = self.open_all(earlier.parts.iter().map(|part| &part.folder)).await?;
        let record = self.outbox.record().clone();
        let outputs = RestoredOutputs::select(&record, earlier, parts)?;
        let nodes = assignment.launch.spec.nodes as usize;
        self.outbox.record().loss = outputs.lost_version(nodes).unwrap_or_default();
        Ok(outputs)
    }

    /// Also records what the attempt finds in its outputs, for a job whose results depend on that.
    async fn unpack_outputs(
        &self,
        position: GangPosition,
        staging: &mut Staging,
    ) -> Result<(), Fault> {
        let mut outputs = std::mem::take(&mut staging.outputs);
        staging.leave_out_data_paths(&mut outputs.selection, b"");
        let unpacked = outputs.unpacked();
        let RestoredOutputs { mut parts, mut selection, deleted, .. } = outputs;
        if !selection.entries.is_empty() {
            begin_at(position.rank, &mut parts, &mut selection);
            staging.unpack(&parts, selection, b"", None).await?;
        }
        let record = self.outbox.record().clone();
        let checkpoint = Vec::from_iter(record.checkpoint.map(|checkpoint| checkpoint.path));
        let work = staging.directory.clone().with_hidden(&checkpoint);
        let (work, roots) = match record.rules.0 {
            rules if rules.restores_outputs => (work, record.outputs),
            rules if rules.has_default_results && record.writes_back => (work, vec![String::new()]),
            rules if rules.has_default_results => (work.without_dot_files(), vec![String::new()]),
            _ => return Ok(()),
        };
        let restored = work.run(move |work| {
            RestoredFiles::scan_outputs(work, &roots, &unpacked, &deleted, position)
        });
        self.outbox.save_restored(RestoredList::Outputs, restored.await?).await
    }

    async fn create_directory(
        &self,
        assignment: &Assignment,
        user: Option<JobUser>,
    ) -> Result<Directory, Refusal> {
        let path = self.context.attempts.staging(assignment.lease);
        let created = run_blocking(move || {
            create_for(&path, user).map_err(|it| io_fault("create", b"", &it))
        });
        created.await.map_err(|fault| Refusal::new(Cause::Disk, fault.message))
    }

    /// Leaves out what is at `restored`, so that a checkpoint is not mixed with other files.
    async fn unpack_input(
        &self,
        input: &InputFiles,
        restored: Option<&str>,
        staging: &mut Staging,
    ) -> Result<(), Fault> {
        let cached = match staging.copies {
            CopySource::InputCache => {
                CachedFiles::fetch(&self.context, input, staging.is_isolated).await?
            }
            CopySource::Stores => None,
        };
        if input.is_data_set && cached.is_none() {
            check_space(&self.context, input).await?;
        }
        let named = Vec::from_iter(input.all_parts().cloned());
        let parts = self.open_all(named.iter().map(|part| &part.folder)).await?;
        let listings = named.iter().zip(&parts);
        let listings: Vec<PartListing<'_>> = listings
            .map(|(part, remote)| PartListing {
                node: part.node.as_ref(),
                entries: &remote.entries,
            })
            .collect();
        let mut selection = Selection::with_earlier(
            &listings,
            input.earlier.as_ref(),
            input.from.as_bytes(),
            if self.outbox.record().syncs_folder { OnConflict::KeepAll } else { OnConflict::Fail },
        )?;
        let to = input.to.as_bytes();
        if selection.entries.is_empty() && !input.from.is_empty() {
            let message = format!("the job's results have no `{}`", input.from);
            return Err(Fault::new(FaultCode::InvalidArgument, message));
        }
        if let Some(restored) = restored {
            selection.entries.retain(|selected| {
                path::below(&path::join(to, &selected.entry.path.0), restored.as_bytes()).is_none()
            });
        }
        let name = path::name(input.from.as_bytes());
        let to = if to.is_empty() && selection.is_file() { name } else { to };
        if input.is_data_set {
            selection.entries.iter_mut().for_each(|selected| make_read_only(&mut selected.entry));
        } else {
            staging.leave_out_data_paths(&mut selection, to);
            let record = self.outbox.record().clone();
            let had_entries = !selection.entries.is_empty();
            staging.outputs.reduce_input(&record, &mut selection, to);
            if had_entries && selection.entries.is_empty() {
                return Ok(());
            }
        }
        let unpacked = staging.unpack(&parts, selection, to, cached).await;
        let fetched_bytes = parts.iter().map(RemoteFolder::fetched_bytes).sum();
        self.context.inputs.metrics.fetched_bytes.inc_by(fetched_bytes);
        unpacked
    }

    /// A node gets its own version of a file that several nodes have written. Returns a warning if
    /// the number of nodes has changed since.
    async fn unpack_checkpoint(
        &self,
        folders: &[Folder],
        position: GangPosition,
        staging: &mut Staging,
    ) -> Result<Option<String>, Fault> {
        let Some(spec) = self.outbox.record().checkpoint.clone() else { return Ok(None) };
        // In a gang, an input at the checkpoint's path counts as restored too.
        if folders.is_empty() && position.nodes == 1 {
            return Ok(None);
        }
        let mut parts = self.open_all(folders.iter()).await?;
        let listings: Vec<PartListing<'_>> =
            parts.iter().map(|part| PartListing { node: None, entries: &part.entries }).collect();
        let mut selection = match &spec.own_restore {
            Some(restore) => own_shard::select(&listings, restore)?,
            None => Selection::of(&listings, b"", OnConflict::KeepOwn(position.rank))?,
        };
        staging.leave_out_data_paths(&mut selection, b"");
        staging.outputs.reduce_checkpoint(&mut selection);
        infer_times(&mut selection.entries);
        let is_resized = spec.own_restore.is_none() && folders.len() != position.nodes;
        let warning = if is_resized { private_file_warning(&spec, &selection) } else { None };
        let unpacked = selection.entries.clone();
        begin_at(position.rank, &mut parts, &mut selection);
        staging.unpack(&parts, selection, b"", None).await?;
        let restored =
            staging.directory.run(move |it| RestoredFiles::scan(it, spec, &unpacked, position));
        self.outbox.save_restored(RestoredList::Checkpoint, restored.await?).await?;
        Ok(warning)
    }

    async fn open_all(
        &self,
        folders: impl Iterator<Item = &Folder>,
    ) -> Result<Vec<RemoteFolder>, Fault> {
        let opening: Vec<_> = folders.map(|folder| self.context.stores.open(folder)).collect();
        try_join_all(opening).await
    }
}

impl Staging {
    /// A data set replaces what the other inputs and the checkpoint have at its path.
    fn leave_out_data_paths(&self, selection: &mut Selection, to: &[u8]) {
        selection.entries.retain(|it| !self.directory.is_hidden(&path::join(to, &it.entry.path.0)));
    }

    /// Fetches only the files that neither the input cache nor an earlier attempt has.
    async fn unpack(
        &mut self,
        parts: &[RemoteFolder],
        mut selection: Selection,
        to: &[u8],
        cached: Option<CachedFiles>,
    ) -> Result<(), Fault> {
        if cached.is_some() || !self.earlier.is_empty() {
            selection = self.copy_local(selection, to, cached).await?;
            if selection.entries.is_empty() {
                return Ok(());
            }
        }
        unpack(parts, selection, &self.directory, to, UnpackMode::Fresh).await?;
        self.fetched_bytes += parts.iter().map(RemoteFolder::fetched_bytes).sum::<u64>();
        Ok(())
    }

    /// Returns the selection without the files that were copied.
    async fn copy_local(
        &self,
        mut selection: Selection,
        to: &[u8],
        cached: Option<CachedFiles>,
    ) -> Result<Selection, Fault> {
        let entries = selection.entries.iter().filter(|it| it.entry.kind == EntryKind::Directory);
        let directories = Selection { entries: entries.cloned().collect(), ..Selection::default() };
        let top = if selection.is_file() { path::parent(to) } else { to };
        unpack(&[], directories, &self.directory, top, UnpackMode::Fresh).await?;
        let all = std::mem::take(&mut selection.entries);
        let mut copies = Vec::new();
        let threads = threads_for(all.iter().map(copy_cost).sum());
        for share in divide(all, threads, copy_cost) {
            copies.push(self.copy_share(share, to.to_vec(), cached.clone()));
        }
        selection.entries = try_join_all(copies).await?.concat();
        Ok(selection)
    }

    /// Returns the entries that it has not copied. Its thread stops when the future is dropped.
    async fn copy_share(
        &self,
        mut entries: Vec<SelectedEntry>,
        to: Vec<u8>,
        cached: Option<CachedFiles>,
    ) -> Result<Vec<SelectedEntry>, Fault> {
        let earlier = self.earlier.clone();
        let (caller, _waiting) = oneshot::channel::<()>();
        let copied = self.directory.run(move |directory| {
            entries.retain(|SelectedEntry { entry, .. }| {
                if entry.kind != EntryKind::File || caller.is_closed() {
                    return true;
                }
                let placed = Entry { path: Blob(path::join(&to, &entry.path.0)), ..entry.clone() };
                let is_cached =
                    cached.as_ref().is_some_and(|it| it.copy(&entry.path.0, directory, &placed));
                !is_cached && !earlier.copy(directory, &placed)
            });
            Ok(entries)
        });
        copied.await
    }
}

/// In empty files.
fn copy_cost(selected: &SelectedEntry) -> usize {
    1 + usize::try_from(selected.entry.bytes / BYTES_PER_FILE_COST).unwrap_or_default()
}

/// Divides the items into at most `count` consecutive shares of about equal cost. Each item costs at
/// least 1.
fn divide<T>(items: Vec<T>, count: usize, cost: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let share_cost = items.iter().map(&cost).sum::<usize>().div_ceil(count);
    let mut shares: BTreeMap<usize, Vec<T>> = BTreeMap::new();
    let mut cost_before = 0;
    for item in items {
        let middle = cost_before + cost(&item) / 2;
        cost_before += cost(&item);
        shares.entry(middle / share_cost).or_default().push(item);
    }
    shares.into_values().collect()
}

/// None for an attempt that runs as the agent's user.
async fn resolve_user(assignment: &Assignment) -> Result<Option<JobUser>, Refusal> {
    let plan = assignment.isolation.clone();
    let user = run_blocking(move || Ok(plan.as_ref().map(JobUser::resolve).transpose())).await;
    let user = user.map_err(|fault| Refusal::new(Cause::Start, fault.message))?;
    let node = &assignment.node;
    user.map_err(|why| Refusal::new(Cause::User, format!("cannot run on {node}: {why}")))
}

/// Parts are fetched in order. If all nodes began with the first, only its stores would be busy.
fn begin_at(rank: usize, parts: &mut [RemoteFolder], selection: &mut Selection) {
    let Some(first) = rank.checked_rem(parts.len()) else { return };
    parts.rotate_left(first);
    for selected in &mut selection.entries {
        selected.part = (selected.part + parts.len() - first) % parts.len();
    }
}

/// Shards with one path cannot be divided among another number of nodes. They may be equivalent
/// copies, which several trainers write, so the attempt starts.
fn private_file_warning(spec: &CheckpointSpec, selection: &Selection) -> Option<String> {
    let mut private = selection.entries.iter().filter(|it| it.is_private);
    let file = private.find(|it| !is_log(spec, &it.entry.path.0))?;
    Some(format!(
        "warning: the number of nodes has changed, and the checkpoint has a different `{}` for each \
         earlier node; this node gets only one of them, so put the rank in the name of a shard",
        path::display(&file.entry.path.0)
    ))
}

/// Agents of earlier releases send no times of directories. Each gets that of its newest entry.
fn infer_times(entries: &mut [SelectedEntry]) {
    let mut newest: BTreeMap<Vec<u8>, u64> = BTreeMap::new();
    for SelectedEntry { entry, .. } in entries.iter_mut().rev() {
        if entry.modified == 0 {
            entry.modified = newest.get(&entry.path.0).copied().unwrap_or_default();
        }
        let of_parent = newest.entry(path::parent(&entry.path.0).to_vec()).or_default();
        *of_parent = entry.modified.max(*of_parent);
    }
}

fn refusal(what: &str, fault: &Fault) -> Refusal {
    let cause = if fault.code == FaultCode::DiskFull {
        Cause::Disk
    } else if [FaultCode::InvalidArgument, FaultCode::Conflict].contains(&fault.code) {
        Cause::Inputs
    } else {
        Cause::Store
    };
    Refusal::new(cause, format!("cannot fetch {what}: {}", fault.message))
}

#[cfg(test)]
mod tests {
    use super::divide;

    #[test]
    fn copies_are_divided_by_their_cost() {
        let cases: [(&[usize], &[&[usize]]); 4] = [
            (&[], &[]),
            (&[900], &[&[900]]),
            (&[900, 900, 900, 900, 1, 1], &[&[900, 900], &[900, 900, 1, 1]]),
            (&[1, 1, 1, 1, 4], &[&[1, 1, 1, 1], &[4]]),
        ];
        for (costs, expected) in cases {
            assert_eq!(divide(costs.to_vec(), 2, |cost| *cost), expected);
        }
    }
}
