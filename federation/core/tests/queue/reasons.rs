//! The reasons and the numbers of jobs in listings.

use federation_core::{Command, SuspectNode, job_reason, job_view, resolve_jobs, scripts_from};
use specs::id::{Incarnation, JobId};
use specs::job::{JobSpec, NodeRequirements};
use specs::version::ClusterVersion;

use crate::common::{Site, job};
use crate::queue::loan_requirements::{exchange, sites};
use crate::queue::why_constraints::{asks, facts, reserve, site};

impl Site {
    pub(crate) fn reason(&mut self, id: u128) -> String {
        let now = self.instant();
        let job = self.state.jobs.get(&JobId(id)).unwrap();
        let of_view = job_view(&self.state, job, Some((&self.leader, now))).reason;
        job_reason(&self.state, &mut self.leader, now, job, &job.spec(), of_view)
    }

    fn reason_of_new(&mut self, id: u128, spec: JobSpec) -> String {
        self.submit(id, spec);
        self.poll();
        self.reason(id)
    }
}

#[test]
fn capacity_is_blamed_only_if_free_gpus_would_start_the_job() {
    let mut site = site();
    site.add_node_with("n1", "b200", 2, facts(4_000, 1_024));
    let cpus = NodeRequirements { cpu_milli: 3_000, ..NodeRequirements::default() };
    site.reason_of_new(1, asks(cpus.clone()));
    assert_eq!(site.reason_of_new(2, asks(cpus)), "waits for free CPUs or memory");
    assert_eq!(site.reason_of_new(3, job("acme", 1, 2)), "waits for capacity");
    site.drain("n1", true);
    assert_eq!(site.reason(3), "waits for nodes that are out of service");
    site.set_quota("acme", None, 0, 1);
    assert!(site.reason(3).starts_with("waits for quota"), "{}", site.reason(3));
}

#[test]
fn a_reserved_node_is_no_capacity_whether_it_is_busy_or_idle() {
    let mut site = site();
    site.add_node("n1", "b200", 2);
    site.reason_of_new(1, job("acme", 1, 2));
    reserve(&mut site, "n1", 0);
    assert_eq!(site.reason_of_new(2, job("acme", 1, 1)), "waits for nodes that are not reserved");
    site.finish(1);
    site.poll();
    assert_eq!(site.reason(2), "waits for nodes that are not reserved");
}

#[test]
fn a_job_for_a_peer_names_the_obstacle_at_that_peer() {
    let (mut berlin, mut giga) = sites(ClusterVersion::V35, ClusterVersion::V35);
    exchange(&mut berlin, &mut giga);
    let mut spec = job("acme", 1, 1);
    spec.placement.sites = vec!["giga".parse().unwrap()];
    berlin.submit(2, spec);
    assert_eq!(berlin.reason(2), "waits for GPUs at a peer");
    berlin.submit(3, JobSpec { excluded_nodes: vec!["n1".parse().unwrap()], ..job("acme", 1, 1) });
    assert_eq!(berlin.reason(3), "waits for GPUs at a peer");
    let suspicion = Some(berlin.state.revision);
    berlin.state.agreed.peers.get_mut(&"giga".parse().unwrap()).unwrap().suspicion = suspicion;
    assert!(berlin.reason(2).starts_with("waits for giga: unreachable"), "{}", berlin.reason(2));
}

#[test]
fn a_running_job_names_its_silent_node() {
    let mut site = site();
    site.add_node("n1", "b200", 1);
    site.reason_of_new(1, job("acme", 1, 1));
    site.start(1);
    assert_eq!(site.reason(1), "");
    let node = "n1".parse().unwrap();
    site.apply(Command::SuspectNode(SuspectNode { node, incarnation: Incarnation(1), at: None }));
    assert_eq!(site.reason(1), "its node n1 does not report");
}

#[test]
fn jobs_get_numbers_once_the_site_is_upgraded() {
    let mut site = site();
    site.submit(1, job("acme", 1, 1));
    site.raise_to(ClusterVersion::V35);
    site.submit(10, JobSpec { array: 3, ..job("acme", 1, 1) });
    site.submit(20, job("acme", 1, 1));
    assert_eq!(site.state.jobs.get(&JobId(1)).unwrap().number(), None);
    for (text, ids) in [
        ("100000001", &[10, 11, 12][..]),
        ("100000001[0]", &[10]),
        ("100000001_2", &[12]),
        ("100000002", &[11]),
        ("100000004", &[20]),
        ("100000001_3", &[]),
        ("100000005", &[]),
    ] {
        let found = resolve_jobs(&site.state, text, site.wall()).unwrap_or_default();
        assert_eq!(Vec::from_iter(found.iter().map(|id| id.0)), ids, "{text}");
    }
    assert_eq!(scripts_from(&site.state, 0, true).count(), 0, "Slurm's commands list only scripts");
}
