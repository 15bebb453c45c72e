//! Recalls for the host's own jobs.

use federation_core::{
    Command, Principal, RecallGuests, RecallReason, RecordFeatures, Redaction, queue_why,
    site_views,
};
use specs::id::{Incarnation, JobId};
use specs::job::{Colocation, JobClass, JobFeature, JobSpec, TopologyLevel};
use specs::site::Notice;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Checkpoint, NodeFacts};
use specs::wire::client::{JobState, LendRuleRequest};

use super::lab::{Lab, MINUTE, STEP, notice, on_one_node, reasons};
use crate::common::gang;

#[test]
fn own_job_starts_during_a_cut_and_the_home_restarts_only_after_the_end() {
    let mut lab = Lab::new(1);
    lab.saves_slowly = true;
    lab.start_guest(1, on_one_node(8));
    lab.is_cut = true;
    lab.host.submit(2, on_one_node(8));
    lab.run(Millis(1_000));
    let waiting = reasons(&mut lab.host, 2);
    assert!(
        waiting.contains("jobs of peers are being stopped for it")
            && waiting.contains("it starts in at most"),
        "{waiting}"
    );
    assert!(lab.run_until(|lab| lab.lease(2).is_some()) <= Millis(10_000));
    assert_eq!(lab.homes[0].state_of(1), JobState::Running);

    lab.is_cut = false;
    lab.step();
    let job = lab.homes[0].state.jobs.get(&JobId(1)).unwrap();
    let outcome = job.attempts[0].outcome.as_ref().unwrap();
    assert!(job.is_queued() && job.losses == 0 && outcome.cause() == Some(Cause::Evicted));
    assert_eq!(
        outcome.detail,
        "giga recalled it for a job of its own; it had reported no checkpoint"
    );
}

#[test]
fn guest_with_the_least_unsaved_work_is_recalled() {
    let mut lab = Lab::new(3);
    for id in 1..=3 {
        lab.start_guest(id, on_one_node(8));
    }
    lab.host.advance(MINUTE.times(90));
    for (id, minutes) in [(1, 60), (2, 1), (3, 10)] {
        let lease = lab.lease(id).unwrap().clone();
        let mut at = lab.host.wall();
        at.0 -= MINUTE.times(minutes).0;
        lab.host.report_checkpoints(
            lease.parts[0].node.clone(),
            vec![Checkpoint { lease: lease.id, at }],
        );
    }
    lab.host.submit(9, on_one_node(8));
    lab.run(Millis(3_000));
    assert_eq!((lab.running(&[1, 2, 3, 9]), lab.recalls()), (vec![1, 3, 9], 1));
}

#[test]
fn only_the_guests_that_the_job_needs_are_recalled() {
    let mut alone = on_one_node(2);
    alone.needs.0.exclusive = true;
    for (spec, recalls) in [(on_one_node(1), 1), (on_one_node(3), 2), (alone, 4), (gang(2, 8), 0)] {
        let mut lab = Lab::new(1);
        for id in 1..=4 {
            lab.start_guest(id, on_one_node(2));
        }
        lab.saves_slowly = true;
        lab.host.submit(9, spec);
        lab.run(Millis(15_000));
        assert_eq!((lab.recalls(), lab.lease(9).is_some()), (recalls, recalls > 0));
    }
}

/// A host whose nodes have 32 CPUs, one in each of these racks.
fn lab_with_racks(racks: &[&str]) -> Lab {
    let mut lab = Lab::new(0);
    for (number, rack) in racks.iter().enumerate() {
        let node = format!("g{number}");
        let facts = NodeFacts {
            cpu_milli: 32_000,
            memory_mib: 1 << 18,
            rack: (*rack).to_owned(),
            ..NodeFacts::default()
        };
        lab.host.add_node_with(&node, "b200", 8, facts);
        lab.host.apply(Command::RecordFeatures(RecordFeatures {
            node: node.parse().unwrap(),
            incarnation: Incarnation(1),
            features: vec![JobFeature::NoGpus.number()],
        }));
    }
    lab.run(Millis(3_000));
    lab
}

fn with_cpus(gpus: u32, cpus: u32) -> JobSpec {
    let mut spec = on_one_node(gpus);
    spec.needs.0.cpu_milli = cpus * 1_000;
    spec.needs.0.memory_mib = 1_024;
    spec.require_features();
    spec
}

#[test]
fn job_that_lacks_only_cpus_recalls_a_guest() {
    let mut lab = lab_with_racks(&["a"]);
    lab.start_guest(1, with_cpus(4, 16));
    lab.host.submit(9, with_cpus(1, 24));
    lab.run(Millis(3_000));
    assert_eq!((lab.running(&[1, 9]), lab.recalls()), (vec![9], 1));
}

#[test]
fn job_without_gpus_recalls_only_an_exclusive_guest() {
    for (exclusive, running) in [(false, 3), (true, 2)] {
        let mut lab = lab_with_racks(&["a", "a"]);
        let mut guest = on_one_node(8);
        guest.needs.0.exclusive = exclusive;
        lab.start_guest(1, guest.clone());
        lab.start_guest(2, guest);
        lab.saves_slowly = true;
        lab.host.submit(9, with_cpus(0, 2));
        lab.run(Millis(15_000));
        assert!(lab.lease(9).is_some());
        assert_eq!((lab.running(&[1, 2, 9]).len(), lab.recalls()), (running, exclusive.into()));
    }
}

#[test]
fn gang_that_needs_one_rack_recalls_the_guests_of_that_rack() {
    let mut lab = lab_with_racks(&["a", "b", "a", "c"]);
    for id in 1..=4 {
        lab.start_guest(id, on_one_node(8));
    }
    let mut spec = gang(2, 8);
    spec.needs.0.together =
        Some(Colocation { level: TopologyLevel::Rack, required: true, group_nodes: 0 });
    lab.host.submit(9, spec);
    lab.run(Millis(3_000));
    let nodes = Vec::from_iter(lab.lease(9).unwrap().parts.iter().map(|it| it.node.as_str()));
    assert_eq!((nodes, lab.recalls()), (vec!["g0", "g2"], 2));
}

#[test]
fn guests_go_before_own_jobs_and_with_them_if_both_are_needed() {
    for (gpus, expected) in [(4, vec![2, 9]), (8, vec![9])] {
        let mut lab = Lab::new(1);
        lab.host.submit(2, JobSpec { priority: 0, ..gang(1, 4) });
        lab.start_guest(1, on_one_node(4));
        lab.host.submit(9, JobSpec { priority: 100, ..gang(1, gpus) });
        lab.run(Millis(6_000));
        assert_eq!(lab.running(&[1, 2, 9]), expected);
    }
}

#[test]
fn guest_that_ends_sooner_by_itself_is_not_recalled() {
    let mut lab = Lab::new(2);
    lab.start_guest(1, JobSpec { grace: MINUTE, ..on_one_node(8) });
    lab.start_guest(
        2,
        JobSpec { time_limit: Millis(30_000), grace: Millis(1_000), ..on_one_node(8) },
    );
    lab.durations.insert(2, Millis(29_000));
    let lease = lab.lease(1).unwrap().clone();
    lab.run(Millis(10_000));
    let saved = Checkpoint { lease: lease.id, at: lab.host.wall() };
    lab.host.report_checkpoints(lease.parts[0].node.clone(), vec![saved]);
    lab.homes[0].submit(3, on_one_node(8));
    lab.host.submit(9, on_one_node(8));
    assert!(lab.run_until(|lab| lab.lease(9).is_some()) <= Millis(20_000));
    assert_eq!((lab.running(&[1, 3]), lab.recalls()), (vec![1], 0));
}

#[test]
fn apply_rechecks_the_minimum_run_of_a_guest() {
    let mut lab = Lab::new(1);
    let terms = LendRuleRequest { notice: Some(notice(MINUTE)), ..Default::default() };
    lab.set_rule(&LendRuleRequest { min_run: Some(MINUTE), ..terms });
    lab.start_guest(1, on_one_node(8));
    lab.host.submit(2, on_one_node(8));
    for is_protected in [true, false] {
        lab.host.apply(Command::RecallGuests(RecallGuests {
            reason: RecallReason::OwnJob,
            stopped: vec![lab.lease(1).unwrap().id],
            ending: Vec::new(),
            job: Some(JobId(2)),
            at: lab.host.wall(),
            nodes: Vec::new(),
        }));
        assert_eq!(lab.lease(1).unwrap().stop.is_none(), is_protected);
        lab.host.advance(MINUTE);
    }
}

#[test]
fn protection_is_fixed_at_admission() {
    let mut lab = Lab::new(2);
    lab.set_rule(&LendRuleRequest { notice: Some(Notice::default()), ..Default::default() });
    lab.start_guest(1, on_one_node(8));
    let terms = LendRuleRequest { notice: Some(notice(MINUTE)), ..Default::default() };
    lab.set_rule(&LendRuleRequest { min_run: Some(MINUTE), ..terms.clone() });
    lab.start_guest(2, on_one_node(8));
    lab.set_rule(&LendRuleRequest { min_run: Some(Millis::ZERO), ..terms });
    lab.host.submit(8, on_one_node(8));
    lab.host.submit(9, on_one_node(8));
    assert!(reasons(&mut lab.host, 8).contains("lend rules protect 2 of the guests here"));
    let waited = lab.run_until(|lab| lab.lease(8).is_some());
    assert!(waited.0.abs_diff(MINUTE.0) <= 2_000, "{waited:?}");
    lab.run(MINUTE);
    assert_eq!(lab.running(&[1, 2, 8, 9]), [1, 8]);
}

#[test]
fn home_sends_a_job_only_where_it_can_save() {
    let mut lab = Lab::new(1);
    lab.homes[0].submit(1, JobSpec { grace: MINUTE.times(2), ..on_one_node(1) });
    lab.homes[0].submit(2, JobSpec { class: JobClass::Service, ..on_one_node(1) });
    lab.start_guest(3, on_one_node(1));
    assert_eq!(lab.running(&[1, 2, 3]), [3]);
    let slow = reasons(&mut lab.homes[0], 1);
    assert!(slow.contains("and the job needs 2 min to save"), "{slow}");
    assert!(reasons(&mut lab.homes[0], 2).contains("not preemptible"));
    lab.set_rule(&LendRuleRequest { notice: Some(Notice::default()), ..Default::default() });
    lab.run_until(|lab| lab.running(&[1, 2, 3]).len() == 3);
}

#[test]
fn guest_of_an_earlier_home_gets_a_shorter_grace_period_and_loses_no_retry() {
    let mut lab = Lab::with_homes(1, &["berlin"], ClusterVersion::ENDINGS);
    lab.start_guest(1, JobSpec { grace: MINUTE.times(10), retries: 1, ..gang(1, 8) });
    assert_eq!(lab.lease(1).unwrap().spec.grace, MINUTE);
    lab.host.submit(2, on_one_node(8));
    lab.run(Millis(2_000));
    let job = lab.homes[0].state.jobs.get(&JobId(1)).unwrap();
    assert!(job.is_queued() && job.losses == 0 && lab.lease(2).is_some());
}

#[test]
fn short_own_jobs_cause_few_recalls_in_an_hour() {
    let mut lab = Lab::new(1);
    lab.saves_slowly = true;
    lab.start_guest(1, on_one_node(8));
    for id in 100..280 {
        lab.durations.insert(id, Millis(1_000));
        lab.host.submit(id, on_one_node(8));
        let waited = lab.run_until(|lab| lab.lease(id).is_some());
        assert!(waited <= Millis(12_000), "job {id} waited {waited:?}");
        lab.run(Millis(20_000).minus(waited).max(STEP));
    }
    assert!((3..=8).contains(&lab.recalls()), "{}", lab.recalls());
}

#[test]
fn a_tenant_does_not_learn_the_name_of_a_guest_that_leaves_for_its_job() {
    let mut lab = Lab::new(1);
    lab.saves_slowly = true;
    lab.start_guest(1, on_one_node(8));
    lab.host.submit(2, on_one_node(8));
    lab.run(Millis(1_000));
    let host = &lab.host;
    let job = host.state.jobs.get(&JobId(2)).unwrap();
    let mut queue = queue_why(&host.state, &host.leader, host.wall(), job);
    let tenant =
        Principal { sees_all_accounts: false, ..Principal::administrator("zed".parse().unwrap()) };
    Redaction::new(&host.state, &tenant).why(&mut [], &mut queue);
    assert_eq!(
        queue[0].constraint,
        "jobs of peers are being stopped for it: another job of berlin"
    );
}

#[test]
fn both_sites_show_the_pause_in_lending_after_a_recall() {
    let mut lab = Lab::new(1);
    lab.start_guest(1, on_one_node(8));
    lab.durations.insert(2, Millis(1_000));
    lab.host.submit(2, on_one_node(8));
    lab.run_until(|lab| lab.host.state_of(2) == JobState::Finished);
    lab.run(Millis(3_000));
    for site in [&lab.host, &lab.homes[0]] {
        let views = site_views(&site.state, Vec::new(), Some((&site.leader, site.instant())));
        let giga = views.iter().find(|view| view.site.as_str() == "giga").unwrap();
        assert_eq!(giga.lending_pauses[0].gpus.0, 8);
    }
    let why = reasons(&mut lab.homes[0], 1);
    assert!(why.contains("has paused the lending of 8 b200 after a recall"), "{why}");
}
