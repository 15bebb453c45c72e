//! Stores that lose their disks, and senders that keep their files until the home has two copies.
//! Each `folder.check` crosses the network, so its answer may be lost or outdated.

use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::LeaseId;
use specs::job::files::FolderId;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::method::Method;
use specs::wire::parts::{Part, PartKind};
use specs::wire::store::{CopyState, FolderAccess, FolderCopies, WriteRequest};

use crate::invariant::files::copies;
use crate::world::coverage::Mark;
use crate::world::files::{Call, CheckCaller, CopyCheck, FileEvent, Purpose, Session, is_final};
use crate::world::network::{self, MachineId};
use crate::world::setup::raise_to;
use crate::world::{Event, NodeRef, World};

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
            let caller = CheckCaller::Node { at, lease };
            if self.node(at).runner.is_none()
                || self.files.is_checking(&caller)
                || !self.files.rng.chance(CHECK_CHANCE)
            {
                continue;
            }
            let retained = self.files_of_mut(at, lease).map(|it| it.retained.clone());
            for part in retained.unwrap_or_default() {
                let write = WriteRequest::of_part(part);
                self.begin_check(self.node(at).machine, at.site, caller.clone(), write);
            }
        }
    }

    fn handle_part_state(&mut self, at: NodeRef, lease: LeaseId, part: Part, state: CopyState) {
        let has_ended = !self.node(at).processes.contains_key(&lease);
        let is_released = state == CopyState::Complete && has_ended;
        if state != CopyState::Missing && !is_released {
            return;
        }
        let Some(attempt) = self.files_of_mut(at, lease).filter(|it| it.retained.contains(&part))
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

    /// The tenant repeats its upload until it learns that no second copy is being made.
    pub(crate) fn check_upload(&mut self, from: MachineId, id: FolderId) {
        let Some(upload) = self.files.uploads.get(&id).cloned() else { return };
        if !self.files.oracle.replicating.contains(&upload.site) {
            return self.finish_upload(&id);
        }
        self.begin_check(from, upload.site, CheckCaller::Tenant(id), upload.write);
    }
}

/// The calls of `folder.check`, as in `fabric_files::copies::check_copies`.
impl World {
    fn begin_check(
        &mut self,
        from: MachineId,
        site: usize,
        caller: CheckCaller,
        write: WriteRequest,
    ) {
        let stores = self.files.stores_of(site).map(|store| store.machine).collect();
        let is_at_host = write.part.as_ref().is_some_and(|it| it.home != self.sites[site].name);
        self.call_next_store(
            from,
            CopyCheck { caller, write, stores, is_at_host, is_missing: false },
        );
    }

    fn call_next_store(&mut self, from: MachineId, mut check: CopyCheck) {
        if check.stores.is_empty() {
            let state = check.is_missing.then_some(CopyState::Missing);
            return self.finish_check(check, state);
        }
        let next = self.files.rng.index(check.stores.len());
        let to = check.stores.swap_remove(next);
        let write = check.write.clone();
        let call = Call { from, to, sent_at: self.now, purpose: Purpose::Check(Box::new(check)) };
        self.call(call, Method::FolderCheck, &write);
    }

    pub(crate) fn continue_check(
        &mut self,
        from: MachineId,
        mut check: CopyCheck,
        answer: Result<&[u8], Fault>,
    ) {
        let state = state_in(answer);
        if state.is_some_and(|it| it != CopyState::Missing || !check.is_at_host) {
            return self.finish_check(check, state);
        }
        check.is_missing |= state.is_some();
        self.call_next_store(from, check);
    }

    fn finish_check(&mut self, check: CopyCheck, state: Option<CopyState>) {
        match check.caller {
            CheckCaller::Node { at, lease } => {
                if let Some((part, state)) = check.write.part.zip(state) {
                    self.handle_part_state(at, lease, part, state);
                }
            }
            CheckCaller::Tenant(id) => {
                if matches!(state, Some(CopyState::Single | CopyState::Complete)) {
                    self.finish_upload(&id);
                }
            }
            CheckCaller::Store(session) => self.send_copy_state(&session, state),
        }
    }

    /// Handles the leader's answer at a store. Only the home knows about a guest's part.
    pub(crate) fn answer_check(&mut self, session: Session, answer: Result<&[u8], Fault>) {
        let FolderAccess::Write(write) = session.access.clone() else { return };
        let store = &self.files.stores[session.store];
        let home = write.part.as_ref().and_then(|part| self.site_index(&part.home));
        let Some(home) = home.filter(|home| *home != store.site && answer.is_ok()) else {
            return self.send_copy_state(&session, state_in(answer));
        };
        let is_queued = store
            .outbox
            .values()
            .flat_map(|it| &it.parts)
            .any(|it| Some(it) == write.part.as_ref());
        if is_queued {
            return self.send_copy_state(&session, Some(CopyState::Single));
        }
        let from = store.machine;
        self.begin_check(from, home, CheckCaller::Store(session), *write);
    }

    fn send_copy_state(&mut self, session: &Session, state: Option<CopyState>) {
        let state = state.ok_or_else(|| Fault::new(FaultCode::Unreachable, "the home is silent"));
        let answer =
            state.and_then(|state| network::answer(Method::FolderCheck, &FolderCopies { state }));
        self.answer_session(session, answer);
    }
}

/// None after a failure that may pass. A part that its home refuses counts as complete.
fn state_in(answer: Result<&[u8], Fault>) -> Option<CopyState> {
    let Ok(body) = answer else { return is_final(&answer).then_some(CopyState::Complete) };
    Some(FolderCopies::decode(body).expect("the simulator has encoded it").state)
}
