//! Requests and views for reservations.

use alloc::string::String;
use alloc::vec::Vec;

use crate::id::{AccountId, GpuClass, JobId, NodeId, ReservationName, Revision};
use crate::unit::{GpuCount, Timestamp};

crate::message! {
    /// A time with a beginning and an end.
    pub struct Period {
        1 => start: Timestamp,
        2 => end: Timestamp,
    }

    /// Reserves GPUs, or nodes by their names, for an account.
    pub struct CreateReservationRequest {
        1 => name: ReservationName,
        2 => account: AccountId,
        /// The GPU class; none for any.
        3 => class: Option<GpuClass>,
        /// The site chooses nodes with this many GPUs in total; zero if nodes are named.
        4 => gpus: GpuCount,
        5 => nodes: Vec<NodeId>,
        6 => start: Timestamp,
        7 => end: Timestamp,
        /// Allows running jobs to continue into the reservation.
        8 => beside_jobs: bool,
        /// Evicts the jobs of other accounts when the reservation begins.
        9 => evicts: bool,
        /// Further times for which the same nodes are reserved, in order.
        10 => later: Vec<Period>,
        /// The account is not charged.
        1520 => is_maintenance: bool,
    }

    /// Ends a reservation, or cancels one that has not begun.
    pub struct DeleteReservationRequest {
        1 => name: ReservationName,
    }

    pub struct ReservationView {
        1 => name: ReservationName,
        2 => account: AccountId,
        3 => class: Option<GpuClass>,
        /// The requested number of GPUs; zero if nodes were named.
        4 => asked: GpuCount,
        /// The number of GPUs of the class on the reserved nodes.
        5 => gpus: GpuCount,
        /// The number of these GPUs in use by the account.
        6 => used: GpuCount,
        7 => nodes: Vec<NodeId>,
        8 => start: Timestamp,
        9 => end: Timestamp,
        10 => is_on: bool,
        /// Jobs of others that still run on its nodes.
        11 => others: Vec<JobId>,
        12 => by: String,
        13 => made_at: Timestamp,
        14 => number: Revision,
        15 => evicts: bool,
        /// The number of occurrences after this one. The next field is the end of the last.
        16 => times_left: u32,
        17 => last_end: Timestamp,
        /// The number of further jobs of other accounts, which the user may not see.
        18 => hidden_others: u32,
        1520 => is_maintenance: bool,
        /// Thousandths of GPUs for which the account pays now, although no job holds them.
        1521 => charged_milli: u64,
        /// A hard budget of its account is spent.
        1522 => is_over_budget: bool,
    }

    pub struct ReservationViews {
        1 => revision: Revision,
        2 => reservations: Vec<ReservationView>,
    }
}
