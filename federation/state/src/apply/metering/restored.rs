//! Counts the attempts that ran when the site was lost. Since `ClusterVersion::COPIES`.
//!
//! ```text
//!   meters and outbox of the backup ─┐
//!   last readings of the nodes ──────┼─▶ restored usage ─▶ the recovery ends, and the home's
//!   estimates of the homes ──────────┘                     batches are here ─▶ outbox, journal
//! ```

use alloc::vec::Vec;

use specs::id::{Revision, SiteId};
use specs::unit::{Millis, Timestamp};
use specs::usage::{DAY, RecordStatus, TaggedRecord, UsageRecord};
use specs::version::ClusterVersion;

use super::{batches, journal};
use crate::apply::effect::Effects;
use crate::command::RecordParts;
use crate::rules::metering::tariffs;
use crate::state::State;
use crate::state::metering::RestoredMeter;
use crate::state::restore::{AttemptDay, BatchGap, FetchStage};
use crate::state::table::Table;

/// A measurement is preferred to an estimate that exceeds it by no more than this.
const ESTIMATE_TOLERANCE: Millis = Millis(2_000);

/// Takes over the meters and the outbox of a backup. `revision` is the first of the restored site.
pub(crate) fn begin(state: &mut State, at: Timestamp, revision: Revision) {
    state.agreed.restored_prices = state.prices.clone();
    for peer in state.peers.keys().cloned().collect::<Vec<_>>() {
        let since = earliest_unsettled(state, &peer).before(DAY);
        let earlier =
            state.batch_gaps.get(&peer).copied().unwrap_or_else(|| gap_after(state, &peer, since));
        let signs = tariffs::peer_gpu_watts(state, &peer).is_some();
        let until = if signs { at } else { Timestamp(0) };
        let gap = BatchGap {
            since: since.min(earlier.since),
            until,
            stage: FetchStage::Unsettled,
            step: revision.0,
            first_lent: None,
            first_borrowed: None,
            ..earlier
        };
        state.agreed.batch_gaps.insert(peer, gap);
    }
    for tagged in core::mem::take(&mut state.agreed.outbox).values() {
        state.agreed.restored_usage.insert(AttemptDay::of(&tagged.record), tagged.clone());
    }
    for (id, meter) in core::mem::take(&mut state.agreed.meters).iter() {
        let parts = state.leases.get(id).into_iter().flat_map(|lease| &lease.parts);
        let running = parts.zip(0..).filter(|(part, _)| part.outcome.is_none());
        let ranks = running.map(|(part, rank)| (part.node.clone(), rank)).collect();
        let restored = RestoredMeter { meter: meter.clone(), ranks, billed_until: Timestamp(0) };
        update_records(state, &restored);
        state.agreed.restored_meters.insert(*id, restored);
    }
}

/// No batch with the peer that is newer than the state has a record from before this time.
fn earliest_unsettled(state: &State, peer: &SiteId) -> Timestamp {
    let submitted = state.jobs.last().map(|(_, job)| job.submitted_at);
    let settled = state.settlements.get(peer).and_then(|it| it.last_batches.keys().last().copied());
    let before_backup = submitted.max(settled).unwrap_or_default();
    let borrowed = state.unbilled.values().map(|loan| loan.placed_at);
    let running = state.meters.values().map(|meter| meter.opened_at);
    let queued = state.outbox.values().chain(state.restored_usage.values());
    let queued = queued.map(|it| it.record.period.start);
    borrowed.chain(running).chain(queued).fold(before_backup, Timestamp::min)
}

/// The batches that are newer than the state.
fn gap_after(state: &State, peer: &SiteId, since: Timestamp) -> BatchGap {
    let settlement = state.settlements.get(peer).cloned().unwrap_or_default();
    BatchGap {
        since,
        last_lent: settlement.last_batches.values().copied().max().unwrap_or(0),
        last_borrowed: settlement.receipt.map_or(0, |receipt| receipt.number),
        last_entry: state.usage.entries,
        ..whole_gap(state.revision)
    }
}

fn whole_gap(revision: Revision) -> BatchGap {
    BatchGap {
        since: Timestamp(0),
        until: Timestamp(0),
        stage: FetchStage::Batches,
        step: revision.0,
        first_lent: None,
        first_borrowed: None,
        last_lent: 0,
        last_borrowed: 0,
        last_entry: 0,
    }
}

/// For a site that does not know when its lost history began.
pub(super) fn compare_all_batches(state: &mut State) {
    let gap = whole_gap(state.revision);
    state.agreed.batch_gaps = state.peers.keys().map(|peer| (peer.clone(), gap)).collect();
}

/// A recovering home answers batches, but issues no number that could prove a rollback of its only
/// controller. It therefore compares its batches once more.
pub(crate) fn handle_recovery_end(state: &mut State) {
    if state.version < ClusterVersion::V35 || state.controllers.len() > 1 {
        return;
    }
    let whole = whole_gap(state.revision);
    for peer in state.peers.keys().cloned().collect::<Vec<_>>() {
        let open = state.batch_gaps.get(&peer).copied().unwrap_or(whole);
        let gap = BatchGap { step: whole.step, first_borrowed: None, ..open };
        state.agreed.batch_gaps.insert(peer, gap);
    }
}

/// The restores at earlier versions have fetched nothing.
pub(crate) fn handle_upgrade(state: &mut State) {
    if !state.usage.restores.is_empty() {
        compare_all_batches(state);
    }
}

/// A restore may have lost an earlier peering with the site.
pub(crate) fn handle_join(state: &mut State, peer: &SiteId) {
    if state.last_restore.is_some() && !state.batch_gaps.contains(peer) {
        let gap = whole_gap(state.revision);
        state.agreed.batch_gaps.insert(peer.clone(), gap);
    }
}

/// Counts a node's readings for the attempts of the backup.
pub(crate) fn count(state: &mut State, command: &RecordParts) {
    for reading in &command.readings {
        let Some(restored) = state.agreed.restored_meters.get_mut(&reading.lease) else { continue };
        let Some(rank) = restored.ranks.get(&command.node) else { continue };
        restored.meter.count(*rank as usize, reading, command.at);
        let restored = restored.clone();
        update_records(state, &restored);
    }
}

fn update_records(state: &mut State, restored: &RestoredMeter) {
    let meter = &restored.meter;
    let status = if meter.is_signed { RecordStatus::Provisional } else { RecordStatus::Unsigned };
    for day in meter.days.iter().filter(|day| day.period.start >= restored.billed_until) {
        let record = tariffs::record_of(state, &meter.attempt, *day, meter.efficiency());
        let key = AttemptDay::of(&record);
        if !state.restored_usage.get(&key).is_some_and(|known| exceeds(&known.record, &record)) {
            let tags = Some(meter.tags.clone());
            state.agreed.restored_usage.insert(key, TaggedRecord { record, tags, status });
        }
    }
}

/// True if the estimate has time that the measurement lacks.
pub(super) fn exceeds(estimate: &UsageRecord, measured: &UsageRecord) -> bool {
    let tolerance = ESTIMATE_TOLERANCE.0.saturating_mul(measured.attempt.gpu_milli);
    estimate.gpu_micros > measured.gpu_micros.saturating_add(tolerance)
}

/// Makes the restored usage final, except for what a missing batch may bill already. After a
/// deferred fetch, the home disputes what is billed twice.
pub(crate) fn finalize(state: &mut State, fx: &mut Effects) {
    if state.recovering.is_some() {
        return;
    }
    state.agreed.restored_meters = Table::default();
    let all = state.restored_usage.clone();
    for (key, tagged) in all.iter() {
        let is_signed = tagged.status == RecordStatus::Provisional;
        let gap = state.batch_gaps.get(&key.home);
        if is_signed && gap.is_some_and(|gap| gap.stage != FetchStage::Deferred) {
            continue;
        }
        state.agreed.restored_usage.remove(key);
        let last_day = AttemptDay { day: Timestamp(u64::MAX), ..key.clone() };
        let mut tagged = tagged.clone();
        tagged.record.is_last = all.range(key.clone()..=last_day).nth(1).is_none();
        if is_signed {
            batches::enqueue(state, tagged);
        } else {
            journal::append_unsigned(state, fx, tagged);
        }
    }
}

/// A former peer signs nothing. Reports and statements keep saying that they lack its batches;
/// below `ClusterVersion::V35` only statements do.
pub(super) fn handle_departure(state: &mut State, fx: &mut Effects, peer: &SiteId) {
    if state.version < ClusterVersion::V35
        && let Some(gap) = state.agreed.batch_gaps.get_mut(peer)
    {
        gap.until = Timestamp(0);
    }
    for (id, restored) in state.restored_meters.clone().iter() {
        if restored.meter.attempt.home == *peer {
            state.agreed.restored_meters.remove(id);
        }
    }
    for (key, tagged) in state.restored_usage.clone().iter().filter(|(key, _)| key.home == *peer) {
        state.agreed.restored_usage.remove(key);
        journal::append_unsigned(state, fx, tagged.clone());
    }
}
