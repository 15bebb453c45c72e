//! After any restores, both sites have the same signed batches, and no day of an attempt counts
//! twice. Source: `specs/decisions/usage.md`.

use std::collections::BTreeSet;

use federation_core::Command;
use specs::codec::Message;
use specs::usage::{RecordStatus, TaggedRecord, TimeSpan, UsageBatch, UsageEntry};

use crate::access::world::{AccessWorld, MAIN, PEER};
use crate::invariant::BrokenProperties;
use crate::invariant::closed_months::{self, SiteBooks};
use crate::world::coverage::Mark;

pub(crate) fn note_close(world: &mut AccessWorld, command: &Command) {
    let Command::CloseMonths(_) = command else { return };
    let Some(mut month) = world.month.take() else { return };
    let closed = closed_months::note(&mut month, &books(world));
    world.month = Some(month);
    world.coverage.add(Mark::MonthsClosed, closed);
    world.coverage.add(Mark::MonthsClosedDuringFaults, closed * u64::from(world.has_faults()));
}

pub(crate) fn pending(world: &AccessWorld) -> BrokenProperties {
    let states = world.sites.iter().map(|site| &site.state);
    let unsettled = states.filter(|it| {
        !(it.batch_gaps.is_empty()
            && it.restored_usage.is_empty()
            && it.meters.is_empty()
            && it.outbox.is_empty())
    });
    unsettled
        .map(|state| ("usage: all records become final", format!("{:?}", state.own())))
        .chain(world.month.iter().flat_map(|it| closed_months::pending(it, &books(world))))
        .collect()
}

pub(crate) fn at_the_end(world: &AccessWorld) -> BrokenProperties {
    let mut broken = BrokenProperties::new();
    let [main, peer] = [MAIN, PEER].map(|site| batches(&world.usage[site]));
    if main != peer {
        let detail = format!("{} batches and {} batches", main.len(), peer.len());
        broken.push(("usage: a restored site has the batches of its peer", detail));
    }
    broken.extend(world.month.iter().flat_map(|it| closed_months::at_the_end(it, &books(world))));
    // Until it notices, a rolled-back site issues epochs again, and disputes loans that it has lost.
    if world.coverage.iter().any(|(mark, count)| mark == Mark::ControllersRolledBack && count > 0) {
        return broken;
    }
    for journal in &world.usage {
        let mut days = BTreeSet::new();
        for TaggedRecord { record, status, .. } in journal.iter().flat_map(|entry| &entry.records) {
            let day = TimeSpan::day_of(record.period.start).start;
            if *status == RecordStatus::Disputed {
                broken.push(("usage: a restore causes no dispute", format!("{record:?}")));
            } else if !days.insert((record.attempt.job, record.attempt.epoch, day)) {
                broken.push(("usage: one record for each day", format!("{record:?}")));
            }
        }
    }
    broken
}

fn books(world: &AccessWorld) -> [SiteBooks<'_>; 2] {
    [MAIN, PEER].map(|it| SiteBooks { state: &world.sites[it].state, journal: &world.usage[it] })
}

/// Encoded and sorted.
fn batches(journal: &[UsageEntry]) -> Vec<Vec<u8>> {
    let batches = journal.iter().filter_map(|entry| {
        let records = entry.records.iter().map(|it| it.record.clone()).collect();
        Some(UsageBatch { receipt: entry.receipt.clone()?, records }.encode())
    });
    let mut batches: Vec<_> = batches.collect();
    batches.sort_unstable();
    batches
}
