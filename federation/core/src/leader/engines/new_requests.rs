//! Chooses the waiting jobs that get a request: this site's in queue order, and then its guests.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;

use specs::id::{GpuClass, JobId, NodeId, SiteId};
use specs::job::container::ContainerSpec;
use specs::job::{JobSpec, NodeRequirements};
use specs::unit::GpuCount;
use specs::wire::engine::{AllocationShape, DemandedAttempt, PodRequest};
use specs::wire::peer::Demand;

use super::Engines;
use crate::command::{Command, CreateRequests};
use crate::leader::clock::LeaderClock;
use crate::leader::placement::pending_jobs::PendingJobs;
use crate::rules::engines::{self, KnownEngine};
use crate::rules::isolation;
use crate::rules::lend::{self, LendBudget};
use crate::rules::quota::PlannedUse;
use crate::state::{RequestSpec, RequestedAttempt, State};

/// Most requests in one command.
const REQUESTS_MAX: usize = 256;

/// The requests of one scheduling round.
pub(crate) struct NewRequests<'a> {
    clock: LeaderClock,
    state: &'a State,
    engines: &'a Engines,
    requested: BTreeSet<RequestedAttempt>,
    /// How many more nodes each engine may request.
    remaining: BTreeMap<NodeId, u32>,
    specs: Vec<RequestSpec>,
}

impl<'a> NewRequests<'a> {
    pub(crate) fn new(clock: LeaderClock, state: &'a State, engines: &'a Engines) -> Self {
        Self {
            clock,
            state,
            engines,
            requested: state.open_requests().map(|request| request.spec.attempt.clone()).collect(),
            remaining: engines::remaining_nodes(state),
            specs: Vec::new(),
        }
    }

    /// `quota` has what the existing requests will use.
    pub(crate) fn add_own_jobs(
        &mut self,
        waiting: &[JobId],
        pending_jobs: &PendingJobs,
        mut quota: PlannedUse,
    ) {
        let state = self.state;
        for id in waiting {
            let Some((job, pending)) = state.jobs.get(id).zip(pending_jobs.get(*id)) else {
                continue;
            };
            let attempt = engines::next_attempt(state, job).filter(|it| self.is_due(it));
            let Some(attempt) = attempt else { continue };
            let Ok(closed) = quota.closed_to(state, &pending.charge, &pending.spec) else {
                continue;
            };
            let mut suitable = engines::suitable(state, &pending.spec);
            suitable
                .retain(|it| it.class_for(&pending.spec).is_none_or(|it| !closed.contains(&it)));
            let Some(mut spec) = self.choose(attempt, &pending.spec, suitable) else { continue };
            spec.user = Some(job.unix_user().into());
            spec.options.clone_from(&pending.spec.cluster);
            quota.take(
                &spec.class.clone().map_or(pending.charge.clone(), |it| pending.charge.of(it)),
            );
            self.specs.push(spec);
        }
    }

    /// `unmet` is the demand of the home that the site's own nodes do not cover.
    pub(crate) fn add_guests(&mut self, home: &SiteId, unmet: &[Demand]) {
        let state = self.state;
        let is_heard = state.peers.get(home).is_some_and(|peer| peer.suspicion.is_none());
        if !is_heard || state.peering(home).is_paused() {
            return;
        }
        for demand in unmet {
            for demanded in &demand.attempts {
                let attempt = RequestedAttempt {
                    home: home.clone(),
                    job: demanded.job,
                    epoch: demanded.epoch,
                };
                if !self.is_due(&attempt) {
                    continue;
                }
                let Some(job) = demanded_job(demand, demanded) else { continue };
                let mut suitable: Vec<_> = engines::known(state).collect();
                suitable.retain(|engine| engine.suits_guest(state, &job, demanded.pod.is_some()));
                if suitable.is_empty() {
                    continue;
                }
                let owner = demanded.owner.as_deref();
                suitable.retain(|it| isolation::admits_guest(state, *it, home, owner, &self.specs));
                suitable.retain(|engine| self.may_lend(home, *engine, job.gpus()));
                let Some(spec) = self.choose(attempt, &job, suitable) else { break };
                self.specs.push(spec);
            }
        }
    }

    pub(crate) fn into_command(self) -> Option<Command> {
        let requests = self.specs;
        (!requests.is_empty()).then_some(Command::CreateRequests(CreateRequests { requests }))
    }

    /// True if the attempt has no request, and is not in the pause after a failed one.
    fn is_due(&self, attempt: &RequestedAttempt) -> bool {
        let failure = self.engines.failure(attempt);
        self.specs.len() < REQUESTS_MAX
            && !self.requested.contains(attempt)
            && failure.is_none_or(|failure| self.clock.now >= failure.retry_at)
    }

    /// Takes nodes of the engine that has the most left. If none has enough, later jobs get nothing
    /// from these engines, so that they cannot starve this job.
    fn choose(
        &mut self,
        attempt: RequestedAttempt,
        job: &JobSpec,
        mut suitable: Vec<KnownEngine<'_>>,
    ) -> Option<RequestSpec> {
        suitable.retain(|engine| engine.node.is_ready());
        let failed = self.engines.failure(&attempt).map(|failure| &failure.engine);
        let with_room = suitable.iter().filter(|engine| self.nodes_left(**engine) >= job.nodes);
        let best = with_room
            .min_by_key(|it| (failed == Some(&it.node.id), Reverse(self.nodes_left(**it))))
            .copied();
        let Some(engine) = best else {
            for engine in suitable {
                self.remaining.remove(&engine.node.id);
            }
            return None;
        };
        self.remaining.insert(engine.node.id.clone(), self.nodes_left(engine) - job.nodes);
        self.requested.insert(attempt.clone());
        Some(RequestSpec {
            engine: engine.node.id.clone(),
            attempt,
            shape: shape(job),
            class: engine.class_for(job),
            user: None,
            options: None,
            owner: None,
            avoided: Vec::new(),
            needs_proof: job.needs.proof.is_some(),
            pod: engine.description.pods.map(|_| Box::new(PodRequest::of(job))),
        })
    }

    fn nodes_left(&self, engine: KnownEngine<'_>) -> u32 {
        self.remaining.get(&engine.node.id).copied().unwrap_or_default()
    }

    /// True if the lend rules allow these GPUs beside those that are granted or requested. The GPUs
    /// that the engine may still request count as the free ones.
    fn may_lend(&self, home: &SiteId, engine: KnownEngine<'_>, gpus: GpuCount) -> bool {
        let state = self.state;
        let description = engine.description;
        let Some(class) = description.class.as_ref().filter(|_| description.takes_guests) else {
            return false;
        };
        let is_recalling =
            state.recall_holds.get(class).is_some_and(|it| it.is_active(self.clock.at));
        let Some(rule) = lend::rule_for(state, home, class).filter(|_| !is_recalling) else {
            return false;
        };
        let ungranted = state.open_requests().filter(|request| {
            state.nodes_of(request).flat_map(|node| &node.gpus).all(|gpu| gpu.grant.is_none())
        });
        let mut requested = GpuCount::ZERO;
        for spec in ungranted.map(|request| &request.spec).chain(&self.specs) {
            let class = spec.class.as_ref().filter(|_| spec.user.is_none());
            if class.is_some_and(|it| lend::counts_against(state, rule, &spec.attempt.home, it)) {
                requested = requested.plus(spec.shape.gpus_per_node.times(spec.shape.nodes));
            }
        }
        let free = description.gpus_per_node.times(self.nodes_left(engine)).plus(requested);
        LendBudget::of(state, home, |_: &GpuClass| free).left(class) >= requested.plus(gpus)
    }
}

fn shape(job: &JobSpec) -> AllocationShape {
    AllocationShape {
        nodes: job.nodes,
        gpus_per_node: job.gpus_per_node,
        cpu_milli: job.needs.cpu_milli,
        memory_mib: job.needs.memory_mib,
        time_limit: job.time_limit,
        is_exclusive: job.needs.exclusive,
        disk_mib: 0,
    }
}

/// A job with the requirements of a demand. None if they are invalid, or name an object of this
/// site's namespace.
fn demanded_job(demand: &Demand, attempt: &DemandedAttempt) -> Option<JobSpec> {
    let mut job = JobSpec::sample();
    job.nodes = demand.nodes;
    job.gpus_per_node = demand.gpus_per_node;
    job.gpu_classes.extend(demand.class.clone());
    job.time_limit = attempt.time_limit;
    if let Some(pod) = &attempt.pod {
        job.grace = pod.grace;
        job.container = (!pod.image.is_empty()).then(|| Box::new(ContainerSpec::of(&pod.image)));
        job.pod = job.container.as_ref().map(|_| Box::new(pod.options.clone()));
    }
    let needs = demand.needs.as_deref().cloned().unwrap_or_default();
    // The features of the real job would fail the check of this one.
    job.needs.0 = NodeRequirements { attributes: BTreeMap::new(), ..needs.clone() };
    job.require_features();
    let is_valid = job.check().is_ok() && !job.is_cpu_only() && job.first_object().is_none();
    job.needs.0 = needs;
    is_valid.then_some(job)
}
