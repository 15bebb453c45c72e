//! Files that are not at their home yet. Their holders repeat this in each report, and a home stops
//! waiting for files that no holder has reported for a loan term. It stops waiting for a checkpoint
//! sooner if it knows that no living holder has one.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use federation_state::command::{EndFileWaits, JobFileWait};
use federation_state::rules::files::carried_outputs::snapshot_order;
use federation_state::rules::files::inputs::{Readiness, readiness};
use federation_state::rules::files::parts::former_host;
use federation_state::state::{
    Attempt, FileWait, FileWaitKind, JobFiles, NodeRequest, RequestedAttempt, State,
};
use specs::id::{Epoch, JobId, NodeId, Revision, SiteId};
use specs::job::output_rules::OutputRules;
use specs::unit::{Instant, Millis};
use specs::wire::agent::{Cause, Ending, NodeReport};
use specs::wire::parts::{
    AbandonedAttempt, PENDING_MAX, PeerFiles, PendingFiles, STORES_MAX, SnapshotOrder, StoreAddress,
};
use specs::wire::peer::{PeerOrders, PeerReport};

use crate::leader::clock::LeaderClock;

/// Most waits that one command ends.
const ENDED_MAX: usize = 5_000;
/// A report of pending files describes the present for this long.
const CURRENT_FOR: Millis = Millis(10_000);
/// A suspected node counts as dead after this long without a report. An agent restarts sooner.
pub(super) const HOLDER_SILENCE: Millis = Millis(15_000);
/// A part that moves from a node to a store may be in the reports of neither for this long.
pub(super) const HANDOVER: Millis = Millis(2_000);
/// After the loss of a node, a host that cannot tell what it holds is waited for this long.
const UNCERTAIN_WAIT: Millis = Millis(10_000);
/// Files that no store has taken for this long count as a gap. A lack of space counts at once.
const BLOCKED_SPAN: Millis = Millis(15_000);

#[derive(Debug, Clone, Default)]
pub(crate) struct FilesInTransit {
    /// By the last report of each node that has any.
    nodes: BTreeMap<NodeId, HeldFiles>,
    /// As a home: by the last report of each host.
    hosts: BTreeMap<SiteId, HeldFiles>,
    peer_stores: BTreeMap<SiteId, Vec<StoreAddress>>,
    /// See [`PeerFiles::checks_copies`].
    pub(super) checks_copies: BTreeMap<SiteId, bool>,
    /// As a host: the snapshots that each home requests.
    snapshots: BTreeMap<SiteId, BTreeMap<JobId, SnapshotOrder>>,
    /// As a home: the last report of pending files for each attempt.
    sightings: BTreeMap<(JobId, Epoch), Sighting>,
    /// When this leader first saw each wait.
    waits: BTreeMap<JobId, WaitTimer>,
    /// What engines may keep for nodes that do not report.
    at_engines: Vec<PendingFiles>,
    /// The attempts whose temporary nodes were removed in the last loan term, with their files.
    abandoned: BTreeMap<NodeId, Abandonment>,
    /// See `FileLocations::unstored`. As of the last poll.
    pub(crate) unstored: BTreeSet<JobId>,
    polled_at: Instant,
}

specs::collections! {
    FilesInTransit: nodes, hosts, peer_stores, snapshots, sightings, waits, at_engines, abandoned,
    checks_copies, unstored
}

#[derive(Debug, Clone)]
struct Abandonment {
    at: Instant,
    attempt: RequestedAttempt,
}

#[derive(Debug, Clone)]
struct HeldFiles {
    at: Instant,
    pending: Vec<PendingFiles>,
    /// See [`PeerFiles::is_complete`].
    is_complete: bool,
    /// A host below `ClusterVersion::V35`, which sends no default results.
    is_older: bool,
    abandoned: Vec<AbandonedAttempt>,
}

#[derive(Debug, Clone)]
struct Sighting {
    at: Instant,
    /// Since when all reports have had an obstacle.
    blocked_since: Instant,
    pending: PendingFiles,
}

#[derive(Debug, Clone, Copy)]
struct WaitTimer {
    wait: FileWait,
    since: Instant,
    /// When a living holder last had a checkpoint or earlier outputs that the job waits for.
    held_at: Option<Instant>,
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
        let abandoned = Vec::new();
        let held = HeldFiles { at: now, pending, is_complete: true, is_older: false, abandoned };
        self.nodes.insert(report.node.clone(), held);
    }

    pub(crate) fn set_at_engines(&mut self, attempts: &[&RequestedAttempt]) {
        let pending = attempts.iter().map(|attempt| PendingFiles {
            home: attempt.home.clone(),
            job: attempt.job,
            epoch: attempt.epoch,
            bytes: 0,
            obstacle: <_>::default(),
            waits_for_space: false,
            lacks_checkpoint: false,
        });
        self.at_engines = pending.collect();
    }

    /// Records that nothing more will come from the nodes of a request.
    pub(crate) fn abandon(&mut self, now: Instant, request: &NodeRequest) {
        let Some(first) = request.enrolled.first() else { return };
        let attempt = request.spec.attempt.clone();
        self.abandoned.insert(first.node.clone(), Abandonment { at: now, attempt });
    }

    /// The abandoned attempts of a home, once the stores have reported their last parts.
    pub(crate) fn abandoned_of(&self, now: Instant, home: &SiteId) -> Vec<AbandonedAttempt> {
        let all = self.abandoned.iter();
        let due = all.filter(|(_, it)| it.attempt.home == *home && now.since(it.at) >= HANDOVER);
        let named =
            due.map(|(node, it)| AbandonedAttempt { job: it.attempt.job, node: node.clone() });
        named.take(PENDING_MAX).collect()
    }

    pub(crate) fn handle_peer_report(&mut self, now: Instant, state: &State, report: &PeerReport) {
        let Some(PeerFiles { stores, pending, is_complete, abandoned, checks_copies, .. }) =
            &report.files
        else {
            self.peer_stores.remove(&report.host);
            return;
        };
        self.checks_copies.insert(report.host.clone(), *checks_copies);
        let stores = stores.iter().take(STORES_MAX).cloned();
        self.peer_stores.insert(report.host.clone(), stores.collect());
        self.sight(now, state, &report.host, pending);
        let pending = pending.iter().take(PENDING_MAX).cloned().collect();
        let abandoned = abandoned.iter().take(PENDING_MAX).cloned().collect();
        let is_older = !report.follows_countries;
        let held = HeldFiles { at: now, pending, is_complete: *is_complete, is_older, abandoned };
        self.hosts.insert(report.host.clone(), held);
    }

    pub(crate) fn handle_peer_orders(&mut self, orders: &PeerOrders) {
        let requests = orders.snapshots.iter().map(|order| (order.job, *order));
        self.snapshots.insert(orders.home.clone(), requests.collect());
    }

    /// A host reports only on the attempts that it ran.
    fn sight(&mut self, now: Instant, state: &State, host: &SiteId, all: &[PendingFiles]) {
        for pending in all.iter().filter(|pending| state.is_own(&pending.home)) {
            let attempt = state.jobs.get(&pending.job).and_then(|job| job.attempt(pending.epoch));
            if attempt.is_none_or(|attempt| attempt.host != *host) {
                continue;
            }
            let new = Sighting { at: now, blocked_since: now, pending: pending.clone() };
            let known = self.sightings.entry((pending.job, pending.epoch)).or_insert(new.clone());
            // Of several holders, one with an obstacle is the most informative.
            let is_recent = now.since(known.at) < Millis(CURRENT_FOR.0 / 4);
            if !is_recent || known.pending.obstacle.is_empty() || !pending.obstacle.is_empty() {
                let is_blocked =
                    !known.pending.obstacle.is_empty() && now.since(known.at) < CURRENT_FOR;
                let blocked_since = if is_blocked { known.blocked_since } else { now };
                *known = Sighting { blocked_since, ..new };
            }
        }
    }

    /// The waits that are over.
    pub(crate) fn poll(&mut self, clock: LeaderClock, state: &State) -> Option<EndFileWaits> {
        let now = clock.now;
        self.polled_at = now;
        let loan_term = state.terms().loan_term;
        self.snapshots.retain(|home, _| state.peers.contains(home));
        self.nodes.retain(|node, _| state.nodes.contains(node));
        self.hosts.retain(|peer, _| state.peers.contains(peer));
        self.checks_copies.retain(|peer, _| state.peers.contains(peer));
        self.peer_stores.retain(|peer, _| state.peers.contains(peer));
        self.sightings
            .retain(|(job, _), it| state.jobs.contains(job) && now.since(it.at) < loan_term);
        self.abandoned.retain(|_, abandonment| now.since(abandonment.at) < loan_term);
        self.waits.retain(|job, timer| state.file_waits.get(job) == Some(&timer.wait));
        self.unstored =
            self.blocked_jobs(now).filter(|id| self.is_stuck(now, state, *id)).collect();
        let held = self.held_jobs(now, state);
        // The elements of an array share their inputs.
        let mut decided: BTreeMap<Revision, bool> = BTreeMap::new();
        let mut waits = Vec::new();
        for (id, wait) in state.file_waits.iter() {
            let is_over = if wait.kind == FileWaitKind::Inputs {
                let Some(job) = state.jobs.get(id) else { continue };
                *decided.entry(job.order).or_insert_with(|| {
                    !matches!(readiness(state, job), Readiness::Awaits(_) | Readiness::Importing)
                })
            } else {
                let new = WaitTimer { wait: *wait, since: now, held_at: None };
                let timer = self.waits.entry(*id).or_insert(new);
                timer.held_at = held.contains(id).then_some(now).or(timer.held_at);
                let timer = *timer;
                let is_silent = now.since(timer.since) >= loan_term
                    && !self.sightings.contains_key(&(*id, wait.epoch))
                    && !held.contains(id);
                is_silent
                    || former_host(state, *id, wait.epoch).is_some()
                    || self.has_nothing_left(clock, state, *id, timer)
            };
            if is_over && waits.len() < ENDED_MAX {
                waits.push(JobFileWait { job: *id, wait: *wait });
            }
        }
        (!waits.is_empty()).then_some(EndFileWaits { waits, at: clock.at })
    }

    /// True if no store takes the checkpoint of the job's last attempt, and the job would wait for it.
    fn is_stuck(&self, now: Instant, state: &State, id: JobId) -> bool {
        let Some(attempt) = state.jobs.get(&id).and_then(|job| job.attempts.last()) else {
            return false;
        };
        let blocked = self.blocked(now, id, attempt.epoch);
        blocked.is_some_and(|it| !it.lacks_checkpoint) && !has_lost_node(attempt)
    }

    /// The jobs that wait for a checkpoint or for earlier outputs that a living holder has.
    fn held_jobs(&self, now: Instant, state: &State) -> BTreeSet<JobId> {
        let Some(own) = state.own() else { return BTreeSet::new() };
        let here = self.on_nodes(state).filter(|it| is_awaited(state, own, it));
        let hosts = self.hosts.iter().filter(|(_, held)| now.since(held.at) < CURRENT_FOR);
        let there = hosts.flat_map(|(host, held)| {
            held.pending.iter().filter(move |it| is_awaited(state, host, it))
        });
        here.chain(there).map(|pending| pending.job).collect()
    }

    /// True if what the job still lacks does not exist, or is on dead nodes.
    fn has_nothing_left(
        &self,
        clock: LeaderClock,
        state: &State,
        id: JobId,
        timer: WaitTimer,
    ) -> bool {
        let awaits_results = timer.wait.kind == FileWaitKind::Results;
        if awaits_results {
            let has_results = state.job_files.get(&id).is_some_and(JobFiles::has_last_results);
            if has_results || self.is_abandoned(state, id, timer.wait.epoch) {
                return clock.now.since(timer.held_at.unwrap_or(clock.reign)) >= HANDOVER;
            }
            // An agent of an earlier release never sends default results.
            if !output_rules(state, id).has_default_results {
                return false;
            }
        }
        let attempt = state.jobs.get(&id).and_then(|job| job.attempt(timer.wait.epoch));
        let Some(attempt) = attempt else { return false };
        let known_at = if state.is_own(&attempt.host) {
            (clock.reign_age() >= HOLDER_SILENCE).then_some(clock.now)
        } else {
            let host = self.hosts.get(&attempt.host);
            host.filter(|it| it.is_complete || (awaits_results && it.is_older)).map(|it| it.at)
        };
        let quiet_since = timer.held_at.unwrap_or(timer.since);
        known_at.is_some_and(|at| at >= quiet_since.after(HANDOVER))
            || (has_lost_node(attempt) && clock.now.since(quiet_since) >= UNCERTAIN_WAIT)
    }

    /// True if the attempt's nodes are gone for good, and no store of its host has a part of it.
    fn is_abandoned(&self, state: &State, id: JobId, epoch: Epoch) -> bool {
        let Some(attempt) = state.jobs.get(&id).and_then(|job| job.attempt(epoch)) else {
            return false;
        };
        if state.is_own(&attempt.host) {
            return attempt.nodes.iter().any(|node| self.abandoned.contains_key(node));
        }
        let Some(host) = self.hosts.get(&attempt.host).filter(|held| held.is_complete) else {
            return false;
        };
        host.abandoned.iter().any(|it| it.job == id && attempt.nodes.contains(&it.node))
            && host.pending.iter().all(|pending| pending.job != id)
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

    /// The files of the attempt, if no store takes them.
    pub(crate) fn blocked(&self, now: Instant, job: JobId, epoch: Epoch) -> Option<&PendingFiles> {
        let pending = self.of_attempt(now, job, epoch).filter(|it| !it.obstacle.is_empty())?;
        let Sighting { at, blocked_since, .. } = self.sightings.get(&(job, epoch))?;
        (pending.waits_for_space || at.since(*blocked_since) >= BLOCKED_SPAN).then_some(pending)
    }

    /// The jobs that have such files.
    pub(crate) fn blocked_jobs(&self, now: Instant) -> impl Iterator<Item = JobId> {
        let attempts = self.sightings.keys();
        attempts
            .filter(move |(job, epoch)| self.blocked(now, *job, *epoch).is_some())
            .map(|it| it.0)
    }

    pub(crate) fn on_node(&self, node: &NodeId) -> &[PendingFiles] {
        self.nodes.get(node).map_or(&[], |held| &held.pending)
    }

    /// What the living nodes hold, and what engines keep for others.
    pub(crate) fn on_nodes<'a>(
        &'a self,
        state: &'a State,
    ) -> impl Iterator<Item = &'a PendingFiles> {
        let living = self.nodes.iter().filter(move |(id, held)| {
            let is_recent = self.polled_at < held.at.after(HOLDER_SILENCE);
            state.nodes.get(*id).is_some_and(|node| node.suspicion.is_none() || is_recent)
        });
        living.flat_map(|(_, held)| &held.pending).chain(&self.at_engines)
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

    /// What the job's home requests.
    pub(crate) fn snapshot_order(
        &self,
        state: &State,
        home: &SiteId,
        job: JobId,
    ) -> Option<SnapshotOrder> {
        if state.is_own(home) {
            return snapshot_order(state, job);
        }
        self.snapshots.get(home)?.get(&job).copied()
    }
}

fn output_rules(state: &State, job: JobId) -> OutputRules {
    state.job_files.get(&job).map(JobFiles::output_rules).unwrap_or_default()
}

/// True if the files, which `host` reports, are a checkpoint or earlier outputs that a job waits for.
fn is_awaited(state: &State, host: &SiteId, pending: &PendingFiles) -> bool {
    let Some(wait) = state.file_waits.get(&pending.job) else { return false };
    let attempt = state.jobs.get(&pending.job).and_then(|job| job.attempt(pending.epoch));
    let attempt = attempt.filter(|it| it.host == *host && state.is_own(&pending.home));
    let Some(attempt) = attempt else { return false };
    let rules = output_rules(state, pending.job);
    let has_space = !pending.waits_for_space;
    match wait.kind {
        FileWaitKind::Inputs => false,
        FileWaitKind::Checkpoint if rules.restores_any() && has_space => {
            pending.epoch == wait.epoch
        }
        FileWaitKind::Results if rules.has_default_results => has_space,
        FileWaitKind::Checkpoint if pending.waits_for_space && has_lost_node(attempt) => false,
        FileWaitKind::Checkpoint => pending.epoch == wait.epoch && !pending.lacks_checkpoint,
        FileWaitKind::Results => pending.epoch != wait.epoch && has_space,
    }
}

fn has_lost_node(attempt: &Attempt) -> bool {
    let outcome = attempt.outcome.as_ref();
    outcome.is_some_and(|it| it.ending == Ending::Lost || it.cause() == Some(Cause::Node))
}
