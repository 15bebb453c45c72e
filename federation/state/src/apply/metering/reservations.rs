//! Meters the unused part of reservations. Since `ClusterVersion::BILLING`.

use alloc::vec::Vec;

use specs::id::{NodeId, ReservationName};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;

use super::journal;
use crate::apply::effect::{Effect, Effects};
use crate::apply::usage::{self, ExtraUsage};
use crate::command::{CountReservations, LeasePlan, Reply};
use crate::rules::metering::reservations::{MilliByClass, available_on, charged};
use crate::rules::reservation::serving;
use crate::state::{Job, Reservation, ReservationKey, ReservationMeter, State, UnusedGpus};

/// The nodes of a reservation on which a lease is about to open.
pub(crate) struct ReservedPlacement {
    key: ReservationKey,
    nodes: Vec<NodeId>,
    available: MilliByClass,
}

impl ReservedPlacement {
    /// None outside reservations. A gang is entirely inside one, or outside all.
    pub(crate) fn of(state: &State, job: &Job, plan: &LeasePlan) -> Option<Self> {
        let first = plan.parts.first().filter(|_| !state.reservation_meters.is_empty())?;
        let key = serving(state, &first.node, &job.account())?;
        let nodes: Vec<NodeId> = plan.parts.iter().map(|part| part.node.clone()).collect();
        Some(Self { key, available: available_on(state, &nodes), nodes })
    }

    /// Lowers the rates by the GPUs that the lease has taken, without a scan of the other nodes.
    pub(crate) fn subtract(self, state: &mut State) {
        let left = available_on(state, &self.nodes);
        let Some(meter) = state.agreed.reservation_meters.get_mut(&self.key) else { return };
        for UnusedGpus { terms, .. } in &mut meter.classes {
            let before = self.available.get(&terms.class).copied().unwrap_or(0);
            let after = left.get(&terms.class).copied().unwrap_or(0);
            terms.gpu_milli = terms.gpu_milli.saturating_sub(before.saturating_sub(after));
        }
    }
}

pub(crate) fn review(state: &mut State, fx: &mut Effects, command: &CountReservations) -> Reply {
    count(state, fx, command.at);
    fx.insert(Effect::Plan);
    Reply::Done
}

/// Counts all reservations up to that time, and stores the rates for the time after it.
pub(crate) fn count(state: &mut State, fx: &mut Effects, at: Timestamp) {
    if state.version < ClusterVersion::BILLING {
        return;
    }
    for (name, reservation) in state.reservations.clone().iter() {
        let first =
            ReservationMeter { counted_until: at, end: reservation.end, classes: Vec::new() };
        let known = take_counted(state, &reservation.key(), at);
        let Some(mut meter) = known.or(reservation.is_on(at).then_some(first)) else { continue };
        for unused in &mut meter.classes {
            let until = if unused.may_continue(state, at) { at } else { Timestamp(u64::MAX) };
            emit(state, fx, unused, until);
        }
        set_rates(state, name, reservation, &mut meter, at);
        state.agreed.reservation_meters.insert(reservation.key(), meter);
    }
}

/// Makes the remaining records of a period that is over, or whose reservation is deleted.
pub(crate) fn close(state: &mut State, fx: &mut Effects, key: &ReservationKey, at: Timestamp) {
    let Some(mut meter) = take_counted(state, key, at) else { return };
    for unused in &mut meter.classes {
        emit(state, fx, unused, Timestamp(u64::MAX));
    }
}

/// Earlier releases had only evicting reservations for maintenance, so these stay free.
pub(crate) fn handle_upgrade(state: &mut State) {
    for (name, reservation) in state.reservations.clone().iter().filter(|(_, it)| it.evicts) {
        let reservation = Reservation { is_maintenance: true, ..reservation.clone() };
        state.agreed.reservations.insert(name.clone(), reservation);
    }
}

/// The time from the backup to the end of the recovery is free.
pub(super) fn handle_restore(state: &mut State) {
    for (key, meter) in state.reservation_meters.clone().iter() {
        let mut meter = meter.clone();
        meter.classes.iter_mut().for_each(|unused| unused.terms.gpu_milli = 0);
        state.agreed.reservation_meters.insert(key.clone(), meter);
    }
}

/// Removes the meter, advances it, and adds that time to its account's fair share.
fn take_counted(
    state: &mut State,
    key: &ReservationKey,
    at: Timestamp,
) -> Option<ReservationMeter> {
    let mut meter = state.agreed.reservation_meters.take(key)?;
    let span = meter.advance(at);
    for (class, milli) in meter.rates() {
        let extra = ExtraUsage { class: Some(class), milli, span };
        usage::record_extra(state, &key.account, &extra, at);
    }
    Some(meter)
}

fn set_rates(
    state: &State,
    name: &ReservationName,
    reservation: &Reservation,
    meter: &mut ReservationMeter,
    at: Timestamp,
) {
    let charged = charged(state, reservation, at);
    meter.classes.retain(|unused| !unused.days.is_empty());
    for class in charged.keys() {
        if meter.classes.iter().all(|unused| unused.terms.class != *class) {
            meter.classes.extend(UnusedGpus::new(state, name, reservation, class));
        }
    }
    meter.classes.sort_by(|one, other| one.terms.class.cmp(&other.terms.class));
    for UnusedGpus { terms, .. } in &mut meter.classes {
        terms.gpu_milli = charged.get(&terms.class).copied().unwrap_or(0);
    }
}

/// Makes the records of the days that are over at `until`.
fn emit(state: &mut State, fx: &mut Effects, unused: &mut UnusedGpus, until: Timestamp) {
    let open = unused.days.split_off(unused.complete_days(until));
    for day in core::mem::replace(&mut unused.days, open) {
        let record = unused.record(state, day);
        journal::append_unsigned(state, fx, record);
    }
}
