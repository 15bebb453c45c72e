//! What an upgrade, the end of a peering and a restore do to usage without a final record.

use alloc::vec::Vec;

use specs::id::SiteId;
use specs::unit::Timestamp;
use specs::usage::TimeSpan;
use specs::version::ClusterVersion;

use super::{journal, leases, loans, restored, tariffs};
use crate::apply::effect::Effects;
use crate::command::{Reply, ReviewMeters};
use crate::rules::metering::batches::{outbox_for, overdue};
use crate::state::State;
use crate::state::metering::{LoanKey, Meter, Tariff, UnbilledLoan};
use crate::state::table::Table;

/// The command that raises the version has no time, so [`review`] opens the meters.
pub(crate) fn handle_upgrade(state: &mut State) {
    state.agreed.usage.0.has_unmetered = !state.leases.is_empty() || !state.peer_loans.is_empty();
    tariffs::record_own(state, Timestamp(0));
    for peer in state.peers.keys().cloned().collect::<Vec<_>>() {
        state.agreed.tariffs.insert(peer, Tariff::unreported());
    }
}

pub(crate) fn review(state: &mut State, fx: &mut Effects, command: &ReviewMeters) -> Reply {
    let at = command.at;
    close_loans(state, fx, &overdue(state, at), at);
    if !core::mem::take(&mut state.agreed.usage.0.has_unmetered) {
        return Reply::Done;
    }
    let before = state.clone();
    for id in before.leases.keys().filter(|id| !before.meters.contains(*id)) {
        if let Some(meter) = leases::new_meter(&before, *id, None, at) {
            state.agreed.meters.insert(*id, Meter { is_inherited: true, ..meter });
        }
    }
    for loan in before.peer_loans.keys().filter_map(|(_, job)| loans::new_loan(&before, *job, at)) {
        let key = LoanKey::of(&loan.attempt);
        if !before.unbilled.contains(&key) {
            state.agreed.unbilled.insert(key, UnbilledLoan { is_signed: false, ..loan });
        }
    }
    Reply::Done
}

/// Records as unsigned what the two sites have not settled. That takes a forced departure.
pub(crate) fn handle_departure(state: &mut State, fx: &mut Effects, peer: &SiteId, at: Timestamp) {
    let unbilled: Vec<_> = state.unbilled.keys().filter(|key| key.host == *peer).cloned().collect();
    close_loans(state, fx, &unbilled, at);
    for (key, record) in outbox_for(&state.clone(), peer) {
        state.agreed.outbox.remove(key);
        journal::append_unsigned(state, fx, record.clone());
    }
    restored::handle_departure(state, fx, peer);
    state.agreed.tariffs.remove(peer);
}

/// Keeps what a rolled-back site had measured. Its homes may have answered since, so a site that
/// cannot fetch their answers sends nothing.
pub(crate) fn handle_rollback(state: &mut State, fx: &mut Effects) {
    if state.version >= ClusterVersion::COPIES {
        return restored::compare_all_batches(state);
    }
    for record in core::mem::take(&mut state.agreed.outbox).values() {
        journal::append_unsigned(state, fx, record.clone());
    }
    for meter in core::mem::take(&mut state.agreed.meters).values() {
        leases::emit(state, fx, &Meter { is_signed: false, ..meter.clone() }, true);
    }
}

/// Below `ClusterVersion::COPIES`, this drops the usage that has no final record.
/// Hosts can still bill their loans, which have ended by `ended_at`.
pub(crate) fn handle_restore(state: &mut State, ended_at: Timestamp) {
    super::reservations::handle_restore(state);
    state.agreed.meters = Table::default();
    state.agreed.outbox = Table::default();
    for (key, loan) in core::mem::take(&mut state.agreed.unbilled).iter() {
        let mut loan = loan.clone();
        loan.ended_at.get_or_insert(ended_at);
        if state.version < ClusterVersion::COPIES || loan.ran.end == TimeSpan::ALWAYS.end {
            loan.ran.end = loan.ran.start;
        }
        state.agreed.unbilled.insert(key.clone(), loan);
    }
}

fn close_loans(state: &mut State, fx: &mut Effects, keys: &[LoanKey], at: Timestamp) {
    for key in keys {
        if let Some(loan) = state.agreed.unbilled.take(key) {
            loans::record_estimate(state, fx, &loan, at);
        }
    }
}
