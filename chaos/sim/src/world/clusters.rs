//! The state of the clusters behind engines. The workload `engines` drives them.

use std::collections::{BTreeMap, BTreeSet};

use gpu_agent_core::allocations::Allocations;
use specs::id::{Epoch, JobId, NodeId};
use specs::random::Rng;
use specs::unit::Millis;
use specs::wire::agent::{Ending, Outcome};
use specs::wire::engine::{
    AllocationEnd, AllocationPhase, EngineDescription, RequestOrder, StartupReport,
};

use super::node_ref::NodeRef;
use crate::machine::clock::Time;

/// The detail of an outcome that no agent has reported.
pub(crate) const ENDED_BY_CLUSTER: &str = "the cluster has ended its allocation";
/// The exit code of a failed init container. No task has it.
pub(crate) const INIT_EXIT_CODE: i32 = 253;

#[derive(Debug, Clone)]
pub(crate) enum EngineEvent {
    /// The engine lists the cluster, cancels and submits.
    Drive,
    /// A submission reaches the cluster.
    Accept(Box<RequestOrder>),
    /// The cluster starts the agents of an allocation, perhaps for a second time.
    Start(usize),
    /// An agent tries to enrol.
    Enrol(usize),
    /// The cluster ends an allocation and its processes.
    End(usize),
    /// The cluster considers an allocation ended, or forgets it, while its processes continue.
    Lose(usize),
}

/// The clusters of a run, by their sites.
#[derive(Debug, Clone)]
pub(crate) struct Clusters {
    pub(crate) rng: Rng,
    pub(crate) by_site: BTreeMap<usize, Cluster>,
    /// The attempts that are billed for their allocation, and not for their run time.
    pub(crate) billed: BTreeSet<(JobId, Epoch)>,
}

#[derive(Debug, Clone)]
pub(crate) struct Cluster {
    pub(crate) engine: NodeRef,
    pub(crate) description: EngineDescription,
    /// The memory of the engine's process.
    pub(crate) memory: Allocations,
    pub(crate) allocations: Vec<Allocation>,
    pub(crate) agents: Vec<ClusterAgent>,
}

#[derive(Debug, Clone)]
pub(crate) struct Allocation {
    pub(crate) order: RequestOrder,
    pub(crate) phase: AllocationPhase,
    pub(crate) is_listed: bool,
    pub(crate) init: Option<InitContainer>,
}

/// A container that must succeed before the agents of its allocation start.
#[derive(Debug, Clone, Copy)]
pub(crate) struct InitContainer {
    pub(crate) started_at: Time,
    pub(crate) runs_for: Millis,
    pub(crate) fails: bool,
}

impl InitContainer {
    pub(crate) fn report(self, now: Time) -> StartupReport {
        let held = now.since(self.started_at).min(self.runs_for);
        let is_running = held < self.runs_for;
        let failure = (self.fails && !is_running).then(|| Outcome::exited(INIT_EXIT_CODE, 0));
        StartupReport { held, is_running, failure }
    }
}

/// An agent that a cluster has started.
#[derive(Debug, Clone)]
pub(crate) struct ClusterAgent {
    pub(crate) allocation: usize,
    pub(crate) name: NodeId,
    /// None until it has enrolled.
    pub(crate) node: Option<NodeRef>,
    pub(crate) has_exited: bool,
}

impl Cluster {
    /// What the cluster says of an allocation that it considers ended. A machine has the name of its
    /// node, so duplicates share their machines.
    pub(crate) fn end_of(&self, allocation: usize) -> Option<AllocationEnd> {
        let agents = self.agents.iter().filter(|it| it.allocation == allocation);
        let names = agents.clone().map(|agent| &agent.name);
        let vacated =
            names.filter(|name| agents.clone().all(|it| it.name != **name || it.has_exited));
        (self.allocations[allocation].phase == AllocationPhase::Ended).then(|| AllocationEnd {
            id: allocation.to_string(),
            outcome: Outcome::of(Ending::Lost, ENDED_BY_CLUSTER),
            vacated: vacated.map(ToString::to_string).collect(),
        })
    }
}

impl Clusters {
    pub(crate) fn new(seed: u64) -> Self {
        Self { rng: Rng::of(seed, "clusters"), by_site: BTreeMap::new(), billed: BTreeSet::new() }
    }

    pub(crate) fn has_pods(&self, site: usize) -> bool {
        self.by_site.get(&site).is_some_and(|cluster| cluster.description.pods.is_some())
    }

    pub(crate) fn of(&mut self, site: usize) -> &mut Cluster {
        self.by_site.get_mut(&site).expect("only sites with an engine have its events")
    }
}
