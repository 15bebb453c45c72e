//! Samples of the messages about network checks.

use specs::codec::Blob;
use specs::unit::Millis;
use specs::wire::network_check::{
    NetworkCheckReport, PairEnd, PairId, PairOrder, PairResult, PairStatus,
};

use super::{Sample, sample};

const PAIR: PairId = PairId { reign: 7, number: 12 };

pub(crate) fn all() -> Vec<Sample> {
    vec![sample(&PAIR), sample(&order()), sample(&result()), sample(&status()), sample(&report())]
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
