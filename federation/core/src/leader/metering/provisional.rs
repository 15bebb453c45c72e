//! The records of usage that is not final yet.

use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::rules::metering::tariffs::record_of;
use federation_state::state::State;
use federation_state::state::metering::{MeteredDay, UnbilledLoan};
use specs::id::SiteId;
use specs::unit::Millis;
use specs::usage::{
    BilledAttempt, Consumption, Efficiency, RecordStatus, TaggedRecord, TimeSpan, UsageRecord,
    UsageTags,
};

use crate::leader::clock::LeaderClock;
use crate::leader::nodes::Nodes;
use crate::leader::peers::Peers;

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
        for mut meter in state.reservation_meters.values().cloned() {
            meter.advance(clock.at);
            for unused in meter.classes.iter().filter(|it| selects(&it.terms, &it.tags)) {
                unused.days.iter().for_each(|day| visit(unused.record(state, *day)));
            }
        }
        for queued in state.outbox.values().chain(state.restored_usage.values()) {
            if queued.tags.as_ref().is_some_and(|tags| selects(&queued.record.attempt, tags)) {
                visit(TaggedRecord { status: RecordStatus::Provisional, ..queued.clone() });
            }
        }
    }

    /// The attempts with a peer that lack their last signed record. As a host, this site states
    /// their terms and their start. As a home, it states how long they ran.
    pub(crate) fn unsettled(&self, peer: &SiteId) -> Vec<TaggedRecord> {
        let Self { clock, state, peers, .. } = *self;
        let mut records = Vec::new();
        let restored = state.restored_meters.values().filter(|it| it.billed_until < clock.at);
        let meters = state.meters.values().chain(restored.map(|it| &it.meter));
        for meter in meters.filter(|it| it.is_signed && it.attempt.home == *peer) {
            let period = TimeSpan::starting(meter.opened_at, Millis::ZERO);
            let day = MeteredDay { period, consumption: Consumption::default() };
            records.push(tagged(
                record_of(state, &meter.attempt, day, Efficiency::default()),
                &meter.tags,
            ));
        }
        let queued = state.outbox.values().chain(state.restored_usage.values());
        let signed = queued.filter(|it| it.status == RecordStatus::Provisional);
        records.extend(signed.filter(|it| it.record.attempt.home == *peer).cloned());
        // A batch that this site lacks may bill its loans.
        if state.batch_gaps.contains(peer) {
            return records;
        }
        for loan in state.unbilled.values().filter(|it| it.is_signed && it.attempt.host == *peer) {
            // A loan may stay open for the whole outage, long after its attempt has ended.
            let Some(until) = peers.seen_running(&loan.attempt).or(loan.ended_at) else { continue };
            let seen = UnbilledLoan { ended_at: Some(until), ..loan.clone() };
            for day in seen.estimate(until, Consumption::default()) {
                records.push(tagged(
                    record_of(state, &loan.attempt, day, Efficiency::default()),
                    &loan.tags,
                ));
            }
        }
        records.iter_mut().for_each(TaggedRecord::remove_tenant_terms);
        records
    }

    /// A copy of the state in which all attempts are counted until now.
    pub(crate) fn counted_state(&self) -> State {
        let Self { clock, state, nodes, .. } = *self;
        let mut counted = state.clone();
        for (id, meter) in state.meters.iter() {
            counted.agreed.meters.insert(*id, nodes.readings().reported(clock, state, *id, meter));
        }
        for (key, loan) in state.unbilled.iter().filter(|(_, loan)| loan.ran.end > clock.at) {
            let ran = TimeSpan { end: clock.at, ..loan.ran };
            counted.agreed.unbilled.insert(key.clone(), UnbilledLoan { ran, ..loan.clone() });
        }
        for (key, meter) in state.reservation_meters.iter() {
            let mut meter = meter.clone();
            meter.advance(clock.at);
            counted.agreed.reservation_meters.insert(key.clone(), meter);
        }
        counted
    }
}

fn tagged(record: UsageRecord, tags: &Arc<UsageTags>) -> TaggedRecord {
    TaggedRecord { record, tags: Some(tags.clone()), status: RecordStatus::Provisional }
}
