//! The record of a reservation.

use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{AccountId, GpuClass, NodeId, Revision};
use specs::unit::{GpuCount, Timestamp};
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
    }
}
