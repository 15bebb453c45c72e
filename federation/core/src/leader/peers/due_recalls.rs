//! The stops that become due with time: at the end of a guest's minimum run, before a reservation,
//! and at the deadline of a drain.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use federation_state::apply::peering::recall::is_due;
use federation_state::apply::peering::stages::overdue_jobs;
use federation_state::command::{Command, RecallGuests, WithdrawJobs};
use federation_state::rules::recall::SINCE;
use federation_state::state::{Lease, RecallReason, State};
use specs::id::LeaseId;
use specs::site::PeeringStage;
use specs::unit::Timestamp;

pub(super) fn poll(state: &State, at: Timestamp, commands: &mut Vec<Command>) {
    if state.version < SINCE {
        return;
    }
    let marked = state.recalls.keys().filter_map(|id| state.leases.get(id));
    commands.extend(recall(state, marked, RecallReason::Rules, at));
    if !state.guests.is_empty() {
        let reserved = state.reserved.keys().flat_map(|(node, _)| state.leases_of(node));
        commands.extend(recall(state, reserved, RecallReason::Reservation, at));
    }
    for (peer, _) in state.peerings.iter().filter(|(_, it)| it.stage >= PeeringStage::Draining) {
        commands.extend(recall(state, state.guest_leases_of(peer), RecallReason::Drain, at));
        if !overdue_jobs(state, peer, at).is_empty() {
            commands.push(Command::WithdrawJobs(WithdrawJobs { peer: peer.clone(), at }));
        }
    }
}

fn recall<'a>(
    state: &State,
    leases: impl Iterator<Item = &'a Lease>,
    reason: RecallReason,
    at: Timestamp,
) -> Option<Command> {
    let due: BTreeSet<LeaseId> =
        leases.filter(|lease| is_due(state, lease, reason, at)).map(|lease| lease.id).collect();
    let stopped: Vec<LeaseId> = due.into_iter().collect();
    let command =
        RecallGuests { reason, stopped, ending: Vec::new(), nodes: Vec::new(), job: None, at };
    (!command.stopped.is_empty()).then_some(Command::RecallGuests(command))
}
