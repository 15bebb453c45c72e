//! Attributes the end of an attempt to a GPU's fault, to a stall, or to its first failed task.
//!
//! # Invariants
//! * The cause is chosen when the last part has ended, so the order of reports does not matter.
//! * The ending and the exit code stay those of a real process. A success stays a success.
//! * Below [`ClusterVersion::REPAIRS`] nothing here changes the state or an outcome.

use alloc::format;
use alloc::string::String;

use specs::id::NodeId;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::failure::{GpuFault, NodeFailureKind};

use super::attempt_end::AttemptEnd;
use super::gang_driver;
use super::node_failures::{self, FailureEvidence};
use crate::command::{RecordCheckpoint, RecordGpuFault, Reply};
use crate::rules::network_faults::withdrawn_member;
use crate::state::{FaultyGpu, Lease, Stall, State, StopReason};

const NO_LEASE: Reply = Reply::NoOp("there is no such lease");

/// True if the GPU belongs to the lease, and that has no fault yet. A lapsed lease counts, because
/// its late result could end the job.
pub fn is_new_fault(state: &State, node: &NodeId, fault: &GpuFault) -> bool {
    let lease = state.leases.get(&fault.lease).or_else(|| state.lapsed.get(&fault.lease));
    let part = lease.filter(|it| it.gpu_fault().is_none()).and_then(|it| it.part(node));
    state.version >= ClusterVersion::REPAIRS && part.is_some_and(|it| it.gpus.contains(&fault.gpu))
}

pub(crate) fn record_gpu_fault(state: &mut State, command: &RecordGpuFault) -> Reply {
    let RecordGpuFault { node, fault, at } = command;
    if !is_new_fault(state, node, fault) {
        return Reply::NoOp("the lease has a fault already, or does not have the GPU");
    }
    let is_lapsed = state.lapsed.contains(&fault.lease);
    let leases = if is_lapsed { &mut state.agreed.lapsed } else { &mut state.agreed.leases };
    let Some(lease) = leases.get_mut(&fault.lease) else { return NO_LEASE };
    let gpu = FaultyGpu { node: node.clone(), index: fault.gpu, why: fault.why.clone() };
    lease.events.get_or_insert_default().gpu_fault = Some(gpu);
    if let Some(at) = *at {
        let detail = &format!("GPU {}: {}", fault.gpu, fault.why);
        let kind = NodeFailureKind::Gpu;
        let evidence = FailureEvidence { kind, detail, lease: Some(fault.lease), at };
        node_failures::record(state, node, evidence);
    }
    Reply::Done
}

pub(crate) fn record_checkpoint(state: &mut State, command: &RecordCheckpoint) -> Reply {
    let is_new =
        state.leases.get(&command.lease).is_some_and(|it| it.saved_at() < command.saved_at);
    if !is_new || state.version < ClusterVersion::REPAIRS {
        return Reply::NoOp("the lease has ended, or has a later checkpoint");
    }
    let Some(lease) = state.agreed.leases.get_mut(&command.lease) else { return NO_LEASE };
    lease.events.get_or_insert_default().saved_at = command.saved_at;
    Reply::Done
}

/// Completes the end of an attempt with the events of its lease.
pub(super) fn name_cause(state: &State, lease: &Lease, end: &mut AttemptEnd) {
    if state.version < ClusterVersion::REPAIRS {
        return;
    }
    let outcome = &mut end.outcome;
    outcome.is_saved_after_stall = lease.stall().is_some_and(|stall| !stall.had_checkpoint);
    let is_lost = matches!(outcome.ending, Ending::Lost | Ending::Fenced);
    outcome.failed_rank = end.place.as_ref().filter(|_| is_lost).and_then(|it| rank_of(lease, it));
    if end.started_at == Timestamp::ZERO || !is_unexplained(lease, outcome) {
        return;
    }
    name_first_failure(lease, outcome);
    if let Some(stall) = lease.stall() {
        outcome.cause_number = Cause::Stalled.number();
        outcome.detail = stall.describe();
    }
    let Some(gpu) = lease.gpu_fault() else { return };
    outcome.detail = gpu.describe();
    outcome.failed_rank = rank_of(lease, &gpu.node);
    // The fault must not take away a retry that the job would have had without it.
    let is_retried_anyway = lease.spec.retries_on(outcome.cause().unwrap_or(Cause::Exit));
    if lease.spec.retries_on(Cause::Gpu) || !is_retried_anyway {
        outcome.cause_number = Cause::Gpu.number();
    }
}

/// A stop for a node's network counts as an eviction, which homes of all releases repair without
/// using a retry.
pub(super) fn name_network_fault(state: &State, lease: &Lease, outcome: &mut Outcome) {
    let cause = outcome.cause();
    let is_stopped = cause.map_or(outcome.ending == Ending::Stopped, |it| it == Cause::Stalled);
    if lease.stop != Some(StopReason::Network) || !is_stopped {
        return;
    }
    let node = withdrawn_member(state, lease).map_or("a node", |node| node.id.as_str());
    let stall = if lease.stall().is_some() { "it stalled, and " } else { "" };
    outcome.cause_number = Cause::Evicted.number();
    outcome.detail = format!("{stall}{node} was withdrawn for a fault of its network");
}

/// True for the error of a task, and for a stop that a failure has caused.
fn is_unexplained(lease: &Lease, outcome: &Outcome) -> bool {
    if let Some(cause) = outcome.cause() {
        return cause == Cause::Exit || (cause.is_exceeded_limit() && lease.gpu_fault().is_some());
    }
    outcome.ending == Ending::Stopped
        && matches!(
            lease.stop,
            Some(StopReason::Unsound | StopReason::Stalled | StopReason::Network)
        )
}

/// One task's error makes the others fail, and their reports arrive in any order. The nodes' clocks
/// only choose among errors here.
fn name_first_failure(lease: &Lease, outcome: &mut Outcome) {
    let failed = lease.parts.iter().filter(|part| {
        let error = part.outcome.as_ref().filter(|it| {
            it.cause().is_some_and(|cause| cause == Cause::Exit || cause.is_exceeded_limit())
        });
        error.is_some_and(|it| !gang_driver::is_worker_exit(lease, &part.node, it))
    });
    let first = failed.min_by_key(|part| (part.ended_at, part.outcome != lease.verdict));
    let Some(first) = first.and_then(|part| part.outcome.as_ref()) else { return };
    outcome.cause_number = first.cause_number;
    outcome.exit_code = first.exit_code;
    outcome.signal = first.signal;
    outcome.detail.clone_from(&first.detail);
}

fn rank_of(lease: &Lease, node: &NodeId) -> Option<u32> {
    let rank = lease.parts.iter().position(|part| part.node == *node)?;
    u32::try_from(rank).ok()
}

impl FaultyGpu {
    /// Outcomes store this text, so it must not change.
    pub fn describe(&self) -> String {
        format!("GPU {} of {} had a fault: {}", self.index, self.node, self.why)
    }
}

impl Stall {
    /// Outcomes store this text, so it must not change.
    pub fn describe(self) -> String {
        format!("it stalled, with no progress for {} s", self.limit.0 / 1_000)
    }
}
