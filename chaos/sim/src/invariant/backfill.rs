//! A job that starts on the nodes of a backfill claim has a higher priority, or ends before the
//! owner's forecast start.
//! Source: Lifka, *The ANL/IBM SP Scheduling System*, 1995: backfill delays no reservation.

use federation_core::{Assignment, AssignmentPlace, Claim, ClaimKind, Command, Job, Leader, State};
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
    let plans = commands.iter().filter_map(|it| {
        if let Command::CommitPlan(plan) = it { Some(&plan.assignments) } else { None }
    });
    let assignments: Vec<&Assignment> = plans.flatten().collect();
    // A job that preempted others or recalled guests precedes all backfill claims.
    let mut earlier = claimants.to_vec();
    let mut beside = 0;
    let mut found = BrokenProperties::new();
    let claims = leader.all_claims().filter(|it| it.kind() == ClaimKind::Backfill);
    for claim in claims.filter(|claim| !claim.is_cpu_only) {
        let Claim { job: owner, nodes, ends_at, .. } = claim;
        earlier.push(*owner);
        // A job that waits for its inputs has its GPUs in the plan, and may yield them
        // (`specs/decisions/inputs.md`).
        if leader.waits_for_inputs(*owner) || assignments.iter().any(|it| it.job == *owner) {
            continue;
        }
        for it in assignments.iter().filter(|it| !earlier.contains(&it.job)) {
            let AssignmentPlace::Here(plan) = &it.place else { continue };
            let Some(spec) = state.jobs.get(&it.job).map(Job::spec) else { continue };
            let mut held = plan.parts.iter().filter(|part| nodes.contains(&part.node));
            if spec.priority > claim.priority
                || held.all(|part| is_claimed_to_shrink(leader, state, &part.node))
            {
                continue;
            }
            beside += 1;
            if spec.is_cpu_only() && !yields_to_cpu_jobs(state, *owner, plan, nodes) {
                continue;
            }
            let end = Timestamp(at.0 + spec.time_limit.0 + spec.grace.0);
            if spec.time_limit == Millis::ZERO || ends_at.is_none_or(|needed_at| end > needed_at) {
                let detail = format!("{} starts on nodes kept for {owner} {ends_at:?}", it.job);
                found.push(("nobody delays a reservation", detail));
            }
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
