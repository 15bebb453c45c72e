//! Which months two sites can close, and the reports by which they do so.
//!
//! ```text
//!   second ── draft ──▶ first ── proposal ──▶ second: stores ── signed ──▶ first: stores
//! ```
//!
//! Only the last two steps enter a log, so a clock that was ahead at one site leaves no trace.
//! When both sites have agreed to end their peering, the same steps close the running month.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::codec::Blob;
use specs::id::{LeaseId, SiteId};
use specs::site::PeeringStage;
use specs::unit::Timestamp;
use specs::usage::{ClosingReport, LastBatch, MonthClose, TimeSpan};
use specs::version::ClusterVersion;

use super::batches::{CLOCK_SKEW_MAX, outbox_for};
use crate::command::CloseMonths;
use crate::state::State;
use crate::state::metering::Meter;
use crate::state::restore::FetchStage;

/// Most last batches that one site contributes to a close: ten years in both directions.
pub(crate) const LAST_BATCHES_MAX: usize = 256;

/// The end of the last month that is closed with the peer.
pub fn closed_until(state: &State, peer: &SiteId) -> Timestamp {
    state.settlements.get(peer).map_or(Timestamp(0), |it| it.closed_until)
}

/// The closes that cover that time. The last is with the latest site of the peer's name.
#[must_use]
pub fn closes_of(state: &State, peer: &SiteId, at: Timestamp) -> Vec<MonthClose> {
    let all = state.closes.get(peer).into_iter().flat_map(|it| &it.all);
    all.filter(|close| close.months.contains(at)).cloned().collect()
}

/// The closes of departures that cover that time: one for each site that has had the peer's name.
#[must_use]
pub fn departure_closes_of(state: &State, peer: &SiteId, at: Timestamp) -> Vec<MonthClose> {
    let former = state.former_peers.iter().filter(|it| it.site == *peer);
    let all =
        former.filter_map(|it| it.departure_close.as_deref()).chain(departure_close(state, peer));
    all.filter(|close| close.months.contains(at)).cloned().collect()
}

fn departure_close<'a>(state: &'a State, peer: &SiteId) -> Option<&'a MonthClose> {
    state.peers.get(peer)?.departure_close.as_deref()
}

/// True if both sites are drained, and this one has no further record for the peer.
fn is_departing(state: &State, peer: &SiteId) -> bool {
    state.version >= ClusterVersion::V35
        && state.peering(peer).stage == PeeringStage::Agreed
        && !is_restoring(state, peer)
        && outbox_for(state, peer).next().is_none()
        && open_meters(state, peer).next().is_none()
}

/// True while both sites can close their last month, and one of them lacks that close.
pub fn awaits_departure_close(state: &State, peer: &SiteId, heard: Option<&ClosingReport>) -> bool {
    let Some(heard) = heard.filter(|it| it.is_departing) else { return false };
    is_departing(state, peer)
        && !(heard.has_departure_close && departure_close(state, peer).is_some())
}

/// The next report to the peer. `heard` is the peer's last one.
pub fn report(
    state: &State,
    peer: &SiteId,
    heard: Option<&ClosingReport>,
    at: Timestamp,
) -> Option<ClosingReport> {
    let own = state.own().filter(|_| state.version >= ClusterVersion::BILLING)?;
    let mut report = ClosingReport {
        closed_until: closed_until(state, peer),
        is_departing: is_departing(state, peer),
        has_departure_close: departure_close(state, peer).is_some(),
        ..ClosingReport::default()
    };
    let Some(heard) = heard else { return Some(report) };
    if heard.closed_until < report.closed_until {
        report.signed = closes_of(state, peer, heard.closed_until).pop();
    } else if let Some(close) = departure_close(state, peer) {
        report.signed = (!heard.has_departure_close).then(|| close.clone());
    } else if peer < own && report.is_departing && heard.is_departing {
        report.draft = departure_draft(state, peer, at);
    } else if peer < own {
        report.draft = draft(state, peer, closable_until(state, peer, at));
    } else if let Some(theirs) = &heard.draft {
        report.proposal = proposal(state, peer, theirs, at);
    }
    Some(report)
}

/// The command that follows from the peer's report, whose signatures the shell has verified.
pub fn command_for(
    state: &State,
    peer: &SiteId,
    heard: &ClosingReport,
    at: Timestamp,
) -> Option<CloseMonths> {
    let close = heard.signed.as_ref().or(heard.proposal.as_ref())?.clone();
    let countersigned_at = heard.signed.is_none().then_some(at);
    let command = CloseMonths { peer: peer.clone(), close, countersigned_at };
    is_acceptable(state, &command).then_some(command)
}

pub(crate) fn is_acceptable(state: &State, command: &CloseMonths) -> bool {
    let CloseMonths { peer, close, countersigned_at } = command;
    let Some(own) = draft(state, peer, close.months.end) else { return false };
    let is_next = state.version >= ClusterVersion::BILLING
        && state.peers.contains(peer)
        && close.first == own.first
        && close.second == own.second
        && close.months.start <= own.months.start
        && is_well_formed(close);
    if let Some(departed_at) = close.departed_at {
        // The second site chose the time a moment ago.
        let is_own_draft = countersigned_at.is_none_or(|at| {
            close.first == *peer && close.months == own.months && is_near(departed_at, at)
        });
        return is_next && is_own_draft && may_end_with(state, peer, close);
    }
    let Some(at) = countersigned_at else { return is_next };
    is_next
        && close.first == *peer
        && close.months == own.months
        && close.months.end <= closable_until(state, peer, *at)
        && own.last_batches.iter().all(|it| close.last_batches.contains(it))
}

/// True if the close of a departure leaves out no batch that this site knows.
fn may_end_with(state: &State, peer: &SiteId, close: &MonthClose) -> bool {
    let mut unclosed = state.settlements.get(peer).into_iter().flat_map(|it| &it.unclosed);
    is_departing(state, peer)
        && departure_close(state, peer).is_none()
        && close.departed_at.is_some_and(|at| TimeSpan::month_of(at).end == close.months.end)
        && unclosed.all(|it| close.last_batches.contains(it))
}

fn is_near(one: Timestamp, other: Timestamp) -> bool {
    one.since(other).max(other.since(one)) <= CLOCK_SKEW_MAX
}

/// Why the month is not closed with the peer. None if it is.
#[must_use]
pub fn open_reason(state: &State, peer: &SiteId, month: TimeSpan, at: Timestamp) -> Option<String> {
    let former = state.former_peers.iter().rfind(|it| it.site == *peer);
    let departure = match state.peers.get(peer) {
        Some(joined) => &joined.departure_close,
        None => former.map_or(&None, |it| &it.departure_close),
    };
    let departure_end = departure.as_ref().map(|close| close.months.end).unwrap_or_default();
    if month.end <= closed_until(state, peer).max(departure_end) {
        return None;
    }
    let version = ClusterVersion::BILLING;
    if state.version < version {
        return Some(format!("that needs site version {version}; see `federation upgrade status`"));
    }
    if !state.peers.contains(peer) {
        return Some(format!("the peering with {peer} ended first"));
    }
    if at.before(CLOCK_SKEW_MAX) < month.end {
        let minutes = CLOCK_SKEW_MAX.0 / 60_000;
        return Some(format!("the sites close it {minutes} minutes after its end in UTC"));
    }
    if is_restoring(state, peer) {
        return Some("this site was restored, and is still recovering its records".into());
    }
    if let Some((meter, _)) = open_meters(state, peer).find(|(_, since)| *since < month.end) {
        let job = meter.attempt.job;
        return Some(format!(
            "the nodes of the guest {job} have not reported all of its time in that month"
        ));
    }
    Some(format!(
        "{peer} has not signed yet; it must be connected, have site version {version}, and have \
         billed the whole month"
    ))
}

/// This site's close of the open months before `end`. None if there are none.
fn draft(state: &State, peer: &SiteId, end: Timestamp) -> Option<MonthClose> {
    let months = TimeSpan { start: closed_until(state, peer), end };
    let own = state.own().filter(|_| months.start < months.end)?;
    let unclosed = state.settlements.get(peer).into_iter().flat_map(|it| &it.unclosed);
    Some(MonthClose {
        first: own.min(peer).clone(),
        second: own.max(peer).clone(),
        months,
        last_batches: unclosed.filter(|it| months.contains(it.month)).cloned().collect(),
        first_signature: Blob::default(),
        second_signature: Blob::default(),
        departed_at: None,
    })
}

fn departure_draft(state: &State, peer: &SiteId, at: Timestamp) -> Option<MonthClose> {
    let close = draft(state, peer, TimeSpan::month_of(at).end)?;
    Some(MonthClose { departed_at: Some(at), ..close })
}

/// Has the batches of both drafts, because only a host knows those from before its peer's upgrade.
fn proposal(
    state: &State,
    peer: &SiteId,
    theirs: &MonthClose,
    at: Timestamp,
) -> Option<MonthClose> {
    let mut close = match theirs.departed_at {
        Some(departed_at) => departure_draft(state, peer, departed_at)?,
        None => draft(state, peer, closable_until(state, peer, at).min(theirs.months.end))?,
    };
    let months = close.months;
    close
        .last_batches
        .extend(theirs.last_batches.iter().filter(|it| months.contains(it.month)).cloned());
    close.last_batches.sort();
    close.last_batches.dedup();
    let is_due =
        close.departed_at.is_none_or(|it| is_near(it, at) && may_end_with(state, peer, &close));
    (theirs.months.start == months.start && is_due && is_well_formed(&close)).then_some(close)
}

/// The signatures cover only the month of each time.
fn is_well_formed(close: &MonthClose) -> bool {
    let MonthClose { first, second, months, last_batches, .. } = close;
    let mut times = last_batches.iter().map(|it| it.month).chain([months.start, months.end]);
    last_batches.len() <= 2 * LAST_BATCHES_MAX
        && last_batches.iter().all(|LastBatch { host, .. }| host == first || host == second)
        && times.all(|at| TimeSpan::month_of(at).start == at)
}

/// The start of the first month in which this site may still bill the peer.
fn closable_until(state: &State, peer: &SiteId, at: Timestamp) -> Timestamp {
    let closed = closed_until(state, peer);
    let ended = TimeSpan::month_of(at.before(CLOCK_SKEW_MAX)).start;
    if ended <= closed || is_restoring(state, peer) {
        return closed;
    }
    let queued = outbox_for(state, peer).map(|(_, it)| it.record.period.start);
    let running = open_meters(state, peer).map(|(_, since)| since);
    TimeSpan::month_of(queued.chain(running).fold(ended, Timestamp::min)).start
}

/// A deferred fetch does not count, because it may never end.
fn is_restoring(state: &State, peer: &SiteId) -> bool {
    state.recovering.is_some()
        || state.batch_gaps.get(peer).is_some_and(|gap| gap.stage != FetchStage::Deferred)
}

/// The meters of the home's guests, each with the earliest time that it may still bill.
fn open_meters<'a>(
    state: &'a State,
    home: &'a SiteId,
) -> impl Iterator<Item = (&'a Meter, Timestamp)> {
    let signed =
        state.meters.iter().filter(move |(_, it)| it.is_signed && it.attempt.home == *home);
    signed.map(move |(id, meter)| (meter, unbilled_since(state, *id, meter)))
}

fn unbilled_since(state: &State, id: LeaseId, meter: &Meter) -> Timestamp {
    let first = meter.days.first().map_or(meter.opened_at, |day| day.period.start);
    let Some(lease) = state.leases.get(&id).filter(|_| meter.held.is_none()) else { return first };
    let running = meter.parts.iter().zip(&lease.parts).filter(|(_, part)| part.outcome.is_none());
    running
        .map(|(part, _)| part.counted_until().unwrap_or(meter.opened_at))
        .fold(first, Timestamp::min)
}
