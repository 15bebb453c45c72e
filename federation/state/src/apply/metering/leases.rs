//! At the host: meters each lease with GPUs, and makes a record of each complete day.

use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::id::{LeaseId, Revision};
use specs::unit::{Millis, Timestamp};
use specs::usage::{
    BilledAttempt, Consumption, RecordStatus, TaggedRecord, TimeSpan, UsageRecord, UsageTags,
};
use specs::version::ClusterVersion;
use specs::wire::agent::Outcome;
use specs::wire::peer::LoanBody;

use super::{batches, journal};
use crate::apply::effect::Effects;
use crate::command::RecordParts;
use crate::rules::metering::{attempts, closes, prices, tariffs};
use crate::rules::{goodput, held_gpus};
use crate::state::metering::{Meter, MeteredDay, MeteredPart};
use crate::state::{AllocationMeter, Job, Lease, State};

/// The submitter of a guest that was admitted before the upgrade.
const UNKNOWN_USER: &str = "unknown";

/// Begins to meter a lease. A new guest comes with its `loan`.
pub(crate) fn open(state: &mut State, id: LeaseId, loan: Option<&LoanBody>, at: Timestamp) {
    // An older home would dispute the time after the loan's end.
    let is_accepted = loan.and_then(|loan| loan.billing).is_none_or(|it| it.counts_allocation);
    let held = if is_accepted { open_allocation(state, id) } else { None };
    if let Some(meter) = new_meter(state, id, loan, at) {
        state.agreed.meters.insert(id, Meter { held, ..meter });
    }
}

/// Returns the first count, if the lease has temporary nodes.
fn open_allocation(state: &mut State, id: LeaseId) -> Option<Millis> {
    let lease =
        state.leases.get(&id).filter(|_| state.version >= ClusterVersion::SHARED_ENGINES)?;
    let request = state.request_under(lease)?;
    let account =
        state.jobs.get(&lease.job).filter(|_| state.is_own(&lease.home)).map(Job::account);
    let meter = AllocationMeter { lease: id, account, held: Millis::ZERO, ran: Millis::ZERO };
    Some(state.agreed.node_requests.get_mut(&request)?.meter.insert(meter).held)
}

pub(super) fn new_meter(
    state: &State,
    id: LeaseId,
    loan: Option<&LoanBody>,
    at: Timestamp,
) -> Option<Meter> {
    let lease = state.leases.get(&id).filter(|_| state.version >= ClusterVersion::USAGE)?;
    let host = state.own()?;
    let billing = loan.and_then(|loan| loan.billing);
    let class = match loan.filter(|_| billing.is_some()) {
        Some(loan) => &loan.slots.first()?.class,
        None => {
            let part = lease.parts.first()?;
            let mut gpus = state.nodes.get(&part.node)?.gpus.iter();
            &gpus.find(|gpu| part.gpus.contains(&gpu.info.index))?.info.class
        }
    };
    let tags = match state.jobs.get(&lease.job).filter(|_| lease.home == *host) {
        Some(job) => attempts::tags(&lease.spec, &job.submitter, job.order),
        None => guest_tags(lease, loan),
    };
    let parts: Vec<MeteredPart> = held_gpus::unused_milli(state, lease)
        .into_iter()
        .map(|unused_milli| MeteredPart { unused_milli, ..MeteredPart::default() })
        .collect();
    let unused_milli: u64 = parts.iter().map(|part| part.unused_milli).sum();
    let attempt = BilledAttempt {
        home: lease.home.clone(),
        host: host.clone(),
        job: lease.job,
        epoch: lease.epoch,
        class: class.clone(),
        gpu_milli: attempts::gpu_milli(&lease.spec) + unused_milli,
        price: billing.map_or_else(|| tariffs::price(state, host, class), |it| it.price),
    };
    let tags = prices::with_price(state, &attempt, tags);
    // The elements of an array share their tags.
    let previous = state.meters.last().map(|(_, meter)| &meter.tags);
    let tags = previous.filter(|previous| **previous == tags).cloned().unwrap_or(tags);
    Some(Meter {
        attempt,
        tags,
        // The clock may have been set back into a closed month.
        opened_at: at.max(closes::closed_until(state, &lease.home)),
        is_inherited: false,
        is_signed: billing.is_some(),
        parts,
        days: Vec::new(),
        held: None,
        lost_since: None,
    })
}

fn guest_tags(lease: &Lease, loan: Option<&LoanBody>) -> Arc<UsageTags> {
    let submitter = loan.map_or(UNKNOWN_USER, |it| &it.submitter);
    let mut tags = attempts::tags(&lease.spec, submitter, Revision(0));
    let changed = Arc::make_mut(&mut tags);
    changed.alias = loan.and_then(|loan| loan.alias);
    changed.withhold_names();
    tags
}

/// Counts a node's readings. Those of a part that has ended or was given up change nothing.
pub(crate) fn count(state: &mut State, fx: &mut Effects, command: &RecordParts) {
    for reading in &command.readings {
        let Some(lease) = state.agreed.leases.get(&reading.lease) else { continue };
        let rank =
            lease.parts.iter().position(|it| it.node == command.node && it.outcome.is_none());
        let Some(rank) = rank else { continue };
        let Some(meter) = state.agreed.meters.get_mut(&reading.lease) else { continue };
        meter.count(rank, reading, command.at);
        let complete = complete_days(meter, lease);
        emit_days(state, fx, reading.lease, complete);
    }
}

/// Makes the records of the meter's first days.
pub(super) fn emit_days(state: &mut State, fx: &mut Effects, lease: LeaseId, count: usize) {
    let Some(meter) = state.agreed.meters.get_mut(&lease).filter(|_| count > 0) else { return };
    let days = meter.days.drain(..count).collect();
    let closed = Meter { days, ..meter.clone() };
    emit(state, fx, &closed, false);
}

/// The number of leading days to which no node can add. The newest day is never among them, so an
/// attempt's end always has a record.
fn complete_days(meter: &Meter, lease: &Lease) -> usize {
    let Some((_, earlier @ [_, ..])) = meter.days.split_last() else { return 0 };
    let running = meter.parts.iter().zip(&lease.parts).filter(|(_, part)| part.outcome.is_none());
    let counted_until = running.map(|(part, _)| part.counted_until()).min().flatten();
    earlier.partition_point(|day| Some(TimeSpan::day_of(day.period.start).end) <= counted_until)
}

/// Marks the unsaved work of an ended lease, if a fault of this site has ended it.
pub(crate) fn mark_loss(state: &mut State, lease: &Lease, outcome: &Outcome) {
    if let Some(since) = goodput::lost_to_site_since(state, lease, outcome)
        && let Some(meter) = state.agreed.meters.get_mut(&lease.id)
    {
        meter.lost_since = Some(since.max(meter.opened_at));
    }
}

/// Makes the remaining records of a lease that has ended. One that never started has none. The
/// meter of an allocation continues.
pub(crate) fn close(state: &mut State, fx: &mut Effects, lease: &Lease) {
    if state.meters.get(&lease.id).is_some_and(|meter| meter.held.is_some()) {
        return;
    }
    let Some(meter) = state.agreed.meters.take(&lease.id) else { return };
    if lease.started_at().is_some() {
        emit_last(state, fx, meter);
    }
}

pub(super) fn emit_last(state: &mut State, fx: &mut Effects, mut meter: Meter) {
    if meter.days.is_empty() {
        let period = TimeSpan::starting(meter.opened_at, Millis(1));
        meter.days.push(MeteredDay { period, consumption: Consumption::default() });
    }
    emit(state, fx, &meter, true);
}

pub(super) fn emit(state: &mut State, fx: &mut Effects, meter: &Meter, has_ended: bool) {
    for (count, day) in (1..).zip(&meter.days) {
        let is_last = has_ended && count == meter.days.len();
        let lost_since = meter.lost_since.filter(|_| is_last);
        let record = UsageRecord {
            is_last,
            lost_micros: lost_since.map_or(0, |since| meter.micros_since(since)),
            ..tariffs::record_of(state, &meter.attempt, *day, meter.efficiency())
        };
        let record = TaggedRecord {
            record,
            tags: Some(meter.tags.clone()),
            status: RecordStatus::Provisional,
        };
        if meter.is_signed {
            batches::enqueue(state, record);
        } else {
            journal::append_unsigned(state, fx, record);
        }
    }
}
