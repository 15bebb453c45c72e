//! Two gangs with fixed ports never share a node, even within one account.

use federation_core::RecordFeatures;
use specs::job::JobFeature;
use specs::job::container::ContainerSpec;
use specs::job::pod::PodOptions;
use specs::job::pod::gang::{GangKind, PodGang};

use super::*;

fn lab(nodes: usize, is_separate: bool) -> Lab {
    let version = ClusterVersion::WORKLOADS;
    let mut lab = Lab::at_version(nodes, version).with_home("berlin", version);
    if !is_separate {
        lab.separate(false);
    }
    for number in 0..nodes {
        lab.host.apply(Command::RecordFeatures(RecordFeatures {
            node: format!("n{number}").parse().unwrap(),
            incarnation: Incarnation(1),
            features: JobFeature::ALL.iter().map(|it| it.number()).collect(),
        }));
    }
    lab
}

fn with_fixed_ports(mut spec: JobSpec) -> JobSpec {
    let gang = PodGang {
        kind: GangKind::Indexed,
        first_host: String::new(),
        host_prefix: "train-".into(),
        subdomain: "train".into(),
        namespace: String::new(),
        first: None,
        first_services: Vec::new(),
        processes_per_node: 0,
        has_fixed_ports: true,
        pods_per_job: 0,
    };
    spec.container = Some(Box::new(ContainerSpec::of("example.org/trainer")));
    spec.pod = Some(Box::new(PodOptions { gang: Some(gang), ..PodOptions::default() }));
    spec.require_features();
    spec
}

fn gang() -> JobSpec {
    with_fixed_ports(job("acme", 2, 1))
}

#[test]
fn copies_that_are_planned_together_get_different_nodes_or_wait() {
    for is_separate in [true, false] {
        for is_guest in [false, true] {
            let mut lab = lab(4, is_separate);
            let home = if is_guest { &mut lab.homes[0] } else { &mut lab.host };
            for id in 1..=3 {
                home.submit(id, gang());
            }
            lab.run(SOON);
            assert_eq!(lab.running(), [1, 2], "separate: {is_separate}, guest: {is_guest}");
            assert!(lab.nodes(1).iter().all(|node| !lab.nodes(2).contains(node)));
            lab.finish(1);
            assert_eq!(lab.running(), [2, 3]);
            assert_eq!([1, 2, 3].map(|id| lab.attempts(id)), [1; 3]);
        }
    }
}

#[test]
fn a_shared_network_still_admits_other_gangs() {
    for (is_separate, running) in [(true, &[1, 3][..]), (false, &[1, 2, 3])] {
        let mut lab = lab(2, is_separate);
        lab.start(1, gang());
        lab.start(2, job("acme", 2, 1));
        lab.start(3, job("acme", 1, 1));
        lab.spill(4, gang());
        lab.start(5, with_fixed_ports(without_gpus("acme", 2)));
        lab.start(6, gang());
        assert_eq!(lab.running(), running);
        let text = reasons(&mut lab.host, 6);
        assert!(text.contains("fixed ports"), "{text}");
    }
}

#[test]
fn a_repair_keeps_its_survivor_and_avoids_the_other_copy() {
    for is_separate in [true, false] {
        for start in [Lab::start, Lab::spill] {
            let mut lab = lab(5, is_separate);
            start(&mut lab, 1, gang());
            start(&mut lab, 2, gang());
            lab.lose_node("n0");
            assert_eq!(lab.nodes(1), ["n4", "n1"]);
            assert_eq!([lab.attempts(1), lab.attempts(2)], [2, 1]);
        }
    }
}

#[test]
fn an_urgent_copy_preempts_the_other() {
    for is_separate in [true, false] {
        let mut lab = lab(2, is_separate);
        lab.start(1, gang());
        lab.start(2, urgent(gang()));
        assert_eq!(lab.running(), [2]);
    }
}
