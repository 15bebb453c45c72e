//! The records of usage that is not final yet.

use alloc::sync::Arc;

use specs::usage::{BilledAttempt, RecordStatus, TaggedRecord, UsageRecord, UsageTags};

use crate::leader::clock::LeaderClock;
use crate::leader::nodes::Nodes;
use crate::leader::peers::Peers;
use crate::rules::metering::tariffs::record_of;
use crate::state::State;

pub(crate) struct ProvisionalUsage<'a> {
    pub clock: LeaderClock,
    pub state: &'a State,
    pub nodes: &'a Nodes,
    pub peers: &'a Peers,
}

impl ProvisionalUsage<'_> {
    /// Visits all that the journal lacks of the selected attempts.
    pub(crate) fn visit(
        &self,
        selects: impl Fn(&BilledAttempt, &UsageTags) -> bool,
        mut visit: impl FnMut(TaggedRecord),
    ) {
        let Self { clock, state, nodes, peers } = *self;
        for (lease, meter) in state.meters.iter().filter(|(_, it)| selects(&it.attempt, &it.tags)) {
            let meter = nodes.readings().current(clock, state, *lease, meter);
            for day in &meter.days {
                visit(tagged(
                    record_of(state, &meter.attempt, *day, meter.efficiency()),
                    &meter.tags,
                ));
            }
        }
        for loan in state.unbilled.values().filter(|it| selects(&it.attempt, &it.tags)) {
            let reported = peers.guest_usage(&loan.attempt);
            let efficiency = reported.map(|it| it.efficiency).unwrap_or_default();
            for day in
                loan.estimate(clock.at, reported.map(|it| it.consumption).unwrap_or_default())
            {
                visit(tagged(record_of(state, &loan.attempt, day, efficiency), &loan.tags));
            }
        }
        for queued in state.outbox.values() {
            if queued.tags.as_ref().is_some_and(|tags| selects(&queued.record.attempt, tags)) {
                visit(queued.clone());
            }
        }
    }
}

fn tagged(record: UsageRecord, tags: &Arc<UsageTags>) -> TaggedRecord {
    TaggedRecord { record, tags: Some(tags.clone()), status: RecordStatus::Provisional }
}
