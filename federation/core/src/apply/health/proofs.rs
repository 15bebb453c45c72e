//! The part of proofs that jobs may ask for: the tier, and when it was passed.
//!
//! An agent tells how long ago that was, counted by itself; the leader that takes it in says from it
//! when that was by the site's clock. So clocks of two machines are never compared, and a proof that
//! is told again changes nothing.
//!
//! # Invariants
//! * Below [`SINCE`] nothing here is ever set.
//! * A GPU's record is of the proof that its agent shows; without a proof it is empty.
//! * Clocks of controllers are set, also by days. The age that the log tells then follows the agent's.

use alloc::vec::Vec;

use specs::gpu::GpuReport;
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::NodeReport;

use crate::command::{GpuPassed, RecordHealth};
use crate::rules::proofs::SINCE;
use crate::state::{Node, RecordedProof, State};

/// An age in the log that is further than this from what the agent counts is told anew. Homes refuse
/// proofs that are a day off; clocks of one group differ by less than this.
const AGES_APART_MAX: Millis = Millis(3_600_000);

/// The news about proofs in a report that the log does not have yet.
pub(crate) fn news(
    state: &State,
    node: &Node,
    report: &NodeReport,
    at: Timestamp,
) -> Vec<GpuPassed> {
    if state.version < SINCE {
        return Vec::new();
    }
    let is_new_life = report.incarnation > node.incarnation;
    let differs = |it: &&GpuReport| {
        let gpu = node.gpus.iter().find(|gpu| gpu.info.index == it.health.index);
        let known = gpu.and_then(|gpu| gpu.proven.as_ref()).filter(|_| !is_new_life);
        match (known, &it.passed) {
            (Some(known), Some(passed)) => {
                let apart = known.at.0.abs_diff(at.0.saturating_sub(passed.ago.0));
                !known.is_of(passed) || apart > AGES_APART_MAX.0
            }
            (None, None) => false,
            (None, Some(_)) => is_new_life || gpu.is_some(),
            (Some(_), None) => true,
        }
    };
    let told = report.health.iter().filter(differs);
    told.map(|it| GpuPassed { index: it.health.index, passed: it.passed }).collect()
}

/// Takes it in.
pub(crate) fn record(state: &mut State, it: &RecordHealth) {
    let version = state.version;
    let number = state.revision;
    let Some(node) = state.agreed.nodes.get_mut(&it.node).filter(|_| version >= SINCE) else {
        return;
    };
    for told in &it.proven {
        let found = node.gpus.iter_mut().find(|gpu| gpu.info.index == told.index);
        let Some(gpu) = found else { continue };
        gpu.proven = told.passed.map(|passed| RecordedProof {
            tier: passed.tier,
            passed_at: passed.at,
            at: Timestamp(it.at.0.saturating_sub(passed.ago.0)),
            number,
        });
    }
}

#[cfg(test)]
mod tests {
    use specs::codec::Message;
    use specs::gpu::BurnInTier;
    use specs::id::{GpuIndex, Incarnation};

    use super::*;
    use crate::command::Command;
    use specs::gpu::ProofSummary;

    #[test]
    fn what_is_recorded_of_proofs_keeps_its_bytes() {
        let passed = ProofSummary { tier: BurnInTier::T3, at: Timestamp(7), ago: Millis(5) };
        let told = |index, passed| GpuPassed { index: GpuIndex(index), passed };
        let command = Command::RecordHealth(RecordHealth {
            node: "n1".parse().expect("a name that keeps the rules"),
            incarnation: Incarnation(1),
            gpus: Vec::new(),
            ended: Vec::new(),
            at: Timestamp(9),
            proven: [told(3, Some(passed)), told(4, None)].into(),
        });
        let record = [0x0a, 2, b'n', b'1', 0x10, 1, 0x28, 9];
        let young = [0xa2, 1, 10, 0x08, 3, 0x12, 6, 0x08, 4, 0x10, 7, 0x18, 5];
        let none = [0xa2, 1, 2, 0x08, 4];
        let bytes = [&[0x8a, 4, 26][..], &record, &young, &none].concat();
        assert_eq!(command.encode(), bytes);
        assert_eq!(Command::decode(&bytes), Ok(command));
    }
}
