//! Stores that lose their disks, and senders that keep their files until the home has two copies.
//! A sender's question reaches the home's leader at a random time, and takes no time.

use federation_core::{FolderCaller, check_write};
use specs::fault::FaultCode;
use specs::id::{LeaseId, SiteId};
use specs::job::files::FolderId;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::parts::{Part, PartKind};
use specs::wire::store::{CopyState, WriteRequest};

use crate::invariant::files::copies;
use crate::world::coverage::Mark;
use crate::world::files::FileEvent;
use crate::world::setup::raise_to;
use crate::world::{CtlRef, Event, NodeRef, World};

/// The chance that a node asks in one tick, in thousandths.
const CHECK_CHANCE: u64 = 300;
/// The chance that a loss waits for a moment at which the store has the only copy of something.
const POSTPONE_CHANCE: u64 = 995;
/// Most parts of an attempt that a node sends again. The agent has a lower limit for each part.
const RESENDS_MAX: u32 = 12;
/// A cut names machines by the bits of one word.
const MACHINES_MAX: usize = 64;

impl World {
    /// Gives each recent site with a store another one. One of its stores loses its disk later.
    pub(crate) fn enable_copies(&mut self) {
        for site in 0..self.sites.len() {
            if self.sites[site].log.latest().version < ClusterVersion::REPAIRS
                || self.files.stores_of(site).next().is_none()
                || self.machines.len() >= MACHINES_MAX
            {
                continue;
            }
            raise_to(self, site, ClusterVersion::COPIES);
            self.add_stores(site, 1);
            self.files.oracle.replicating.insert(site);
            let at = self.files.rng.range(2_000, self.knobs.heal_at.0);
            self.schedule_in(at, Event::Files(FileEvent::DiskLoss(site)));
        }
    }

    /// The store returns empty under its name, as after `controller replace`.
    pub(crate) fn lose_disk(&mut self, site: usize) {
        let stores = &self.files.stores;
        let own: Vec<usize> = (0..stores.len()).filter(|it| stores[*it].site == site).collect();
        let index = own[self.files.rng.index(own.len())];
        if !self.healing && !self.has_only_copy(index) && self.files.rng.chance(POSTPONE_CHANCE) {
            return self.schedule_in(100, Event::Files(FileEvent::DiskLoss(site)));
        }
        let down = self.files.rng.skewed(100, self.knobs.terms.loan_term.0 * 2);
        self.faults += 1;
        self.mark(Mark::StoreDisksLost);
        self.crash_store(index, Millis(down));
        self.note(|_| "it loses its disk".into());
        let found = copies::on_disk_loss(self, index);
        self.violate_all(found);
        self.files.stores[index].folders.clear();
        self.files.stores[index].outbox.clear();
    }

    fn has_only_copy(&self, index: usize) -> bool {
        let store = &self.files.stores[index];
        let mut folders = self.sites[store.site].log.latest().folders.values();
        !store.outbox.is_empty() || folders.any(|folder| folder.stores == [store.name.clone()])
    }

    pub(crate) fn retain_part(&mut self, at: NodeRef, lease: LeaseId, part: &Part) {
        if self.files.oracle.replicating.is_empty() || part.folder.is_none() {
            return;
        }
        if let Some(attempt) = self.files_of_mut(at, lease) {
            attempt.retained.retain(|it| it.kind != part.kind);
            attempt.retained.push(part.clone());
        }
    }

    pub(crate) fn check_retained(&mut self, at: NodeRef) {
        let attempts = self.files.nodes.get(&at).into_iter().flat_map(|it| &it.attempts);
        let retaining = attempts.filter(|(_, attempt)| !attempt.retained.is_empty());
        for lease in retaining.map(|(lease, _)| *lease).collect::<Vec<_>>() {
            if self.node(at).runner.is_none() || !self.files.rng.chance(CHECK_CHANCE) {
                continue;
            }
            let retained = self.files_of_mut(at, lease).map(|it| it.retained.clone());
            for part in retained.unwrap_or_default() {
                self.check_part(at, lease, part);
            }
        }
    }

    fn check_part(&mut self, at: NodeRef, lease: LeaseId, part: Part) {
        let has_ended = !self.node(at).processes.contains_key(&lease);
        let state = self.state_of_part(at.site, &part);
        let is_missing = state == Some(CopyState::Missing);
        let is_released = state == Some(CopyState::Complete) && has_ended;
        let Some(attempt) = self.files_of_mut(at, lease).filter(|_| is_missing || is_released)
        else {
            return;
        };
        attempt.retained.retain(|it| *it != part);
        let has_newer = attempt.outbox.parts.iter().any(|it| it.kind == part.kind);
        if is_released || has_newer || attempt.resends >= RESENDS_MAX {
            return;
        }
        attempt.resends += 1;
        let position = if part.kind == PartKind::Result { attempt.outbox.parts.len() } else { 0 };
        attempt.outbox.parts.insert(position, part.clone());
        self.mark(Mark::PartsSentAgain);
        self.note(|world| format!("{} sends again {part:?}", world.node_name(at)));
    }

    /// None without an answer. A part that its home refuses counts as complete.
    fn state_of_part(&mut self, host: usize, part: &Part) -> Option<CopyState> {
        let up = self.files.stores_of(host).filter(|store| store.is_up);
        if up.flat_map(|store| store.outbox.values()).any(|backlog| backlog.parts.contains(part)) {
            return Some(CopyState::Single);
        }
        let home = self.confirmed_leader(&part.home)?;
        let caller = if home.site == host {
            FolderCaller::Node(part.node.clone())
        } else {
            FolderCaller::Store(self.sites[host].name.clone())
        };
        match check_write(&self.state_at(home), &caller, &WriteRequest::of_part(part.clone())) {
            Ok(_) => self.copy_state(&part.folder.as_ref()?.id),
            Err(fault) => (fault.code != FaultCode::Busy).then_some(CopyState::Complete),
        }
    }

    /// True if the tenant repeats its upload, because the second copy does not exist yet.
    pub(crate) fn awaits_upload(&mut self, id: &FolderId) -> bool {
        self.site_index(&id.home).is_some_and(|site| self.files.oracle.replicating.contains(&site))
            && !matches!(self.copy_state(id), Some(CopyState::Single | CopyState::Complete))
    }

    fn copy_state(&mut self, id: &FolderId) -> Option<CopyState> {
        let at = self.confirmed_leader(&id.home)?;
        let now = self.clock(self.machine_of(at));
        let state = self.state_at(at);
        let leader = &mut self.controller_mut(at).leadership.as_mut()?.leader;
        let answer = leader.handle_copy_query(now, &state, id);
        if answer == CopyState::Complete {
            copies::on_complete(self, &state, id);
        }
        Some(answer)
    }

    /// The site's leader, if it has applied the whole log.
    fn confirmed_leader(&self, site: &SiteId) -> Option<CtlRef> {
        let site = self.site_index(site)?;
        let log = &self.sites[site].log;
        let at = CtlRef { site, ctl: log.leader? };
        (self.is_true_leader(at) && self.state_at(at).revision == log.latest().revision)
            .then_some(at)
    }
}
