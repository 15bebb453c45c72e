//! Reservations: nodes that only one account may use for a period.
//!
//! ```text
//!   operator ─▶ choose (which nodes) ─▶ CreateReservation ─▶ recheck ─▶ state
//!   plan, CommitPlan ─▶ bars: may this job start here now?
//!   leader, at the reservation's end ─▶ DeleteReservation
//! ```
//!
//! As everywhere in the log, time is the timestamp that the proposer puts on a command. A wrong
//! clock begins or ends a reservation at the wrong time, but does nothing unsafe.
//!
//! # Invariants
//! * Below `SINCE` nothing here is ever set.
//! * During a reservation, no job of another account starts on its nodes. Before it, such a job
//!   starts there only if its time limit ends it in time, so never without a limit.
//! * No two reservations have a node at the same time.
//! * A guest is admitted on a reserved node only if its time limit or a recall can end it before the
//!   reservation begins.
//! * Only an evicting reservation stops jobs ([`crate::apply::eviction`]). Until an hour before it
//!   begins, any job may start on its nodes.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, JobId};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;

use super::effect::{Effect, Effects};
use crate::command::{CreateReservation, DeleteReservation, Reply};
use crate::rules::reservation::{ReservationConflict, SINCE, Window, hindrance};
use crate::state::{Reservation, State};

/// Maximum number of periods of one reservation.
pub(crate) const TIMES_MAX: usize = 400;
/// Maximum number of reservations of a site.
pub(crate) const RESERVATIONS_MAX: usize = 1_024;
/// Maximum number of nodes of one reservation.
pub(crate) const NODES_MAX: usize = 16_384;
/// A reservation ends within this time of its creation. A later end is probably a typo.
pub(crate) const AHEAD_MAX: Millis = Millis(366 * 86_400_000);

fn refuse(code: FaultCode, message: String, hint: &'static str) -> Reply {
    Reply::Refused(Fault::new(code, message).with_hint(hint))
}

/// Refuses invalid times or node counts, regardless of the state.
fn check_window(command: &CreateReservation) -> Option<Reply> {
    let hint = "give a start and an end, or a start and a duration";
    if command.start >= command.end {
        return invalid("a reservation ends after it starts".into(), hint);
    }
    if command.end <= command.at {
        return invalid("the reservation would be over already".into(), hint);
    }
    if let Some(refusal) = check_later(command) {
        return Some(refusal);
    }
    let end = command.later.last().map_or(command.end, |last| last.end);
    if end.0.saturating_sub(command.at.0) > AHEAD_MAX.0 {
        let days = AHEAD_MAX.0 / 86_400_000;
        let message = alloc::format!("a reservation ends within {days} days from now");
        return invalid(message, "end it sooner, with all its times");
    }
    if command.nodes.is_empty() || command.nodes.len() > NODES_MAX {
        let message = alloc::format!("a reservation has 1 to {NODES_MAX} nodes");
        return invalid(message, "name fewer nodes, or some");
    }
    None
}

/// Refuses invalid further periods.
fn check_later(command: &CreateReservation) -> Option<Reply> {
    let hint = "make it shorter, or repeat it less often";
    if command.later.len() >= TIMES_MAX {
        return invalid(alloc::format!("a reservation repeats at most {TIMES_MAX} times"), hint);
    }
    let mut last = command.end;
    for period in &command.later {
        if period.start < last || period.end <= period.start {
            let message = "one time of the reservation begins before the last one has ended";
            return invalid(message.into(), hint);
        }
        last = period.end;
    }
    None
}

fn invalid(message: String, hint: &'static str) -> Option<Reply> {
    Some(refuse(FaultCode::InvalidArgument, message, hint))
}

/// True if the account can exist: no job could use a reservation for a misspelt account.
fn is_known(state: &State, account: &AccountId) -> bool {
    state.quotas.is_empty()
        || !account.as_str().contains('/')
        || account.line().any(|it| state.quotas.contains(&it))
        || state.recent.contains(account)
}

pub(crate) fn create(state: &mut State, fx: &mut Effects, command: &CreateReservation) -> Reply {
    if state.version < SINCE {
        return Reply::NoOp("the site's version has no reservations");
    }
    let is_maintenance = command.is_maintenance && state.version >= ClusterVersion::BILLING;
    if let Some(known) = state.reservations.get(&command.name) {
        // Its nodes were chosen on the first request.
        let is_same = (&known.account, &known.class, known.gpus, known.start, known.end)
            == (&command.account, &command.class, command.gpus, command.start, command.end)
            && (known.evicts, &known.later) == (command.evicts, &command.later)
            && known.is_maintenance == is_maintenance;
        if is_same && (command.gpus > GpuCount::ZERO || known.nodes == command.nodes) {
            return Reply::NoOp("there is this reservation already");
        }
        let message = alloc::format!("there is another reservation {}", command.name);
        return refuse(FaultCode::Conflict, message, "see `federation reservation ls`");
    }
    if let Some(refusal) = check_window(command) {
        return refusal;
    }
    if state.version < ClusterVersion::ENDINGS && (command.evicts || !command.later.is_empty()) {
        return Reply::NoOp("the site's version has no reservations that repeat or stop jobs");
    }
    if !is_known(state, &command.account) {
        let message = alloc::format!("the account {} is not known here", command.account);
        return refuse(FaultCode::NotFound, message, "see `federation account ls`");
    }
    if state.reservations.len() >= RESERVATIONS_MAX {
        let message = alloc::format!("a site has at most {RESERVATIONS_MAX} reservations");
        return refuse(FaultCode::Conflict, message, "delete one that is not needed");
    }
    if let Err(fault) = recheck(state, command) {
        return Reply::Refused(fault);
    }
    let mut nodes = command.nodes.clone();
    nodes.sort();
    for node in &nodes {
        state.reserved.insert((node.clone(), command.name.clone()), ());
        super::peering::reclaim::on_node(state, fx, node, |_| true);
    }
    let reservation = Reservation {
        number: state.revision,
        account: command.account.clone(),
        class: command.class.clone(),
        gpus: command.gpus,
        nodes,
        start: command.start,
        end: command.end,
        by: command.by.clone(),
        made_at: command.at,
        evicts: command.evicts,
        later: command.later.clone(),
        is_maintenance,
    };
    state.agreed.reservations.insert(command.name.clone(), reservation);
    fx.insert(Effect::Plan);
    Reply::Done
}

/// The nodes may have changed since they were chosen.
fn recheck(state: &State, command: &CreateReservation) -> Result<(), Fault> {
    let window = Window::of(command);
    let mut gpus = GpuCount::ZERO;
    let mut seen = BTreeSet::new();
    for id in &command.nodes {
        let Some(node) = state.nodes.get(id) else {
            return Err(Fault::new(FaultCode::NotFound, alloc::format!("there is no node {id}")));
        };
        if !seen.insert(id) {
            return Err(conflict(alloc::format!("node {id} is named twice")));
        }
        match hindrance(state, node, &window) {
            Ok(there) => gpus = gpus.plus(there),
            Err(why) => {
                let fault = conflict(alloc::format!("node {id} cannot be reserved: {why}"));
                return Err(match why {
                    ReservationConflict::Busy(_) => fault.with_hint(
                        "`--ignore-jobs` lets it run on, `--stop-jobs` stops it at the start",
                    ),
                    ReservationConflict::Guest(job) => fault.with_hint(alloc::format!(
                        "start it later, or first drain the node and run `federation loan recall {job}`"
                    )),
                    ReservationConflict::Granted(_) => fault.with_hint(alloc::format!(
                        "`federation node drain {id} --deadline 1h`: its guests leave, and the grant goes back \
                         soon after; then reserve it"
                    )),
                    ReservationConflict::NoGpus
                    | ReservationConflict::Unusable
                    | ReservationConflict::Unsound
                    | ReservationConflict::Reserved(_) => fault,
                });
            }
        }
    }
    if gpus < command.gpus {
        let message =
            alloc::format!("the nodes have {gpus} GPUs, and {} are asked for", command.gpus);
        return Err(conflict(message));
    }
    Ok(())
}

fn conflict(message: String) -> Fault {
    let hint = "try again, or at another time; see `federation reservation ls`";
    Fault::new(FaultCode::Conflict, message).with_hint(hint)
}

pub fn end(state: &mut State, fx: &mut Effects, command: &DeleteReservation) -> Reply {
    let known =
        state.reservations.get(&command.name).filter(|known| known.number == command.number);
    let Some(mut known) = known.cloned() else {
        return Reply::NoOp("there is no such reservation any more");
    };
    // A repeated command must not end the next period.
    if command.over_at != Timestamp(0) && known.end > command.over_at {
        return Reply::NoOp("its present time is not over");
    }
    let at = command.over_at.max(command.deleted_at);
    super::metering::reservations::close(state, fx, &known.key(), at);
    if command.over_at != Timestamp(0) && known.advance(command.over_at) {
        state.agreed.reservations.insert(command.name.clone(), known);
        fx.insert(Effect::Plan);
        return Reply::Done;
    }
    for node in &known.nodes {
        state.reserved.remove(&(node.clone(), command.name.clone()));
    }
    state.agreed.reservations.remove(&command.name);
    end_jobs_without_reservation(state, fx, at);
    fx.insert(Effect::Plan);
    Reply::Done
}

/// Ends the queued jobs that name a reservation which no longer exists. Linear in the queue.
pub(super) fn end_jobs_without_reservation(state: &mut State, fx: &mut Effects, at: Timestamp) {
    if state.version < ClusterVersion::WORKFLOWS {
        return;
    }
    let blocked = state.blocked.values().flat_map(|it| it.jobs.as_slice()).copied();
    let blocked = blocked.chain(state.file_waits.keys().copied());
    let blocked = blocked.chain(state.scripts.waiting.keys().map(|key| key.job));
    let queued: Vec<JobId> = state.queue.keys().map(|key| key.job).chain(blocked).collect();
    for id in queued {
        super::job::end_if_reservation_ended(state, fx, id, at);
    }
}

#[cfg(test)]
mod tests;
