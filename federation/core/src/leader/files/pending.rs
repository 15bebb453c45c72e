//! Files that are not at their home yet. Their holders repeat this in each report, and a home stops
//! waiting for files that no holder has reported for a loan term.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use specs::id::{Epoch, JobId, NodeId, Revision, SiteId};
use specs::unit::{Instant, Millis};
use specs::wire::agent::NodeReport;
use specs::wire::parts::{PENDING_MAX, PeerFiles, PendingFiles, STORES_MAX, StoreAddress};
use specs::wire::peer::{PeerOrders, PeerReport};

use crate::command::{EndFileWaits, JobFileWait};
use crate::leader::clock::LeaderClock;
use crate::rules::files::inputs::{Readiness, readiness};
use crate::rules::files::parts::former_host;
use crate::state::{FileWait, FileWaitKind, State};

/// Most waits that one command ends.
const ENDED_MAX: usize = 5_000;
/// A report of pending files describes the present for this long.
const CURRENT_FOR: Millis = Millis(10_000);

#[derive(Debug, Clone, Default)]
pub(crate) struct FilesInTransit {
    /// By the last report of each node that has any.
    nodes: BTreeMap<NodeId, Vec<PendingFiles>>,
    peer_stores: BTreeMap<SiteId, Vec<StoreAddress>>,
    /// As a host: the snapshots that each home requests.
    snapshots: BTreeMap<SiteId, BTreeMap<JobId, Revision>>,
    /// As a home: the last report of pending files for each attempt.
    sightings: BTreeMap<(JobId, Epoch), Sighting>,
    /// When this leader first saw each wait.
    waits: BTreeMap<JobId, WaitTimer>,
}

specs::collections!(FilesInTransit: nodes, peer_stores, snapshots, sightings, waits);

#[derive(Debug, Clone)]
struct Sighting {
    at: Instant,
    pending: PendingFiles,
}

#[derive(Debug, Clone, Copy)]
struct WaitTimer {
    wait: FileWait,
    since: Instant,
}

impl FilesInTransit {
    pub(crate) fn handle_node_report(&mut self, now: Instant, state: &State, report: &NodeReport) {
        if report.pending_files.is_empty() {
            self.nodes.remove(&report.node);
            return;
        }
        let pending = Vec::from_iter(report.pending_files.iter().take(PENDING_MAX).cloned());
        if let Some(own) = state.own() {
            self.sight(now, state, own, &pending);
        }
        self.nodes.insert(report.node.clone(), pending);
    }

    pub(crate) fn handle_peer_report(&mut self, now: Instant, state: &State, report: &PeerReport) {
        let Some(PeerFiles { stores, pending }) = &report.files else {
            self.peer_stores.remove(&report.host);
            return;
        };
        let stores = stores.iter().take(STORES_MAX).cloned();
        self.peer_stores.insert(report.host.clone(), stores.collect());
        self.sight(now, state, &report.host, pending);
    }

    pub(crate) fn handle_peer_orders(&mut self, orders: &PeerOrders) {
        let requests = orders.snapshots.iter().map(|order| (order.job, order.request));
        self.snapshots.insert(orders.home.clone(), requests.collect());
    }

    /// A host reports only on the attempts that it ran.
    fn sight(&mut self, now: Instant, state: &State, host: &SiteId, all: &[PendingFiles]) {
        for pending in all.iter().filter(|pending| state.is_own(&pending.home)) {
            let attempt = state.jobs.get(&pending.job).and_then(|job| job.attempt(pending.epoch));
            if attempt.is_none_or(|attempt| attempt.host != *host) {
                continue;
            }
            let new = Sighting { at: now, pending: pending.clone() };
            let known = self.sightings.entry((pending.job, pending.epoch)).or_insert(new.clone());
            // Of several holders, one with an obstacle is the most informative.
            let is_recent = now.since(known.at) < Millis(CURRENT_FOR.0 / 4);
            if !is_recent || known.pending.obstacle.is_empty() || !pending.obstacle.is_empty() {
                *known = new;
            }
        }
    }

    /// The waits that are over.
    pub(crate) fn poll(&mut self, clock: LeaderClock, state: &State) -> Option<EndFileWaits> {
        let now = clock.now;
        let loan_term = state.terms().loan_term;
        self.snapshots.retain(|home, _| state.peers.contains(home));
        self.nodes.retain(|node, _| state.nodes.contains(node));
        self.peer_stores.retain(|peer, _| state.peers.contains(peer));
        self.sightings.retain(|_, sighting| now.since(sighting.at) < loan_term);
        self.waits.retain(|job, timer| state.file_waits.get(job) == Some(&timer.wait));
        // The elements of an array share their inputs.
        let mut decided: BTreeMap<Revision, bool> = BTreeMap::new();
        let mut waits = Vec::new();
        for (id, wait) in state.file_waits.iter() {
            let is_over = if wait.kind == FileWaitKind::Inputs {
                let Some(job) = state.jobs.get(id) else { continue };
                *decided.entry(job.order).or_insert_with(|| {
                    let files = job.spec.files().unwrap_or_default();
                    !matches!(readiness(state, &files), Readiness::Awaits(_))
                })
            } else {
                let timer = self.waits.entry(*id).or_insert(WaitTimer { wait: *wait, since: now });
                let is_silent = now.since(timer.since) >= loan_term
                    && !self.sightings.contains_key(&(*id, wait.epoch));
                is_silent || former_host(state, *id, wait.epoch).is_some()
            };
            if is_over && waits.len() < ENDED_MAX {
                waits.push(JobFileWait { job: *id, wait: *wait });
            }
        }
        (!waits.is_empty()).then_some(EndFileWaits { waits, at: clock.at })
    }

    /// What the holders of an attempt's files have reported in the last seconds.
    pub(crate) fn of_attempt(
        &self,
        now: Instant,
        job: JobId,
        epoch: Epoch,
    ) -> Option<&PendingFiles> {
        let sighting = self.sightings.get(&(job, epoch))?;
        (now.since(sighting.at) < CURRENT_FOR).then_some(&sighting.pending)
    }

    pub(crate) fn on_node(&self, node: &NodeId) -> &[PendingFiles] {
        self.nodes.get(node).map_or(&[], Vec::as_slice)
    }

    /// What the nodes that are not suspected hold.
    pub(crate) fn on_nodes<'a>(
        &'a self,
        state: &'a State,
    ) -> impl Iterator<Item = &'a PendingFiles> {
        let reachable = self
            .nodes
            .iter()
            .filter(|(id, _)| state.nodes.get(*id).is_some_and(|node| node.suspicion.is_none()));
        reachable.flat_map(|(_, pending)| pending)
    }

    pub(crate) fn stores_of(&self, peer: &SiteId) -> Option<&[StoreAddress]> {
        self.peer_stores.get(peer).map(Vec::as_slice)
    }

    /// The most space for inputs at each peer whose stores all report it.
    pub(crate) fn guest_limits(&self) -> BTreeMap<SiteId, u64> {
        let limits = self.peer_stores.iter().filter_map(|(peer, stores)| {
            let writable = stores.iter().filter(|store| !store.is_read_only);
            let limits: Option<Vec<u64>> = writable.map(|store| store.guest_bytes_max).collect();
            Some((peer.clone(), limits?.into_iter().reduce(u64::saturating_add)?))
        });
        limits.collect()
    }

    /// The latest request for a snapshot of the job; zero if there is none.
    pub(crate) fn snapshot_request(&self, state: &State, home: &SiteId, job: JobId) -> Revision {
        let request = if state.is_own(home) {
            state.job_files.get(&job).map(|record| record.snapshot_request)
        } else {
            self.snapshots.get(home).and_then(|requests| requests.get(&job)).copied()
        };
        request.unwrap_or_default()
    }
}
