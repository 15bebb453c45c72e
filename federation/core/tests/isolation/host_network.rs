//! Jobs that use a node's network share it only within one account.

mod at_home;
mod at_peer;
mod fixed_ports;

use std::collections::BTreeSet;

use federation_core::{FenceNode, Leader, Lease, RecordIsolation, SuspectNode, why};
use specs::id::{Incarnation, NodeId};
use specs::isolation::network::NodeNetwork;
use specs::job::JobSpec;
use specs::unit::Millis;
use specs::wire::agent::{Ending, Outcome};

use super::*;
use crate::queue::cpu_jobs;

const VERSION: ClusterVersion = ClusterVersion::TENANT_SEPARATION;
const STEP: Millis = Millis(250);
const SOON: Millis = Millis(8_000);
const PATIENCE: Millis = Millis(60_000);

/// A host that separates networks, and homes without nodes. Agents obey at once.
struct Lab {
    host: Site,
    homes: Vec<Site>,
}

impl Lab {
    /// The nodes `n0`, `n1` and so on have eight GPUs.
    fn new(nodes: usize) -> Self {
        Self::at_version(nodes, VERSION)
    }

    fn at_version(nodes: usize, version: ClusterVersion) -> Self {
        let mut lab = Self { host: with_accounts("giga", version), homes: Vec::new() };
        lab.host.leader = Leader::new(lab.host.instant(), 1).patient(PATIENCE);
        set_policy(&mut lab.host, RunAs::Pool, GuestPolicy::Any);
        lab.separate(true);
        for number in 0..nodes {
            lab.add_node(&format!("n{number}"), "");
        }
        lab
    }

    fn with_home(mut self, name: &str, version: ClusterVersion) -> Self {
        let mut home = with_accounts(name, version);
        join(&mut home, &mut self.host);
        self.homes.push(home);
        self
    }

    fn separate(&mut self, is_separate: bool) {
        let mut change = IsolationChange::default();
        change.network.0.is_separate = Some(is_separate);
        assert_eq!(set(&mut self.host, change), Reply::Done);
    }

    fn add_node(&mut self, name: &str, obstacle: &str) {
        cpu_jobs::add_node(&mut self.host, name, 8);
        let network = Some(NodeNetwork { obstacle: obstacle.into(), ..NodeNetwork::default() });
        self.host.apply(Command::RecordIsolation(RecordIsolation {
            node: name.parse().unwrap(),
            incarnation: Incarnation(1),
            isolation: Some(NodeIsolation { network, ..complete() }),
        }));
    }

    fn lose_node(&mut self, name: &str) {
        let node: NodeId = name.parse().unwrap();
        let suspect = SuspectNode { node: node.clone(), incarnation: Incarnation(1), at: None };
        self.host.apply(Command::SuspectNode(suspect));
        self.run(Millis(1_000));
        let suspicion = self.host.state.nodes.get(&node).unwrap().suspicion.unwrap();
        self.host.apply(Command::FenceNode(FenceNode { node, suspicion, at: self.host.wall() }));
        self.run(SOON);
    }

    /// Submits a job at the host, and gives it the time to start.
    fn start(&mut self, id: u128, spec: JobSpec) {
        self.host.submit(id, spec);
        self.run(SOON);
    }

    /// The same at the first home.
    fn spill(&mut self, id: u128, spec: JobSpec) {
        self.homes[0].submit(id, spec);
        self.run(SOON);
    }

    fn finish(&mut self, id: u128) {
        self.host.end_guest(id, Outcome::exited(0, 0));
        self.run(SOON);
    }

    /// Also checks that the log accepts every assignment.
    fn run(&mut self, span: Millis) {
        for _ in 0..span.0 / STEP.0 {
            for home in &mut self.homes {
                self.host.report_to(home);
                home.poll();
                home.advance(STEP);
            }
            for command in self.host.proposals() {
                assert!(!matches!(self.host.apply(command), Reply::Placed { dropped: 1.., .. }));
            }
            for lease in self.host.state.leases.clone().values() {
                self.obey(lease);
            }
            self.host.advance(STEP);
        }
    }

    fn obey(&mut self, lease: &Lease) {
        let mut open = lease.parts.iter().filter(|part| part.outcome.is_none());
        if open.any(|part| self.host.state.nodes.get(&part.node).unwrap().suspicion.is_some()) {
            return;
        }
        if lease.stop.is_some() {
            self.host.end_guest(lease.job.0, Outcome::of(Ending::Stopped, ""));
        } else if lease.parts[0].started_at.0 == 0 {
            self.host.start_guest(lease.job.0);
        }
    }

    /// The jobs and guests that run at the host, in ascending order.
    fn running(&self) -> Vec<u128> {
        let ids: BTreeSet<u128> = self.host.state.leases.values().map(|it| it.job.0).collect();
        ids.into_iter().collect()
    }

    fn nodes(&self, id: u128) -> Vec<&str> {
        let leases = self.host.state.leases.values().filter(|lease| lease.job == JobId(id));
        leases.flat_map(|lease| &lease.parts).map(|part| part.node.as_str()).collect()
    }

    fn attempts(&self, id: u128) -> u32 {
        let mut sites = self.homes.iter().chain([&self.host]);
        sites.find_map(|site| site.state.jobs.get(&JobId(id))).unwrap().epoch.0
    }
}

fn with_accounts(name: &str, version: ClusterVersion) -> Site {
    let mut site = site_at(name, version);
    site.set_quota("beta", None, 0, 999);
    site
}

fn on_host_network(mut spec: JobSpec) -> JobSpec {
    spec.launch.0.has_host_network = true;
    spec
}

fn without_gpus(account: &str, nodes: u32) -> JobSpec {
    JobSpec { account: Some(account.parse().unwrap()), nodes, ..cpu_jobs::step(1) }
}

fn urgent(spec: JobSpec) -> JobSpec {
    JobSpec { priority: spec.priority + 10, ..spec }
}

fn reasons(site: &mut Site, id: u128) -> String {
    let now = site.instant();
    let job = site.state.jobs.get(&JobId(id)).unwrap();
    format!("{:?}", why(&site.state, &mut site.leader, now, job))
}
