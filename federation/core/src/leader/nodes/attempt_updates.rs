//! Compares the attempts in a node's report with the leases in the state.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use federation_state::state::{Lease, State};
use specs::id::LeaseId;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptPhase, AttemptReport, Ending, NodeReport, Outcome};

/// The starts and ends of attempts that the log does not have yet. `is_current` means that the
/// report lists every attempt that its incarnation has.
pub(super) fn of(state: &State, report: &NodeReport, is_current: bool) -> Vec<AttemptReport> {
    let unrecorded = report.attempts.iter().filter(|it| is_unrecorded(state, report, it));
    let mut updates: Vec<AttemptReport> = unrecorded.cloned().collect();
    for outcome in updates.iter_mut().filter_map(|attempt| attempt.outcome.as_mut()) {
        outcome.cut_to(state.version);
    }
    // If the agent does not list an attempt, it never had it, or its end was recorded before.
    let listed: BTreeSet<LeaseId> = report.attempts.iter().map(|attempt| attempt.lease).collect();
    for lease in state.lapsed_of(&report.node).filter(|lease| may_know_end(report, lease)) {
        let part = lease.part(&report.node);
        let is_earlier = part.is_some_and(|part| part.incarnation < report.incarnation);
        if (is_current || is_earlier) && !listed.contains(&lease.id) {
            updates.push(AttemptReport {
                lease: lease.id,
                phase: AttemptPhase::Ended,
                outcome: Some(Outcome::of(Ending::Lost, "its node has no record of it")),
                started_at: Timestamp(0),
                ended_at: Timestamp(0),
            });
        }
    }
    updates
}

fn is_unrecorded(state: &State, report: &NodeReport, attempt: &AttemptReport) -> bool {
    if state.lapsed.get(&attempt.lease).is_some_and(|lease| may_know_end(report, lease)) {
        return attempt.phase == AttemptPhase::Ended;
    }
    let lease = state.leases.get(&attempt.lease);
    let Some(part) = lease.and_then(|lease| lease.part(&report.node)) else { return false };
    let has_started = attempt.phase == AttemptPhase::Running
        && part.phase == AttemptPhase::Starting
        && part.incarnation == report.incarnation;
    if part.outcome.is_none() && (attempt.phase == AttemptPhase::Ended || has_started) {
        return true;
    }
    part.is_lost() && attempt.outcome.as_ref().is_some_and(|it| is_caused_by_job(state, it))
}

/// True if the reporting incarnation may know how its part of the lapsed lease ended.
fn may_know_end(report: &NodeReport, lease: &Lease) -> bool {
    let part = lease.part(&report.node);
    part.is_some_and(|part| part.is_lost() && part.incarnation <= report.incarnation)
}

/// True if the job itself ended the attempt. Only causes that the site's version knows count.
pub(crate) fn is_caused_by_job(state: &State, outcome: &Outcome) -> bool {
    outcome.ending == Ending::Exited
        || (state.version >= ClusterVersion::ENDINGS && outcome.is_own())
}
