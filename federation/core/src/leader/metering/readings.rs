//! The latest readings of nodes. They arrive every second, and few of them enter the log.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use federation_state::command::{Command, RecordParts};
use federation_state::state::State;
use federation_state::state::metering::{Meter, MeteredPart};
use specs::id::{JobId, LeaseId, NodeId};
use specs::unit::{Instant, Millis, Timestamp};
use specs::usage::{GpuLoad, MeterReading, TimeSpan};
use specs::wire::agent::{AttemptPhase, AttemptReport, Ending, NodeReport};

use crate::leader::clock::LeaderClock;

/// Readings are committed this often. A leader that fails together with a node loses the rest.
const COMMIT_INTERVAL: Millis = Millis(60_000);
/// A site with more meters than this commits proportionally less often.
const METERS_PER_INTERVAL: usize = 10_000;
/// A load counts for this long after its report.
pub(super) const LOAD_REACH: Millis = Millis(25_000);

#[derive(Debug, Clone, Default)]
pub(crate) struct LatestReadings(BTreeMap<NodeId, NodeReadings>);

specs::collections!(LatestReadings: 0);

#[derive(Debug, Clone)]
struct NodeReadings {
    heard_at: Instant,
    readings: Vec<MeterReading>,
    loads: Vec<LeaseLoad>,
}

#[derive(Debug, Clone, Copy)]
struct LeaseLoad {
    lease: LeaseId,
    /// None for a guest.
    own_job: Option<JobId>,
    load: GpuLoad,
}

impl NodeReadings {
    fn recent_loads(&self, now: Instant) -> &[LeaseLoad] {
        if now.since(self.heard_at) <= LOAD_REACH { &self.loads } else { &[] }
    }
}

impl LatestReadings {
    /// Returns the readings to commit together with `updates`, the starts and ends of the report.
    pub(crate) fn handle_report(
        &mut self,
        clock: LeaderClock,
        state: &State,
        report: &NodeReport,
        updates: &[AttemptReport],
    ) -> Vec<MeterReading> {
        let earlier = self.0.remove(&report.node).map(|it| it.readings).unwrap_or_default();
        let is_restart =
            state.nodes.get(&report.node).is_some_and(|it| it.incarnation < report.incarnation);
        let mut readings = Vec::new();
        let mut loads = Vec::new();
        let mut due = Vec::new();
        let mut is_due = is_restart;
        for lease in state.leases_of(&report.node) {
            let Some(meter) = state.meters.get(&lease.id) else { continue };
            let rank = lease.parts.iter().position(|part| part.node == report.node);
            let Some(part) = rank.and_then(|rank| meter.parts.get(rank)) else { continue };
            let known = earlier.iter().find(|it| it.lease == lease.id).copied();
            let reported = reading_of(report, lease.id, meter, clock.at);
            let has_update = updates.iter().any(|it| it.lease == lease.id);
            // A delayed report is behind. But the end may precede the last running reading.
            let newer =
                reported.filter(|new| has_update || known.is_none_or(|it| it.ran <= new.ran));
            let Some(latest) = newer.or(known) else { continue };
            // A restarted agent has begun its counters anew.
            due.extend(known.filter(|it| it.counted_from != latest.counted_from));
            if has_update {
                due.push(latest);
            } else {
                is_due |= needs_commit(state, part, &latest);
            }
            readings.push(latest);
            if let Some(&load) = report.gpu_loads.get(&lease.id) {
                let own_job = state.is_own(&meter.attempt.home).then_some(lease.job);
                loads.push(LeaseLoad { lease: lease.id, own_job, load });
            }
        }
        // All readings of the node share one command.
        if is_due {
            due.extend(&readings);
        }
        if !readings.is_empty() {
            self.0
                .insert(report.node.clone(), NodeReadings { heard_at: clock.now, readings, loads });
        }
        due.extend(restored_readings(state, report, clock.at));
        due
    }

    /// Commits what a node had reported when it fell silent, before its attempts are given up.
    pub(crate) fn flush(&mut self, state: &State, node: &NodeId, at: Timestamp) -> Option<Command> {
        let mut readings = self.0.get(node)?.readings.clone();
        readings.retain(|reading| {
            committed(state, node, reading.lease).is_some_and(|ran| ran < reading.ran)
        });
        if readings.is_empty() {
            self.forget(node);
            return None;
        }
        let incarnation = state.nodes.get(node)?.incarnation;
        Some(Command::RecordParts(RecordParts {
            node: node.clone(),
            incarnation,
            attempts: Vec::new(),
            at,
            readings,
        }))
    }

    pub(crate) fn forget(&mut self, node: &NodeId) {
        self.0.remove(node);
    }

    /// The load of each of this site's jobs on each of its nodes.
    pub(crate) fn own_loads(&self, now: Instant) -> impl Iterator<Item = (JobId, GpuLoad)> {
        let loads = self.0.values().flat_map(move |node| node.recent_loads(now));
        loads.filter_map(|it| Some((it.own_job?, it.load)))
    }

    /// The load of a lease on all its nodes.
    pub(crate) fn load(&self, now: Instant, state: &State, id: LeaseId) -> Option<GpuLoad> {
        let nodes = running_nodes(state, id).filter_map(|(_, node)| self.0.get(node));
        let loads = nodes.flat_map(|node| node.recent_loads(now)).filter(|it| it.lease == id);
        loads.map(|it| it.load).reduce(GpuLoad::plus)
    }

    /// The meter with the last reading of each node.
    pub(crate) fn reported(
        &self,
        clock: LeaderClock,
        state: &State,
        id: LeaseId,
        meter: &Meter,
    ) -> Meter {
        let mut meter = meter.clone();
        for (rank, node) in running_nodes(state, id) {
            self.count_latest(clock, node, id, rank, &mut meter);
        }
        meter
    }

    /// The meter as it probably is now. A suspected node counts until it was last heard.
    pub(crate) fn current(
        &self,
        clock: LeaderClock,
        state: &State,
        id: LeaseId,
        meter: &Meter,
    ) -> Meter {
        let mut meter = meter.clone();
        for (rank, node) in running_nodes(state, id) {
            let counted_until = meter.parts.get(rank).and_then(MeteredPart::counted_until);
            let age = self.count_latest(clock, node, id, rank, &mut meter);
            let unheard = age.unwrap_or(clock.at.since(counted_until.unwrap_or(clock.at)));
            if state.nodes.get(node).is_some_and(|node| node.suspicion.is_none()) {
                meter.extrapolate(rank, unheard.min(commit_interval(state).times(2)));
            }
        }
        meter
    }

    /// Adds the node's last reading to the meter, and returns its age.
    fn count_latest(
        &self,
        clock: LeaderClock,
        node: &NodeId,
        id: LeaseId,
        rank: usize,
        meter: &mut Meter,
    ) -> Option<Millis> {
        let latest = self.0.get(node)?;
        meter.count(rank, latest.readings.iter().find(|it| it.lease == id)?, clock.at);
        Some(clock.now.since(latest.heard_at))
    }
}

/// The nodes on which the lease has not ended, by rank.
fn running_nodes(state: &State, id: LeaseId) -> impl Iterator<Item = (usize, &NodeId)> {
    let parts = state.leases.get(&id).into_iter().flat_map(|lease| &lease.parts);
    let running = parts.enumerate().filter(|(_, part)| part.outcome.is_none());
    running.map(|(rank, part)| (rank, &part.node))
}

/// The readings that add time to the attempts from before a restore.
fn restored_readings(
    state: &State,
    report: &NodeReport,
    at: Timestamp,
) -> impl Iterator<Item = MeterReading> {
    report.attempts.iter().filter_map(move |attempt| {
        let restored = state.restored_meters.get(&attempt.lease)?;
        let part = restored.meter.parts.get(*restored.ranks.get(&report.node)? as usize)?;
        reading_of(report, attempt.lease, &restored.meter, at)
            .filter(|it| it.ran > part.reading.ran)
    })
}

/// The committed run time of the node's part of a lease, unless that part has ended.
fn committed(state: &State, node: &NodeId, lease: LeaseId) -> Option<Millis> {
    let (rank, _) = running_nodes(state, lease).find(|(_, it)| *it == node)?;
    Some(state.meters.get(&lease)?.parts.get(rank)?.reading.ran)
}

fn commit_interval(state: &State) -> Millis {
    COMMIT_INTERVAL.times(state.meters.len().div_ceil(METERS_PER_INTERVAL) as u64)
}

/// True for a part's first reading, its first of a day, and periodically.
fn needs_commit(state: &State, part: &MeteredPart, reading: &MeterReading) -> bool {
    let Some(until) = part.counted_until() else { return true };
    let added = reading.ran.minus(part.reading.ran);
    added >= commit_interval(state) || until.after(added) > TimeSpan::day_of(until).end
}

/// An agent or a supervisor of an earlier release has only timestamps.
fn reading_of(
    report: &NodeReport,
    lease: LeaseId,
    meter: &Meter,
    at: Timestamp,
) -> Option<MeterReading> {
    if let Some(reading) = report.readings.iter().find(|it| it.lease == lease) {
        return Some(*reading);
    }
    let attempt = report.attempts.iter().find(|it| it.lease == lease)?;
    // The end of a lost attempt is the time at which its agent came back.
    let is_lost = attempt.outcome.as_ref().is_some_and(|it| it.ending == Ending::Lost);
    if is_lost || attempt.started_at == Timestamp(0) {
        return None;
    }
    let ended_at = if attempt.phase == AttemptPhase::Ended { attempt.ended_at } else { at };
    let mut ran = ended_at.since(attempt.started_at);
    if !meter.is_inherited {
        ran = ran.min(at.since(meter.opened_at));
    }
    Some(MeterReading { lease, ran, ..MeterReading::default() })
}
