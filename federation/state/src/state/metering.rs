//! The usage that has no final record yet. All of it is absent below `ClusterVersion::USAGE`.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use specs::id::{Epoch, JobId, NodeId, Revision, SiteId};
use specs::signals::Price;
use specs::unit::{Millis, Timestamp};
use specs::usage::{
    BatchReceipt, BilledAttempt, Consumption, EnergyRates, LastBatch, MeterReading, MonthClose,
    Spending, TimeSpan, UsageDispute, UsageEntry, UsageTags,
};

use super::access::ChainHash;

specs::message! {
    #[derive(Default)]
    pub struct UsageHead {
        /// The number and the hash of the newest entry of the usage journal.
        1 => entries: u64,
        2 => hash: Option<ChainHash>,
        /// The number of the newest record that has entered the outbox.
        3 => last_queued: u64,
        /// Attempts from before the upgrade run without a meter.
        4 => has_unmetered: bool,
        /// The oldest first.
        5 => restores: Vec<JournalRestore>,
    }

    /// A jump in the numbers of the usage journal. The site may have used some of the skipped numbers
    /// between the backup and the restore.
    #[derive(Copy)]
    pub struct JournalRestore {
        1 => at: Timestamp,
        /// The newest entry at the time of the backup.
        2 => last_in_backup: u64,
        3 => last_skipped: u64,
        /// The backup's revision. Absent below `ClusterVersion::COPIES`, where a restore recovers
        /// no usage.
        340 => backup: Option<Revision>,
    }

    /// The usage of a lease with GPUs.
    pub struct Meter {
        1 => attempt: BilledAttempt,
        2 => tags: Arc<UsageTags>,
        /// No earlier time counts.
        3 => opened_at: Timestamp,
        /// The attempt was placed before the upgrade.
        4 => is_inherited: bool,
        /// Its home expects signed records.
        5 => is_signed: bool,
        /// In the order of the lease's parts.
        6 => parts: Vec<MeteredPart>,
        /// The days without a record, ascending.
        7 => days: Vec<MeteredDay>,
        /// On temporary nodes: the time since `opened_at` that is counted for all of them. Such a
        /// meter outlives its lease. Absent below `ClusterVersion::SHARED_ENGINES`.
        570 => held: Option<Millis>,
        /// A fault of this site has ended the attempt, and destroyed its work since then. Absent
        /// below `ClusterVersion::BILLING`.
        1500 => lost_since: Option<Timestamp>,
    }

    /// The meter of an attempt that ran at the time of the backup.
    pub struct RestoredMeter {
        1 => meter: Meter,
        /// The nodes on which it had not ended.
        2 => ranks: BTreeMap<NodeId, u32>,
        /// The earlier days have signed records.
        3 => billed_until: Timestamp,
    }

    #[derive(Copy, Default)]
    pub struct MeteredPart {
        /// By the leader's clock at the first reading. Run time is laid on the calendar from here,
        /// so no later step of a clock changes it.
        1 => started_at: Option<Timestamp>,
        /// The totals that are counted.
        2 => reading: MeterReading,
        /// The thousandths of a GPU that an exclusive job holds on the node beyond its request.
        /// Zero below `ClusterVersion::BILLING`.
        1500 => unused_milli: u64,
    }

    #[derive(Copy)]
    pub struct MeteredDay {
        1 => period: TimeSpan,
        2 => consumption: Consumption,
    }

    #[derive(PartialOrd, Ord)]
    pub struct LoanKey {
        1 => host: SiteId,
        2 => job: JobId,
        3 => epoch: Epoch,
    }

    /// A loan whose last record the home lacks. It may outlive its job. Its times are by the clocks
    /// of the home's leaders.
    pub struct UnbilledLoan {
        1 => attempt: BilledAttempt,
        2 => tags: Arc<UsageTags>,
        3 => is_signed: bool,
        4 => placed_in: Revision,
        5 => placed_at: Timestamp,
        /// When the home learned of its end, or gave it up.
        6 => ended_at: Option<Timestamp>,
        /// When it ran, as far as the home knows. The end is open while it runs.
        7 => ran: TimeSpan,
        /// The end of the last day with a record.
        8 => billed_until: Timestamp,
        9 => billed_gpu_micros: u64,
        /// It has temporary nodes. Absent below `ClusterVersion::SHARED_ENGINES`.
        570 => counts_allocation: bool,
    }

    #[derive(PartialOrd, Ord)]
    pub struct OutboxKey {
        1 => home: SiteId,
        2 => number: u64,
    }

    /// The exchange of batches with one peer.
    #[derive(Default)]
    pub struct Settlement {
        /// As a host: how many of the oldest records in the outbox are the current batch.
        /// Invariant: it changes only with the home's answer, unless it is zero.
        1 => batch_records: u32,
        /// As a host: the last answered batch of each recent month, by the month's start.
        2 => last_batches: BTreeMap<Timestamp, u64>,
        /// As a home: the answer to the last batch.
        3 => receipt: Option<BatchReceipt>,
        4 => disputes: Vec<UsageDispute>,
        /// No earlier record is countersigned. Absent below `ClusterVersion::BILLING`, like the
        /// next field.
        1590 => closed_until: Timestamp,
        /// The last batches of both directions, for the months that are not closed.
        1591 => unclosed: Vec<LastBatch>,
    }

    /// The closes with all sites that have had one name.
    #[derive(Default)]
    pub struct PeerCloses {
        /// In the order in which they were stored.
        1 => all: Vec<MonthClose>,
    }

    /// What a site charges.
    pub struct Tariff {
        /// Without their dates.
        1 => prices: Vec<Price>,
        /// None for a host that sends no records.
        2 => gpu_watts: Option<u32>,
        /// Ascending. The first also applies to all earlier times.
        3 => history: Vec<TariffStep>,
    }

    #[derive(Copy)]
    pub struct TariffStep {
        1 => since: Timestamp,
        2 => rates: EnergyRates,
        /// In millionths.
        3 => pue: u64,
        /// The estimate of power, if it has changed since. Invariant: the last step has none.
        /// Absent below `ClusterVersion::BILLING`.
        1590 => former_watts: Option<u32>,
    }

    /// The final records of an account and its subaccounts.
    #[derive(Default)]
    pub struct MonthlySpending {
        /// By the month's start.
        1 => months: BTreeMap<Timestamp, Spending>,
    }
}

impl MeteredPart {
    /// The time up to which it is counted.
    pub fn counted_until(&self) -> Option<Timestamp> {
        Some(self.started_at?.after(self.reading.ran))
    }
}

impl LoanKey {
    pub(crate) fn of(attempt: &BilledAttempt) -> Self {
        Self { host: attempt.host.clone(), job: attempt.job, epoch: attempt.epoch }
    }
}

impl UsageHead {
    /// Removes the records that a restore counts again. Only an entry that an operator has copied
    /// from a lost controller has any.
    pub fn remove_duplicates(&self, entry: &mut UsageEntry) {
        let mut restores = self.restores.iter();
        let skipped_by =
            restores.find(|it| it.last_in_backup < entry.number && entry.number <= it.last_skipped);
        let Some(backup) = skipped_by.and_then(|restore| restore.backup) else { return };
        entry.records.retain(|it| {
            it.record.attempt.home == it.record.attempt.host
                && it.tags.as_ref().is_some_and(|tags| tags.admitted_in > backup)
        });
    }

    /// The numbers that the restores below `ClusterVersion::COPIES` have skipped. A copied entry
    /// with such a number counts in full.
    pub fn unrecovered_entries(&self) -> impl Iterator<Item = Range<u64>> {
        let early = self.restores.iter().filter(|it| it.backup.is_none());
        early.map(|it| it.last_in_backup + 1..it.last_skipped + 1)
    }

    /// The numbers of the entries that certainly exist, and that may have records of the period.
    #[must_use]
    pub fn required_entries(&self, period: TimeSpan) -> Vec<Range<u64>> {
        let mut required = Vec::new();
        let mut first = 1;
        for restore in &self.restores {
            if period.start < restore.at {
                required.push(first..restore.last_in_backup + 1);
            }
            first = restore.last_skipped + 1;
        }
        required.push(first..self.entries + 1);
        required
    }
}
