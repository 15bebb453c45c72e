//! Which signed batches a restored site lacks.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use specs::id::SiteId;
use specs::unit::{Millis, Timestamp};
use specs::usage::{BATCH_RECORDS_MAX, BilledAttempt, TimeSpan, UsageEntry};
use specs::version::ClusterVersion;
use specs::wire::client::BatchPage;

use crate::command::{Command, RecoverUsage};
use crate::state::State;
use crate::state::restore::{BatchGap, FetchStage};

/// The assumed age of a backup whose time the state lacks. The packaged timer keeps none longer.
const BACKUP_AGE: Millis = Millis(7 * 86_400_000);

/// One pass over a peer's batches. It is obsolete once one of its commands has not taken effect.
#[derive(Debug, Clone)]
pub struct BatchFetch {
    own: SiteId,
    peer: SiteId,
    gap: BatchGap,
    /// The batches in this site's journal.
    stored: BTreeSet<BatchId>,
    is_peer_incomplete: bool,
}

/// The identity of a signed batch, which is the same at both sites.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchId {
    host: SiteId,
    number: u64,
    /// A host that is rolled back and replaces its key may repeat an answered batch. The home then
    /// disputes all records, and that answer must not hide the first one.
    is_fully_disputed: bool,
}

impl BatchId {
    /// None unless the entry is a batch.
    #[must_use]
    pub fn of(entry: &UsageEntry) -> Option<Self> {
        let receipt = entry.receipt.as_ref()?;
        let host = entry.records.first()?.record.attempt.host.clone();
        let mut positions = (0..).take(entry.records.len());
        let is_fully_disputed = positions.all(|position| receipt.disputes.contains_key(&position));
        Some(Self { host, number: receipt.number, is_fully_disputed })
    }
}

impl BatchFetch {
    /// None if the site has nothing to fetch from the peer.
    #[must_use]
    pub fn new(state: &State, peer: &SiteId) -> Option<Self> {
        Some(Self {
            own: state.own()?.clone(),
            peer: peer.clone(),
            gap: *state.batch_gaps.get(peer)?,
            stored: BTreeSet::new(),
            is_peer_incomplete: false,
        })
    }

    /// Only the batches with a record in this period are compared.
    #[must_use]
    pub fn period(&self) -> TimeSpan {
        TimeSpan { start: self.gap.since, ..TimeSpan::ALWAYS }
    }

    /// Call this for this site's entries of the period, before the first page with batches.
    pub fn handle_own_entry(&mut self, entry: &UsageEntry) {
        self.stored.extend(self.id_of(entry));
    }

    /// Returns the commands to commit, in their order.
    pub fn handle_page(&mut self, mut page: BatchPage, at: Timestamp) -> Vec<Command> {
        let mut commands = Vec::new();
        if self.gap.stage == FetchStage::Unsettled {
            page.unsettled.retain(|it| self.is_shared(&it.record.attempt));
            page.unsettled.sort_by_key(|it| it.record.period.start);
            for records in page.unsettled.chunks(BATCH_RECORDS_MAX) {
                commands.push(RecoverUsage { unsettled: records.to_vec(), ..self.next_step(at) });
            }
            self.gap.stage = FetchStage::Batches;
            commands.push(self.next_step(at));
        }
        for batch in page.batches {
            if self
                .id_of(&batch)
                .is_some_and(|id| self.is_after_backup(&id) && self.stored.insert(id))
            {
                commands.push(RecoverUsage { batch: Some(batch), ..self.next_step(at) });
            }
        }
        self.is_peer_incomplete |= page.missing > 0;
        if page.cursor.is_none() && !self.is_peer_incomplete {
            commands.push(RecoverUsage { stage: FetchStage::Complete, ..self.next_step(at) });
        }
        let mut commands: Vec<Command> = commands.into_iter().map(Command::RecoverUsage).collect();
        if page.cursor.is_none() && self.is_peer_incomplete {
            commands.extend(self.defer(at));
        }
        commands
    }

    /// The command that lets the site bill its restored usage without all of the peer's batches.
    pub fn defer(&mut self, at: Timestamp) -> Option<Command> {
        if self.gap.stage == FetchStage::Deferred {
            return None;
        }
        self.gap.stage = FetchStage::Deferred;
        Some(Command::RecoverUsage(self.next_step(at)))
    }

    /// The first of this site's entries that [`BatchFetch::handle_own_entry`] needs.
    #[must_use]
    pub fn first_own_entry(&self) -> u64 {
        self.gap.last_entry + 1
    }

    fn is_after_backup(&self, id: &BatchId) -> bool {
        let last = if id.host == self.own { self.gap.last_lent } else { self.gap.last_borrowed };
        id.number > last
    }

    fn next_step(&mut self, at: Timestamp) -> RecoverUsage {
        let BatchGap { step, stage, .. } = self.gap;
        self.gap.step += 1;
        RecoverUsage {
            peer: self.peer.clone(),
            step,
            unsettled: Vec::new(),
            batch: None,
            stage,
            at,
        }
    }

    /// None unless the entry is a batch of the two sites in the period.
    fn id_of(&self, entry: &UsageEntry) -> Option<BatchId> {
        let attempt = &entry.records.first()?.record.attempt;
        let is_in_period =
            entry.records.iter().any(|it| self.period().contains(it.record.period.start));
        BatchId::of(entry).filter(|_| is_in_period && self.is_shared(attempt))
    }

    fn is_shared(&self, BilledAttempt { home, host, .. }: &BilledAttempt) -> bool {
        (*home == self.own && *host == self.peer) || (*home == self.peer && *host == self.own)
    }
}

/// True if the entry is a batch that this site has signed with the peer.
#[must_use]
pub fn is_batch_with(entry: &UsageEntry, peer: &SiteId) -> bool {
    let attempt = entry.records.first().map(|it| &it.record.attempt);
    entry.receipt.is_some() && attempt.is_some_and(|it| it.home == *peer || it.host == *peer)
}

/// The peers whose batches of the period are still to be fetched.
#[must_use]
pub fn awaited_peers(state: &State, period: TimeSpan) -> Vec<SiteId> {
    let gaps = state.batch_gaps.iter().filter(|(_, gap)| {
        period.intersection(TimeSpan { start: gap.since, end: gap.until }).length() > Millis::ZERO
    });
    gaps.map(|(peer, _)| peer.clone()).collect()
}

/// True if a restore may have lost batches of the month, or has yet to bill some of its time.
#[must_use]
pub fn lacks_batches(state: &State, peer: &SiteId, month: TimeSpan) -> bool {
    let is_unfetched = state.version < ClusterVersion::COPIES || state.batch_gaps.contains(peer);
    let affected = TimeSpan { end: month.end.after(BACKUP_AGE), ..month };
    let was_restored = state.usage.restores.iter().any(|restore| affected.contains(restore.at));
    let is_unbilled =
        state.restored_usage.keys().any(|key| key.home == *peer && month.contains(key.day));
    (is_unfetched && was_restored) || is_unbilled || awaited_peers(state, month).contains(peer)
}

/// True until a restored home knows the loans that the host has yet to bill.
pub fn awaits_loans(state: &State, host: &SiteId) -> bool {
    state.batch_gaps.get(host).is_some_and(|gap| gap.stage == FetchStage::Unsettled)
}
