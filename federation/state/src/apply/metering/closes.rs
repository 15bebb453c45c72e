//! Stores the closes of months, and the batches that the next close has to name.

use specs::id::SiteId;
use specs::usage::{BatchReceipt, LastBatch, UsageRecord};
use specs::version::ClusterVersion;

use crate::apply::effect::{Effect, Effects};
use crate::command::{CloseMonths, Reply};
use crate::rules::metering::closes::{LAST_BATCHES_MAX, is_acceptable};
use crate::state::State;

pub(crate) fn store(state: &mut State, fx: &mut Effects, command: &CloseMonths) -> Reply {
    if !is_acceptable(state, command) {
        return Reply::NoOp("the months are closed, or have further records");
    }
    let CloseMonths { peer, close, .. } = command;
    if close.departed_at.is_some() {
        // The months stay open in the settlement, in case the peer joins again.
        if let Some(record) = state.agreed.peers.get_mut(peer) {
            record.departure_close = Some(close.clone().into());
        }
        fx.insert(Effect::SyncPeer(peer.clone()));
        return Reply::Done;
    }
    let mut settlement = state.agreed.settlements.take(peer).unwrap_or_default();
    settlement.closed_until = close.months.end;
    settlement.unclosed.retain(|it| it.month >= close.months.end);
    state.agreed.settlements.insert(peer.clone(), settlement);
    let mut closes = state.agreed.closes.take(peer).unwrap_or_default();
    closes.all.push(close.clone());
    state.agreed.closes.insert(peer.clone(), closes);
    fx.insert(Effect::SyncPeer(peer.clone()));
    Reply::Done
}

/// An answered batch replaces its predecessor. `record` is any of its records.
pub(super) fn note_batch(
    state: &mut State,
    peer: &SiteId,
    record: &UsageRecord,
    receipt: &BatchReceipt,
) {
    if state.version < ClusterVersion::BILLING {
        return;
    }
    let Some(settlement) = state.agreed.settlements.get_mut(peer) else { return };
    let month = record.month().start;
    let previous = LastBatch { month, host: record.attempt.host.clone(), number: receipt.previous };
    settlement.unclosed.retain(|it| *it != previous);
    if month >= settlement.closed_until && settlement.unclosed.len() < LAST_BATCHES_MAX {
        settlement.unclosed.push(LastBatch { number: receipt.number, ..previous });
    }
}

/// A host knows the last batches of the months before the upgrade.
pub(crate) fn handle_upgrade(state: &mut State) {
    let Some(host) = state.own().cloned() else { return };
    for (peer, before) in state.settlements.clone().iter() {
        let mut settlement = before.clone();
        for (&month, &number) in &before.last_batches {
            settlement.unclosed.push(LastBatch { month, host: host.clone(), number });
        }
        state.agreed.settlements.insert(peer.clone(), settlement);
    }
}
