//! The rule among the jobs of one site.

use super::*;

#[test]
fn one_plan_packs_the_gangs_of_each_account_on_its_own_nodes() {
    let mut lab = Lab::new(4);
    for (id, account) in [(1, "acme"), (2, "beta"), (3, "acme"), (4, "beta")] {
        lab.host.submit(id, job(account, 2, 2));
    }
    lab.run(STEP);
    assert_eq!([lab.nodes(1), lab.nodes(3)], [["n0", "n1"]; 2]);
    assert_eq!([lab.nodes(2), lab.nodes(4)], [["n2", "n3"]; 2]);
}

#[test]
fn every_kind_of_job_waits_for_the_network_and_is_told_why() {
    let mut fraction = job("beta", 1, 1);
    fraction.needs.0.gpu_milli = 500;
    let singles = [job("beta", 1, 1), fraction, without_gpus("beta", 1)].map(on_host_network);
    for waiting in singles.into_iter().chain([job("beta", 2, 1), without_gpus("beta", 2)]) {
        for first in [job("acme", 2, 1), without_gpus("acme", 2)] {
            let mut lab = Lab::new(2);
            lab.start(1, first);
            lab.start(2, waiting.clone());
            assert_eq!(lab.running(), [1]);
            let text = reasons(&mut lab.host, 2);
            assert!(text.contains("share a node only within one account"), "{text}");
            assert!(text.contains(&format!("the end of {}", JobId(1))), "{text}");
            assert!(!text.contains("acme"), "{text}");
            lab.finish(1);
            assert_eq!(lab.running(), [2]);
        }
    }
}

#[test]
fn a_blocked_job_does_not_block_similar_ones() {
    for spec in [job("beta", 1, 1), without_gpus("beta", 1)] {
        let mut lab = Lab::new(1);
        let of_acme = JobSpec { account: "acme".parse().ok(), ..on_host_network(spec.clone()) };
        lab.start(1, of_acme.clone());
        lab.host.submit(2, on_host_network(spec.clone()));
        lab.host.submit(3, spec);
        lab.start(4, of_acme);
        assert_eq!(lab.running(), [1, 3, 4]);
    }
}

#[test]
fn a_node_that_cannot_separate_networks_is_shared() {
    let mut lab = Lab::new(0);
    lab.add_node("n0", "the kernel has no nftables");
    lab.start(1, on_host_network(job("acme", 1, 1)));
    lab.start(2, on_host_network(job("beta", 1, 1)));
    assert_eq!(lab.running(), [1, 2]);
}

#[test]
fn earlier_leases_continue_and_count_against_new_ones() {
    let mut lab = Lab::new(2);
    lab.separate(false);
    lab.start(1, job("acme", 2, 1));
    lab.start(2, job("beta", 2, 1));
    lab.separate(true);
    lab.start(3, job("acme", 2, 1));
    assert_eq!(lab.running(), [1, 2]);
    lab.finish(2);
    assert_eq!(lab.running(), [1, 3]);
}

#[test]
fn the_log_drops_an_assignment_to_a_taken_network() {
    let mut lab = Lab::new(2);
    lab.separate(false);
    lab.host.submit(1, job("acme", 2, 1));
    lab.host.submit(2, job("beta", 2, 1));
    let plan = lab.host.proposals().into_iter().find(|it| matches!(it, Command::CommitPlan(_)));
    lab.separate(true);
    assert_eq!(lab.host.apply(plan.unwrap()), Reply::Placed { taken: 1, dropped: 1 });
}

#[test]
fn overlapping_gangs_do_not_starve_another_account() {
    for waiting in [job("beta", 2, 1), without_gpus("beta", 2)] {
        for stream in [job("acme", 2, 1), without_gpus("acme", 2)] {
            let mut lab = Lab::new(2);
            lab.start(1, stream.clone());
            lab.start(2, waiting.clone());
            lab.run(PATIENCE);
            lab.start(3, stream);
            assert_eq!(lab.running(), [1]);
            let text = reasons(&mut lab.host, 3);
            assert!(text.contains(&format!("held for {}", JobId(2))), "{text}");
            lab.finish(1);
            assert_eq!(lab.running(), [2]);
        }
    }
}

#[test]
fn a_hold_is_on_the_node_whose_network_is_free_first() {
    let mut lab = Lab::new(2);
    lab.start(1, JobSpec { time_limit: Millis(900_000), ..on_host_network(job("acme", 1, 5)) });
    lab.start(2, JobSpec { time_limit: Millis(100_000), ..on_host_network(job("acme", 1, 8)) });
    lab.start(3, on_host_network(job("beta", 1, 1)));
    let (_, nodes, _) = lab.host.leader.kept().unwrap();
    assert_eq!(lab.nodes(2), [nodes[0].as_str()]);
}

#[test]
fn preemption_stops_the_users_of_the_network_and_no_other_job() {
    for gpus in [1, 4] {
        let mut lab = Lab::new(1);
        lab.start(1, on_host_network(job("acme", 1, 4)));
        lab.start(2, job("acme", 1, 2));
        lab.start(3, urgent(on_host_network(job("beta", 1, gpus))));
        assert_eq!(lab.running(), [2, 3]);
        assert_eq!(lab.attempts(2), 1);
    }
}

#[test]
fn a_job_without_gpus_is_preempted_if_its_network_bars_a_higher_priority() {
    for waiting in [job("beta", 2, 8), job("beta", 2, 1), without_gpus("beta", 2)] {
        let mut lab = Lab::at_version(2, ClusterVersion::V35);
        lab.start(1, on_host_network(without_gpus("acme", 1)));
        lab.start(2, without_gpus("acme", 1));
        lab.start(3, urgent(waiting));
        assert_eq!(lab.running(), [2, 3]);
        lab.finish(3);
        assert_eq!(lab.running(), [1, 2]);
        assert_eq!(lab.host.state.jobs.get(&JobId(1)).unwrap().losses, 0);
    }
}

#[test]
fn jobs_with_and_without_gpus_are_preempted_together() {
    let mut lab = Lab::at_version(1, ClusterVersion::V35);
    lab.start(1, on_host_network(without_gpus("acme", 1)));
    lab.start(2, job("acme", 1, 7));
    lab.start(3, urgent(on_host_network(job("beta", 1, 4))));
    assert_eq!(lab.running(), [3]);
}

#[test]
fn a_job_without_gpus_stays_for_an_equal_priority_and_if_it_is_not_preemptible() {
    let small = on_host_network(without_gpus("acme", 1));
    for staying in [urgent(small.clone()), JobSpec { preemptible: Some(false), ..small }] {
        let mut lab = Lab::at_version(2, ClusterVersion::V35);
        lab.start(1, staying);
        lab.start(2, urgent(job("beta", 2, 8)));
        assert_eq!((lab.running(), lab.attempts(1)), (vec![1], 1));
    }
}

#[test]
fn no_job_is_preempted_while_the_network_stays_taken() {
    for staying in [urgent(job("acme", 1, 1)), without_gpus("acme", 1)] {
        let mut lab = Lab::new(1);
        lab.start(1, on_host_network(staying));
        lab.start(2, job("acme", 1, 7));
        lab.start(3, urgent(on_host_network(job("beta", 1, 4))));
        assert_eq!(lab.running(), [1, 2]);
        assert_eq!(lab.attempts(2), 1);
    }
}

#[test]
fn two_accounts_do_not_both_preempt_for_one_network() {
    let mut lab = Lab::new(1);
    lab.start(1, JobSpec { array: 2, ..job("acme", 1, 4) });
    lab.host.submit(3, urgent(on_host_network(job("beta", 1, 4))));
    lab.start(4, urgent(on_host_network(job("acme", 1, 4))));
    assert_eq!(lab.running().len(), 2);
    assert_eq!(lab.host.state.jobs.values().map(|job| job.preemptions).sum::<u32>(), 1);
}

#[test]
fn a_repair_keeps_the_network_of_its_survivor() {
    for other in [job("beta", 1, 1), without_gpus("beta", 1)] {
        let mut lab = Lab::new(2);
        lab.start(1, job("acme", 2, 2));
        lab.lose_node("n0");
        lab.host.submit(2, on_host_network(other));
        lab.start(3, job("beta", 1, 1));
        assert_eq!(lab.running(), [3]);
        lab.add_node("n2", "");
        lab.run(SOON);
        assert_eq!(lab.nodes(1), ["n2", "n1"]);
    }
}
