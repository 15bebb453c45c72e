//! Corrections of a site's country.
//!
//! A site stops the attempts on its nodes that forbid its new country, which also covers the guests
//! of older homes. A home hears of the change in a report. It then requires both countries, so that
//! a peer cannot attract jobs by a claim, until an administrator accepts the new one.

use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{DataName, JobId, LeaseId};
use specs::site::SiteSpec;
use specs::version::ClusterVersion;
use specs::wire::client::AcceptPeerCountry;
use specs::wire::peer::PeerReport;

use super::stages;
use crate::apply::effect::{Effect, Effects};
use crate::apply::{costs, job};
use crate::command::{Command, RecordPeerCountry, Reply, SetCountry};
use crate::rules::{fits, residency};
use crate::state::{Peer, State, StopReason};

pub(crate) fn set_own(state: &mut State, fx: &mut Effects, command: &SetCountry) -> Reply {
    let Some(before) = state.site.clone() else { return Reply::NoOp("the site is not founded") };
    let site = SiteSpec { country: command.country, is_country_stated: true, ..(*before).clone() };
    state.agreed.site = Some(site.into());
    if command.country == before.country {
        return Reply::Done;
    }
    let running = state.leases.values().filter(|lease| lease.stop.is_none());
    let misplaced = running.filter(|lease| !fits::may_be_here(state, &lease.spec));
    for id in misplaced.map(|lease| lease.id).collect::<Vec<LeaseId>>() {
        job::stop_lease(state, fx, id, StopReason::Residency);
    }
    costs::sync_peers(state, fx);
    Reply::Done
}

/// The data sets that this site stores, although their rules forbid its country.
#[must_use]
pub fn misplaced_data(state: &State) -> Vec<&DataName> {
    let Some(site) = &state.site else { return Vec::new() };
    let registered = state.data_sets.iter().filter(|(_, set)| set.held).map(|(name, _)| name);
    let mut names: Vec<&DataName> = registered.chain(state.pushed_sets.keys()).collect();
    names.retain(|name| {
        residency::rules_of(state, name).any(|set| !residency::allows(&set.countries, site.country))
    });
    names.sort();
    names.dedup();
    names
}

/// The command that records the country of a report; none if it is known.
#[must_use]
pub fn news(state: &State, peer: &Peer, report: &PeerReport) -> Option<Command> {
    let is_known = report.country == peer.announced_country.unwrap_or(peer.country);
    if is_known || report.revision < peer.moved || state.version < ClusterVersion::V35 {
        return None;
    }
    Some(Command::RecordPeerCountry(RecordPeerCountry {
        peer: peer.site.clone(),
        revision: report.revision,
        country: report.country,
    }))
}

pub(crate) fn record(state: &mut State, fx: &mut Effects, command: &RecordPeerCountry) -> Reply {
    let Some(peer) = state.agreed.peers.get_mut(&command.peer) else {
        return Reply::NoOp("the site is not joined");
    };
    if command.revision < peer.moved {
        return Reply::NoOp("the peer has said something newer");
    }
    peer.moved = command.revision;
    peer.announced_country = (command.country != peer.country).then_some(command.country);
    let peer = peer.clone();
    let running = state.loans_to(&peer.site).filter(|(_, loan)| loan.stop.is_none());
    let misplaced = running.filter(|(job, _)| !fits::may_go_to(state, &job.spec(), &peer));
    for id in misplaced.map(|(job, _)| job.id).collect::<Vec<JobId>>() {
        stages::withdraw(state, fx, id, StopReason::Residency);
    }
    fx.insert(Effect::Plan);
    Reply::Done
}

pub(crate) fn accept(state: &mut State, fx: &mut Effects, command: &AcceptPeerCountry) -> Reply {
    if let Err(fault) = stages::check_peer(state, &command.peer) {
        return Reply::Refused(fault);
    }
    let Some(peer) = state.agreed.peers.get_mut(&command.peer) else {
        return Reply::NoOp("the site is not joined");
    };
    let reported = peer.announced_country.unwrap_or(peer.country);
    if reported != command.country {
        let message =
            format!("{} reports the country {reported}, not {}", peer.site, command.country);
        let hint = "its operator corrects it first: `federation site set --country COUNTRY`";
        return Reply::Refused(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    peer.country = reported;
    peer.announced_country = None;
    fx.insert(Effect::Plan);
    Reply::Done
}
