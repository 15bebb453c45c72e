//! Messages of the check of the network between nodes. `specs/decisions/0098-network-checks.md`
//! describes the protocol.

use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::Blob;
use crate::unit::Millis;

/// The built-in exchange has its result this long after rank 1 has received the port.
pub const EXCHANGE_LIMIT: Millis = Millis(5_000);

crate::enumeration! {
    /// How the check of a pair ended.
    pub enum PairEnd {
        1 => Passed = "passed",
        2 => Failed = "failed",
        /// The check shows nothing about the network, for example after a local error.
        3 => Inconclusive = "inconclusive",
    }
}

crate::message! {
    /// Identifies one check of two nodes.
    #[derive(Copy, PartialOrd, Ord)]
    pub struct PairId {
        /// Differs from leader to leader.
        1 => reign: u64,
        2 => number: u64,
    }

    /// Tells a node to check the network to one partner. Orders without it cancel the check.
    pub struct PairOrder {
        1 => id: PairId,
        /// A secret that only the two nodes have.
        2 => key: Blob,
        /// The addresses of the two nodes, by rank.
        3 => hosts: Vec<String>,
        /// Rank 0 listens, and rank 1 connects.
        4 => rank: u32,
        /// The port of rank 0. Zero until both nodes have reported this pair.
        5 => port: u32,
        /// Both nodes have a command and run no job, so the command replaces the exchange.
        6 => uses_command: bool,
    }

    /// What a node has measured.
    pub struct PairResult {
        1 => end: PairEnd,
        /// The rate of the slower direction. Zero if it is unknown, which never counts as slow.
        2 => bytes_per_second: u64,
        /// Empty for a pass.
        3 => why: String,
    }

    /// A node's progress with its current [`PairOrder`].
    pub struct PairStatus {
        1 => id: PairId,
        /// The port on which rank 0 listens. Zero from rank 1.
        2 => port: u32,
        /// Rank 1 reports the exchange in both directions. Both ranks report a command.
        3 => result: Option<PairResult>,
    }

    /// The part of a node's report that concerns the network check.
    #[derive(Default)]
    pub struct NetworkCheckReport {
        /// The time limit of the operator's command; none without a command.
        1 => command_limit: Option<Millis>,
        /// The nominal speed of the interface with the node's address, or zero. Only the rates of
        /// equally fast links are compared.
        2 => link_megabits: u32,
        3 => pair: Option<PairStatus>,
    }
}
