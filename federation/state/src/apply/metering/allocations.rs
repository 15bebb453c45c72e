//! Bills an attempt on temporary nodes for the time that it holds them. Their agents run as the
//! tenant, so no report of theirs shortens that time.

use specs::id::NodeRequestId;
use specs::unit::Timestamp;

use super::leases;
use crate::apply::attempt_end::AttemptEnd;
use crate::apply::effect::Effects;
use crate::apply::usage::{self, ExtraUsage};
use crate::command::{CountAllocations, Reply};
use crate::state::{AllocationMeter, Lease, State};

pub(crate) fn count(state: &mut State, fx: &mut Effects, command: &CountAllocations) -> Reply {
    for time in &command.times {
        let Some(allocation) = meter_mut(state, time.request) else { continue };
        allocation.held = allocation.held.max(time.held);
        let lease = allocation.lease;
        if let Some(meter) = state.agreed.meters.get_mut(&lease) {
            meter.hold(time.held);
            let complete = meter.held.map_or(0, |_| meter.days.len().saturating_sub(1));
            leases::emit_days(state, fx, lease, complete);
        }
        if time.is_final && !state.leases.contains(&lease) {
            close(state, fx, time.request, command.at);
        }
    }
    Reply::Done
}

/// Notes how much of the time counts for fair share with the attempt's end.
pub(crate) fn handle_end(state: &mut State, lease: &Lease, end: &AttemptEnd, at: Timestamp) {
    let Some(request) = state.request_under(lease) else { return };
    let Some(job) = state.jobs.get(&end.job) else { return };
    let ran = usage::ran(end, job.submitted_at, at);
    if let Some(allocation) = meter_mut(state, request) {
        allocation.ran = ran;
    }
}

/// Makes the last record, and counts the remaining time for fair share.
pub(crate) fn close(state: &mut State, fx: &mut Effects, id: NodeRequestId, at: Timestamp) {
    let Some(request) = state.agreed.node_requests.get_mut(&id) else { return };
    let Some(allocation) = request.meter.take() else { return };
    let shape = request.spec.shape;
    let meter = state.agreed.meters.take(&allocation.lease);
    if let Some(account) = &allocation.account {
        let attempt = meter.as_ref().map(|meter| &meter.attempt);
        let cpu_milli = u64::from(shape.cpu_milli) * u64::from(shape.nodes);
        let extra = ExtraUsage {
            class: attempt.map(|attempt| &attempt.class),
            milli: attempt.map_or(cpu_milli, |attempt| attempt.gpu_milli),
            span: allocation.held.minus(allocation.ran),
        };
        // A restore takes the meter of an attempt with GPUs.
        if attempt.is_some() || shape.gpus_per_node.0 == 0 {
            usage::record_extra(state, account, &extra, at);
        }
    }
    if let Some(mut meter) = meter {
        meter.is_signed &= state.peers.contains(&meter.attempt.home);
        leases::emit_last(state, fx, meter);
    }
}

fn meter_mut(state: &mut State, request: NodeRequestId) -> Option<&mut AllocationMeter> {
    state.agreed.node_requests.get_mut(&request)?.meter.as_mut()
}
