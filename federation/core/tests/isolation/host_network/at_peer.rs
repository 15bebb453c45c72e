//! The rule between a host and its guests.

use federation_core::{SetDefaultNotice, lend_rule_command};
use specs::unit::GpuCount;
use specs::wire::agent::Cause;
use specs::wire::client::LendRuleRequest;

use super::*;

/// A home of this version knows nothing of the rule.
const EARLIER: ClusterVersion = ClusterVersion::COPIES;

fn without_retries(account: &str, gpus: u32) -> JobSpec {
    JobSpec { retries: 0, ..job(account, 2, gpus) }
}

#[test]
fn partial_gangs_of_two_accounts_both_start_without_a_refusal() {
    for version in [VERSION, EARLIER] {
        for pause in [Millis::ZERO, STEP, STEP.times(2), SOON] {
            let mut lab = Lab::new(4).with_home("berlin", version);
            lab.homes[0].submit(1, without_retries("acme", 2));
            lab.run(pause);
            lab.spill(2, without_retries("beta", 2));
            assert_eq!([lab.nodes(1), lab.nodes(2)], [["n0", "n1"], ["n2", "n3"]]);
            assert_eq!([lab.attempts(1), lab.attempts(2)], [1, 1]);
        }
    }
}

#[test]
fn accounts_of_equal_names_differ_between_sites() {
    let mut lab = Lab::new(2).with_home("berlin", VERSION).with_home("paris", VERSION);
    lab.spill(1, job("acme", 2, 1));
    lab.spill(4, job("acme", 2, 1));
    lab.homes[1].submit(2, job("acme", 2, 1));
    lab.homes[1].submit(3, job("acme", 1, 1));
    lab.run(SOON);
    lab.start(5, job("acme", 2, 1));
    assert_eq!(lab.running(), [1, 3, 4]);
    assert_eq!(lab.attempts(2), 0);
    let text = reasons(&mut lab.homes[1], 2);
    assert!(text.contains("only within one account") && !text.contains("berlin"), "{text}");
}

#[test]
fn idle_gpus_beside_another_account_are_exchanged_within_the_limit() {
    for (version, attempts) in [(VERSION, 1), (EARLIER, 2)] {
        let mut lab = Lab::new(4).with_home("berlin", version);
        let limit = LendRuleRequest { gpus: Some(GpuCount(16)), ..Default::default() };
        let rule = lend_rule_command(&lab.host.state, &lab.host.leader, &limit, lab.host.wall());
        lab.host.apply(Command::SetLendRule(rule.unwrap()));
        lab.spill(1, job("acme", 2, 8));
        lab.spill(2, job("acme", 2, 4));
        lab.finish(1);
        lab.spill(3, without_retries("beta", 4));
        assert_eq!([lab.nodes(2), lab.nodes(3)], [["n0", "n1"], ["n2", "n3"]]);
        assert_eq!(lab.attempts(3), attempts);
    }
}

#[test]
fn a_loan_to_a_taken_network_is_refused_once_and_costs_no_retry() {
    for version in [VERSION, EARLIER] {
        let mut lab = Lab::new(2).with_home("berlin", version);
        lab.homes[0].submit(1, without_retries("acme", 1));
        while lab.attempts(1) == 0 {
            assert!(lab.host.now < SOON.0);
            lab.run(STEP);
        }
        lab.host.submit(2, job("acme", 2, 1));
        lab.host.poll();
        // The gang could draw on the GPUs that these jobs ask for.
        lab.spill(10, JobSpec { array: 2, ..job("beta", 1, 4) });
        lab.run(PATIENCE);
        let refused = lab.homes[0].state.jobs.get(&JobId(1)).unwrap();
        assert!(refused.is_queued());
        assert_eq!(refused.attempts[0].outcome.as_ref().unwrap().cause(), Some(Cause::Recalled));
        assert_eq!(lab.attempts(1), 1);
        lab.finish(2);
        assert!(lab.running().contains(&1));
    }
}

#[test]
fn the_owner_recalls_only_the_guests_on_the_network() {
    for own in [job("acme", 2, 1), without_gpus("acme", 2)] {
        let mut lab = Lab::new(2).with_home("berlin", VERSION);
        lab.host.apply(Command::SetDefaultNotice(SetDefaultNotice { notice: Some(SOON) }));
        lab.spill(1, job("acme", 2, 2));
        lab.spill(2, job("acme", 1, 1));
        lab.start(3, own);
        assert_eq!(lab.running(), [2, 3]);
        assert_eq!([lab.attempts(1), lab.attempts(2)], [1, 1]);
    }
}

#[test]
fn no_guest_is_recalled_while_the_network_stays_taken() {
    let mut lab = Lab::new(1).with_home("berlin", VERSION);
    lab.host.apply(Command::SetDefaultNotice(SetDefaultNotice { notice: Some(SOON) }));
    lab.start(1, on_host_network(job("acme", 1, 1)));
    lab.spill(2, job("acme", 1, 7));
    lab.start(3, on_host_network(job("beta", 1, 1)));
    assert_eq!(lab.running(), [1, 2]);
    assert_eq!(lab.attempts(2), 1);
}

#[test]
fn overlapping_guests_without_a_notice_do_not_starve_the_owner() {
    for (own, wait) in [(job("acme", 2, 1), Millis::ZERO), (without_gpus("acme", 2), PATIENCE)] {
        let mut lab = Lab::new(2).with_home("berlin", VERSION);
        lab.spill(1, job("acme", 2, 2));
        lab.spill(2, job("acme", 2, 2));
        lab.start(3, own);
        lab.run(wait);
        lab.finish(1);
        lab.spill(4, job("acme", 2, 2));
        lab.finish(2);
        assert_eq!(lab.running(), [3]);
    }
}

#[test]
fn a_replacement_has_a_free_network() {
    for start in [Lab::start, Lab::spill] {
        let mut lab = Lab::new(4).with_home("berlin", VERSION);
        start(&mut lab, 1, job("acme", 2, 2));
        start(&mut lab, 2, on_host_network(job("beta", 1, 1)));
        assert_eq!(lab.nodes(2), ["n2"]);
        lab.lose_node("n0");
        assert_eq!(lab.nodes(1), ["n3", "n1"]);
        assert_eq!(lab.attempts(1), 2);
    }
}

#[test]
fn a_repair_preempts_the_loan_that_uses_the_network_of_its_replacement() {
    let mut lab = Lab::new(3).with_home("berlin", VERSION);
    lab.spill(1, urgent(job("acme", 2, 4)));
    lab.spill(2, job("beta", 1, 8));
    lab.spill(3, on_host_network(job("beta", 1, 1)));
    lab.finish(2);
    assert_eq!(lab.nodes(3), ["n2"]);
    lab.lose_node("n0");
    lab.run(SOON);
    assert_eq!(lab.nodes(1), ["n2", "n1"]);
    assert_eq!(lab.attempts(1), 2);
}

#[test]
fn a_gang_prefers_nodes_that_separate_networks() {
    for start in [Lab::start, Lab::spill] {
        let mut lab = Lab::new(0).with_home("berlin", VERSION);
        lab.add_node("n0", "the kernel has no nftables");
        for name in ["n1", "n2", "n3"] {
            lab.add_node(name, "");
        }
        start(&mut lab, 1, job("acme", 2, 8));
        start(&mut lab, 2, job("acme", 2, 8));
        assert_eq!([lab.nodes(1), lab.nodes(2)], [["n1", "n2"], ["n0", "n3"]]);
    }
}
