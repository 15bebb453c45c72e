//! The commands for usage records and budgets.

use alloc::vec::Vec;

use specs::id::{AccountId, SiteId};
use specs::signals::SiteCosts;
use specs::unit::Timestamp;
use specs::usage::{
    BatchReceipt, Budget, BudgetChange, MonthClose, TaggedRecord, UsageBatch, UsageEntry,
};
use specs::wire::client::{CreditRequest, TenantPrice};

use crate::state::restore::FetchStage;

specs::message! {
    /// Begins to meter the attempts from before the upgrade, and closes the loans whose records are
    /// overdue.
    pub struct ReviewMeters {
        1 => at: Timestamp,
    }

    /// Counts the unused GPUs of all reservations.
    pub struct CountReservations {
        1 => at: Timestamp,
    }

    /// At the home: a host has changed what it charges.
    pub struct RecordTariff {
        1 => host: SiteId,
        2 => costs: SiteCosts,
        /// None if the host sends no records.
        3 => gpu_watts: Option<u32>,
        4 => at: Timestamp,
    }

    /// At the home: stores a batch with its disputes. The shell adds the home's signature.
    pub struct AnswerBatch {
        1 => host: SiteId,
        2 => batch: UsageBatch,
        3 => at: Timestamp,
    }

    /// At the host: stores the current batch with the home's answer.
    pub struct SettleBatch {
        1 => home: SiteId,
        2 => receipt: BatchReceipt,
        3 => at: Timestamp,
    }

    pub struct CloseMonths {
        1 => peer: SiteId,
        2 => close: MonthClose,
        /// Present if this site signs it now. The shell adds that signature.
        3 => countersigned_at: Option<Timestamp>,
    }

    /// Stores what a restored site has fetched from a peer.
    pub struct RecoverUsage {
        1 => peer: SiteId,
        /// The step of the gap to which it applies.
        2 => step: u64,
        3 => unsettled: Vec<TaggedRecord>,
        /// The shell has verified both signatures.
        4 => batch: Option<UsageEntry>,
        /// The gap's stage afterwards.
        5 => stage: FetchStage,
        6 => at: Timestamp,
    }

    pub struct SetPrices {
        1 => prices: Vec<TenantPrice>,
    }

    /// Enters a credit, or its reversal.
    pub struct EnterCredit {
        1 => request: CreditRequest,
        2 => at: Timestamp,
    }

    pub struct SetBudget {
        1 => account: AccountId,
        2 => change: BudgetChange,
        3 => at: Timestamp,
    }

    /// Sets or clears the mark of a hard budget. Setting it stops the account's jobs.
    pub struct MarkBudget {
        1 => account: AccountId,
        /// The terms that the leader has reviewed, and the mark.
        2 => reviewed: Budget,
    }

    /// Replaces the accounts whose jobs may not start.
    pub struct SetSpentBudgets {
        1 => accounts: Vec<AccountId>,
    }
}
