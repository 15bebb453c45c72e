//! Why a job does not run at its home. Each hint is tried on a copy of the state before it is given: the
//! rules that decide say what binds then, until the job would start.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use specs::gpu::BurnInTier;
use specs::id::{GpuClass, JobId, NodeId};
use specs::job::JobSpec;
use specs::packed::PackedSpec;
use specs::unit::{GpuCount, Instant, Millis, Timestamp};
use specs::wire::client::QueueWhy;

use super::messages::{self, Reason, list, span};
use super::queue::of_bound;
use super::{blocking_leases, node_shortage, of_proofs};
use crate::apply::effect::Effects;
use crate::apply::{self, job};
use crate::command::{Assignment, AssignmentPlace};
use crate::leader::placement::capacity::proof_filter::UnprovenGpus;
use crate::leader::placement::dry_run::HomeBlocker;
use crate::leader::placement::feasibility::{NodeView, UnmetRule, able, classes, told};
use crate::leader::placement::plan::{Decision, WaitReason};
use crate::leader::{self, Leader};
use crate::rules::fits;
use crate::rules::quota::{QuotaExceeded, check};
use crate::state::charge::Charge;
use crate::state::{Job, Node, RecordedProof, Reservation, State};

/// Most hints that are given one after the other.
const HINTS_MAX: usize = 6;

/// The constraint that binds, a hint, and the state once the hint was taken, if it can be told.
pub(crate) struct BindingRule {
    reason: Reason,
    after: Option<State>,
}

impl BindingRule {
    pub(super) fn new(reason: Reason, after: State) -> Self {
        Self { reason, after: Some(after) }
    }

    /// Nobody knows what follows.
    pub(super) fn last(reason: Reason) -> Self {
        Self { reason, after: None }
    }
}

/// The rule that binds where the job's policy allows it to run.
pub(crate) fn why(state: &State, leader: &mut Leader, now: Instant, job: &Job) -> Reason {
    if state.recovering.is_some() {
        let constraint = "it was restored from a backup, and what ran before may still run";
        return (constraint.into(), "time; see `federation doctor`".into());
    }
    let mut view = state.clone();
    if !view.jobs.contains(&job.id) {
        view.queue.insert(job.queue_key(), job.spec.time_limit());
        view.agreed.jobs.insert(job.id, job.clone());
    }
    let mut binds = None;
    let mut changes = Vec::new();
    let mut hints = 0;
    while let Some(BindingRule { mut reason, after }) = look(&view, leader, now, job.id) {
        if binds.is_none()
            && after.is_some()
            && !reason.1.is_empty()
            && let Some(other) = instead(&view, leader, now, job)
        {
            reason.1 += &alloc::format!(", or {other}");
        }
        binds.get_or_insert(reason.0);
        if !reason.1.is_empty() && changes.last() != Some(&reason.1) {
            changes.push(reason.1);
        }
        let Some(after) = after else { break };
        hints += 1;
        if hints == HINTS_MAX {
            changes.push("more of that kind".into());
            break;
        }
        view = after;
    }
    leader.settle(state);
    match binds {
        Some(binds) => (binds, changes.join("; then ")),
        None => ("fits; the next plan takes it".into(), String::new()),
    }
}

/// Names GPUs of another class, or fewer GPUs, on which the job would start at once.
fn instead(state: &State, leader: &mut Leader, now: Instant, job: &Job) -> Option<String> {
    let spec = job.spec();
    let mut starts = |other: &JobSpec| {
        let other = Job { spec: PackedSpec::from(other), ..job.clone() };
        matches!(leader.dry_run(now, state, &other).decide(), Decision::Start { .. })
    };
    let usable: Vec<&Node> = state.nodes.values().filter(|node| node.is_usable()).collect();
    let any = JobSpec { gpu_classes: Vec::new(), ..(*spec).clone() };
    let others = classes(&any, &usable);
    for class in others.into_iter().filter(|class| !fits::class_will_do(&spec, class)) {
        if starts(&JobSpec { gpu_classes: [class.clone()].into(), ..any.clone() }) {
            return Some(alloc::format!("spec.resources.gpus.model of {class}"));
        }
    }
    let free = |node: &&Node| {
        let free = node.free().filter(|gpu| fits::class_will_do(&spec, &gpu.info.class));
        u32::try_from(free.count()).unwrap_or(u32::MAX)
    };
    let mut free: Vec<u32> = usable.iter().map(free).collect();
    free.sort_unstable_by(|one, other| other.cmp(one));
    let last = usize::try_from(spec.nodes).ok()?.checked_sub(1)?;
    let gpus = GpuCount(*free.get(last)?);
    let is_less = GpuCount::ZERO < gpus && gpus < spec.gpus_per_node;
    let fewer = JobSpec { gpus_per_node: gpus, ..(*spec).clone() };
    (is_less && starts(&fewer)).then(|| alloc::format!("spec.resources.gpus.count of {gpus}"))
}

/// The rule that keeps the job from a place; none if the next plan takes it.
fn look(state: &State, leader: &mut Leader, now: Instant, id: JobId) -> Option<BindingRule> {
    let at = leader.wall();
    let job = state.jobs.get(&id)?;
    let spec = &*job.spec();
    let rests = job.rests(at);
    if rests > Millis::ZERO {
        let constraint = alloc::format!("it rests after its last try, for {} more", span(rests));
        let mut after = state.clone();
        if let Some(job) = after.agreed.jobs.get_mut(&id) {
            job.tries.iter_mut().for_each(|tries| tries.not_before = Timestamp(0));
        }
        return Some(BindingRule::new((constraint, "time".into()), after));
    }
    let mut dry_run = leader.dry_run(now, state, job);
    let closed = match dry_run.decide() {
        Decision::Start { .. } => return of_turn(state, leader, now, job),
        Decision::Wait(WaitReason::OverQuota(limit)) => return Some(of_quota(state, &limit, spec)),
        Decision::Wait(
            WaitReason::NoCapacity { closed, .. } | WaitReason::NoCapacityInReservation { closed },
        ) => closed,
    };
    let no_room = || node_shortage::why(state, at, spec, (job.avoided(), &closed));
    Some(match dry_run.find_blocker(&closed) {
        HomeBlocker::Resources => {
            let mut found = no_room();
            // It waits for GPUs that are being taken back. A job that is ahead may take its nodes
            // sooner.
            if found.reason.1.is_empty() && found.after.is_some() {
                let nodes = nodes_of(state, job);
                let planned = leader.rehearse(now, state);
                let sooner = planned.iter().filter(|it| it.job != id && stands_on(it, &nodes));
                let sooner: Vec<JobId> = sooner.map(|it| it.job).collect();
                if !sooner.is_empty() {
                    found.reason.1 = alloc::format!("the end of {}", names(&sooner));
                    found.after = Some(without(state, &sooner, at));
                }
            }
            found
        }
        HomeBlocker::AvoidedNodes => {
            let mut found = no_room();
            let nodes: Vec<String> = job.avoided().iter().map(ToString::to_string).collect();
            found.reason.0 =
                alloc::format!("its free nodes lack its working directory: {}", list(&nodes));
            found
        }
        HomeBlocker::Proofs(unproven) => of_unproven(state, at, spec, unproven),
        HomeBlocker::ClosedClasses => of_closed(state, leader, job, &closed),
        HomeBlocker::Reserved { time_limit: limit } => of_reserved(state, at, job, limit),
        HomeBlocker::Held { holder: other, time_limit: limit } => {
            // No limit helps if the other one is about to start.
            let starts = |limit: &Millis| {
                let planned = leader.rehearse(now, &limited(state, id, *limit));
                planned.iter().any(|it| it.job == id)
            };
            of_ahead(state, at, job, (other, limit.filter(starts)))
        }
    })
}

/// Where the job could be, whoever is there now.
fn nodes_of<'a>(state: &'a State, job: &Job) -> BTreeSet<&'a NodeId> {
    let able = able(&job.spec(), &told(state), NodeView::Sound).unwrap_or_default();
    able.iter().map(|node| &node.id).collect()
}

fn stands_on(it: &Assignment, nodes: &BTreeSet<&NodeId>) -> bool {
    match &it.place {
        AssignmentPlace::Here(plan) => plan.parts.iter().any(|part| nodes.contains(&part.node)),
        AssignmentPlace::There(_) => false,
    }
}

/// Others have their turn first, and take what is free.
fn of_turn(state: &State, leader: &mut Leader, now: Instant, job: &Job) -> Option<BindingRule> {
    let planned = leader.rehearse(now, state);
    if planned.iter().any(|it| it.job == job.id) {
        return None;
    }
    let nodes = nodes_of(state, job);
    let root = |job: &Job| job.account().line().next();
    let is_in_the_way = |it: &&Assignment| {
        let is_kin = state.jobs.get(&it.job).is_some_and(|other| root(other) == root(job));
        is_kin || stands_on(it, &nodes)
    };
    let others: Vec<JobId> = planned.iter().filter(is_in_the_way).map(|it| it.job).collect();
    if others.is_empty() {
        let constraint = "more jobs wait than one plan looks at, and its turn is yet to come";
        return Some(BindingRule::last((constraint.into(), "time".into())));
    }
    let names = names(&others);
    let has = if others.len() == 1 { "has its turn" } else { "have their turns" };
    let constraint = alloc::format!("{names} {has} before it, and what is free goes there");
    let after = without(state, &others, leader.wall());
    Some(BindingRule::new((constraint, alloc::format!("the end of {names}")), after))
}

fn names(jobs: &[JobId]) -> String {
    list(&jobs.iter().map(ToString::to_string).collect::<Vec<_>>())
}

/// The state once those who wait have had their turns, and have ended.
fn without(state: &State, jobs: &[JobId], at: Timestamp) -> State {
    let mut after = state.clone();
    for id in jobs {
        job::cancel(&mut after, &mut Effects::default(), *id, at);
    }
    after
}

/// The state once the job has that time limit.
fn limited(state: &State, id: JobId, limit: Millis) -> State {
    let mut after = state.clone();
    if let Some(job) = after.agreed.jobs.get_mut(&id) {
        let before = job.queue_key();
        job.spec = job.spec.with_time_limit(limit);
        let key = job.queue_key();
        after.queue.remove(&before);
        after.queue.insert(key, limit);
    }
    after
}

fn of_ahead(
    state: &State,
    at: Timestamp,
    job: &Job,
    (other, limit): (JobId, Option<Millis>),
) -> BindingRule {
    let constraint =
        alloc::format!("its free nodes are kept for {other}, which has its turn first");
    match limit {
        Some(limit) => {
            let change = alloc::format!("{}, or the end of {other}", messages::time_limit(limit));
            BindingRule::new((constraint, change), limited(state, job.id, limit))
        }
        None => {
            let change = alloc::format!("the end of {other}");
            BindingRule::new((constraint, change), without(state, &[other], at))
        }
    }
}

pub(crate) fn said_of_quota(state: &State, bound: &QuotaExceeded, spec: &JobSpec) -> Reason {
    let QueueWhy { constraint, change } = of_bound(state, bound, spec.gpus().0);
    match bound {
        QuotaExceeded::Account { .. } | QuotaExceeded::Closed { .. } => {
            (alloc::format!("quota: {constraint}"), change)
        }
        QuotaExceeded::Array { .. } => (constraint, change),
    }
}

fn of_quota(state: &State, bound: &QuotaExceeded, spec: &JobSpec) -> BindingRule {
    let reason = said_of_quota(state, bound, spec);
    match raised(state, bound, spec.gpus()) {
        Some(after) => BindingRule::new(reason, after),
        None => BindingRule::last(reason),
    }
}

/// The state once the limit allows for so many more.
fn raised(state: &State, bound: &QuotaExceeded, asked: GpuCount) -> Option<State> {
    let QuotaExceeded::Account { account, class, used, .. } = bound else { return None };
    let mut after = state.clone();
    let quota = after.agreed.quotas.get_mut(account)?;
    let limit = quota.limits.iter_mut().find(|limit| limit.class == *class)?;
    limit.max = Some(used.plus(asked));
    Some(after)
}

/// There is room on classes of which the account may hold no more, and none on others.
fn of_closed(state: &State, leader: &mut Leader, job: &Job, closed: &[GpuClass]) -> BindingRule {
    let spec = &*job.spec();
    let of_class =
        |class: &GpuClass| check(state, &Charge::new(job, spec, Some(class.clone()))).err();
    let capacity = leader.capacity(state);
    let has_room = |class: &&GpuClass| {
        capacity.could_hold_on(spec, class) && capacity.free(class) >= spec.gpus()
    };
    let Some(bound) = closed.iter().filter(has_room).find_map(of_class) else {
        let constraint = "quota: its account may hold no more of a class that has room";
        return BindingRule::last((constraint.into(), String::new()));
    };
    let others = capacity.classes().filter(|it| !closed.contains(it));
    let others: Vec<String> = others
        .filter(|class| fits::class_will_do(spec, class))
        .map(|class| match capacity.free(class).0 {
            0 => alloc::format!("no {class} is free"),
            free => alloc::format!("{free} {class} are free, which is no room for it"),
        })
        .collect();
    let mut found = of_quota(state, &bound, spec);
    if !others.is_empty() {
        found.reason.0 += &alloc::format!(", and {}", others.join(", "));
    }
    found
}

fn of_reserved(state: &State, at: Timestamp, job: &Job, limit: Option<Millis>) -> BindingRule {
    let account = job.account();
    let spec = &*job.spec();
    let able = able(spec, &told(state), NodeView::Sound).unwrap_or_default();
    let will_do = |it: &Reservation| able.iter().any(|node| it.nodes.contains(&node.id));
    let barring = state.reservations.iter();
    let barring: Vec<_> =
        barring.filter(|(_, it)| it.bars(&account, spec, at) && will_do(it)).collect();
    let names: Vec<String> =
        barring.iter().map(|(name, it)| alloc::format!("{} ({name})", it.account)).collect();
    let constraint = alloc::format!("its free nodes are reserved for {}", list(&names));
    if let Some(limit) = limit {
        return BindingRule::new(
            (constraint, messages::time_limit(limit)),
            limited(state, job.id, limit),
        );
    }
    let last = barring.iter().map(|(_, it)| it.end).max().unwrap_or(at);
    let left = span(Millis(last.0.saturating_sub(at.0)));
    let mut after = state.clone();
    for over in leader::reservation::over(state, last) {
        apply::reservation::end(&mut after, &mut Effects::default(), &over);
    }
    BindingRule::new((constraint, alloc::format!("the end of the reservation in {left}")), after)
}

/// GPUs are free, and their proofs are not what the job demands.
fn of_unproven(
    state: &State,
    at: Timestamp,
    spec: &JobSpec,
    unproven: UnprovenGpus,
) -> BindingRule {
    let all = told(state);
    if let Err(lack @ UnmetRule::Proof { .. }) = able(spec, &all, NodeView::Whole) {
        return BindingRule::last(messages::lack(&lack, spec));
    }
    let constraint = of_proofs(unproven, spec);
    let Some(need) = &spec.needs.proof else {
        return BindingRule::last((constraint, String::new()));
    };
    let usable: Vec<&Node> = all.into_iter().filter(|node| node.is_usable()).collect();
    let none = BTreeSet::new();
    let Ok(free) = able(spec, &usable, NodeView::After(state, &none)) else {
        // The GPUs that can be burnt in are in use.
        let Some(leases) = blocking_leases::find(state, spec, &usable, &[]) else {
            return BindingRule::last((constraint, "another spec.health".into()));
        };
        let change = blocking_leases::in_words(state, &leases, at);
        return BindingRule::new((constraint, change), blocking_leases::ended(state, &leases, at));
    };
    let tier = if need.tier == BurnInTier::T0 { BurnInTier::T1 } else { need.tier };
    let nodes = free.iter().take(usize::try_from(spec.nodes).unwrap_or(usize::MAX));
    let mut after = state.clone();
    let mut commands = Vec::new();
    for node in nodes {
        commands.push(alloc::format!("`federation node burn-in start {} --tier {tier}`", node.id));
        let Some(node) = after.agreed.nodes.get_mut(&node.id) else { continue };
        for gpu in &mut node.gpus {
            gpu.proven = Some(RecordedProof { tier, passed_at: at, at, number: state.revision });
        }
    }
    let change = alloc::format!("{}, or another spec.health", commands.join(" and "));
    BindingRule::new((constraint, change), after)
}
