//! Each attempt is counted once, for the time that it ran. Two honest sites sign the same records,
//! and dispute none. Source: `specs/decisions/usage.md`.

use std::collections::{BTreeMap, BTreeSet};

use federation_core::{Command, State};
use specs::site::PeeringStage;
use specs::usage::{RecordStatus, TaggedRecord, TimeSpan, UsageRecord};
use specs::version::ClusterVersion;

use super::BrokenProperties;
use super::closed_months::SiteBooks;
use crate::world::clusters::ENDED_BY_CLUSTER;
use crate::world::{NodeRef, Site, World};

/// The GPU time of one attempt at its host.
#[derive(Debug, Default)]
struct GpuTimes {
    /// On the nodes that were not given up.
    reported: u64,
    recorded: u64,
    measured: u64,
}

pub(super) fn note_ends(world: &mut World, site: usize, command: &Command, before: &State) {
    let allocated = before.node_requests.values().filter(|request| request.meter.is_some());
    let attempts = allocated.map(|request| &request.spec.attempt);
    world.clusters.billed.extend(attempts.map(|attempt| (attempt.job, attempt.epoch)));
    let Command::RecordParts(command) = command else { return };
    let Some(times) = &mut world.oracle.run_times else { return };
    let Some(node) = world.sites[site].nodes.iter().position(|it| it.id == command.node) else {
        return;
    };
    let ends = command
        .attempts
        .iter()
        .filter(|it| it.outcome.as_ref().is_some_and(|it| it.detail != ENDED_BY_CLUSTER));
    for report in ends.filter(|it| it.started_at.0 > 0) {
        let part = before.leases.get(&report.lease).and_then(|lease| lease.part(&command.node));
        if let Some(time) = times.get_mut(&(NodeRef { site, node }, report.lease)) {
            time.is_reported |= part.is_some_and(|part| part.outcome.is_none());
        }
    }
}

pub(super) fn left_over(world: &World) -> impl Iterator<Item = String> {
    let waiting = world.sites.iter().filter(|site| {
        let state = site.log.latest();
        !state.meters.is_empty()
            || (world.knobs.has_billing && !state.reservations.is_empty())
            || !state.outbox.is_empty()
    });
    waiting.map(|site| format!("{} has usage without a final record", site.name))
}

pub(super) fn at_the_end(world: &World) -> BrokenProperties {
    let mut broken = miscounted(world);
    let is_settled = !has_forced_departure(world);
    for site in &world.sites {
        let mut days = BTreeSet::new();
        for TaggedRecord { record, status, .. } in site.log.attempt_records() {
            let attempt = &record.attempt;
            let day = TimeSpan::day_of(record.period.start);
            // Init containers have records of their own.
            let is_single = days.insert((attempt.job, attempt.epoch, day.start))
                || world.oracle.init_failures.contains_key(&attempt.job);
            if *status != RecordStatus::Disputed && (!is_single || record.period.end > day.end) {
                broken
                    .push(("usage: one record for each day", format!("{}: {record:?}", site.name)));
            }
            let mut parties =
                world.sites.iter().filter(|it| it.name == attempt.home || it.name == attempt.host);
            let signs = attempt.home != attempt.host
                && parties.clone().all(|it| it.log.latest().version >= ClusterVersion::USAGE);
            let is_agreed = *status == RecordStatus::Countersigned
                && parties.all(|party| has_copy(party, site, record));
            if is_settled && signs && !is_agreed {
                broken.push((
                    "usage: both sites sign",
                    format!("{}: {status} {record:?}", site.name),
                ));
            }
        }
    }
    broken
}

/// The lost time is not signed, and a site below `BILLING` does not store it.
fn has_copy(party: &Site, owner: &Site, record: &UsageRecord) -> bool {
    let version = party.log.latest().version.min(owner.log.latest().version);
    party.log.records().any(|it| {
        let mut copy = it.record.clone();
        if version < ClusterVersion::BILLING {
            copy.lost_micros = record.lost_micros;
        }
        copy == *record
    })
}

pub(super) fn books(sites: &[Site]) -> Vec<SiteBooks<'_>> {
    sites.iter().map(|it| SiteBooks { state: it.log.latest(), journal: &it.log.usage }).collect()
}

pub(super) fn has_forced_departure(world: &World) -> bool {
    let mut entries = world.sites.iter().flat_map(|site| &site.log.entries);
    entries.any(|entry| matches!(&*entry.command, Command::SetPeering(it) if it.stage == PeeringStage::Forced))
}

fn miscounted(world: &World) -> BrokenProperties {
    let mut attempts: BTreeMap<_, GpuTimes> = BTreeMap::new();
    for ((at, _), time) in world.oracle.run_times.iter().flatten() {
        if world.sites[at.site].log.latest().version < ClusterVersion::USAGE {
            continue;
        }
        let ran = world.measured_time(*at, time);
        let times = attempts.entry((time.known.job, time.known.epoch)).or_default();
        times.measured += ran.0 * time.gpu_milli;
        times.reported += u64::from(time.is_reported) * ran.0 * time.gpu_milli;
    }
    for (attempt, gpu_micros) in &world.oracle.init_times {
        attempts.entry(*attempt).or_default().measured += gpu_micros;
    }
    for site in &world.sites {
        for record in site
            .log
            .attempt_records()
            .map(|it| &it.record)
            .filter(|it| it.attempt.host == site.name)
        {
            attempts.entry((record.attempt.job, record.attempt.epoch)).or_default().recorded +=
                record.gpu_micros;
        }
    }
    attempts.retain(|attempt, _| !world.clusters.billed.contains(attempt));
    attempts.retain(|_, times| !(times.reported..=times.measured).contains(&times.recorded));
    attempts
        .iter()
        .map(|attempt| ("usage: each attempt counts once", format!("{attempt:?}")))
        .collect()
}
