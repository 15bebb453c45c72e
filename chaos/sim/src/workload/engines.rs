//! Engines, and the clusters behind them. A cluster loses and delays submissions and cancellations,
//! forgets allocations, reports live ones as ended, and starts their agents late, twice or never.

use federation_core::{Command, EnrolTemporaryNode, Reply};
use gpu_agent_core::allocations::{Allocations, Cancellation, ListedAllocation, Submission};
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::NodeId;
use specs::job::OnPartition;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::wire::agent::{NodeFacts, NodeOrders, NodeReport};
use specs::wire::engine::{
    ALLOCATION_ATTRIBUTE, AllocationPhase, AllocationReport, EngineDescription, EngineReport,
    MACHINE_ATTRIBUTE, Obstacle, RequestOrder, node_name_prefix,
};

use crate::invariant::engines;
use crate::world::clusters::{Allocation, Cluster, ClusterAgent, EngineEvent};
use crate::world::coverage::Mark;
use crate::world::names::classes;
use crate::world::node::NodeRole;
use crate::world::{Event, NodeRef, World, setup};

/// The interval between two listings, and between two tries of an agent to enrol.
const INTERVAL: u64 = 700;
/// How long an allocation lasts without one of its agents, before its time limit ends it.
const IDLE_SPAN: u64 = 20_000;
const OBSTACLES: [Obstacle; 4] =
    [Obstacle::Permanent, Obstacle::Limit, Obstacle::Stalled, Obstacle::Partial];

impl World {
    /// Adds an engine to the first site, and to most others.
    pub(crate) fn add_engine(&mut self, site: usize) {
        if !self.knobs.has_engines || (site > 0 && self.clusters.rng.chance(200)) {
            return;
        }
        let engine = NodeRef { site, node: self.sites[site].nodes.len() };
        let name = NodeId::new("hpc").expect("a constant that keeps the rules of names");
        let mut node = setup::add_named_node(self, engine, name, 0, |_| classes()[0].clone());
        node.role = NodeRole::Engine;
        node.facts = NodeFacts::default();
        self.sites[site].nodes.push(node);
        let rng = &mut self.clusters.rng;
        let description = EngineDescription {
            kind: "sim".into(),
            partition: String::new(),
            class: Some(classes()[usize::from(rng.chance(200))].clone()),
            gpus_per_node: GpuCount([4, 8][rng.index(2)]),
            nodes_max: rng.small(2, 8),
            takes_guests: rng.chance(800),
            separates_guests: false,
            node_cpus: 0,
            node_memory_mib: 0,
            allowed_pod_fields: Vec::new(),
            pods: None,
        };
        let cluster = Cluster {
            engine,
            description,
            memory: Allocations::default(),
            allocations: Vec::new(),
            agents: Vec::new(),
        };
        self.clusters.by_site.insert(site, cluster);
        self.schedule_in(INTERVAL, Event::Engine { site, event: EngineEvent::Drive });
    }

    pub(crate) fn handle_engine_event(&mut self, site: usize, event: EngineEvent) {
        match event {
            EngineEvent::Drive => self.drive_engine(site),
            EngineEvent::Accept(order) => self.accept_submission(site, *order),
            EngineEvent::Start(allocation) => self.start_allocation(site, allocation),
            EngineEvent::Enrol(agent) => self.enrol_agent(site, agent),
            EngineEvent::End(allocation) => self.end_allocation(site, allocation),
            EngineEvent::Lose(allocation) => {
                let is_listed = self.clusters.rng.chance(500);
                let allocation = &mut self.clusters.of(site).allocations[allocation];
                allocation.phase = AllocationPhase::Ended;
                allocation.is_listed = is_listed;
                self.mark(Mark::AllocationsLost);
            }
        }
    }

    /// True with that probability, in thousandths, until faults stop.
    fn cluster_fails(&mut self, permille: u64) -> bool {
        !self.healing && self.clusters.rng.chance(permille)
    }

    fn schedule_for_cluster(&mut self, site: usize, delay_max: u64, event: EngineEvent) {
        let delay = self.clusters.rng.skewed(1, if self.healing { 500 } else { delay_max });
        self.schedule_in(delay, Event::Engine { site, event });
    }

    fn drive_engine(&mut self, site: usize) {
        self.schedule_in(INTERVAL, Event::Engine { site, event: EngineEvent::Drive });
        let engine = self.clusters.of(site).engine;
        let node = self.node(engine);
        let is_paused = node.paused_until.is_some_and(|until| until > self.now);
        if node.runner.is_none() || is_paused || self.is_suspended(node.machine) {
            return;
        }
        if self.cluster_fails(100) {
            return self.clusters.of(site).memory.handle_listing_failure();
        }
        let cluster = self.clusters.of(site);
        let listed = cluster.allocations.iter().enumerate().filter(|(_, it)| it.is_listed);
        let listed = listed.map(|(id, allocation)| ListedAllocation {
            id: id.to_string(),
            report: AllocationReport {
                ends: Vec::from_iter(cluster.end_of(id)),
                startup: allocation.init.map(|init| Box::new(init.report(self.now))),
                ..AllocationReport::new(
                    allocation.order.request,
                    allocation.phase,
                    format!("allocation {id}"),
                )
            },
        });
        let mut listed: Vec<ListedAllocation> = listed.collect();
        // Until faults stop, every third request has an obstacle, whether it starts or not.
        for ListedAllocation { report, .. } in listed.iter_mut().filter(|_| !self.healing) {
            let index = usize::try_from(report.request.0 % 12).unwrap_or(0) * 5 % 12;
            report.obstacle = OBSTACLES.get(index).copied();
        }
        for cancellation in cluster.memory.handle_listing(&listed) {
            self.cancel_allocation(site, &cancellation);
        }
        while let Some(order) = self.clusters.of(site).memory.next_submission().cloned() {
            let request = order.request;
            let submission = self.submit_request(site, order);
            self.clusters.of(site).memory.handle_submission(request, submission);
        }
    }

    fn submit_request(&mut self, site: usize, order: RequestOrder) -> Submission {
        if self.cluster_fails(50) {
            let obstacle = OBSTACLES[self.clusters.rng.index(OBSTACLES.len())];
            return Submission::Refused(obstacle, "refused".into());
        }
        if self.cluster_fails(250) {
            if self.clusters.rng.chance(800) {
                self.schedule_for_cluster(site, 8_000, EngineEvent::Accept(Box::new(order)));
            }
            return Submission::Unknown;
        }
        // A cluster that crashes forgets what it has acknowledged.
        if !self.cluster_fails(50) {
            self.accept_submission(site, order);
        }
        Submission::Accepted("accepted".into())
    }

    fn accept_submission(&mut self, site: usize, order: RequestOrder) {
        let allocations = &mut self.clusters.of(site).allocations;
        let id = allocations.len();
        let is_duplicate = allocations.iter().any(|it| it.order.request == order.request);
        let request = order.request;
        allocations.push(Allocation {
            order,
            phase: AllocationPhase::Pending,
            is_listed: true,
            init: None,
        });
        self.coverage.add(Mark::DuplicateAllocations, u64::from(is_duplicate));
        self.note(|_| format!("the cluster accepts request {request} as allocation {id}"));
        let wait_max = if self.cluster_fails(100) { 60_000 } else { 3_000 };
        self.schedule_for_cluster(site, wait_max, EngineEvent::Start(id));
    }

    fn cancel_allocation(&mut self, site: usize, cancellation: &Cancellation) {
        let id: usize = cancellation.id.parse().expect("the listing has printed a number");
        if self.cluster_fails(150) {
            return;
        }
        // It may have started since the listing.
        if self.clusters.of(site).allocations[id].phase == AllocationPhase::Pending
            && self.cluster_fails(150)
        {
            self.start_allocation(site, id);
        }
        let is_pending = self.clusters.of(site).allocations[id].phase == AllocationPhase::Pending;
        if is_pending || !cancellation.only_if_pending {
            self.violate_all(engines::on_cancel(self, site, id));
            self.end_allocation(site, id);
        }
    }

    fn start_allocation(&mut self, site: usize, id: usize) {
        let engine = self.clusters.of(site).engine;
        let engine = self.node(engine).id.clone();
        let allocation = &mut self.clusters.of(site).allocations[id];
        if allocation.phase == AllocationPhase::Ended {
            return;
        }
        allocation.phase = AllocationPhase::Running;
        let prefix = node_name_prefix(&engine, allocation.order.request);
        let nodes = allocation.order.shape.nodes;
        if let Some(init) = allocation.init {
            if init.report(self.now).is_running {
                return;
            }
            if init.fails {
                return self.end_allocation(site, id);
            }
        }
        if let Some(span) = self.start_init_container(site, id) {
            return self.schedule_in(span.0, Event::Engine { site, event: EngineEvent::Start(id) });
        }
        for rank in 0..nodes {
            if self.cluster_fails(60) {
                self.mark(Mark::AgentsNeverStarted);
                self.schedule_in(IDLE_SPAN, Event::Engine { site, event: EngineEvent::End(id) });
                continue;
            }
            let name = NodeId::new(&format!("{prefix}{rank}")).expect("a valid name and digits");
            let agents = &mut self.clusters.of(site).agents;
            agents.push(ClusterAgent { allocation: id, name, node: None, has_exited: false });
            let event = EngineEvent::Enrol(agents.len() - 1);
            let delay_max = if self.cluster_fails(100) { 20_000 } else { 1_000 };
            self.schedule_for_cluster(site, delay_max, event);
        }
        for event in [EngineEvent::Start(id), EngineEvent::End(id), EngineEvent::Lose(id)] {
            if self.cluster_fails(120) {
                self.schedule_for_cluster(site, 15_000, event);
            }
        }
    }

    fn end_allocation(&mut self, site: usize, id: usize) {
        self.note(|_| format!("the cluster ends allocation {id}"));
        let cluster = self.clusters.of(site);
        cluster.allocations[id].phase = AllocationPhase::Ended;
        let agents = cluster.agents.iter().enumerate().filter(|(_, it)| it.allocation == id);
        for agent in agents.map(|(agent, _)| agent).collect::<Vec<_>>() {
            self.exit_agent(site, agent);
        }
    }

    /// Ends an agent and its processes. Its allocation ends with its last agent.
    fn exit_agent(&mut self, site: usize, index: usize) {
        let cluster = self.clusters.of(site);
        let ClusterAgent { allocation, node, has_exited: false, .. } = cluster.agents[index] else {
            return;
        };
        cluster.agents[index].has_exited = true;
        if cluster.agents.iter().all(|it| it.allocation != allocation || it.has_exited) {
            cluster.allocations[allocation].phase = AllocationPhase::Ended;
        }
        if let Some(at) = node {
            self.node_mut(at).role = NodeRole::Exited;
            self.lose_power(at, Millis::ZERO);
        }
    }

    fn enrol_agent(&mut self, site: usize, index: usize) {
        let cluster = self.clusters.of(site);
        let agent = &cluster.agents[index];
        if agent.has_exited || agent.node.is_some() {
            return;
        }
        let command = EnrolTemporaryNode {
            request: cluster.allocations[agent.allocation].order.request,
            node: agent.name.clone(),
            digest: Blob(index.to_le_bytes().to_vec()),
            at: Timestamp(1),
        };
        self.propose_at_leader(site, Command::EnrolTemporaryNode(command));
        self.schedule_in(INTERVAL, Event::Engine { site, event: EngineEvent::Enrol(index) });
    }

    /// Gives an agent the answer to its enrolment, unless that is lost.
    pub(crate) fn answer_enrolment(&mut self, site: usize, command: &Command, reply: &Reply) {
        let Command::EnrolTemporaryNode(EnrolTemporaryNode { digest, .. }) = command else {
            return;
        };
        let index = usize::from_le_bytes(digest.0[..].try_into().expect("`enrol_agent` wrote it"));
        let agent = self.clusters.of(site).agents[index].clone();
        if agent.has_exited || agent.node.is_some() || self.cluster_fails(100) {
            return;
        }
        if matches!(reply, Reply::Refused(_)) {
            self.mark(Mark::AgentsRefused);
            return self.exit_agent(site, index);
        }
        self.violate_all(engines::on_enrolment(self, site, &agent.name));
        let cluster = self.clusters.of(site);
        let shape = cluster.allocations[agent.allocation].order.shape;
        let class = cluster.description.class.clone().expect("`add_engine` declares a class");
        let gpus = u16::try_from(shape.gpus_per_node.0).expect("a job has few GPUs on a node");
        let at = NodeRef { site, node: self.sites[site].nodes.len() };
        let mut node = setup::add_named_node(self, at, agent.name, gpus, |_| class);
        node.role = NodeRole::Temporary { agent: index, is_released: false };
        node.facts = NodeFacts {
            cpu_milli: shape.cpu_milli.next_multiple_of(u32::from(gpus.max(1))),
            memory_mib: shape.memory_mib.next_multiple_of(u32::from(gpus.max(1))),
            ..NodeFacts::default()
        };
        self.sites[site].nodes.push(node);
        self.clusters.of(site).agents[index].node = Some(at);
        self.schedule_in(1, Event::StartAgent(at));
    }

    /// An operator confirms that exited nodes are off. Only that ends a job with `onPartition: wait`.
    pub(crate) fn fence_exited_nodes(&mut self) {
        for site in 0..self.sites.len() {
            let state = self.sites[site].log.latest().clone();
            let leases = state.leases.values();
            let waiting = leases.filter(|lease| lease.spec.on_partition == OnPartition::Wait);
            for part in waiting.flat_map(|lease| &lease.parts) {
                let mut nodes = self.sites[site].nodes.iter();
                let exited = nodes.position(|it| it.id == part.node && it.role == NodeRole::Exited);
                let suspicion = state.nodes.get(&part.node).and_then(|node| node.suspicion);
                if let Some((node, suspicion)) = exited.zip(suspicion) {
                    self.declare_fenced(site, node, suspicion);
                }
            }
        }
    }

    /// Returns false if the agent must not start: a temporary one runs only once.
    pub(crate) fn prepare_start(&mut self, at: NodeRef) -> bool {
        match self.node(at).role {
            NodeRole::Permanent => true,
            NodeRole::Engine => {
                self.clusters.of(at.site).memory = Allocations::default();
                true
            }
            NodeRole::Temporary { .. } if self.node(at).generation == 0 => true,
            NodeRole::Temporary { agent, .. } => {
                self.exit_agent(at.site, agent);
                false
            }
            NodeRole::Exited => false,
        }
    }

    /// Adds what only engines and temporary nodes report. A released agent exits after this report.
    pub(crate) fn complete_report(&mut self, at: NodeRef, report: &mut NodeReport) {
        match self.node(at).role {
            NodeRole::Permanent | NodeRole::Exited => {}
            NodeRole::Engine => {
                let cluster = self.clusters.of(at.site);
                let description = cluster.description.clone();
                let allocations = cluster.memory.reports();
                report.engine =
                    Some(Box::new(EngineReport { description, allocations, advice: Vec::new() }));
            }
            NodeRole::Temporary { agent, is_released } => {
                let allocation = self.clusters.of(at.site).agents[agent].allocation;
                let attributes = &mut report.inventory.facts.0.attributes;
                attributes.insert(ALLOCATION_ATTRIBUTE.into(), allocation.to_string());
                attributes.insert(MACHINE_ATTRIBUTE.into(), report.node.to_string());
                report.isolation.get_or_insert_default();
                report.has_left = is_released && report.attempts.is_empty();
            }
        }
    }

    pub(crate) fn exit_temporary_node(&mut self, at: NodeRef) {
        if let NodeRole::Temporary { agent, .. } = self.node(at).role {
            self.exit_agent(at.site, agent);
        }
    }

    /// A temporary agent exits if the site does not know its node.
    pub(crate) fn handle_refused_report(&mut self, at: NodeRef, fault: &Fault) {
        if fault.code == FaultCode::NotFound {
            self.exit_temporary_node(at);
        }
    }

    pub(crate) fn follow_engine_orders(&mut self, at: NodeRef, orders: &NodeOrders) {
        // A real process gets no answers to the reports of its predecessor.
        if orders.incarnation != self.node(at).incarnation {
            return;
        }
        if let NodeRole::Temporary { is_released, .. } = &mut self.node_mut(at).role {
            *is_released |= orders.is_released;
        }
        if let Some(requests) = orders.engine.clone() {
            self.clusters.of(at.site).memory.handle_orders(orders.revision, requests);
        }
    }
}
