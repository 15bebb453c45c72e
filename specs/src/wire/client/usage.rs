//! Requests and views for usage reports, exports and statements.

use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::Blob;
use crate::id::{AccountId, SiteId};
use crate::unit::Timestamp;
use crate::usage::{
    Efficiency, Goodput, MonthClose, TaggedRecord, TimeSpan, UsageEntry, UsageTotals,
};

crate::message! {
    /// The entries of the usage journal that remain to be read. The first page fixes `last` and has
    /// the provisional records, so a record that becomes final meanwhile counts once.
    #[derive(Copy)]
    pub struct UsageCursor {
        1 => next: u64,
        2 => last: u64,
    }

    pub struct UsageQuery {
        1 => period: TimeSpan,
        2 => view: UsageView,
        /// For [`UsageView::ByLabel`].
        3 => label: String,
        /// Includes its subaccounts.
        4 => account: Option<AccountId>,
        5 => user: Option<String>,
        /// A job or an array, as for `job show`.
        6 => job: Option<String>,
        7 => cursor: Option<UsageCursor>,
    }

    /// The sum of a group's records. Several pages may have a row for one group.
    #[derive(Default)]
    pub struct UsageRow {
        1 => name: String,
        /// The records are those of guests.
        2 => is_lent: bool,
        3 => totals: UsageTotals,
        4 => unsigned: u64,
        5 => disputed: u64,
        6 => efficiency: Efficiency,
        /// The end of its latest record.
        7 => until: Timestamp,
        /// For a user that sees all accounts: the sum at the tenants' prices, while `totals` has
        /// the hosts' costs. Other users get that sum in `totals`.
        1560 => charged: Option<UsageTotals>,
        /// Credits and their reversals. Neither sum includes them.
        1561 => credited_nano_euros: u64,
        1562 => reversed_nano_euros: u64,
        /// In a report by job: the name of the job or the reservation, or a credit's reason.
        1850 => resource_name: Option<String>,
    }

    #[derive(Default)]
    pub struct UsagePage {
        1 => rows: Vec<UsageRow>,
        2 => records: Vec<TaggedRecord>,
        /// None after the last page.
        3 => cursor: Option<UsageCursor>,
        /// Entries of the journal that this controller lacks, of any period.
        4 => missing: u64,
        /// Provisional records that did not fit into the page.
        5 => omitted: u64,
        /// The account or user of the query that does not exist now. It may still have records.
        6 => unknown: Option<String>,
        /// On the first page: the sum for the jobs of the query. None from earlier releases.
        220 => goodput: Option<Goodput>,
        /// On the first page: the peers whose batches of the period a restore may have lost. Each
        /// also counts in `missing`, for clients of earlier releases.
        340 => awaited_peers: Vec<SiteId>,
        /// The peers among them whose peering has ended, so that nothing is fetched.
        2000 => departed_peers: Vec<SiteId>,
    }

    pub struct StatementQuery {
        1 => peer: SiteId,
        2 => month: TimeSpan,
        3 => cursor: Option<UsageCursor>,
    }

    pub struct StatementPage {
        /// The certificates of both sites' authorities, DER.
        1 => authorities: Vec<Blob>,
        2 => batches: Vec<UsageEntry>,
        /// As in [`UsagePage`], like the next fields.
        3 => cursor: Option<UsageCursor>,
        4 => missing: u64,
        340 => awaited_peers: Vec<SiteId>,
        /// This site, the peer, and then earlier sites of the peer's name. Empty from earlier
        /// releases.
        1420 => signers: Vec<SiteCertificates>,
        /// On the first page: the month's close with each site that has had the peer's name.
        1590 => closes: Vec<MonthClose>,
        /// On the first page: why the month is not closed with the current peer.
        1591 => open_reason: Option<String>,
        /// As in [`UsagePage`].
        2000 => departed_peers: Vec<SiteId>,
    }

    pub struct SiteCertificates {
        /// The certificates of all keys that one site has had, the oldest first.
        1 => certificates: Vec<Blob>,
    }

    /// A restored site requests the batches that it has signed with a peer.
    pub struct BatchQuery {
        1 => since: Timestamp,
        2 => cursor: Option<UsageCursor>,
    }

    #[derive(Default)]
    pub struct BatchPage {
        /// On the first page: the attempts of both directions that lack their last signed record.
        1 => unsettled: Vec<TaggedRecord>,
        2 => batches: Vec<UsageEntry>,
        /// As in [`UsagePage`], like the next field.
        3 => cursor: Option<UsageCursor>,
        4 => missing: u64,
        /// The sender's keys, which may have changed since the backup.
        1420 => chain: Option<crate::wire::rotation::KeyChain>,
    }
}

crate::enumeration! {
    /// The groups of a report, or the records of an export.
    pub enum UsageView {
        1 => ByAccount = "account",
        2 => ByUser = "user",
        3 => ByJob = "job",
        4 => ByPeer = "peer",
        5 => ByLabel = "label",
        6 => OwnRecords = "own-records",
        7 => LentRecords = "lent-records",
    }
}

impl UsageRow {
    /// Adds another row of the same group.
    pub fn add(&mut self, other: &Self) {
        self.totals = self.totals.plus(other.totals);
        self.charged = self.charged.into_iter().chain(other.charged).reduce(UsageTotals::plus);
        self.credited_nano_euros =
            self.credited_nano_euros.saturating_add(other.credited_nano_euros);
        self.reversed_nano_euros =
            self.reversed_nano_euros.saturating_add(other.reversed_nano_euros);
        self.unsigned += other.unsigned;
        self.disputed += other.disputed;
        self.efficiency = if other.until >= self.until {
            self.efficiency.followed_by(other.efficiency)
        } else {
            other.efficiency.followed_by(self.efficiency)
        };
        self.until = self.until.max(other.until);
    }
}
