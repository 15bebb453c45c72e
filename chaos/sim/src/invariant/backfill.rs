//! A job that starts on nodes held for another job ends before that job's forecast start.
//! Source: Lifka, *The ANL/IBM SP Scheduling System*, 1995: backfill delays no reservation.

use federation_core::{Assignment, AssignmentPlace, Command, Leader, State};
use specs::id::{JobId, NodeId};
use specs::unit::{Millis, Timestamp};

use super::BrokenProperties;
use super::cpu_jobs::yields_to_cpu_jobs;

/// Returns the number of assignments on held nodes, and the violations among them.
pub(crate) fn check(
    leader: &Leader,
    claimants: &[JobId],
    commands: &[Command],
    state: &State,
    at: Timestamp,
) -> (u64, BrokenProperties) {
    let mut beside = 0;
    let mut found = BrokenProperties::new();
    let Some((kept_for, nodes, starts_at)) = leader.kept() else { return (beside, found) };
    let plans = commands.iter().filter_map(|it| {
        if let Command::CommitPlan(plan) = it { Some(&plan.assignments) } else { None }
    });
    let assignments: Vec<&Assignment> = plans.flatten().collect();
    // A job that waits for its inputs has its GPUs in the plan, and may yield them (decision 0092).
    if leader.waits_for_inputs(kept_for) || assignments.iter().any(|it| it.job == kept_for) {
        return (beside, found);
    }
    for it in assignments {
        let AssignmentPlace::Here(plan) = &it.place else { continue };
        // A job that preempted others or recalled guests precedes the job for which nodes are held.
        let goes_first = claimants.contains(&it.job);
        let mut held = plan.parts.iter().filter(|part| nodes.contains(&part.node));
        if goes_first || held.all(|part| is_claimed_to_shrink(leader, state, &part.node)) {
            continue;
        }
        beside += 1;
        let Some(job) = state.jobs.get(&it.job) else { continue };
        let spec = job.spec();
        if spec.is_cpu_only() && !yields_to_cpu_jobs(state, kept_for, plan, nodes) {
            continue;
        }
        let ends_at = Timestamp(at.0 + spec.time_limit.0 + spec.grace.0);
        let in_time = starts_at.is_some_and(|starts_at| ends_at <= starts_at);
        if spec.time_limit == Millis::ZERO || !in_time {
            let detail = format!("{} starts on nodes kept for {kept_for} {starts_at:?}", it.job);
            found.push(("nobody delays a reservation", detail));
        }
    }
    (beside, found)
}

/// True if a preempted job claims the node for its smaller size. That claim precedes the hold.
fn is_claimed_to_shrink(leader: &Leader, state: &State, node: &NodeId) -> bool {
    let claimants = leader.repairing().filter_map(|id| state.jobs.get(&id));
    let elastic = claimants.filter(|job| job.spec.elastic().is_some());
    let mut attempts = elastic.filter_map(|job| job.attempts.last());
    attempts.any(|attempt| attempt.preempted.is_some() && attempt.nodes.contains(node))
}
