//! Orders the copies between the stores of this site: second copies, replacements for lost ones, and
//! the moves of a store that is being removed. See `specs/decisions/files.md`.
//!
//! Folders that a sender waits for are copied first. A sweep over all folders finds the others. It
//! runs after a store or a copy has changed, and repeats while it leaves work undone.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use federation_state::command::{Command, DropCopies, LoseFolders};
use federation_state::rules::files::copies::all_folders;
use federation_state::rules::files::logs::is_recent_log;
use federation_state::rules::files::space::FoldersInUse;
use federation_state::state::table::Table;
use federation_state::state::{Job, State, StoredFolder};
use specs::id::{Revision, StoreId};
use specs::job::files::{Folder, FolderId};
use specs::unit::{Instant, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::store::{CopyState, TransferOrder};

use super::copy_targets::{CopyTargets, Liveness, StoreStatus, surplus_copy};

/// Most copies that one store is ordered to send.
const ORDERED_MAX: usize = 64;
/// The same for a sweep. A store sends eight folders at a time, so a new folder does not wait.
const SWEEP_ORDERED_MAX: usize = 6;
/// Most folders that one report of a store examines.
const EXAMINED_MAX: usize = 2_000;
/// A copy that has failed for this long goes to another store.
const FAILING_MAX: Millis = Millis(3_000);
/// How long a store that has failed gets no such copy, and the pause between sweeps.
const RETRY_PAUSE: Millis = Millis(10_000);

#[derive(Debug, Clone, Default)]
pub(super) struct Replication {
    /// The folders as of the last poll; none before the first.
    seen: Option<Table<FolderId, StoredFolder>>,
    seen_stores: Vec<SeenStore>,
    seen_wanted: usize,
    urgent: BTreeSet<UrgentFolder>,
    running: BTreeMap<FolderId, RunningCopy>,
    failures: BTreeMap<Route, CopyFailure>,
    /// The stores that have just lost a copy. After damage, they still have most of its blocks.
    former_holders: BTreeMap<FolderId, StoreId>,
    sweep: Option<Sweep>,
    sweep_due_at: Option<Instant>,
}

specs::collections!(Replication: seen_stores, urgent, running, failures, former_holders);

#[derive(Debug, Clone, PartialEq, Eq)]
struct SeenStore {
    name: StoreId,
    liveness: Liveness,
    is_draining: bool,
    max_bytes: u64,
    boot_id: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct UrgentFolder {
    recorded_in: Revision,
    id: FolderId,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    from: StoreId,
    to: StoreId,
}

#[derive(Debug, Clone)]
struct RunningCopy {
    route: Route,
    /// When its sender last reported no obstacle.
    sound_at: Instant,
}

#[derive(Debug, Clone)]
struct CopyFailure {
    at: Instant,
    obstacle: String,
    /// The size of the folder, if the receiver had no space for it. Smaller ones are still tried.
    refused_bytes: Option<u64>,
}

#[derive(Debug, Clone)]
struct Sweep {
    after: Option<FolderId>,
    in_use: FoldersInUse,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CopyPriority {
    /// Its copies in stores that are down do not count.
    Urgent,
    Protected,
    /// It is copied only into free space.
    Evictable,
}

impl Replication {
    /// Updates the orders. Returns the commands to commit.
    pub(super) fn poll(&mut self, site: &CopyTargets<'_>, at: Timestamp) -> Vec<Command> {
        let mut commands = Vec::new();
        self.follow_stores(site);
        self.follow_folders(site);
        self.follow_copies(site);
        self.examine_urgent(site, &mut commands);
        self.continue_sweep(site, at, &mut commands);
        commands
    }

    pub(super) fn orders(&self, state: &State, name: &StoreId) -> Vec<TransferOrder> {
        let own = self.running.iter().filter(|(_, copy)| copy.route.from == *name);
        let orders = own.filter_map(|(id, copy)| {
            let stored = state.folders.get(id)?;
            Some(TransferOrder {
                folder: Folder { id: id.clone(), bytes: stored.bytes, files: stored.files },
                to: id.home.clone(),
                placement: None,
                store: Some(copy.route.to.clone()),
            })
        });
        orders.collect()
    }

    /// Why a recent copy from the store has failed; usually empty.
    pub(super) fn obstacle(&self, name: &StoreId) -> String {
        let failure = self.failures.iter().find(|(route, _)| route.from == *name);
        failure.map(|(_, failure)| failure.obstacle.clone()).unwrap_or_default()
    }

    /// Answers the sender of a folder. A copy that it has to wait for becomes urgent.
    pub(super) fn handle_query(&mut self, site: &CopyTargets<'_>, id: &FolderId) -> CopyState {
        let Some(folder) = site.state.folders.get(id) else { return CopyState::Missing };
        let live = site.holders(folder, Liveness::Up).count();
        if live >= site.wanted {
            return CopyState::Complete;
        }
        if site.stores.values().any(|store| store.liveness == Liveness::Awaited) {
            return CopyState::Copying;
        }
        let Some(source) = site.holders(folder, Liveness::Up).next() else {
            return CopyState::Missing;
        };
        let candidates = site.candidates(id, folder, &site.keepers(folder, Liveness::Up));
        let failures: Option<Vec<_>> =
            candidates.iter().map(|to| self.failure(site.now, &source, to, folder)).collect();
        let Some(failures) = failures.filter(|_| !self.running.contains_key(id)) else {
            self.urgent.insert(UrgentFolder { recorded_in: folder.recorded_in, id: id.clone() });
            return CopyState::Copying;
        };
        let lacks_space =
            !failures.is_empty() && failures.iter().all(|it| it.refused_bytes.is_some());
        if lacks_space { CopyState::Complete } else { CopyState::Single }
    }

    fn follow_stores(&mut self, site: &CopyTargets<'_>) {
        let stores = Vec::from_iter(site.stores.values().map(|store| SeenStore {
            name: store.name.clone(),
            liveness: store.liveness,
            is_draining: store.record.is_draining,
            max_bytes: store.record.max_bytes,
            boot_id: store.tracked.map(|it| it.boot_id.clone()),
        }));
        // A failure explains the state of a store until after the next try.
        self.failures.retain(|_, failure| site.now.since(failure.at).0 < 3 * RETRY_PAUSE.0);
        if stores != self.seen_stores || site.wanted != self.seen_wanted {
            self.seen_stores = stores;
            self.seen_wanted = site.wanted;
            self.failures.clear();
            self.sweep_due_at = Some(site.now);
        }
    }

    fn follow_folders(&mut self, site: &CopyTargets<'_>) {
        let folders = &site.state.folders;
        let changes = folders.changes(self.seen.get_or_insert_with(|| folders.clone()));
        for id in changes.keys {
            let Some(folder) = folders.get(&id) else { continue };
            let before = changes.before.get(&id);
            if before.is_none_or(|it| it.recorded_in != folder.recorded_in) {
                self.urgent.insert(UrgentFolder { recorded_in: folder.recorded_in, id });
            } else if let Some(loser) =
                before.and_then(|it| it.stores.iter().find(|name| !folder.stores.contains(name)))
            {
                if self.former_holders.len() < EXAMINED_MAX {
                    self.former_holders.insert(id, loser.clone());
                }
                self.sweep_due_at = Some(site.now);
            }
        }
    }

    /// Ends the orders that are done, that have failed, or whose stores are gone.
    fn follow_copies(&mut self, site: &CopyTargets<'_>) {
        let Self { running, failures, sweep_due_at, .. } = self;
        running.retain(|id, RunningCopy { route, sound_at }| {
            let folder = site.state.folders.get(id).filter(|it| !it.stores.contains(&route.to));
            let Some(folder) = folder else { return false };
            let has_target = site.stores.get(&route.to).is_some_and(StoreStatus::is_receiving);
            let source = site.holders(folder, Liveness::Up).find(|it| *it.name == route.from);
            let Some(source) = source.and_then(|it| it.tracked).filter(|_| has_target) else {
                return false;
            };
            let mut ended =
                source.transfers.iter().filter(|it| it.is_done || !it.obstacle.is_empty());
            let Some(status) = ended.find(|it| it.folder == *id && it.to == id.home) else {
                *sound_at = site.now;
                return true;
            };
            // A store of an earlier release may have chosen another receiver.
            if status.is_done {
                sweep_due_at.get_or_insert(site.now.after(RETRY_PAUSE));
                return false;
            }
            // An older report is about an earlier order.
            let failing_for = source.heard_at.since(*sound_at);
            if failing_for == Millis::ZERO || (!status.waits_for_space && failing_for < FAILING_MAX)
            {
                return true;
            }
            let refused_bytes = status.waits_for_space.then_some(folder.bytes);
            let obstacle = status.obstacle.clone();
            failures.insert(route.clone(), CopyFailure { at: site.now, obstacle, refused_bytes });
            *sweep_due_at = Some(site.now);
            false
        });
    }

    /// The folders of a busy store stay urgent, and do not delay those of other stores.
    fn examine_urgent(&mut self, site: &CopyTargets<'_>, commands: &mut Vec<Command>) {
        let mut busy = BTreeSet::new();
        let mut waiting = Vec::new();
        for _ in 0..EXAMINED_MAX {
            let Some(first) = self.urgent.pop_first() else { break };
            let Some(folder) = site.state.folders.get(&first.id) else { continue };
            let source = site.holders(folder, Liveness::Up).next().map(|store| store.name);
            if busy.contains(&source)
                || !self.examine(site, &first.id, CopyPriority::Urgent, commands)
            {
                busy.insert(source);
                waiting.push(first);
            }
        }
        self.urgent.extend(waiting);
    }

    fn continue_sweep(
        &mut self,
        site: &CopyTargets<'_>,
        at: Timestamp,
        commands: &mut Vec<Command>,
    ) {
        if self.sweep.is_none() && self.sweep_due_at.take_if(|due| *due <= site.now).is_some() {
            self.sweep = Some(Sweep { after: None, in_use: FoldersInUse::of(site.state) });
        }
        let Some(mut sweep) = self.sweep.take() else { return };
        let first = sweep.after.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let mut last: Option<&FolderId> = None;
        for (count, (id, folder)) in site.state.folders.range((first, Bound::Unbounded)).enumerate()
        {
            let is_protected =
                sweep.in_use.protects(id, folder, at) || is_recent_log(site.state, folder, at);
            let priority =
                if is_protected { CopyPriority::Protected } else { CopyPriority::Evictable };
            if count == EXAMINED_MAX || !self.examine(site, id, priority, commands) {
                sweep.after = last.cloned().or(sweep.after);
                self.sweep = Some(sweep);
                return;
            }
            last = Some(id);
        }
        if self.sweep_due_at.is_none_or(|due| due > site.now) {
            self.former_holders.clear();
        }
    }

    /// Orders the folder's next copy, or drops a surplus one. Returns false if its store is busy.
    fn examine(
        &mut self,
        site: &CopyTargets<'_>,
        id: &FolderId,
        priority: CopyPriority,
        commands: &mut Vec<Command>,
    ) -> bool {
        let folder = site.state.folders.get(id).filter(|_| !self.running.contains_key(id));
        let Some(folder) = folder else { return true };
        let has_copies = site.state.version >= ClusterVersion::COPIES;
        let Some(source) = site.holders(folder, Liveness::Up).next() else {
            commands.extend(abandon_checkpoint(site, id, folder).filter(|_| has_copies));
            self.sweep_later(site.now);
            return true;
        };
        if let Some(command) = trim(site, id, folder).filter(|_| has_copies) {
            if site.are_copies_confirmed(folder) {
                commands.push(command);
            }
            self.sweep_later(site.now);
            return true;
        }
        let is_urgent = priority == CopyPriority::Urgent;
        let is_leaving = source.record.is_draining;
        let worst = if is_urgent || is_leaving { Liveness::Awaited } else { Liveness::Down };
        let keepers = site.keepers(folder, worst);
        let mut candidates = site.candidates(id, folder, &keepers);
        let former_holder = self.former_holders.get(id);
        candidates.sort_by_key(|to| Some(to.name) == former_holder && to.has_free_space(0));
        if candidates.is_empty() {
            return true;
        }
        let may_evict = priority != CopyPriority::Evictable || keepers.is_empty();
        let target = candidates.iter().rfind(|to| {
            (may_evict || to.has_free_space(folder.bytes))
                && self.failure(site.now, &source, to, folder).is_none()
        });
        let Some(target) = target else {
            self.sweep_later(site.now);
            return true;
        };
        let ordered = self.running.values().filter(|it| it.route.from == *source.name).count();
        if ordered >= if is_urgent { ORDERED_MAX } else { SWEEP_ORDERED_MAX } {
            return false;
        }
        let route = Route { from: source.name.clone(), to: target.name.clone() };
        self.running.insert(id.clone(), RunningCopy { route, sound_at: site.now });
        true
    }

    fn sweep_later(&mut self, now: Instant) {
        self.sweep_due_at.get_or_insert(now.after(RETRY_PAUSE));
    }

    /// A recent failure that this copy would repeat.
    fn failure(
        &self,
        now: Instant,
        from: &StoreStatus<'_>,
        to: &StoreStatus<'_>,
        folder: &StoredFolder,
    ) -> Option<&CopyFailure> {
        let failure = self.failures.get(&Route { from: from.name.clone(), to: to.name.clone() });
        failure
            .filter(|it| now.since(it.at) < RETRY_PAUSE && it.refused_bytes <= Some(folder.bytes))
    }
}

fn trim(site: &CopyTargets<'_>, id: &FolderId, folder: &StoredFolder) -> Option<Command> {
    let mut keepers = site.keepers(folder, Liveness::Up);
    let surplus = keepers.remove(surplus_copy(&keepers)?);
    Some(Command::DropCopies(DropCopies {
        store: surplus.name.clone(),
        folders: Vec::from([id.clone()]),
        keepers: keepers.iter().map(|store| store.name.clone()).collect(),
    }))
}

/// Gives up a waiting job's checkpoint in a lost store, if the job can start from an earlier one.
fn abandon_checkpoint(
    site: &CopyTargets<'_>,
    id: &FolderId,
    folder: &StoredFolder,
) -> Option<Command> {
    let state = site.state;
    let job = id.job.filter(|job| state.jobs.get(job).is_some_and(Job::is_queued))?;
    let (last, earlier) = state.job_files.get(&job)?.checkpoints.split_last()?;
    let store = folder.stores.first()?.clone();
    let is_due = site.holders(folder, Liveness::Orphaned).next().is_none()
        && state.recovering.is_none()
        && !state.file_waits.contains(&job)
        && last.parts.iter().any(|part| part.digest == Some(id.digest))
        && earlier.iter().any(|checkpoint| {
            all_folders(state, job, checkpoint, |it| {
                site.holders(it, Liveness::Up).next().is_some()
            })
        });
    let folders = Vec::from([id.clone()]);
    is_due.then_some(Command::LoseFolders(LoseFolders { store, folders, as_of: state.revision }))
}
