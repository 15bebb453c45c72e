//! The site's nodes and engines as the nodes and partitions of Slurm.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use specs::wire::client::NodeView;
use specs::wire::engine::EngineDescription;
use specs::wire::node::NodeState;

use super::columns::or;
use super::job_row::DEFAULT_PARTITION;
use crate::hostlist::{NumberedHost, fold_hosts};

/// A node, or the nodes that an engine may still request.
#[derive(Clone)]
pub(super) struct Machine {
    pub name: String,
    pub address: String,
    /// The number of nodes. The amounts below are those of each.
    pub count: u64,
    pub state: MachineState,
    pub reason: String,
    /// The partition of its engine; empty if it takes the jobs of any partition.
    pub partition: String,
    pub class: String,
    pub total: Amounts,
    pub used: Amounts,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Amounts {
    pub cpus: u32,
    pub memory_mib: u32,
    pub gpus: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MachineState {
    Idle,
    Mixed,
    Allocated,
    /// An engine starts the node on demand. Slurm shows the nodes of a cloud in this way.
    OnDemand,
    Draining,
    Drained,
    Down,
}

/// Machines of one partition.
pub(super) struct NodeRow {
    pub partition: String,
    // Invariant: the list is empty only in the row of a whole partition.
    pub machines: Vec<Machine>,
}

impl Machine {
    /// The machines in the order of their names.
    pub(super) fn all(nodes: &[NodeView]) -> Vec<Self> {
        let engines: Vec<&NodeView> = nodes.iter().filter(|node| node.engine.is_some()).collect();
        let ordinary =
            nodes.iter().filter(|node| node.engine.is_none()).map(|it| Self::of_node(it, &engines));
        let on_demand = engines.iter().filter_map(|engine| Self::of_engine(engine, nodes));
        let mut machines: Vec<Self> = ordinary.chain(on_demand).collect();
        machines.sort_by(Self::order);
        machines
    }

    pub(super) fn order(&self, other: &Self) -> Ordering {
        NumberedHost::of(&self.name).cmp(&NumberedHost::of(&other.name))
    }

    pub(super) fn gres(&self, amounts: Amounts) -> String {
        if self.total.gpus == 0 {
            "(null)".into()
        } else {
            format!("gpu:{}:{}", self.class, amounts.gpus)
        }
    }

    fn of_node(node: &NodeView, engines: &[&NodeView]) -> Self {
        let engine = engines.iter().find(|engine| Some(&engine.node) == node.requested_by.as_ref());
        let total = Amounts {
            cpus: node.cpu_milli / 1_000,
            memory_mib: node.memory_mib,
            gpus: node.gpus.0,
        };
        let used = Amounts {
            cpus: total.cpus.saturating_sub(node.cpu_milli_free / 1_000),
            memory_mib: node.memory_mib.saturating_sub(node.memory_mib_free),
            gpus: node.gpus_leased.0,
        };
        let is_busy = !node.jobs.is_empty() || node.hidden_jobs > 0;
        let is_full =
            if total.gpus > 0 { used.gpus >= total.gpus } else { used.cpus >= total.cpus };
        let state = match node.state {
            NodeState::Ready if node.engine.is_some() => MachineState::OnDemand,
            NodeState::Ready if !is_busy => MachineState::Idle,
            NodeState::Ready if is_full => MachineState::Allocated,
            NodeState::Ready => MachineState::Mixed,
            NodeState::Draining if is_busy => MachineState::Draining,
            NodeState::Draining => MachineState::Drained,
            NodeState::Suspected | NodeState::Awaited => MachineState::Down,
        };
        let silence = if state == MachineState::Down { "Not responding" } else { "none" };
        Self {
            name: node.node.to_string(),
            address: or(&node.address, node.node.as_str()),
            count: 1,
            state,
            reason: or(&or(&node.drained, &node.unsound), silence),
            partition: engine
                .and_then(|it| description(it))
                .map(|it| it.partition.clone())
                .unwrap_or_default(),
            class: node.class.as_ref().map(ToString::to_string).unwrap_or_default(),
            total,
            used,
        }
    }

    fn of_engine(node: &NodeView, nodes: &[NodeView]) -> Option<Self> {
        let engine = description(node)?;
        let started =
            nodes.iter().filter(|it| it.requested_by.as_ref() == Some(&node.node)).count();
        let count = u64::from(engine.nodes_max).saturating_sub(started as u64);
        (count > 0).then(|| Self {
            count,
            partition: engine.partition.clone(),
            class: engine.class.as_ref().map(ToString::to_string).unwrap_or_default(),
            total: Amounts {
                cpus: engine.node_cpus,
                memory_mib: engine.node_memory_mib,
                gpus: engine.gpus_per_node.0,
            },
            used: Amounts::default(),
            ..Self::of_node(node, &[])
        })
    }
}

impl MachineState {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Mixed => "mixed",
            Self::Allocated => "allocated",
            Self::OnDemand => "idle~",
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Down => "down*",
        }
    }

    pub(super) fn code(self) -> &'static str {
        match self {
            Self::Mixed => "mix",
            Self::Allocated => "alloc",
            Self::Draining => "drng",
            Self::Drained => "drain",
            Self::Idle | Self::OnDemand | Self::Down => self.name(),
        }
    }

    /// The state as `scontrol` prints it.
    pub(super) fn flags(self) -> &'static str {
        match self {
            Self::Idle => "IDLE",
            Self::Mixed => "MIXED",
            Self::Allocated => "ALLOCATED",
            Self::OnDemand => "IDLE+CLOUD+POWERED_DOWN",
            Self::Draining => "MIXED+DRAIN",
            Self::Drained => "IDLE+DRAIN",
            Self::Down => "DOWN+NOT_RESPONDING",
        }
    }

    pub(super) fn is_busy(self) -> bool {
        matches!(self, Self::Mixed | Self::Allocated | Self::Draining)
    }

    pub(super) fn takes_jobs(self) -> bool {
        !matches!(self, Self::Draining | Self::Drained | Self::Down)
    }
}

impl NodeRow {
    /// The named partitions, or else the default one and those of the engines. Each has the
    /// machines that take its jobs.
    pub(super) fn partitions(machines: &[Machine], mut names: Vec<String>) -> Vec<Self> {
        if names.is_empty() {
            let of_engines: BTreeSet<&String> = machines.iter().map(|it| &it.partition).collect();
            names.push(DEFAULT_PARTITION.into());
            names.extend(of_engines.into_iter().filter(|name| !name.is_empty()).cloned());
        }
        let rows = names.into_iter().map(|partition| {
            let members = machines.iter().filter(|it| {
                partition == DEFAULT_PARTITION
                    || it.partition.is_empty()
                    || it.partition == partition
            });
            Self { machines: members.cloned().collect(), partition }
        });
        rows.collect()
    }

    pub(super) fn is_default(&self) -> bool {
        self.partition == DEFAULT_PARTITION
    }

    pub(super) fn node_list(&self) -> String {
        fold_hosts(&self.machines.iter().map(|it| it.name.clone()).collect::<Vec<_>>())
    }

    /// The sum of an amount over all nodes.
    pub(super) fn sum(&self, amount: fn(&Machine) -> u32) -> u64 {
        self.machines.iter().map(|it| it.count * u64::from(amount(it))).sum()
    }
}

fn description(engine: &NodeView) -> Option<&EngineDescription> {
    engine.engine.as_ref()?.description.as_ref()
}
