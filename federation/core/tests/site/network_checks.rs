//! The check of the network between nodes: its verdicts, its triggers and its limits.

mod lab;

use federation_core::{CancelJob, Command, DrainNode, Leader, SetNetworkChecks, why};
use specs::id::JobId;
use specs::job::JobSpec;
use specs::job::progress::ProgressPolicy;
use specs::unit::Millis;
use specs::wire::agent::Cause;
use specs::wire::client::JobState;

use self::lab::{GANG, NetworkLab, name};
use crate::common::gang;

#[test]
fn only_bad_nodes_are_blamed() {
    for (links, expected) in [
        (".", "-"),
        ("..", "pp"),
        ("x.", "uu"),
        ("x..", "fpp"),
        ("..x", "ppf"),
        ("s...", "sppp"),
        ("xx..", "ffpp"),
        ("....s", "pppps"),
        ("sss.....", "sssppppp"),
        ("mm......", "sspppppp"),
        ("mmm.....", "pppppppp"),
        ("s.mmm.......", "sppppppppppp"),
        ("mmms........", "pppspppppppp"),
        ("bb......", "ffpppppp"),
        ("bbbb....", "uuuuuuuu"),
        ("xxxxx", "uuuuu"),
        ("oq...", "--ppp"),
    ] {
        assert_eq!(NetworkLab::new(links).check(0..links.len()), expected, "{links}");
    }
}

#[test]
fn a_dead_and_a_slow_node_are_found_at_all_positions() {
    for dead in 0..7 {
        for slow in (0..7).filter(|slow| *slow != dead) {
            let mut lab = NetworkLab::new(".......");
            lab.agents[dead].link = 'x';
            lab.agents[slow].link = 's';
            assert_eq!(lab.check(0..7).matches('p').count(), 5, "{dead} {slow}");
            assert_eq!(lab.withdrawn(), [dead.min(slow), dead.max(slow)]);
        }
    }
}

#[test]
fn a_gang_gets_a_replacement_without_a_retry_also_from_an_earlier_home() {
    for mut lab in [NetworkLab::new(".x..."), NetworkLab::new(".s...").with_home()] {
        lab.home().submit(GANG, JobSpec { retries: 0, ..gang(4, 1) });
        lab.run(100);
        assert_eq!(lab.launches(), "10111");
        let job = lab.job();
        assert_eq!(job.losses, 0);
        assert_eq!(job.attempts[1].nodes[1].as_str(), name(4));
        assert!(job.attempts[0].outcome.as_ref().unwrap().detail.contains(&name(1)));
    }
}

#[test]
fn good_nodes_need_one_pair_each_and_none_while_their_pass_is_recent() {
    let mut lab = NetworkLab::new(&".".repeat(32));
    for (id, pause, pairs) in [(1, 0, 16), (2, 0, 16), (3, 3_600_000, 32)] {
        lab.host.advance(Millis(pause));
        lab.host.submit(id, gang(32, 1));
        lab.run(10);
        assert_eq!(lab.host.state_of(id), JobState::Running);
        assert_eq!(lab.pairs, pairs);
        lab.host.finish(id);
    }
}

#[test]
fn small_gangs_old_agents_and_the_setting_skip_the_check() {
    for (links, gang_nodes_min) in [("x...", 5), ("x..o", 4), ("x...", 0)] {
        let mut lab = NetworkLab::new(links);
        lab.host.apply(Command::SetNetworkChecks(SetNetworkChecks { gang_nodes_min }));
        lab.host.submit(GANG, gang(4, 1));
        lab.run(1);
        assert_eq!(lab.launches(), "1111");
    }
}

#[test]
fn a_firewall_or_a_broken_command_withdraws_no_node() {
    for mut lab in [NetworkLab::new("xxxx"), NetworkLab::new("rrrr").with_commands()] {
        lab.host.submit(GANG, gang(4, 1));
        lab.run(30);
        assert_eq!(lab.launches(), "1111");
        assert_eq!(lab.findings_with("firewall"), 4);
        let job = lab.job();
        let now = lab.host.instant();
        let reasons = why(&lab.host.state, &mut lab.host.leader, now, &job);
        assert!(format!("{reasons:?}").contains("has not passed"), "{reasons:?}");
    }
}

#[test]
fn checks_and_ports_share_one_limit_beyond_which_gangs_start() {
    let mut lab = NetworkLab::new("xxx.......");
    lab.agents[9].port_fault = "the port is down".into();
    lab.run(1);
    lab.host.submit(GANG, gang(8, 1));
    lab.run(80);
    assert_eq!(lab.launches(), "0111111110");
    lab.agents[8].port_fault = "the port is down".into();
    lab.run(1);
    assert_eq!(lab.withdrawn(), [0, 9]);
    assert_eq!(lab.findings_with("limit"), 3);
    lab.agents[9].port_fault.clear();
    lab.run(2);
    assert_eq!(lab.withdrawn(), [0, 8]);
    assert_eq!(lab.host.state_of(GANG), JobState::Running);
}

#[test]
fn a_node_returns_after_a_pass_a_retest_or_a_resume() {
    let mut lab = NetworkLab::new("s....");
    for way in ["pass", "retest", "resume"] {
        lab.agents[0].link = 's';
        assert_eq!(lab.check(0..1), "s");
        assert_eq!(lab.check(0..1), "s");
        lab.agents[0].link = '.';
        match way {
            "pass" => assert_eq!(lab.check(0..1), "p"),
            "retest" => lab.host.advance(Millis(300_000)),
            _ => {
                let node = name(0).parse().unwrap();
                lab.host.apply(Command::DrainNode(DrainNode { node, drain: false, note: None }));
            }
        }
        lab.run(20);
        assert!(lab.withdrawn().is_empty(), "{way}");
    }
}

#[test]
fn the_exchange_does_not_return_a_node_that_the_command_has_blamed() {
    let mut lab = NetworkLab::new("r...").with_commands();
    assert_eq!(lab.check(0..4), "fppp");
    lab.host.submit(GANG, gang(3, 1));
    lab.run(3);
    assert_eq!(lab.check(0..4), "pppp");
    assert_eq!(lab.withdrawn(), [0]);
}

#[test]
fn a_link_that_a_job_uses_is_not_slow() {
    let mut lab = NetworkLab::new("s...");
    lab.host.submit(GANG, gang(1, 1));
    lab.run(3);
    assert_eq!(lab.check(0..4), "uppp");
}

#[test]
fn a_stall_is_free_only_if_a_node_is_withdrawn() {
    let limit = Millis(60_000);
    let policy = ProgressPolicy { within: limit, start_within: limit, ignores_output: false };
    for (link, cause, losses, launches) in
        [('x', Cause::Evicted, 0, "1210"), ('.', Cause::Stalled, 1, "2200")]
    {
        let mut lab = NetworkLab::new("....");
        lab.host.submit(GANG, JobSpec { progress: Some(policy), ..gang(2, 1) });
        lab.run(5);
        lab.agents[0].link = link;
        lab.is_hung = true;
        lab.run(50);
        assert_eq!(lab.launches(), launches);
        assert_eq!(lab.job().attempts[0].outcome.as_ref().unwrap().cause(), Some(cause));
        assert_eq!(lab.job().losses, losses);
    }
}

#[test]
fn a_new_leader_or_a_cancel_may_come_at_any_step() {
    for (step, cancels) in (1..26).flat_map(|step| [(step, false), (step, true)]) {
        let mut lab = NetworkLab::new("x....");
        lab.host.submit(GANG, JobSpec { retries: 0, ..gang(4, 1) });
        lab.run(step);
        if cancels {
            lab.host.apply(Command::CancelJob(CancelJob { job: JobId(GANG), at: lab.host.wall() }));
            lab.run(3);
            assert_eq!(lab.host.state_of(GANG), JobState::Cancelled, "{step}");
        } else {
            lab.host.leader = Leader::new(lab.host.instant(), 2);
            lab.run(50);
            assert_eq!(lab.launches(), "01111", "{step}");
        }
        assert!(lab.agents.iter().all(|agent| agent.order.is_none()), "{step}");
    }
}

#[test]
fn a_node_that_falls_silent_is_not_blamed() {
    for step in 1..6 {
        let mut lab = NetworkLab::new("....");
        lab.host.submit(GANG, gang(4, 1));
        lab.run(step);
        lab.agents[0].link = 'q';
        lab.run(130);
        assert!(lab.withdrawn().is_empty(), "{step}");
    }
}

#[test]
fn a_gang_repeats_a_check_that_lacked_partners() {
    let mut lab = NetworkLab::new("x.ooo");
    assert_eq!(lab.check(0..2), "uu");
    lab.agents[2..].iter_mut().for_each(|agent| agent.link = '.');
    lab.run(1);
    assert_eq!(lab.check(1..5), "pppp");
    lab.host.submit(GANG, gang(4, 1));
    lab.run(50);
    assert_eq!(lab.launches(), "01111");
}

#[test]
fn a_node_beyond_the_limit_is_withdrawn_before_a_gang_once_there_is_room() {
    let mut lab = NetworkLab::new("xxx.....");
    assert_eq!(lab.check(0..8), "fffppppp");
    lab.agents[0].link = '.';
    assert_eq!(lab.check(0..1), "p");
    lab.host.submit(GANG, gang(6, 1));
    lab.run(50);
    assert_eq!(lab.launches(), "10011111");
}

#[test]
fn a_repaired_node_returns_at_a_full_site() {
    let mut lab = NetworkLab::new("x...");
    assert_eq!(lab.check(0..4), "fppp");
    lab.host.submit(GANG, gang(3, 1));
    lab.run(3);
    lab.agents[0].link = '.';
    lab.host.advance(Millis(300_000));
    lab.run(20);
    assert!(lab.withdrawn().is_empty());
}
