//! Changes the time limits of queued and running jobs, here or at a host.
//!
//! ```text
//!   SetTimeLimit ─▶ Job ─▶ Lease ─▶ NodeOrders ─▶ the supervisor of the attempt
//!                    └───▶ PeerOrders ─▶ ApplyPeerOrders ─▶ Lease ─▶ …                    at the host
//! ```

use specs::id::LeaseId;
use specs::job::packed::PackedSpec;
use specs::unit::Millis;
use specs::version::ClusterVersion;

use super::effect::{Effect, Effects};
use crate::command::{ApplyPeerOrders, AttemptLimit, Reply, SetTimeLimit};
use crate::state::{GuestKey, Job, JobPhase, State};

pub(crate) fn set(state: &mut State, fx: &mut Effects, command: &SetTimeLimit) -> Reply {
    if state.version < ClusterVersion::ENDINGS {
        return Reply::NoOp("the site's version changes no time limits");
    }
    // The elements of an array continue to share one spec.
    let mut last: Option<(PackedSpec, PackedSpec)> = None;
    let mut is_any = false;
    for id in &command.jobs {
        let Some(job) = state.agreed.jobs.get_mut(id).filter(|job| !job.has_ended()) else {
            continue;
        };
        is_any = true;
        let same = last.take().filter(|(old, _)| old.is_same(&job.spec));
        let (old, new) = same
            .unwrap_or_else(|| (job.spec.clone(), job.spec.with_time_limit(command.time_limit)));
        let key = job.queue_key();
        job.spec = new.clone();
        job.is_limit_changed = true;
        let next_key = job.queue_key();
        let entry = job.queue_entry();
        let phase = job.phase.clone();
        match phase {
            JobPhase::Queued(_) => {
                // A blocked job is not in the queue.
                if state.queue.remove(&key) {
                    state.queue.insert(next_key, entry);
                }
            }
            JobPhase::Leased(leased) => limit_lease(state, fx, leased.lease, command.time_limit),
            JobPhase::Loaned(loan) => {
                fx.insert(Effect::SyncPeer(loan.peer));
            }
            JobPhase::Ended(_) => {}
        }
        last = Some((old, new));
    }
    fx.insert(Effect::Plan);
    if is_any { Reply::Done } else { Reply::NoOp("the jobs have ended, or are unknown") }
}

/// At the host: applies the time limits in a home's orders.
pub(crate) fn apply_orders(state: &mut State, fx: &mut Effects, command: &ApplyPeerOrders) {
    for AttemptLimit { job, epoch, time_limit } in &command.limits {
        let key = GuestKey { home: command.peer.clone(), job: *job, epoch: *epoch };
        if let Some(lease) = state.guests.get(&key).and_then(|guest| guest.lease) {
            limit_lease(state, fx, lease, *time_limit);
        }
    }
}

fn limit_lease(state: &mut State, fx: &mut Effects, id: LeaseId, time_limit: Millis) {
    let Some(spec) = state.leases.get(&id).map(|lease| lease.spec.packed()) else { return };
    let spec = state.lease_spec(&spec.with_time_limit(time_limit));
    let Some(lease) = state.agreed.leases.get_mut(&id) else { return };
    lease.spec = spec;
    for part in lease.parts.iter().filter(|part| part.outcome.is_none()) {
        fx.insert(Effect::SyncNode(part.node.clone()));
    }
}

impl Job {
    /// The time limit to send to its host; none if it is unchanged since admission.
    pub fn changed_limit(&self) -> Option<Millis> {
        self.is_limit_changed.then(|| self.spec.time_limit())
    }
}
