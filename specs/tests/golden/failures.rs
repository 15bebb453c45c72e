//! Faults of GPUs, stalls, and their explanations.

use specs::id::{Epoch, GpuIndex, JobId, LeaseId};
use specs::job::progress::ProgressPolicy;
use specs::job::setup::{SetupPhase, SetupStep};
use specs::unit::{Millis, Timestamp};
use specs::wire::failure::*;

use super::{Sample, sample};

pub(crate) const POLICY: ProgressPolicy =
    ProgressPolicy { within: Millis(300_000), start_within: Millis(900_000), ignores_output: true };

pub(crate) const ACTIVITY: AttemptActivity = AttemptActivity {
    lease: LeaseId(5),
    since_start: Millis(9_000),
    since_output: Some(Millis(0)),
    since_touch: Some(Millis(2_000)),
    since_checkpoint: Some(Millis(3_000)),
    setup: Some(SetupPhase::Waiting),
};

pub(crate) fn setup_step() -> SetupStep {
    SetupStep::of_script("uv sync")
}

pub(crate) fn gpu_fault() -> GpuFault {
    GpuFault { lease: LeaseId(5), gpu: GpuIndex(3), why: "Xid 79".into() }
}

fn silent_node() -> SilentNode {
    SilentNode { node: "g2".parse().unwrap(), silence: Some(Millis(7)), timeout: Millis(9) }
}

pub(crate) fn condition() -> AttemptCondition {
    AttemptCondition {
        silent_nodes: vec![silent_node()],
        problem: "Xid 79".into(),
        silence: Millis(5_000),
        preparation: "runs its setup step on g1".into(),
    }
}

pub(crate) fn job_failure() -> JobFailure {
    JobFailure {
        epoch: Epoch(2),
        host: "giga".parse().unwrap(),
        cause_number: 1,
        description: "exited with 3".into(),
        node: Some("g2".parse().unwrap()),
        task: Some(0),
        stderr: "no data\n".into(),
    }
}

pub(crate) fn node_failure() -> NodeFailure {
    NodeFailure { at: Timestamp(9), kind_number: 2, detail: "Xid 79".into(), job: Some(JobId(7)) }
}

pub(crate) fn all() -> Vec<Sample> {
    vec![
        sample(&setup_step()),
        sample(&POLICY),
        sample(&ACTIVITY),
        sample(&gpu_fault()),
        sample(&silent_node()),
        sample(&condition()),
        sample(&job_failure()),
        sample(&node_failure()),
        sample(&ClearNodeFailures { node: "g2".parse().unwrap() }),
    ]
}
