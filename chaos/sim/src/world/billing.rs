//! The ground truth about the GPUs that accounts hold, their budgets, and closed months. GPU time is
//! in microseconds, which are milliseconds times thousandths of a GPU.

use std::collections::{BTreeMap, BTreeSet};

use specs::id::{AccountId, LeaseId, SiteId};
use specs::unit::Millis;
use specs::usage::TimeSpan;

use super::node_ref::NodeRef;
use crate::machine::clock::Time;

/// Wall clocks jump by this much, because sites close a month 15 minutes after its end.
pub(crate) const CLOCK_JUMP: Millis = Millis(17 * 60_000);

#[derive(Debug, Clone, Default)]
pub(crate) struct BillingOracle {
    /// The thousandths of GPUs that each part of an exclusive attempt holds.
    pub(crate) exclusive: BTreeMap<(NodeRef, LeaseId), u64>,
    /// By site and account.
    pub(crate) unused: BTreeMap<(usize, AccountId), UnusedTime>,
    /// The sites at which a job executes although its hard budget is spent.
    pub(crate) overdrafts: BTreeMap<usize, Overdraft>,
    /// None if the wall clocks jump only after all jobs have ended.
    pub(crate) jumps_at: Option<Time>,
    pub(crate) has_jumped: bool,
    pub(crate) month: WatchedMonth,
}

/// The reserved GPUs of one account that no job holds.
#[derive(Debug, Clone, Default)]
pub(crate) struct UnusedTime {
    pub(crate) milli: u64,
    pub(crate) counted_until: Time,
    pub(crate) gpu_micros: u64,
    pub(crate) unseen: Vec<UnseenChange>,
    /// The GPU time of all changes while they were unseen.
    pub(crate) uncertain_micros: u64,
}

/// A change in the unused GPUs that no leader may have counted yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UnseenChange {
    pub(crate) milli: u64,
    /// The site has had a leader since then.
    pub(crate) since: Time,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Overdraft {
    pub(crate) since: Time,
    /// A fault may have delayed the stop.
    pub(crate) is_disturbed: bool,
}

/// The month that ends during a run.
#[derive(Debug, Clone, Default)]
pub(crate) struct WatchedMonth {
    pub(crate) span: TimeSpan,
    /// The encoded records that two sites had countersigned when the first of them closed it.
    pub(crate) closed: BTreeMap<[SiteId; 2], BTreeSet<Vec<u8>>>,
}
