//! Why the nodes that are suitable for a job without GPUs have no room for it now.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use federation_state::rules::cpu_jobs::{CpuJobCapacity, allowance};
use federation_state::state::cpu_memory::CpuMemory;
use federation_state::state::{Node, State};
use specs::job::JobSpec;
use specs::unit::Timestamp;

use super::blocking_leases;
use super::home_site::Hint;
use super::messages::{self, Reason};
use crate::leader::placement::feasibility::{NodeView, feasible_nodes};

/// `nodes` are in service, and enough of them have the CPU and memory that the job asks for.
pub(super) fn why(state: &State, at: Timestamp, spec: &JobSpec, nodes: &[&Node]) -> Hint {
    let Err(rule) = feasible_nodes(spec, nodes, NodeView::After(state, &BTreeSet::new())) else {
        return Hint::last(Reason::new("no node can take the job now", ""));
    };
    let constraint = messages::not_met_now(&rule, spec) + &kept_for_gpus(state, spec, nodes);
    if let Some(leases) = blocking_leases::find(state, spec, nodes, &[]) {
        let reason = Reason::new(constraint, blocking_leases::describe(state, &leases, at));
        return Hint::new(reason, blocking_leases::without(state, &leases, at));
    }
    let with_gpus = nodes.iter().filter(|node| !node.gpus.is_empty());
    let Some((cpu_milli, memory_mib)) = with_gpus.map(|node| allowance(node).numbers()).max()
    else {
        return Hint::last(Reason::new(constraint, "more room"));
    };
    let change = format!(
        "at most {} and {memory_mib} MiB per node, or a node without GPUs",
        messages::cores(cpu_milli)
    );
    Hint::last(Reason::new(constraint, change))
}

/// Names a node on which the job would fit but for the shares of idle and granted GPUs.
fn kept_for_gpus(state: &State, spec: &JobSpec, nodes: &[&Node]) -> String {
    let asked = CpuMemory::asked(&spec.needs);
    for node in nodes.iter().filter(|node| node.alone.is_none()) {
        let capacity = CpuJobCapacity::of(state, node);
        if !capacity.left().covers(asked)
            && capacity.left().plus(capacity.kept_for_gpus).covers(asked)
        {
            let (cpu_milli, memory_mib) = capacity.kept_for_gpus.numbers();
            let cpus = messages::cores(cpu_milli);
            let id = &node.id;
            return format!("; {id} keeps {cpus} and {memory_mib} MiB for idle or lent GPUs");
        }
    }
    String::new()
}
