//! Finds attempts that make no progress.
//!
//! Each report proves a period without progress on one node. An attempt was silent where the periods
//! of all its nodes overlap. A missing report extends no period, so a silent agent is no stall.
//! Agents measure the periods, so a new leader continues the count.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use federation_state::command::StopStalledLease;
use federation_state::state::{Lease, State};
use specs::id::LeaseId;
use specs::unit::{Instant, Millis};
use specs::wire::agent::NodeReport;

use super::tracked_node::TrackedNodes;

#[derive(Debug, Clone, Default)]
pub(super) struct Stalls {
    /// The leases with `spec.progress` that were in a report since the last poll.
    reported: BTreeSet<LeaseId>,
    partly_ended: BTreeMap<LeaseId, EndedParts>,
}

specs::collections!(Stalls: reported, partly_ended);

/// The end of a part counts as progress: its node may have been the only one with output.
#[derive(Debug, Clone, Copy)]
struct EndedParts {
    count: usize,
    seen_at: Instant,
}

/// The latest period without progress on any node.
#[derive(Debug, Clone, Copy)]
pub(super) struct AttemptSilence {
    pub(super) span: Millis,
    follows_progress: bool,
}

impl Stalls {
    pub(super) fn handle_report(&mut self, state: &State, report: &NodeReport) {
        let leases = report.activity.iter().filter_map(|it| state.leases.get(&it.lease));
        self.reported.extend(leases.filter(|it| it.spec.progress.is_some()).map(|it| it.id));
    }

    pub(super) fn poll(
        &mut self,
        now: Instant,
        state: &State,
        tracked: &TrackedNodes,
    ) -> Vec<StopStalledLease> {
        self.partly_ended.retain(|lease, _| state.leases.contains(lease));
        let mut stalled = Vec::new();
        for id in core::mem::take(&mut self.reported) {
            let Some(lease) = state.leases.get(&id).filter(|it| it.stop.is_none()) else {
                continue;
            };
            let Some(policy) = lease.spec.progress else { continue };
            let count = lease.parts.iter().filter(|part| part.outcome.is_some()).count();
            if count > self.partly_ended.get(&id).map_or(0, |ended| ended.count) {
                self.partly_ended.insert(id, EndedParts { count, seen_at: now });
            }
            let Some(silence) = self.silence(now, tracked, lease) else { continue };
            let limit = if silence.follows_progress { policy.within } else { policy.start_within };
            if silence.span >= limit {
                stalled.push(StopStalledLease { lease: id, limit });
            }
        }
        stalled
    }

    /// None unless every node that has not ended its part reports running tasks.
    pub(super) fn silence(
        &self,
        now: Instant,
        tracked: &TrackedNodes,
        lease: &Lease,
    ) -> Option<AttemptSilence> {
        let mut oldest_report = Millis::ZERO;
        let mut start = None;
        let mut output = None;
        let mut touch = None;
        let mut checkpoint = None;
        for part in lease.parts.iter().filter(|part| part.outcome.is_none()) {
            let node = tracked.get(&part.node)?;
            let activity = node.activity.iter().find(|it| it.lease == lease.id)?;
            let report_age = now.since(node.activity_at);
            oldest_report = oldest_report.max(report_age);
            keep_latest(&mut start, Some(activity.since_start), report_age);
            keep_latest(&mut output, activity.since_output, report_age);
            keep_latest(&mut touch, activity.since_touch, report_age);
            keep_latest(&mut checkpoint, activity.since_checkpoint, report_age);
        }
        output.take_if(|_| lease.spec.progress.is_some_and(|policy| policy.ignores_output));
        let part_end = self.partly_ended.get(&lease.id).map(|ended| now.since(ended.seen_at));
        let progress = [touch.or(output), checkpoint, part_end].into_iter().flatten().min();
        let age = progress.into_iter().chain(start).min()?;
        Some(AttemptSilence {
            span: age.minus(oldest_report),
            follows_progress: progress.is_some(),
        })
    }
}

/// Lowers `latest` to the current age of a reported event.
fn keep_latest(latest: &mut Option<Millis>, reported: Option<Millis>, report_age: Millis) {
    let Some(age) = reported.map(|age| age.plus(report_age)) else { return };
    *latest = Some(latest.map_or(age, |latest| latest.min(age)));
}
