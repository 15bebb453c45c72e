//! Once a site has closed a month with a peer, neither countersigns another record of it. The close
//! leads to all of its batches, and both sites get it. Source: `specs/decisions/usage.md`.

use std::collections::BTreeSet;

use federation_core::{State, closes_of, departure_closes_of};
use specs::codec::Message;
use specs::id::SiteId;
use specs::site::PeeringStage;
use specs::usage::{MonthClose, RecordStatus, TimeSpan, UsageEntry};
use specs::version::ClusterVersion;

use super::BrokenProperties;
use crate::world::billing::WatchedMonth;

const FINAL: &str = "closes: no record follows the close of its month";
const COMPLETE: &str = "closes: a close leads to all batches of its month";
const AGREED: &str = "closes: both sites get the same close";

#[derive(Clone, Copy)]
pub(crate) struct SiteBooks<'a> {
    pub(crate) state: &'a State,
    pub(crate) journal: &'a [UsageEntry],
}

struct SitePair<'a> {
    names: [SiteId; 2],
    books: [SiteBooks<'a>; 2],
    month: TimeSpan,
}

/// Call this after each close. Returns the number of first closes that have records.
pub(crate) fn note(month: &mut WatchedMonth, sites: &[SiteBooks<'_>]) -> u64 {
    let mut count = 0;
    for pair in pairs(month.span, sites) {
        if pair.closes() != [None, None] && !month.closed.contains_key(&pair.names) {
            let records = pair.countersigned();
            count += u64::from(!records.is_empty());
            month.closed.insert(pair.names, records);
        }
    }
    count
}

pub(crate) fn pending(month: &WatchedMonth, sites: &[SiteBooks<'_>]) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for pair in pairs(month.span, sites).iter().filter(|pair| pair.can_close()) {
        let [one, other] = pair.closes();
        if one.is_none() || one != other {
            found.push((AGREED, format!("{:?} have the closes {one:?} and {other:?}", pair.names)));
        }
    }
    found
}

pub(crate) fn at_the_end(month: &WatchedMonth, sites: &[SiteBooks<'_>]) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for pair in pairs(month.span, sites) {
        let Some(closed) = month.closed.get(&pair.names) else { continue };
        let later = pair.countersigned().difference(closed).count();
        if later > 0 {
            found.push((FINAL, format!("{:?} have signed {later} more records", pair.names)));
        }
        for (close, books) in pair.closes().iter().zip(pair.books) {
            let fault = close.as_ref().and_then(|close| pair.fault_in_chains(close, books));
            found
                .extend(fault.map(|fault| (COMPLETE, format!("{:?}: {fault}", books.state.own()))));
        }
    }
    found
}

/// The close of a departure is complete too, unless the sites have joined again.
pub(crate) fn of_departures(month: &WatchedMonth, sites: &[SiteBooks<'_>]) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for pair in pairs(month.span, sites) {
        for (books, peer) in pair.books.into_iter().zip(pair.names.iter().rev()) {
            let close = departure_closes_of(books.state, peer, pair.month.start).pop();
            let fault = close.and_then(|close| pair.fault_in_chains(&close, books));
            found.extend(fault.map(|fault| (COMPLETE, format!("on leaving {peer}: {fault}"))));
        }
    }
    found
}

fn pairs<'a>(month: TimeSpan, sites: &[SiteBooks<'a>]) -> Vec<SitePair<'a>> {
    let mut pairs = Vec::new();
    for (position, one) in sites.iter().enumerate() {
        for other in &sites[position + 1..] {
            let Some((first, second)) = one.state.own().zip(other.state.own()) else { continue };
            let names = [first.clone(), second.clone()];
            pairs.push(SitePair { names, books: [*one, *other], month });
        }
    }
    pairs
}

impl SitePair<'_> {
    fn closes(&self) -> [Option<MonthClose>; 2] {
        [0, 1].map(|side| {
            closes_of(self.books[side].state, &self.names[1 - side], self.month.start).pop()
        })
    }

    fn can_close(&self) -> bool {
        self.books.iter().zip(self.names.iter().rev()).all(|(SiteBooks { state, .. }, peer)| {
            state.version >= ClusterVersion::BILLING
                && state.peers.contains(peer)
                && state.peering(peer).stage == PeeringStage::Active
        })
    }

    /// The batches of the month between the two sites.
    fn batches<'a>(&self, books: SiteBooks<'a>) -> Vec<&'a UsageEntry> {
        let batches = books.journal.iter().filter(|entry| {
            let Some(first) = entry.records.first() else { return false };
            entry.receipt.is_some()
                && self.month.contains(first.record.period.start)
                && self.names.contains(&first.record.attempt.home)
                && self.names.contains(&first.record.attempt.host)
        });
        batches.collect()
    }

    fn countersigned(&self) -> BTreeSet<Vec<u8>> {
        let batches = self.books.iter().flat_map(|books| self.batches(*books));
        let records = batches.flat_map(|batch| &batch.records);
        let signed = records.filter(|it| it.status == RecordStatus::Countersigned);
        signed.map(|it| it.record.encode()).collect()
    }

    /// Follows each batch to its predecessor, as the reader of a statement does.
    fn fault_in_chains(&self, close: &MonthClose, books: SiteBooks<'_>) -> Option<String> {
        let last = close.last_batches.iter().filter(|it| it.month == self.month.start);
        let mut named: BTreeSet<_> = last.map(|it| (&it.host, it.number)).collect();
        let mut batches = self.batches(books);
        batches.sort_by_key(|batch| batch.receipt.as_ref().map(|receipt| receipt.number));
        for batch in batches.into_iter().rev() {
            let host = &batch.records.first()?.record.attempt.host;
            let receipt = batch.receipt.as_ref()?;
            if named.remove(&(host, receipt.number)) {
                named.extend((receipt.previous > 0).then_some((host, receipt.previous)));
            } else if batch.records.iter().any(|it| it.status == RecordStatus::Countersigned) {
                return Some(format!("{close:?} omits batch {} of {host}", receipt.number));
            }
        }
        named.first().map(|(host, number)| format!("the journal lacks batch {number} of {host}"))
    }
}
