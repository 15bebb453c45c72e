//! Pauses, drains and ends peerings.
//!
//! ```text
//!   active ⇄ paused ⇄ draining ─▶ leaving ─▶ agreed ─▶ removed
//!                     any stage ─▶ forced ───────────▶ removed
//! ```
//!
//! # Invariants
//! * Only a new join ends the stage `leaving` without a removal.
//! * A peer is removed only when no guest of it runs, and no job that may be restarted is on loan
//!   to it.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{GrantId, JobId, SiteId};
use specs::job::OnPartition;
use specs::site::PeeringStage;
use specs::unit::Timestamp;
use specs::wire::agent::{Cause, Ending, Outcome};

use super::{home, host, recall, reclaim};
use crate::apply::attempt_end::AttemptEnd;
use crate::apply::effect::{Effect, Effects};
use crate::apply::metering;
use crate::apply::{job, lease};
use crate::command::{RemovePeer, Reply, SetPeering, SetYieldingHomes, WithdrawJobs};
use crate::rules::recall::SINCE;
use crate::state::{
    Attempt, BorrowedGrantKey, FormerPeer, GuestKey, Peer, Peering, State, StopReason,
};

/// Most former peers that are remembered; the oldest are dropped first.
const FORMER_PEERS_MAX: usize = 256;

/// # Errors
/// The site is not a peer.
pub fn check_peer(state: &State, peer: &SiteId) -> Result<(), Fault> {
    let fault = if state.is_own(peer) {
        Fault::new(FaultCode::InvalidArgument, format!("{peer} is this site, not a peer"))
    } else if state.peers.contains(peer) {
        return Ok(());
    } else {
        Fault::new(FaultCode::NotFound, format!("there is no peer {peer}"))
    };
    Err(fault.with_hint("see `federation site ls`"))
}

pub(crate) fn set(state: &mut State, fx: &mut Effects, command: &SetPeering) -> Reply {
    let SetPeering { ref peer, stage, deadline } = *command;
    if state.version < SINCE {
        return Reply::NoOp("the site's version has no stages of peerings");
    }
    if let Err(fault) = check_peer(state, peer) {
        return Reply::Refused(fault);
    }
    let before = state.peering(peer);
    let is_leaving = before.stage >= PeeringStage::Leaving;
    if is_leaving && stage < PeeringStage::Draining {
        let fault = Fault::new(FaultCode::Conflict, format!("this site is leaving {peer}"));
        return Reply::Refused(
            fault.with_hint("to stay, run `federation join` with a new invitation"),
        );
    }
    if stage == PeeringStage::Drained || (stage == PeeringStage::Agreed && !is_leaving) {
        return Reply::NoOp("the site is not leaving the peer");
    }
    let stage = if is_leaving { stage.max(before.stage) } else { stage };
    let deadline = match stage {
        PeeringStage::Active | PeeringStage::Paused => None,
        // Its guests are stopped at once.
        PeeringStage::Forced => Some(Timestamp(1)),
        PeeringStage::Draining
        | PeeringStage::Leaving
        | PeeringStage::Drained
        | PeeringStage::Agreed => deadline.or(before.deadline),
    };
    state.agreed.peerings.insert(peer.clone(), Peering { stage, deadline, ..before });
    if stage >= PeeringStage::Paused {
        let idle = reclaim::idle(state, |grant, _, _| grant.home == *peer);
        reclaim::reclaim(state, fx, &idle);
    }
    fx.insert(Effect::SyncPeer(peer.clone()));
    fx.insert(Effect::Plan);
    Reply::Done
}

pub(crate) fn set_yielding(state: &mut State, command: &SetYieldingHomes) -> Reply {
    if state.version < SINCE {
        return Reply::NoOp("the site's version has no shares of homes");
    }
    for peer in state.peers.keys().cloned().collect::<Vec<_>>() {
        let is_yielding = command.homes.contains(&peer);
        let before = state.peering(&peer);
        if before.is_yielding != is_yielding {
            state.agreed.peerings.insert(peer, Peering { is_yielding, ..before });
        }
    }
    Reply::Done
}

/// The jobs that the deadline of a drain stops at the peer.
pub fn overdue_jobs(state: &State, peer: &SiteId, at: Timestamp) -> Vec<JobId> {
    let peering = state.peering(peer);
    // A peer that is left by force receives no orders.
    if !peering.is_overdue(at) || peering.stage == PeeringStage::Forced {
        return Vec::new();
    }
    state.loans_to(peer).filter(|(_, loan)| loan.stop.is_none()).map(|(job, _)| job.id).collect()
}

pub(crate) fn withdraw_jobs(state: &mut State, fx: &mut Effects, command: &WithdrawJobs) -> Reply {
    let jobs = overdue_jobs(state, &command.peer, command.at);
    if jobs.is_empty() {
        return Reply::NoOp("no job has to leave the peer");
    }
    for id in jobs {
        withdraw(state, fx, id, StopReason::Drained);
    }
    Reply::Done
}

/// Stops a job at its host, without the loss of a retry.
pub(super) fn withdraw(state: &mut State, fx: &mut Effects, id: JobId, reason: StopReason) {
    let job = state.agreed.jobs.get_mut(&id);
    if let Some(attempt) = job.and_then(|job| job.attempts.last_mut()) {
        attempt.is_recalled = true;
    }
    job::stop_current(state, fx, id, reason);
}

/// Records why an attempt was withdrawn as the cause of its end. The host saw an ordinary stop.
pub(super) fn name_cause(attempt: &Attempt, stop: Option<StopReason>, outcome: &mut Outcome) {
    let host = &attempt.host;
    let detail = if stop == Some(StopReason::Drained) {
        format!("the deadline for draining {host} has passed")
    } else if stop == Some(StopReason::Residency) {
        format!("{host} is in a country that its data residency forbids")
    } else {
        return;
    };
    // A host refuses a loan that was drawn before the home heard of its country.
    let is_refused = stop == Some(StopReason::Residency) && outcome.ending == Ending::Refused;
    if recall::is_stopped(outcome) || is_refused {
        outcome.cause_number = Cause::Evicted.number();
        outcome.detail = detail;
    }
}

/// True if no guest of the peer runs, and no job would be restarted while it may run there.
pub fn is_removable(state: &State, peer: &SiteId) -> bool {
    let stage = state.peering(peer).stage;
    let mut loans = state.loans_to(peer);
    stage >= PeeringStage::Leaving
        && state.guest_leases_of(peer).next().is_none()
        && loans.all(|(job, _)| {
            stage == PeeringStage::Forced && job.spec().on_partition == OnPartition::Wait
        })
}

pub(crate) fn remove(state: &mut State, fx: &mut Effects, command: &RemovePeer) -> Reply {
    let peer = &command.peer;
    let Some(record) = state.peers.get(peer).filter(|_| is_removable(state, peer)).cloned() else {
        return Reply::NoOp("jobs may still run under the peering");
    };
    abandon_loans(state, fx, peer, command.at);
    metering::lifecycle::handle_departure(state, fx, peer, command.at);
    let granted = state.grants.values().filter(|grant| grant.home == *peer);
    for id in granted.map(|grant| grant.id).collect::<Vec<_>>() {
        host::remove_grant(state, fx, id);
    }
    for grant in state.held_at(peer).map(|(grant, _)| grant).collect::<Vec<GrantId>>() {
        state.agreed.held.remove(&BorrowedGrantKey { host: peer.clone(), grant });
    }
    remove_settings(state, peer);
    let Peer { site, ca, seen, obeyed, moved, keys, departure_close, .. } = record;
    let former = &mut state.agreed.former_peers;
    former.push(FormerPeer { site, ca, seen, obeyed, moved, keys, departure_close });
    let oldest = (former.len() > FORMER_PEERS_MAX).then(|| former.remove(0).site);
    state.agreed.peers.remove(peer);
    if let Some(site) = oldest.filter(|site| !state.peers.contains(site)) {
        remove_guests(state, &site);
    }
    fx.insert(Effect::SyncTrust);
    fx.insert(Effect::Plan);
    Reply::Done
}

/// Ends the jobs that wait out partitions. They may run there for ever, so they are not restarted.
fn abandon_loans(state: &mut State, fx: &mut Effects, peer: &SiteId, at: Timestamp) {
    let outcome = Outcome::of(Ending::Lost, format!("this site has left {peer} by force"));
    for id in state.loans_to(peer).map(|(job, _)| job.id).collect::<Vec<_>>() {
        let Some(job) = state.agreed.jobs.get_mut(&id) else { continue };
        job.kept.get_or_insert_with(|| Box::new(outcome.clone()));
        let end = AttemptEnd {
            job: id,
            epoch: job.epoch,
            outcome: outcome.clone(),
            place: None,
            started_at: Timestamp(0),
            ended_at: at,
        };
        home::end_loan(state, fx, &end, at);
    }
}

/// Another site may join under the same name, and must inherit nothing.
fn remove_settings(state: &mut State, peer: &SiteId) {
    crate::apply::credentials::stop_sharing(state, peer);
    let agreed = &mut state.agreed;
    agreed.peerings.remove(peer);
    agreed.links.remove(peer);
    agreed.peer_revocations.remove(peer);
    if let Some(mut site) = agreed.site.as_deref().cloned() {
        site.lend.retain(|rule| rule.to.as_ref() != Some(peer));
        agreed.site = Some(site.into());
    }
}

/// Prepares the record of a site that joins. A former peer continues at its last revisions, and
/// keeps its user ids and the ends of its guests. Another site of that name gets none of these.
pub(crate) fn handle_join(state: &mut State, peer: &mut Peer) {
    let former = &mut state.agreed.former_peers;
    let is_latest =
        former.iter().rfind(|it| it.site == peer.site).is_some_and(|it| it.ca == peer.ca);
    if let Some(position) = former.iter().position(|it| it.site == peer.site && it.ca == peer.ca) {
        let FormerPeer { seen, obeyed, moved, keys, .. } = former.remove(position);
        *peer = Peer { seen, obeyed, moved, keys, ..peer.clone() };
    }
    if !is_latest {
        remove_guests(state, &peer.site);
    }
}

/// Removes the ended guests of a former peer, its last batches and the user ids of its accounts.
fn remove_guests(state: &mut State, home: &SiteId) {
    state.agreed.settlements.remove(home);
    let guests: Vec<GuestKey> = state.guests_of(home).map(|it| it.key.clone()).collect();
    for key in guests {
        state.agreed.guests.remove(&key);
    }
    let lapsed = state.lapsed.values().filter(|lease| lease.home == *home);
    for id in lapsed.map(|lease| lease.id).collect::<Vec<_>>() {
        lease::forget_lapsed(state, id);
    }
    let accounts = state.guest_uids.keys().filter(|account| account.home == *home);
    for account in accounts.cloned().collect::<Vec<_>>() {
        state.agreed.guest_uids.remove(&account);
    }
}

/// A new join of a peer that this site is leaving ends the departure.
pub(crate) fn handle_rejoin(state: &mut State, fx: &mut Effects, peer: &SiteId) {
    let before = state.peering(peer);
    if before.stage >= PeeringStage::Leaving {
        let peering = Peering { stage: PeeringStage::Active, deadline: None, ..before };
        state.agreed.peerings.insert(peer.clone(), peering);
        if let Some(record) = state.agreed.peers.get_mut(peer) {
            record.departure_close = None;
        }
        fx.insert(Effect::SyncPeer(peer.clone()));
    }
}
