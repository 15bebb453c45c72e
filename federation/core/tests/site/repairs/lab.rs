//! A site whose nodes can die. The living ones start every lease at once and obey every stop.

use federation_core::{
    ClearNodeSuspicion, Command, FenceNode, Lease, NodeAllocation, RecordParts, SetRepairPolicy,
    SuspectNode, queue_why, why,
};
use specs::id::{Incarnation, JobId, NodeId, Revision};
use specs::job::{FEATURE_VALUE, JobFeature, JobSpec};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptPhase, AttemptReport, Cause, Ending, NodeFacts, Outcome};

use crate::common::{Site, ended, gang, running};

pub(super) const GANG: u128 = 1;
pub(super) const SOON: Millis = Millis(7_000);
const STEP: Millis = Millis(250);

pub(super) struct Lab {
    pub host: Site,
    /// They have no nodes. Without one, jobs are submitted at the host.
    homes: Vec<Site>,
    /// The nodes whose tasks do not end yet when they are stopped.
    pub saving: Vec<&'static str>,
}

impl Lab {
    pub(super) fn at_home(nodes: usize) -> Self {
        let mut lab = Self { host: new_site("giga"), homes: Vec::new(), saving: Vec::new() };
        for number in 0..nodes {
            lab.add_node(&format!("n{number}"), "");
        }
        lab
    }

    pub(super) fn at_peer(nodes: usize) -> Self {
        let mut lab = Self::at_home(nodes);
        lab.add_home("berlin");
        lab
    }

    pub(super) fn add_home(&mut self, name: &str) -> &mut Site {
        let mut home = new_site(name);
        home.now = self.host.now;
        home.join("giga");
        self.host.join(name);
        self.homes.push(home);
        self.homes.last_mut().unwrap()
    }

    pub(super) fn home(&mut self) -> &mut Site {
        self.homes.first_mut().unwrap_or(&mut self.host)
    }

    pub(super) fn raise_to(&mut self, version: ClusterVersion) {
        self.homes.iter_mut().chain([&mut self.host]).for_each(|site| site.raise_to(version));
    }

    /// Ends the job's attempt at the host.
    pub(super) fn end(&mut self, id: u128, outcome: &Outcome) {
        let lease = self.lease(id).unwrap().clone();
        for part in &lease.parts {
            let report = ended(lease.id.0, outcome.clone());
            let ended_at = self.host.wall();
            let report = AttemptReport { started_at: part.started_at, ended_at, ..report };
            self.record(part.node.clone(), report);
        }
    }

    pub(super) fn add_node(&mut self, name: &str, rack: &str) {
        self.host.add_node_with(name, "b200", 8, facts(rack));
    }

    pub(super) fn add_home_node(&mut self, name: &str) {
        self.home().add_node_with(name, "b200", 8, facts(""));
    }

    /// Submits a job, and gives it the time to start.
    pub(super) fn start(&mut self, id: u128, spec: JobSpec) {
        self.home().submit(id, spec);
        self.run(SOON);
    }

    pub(super) fn kill(&mut self, node: &str) {
        let node = node.parse().unwrap();
        self.host.apply(Command::SuspectNode(SuspectNode {
            node,
            incarnation: Incarnation(1),
            at: None,
        }));
        self.run(Millis(1_000));
    }

    pub(super) fn revive(&mut self, node: &str) {
        let node = node.parse().unwrap();
        let suspicion = self.suspicion(&node).unwrap();
        self.host.apply(Command::ClearNodeSuspicion(ClearNodeSuspicion { node, suspicion }));
    }

    pub(super) fn fence(&mut self, node: &str) {
        let node = node.parse().unwrap();
        let suspicion = self.suspicion(&node).unwrap();
        self.host.apply(Command::FenceNode(FenceNode { node, suspicion, at: self.host.wall() }));
    }

    /// Kills and fences the node, and gives a repair its time.
    pub(super) fn lose(&mut self, node: &str) {
        self.kill(node);
        self.fence(node);
        self.run(SOON);
    }

    /// The gang's task on a living node notices the loss of another.
    pub(super) fn fail_task(&mut self, node: &str) {
        let report = ended(self.lease(GANG).unwrap().id.0, Outcome::exited(1, 0).by(Cause::Node));
        self.record(node.parse().unwrap(), report);
    }

    /// The nodes on which the job runs, by rank.
    pub(super) fn nodes(&self, id: u128) -> Vec<String> {
        let parts =
            self.lease(id).filter(|it| it.stop.is_none()).into_iter().flat_map(|it| &it.parts);
        parts.map(|part| part.node.to_string()).collect()
    }

    pub(super) fn attempts(&mut self, id: u128) -> u32 {
        self.home().state.jobs.get(&JobId(id)).unwrap().epoch.0
    }

    pub(super) fn why(&mut self, id: u128) -> String {
        let home = self.home();
        let now = home.instant();
        let job = home.state.jobs.get(&JobId(id)).unwrap();
        let sites = why(&home.state, &mut home.leader, now, job);
        format!("{sites:?} {:?}", queue_why(&home.state, &home.leader, home.wall(), job))
    }

    pub(super) fn run(&mut self, span: Millis) {
        for _ in 0..span.0 / STEP.0 {
            for home in &mut self.homes {
                self.host.report_to(home);
                home.poll();
                home.advance(STEP);
            }
            self.host.poll();
            for lease in self.host.state.leases.clone().values() {
                lease.parts.iter().for_each(|part| self.obey(lease, part));
            }
            self.host.advance(STEP);
        }
    }

    fn obey(&mut self, lease: &Lease, part: &NodeAllocation) {
        if part.outcome.is_some() || self.suspicion(&part.node).is_some() {
            return;
        }
        let at = self.host.wall();
        if lease.stop.is_some() && !self.saving.contains(&part.node.as_str()) {
            let report = ended(lease.id.0, Outcome::of(Ending::Stopped, ""));
            self.record(
                part.node.clone(),
                AttemptReport { started_at: part.started_at, ended_at: at, ..report },
            );
        } else if part.phase == AttemptPhase::Starting {
            self.record(part.node.clone(), AttemptReport { started_at: at, ..running(lease.id.0) });
        }
    }

    fn record(&mut self, node: NodeId, report: AttemptReport) {
        self.host.apply(Command::RecordParts(RecordParts {
            node,
            incarnation: Incarnation(1),
            attempts: vec![report],
            at: self.host.wall(),
            readings: Vec::new(),
        }));
    }

    fn lease(&self, id: u128) -> Option<&Lease> {
        self.host.state.leases.values().find(|lease| lease.job == JobId(id))
    }

    fn suspicion(&self, node: &NodeId) -> Option<Revision> {
        self.host.state.nodes.get(node)?.suspicion
    }
}

fn facts(rack: &str) -> NodeFacts {
    let features = [JobFeature::Secrets, JobFeature::Setup];
    let attributes = features.map(|it| (it.attribute(), FEATURE_VALUE.to_owned())).into();
    NodeFacts { rack: rack.into(), attributes, ..NodeFacts::default() }
}

fn new_site(name: &str) -> Site {
    let mut site = Site::builder(name).version(ClusterVersion::REPAIRS).check_capacity().build();
    site.apply(Command::SetRepairPolicy(SetRepairPolicy { preempts_equal_priority: true }));
    site
}

pub(super) fn long_job(gpus: u32) -> JobSpec {
    JobSpec { time_limit: Millis(8 * 3_600_000), ..gang(1, gpus) }
}

pub(super) fn sweep(jobs: u32) -> JobSpec {
    JobSpec { array: jobs, ..long_job(1) }
}
