//! The jobs whose large inputs are copied to nodes before they get GPUs. See
//! `specs/decisions/inputs.md`.
//!
//! # Invariants
//! * Nothing here is in the log. An attempt fetches what its nodes lack, so an error costs only time.
//! * A job that no longer waits for its inputs is placed like any other.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::command::AssignmentPlace;
use federation_state::rules::fits;
use federation_state::state::{BorrowedGrant, BorrowedGrantKey, Node, State};
use specs::id::{Epoch, JobId, NodeId, SiteId};
use specs::job::{JobFeature, JobSpec};
use specs::unit::{Instant, Millis};
use specs::wire::agent::NodeReport;
use specs::wire::peer::PeerReport;
use specs::wire::prefetch::CacheReport;

use super::node_caches::{KeyedInput, NodeCaches};
use super::pending_jobs::Request;

/// A job waits at most this long while no byte arrives.
const STALL_MAX: Millis = Millis(60_000);
/// A job waits at most this long in total.
const WAIT_MAX: Millis = Millis(3_600_000);
/// Copies for one attempt begin on at most this many sets of nodes.
const TARGETS_MAX: u32 = 3;
/// The rate of a copy is known after this long.
const YIELD_AFTER: Millis = Millis(2_000);
/// A job keeps its GPUs if its inputs arrive sooner than this.
const YIELD_REMAINING_MIN: Millis = Millis(10_000);

static EMPTY_CACHE: CacheReport = CacheReport { complete: Vec::new(), fills: Vec::new() };

#[derive(Debug, Clone, Default)]
pub(crate) struct Prefetches {
    own: NodeCaches,
    hosts: BTreeMap<SiteId, NodeCaches>,
    jobs: BTreeMap<JobId, JobPrefetch>,
    /// A target has changed since [`Prefetches::take_changed`].
    has_changed: bool,
    /// When removed nodes were last forgotten.
    swept_at: Instant,
}

specs::collections!(Prefetches: own, hosts, jobs; each hosts);

/// The nodes that fetch the inputs of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PrefetchTarget {
    /// None for this site.
    pub peer: Option<SiteId>,
    /// Sorted.
    pub nodes: Vec<NodeId>,
}

#[derive(Debug, Clone)]
pub(crate) struct JobPrefetch {
    pub target: PrefetchTarget,
    pub inputs: Vec<KeyedInput>,
    /// The last plan found GPUs for the job on the target.
    pub is_waiting: bool,
    epoch: Epoch,
    spec: Arc<JobSpec>,
    /// The number of targets on which a copy has begun for it.
    targets: u32,
    /// Each plan since the first copy has found GPUs for the job. Otherwise it has lost a node
    /// before, or backfill has drained the target for it.
    may_yield: bool,
    first_waited_at: Option<Instant>,
    missing_bytes: u64,
    /// When a wait began, or a byte arrived during it.
    progress_at: Instant,
}

/// What a target lacks of a job's inputs. Failed copies and nodes without a cache do not count.
#[derive(Debug, Clone, Default)]
pub(crate) struct MissingInputs<'a> {
    pub nodes: Vec<&'a NodeId>,
    /// On the node that lacks most.
    pub most_bytes: u64,
    /// Until the last copy ends. None while the rate of one is unknown.
    pub remaining: Option<Millis>,
    total_bytes: u64,
    /// One of the copies has not begun.
    needs_copy: bool,
}

impl PrefetchTarget {
    pub(crate) fn new<'a>(peer: Option<&SiteId>, nodes: impl Iterator<Item = &'a NodeId>) -> Self {
        let nodes: BTreeSet<&NodeId> = nodes.collect();
        Self { peer: peer.cloned(), nodes: nodes.into_iter().cloned().collect() }
    }

    pub(crate) fn of(place: &AssignmentPlace) -> Self {
        match place {
            AssignmentPlace::Here(lease) => Self::new(None, lease.parts.iter().map(|it| &it.node)),
            AssignmentPlace::There(loan) => {
                Self::new(Some(&loan.peer), loan.slots.iter().map(|it| &it.node))
            }
        }
    }
}

impl Prefetches {
    pub(crate) fn handle_node_report(&mut self, state: &State, report: &NodeReport) {
        if state.nodes.get(&report.node).is_some_and(Node::is_permanent) {
            self.own.set(&report.node, report.input_cache.as_ref());
        }
    }

    pub(crate) fn handle_peer_report(&mut self, report: &PeerReport) {
        let reported = report.files.iter().flat_map(|files| &files.caches);
        let nodes: BTreeSet<&NodeId> = reported.clone().map(|it| &it.node).collect();
        let caches = self.hosts.entry(report.host.clone()).or_default();
        caches.retain(|node| nodes.contains(node));
        reported.for_each(|it| caches.set(&it.node, Some(&it.cache)));
    }

    /// Forgets what the state no longer has or allows.
    pub(crate) fn review(&mut self, now: Instant, state: &State) {
        let before = self.jobs.len();
        self.jobs.retain(|id, prefetch| prefetch.is_needed(now, state, *id));
        self.has_changed |= self.jobs.len() < before;
        self.hosts.retain(|host, _| state.peers.contains(host));
        if now.since(self.swept_at) >= STALL_MAX {
            self.swept_at = now;
            self.own.retain(|node| state.nodes.contains(node));
        }
    }

    /// True if the job waits for its inputs before it takes GPUs on the target.
    pub(crate) fn delays(
        &self,
        now: Instant,
        state: &State,
        request: Request<'_>,
        target: &PrefetchTarget,
    ) -> bool {
        let missing = self.missing(state, &request.pending.large_inputs, target);
        if missing.nodes.is_empty() {
            return false;
        }
        let Some(prefetch) = self.jobs.get(&request.job.id) else { return true };
        if prefetch.waited(now) >= WAIT_MAX {
            return false;
        }
        if prefetch.target != *target {
            return !missing.needs_copy || prefetch.targets < TARGETS_MAX;
        }
        !prefetch.is_waiting || now.since(prefetch.progress_at) < STALL_MAX
    }

    /// Orders the copies for a job that is expected to run on the target.
    pub(crate) fn begin(
        &mut self,
        now: Instant,
        state: &State,
        request: Request<'_>,
        target: PrefetchTarget,
    ) {
        let Request { job, pending } = request;
        let earlier = self.jobs.get(&job.id);
        if earlier.is_some_and(|it| it.target == target)
            || !self.delays(now, state, request, &target)
        {
            return;
        }
        let needs_copy = self.missing(state, &pending.large_inputs, &target).needs_copy;
        let prefetch = JobPrefetch {
            target,
            inputs: pending.large_inputs.clone(),
            is_waiting: false,
            epoch: job.epoch,
            spec: pending.spec.clone(),
            targets: earlier.map_or(1, |it| it.targets + u32::from(needs_copy)),
            may_yield: earlier.is_none_or(|it| it.may_yield && !needs_copy),
            first_waited_at: earlier.and_then(|it| it.first_waited_at),
            missing_bytes: 0,
            progress_at: now,
        };
        self.jobs.insert(job.id, prefetch);
        self.has_changed = true;
    }

    /// Records the jobs that a complete plan has delayed for their inputs.
    pub(crate) fn set_waiting(&mut self, now: Instant, state: &State, waiting: &BTreeSet<JobId>) {
        let mut jobs = core::mem::take(&mut self.jobs);
        for (id, prefetch) in &mut jobs {
            let was_waiting = core::mem::replace(&mut prefetch.is_waiting, waiting.contains(id));
            if !prefetch.is_waiting {
                prefetch.may_yield = false;
                continue;
            }
            let missing_bytes = self.missing(state, &prefetch.inputs, &prefetch.target).total_bytes;
            if !was_waiting || missing_bytes < prefetch.missing_bytes {
                prefetch.progress_at = now;
            }
            prefetch.missing_bytes = missing_bytes;
            prefetch.first_waited_at.get_or_insert(now);
        }
        self.jobs = jobs;
    }

    /// The waiting jobs whose GPUs would be idle for long, and that are cheap to place again.
    pub(crate) fn yielding(&self, now: Instant, state: &State) -> impl Iterator<Item = JobId> {
        let cheap = self
            .jobs
            .iter()
            .filter(|(_, it)| it.is_waiting && it.may_yield && it.target.nodes.len() == 1);
        let slow = cheap.filter(move |(_, it)| {
            let remaining = self.missing(state, &it.inputs, &it.target).remaining;
            it.waited(now) >= YIELD_AFTER && remaining.is_none_or(|it| it >= YIELD_REMAINING_MIN)
        });
        slow.map(|(id, _)| *id)
    }

    pub(crate) fn missing<'a>(
        &self,
        state: &State,
        inputs: &[KeyedInput],
        target: &'a PrefetchTarget,
    ) -> MissingInputs<'a> {
        let mut missing = MissingInputs { remaining: Some(Millis::ZERO), ..Default::default() };
        for node in &target.nodes {
            if let Some(cache) = self.cache_of(state, target.peer.as_ref(), node) {
                missing.add(node, cache, inputs);
            }
        }
        missing
    }

    /// None if the node has no cache. A new leader assumes an empty one until the node reports.
    pub(crate) fn cache_of(
        &self,
        state: &State,
        peer: Option<&SiteId>,
        node: &NodeId,
    ) -> Option<&CacheReport> {
        if peer.is_some() || self.own.has_report(node) {
            return self.caches_at(peer)?.get(node);
        }
        let node = state.nodes.get(node).filter(|node| node.is_permanent())?;
        node.facts
            .attributes
            .contains_key(&JobFeature::DataSets.attribute())
            .then_some(&EMPTY_CACHE)
    }

    pub(crate) fn caches_at(&self, peer: Option<&SiteId>) -> Option<&NodeCaches> {
        peer.map_or(Some(&self.own), |peer| self.hosts.get(peer))
    }

    pub(crate) fn get(&self, job: JobId) -> Option<&JobPrefetch> {
        self.jobs.get(&job)
    }

    pub(crate) fn is_waiting(&self, job: JobId) -> bool {
        self.get(job).is_some_and(|prefetch| prefetch.is_waiting)
    }

    /// The prefetches on the nodes of a peer, or else of this site.
    pub(crate) fn at(&self, peer: Option<&SiteId>) -> impl Iterator<Item = &JobPrefetch> {
        self.jobs.values().filter(move |prefetch| prefetch.target.peer.as_ref() == peer)
    }

    /// True if a job waits for its inputs on a node of the grant.
    pub(crate) fn waits_on(&self, key: &BorrowedGrantKey, grant: &BorrowedGrant) -> bool {
        let mut waiting = self.at(Some(&key.host)).filter(|it| it.is_waiting && !grant.recalled);
        waiting.any(|it| {
            grant.slots.iter().any(|slot| it.target.nodes.binary_search(&slot.node).is_ok())
        })
    }

    pub(crate) fn take_changed(&mut self) -> bool {
        core::mem::take(&mut self.has_changed)
    }
}

impl JobPrefetch {
    fn waited(&self, now: Instant) -> Millis {
        self.first_waited_at.map_or(Millis::ZERO, |since| now.since(since))
    }

    fn is_needed(&self, now: Instant, state: &State, id: JobId) -> bool {
        let is_allowed = match &self.target.peer {
            None => fits::may_be_here(state, &self.spec),
            Some(site) => {
                state.peers.get(site).is_some_and(|peer| fits::may_go_to(state, &self.spec, peer))
            }
        };
        is_allowed
            && now.since(self.progress_at) < WAIT_MAX
            && state.jobs.get(&id).is_some_and(|job| job.is_queued() && job.epoch == self.epoch)
    }
}

impl<'a> MissingInputs<'a> {
    fn add(&mut self, node: &'a NodeId, cache: &CacheReport, inputs: &[KeyedInput]) {
        let mut node_bytes = 0_u64;
        for input in inputs.iter().filter(|input| !cache.complete.contains(&input.key)) {
            let fill = cache.fills.iter().find(|fill| fill.key == input.key);
            if fill.is_some_and(|fill| fill.has_failed) {
                continue;
            }
            let bytes = input.bytes.saturating_sub(fill.map_or(0, |fill| fill.done_bytes));
            let rate = fill.map_or(0, |fill| fill.bytes_per_second);
            let remaining = bytes.saturating_mul(1_000).checked_div(rate).map(Millis);
            self.remaining = self.remaining.zip(remaining).map(|(one, other)| one.max(other));
            self.needs_copy |= fill.is_none();
            node_bytes = node_bytes.saturating_add(bytes);
            if self.nodes.last() != Some(&node) {
                self.nodes.push(node);
            }
        }
        self.most_bytes = self.most_bytes.max(node_bytes);
        self.total_bytes = self.total_bytes.saturating_add(node_bytes);
    }
}
