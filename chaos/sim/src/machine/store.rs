//! A store: it reports to its leader, asks it before each read and write, copies inputs to peers,
//! and forwards the parts of guests to their homes.

use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::{KeyId, SiteId};
use specs::job::files::FolderId;
use specs::unit::Millis;
use specs::wire::client::Empty;
use specs::wire::method::Method;
use specs::wire::parts::{Part, PartKind};
use specs::wire::store::{
    AccessQuery, CopyQuery, FolderAccess, InventoryPage, StoreCaller, StoreOrders, StoreRecord,
    StoreReport, TransferOrder, TransferStatus, WriteRequest,
};

use super::clock::Time;
use crate::invariant::data::sets;
use crate::invariant::files::locations;
use crate::world::coverage::Mark;
use crate::world::files::{Call, FileEvent, Purpose, Sender, Session, Store};
use crate::world::network::{self, MachineId, Packet};
use crate::world::{CtlRef, Duty, Event, World};

/// A peer's confirmation that it has a folder counts for this long, and is renewed after half of it.
const CONFIRMED_FOR: Millis = Millis(10_000);
/// How long a folder of another home is kept after that home has last offered it.
const HOLD_SPAN: Millis = Millis(30_000);
/// How long a folder is kept if it is unknown whether the log has it.
const UNSETTLED_SPAN: Millis = Millis(600_000);
const REPORT_INTERVAL_MAX: Millis = Millis(1_500);
/// The share of the inputs of guests that a full store refuses, in thousandths.
const GUEST_REFUSALS: u64 = 300;
const BYTES_PER_MILLI: u64 = 1_000;

/// Reports and orders.
impl World {
    pub(crate) fn run_store(&mut self, store: usize) {
        if !self.files.stores[store].is_up {
            return;
        }
        let purpose = Purpose::Report { store };
        if self.files.stores[store].report_due_at <= self.now && !self.files.is_calling(&purpose) {
            let interval = Millis(self.files.rng.range(0, REPORT_INTERVAL_MAX.0));
            self.files.stores[store].report_due_at = self.now.after(interval);
            let report = self.store_report(store);
            self.call(self.leader_call(store, purpose), Method::StoreReport, &report);
        }
        let orders = self.files.stores[store].orders.iter().flat_map(|it| &it.transfers);
        for order in orders.cloned().collect::<Vec<_>>() {
            self.copy_folder(store, order);
        }
        let backlogs = self.files.stores[store].outbox.values();
        for part in backlogs.filter_map(|it| it.parts.first().cloned()).collect::<Vec<_>>() {
            self.forward(store, part);
        }
    }

    pub(super) fn leader_call(&self, store: usize, purpose: Purpose) -> Call {
        let Store { site, machine, target, .. } = self.files.stores[store];
        let to = self.machine_of(CtlRef { site, ctl: target });
        Call { from: machine, to, sent_at: self.now, purpose }
    }

    fn store_report(&self, index: usize) -> StoreReport {
        let store = &self.files.stores[index];
        let site = &self.sites[store.site].name;
        let page = store.orders.as_ref().map(|orders| InventoryPage {
            after: None,
            is_last: true,
            folders: store.folders.keys().filter(|id| id.home == *site).cloned().collect(),
            as_of: orders.revision,
        });
        let transfers = store.orders.iter().flat_map(|it| &it.transfers).map(|order| {
            let is_done = self.confirmed_within(store, order, CONFIRMED_FOR);
            TransferStatus {
                folder: order.folder.id.clone(),
                to: order.to.clone(),
                is_done,
                missing_bytes: if is_done { 0 } else { order.folder.bytes },
                bytes_per_second: 0,
                obstacle: String::new(),
                waits_for_space: store
                    .refused
                    .contains(&(order.to.clone(), order.folder.id.clone())),
            }
        });
        let backlogs = store.outbox.values().filter(|backlog| !backlog.has_only_ends());
        StoreReport {
            next_key: None,
            gaps: Vec::new(),
            address: format!("{}.{site}:2", store.name),
            max_bytes: u64::MAX,
            used_bytes: 0,
            shared_dir: String::new(),
            era: 0,
            page,
            transfers: transfers.collect(),
            pending: backlogs.filter_map(|backlog| backlog.pending()).collect(),
            space: None,
            // The first two stores of a site share a machine.
            boot_id: (store.name.as_str() < "s2").to_string(),
            buckets: self.bucket_statuses(index),
            serves_buckets: self.data.sites.contains(&store.site),
        }
    }

    fn confirmed_within(&self, store: &Store, order: &TransferOrder, span: Millis) -> bool {
        let confirmed = store.confirmed.get(&(order.to.clone(), order.folder.id.clone()));
        confirmed.is_some_and(|at| self.now.since(*at) < span)
    }

    pub(crate) fn follow_store_orders(
        &mut self,
        index: usize,
        asked_at: Time,
        answer: Result<&[u8], Fault>,
    ) {
        let store = &mut self.files.stores[index];
        let Ok(body) = answer else {
            store.report_due_at = self.now;
            store.target = (store.target + 1) % self.sites[store.site].controllers.len();
            return;
        };
        let orders = match StoreOrders::decode(body) {
            Ok(orders) => orders,
            Err(error) => return self.violate("bytes read back", error.to_string()),
        };
        store.confirmed.retain(|(to, id), _| {
            orders.transfers.iter().any(|order| order.to == *to && order.folder.id == *id)
        });
        store.refused.retain(|(to, id)| {
            orders.transfers.iter().any(|order| order.to == *to && order.folder.id == *id)
        });
        for id in &orders.delete {
            self.delete_folder(index, id, asked_at);
        }
        self.follow_bucket_orders(index, &orders.buckets);
        self.files.stores[index].orders = Some(orders);
    }

    /// Deletes a folder, unless it was in use when that was decided.
    pub(super) fn delete_folder(&mut self, index: usize, id: &FolderId, decided_at: Time) {
        let store = &mut self.files.stores[index];
        if store.is_sending(id)
            || store.folders.get(id).is_none_or(|kept_until| *kept_until >= decided_at)
        {
            return;
        }
        store.folders.remove(id);
        self.mark(Mark::FoldersDeleted);
        self.violate_all(locations::on_deletion(self, index, id));
    }

    pub(crate) fn crash_store(&mut self, index: usize, down: Millis) {
        let store = &mut self.files.stores[index];
        store.is_up = false;
        store.generation += 1;
        store.orders = None;
        store.confirmed.clear();
        store.refused.clear();
        let machine = store.machine;
        self.files.forget_calls(machine);
        self.data.tries.remove(&index);
        self.note(|world| format!("{} crashes", world.machines[machine.0].identity));
        self.schedule_in(down.0, Event::Files(FileEvent::Restart(index)));
    }
}

/// Transfers to other stores.
impl World {
    fn copy_folder(&mut self, store: usize, order: TransferOrder) {
        let own = &self.files.stores[store];
        if self.confirmed_within(own, &order, Millis(CONFIRMED_FOR.0 / 2))
            || !own.folders.contains_key(&order.folder.id)
        {
            return;
        }
        let TransferOrder { folder, to, placement, store: sibling } = order;
        let purpose = Purpose::Copy { store, to: to.clone(), folder: folder.id.clone() };
        let write = WriteRequest { folder: Some(folder), part: None, placement, import: None };
        let sibling = self.files.stores_of(own.site).find(|it| Some(&it.name) == sibling.as_ref());
        let Some(sibling) = sibling else { return self.write_to_site(store, &to, purpose, &write) };
        let call = Call { from: own.machine, to: sibling.machine, sent_at: self.now, purpose };
        self.call(call, Method::FolderBegin, &write);
    }

    fn forward(&mut self, store: usize, part: Part) {
        let Some(orders) = &self.files.stores[store].orders else { return };
        if !orders.peers.iter().any(|peer| peer.site == part.home) {
            return self.finish_forward(store, &part, false);
        }
        let write = WriteRequest::of_part(part.clone());
        let home = part.home.clone();
        self.write_to_site(store, &home, Purpose::Forward { store, part }, &write);
    }

    fn write_to_site(&mut self, store: usize, to: &SiteId, purpose: Purpose, write: &WriteRequest) {
        let own = &self.files.stores[store];
        let from = own.machine;
        let peer = own.orders.iter().flat_map(|it| &it.peers).find(|peer| peer.site == *to);
        let listed = peer.map(|peer| peer.stores.clone()).unwrap_or_default();
        let receiver = self.site_index(to).and_then(|site| self.files.pick_store(site, &listed));
        if let Some(to) = receiver {
            self.call(Call { from, to, sent_at: self.now, purpose }, Method::FolderBegin, write);
        }
    }

    /// An accepted checkpoint stays, because the next attempt may start from it here.
    pub(crate) fn finish_forward(&mut self, store: usize, part: &Part, is_accepted: bool) {
        let outbox = &mut self.files.stores[store].outbox;
        outbox.entry(sender_of(part)).or_default().finish(part);
        outbox.retain(|_, backlog| !backlog.parts.is_empty());
        if !(is_accepted && part.kind == PartKind::Checkpoint) {
            self.delete_part(store, part);
        }
    }

    fn delete_part(&mut self, store: usize, part: &Part) {
        if let Some(folder) = &part.folder {
            self.delete_folder(store, &folder.id, self.now.after(Millis(1)));
        }
    }
}

/// Reads and writes.
impl World {
    pub(crate) fn serve(&mut self, packet: &Packet, method: Method, body: &[u8]) {
        let Duty::Store(store) = self.machines[packet.to.0].duty else { return };
        if !self.files.stores[store].is_up {
            return;
        }
        let caller = &self.machines[packet.from.0].identity;
        let site = &self.sites[self.files.stores[store].site].name;
        let role = self.machines[packet.to.0].identity.role();
        if let Err(fault) = network::authorize(method, caller, site, role) {
            return self.violate("the fabric lets its own in", fault.to_string());
        }
        let access = if method == Method::FolderOpen {
            FolderId::decode(body).map(FolderAccess::Read)
        } else {
            WriteRequest::decode(body).map(|write| FolderAccess::Write(Box::new(write)))
        };
        let access = match access {
            Ok(access) => access,
            Err(error) => return self.violate("bytes read back", error.to_string()),
        };
        let caller = self.store_caller(packet.from);
        let session =
            Session { store, caller: packet.from, call: packet.call, access: access.clone() };
        if method == Method::FolderCheck
            && let FolderAccess::Write(write) = &access
        {
            let query = CopyQuery { caller, write: (**write).clone() };
            let call = self.leader_call(store, Purpose::Copies(session));
            return self.call(call, Method::StoreCopies, &query);
        }
        let query = AccessQuery { caller, access, short_bytes: 0, limits_reads: true };
        self.call(self.leader_call(store, Purpose::Access(session)), Method::StoreAccess, &query);
    }

    fn store_caller(&self, machine: MachineId) -> StoreCaller {
        StoreCaller { identity: self.machines[machine.0].identity.to_string(), key: KeyId(0) }
    }

    /// Handles the leader's decision about a read or a write.
    pub(crate) fn continue_session(&mut self, session: Session, answer: Result<&[u8], Fault>) {
        if let Err(fault) = answer {
            return self.end_session(&session, Err(fault));
        }
        let store = &self.files.stores[session.store];
        match &session.access {
            FolderAccess::Read(id) if store.folders.contains_key(id) => {
                self.end_session(&session, Ok(()));
            }
            FolderAccess::Read(_) => {
                let fault = Fault::new(FaultCode::NotFound, "the folder is not here");
                self.end_session(&session, Err(fault));
            }
            FolderAccess::Write(write) => {
                let new = write.folder.as_ref().filter(|it| !store.folders.contains_key(&it.id));
                let is_guest_input = write.part.is_none()
                    && new.is_some_and(|it| it.id.home != self.sites[store.site].name);
                let takes = new.map_or(0, |folder| folder.bytes / BYTES_PER_MILLI);
                let generation = store.generation;
                if is_guest_input && !self.healing && self.files.rng.chance(GUEST_REFUSALS) {
                    let fault = Fault::new(FaultCode::DiskFull, "guests have reached their limit");
                    return self.end_session(&session, Err(fault));
                }
                let event = FileEvent::Received { session: Box::new(session), generation };
                self.schedule_in(takes, Event::Files(event));
            }
        }
    }

    /// Makes a write durable, and records or forwards it.
    pub(crate) fn seal(&mut self, session: Session, generation: u64) {
        let index = session.store;
        let FolderAccess::Write(write) = session.access.clone() else { return };
        if self.files.stores[index].generation != generation {
            return;
        }
        let site = self.files.stores[index].site;
        let id = write.folder.as_ref().map(|folder| &folder.id);
        let home = write.part.as_ref().map(|part| &part.home).or(id.map(|id| &id.home));
        let is_own = home == Some(&self.sites[site].name);
        if let Some(id) = id {
            let span = match (is_own, &write.part) {
                (true, _) => UNSETTLED_SPAN,
                (false, None) => HOLD_SPAN,
                (false, Some(_)) => Millis::ZERO,
            };
            let kept_until = self.files.stores[index].folders.entry(id.clone()).or_default();
            *kept_until = self.now.after(span).max(*kept_until);
            let found = locations::on_arrival(self, site, id);
            self.violate_all(found);
            self.violate_all(sets::on_arrival(self, site, id));
        }
        if is_own {
            let caller = Some(self.store_caller(session.caller));
            let record = StoreRecord { caller, write: *write };
            let call = self.leader_call(index, Purpose::Record(session));
            return self.call(call, Method::StoreRecord, &record);
        }
        if let Some(part) = write.part {
            let backlog = self.files.stores[index].outbox.entry(sender_of(&part)).or_default();
            if let Some(superseded) = backlog.push(part) {
                self.delete_part(index, &superseded);
            }
        }
        self.end_session(&session, Ok(()));
    }

    /// Once the outcomes of all writes are known, the leader's orders decide whether the folder stays.
    pub(crate) fn finish_record(&mut self, session: &Session, answer: Result<&[u8], Fault>) {
        if answer.is_ok()
            && let FolderAccess::Write(write) = &session.access
            && let Some(folder) = &write.folder
            && !self.files.is_recording(session.store, &folder.id)
        {
            self.files.stores[session.store].folders.insert(folder.id.clone(), self.now);
        }
        self.end_session(session, answer.map(|_| ()));
    }

    fn end_session(&mut self, session: &Session, outcome: Result<(), Fault>) {
        let answer = outcome.and_then(|()| network::answer(Method::FolderCommit, &Empty {}));
        self.answer_session(session, answer);
    }

    pub(super) fn answer_session(&mut self, session: &Session, answer: Result<Vec<u8>, Fault>) {
        let bytes = answer.unwrap_or_else(|fault| network::fault(&fault));
        let from = self.files.stores[session.store].machine;
        self.send(&Packet { from, to: session.caller, call: session.call, bytes });
    }
}

fn sender_of(part: &Part) -> Sender {
    Sender { home: part.home.clone(), job: part.job, epoch: part.epoch, node: part.node.clone() }
}
