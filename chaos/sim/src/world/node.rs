//! A node: its agent, what runs on it, and its GPUs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use fabric_core::delta::DigestedMessage;
use fabric_core::short_report::LastExchange;
use federation_core::TokenKind;
use gpu_agent_core::Runner;
use gpu_agent_core::health::Health;
use specs::codec::OrDefault;
use specs::gpu::{GpuInfo, InventorySource};
use specs::id::{CallId, GpuIndex, Incarnation, LeaseId, NodeId};
use specs::unit::Instant;
use specs::wire::agent::{AttemptReport, Inventory, NodeFacts};
use specs::wire::failure::GpuFault;

use super::lease_deadlines::LeaseDeadlines;
use super::network::MachineId;
use super::process::Process;
use crate::machine::clock::Time;

#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) machine: MachineId,
    pub(crate) role: NodeRole,
    pub(crate) facts: NodeFacts,
    /// Every GPU that it was built with.
    pub(crate) all_gpus: Vec<GpuInfo>,
    /// The GPUs that this incarnation of the agent found.
    pub(crate) gpus: Vec<GpuInfo>,
    pub(crate) incarnation: Incarnation,
    /// Increases at each start and crash of the agent. Events of an earlier generation are ignored.
    pub(crate) generation: u64,
    /// None while the agent is down.
    pub(crate) runner: Option<Runner>,
    /// The controller that it reports to.
    pub(crate) target: usize,
    pub(crate) misses: u32,
    pub(crate) link: AgentLink,
    /// The agent is paused until then. Its supervisor and its processes continue to run.
    pub(crate) paused_until: Option<Time>,
    pub(crate) processes: BTreeMap<LeaseId, Process>,
    /// The deadlines that the site has granted to the processes.
    pub(crate) deadlines: LeaseDeadlines,
    /// The processes outlive the crashed agent.
    pub(crate) outlive_agent: bool,
    /// Results on disk, until the agent deletes them.
    pub(crate) durable: BTreeMap<LeaseId, AttemptReport>,
    /// The agent's view of its GPUs.
    pub(crate) health: Health,
    /// The GPUs that are really faulty.
    pub(crate) faulty: BTreeSet<GpuIndex>,
    /// The faults of attempts, on the node's disk.
    pub(crate) gpu_faults: BTreeMap<LeaseId, GpuFault>,
    /// Its agent is of a release without permits.
    pub(crate) is_old: bool,
    /// Its agent is of a release without job features.
    pub(crate) lacks_features: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeRole {
    Permanent,
    Engine,
    /// `agent` is its index in its cluster.
    Temporary {
        agent: usize,
        is_released: bool,
    },
    /// A temporary node whose agent has exited.
    Exited,
}

/// What an agent process knows of its short reports.
#[derive(Debug, Clone, Default)]
pub(crate) struct AgentLink {
    pub(crate) exchange: LastExchange,
    /// The latest last.
    pub(crate) sent: VecDeque<SentReport>,
    /// Until then it sends heartbeats instead of periodic reports.
    pub(crate) report_due: Instant,
}

#[derive(Debug, Clone)]
pub(crate) struct SentReport {
    pub(crate) call: CallId,
    pub(crate) at: Instant,
    pub(crate) report: DigestedMessage,
    /// The base of its request.
    pub(crate) exchange: LastExchange,
}

impl NodeRole {
    pub(crate) fn token_kind(self) -> TokenKind {
        if self == Self::Engine { TokenKind::EnrolEngine } else { TokenKind::Enrol }
    }

    pub(crate) fn is_temporary(self) -> bool {
        matches!(self, Self::Temporary { .. } | Self::Exited)
    }
}

impl Node {
    pub(crate) fn new(
        id: NodeId,
        machine: MachineId,
        gpus: Vec<GpuInfo>,
        facts: NodeFacts,
    ) -> Self {
        Self {
            id,
            machine,
            role: NodeRole::Permanent,
            facts,
            all_gpus: gpus.clone(),
            gpus,
            incarnation: Incarnation(0),
            generation: 0,
            runner: None,
            target: 0,
            misses: 0,
            link: AgentLink::default(),
            paused_until: None,
            processes: BTreeMap::new(),
            deadlines: LeaseDeadlines::default(),
            outlive_agent: false,
            durable: BTreeMap::new(),
            health: Health::new(Instant::ZERO, []),
            faulty: BTreeSet::new(),
            gpu_faults: BTreeMap::new(),
            is_old: false,
            lacks_features: false,
        }
    }

    pub(crate) fn inventory(&self) -> Inventory {
        Inventory {
            source: InventorySource::Declared,
            gpus: self.gpus.clone(),
            address: self.id.to_string(),
            version: "sim".into(),
            facts: OrDefault(self.facts.clone()),
        }
    }
}
