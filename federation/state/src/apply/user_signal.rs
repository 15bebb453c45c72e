//! Records the signals that users send to running attempts (`specs/decisions/batch-scripts.md`).
//!
//! ```text
//!   SignalJob ─▶ Lease ─▶ NodeOrders ─▶ the supervisors of the attempt
//!       └──────▶ Loan ─▶ PeerOrders ─▶ ApplyPeerOrders ─▶ Lease ─▶ …          at the host
//! ```

use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::LeaseId;
use specs::job::user_signal::SignalOrder;
use specs::version::ClusterVersion;

use super::effect::{Effect, Effects};
use crate::command::{ApplyPeerOrders, GuestSignals, Reply, SignalJob};
use crate::state::{GuestKey, Job, JobPhase, Lease, State};

pub(crate) fn send(state: &mut State, fx: &mut Effects, command: &SignalJob) -> Reply {
    let SignalJob { job: id, epoch, signal, listed } = *command;
    if state.version < ClusterVersion::SLURM_COMMANDS {
        return Reply::NoOp("the site's version sends no signals");
    }
    let Some(job) = state.jobs.get(&id).filter(|job| job.epoch == epoch) else {
        return not_running(command);
    };
    let mut signals = of_job(state, job).to_vec();
    if signals.iter().any(|order| order.signal == signal && order.revision > listed) {
        return Reply::NoOp("the signal was sent before");
    }
    signals.retain(|order| order.signal != signal);
    signals.push(SignalOrder { revision: state.revision, signal });
    match state.agreed.jobs.get_mut(&id).map(|job| &mut job.phase) {
        Some(JobPhase::Leased(leased)) => {
            let lease = leased.lease;
            signal_lease(state, fx, lease, signals);
        }
        Some(JobPhase::Loaned(loan)) => {
            loan.signals = signals;
            fx.insert(Effect::SyncPeer(loan.peer.clone()));
        }
        Some(JobPhase::Queued(_) | JobPhase::Ended(_)) | None => return not_running(command),
    }
    Reply::Done
}

/// At the host: applies the signals in a home's orders.
pub(super) fn apply_orders(state: &mut State, fx: &mut Effects, command: &ApplyPeerOrders) {
    for GuestSignals { job, epoch, signals } in &command.signals {
        let key = GuestKey { home: command.peer.clone(), job: *job, epoch: *epoch };
        if let Some(lease) = state.guests.get(&key).and_then(|guest| guest.lease) {
            signal_lease(state, fx, lease, signals.clone());
        }
    }
}

/// The signals of the job's current attempt.
pub(super) fn of_job<'a>(state: &'a State, job: &'a Job) -> &'a [SignalOrder] {
    match &job.phase {
        JobPhase::Leased(leased) => state.leases.get(&leased.lease).map_or(&[], Lease::signals),
        JobPhase::Loaned(loan) => &loan.signals,
        JobPhase::Queued(_) | JobPhase::Ended(_) => &[],
    }
}

fn signal_lease(state: &mut State, fx: &mut Effects, id: LeaseId, signals: Vec<SignalOrder>) {
    let Some(lease) = state.agreed.leases.get_mut(&id) else { return };
    lease.events.get_or_insert_default().signals = signals;
    for part in lease.parts.iter().filter(|part| part.outcome.is_none()) {
        fx.insert(Effect::SyncNode(part.node.clone()));
    }
}

fn not_running(command: &SignalJob) -> Reply {
    let message = format!("{} is not running, or has restarted meanwhile", command.job);
    Reply::Refused(Fault::new(FaultCode::Conflict, message))
}
