//! The record of a reservation, and the meter of its unused GPUs.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::id::{AccountId, GpuClass, NodeId, Revision};
use specs::unit::{GpuCount, Timestamp};
use specs::usage::{BilledAttempt, TimeSpan, UsageTags};
use specs::wire::client::Period;

specs::message! {
    /// Nodes that are reserved for an account for a period.
    pub struct Reservation {
        /// The revision at which it was created.
        1 => number: Revision,
        2 => account: AccountId,
        /// The requested GPU class; none for any.
        3 => class: Option<GpuClass>,
        /// The requested number of GPUs; zero if the nodes were named.
        4 => gpus: GpuCount,
        /// Invariant: not empty, sorted, and in no other reservation at the same time; none has
        /// granted GPUs.
        5 => nodes: Vec<NodeId>,
        /// Invariant: before the end.
        6 => start: Timestamp,
        7 => end: Timestamp,
        /// The operator who created it, and when.
        8 => by: String,
        9 => made_at: Timestamp,
        /// Jobs of other accounts that still run on its nodes are stopped when it begins.
        10 => evicts: bool,
        /// Its further periods. Invariant: sorted, and not overlapping.
        11 => later: Vec<Period>,
        /// Its account is not charged. Absent below `ClusterVersion::BILLING`.
        1520 => is_maintenance: bool,
    }

    #[derive(PartialOrd, Ord)]
    pub struct ReservationKey {
        1 => account: AccountId,
        2 => number: Revision,
    }

    /// The unused GPUs of a reservation's current period, once that has begun.
    pub struct ReservationMeter {
        /// It never falls, so no time counts twice.
        1 => counted_until: Timestamp,
        /// The end of the period.
        2 => end: Timestamp,
        /// Invariant: sorted by class.
        3 => classes: Vec<UnusedGpus>,
    }

    /// The unused GPUs of one class.
    pub struct UnusedGpus {
        /// Its `gpu_milli` is the *rate*: the GPUs that are unused since the last count.
        1 => terms: BilledAttempt,
        2 => tags: Arc<UsageTags>,
        /// The days without a record, ascending.
        3 => days: Vec<UnusedDay>,
    }

    #[derive(Copy)]
    pub struct UnusedDay {
        1 => period: TimeSpan,
        2 => gpu_micros: u64,
    }
}

impl Reservation {
    pub(crate) fn key(&self) -> ReservationKey {
        ReservationKey { account: self.account.clone(), number: self.number }
    }
}
