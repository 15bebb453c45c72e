//! Bills the time for which a job's init containers hold GPUs before its attempt has a lease.

use alloc::vec::Vec;

use specs::id::{LeaseId, NodeRequestId};
use specs::unit::{Millis, Timestamp};
use specs::usage::BilledAttempt;
use specs::version::ClusterVersion;

use super::leases;
use crate::apply::effect::Effects;
use crate::apply::usage::{self, ExtraUsage};
use crate::command::RecordStartup;
use crate::rules::metering::{attempts, prices, tariffs};
use crate::state::State;
use crate::state::metering::Meter;

/// A long startup gets a record this often, so that budgets see it.
const RECORD_INTERVAL: Millis = Millis(900_000);

pub(crate) fn count(state: &mut State, fx: &mut Effects, command: &RecordStartup) {
    let Some(request) = state.agreed.node_requests.get_mut(&command.request) else { return };
    let startup = &mut request.startup.0;
    if startup.held == Millis::ZERO {
        startup.started_at = Timestamp(command.at.0.saturating_sub(command.held.0));
    }
    startup.held = startup.held.max(command.held);
    if startup.held.minus(startup.billed) >= RECORD_INTERVAL {
        bill(state, fx, command.request);
    }
}

pub(crate) fn handle_lease(state: &mut State, fx: &mut Effects, lease: LeaseId) {
    if let Some(request) = state.leases.get(&lease).and_then(|it| state.request_under(it)) {
        bill(state, fx, request);
    }
}

/// Precedes a change of prices, because a startup's price is that at the time of its record.
pub(crate) fn bill_all(state: &mut State, fx: &mut Effects) {
    if state.version < ClusterVersion::BILLING {
        return;
    }
    for id in state.node_requests.keys().copied().collect::<Vec<_>>() {
        bill(state, fx, id);
    }
}

/// Makes records of the time that has none, and counts it for fair share.
pub(crate) fn bill(state: &mut State, fx: &mut Effects, id: NodeRequestId) {
    let request = state.agreed.node_requests.get_mut(&id);
    let Some(request) = request.filter(|it| it.startup.held > it.startup.billed) else { return };
    let span = request.startup.held.minus(request.startup.billed);
    let opened_at = request.startup.started_at.after(request.startup.billed);
    request.startup.0.billed = request.startup.held;
    let request = request.spec.clone();
    let Some(job) = state.jobs.get(&request.attempt.job) else { return };
    let spec = job.spec();
    let tags = attempts::tags(&spec, &job.submitter, job.order);
    let gpu_milli = attempts::gpu_milli(&spec);
    let cpu_milli = u64::from(request.shape.cpu_milli) * u64::from(request.shape.nodes);
    let milli = if request.class.is_some() { gpu_milli } else { cpu_milli };
    let extra = ExtraUsage { class: request.class.as_ref(), milli, span };
    usage::record_extra(state, &tags.account, &extra, opened_at.after(span));
    let Some(class) = request.class else { return };
    let attempt = BilledAttempt {
        price: tariffs::price(state, &request.attempt.home, &class),
        host: request.attempt.home.clone(),
        home: request.attempt.home,
        job: request.attempt.job,
        epoch: request.attempt.epoch,
        class,
        gpu_milli,
    };
    let mut meter = Meter {
        tags: prices::with_price(state, &attempt, tags),
        attempt,
        opened_at,
        is_inherited: false,
        is_signed: false,
        parts: Vec::new(),
        days: Vec::new(),
        held: Some(Millis::ZERO),
        lost_since: None,
    };
    meter.hold(span);
    leases::emit(state, fx, &meter, false);
}
