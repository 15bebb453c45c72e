//! The leader's messages about files: the orders for stores and nodes, and the reports to homes.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use federation_state::apply::address::own_addresses;
use federation_state::apply::era::store_era;
use federation_state::command::Command;
use federation_state::rules::files::copies::takes_copies;
use federation_state::rules::files::inputs::{start_files, upload_placement};
use federation_state::rules::fits;
use federation_state::state::{Job, State};
use specs::id::{NodeId, SiteId, StoreId};
use specs::job::files::{Folder, FolderId};
use specs::unit::Instant;
use specs::version::ClusterVersion;
use specs::wire::agent::NodeReport;
use specs::wire::bucket::BucketTaskId;
use specs::wire::parts::{
    FileOrders, PENDING_MAX, PeerFiles, PendingFiles, SendingAttempt, StoreAddress,
};
use specs::wire::peer::GuestPhase;
use specs::wire::store::{CopyState, SiteStores, StoreOrders, StoreReport, TransferOrder};

use super::buckets;
use super::copy_targets::CopyTargets;
use super::pending::{HANDOVER, HOLDER_SILENCE};
use super::stores::unrecorded_folders;
use crate::leader::Leader;
use crate::leader::placement::file_locations::FileLocations;
use crate::leader::scheduler::Staging;

/// The result of a store's report.
#[derive(Debug)]
pub struct StoreNews {
    /// To commit before the report is answered.
    pub commands: Vec<Command>,
    /// A job may have become placeable.
    pub needs_plan: bool,
}

impl Leader {
    /// Handles the report of an authenticated store.
    pub fn handle_store_report(
        &mut self,
        now: Instant,
        state: &State,
        name: &StoreId,
        report: &StoreReport,
    ) -> StoreNews {
        self.follow_era(now, state);
        self.sweep_peer_copies(now);
        let mut commands = self.files.stores.handle_report(now, state, name, report);
        // Otherwise the state may have copies that the store has lost.
        if commands.is_empty() && !self.rollback.is_rolled_back(state) {
            let site = CopyTargets::new(state, &self.files.stores, self.reign, now);
            commands = self.files.replication.poll(&site, self.at);
            commands.extend(buckets::handle_report(
                self.at,
                state,
                &self.files.stores,
                name,
                report,
            ));
        }
        let needs_plan = self.scheduler.set_file_locations(self.files.locations());
        StoreNews { commands, needs_plan }
    }

    /// The answer to a store's report, from a state that was read after it arrived. None while
    /// the state is known to be rolled back: the store would delete folders that the site needs.
    pub fn store_orders(
        &mut self,
        now: Instant,
        state: &State,
        name: &StoreId,
        report: &StoreReport,
    ) -> Option<StoreOrders> {
        if self.rollback.is_rolled_back(state) {
            return None;
        }
        let peers = state.peers.values().map(|peer| SiteStores {
            site: peer.site.clone(),
            ca: peer.ca.clone(),
            chain: Some(peer.keys.chain.clone()).filter(|chain| !chain.records.is_empty()),
            stores: self.files.in_transit.stores_of(&peer.site).unwrap_or_default().to_vec(),
        });
        let peers = peers.collect();
        let mut siblings = self.store_addresses(state);
        siblings.retain(|store| store.name != *name);
        let mut transfers = self.copies_to_peers(state, name);
        transfers.extend(self.files.replication.orders(state, name));
        let mut delete = self.files.stores.take_removed(state, name, report);
        if self.awaits_witnesses(now, state) {
            // A surplus copy may be the last one. The inventory reveals it again.
            delete.retain(|id| !state.folders.contains(id));
        } else {
            delete.extend(unrecorded_folders(state, name, report));
        }
        Some(StoreOrders {
            revision: state.revision,
            era: store_era(state),
            controllers: own_addresses(state),
            siblings,
            peers,
            gaps: self.gaps_to_measure(state, name),
            transfers,
            delete,
            buckets: buckets::orders(state, name),
        })
    }

    /// The stores of this site that are up.
    #[must_use]
    pub fn store_addresses(&self, state: &State) -> Vec<StoreAddress> {
        self.files.stores.addresses(state)
    }

    /// The stores that take new files. If none of them is up, those that are down.
    #[must_use]
    pub fn writable_stores(&self, state: &State) -> Vec<StoreAddress> {
        self.files.stores.writable(state)
    }

    /// The other stores whose copies count if that store gives up its own. A restored log may name
    /// copies that were dropped after the backup.
    #[must_use]
    pub fn keepers_beside(&self, state: &State, store: &StoreId) -> Vec<StoreId> {
        let up =
            self.files.stores.up().filter(|(name, _)| *name != store && takes_copies(state, name));
        let is_log_current = state.last_restore.is_none() && !self.rollback.has_unheard(state);
        let confirmed = up.filter(|(_, it)| is_log_current || it.has_full_inventory());
        confirmed.map(|(name, _)| name.clone()).collect()
    }

    /// False for a store that is unknown, on standby, or being removed.
    #[must_use]
    pub fn takes_new_files(&self, state: &State, name: &StoreId) -> bool {
        self.files.stores.takes_new_files(state, name)
    }

    /// Why the store could not copy a folder to another store of the site; usually empty.
    #[must_use]
    pub fn copy_obstacle(&self, name: &StoreId) -> alloc::string::String {
        self.files.replication.obstacle(name)
    }

    /// Answers a sender that may write the folder, and asks how many copies it has.
    pub fn handle_copy_query(&mut self, now: Instant, state: &State, id: &FolderId) -> CopyState {
        let site = CopyTargets::new(state, &self.files.stores, self.reign, now);
        self.files.replication.handle_query(&site, id)
    }

    /// Records that a client still waits for an import without a job.
    pub fn handle_import_query(&mut self, now: Instant, id: BucketTaskId) {
        self.files.buckets.handle_query(now, id);
    }

    /// The number of attempts whose files wait on the node.
    #[must_use]
    pub fn pending_files(&self, node: &NodeId) -> u32 {
        u32::try_from(self.files.in_transit.on_node(node).len()).unwrap_or(u32::MAX)
    }

    /// The folders of this store that peers need: for loans that have not started, and then for
    /// waiting jobs in queue order.
    fn copies_to_peers(&self, state: &State, name: &StoreId) -> Vec<TransferOrder> {
        let mut copies =
            Copies { leader: self, state, store: name, seen: BTreeSet::new(), orders: Vec::new() };
        if state.folders.is_empty() {
            return copies.orders;
        }
        for peer in state.peers.keys() {
            for (job, loan) in
                state.loans_to(peer).filter(|(_, it)| it.phase == GuestPhase::Admitted)
            {
                if let Some(files) = &loan.files {
                    copies.add(job, files.folders(), peer);
                }
            }
        }
        for Staging { job, peer } in self.scheduler.staging(state) {
            if let Some(files) = start_files(state, job) {
                let folders = self.scheduler.file_locations().folders_to_stage(&files, peer);
                copies.add(job, folders.into_iter(), peer);
            }
        }
        copies.orders
    }

    pub(in crate::leader) fn file_orders(
        &self,
        state: &State,
        report: &NodeReport,
    ) -> Option<FileOrders> {
        if state.version < ClusterVersion::FILES {
            return None;
        }
        let mut has_files = report.retains_files || !report.pending_files.is_empty();
        let mut attempts = Vec::new();
        for lease in state.leases_of(&report.node) {
            let Some(files) = &lease.spec.files else { continue };
            has_files = true;
            let rules = lease.files.as_ref().map(|files| files.output_rules.0).unwrap_or_default();
            if files.sends_files() || rules.has_default_results {
                let order = self.files.in_transit.snapshot_order(state, &lease.home, lease.job);
                attempts.push(SendingAttempt {
                    lease: lease.id,
                    snapshot: order.map(|it| it.request).unwrap_or_default(),
                    checkpoint_at: order.map(|it| it.checkpoint_at).unwrap_or_default(),
                });
            }
        }
        let prefetch = self.files.prefetch_orders.for_node(&report.node);
        has_files |= !prefetch.is_empty();
        has_files.then(|| FileOrders { stores: self.store_addresses(state), attempts, prefetch })
    }

    pub(in crate::leader) fn peer_files(
        &self,
        now: Instant,
        state: &State,
        home: &SiteId,
    ) -> Option<PeerFiles> {
        let mut stores = self.store_addresses(state);
        stores.iter_mut().for_each(|store| store.shared_dir.clear());
        let pending =
            Vec::from_iter(self.files.pending_for(state, home).take(PENDING_MAX).cloned());
        let is_complete = pending.len() < PENDING_MAX && self.has_heard_holders(now, state);
        (state.version >= ClusterVersion::FILES).then_some(PeerFiles {
            stores,
            pending,
            is_complete,
            checks_copies: state.version >= ClusterVersion::DATA,
            abandoned: self.files.in_transit.abandoned_of(now, home),
            caches: self.caches_for(state, home),
        })
    }

    /// True if all living nodes have had the time to report, and each store has just reported.
    /// Only the home decides when to give up on a silent store.
    fn has_heard_holders(&self, now: Instant, state: &State) -> bool {
        let mut silences = state.stores.keys().map(|name| {
            now.since(self.files.stores.get(name).map_or(self.reign, |store| store.heard_at))
        });
        now.since(self.reign) >= HOLDER_SILENCE && silences.all(|it| it.0 < HANDOVER.0 / 2)
    }
}

impl super::Files {
    pub(crate) fn locations(&self) -> FileLocations {
        FileLocations {
            guest_limits: self.in_transit.guest_limits(),
            at_peers: self.at_peers.clone(),
            unstored: self.in_transit.unstored.clone(),
            ..self.stores.locations()
        }
    }

    /// What the reachable nodes and stores hold for a home.
    pub(crate) fn pending_for<'a>(
        &'a self,
        state: &'a State,
        home: &'a SiteId,
    ) -> impl Iterator<Item = &'a PendingFiles> {
        let in_stores = self.stores.up().flat_map(|(_, store)| &store.pending);
        self.in_transit.on_nodes(state).chain(in_stores).filter(move |it| it.home == *home)
    }
}

/// Collects the orders for one store, without duplicates.
struct Copies<'a> {
    leader: &'a Leader,
    state: &'a State,
    store: &'a StoreId,
    seen: BTreeSet<(SiteId, FolderId)>,
    orders: Vec<TransferOrder>,
}

impl Copies<'_> {
    /// This is the sender's check of the job's policy.
    fn add<'a>(&mut self, job: &Job, folders: impl Iterator<Item = &'a Folder>, peer: &SiteId) {
        let state = self.state;
        if state.peers.get(peer).is_none_or(|peer| !fits::may_go_to(state, &job.spec(), peer)) {
            return;
        }
        let locations = self.leader.scheduler.file_locations();
        for folder in folders {
            if locations.holder(state, &folder.id) == Some(self.store)
                && self.seen.insert((peer.clone(), folder.id.clone()))
            {
                let placement = Some(upload_placement(state, &job.spec));
                self.orders.push(TransferOrder {
                    folder: folder.clone(),
                    to: peer.clone(),
                    placement,
                    store: None,
                });
            }
        }
    }
}
