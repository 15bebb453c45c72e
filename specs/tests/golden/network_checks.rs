//! Samples of the messages about network checks.

use specs::codec::Blob;
use specs::unit::Millis;
use specs::wire::network_check::{
    CheckedNode, CheckedNodes, NetworkCheckReport, NetworkVerdict, NodeCheckNetwork, PairEnd,
    PairId, PairOrder, PairResult, PairStatus,
};

use super::values::node;
use super::{Sample, sample};

const PAIR: PairId = PairId { reign: 7, number: 12 };

pub(crate) fn all() -> Vec<Sample> {
    vec![
        sample(&PAIR),
        sample(&order()),
        sample(&result()),
        sample(&status()),
        sample(&report()),
        sample(&NodeCheckNetwork { id: "check-1".parse().unwrap(), nodes: vec![node("n01")] }),
        sample(&checked()),
        sample(&CheckedNodes { nodes: vec![checked()] }),
    ]
}

pub(crate) fn order() -> PairOrder {
    PairOrder {
        id: PAIR,
        key: Blob(vec![1, 2, 3]),
        hosts: vec!["10.0.0.1".to_owned(), "10.0.0.2".to_owned()],
        rank: 1,
        port: 40_123,
        uses_command: true,
    }
}

pub(crate) fn report() -> NetworkCheckReport {
    NetworkCheckReport {
        command_limit: Some(Millis(60_000)),
        link_megabits: 25_000,
        pair: Some(status()),
    }
}

fn status() -> PairStatus {
    PairStatus { id: PAIR, port: 40_123, result: Some(result()) }
}

fn result() -> PairResult {
    PairResult { end: PairEnd::Failed, bytes_per_second: 1 << 27, why: "no data".to_owned() }
}

fn checked() -> CheckedNode {
    CheckedNode {
        node: node("n01"),
        verdict: NetworkVerdict::Slow,
        partner: Some(node("n02")),
        bytes_per_second: 1 << 20,
        detail: "slow with n02".to_owned(),
        is_withdrawn: true,
        used_command: true,
    }
}
