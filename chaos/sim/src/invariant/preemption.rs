//! A running job is preempted only by a job of higher priority, or by one of equal priority whose
//! account is owed GPUs that the victim's account has borrowed. No job is preempted more often than
//! the limit, loses a retry, or ends as lost by preemption. A stop frees nothing by itself, and the
//! nodes that it frees later are held for the preemptor. Source: `specs/decisions/queueing.md`.
//! A gang that is being repaired may also preempt its equals (`specs/manual/use/training.md`).

use federation_core::{
    AssignmentPlace, Command, Job, JobPhase, Leader, PREEMPTIONS_MAX, PreemptJobs, SPARED_FOR,
    State,
};
use specs::id::{AccountId, GpuClass, JobId, NodeId};
use specs::job::{JobClass, JobSpec};
use specs::unit::GpuCount;
use specs::version::ClusterVersion;
use specs::wire::agent::Outcome;
use specs::wire::client::JobState;

use super::{BrokenProperties, cpu_jobs, s6_quota};
use crate::workload::accounts;
use crate::world::World;
use crate::world::coverage::Mark;

const RULE: &str = "preemption: only for one that goes first";
const BOUND: &str = "preemption: bounded, and costs no retry";
const KEPT: &str = "preemption: what is freed is kept for whom it is freed";

/// Held nodes, by the job for which they are held.
pub(crate) type Claims = Vec<(JobId, Vec<NodeId>)>;

pub(crate) fn claims(leader: &Leader) -> Claims {
    leader.claims().map(|(job, nodes)| (job, nodes.to_vec())).collect()
}

/// Checks one poll of a leader, given its claims before and after.
pub(crate) fn on_poll(
    state: &State,
    before: &Claims,
    after: &Claims,
    repairing: &[JobId],
    commands: &[Command],
) -> BrokenProperties {
    let plans = commands.iter().filter_map(|it| {
        if let Command::CommitPlan(plan) = it { Some(&plan.assignments) } else { None }
    });
    let mut found = BrokenProperties::new();
    for it in plans.flatten().filter(|it| before.iter().all(|(job, _)| *job != it.job)) {
        let AssignmentPlace::Here(plan) = &it.place else { continue };
        // A gang returns to its own nodes.
        if repairing.contains(&it.job) {
            continue;
        }
        let has_gpus = !is_cpu_only(state, it.job);
        // A claim that is gone afterwards may have been dropped before the plan.
        for (job, nodes) in before.iter().filter(|claim| after.contains(claim)) {
            if !has_gpus && !cpu_jobs::yields_to_cpu_jobs(state, *job, plan, nodes) {
                continue;
            }
            // A job without GPUs keeps its nodes only from others of its kind.
            if has_gpus && is_cpu_only(state, *job) {
                continue;
            }
            if plan.parts.iter().any(|part| nodes.contains(&part.node)) {
                found.push((KEPT, format!("{} starts on nodes kept for {job}", it.job)));
            }
        }
    }
    found
}

fn is_cpu_only(state: &State, job: JobId) -> bool {
    state.jobs.get(&job).is_some_and(|job| job.spec.is_cpu_only())
}

pub(crate) fn on_commit(
    world: &mut World,
    command: &Command,
    before: &State,
    after: &State,
) -> BrokenProperties {
    let mut found = keeps_retries(before, after);
    if let Command::PreemptJobs(it) = command {
        let stopped = stopped(before, after);
        if stopped.is_empty() {
            world.coverage.mark(Mark::StalePreemptions);
        } else {
            world.coverage.add(Mark::JobsPreempted, stopped.len() as u64);
            found.extend(is_allowed(world, it, before, &stopped));
        }
        let are_named = stopped.iter().all(|id| it.victims.iter().any(|key| key.job == *id));
        if (!stopped.is_empty() && stopped.len() != it.victims.len()) || !are_named {
            found.push((RULE, format!("{stopped:?} are stopped of {:?}", it.victims)));
        }
        if before.nodes != after.nodes {
            found.push((RULE, "a stop has freed something".into()));
        }
    }
    found
}

fn is_stopping(state: &State, job: &Job) -> bool {
    let JobPhase::Leased(leased) = &job.phase else { return false };
    state.leases.get(&leased.lease).is_some_and(|lease| lease.stop.is_some())
}

/// The jobs whose stop was decided between the two states.
fn stopped(before: &State, after: &State) -> Vec<JobId> {
    let stopped = after.jobs.values().filter(|job| {
        is_stopping(after, job)
            && before.jobs.get(&job.id).is_some_and(|job| !is_stopping(before, job))
    });
    stopped.map(|job| job.id).collect()
}

fn is_preemptible(spec: &JobSpec) -> bool {
    match (spec.preemptible, spec.class) {
        (Some(description), _) => description,
        (None, JobClass::Training | JobClass::Simulation) => true,
        (None, JobClass::Service | JobClass::Interactive) => false,
    }
}

fn is_allowed(
    world: &mut World,
    it: &PreemptJobs,
    before: &State,
    stopped: &[JobId],
) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let Some(job) = before.jobs.get(&it.job).filter(|job| job.is_queued() && !job.cancel) else {
        return vec![(RULE, format!("{} does not wait", it.job))];
    };
    let spec = job.spec();
    let mut lost = under_way(before, &it.class);
    for victim in it.victims.iter().filter_map(|key| before.jobs.get(&key.job)) {
        let theirs = victim.spec();
        if !stopped.contains(&victim.id) || !is_preemptible(&theirs) {
            found.push((RULE, format!("{} may not be stopped", victim.id)));
        }
        let started = victim.attempts.last().map_or(it.at, |attempt| attempt.started_at);
        let ran = it.at.0.saturating_sub(started.0);
        if victim.preemptions >= PREEMPTIONS_MAX && ran < SPARED_FOR.0 {
            let detail = format!("{} was stopped {} times", victim.id, victim.preemptions);
            found.push((BOUND, detail));
        }
        lost.push((accounts::of(&theirs), lost_gpus(&theirs, spec.nodes)));
        // `yielding` checks displacements.
        if theirs.resume.is_some() && super::yielding::are_in_one_group(&spec, &theirs) {
            continue;
        }
        if victim.preemptions + 1 == PREEMPTIONS_MAX {
            world.coverage.mark(Mark::PreemptedForGood);
        }
        let is_reclaimed = theirs.priority == spec.priority
            && is_due(before, &spec, &it.class, &theirs)
            && is_borrowed(before, &spec, &it.class, &theirs, &lost);
        world.coverage.add(Mark::Reclaims, u64::from(is_reclaimed));
        let is_replacement = theirs.priority == spec.priority
            && is_repair(before, job)
            && is_borrowed(before, &spec, &it.class, &theirs, &lost);
        if theirs.priority >= spec.priority && !is_reclaimed && !is_replacement {
            let high = theirs.priority;
            let low = spec.priority;
            let detail = format!("{} at {high} is stopped for {} at {low}", victim.id, job.id);
            found.push((RULE, detail));
        }
    }
    found
}

/// The GPUs that a victim loses to a job with that many nodes.
fn lost_gpus(victim: &JobSpec, nodes: u32) -> GpuCount {
    let remaining = victim.nodes.saturating_sub(nodes);
    let kept = victim.elastic.and_then(|sizes| sizes.largest_within(remaining)).unwrap_or(0);
    victim.with_nodes(victim.nodes - kept).gpus()
}

/// True if the job is a gang that may preempt its equals.
pub(super) fn is_repair(state: &State, job: &Job) -> bool {
    state.repairs_preempt_equal_priority
        && state.repairs.contains(&job.id)
        && job.attempts.last().is_some_and(|attempt| attempt.nodes.len() > 1)
}

/// The GPUs of the class that accounts lose through stops already in progress. A site of an earlier
/// version checks each command in isolation.
fn under_way(state: &State, class: &GpuClass) -> Vec<(AccountId, GpuCount)> {
    if state.version < ClusterVersion::SITES {
        return Vec::new();
    }
    let stopping = state.jobs.values().filter(|job| is_stopping(state, job));
    let of_class = stopping.filter(
        |job| matches!(&job.phase, JobPhase::Leased(leased) if leased.class.as_ref() == Some(class)),
    );
    of_class.map(|job| (accounts::of(&job.spec()), job.spec().gpus())).collect()
}

/// Whether `is_under(guaranteed, held)` holds for any guarantee of `owner` that covers the class.
/// `held` is the usage of `account`, which is `owner` or below it. None without such a guarantee.
fn is_under_guarantee(
    state: &State,
    owner: &AccountId,
    account: &AccountId,
    class: &GpuClass,
    is_under: impl Fn(GpuCount, GpuCount) -> bool,
) -> Option<bool> {
    let held = s6_quota::count_for_guarantees(state);
    let limits = state.quotas.get(owner)?.limits.iter();
    limits
        .filter(|it| it.guaranteed.0 > 0 && it.class.as_ref().is_none_or(|of| of == class))
        .map(|limit| {
            let held = held.get(&(account.clone(), limit.class.clone()));
            is_under(limit.guaranteed, held.copied().unwrap_or_default())
        })
        .reduce(|one, other| one || other)
}

fn is_above(account: &AccountId, spec: &JobSpec) -> bool {
    accounts::of(spec).line().any(|it| it == *account)
}

/// True if the account is owed GPUs under its own guarantee and under those of all its ancestors.
/// None if it has no guarantee.
fn is_short(
    state: &State,
    account: &AccountId,
    class: &GpuClass,
    is_under: impl Fn(GpuCount, GpuCount) -> bool,
) -> Option<bool> {
    let own = is_under_guarantee(state, account, account, class, &is_under)?;
    if !own || state.version < ClusterVersion::ENDINGS {
        return Some(own);
    }
    let mut line = account.line();
    Some(
        line.all(|owner| {
            is_under_guarantee(state, &owner, account, class, &is_under).unwrap_or(true)
        }),
    )
}

/// True if the job's account, or an ancestor, would stay within its guarantee. From version
/// `ENDINGS` on, the topmost account with a guarantee decides.
fn is_due(state: &State, spec: &JobSpec, class: &GpuClass, theirs: &JobSpec) -> bool {
    let account = accounts::of(spec);
    let own = account.line().filter(|account| !is_above(account, theirs));
    let mut due = own.filter_map(|account| {
        is_short(state, &account, class, |guaranteed, held| held.plus(spec.gpus()) <= guaranteed)
    });
    if state.version < ClusterVersion::ENDINGS {
        return due.any(|is_due| is_due);
    }
    due.next().unwrap_or(false)
}

/// True if the GPUs lost so far take none of the victim's accounts below its guarantee.
fn is_borrowed(
    state: &State,
    spec: &JobSpec,
    class: &GpuClass,
    theirs: &JobSpec,
    lost: &[(AccountId, GpuCount)],
) -> bool {
    let account = accounts::of(theirs);
    let mut line = account.line().filter(|account| !is_above(account, spec));
    line.all(|account| {
        let below = lost.iter().filter(|(it, _)| it.line().any(|above| above == account));
        let lost = below.fold(GpuCount::ZERO, |sum, (_, gpus)| sum.plus(*gpus));
        !is_short(state, &account, class, |guaranteed, held| held < guaranteed.plus(lost))
            .unwrap_or(false)
    })
}

/// A preempted job is queued again with its retries intact, unless it is cancelled or had finished.
fn keeps_retries(before: &State, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for job in before.jobs.values().filter(|job| job.preemptions > 0 && is_stopping(before, job)) {
        let attempt = job.attempts.last().and_then(|attempt| attempt.preempted.as_ref());
        let Some(now) = after.jobs.get(&job.id).filter(|_| attempt.is_some()) else { continue };
        // A task that failed before it received the stop counts against the job.
        let has_failed = now
            .attempts
            .iter()
            .any(|it| it.epoch == job.epoch && it.outcome.as_ref().is_some_and(Outcome::is_own));
        if now.losses > job.losses && !has_failed {
            found.push((BOUND, format!("{} has lost a try", job.id)));
        }
        if let JobPhase::Ended(ended) = &now.phase {
            match ended.state {
                JobState::Finished | JobState::Cancelled => {}
                JobState::Lost
                | JobState::Refused
                | JobState::Queued
                | JobState::Starting
                | JobState::Running
                | JobState::Stopping => {
                    found.push((BOUND, format!("{} ended as {}", job.id, ended.state)));
                }
            }
        }
    }
    found
}
