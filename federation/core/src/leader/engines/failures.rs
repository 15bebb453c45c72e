//! What the leader remembers of failed requests: when to repeat one, when to give up, and whose
//! requests go last. A new leader learns it again by repeating the requests.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::rules::engines;
use federation_state::state::{NodeRequest, RequestSpec, RequestedAttempt, State};
use specs::backoff::Backoff;
use specs::codec::Message;
use specs::id::{NodeId, NodeRequestId, SiteId};
use specs::unit::{GpuCount, Instant, Millis};
use specs::version::ClusterVersion;
use specs::wire::engine::AllocationShape;

/// The pause after a request has failed. It doubles with each further failure.
const BACKOFF: Backoff = Backoff { base: Millis(5_000), cap: Millis(300_000) };
/// How long the requests of a user go last after one has failed. It is also the longest pause of a
/// request that only has to wait.
pub(super) const YIELD_SPAN: Millis = Millis(30_000);
/// For this long after an obstacle, no room is kept or cleared for the requests of its group. The
/// pause doubles while the obstacle lasts.
const CLAIM_BACKOFF: Backoff = Backoff { base: Millis(300_000), cap: Millis(8 * 3_600_000) };
/// An engine gives up an attempt after this many failures of the kind [`FailureKind::Start`].
const FAILED_STARTS_MAX: u32 = 5;
/// The same for [`FailureKind::Stall`] and [`FailureKind::Gpu`]. Their pauses add up to over an hour.
const STALLS_MAX: u32 = 20;
/// The same for [`FailureKind::Submission`]. That is a day, which outlasts a cluster's maintenance.
const SUBMISSIONS_MAX: u32 = 300;
/// Most machines that the requests for one attempt avoid.
const AVOIDED_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// The cluster will never run the request.
    Permanent,
    /// The request had machines, and their agents did not become ready.
    Start,
    /// The request had machines, and made no progress on them.
    Stall,
    /// The cluster has not accepted the request, for a cause that may pass.
    Submission,
    /// A GPU failed its burn-in. The user's other requests do not yield for that.
    Gpu,
    /// The request has yielded, or has to wait for a limit. It is repeated without a bound.
    Wait,
    /// The engine has named no obstacle, as an older one does even for a user's limit.
    Unknown,
}

/// Why a request is closed without an attempt.
#[derive(Debug, Clone)]
pub(super) struct RequestFailure {
    pub kind: FailureKind,
    pub why: String,
    pub machines: Vec<String>,
    /// The request held machines while it had an obstacle.
    pub held_machines: bool,
}

/// A user of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EngineUser {
    engine: NodeId,
    home: SiteId,
    name: String,
    account: String,
}

/// The requests of one user that are likely to meet the same obstacle, as those of a sweep do.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RequestGroup {
    pub user: EngineUser,
    nodes: u32,
    gpus_per_node: GpuCount,
    options: Option<Vec<u8>>,
    pod: Option<Vec<u8>>,
}

/// The failures of the requests for one attempt at one engine.
#[derive(Debug, Clone, Default)]
pub(crate) struct AttemptFailures {
    last: Option<NodeRequestId>,
    time_limit: Millis,
    pub why: String,
    count: u32,
    failed_starts: u32,
    stalls: u32,
    submissions: u32,
    group: Option<RequestGroup>,
    pub retry_at: Instant,
    /// The request is not repeated at this engine.
    pub is_final: bool,
    pub avoided: Vec<String>,
}

/// The failures of a group since one of its requests last succeeded.
#[derive(Debug, Clone, Default)]
pub(super) struct GroupFailures {
    pub why: String,
    count: u32,
    failed_at: Instant,
    pub retry_at: Instant,
    /// When one of its requests last failed while it held machines.
    held_at: Option<Instant>,
    claim_pause: Millis,
    claims_at: Instant,
    /// Present if the last obstacle was permanent. Another shape may be its correction.
    refused_shape: Option<AllocationShape>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Failures {
    attempts: BTreeMap<RequestedAttempt, BTreeMap<NodeId, AttemptFailures>>,
    groups: BTreeMap<RequestGroup, GroupFailures>,
}

specs::collections!(Failures: attempts, groups);

impl RequestFailure {
    pub(super) fn new(kind: FailureKind, why: String) -> Self {
        Self { kind, why, machines: Vec::new(), held_machines: false }
    }
}

impl RequestGroup {
    pub(super) fn of(spec: &RequestSpec) -> Self {
        let owner = spec.owner.as_deref();
        let user = EngineUser {
            engine: spec.engine.clone(),
            home: spec.attempt.home.clone(),
            name: owner.map(|it| &it.user).or(spec.user.as_ref()).cloned().unwrap_or_default(),
            account: owner.map(|it| it.account.clone()).unwrap_or_default(),
        };
        Self {
            user,
            nodes: spec.shape.nodes,
            gpus_per_node: spec.shape.gpus_per_node,
            options: spec.options.as_deref().map(Message::encode),
            pod: spec.pod.as_deref().map(Message::encode),
        }
    }
}

impl Failures {
    /// The earlier failures of this request. They do not apply after its time limit has changed.
    pub(crate) fn of(&self, spec: &RequestSpec) -> Option<&AttemptFailures> {
        let failures = self.attempts.get(&spec.attempt)?.get(&spec.engine)?;
        (failures.time_limit == spec.shape.time_limit).then_some(failures)
    }

    pub(super) fn has_any(&self, attempt: &RequestedAttempt) -> bool {
        self.attempts.contains_key(attempt)
    }

    pub(super) fn of_group(&self, group: &RequestGroup) -> Option<&GroupFailures> {
        self.groups.get(group)
    }

    /// True if other jobs may be delayed or stopped for this request.
    pub(super) fn may_claim(&self, now: Instant, spec: &RequestSpec) -> bool {
        self.groups.get(&RequestGroup::of(spec)).is_none_or(|failures| {
            now >= failures.claims_at || failures.refused_shape.is_some_and(|it| it != spec.shape)
        })
    }

    /// The users with a recent failure.
    pub(super) fn yielding_users(&self, now: Instant) -> impl Iterator<Item = &EngineUser> {
        let recent = self.groups.iter().filter(move |(_, it)| now.since(it.failed_at) < YIELD_SPAN);
        recent.map(|(group, _)| &group.user)
    }

    /// The groups that go last.
    pub(super) fn yielding_groups(&self, now: Instant) -> impl Iterator<Item = &RequestGroup> {
        let recent = self.groups.iter().filter(move |(_, it)| now < it.retry_at.after(YIELD_SPAN));
        recent.map(|(group, _)| group)
    }

    /// True if a request of the group has recently held machines that it could not use.
    pub(super) fn has_held_machines(&self, now: Instant, group: &RequestGroup) -> bool {
        let held_at = self.groups.get(group).and_then(|failures| failures.held_at);
        held_at.is_some_and(|at| now.since(at) < YIELD_SPAN)
    }

    /// Idempotent, because a request is reviewed until its closure is applied.
    pub(super) fn record(
        &mut self,
        now: Instant,
        state: &State,
        request: &NodeRequest,
        mut failure: RequestFailure,
    ) {
        let spec = &request.spec;
        let mut failures = self.of(spec).cloned().unwrap_or_default();
        if failures.last == Some(request.id) {
            return;
        }
        // The avoided machines may be the only ones that suit the job.
        let is_refused = matches!(failure.kind, FailureKind::Permanent | FailureKind::Submission);
        if !spec.avoided.is_empty() && is_refused && !failure.held_machines {
            failures.avoided.clear();
            failure.kind = FailureKind::Submission;
        }
        failures.group = Some(RequestGroup::of(spec));
        failures.last = Some(request.id);
        failures.time_limit = spec.shape.time_limit;
        failures.add(now, state, &failure);
        self.attempts
            .entry(spec.attempt.clone())
            .or_default()
            .insert(spec.engine.clone(), failures);
        if failure.kind != FailureKind::Gpu {
            let group = self.groups.entry(RequestGroup::of(spec)).or_default();
            group.refused_shape = (failure.kind == FailureKind::Permanent).then_some(spec.shape);
            group.add(now, failure);
        }
    }

    pub(super) fn record_success(&mut self, spec: &RequestSpec) {
        self.groups.remove(&RequestGroup::of(spec));
    }

    /// `demanded` has the attempts that peers ask for.
    pub(super) fn sweep(
        &mut self,
        now: Instant,
        state: &State,
        demanded: impl Iterator<Item = RequestedAttempt>,
    ) {
        let failed = self.attempts.values().flat_map(BTreeMap::values).filter(|it| !it.is_final);
        let waiting: BTreeSet<&RequestGroup> = failed.filter_map(|it| it.group.as_ref()).collect();
        self.groups
            .retain(|group, it| waiting.contains(group) || now.since(it.retry_at) < BACKOFF.cap);
        if self.attempts.is_empty() {
            return;
        }
        let demanded: BTreeSet<RequestedAttempt> = demanded.collect();
        self.attempts.retain(|attempt, by_engine| {
            if state.is_own(&attempt.home) {
                return engines::waiting_job(state, attempt).is_some();
            }
            demanded.contains(attempt)
                || by_engine.values().any(|it| now.since(it.retry_at) < BACKOFF.cap)
        });
    }
}

impl AttemptFailures {
    fn add(&mut self, now: Instant, state: &State, failure: &RequestFailure) {
        self.why.clone_from(&failure.why);
        self.retry_at = now.after(pause(failure.kind, self.count));
        self.count = self.count.saturating_add(1);
        if state.version < ClusterVersion::SHARED_ENGINES {
            return;
        }
        self.avoided.extend_from_slice(&failure.machines);
        self.avoided.truncate(AVOIDED_MAX);
        match failure.kind {
            FailureKind::Permanent => self.is_final = true,
            FailureKind::Start => self.failed_starts += 1,
            FailureKind::Submission => self.submissions += 1,
            FailureKind::Stall | FailureKind::Gpu => self.stalls += 1,
            FailureKind::Wait | FailureKind::Unknown => {}
        }
        if self.failed_starts >= FAILED_STARTS_MAX
            || self.stalls >= STALLS_MAX
            || self.submissions >= SUBMISSIONS_MAX
        {
            self.is_final = true;
            self.why = format!("{} requests have failed; the last: {}", self.count, self.why);
        }
    }
}

impl GroupFailures {
    fn add(&mut self, now: Instant, failure: RequestFailure) {
        self.why = failure.why;
        self.failed_at = now;
        self.held_at = failure.held_machines.then_some(now).or(self.held_at);
        if now >= self.claims_at
            && !matches!(failure.kind, FailureKind::Start | FailureKind::Unknown)
        {
            self.claim_pause = CLAIM_BACKOFF.after(self.claim_pause);
            self.claims_at = now.after(self.claim_pause);
        }
        // Requests that fail together count once.
        if now < self.retry_at {
            return;
        }
        // The other jobs of the group get their refusals without a pause.
        if failure.kind == FailureKind::Permanent {
            self.retry_at = now;
            return;
        }
        self.retry_at = now.after(pause(FailureKind::Wait, self.count));
        self.count = self.count.saturating_add(1);
    }
}

fn pause(kind: FailureKind, earlier_failures: u32) -> Millis {
    let cap = if kind == FailureKind::Wait { YIELD_SPAN } else { BACKOFF.cap };
    Backoff { cap, ..BACKOFF }.pause(earlier_failures)
}
