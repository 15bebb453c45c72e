//! The part of a proof that jobs can demand: its tier, and when it was passed.
//!
//! An agent reports the age of the proof by its own clock. The leader converts the age into a time
//! by the site's clock. The clocks of two machines are therefore never compared, and a repeated
//! report changes nothing.
//!
//! # Invariants
//! * Below [`SINCE`] nothing here is ever set.
//! * A GPU's record describes the proof that its agent reports; without a proof it is empty.
//! * A controller's clock may be set, even by days. The age in the log is then corrected to the
//!   agent's.

use alloc::vec::Vec;

use specs::unit::{Millis, Timestamp};
use specs::wire::agent::NodeReport;

use crate::command::{GpuPassed, RecordHealth};
use crate::rules::proofs::SINCE;
use crate::state::{Node, RecordedProof, State};

/// An age in the log that differs by more than this from the agent's is recorded again. Homes
/// refuse proofs that are a day off; the clocks of one group differ by less than this.
const AGES_APART_MAX: Millis = Millis(3_600_000);

/// The proofs in a report that differ from the log.
pub fn news(state: &State, node: &Node, report: &NodeReport, at: Timestamp) -> Vec<GpuPassed> {
    if state.version < SINCE {
        return Vec::new();
    }
    let is_new_incarnation = report.incarnation > node.incarnation;
    let changed = report.health.iter().filter(|reported| {
        let gpu = node.gpus.iter().find(|gpu| gpu.info.index == reported.health.index);
        let known = gpu.and_then(|gpu| gpu.proven.as_ref()).filter(|_| !is_new_incarnation);
        match (known, &reported.passed) {
            (Some(known), Some(passed)) => {
                let apart = known.at.0.abs_diff(at.0.saturating_sub(passed.ago.0));
                !known.is_of(passed) || apart > AGES_APART_MAX.0
            }
            (None, None) => false,
            (None, Some(_)) => is_new_incarnation || gpu.is_some(),
            (Some(_), None) => true,
        }
    });
    changed.map(|gpu| GpuPassed { index: gpu.health.index, passed: gpu.passed }).collect()
}

/// Records the reported proofs.
pub(crate) fn record(state: &mut State, command: &RecordHealth) {
    let version = state.version;
    let number = state.revision;
    let Some(node) = state.agreed.nodes.get_mut(&command.node).filter(|_| version >= SINCE) else {
        return;
    };
    for reported in &command.proven {
        let found = node.gpus.iter_mut().find(|gpu| gpu.info.index == reported.index);
        let Some(gpu) = found else { continue };
        gpu.proven = reported.passed.map(|passed| RecordedProof {
            tier: passed.tier,
            passed_at: passed.at,
            at: Timestamp(command.at.0.saturating_sub(passed.ago.0)),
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
    fn recorded_proofs_keep_their_bytes() {
        let passed = ProofSummary { tier: BurnInTier::T3, at: Timestamp(7), ago: Millis(5) };
        let entry = |index, passed| GpuPassed { index: GpuIndex(index), passed };
        let command = Command::RecordHealth(RecordHealth {
            node: "n1".parse().expect("the name is valid"),
            incarnation: Incarnation(1),
            gpus: Vec::new(),
            ended: Vec::new(),
            at: Timestamp(9),
            proven: [entry(3, Some(passed)), entry(4, None)].into(),
        });
        let record = [0x0a, 2, b'n', b'1', 0x10, 1, 0x28, 9];
        let young = [0xa2, 1, 10, 0x08, 3, 0x12, 6, 0x08, 4, 0x10, 7, 0x18, 5];
        let none = [0xa2, 1, 2, 0x08, 4];
        let bytes = [&[0x8a, 4, 26][..], &record, &young, &none].concat();
        assert_eq!(command.encode(), bytes);
        assert_eq!(Command::decode(&bytes), Ok(command));
    }
}
