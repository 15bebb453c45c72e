//! Messages of the check of the network between nodes. `specs/decisions/node-health.md`
//! describes the protocol.

use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::Blob;
use crate::id::{NodeId, RequestId};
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

    /// The result of a check for one node.
    pub enum NetworkVerdict {
        1 => Passed = "passed",
        /// It failed with partners that pass.
        2 => Failed = "failed",
        /// It was slow with partners that pass.
        3 => Slow = "slow",
        /// It did not pass, but the fault may be another's.
        4 => Undecided = "undecided",
        /// It took no part.
        5 => Skipped = "skipped",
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
        /// Zero if it is unknown, which never counts as slow. A failure has a rate only if the data
        /// arrived, but with too many lost packets.
        2 => bytes_per_second: u64,
        /// Empty for a pass.
        3 => why: String,
    }

    /// A node's progress with its current [`PairOrder`].
    pub struct PairStatus {
        1 => id: PairId,
        /// The port on which rank 0 listens. Zero from rank 1.
        2 => port: u32,
        /// Each rank reports the direction in which it sends.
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

    /// Begins a check, or waits for the one with this id. A new leader begins it again.
    pub struct NodeCheckNetwork {
        1 => id: RequestId,
        2 => nodes: Vec<NodeId>,
    }

    pub struct CheckedNodes {
        /// Empty while the check runs.
        1 => nodes: Vec<CheckedNode>,
    }

    /// A node's verdict, with the pair that decided it.
    pub struct CheckedNode {
        1 => node: NodeId,
        2 => verdict: NetworkVerdict,
        3 => partner: Option<NodeId>,
        /// Zero if it is unknown.
        4 => bytes_per_second: u64,
        5 => detail: String,
        /// The node is out of service for its network.
        6 => is_withdrawn: bool,
        7 => used_command: bool,
    }
}

/// A rate in the unit of network links.
#[must_use]
pub fn rate_text(bytes_per_second: u64) -> String {
    let tenths = bytes_per_second / 12_500;
    if tenths < 10_000 {
        return alloc::format!("{}.{} Mbit/s", tenths / 10, tenths % 10);
    }
    alloc::format!("{}.{} Gbit/s", tenths / 10_000, tenths / 1_000 % 10)
}
