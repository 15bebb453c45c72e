//! Stops an attempt that makes no progress.

use specs::unit::Timestamp;

use super::effect::{Effect, Effects};
use super::job;
use crate::command::{Reply, StopStalledLease};
use crate::rules::network_faults::withdrawn_member;
use crate::state::{Stall, State, StopReason};

pub(crate) fn stop(state: &mut State, fx: &mut Effects, command: &StopStalledLease) -> Reply {
    let Some(lease) = state.agreed.leases.get_mut(&command.lease) else {
        return Reply::NoOp("there is no such lease");
    };
    if lease.stop.is_some() || lease.spec.progress.is_none() {
        return Reply::NoOp("the lease is being stopped, or need not make progress");
    }
    let stall = Stall { limit: command.limit, had_checkpoint: lease.saved_at() > Timestamp::ZERO };
    lease.events.get_or_insert_default().stall = Some(stall);
    let withdrawn = state.leases.get(&command.lease).and_then(|it| withdrawn_member(state, it));
    let reason = if withdrawn.is_some() { StopReason::Network } else { StopReason::Stalled };
    job::stop_lease(state, fx, command.lease, reason);
    fx.insert(Effect::Plan);
    Reply::Done
}
