//! A hard budget stops jobs at home and at a peer.

use federation_core::{
    Command, Leader, ReclaimLoans, Reply, SetBudget, SetSpentBudgets, SuspectPeer,
    check_hard_budget,
};
use specs::id::{Epoch, SiteId};
use specs::job::{JobSpec, OnPartition};
use specs::unit::{Millis, Timestamp};
use specs::usage::{BudgetChange, DAY};
use specs::version::ClusterVersion;
use specs::wire::agent::Outcome;
use specs::wire::client::JobState;

use crate::common::{Site, job};
use crate::queue::displacement::record;
use crate::queue::loan_requirements::{exchange, sites};
use crate::queue::restarts::{end_ranks, ends_of_two_ranks, stopped};

const AMPLE: u64 = 1_000_000;

fn set_budget(site: &mut Site, gpu_seconds: u64) {
    let gpu_micros = Some(gpu_seconds * 1_000_000);
    let change = BudgetChange { gpu_micros, is_hard: Some(true), ..BudgetChange::default() };
    let command = SetBudget { account: "acme".parse().unwrap(), change, at: site.wall() };
    assert_eq!(site.apply(Command::SetBudget(command)), Reply::Done);
}

fn without_retries(nodes: u32) -> JobSpec {
    JobSpec { retries: 0, ..job("acme/vision", nodes, 2) }
}

/// The spec runs as job 1. Job 2 belongs to another account.
fn running(spec: JobSpec) -> Site {
    let mut site = Site::builder("berlin").version(ClusterVersion::BILLING).build();
    site.add_node("n1", "b200", 8);
    site.add_node("n2", "b200", 8);
    site.set_quota("acme", None, 0, 16);
    site.set_quota("acme2", None, 0, 16);
    for (id, spec) in [(1, spec), (2, job("acme2", 1, 1))] {
        site.submit(id, spec);
        site.poll();
        site.start(id);
    }
    site
}

/// Job 2 runs on four GPUs of an older host.
fn spilled() -> (Site, Site) {
    let (mut berlin, mut giga) = sites(ClusterVersion::BILLING, ClusterVersion::USAGE);
    berlin.submit(2, without_retries(2));
    exchange(&mut berlin, &mut giga);
    berlin.finish(1);
    giga.start_guest(2);
    giga.report_to(&mut berlin);
    (berlin, giga)
}

/// The budget is spent during a cut, and the loan expires. That lowers the home's estimate.
fn cut_off() -> Site {
    let (mut berlin, _) = spilled();
    set_budget(&mut berlin, 40);
    berlin.advance(Millis(11_000));
    berlin.poll();
    assert_eq!(berlin.state_of(2), JobState::Stopping);
    let peer: SiteId = "giga".parse().unwrap();
    berlin.apply(Command::SuspectPeer(SuspectPeer { peer: peer.clone(), pins_revision: false }));
    let suspicion = berlin.state.peers.get(&peer).unwrap().suspicion.unwrap();
    berlin.apply(Command::ReclaimLoans(ReclaimLoans { peer, suspicion, at: berlin.wall() }));
    berlin
}

#[test]
fn a_gang_waits_for_a_larger_budget_however_its_ranks_end() {
    for ends in ends_of_two_ranks() {
        let mut site = running(without_retries(2));
        set_budget(&mut site, 0);
        site.poll();
        assert_eq!([1, 2].map(|id| site.state_of(id)), [JobState::Stopping, JobState::Running]);
        end_ranks(&mut site, &ends);
        site.poll();
        assert_eq!(site.state_of(1), JobState::Queued);
        assert!(site.state.repairs.is_empty());
        set_budget(&mut site, AMPLE);
        // The first poll opens the queue, and the second places the job.
        site.poll();
        site.advance(Millis(1_000));
        site.poll();
        let job = record(&site, 1);
        assert_eq!((job.epoch, job.losses, job.preemptions), (Epoch(2), 0, 0));
    }
}

#[test]
fn a_guest_of_an_older_host_waits_however_its_ranks_end() {
    for ends in ends_of_two_ranks() {
        let (mut berlin, mut giga) = spilled();
        set_budget(&mut berlin, 0);
        exchange(&mut berlin, &mut giga);
        assert!(giga.state.leases.values().all(|lease| lease.stop.is_some()));
        end_ranks(&mut giga, &ends);
        exchange(&mut berlin, &mut giga);
        assert_eq!((berlin.state_of(2), record(&berlin, 2).losses), (JobState::Queued, 0));
    }
}

#[test]
fn a_falling_estimate_releases_no_job_until_the_budget_renews() {
    let mut site = cut_off();
    assert_eq!((site.state_of(2), record(&site, 2).losses), (JobState::Queued, 0));
    site.leader = Leader::new(site.instant(), 2);
    set_budget(&mut site, 40);
    site.poll();
    let budget = site.leader.budget(&site.state, &"acme".parse().unwrap()).unwrap();
    assert!(budget.used_percent() < 100 && !site.state.spent_budgets.is_empty());
    for span in [DAY.times(31), Millis(1_000)] {
        site.advance(span);
        site.poll();
    }
    assert!(site.state.spent_budgets.is_empty());
}

#[test]
fn a_review_that_was_planned_before_a_stop_releases_no_job() {
    let mut site = cut_off();
    site.apply(Command::SetSpentBudgets(SetSpentBudgets { accounts: Vec::new() }));
    assert!(!site.state.spent_budgets.is_empty());
}

#[test]
fn a_larger_budget_applies_during_a_cut() {
    let mut site = cut_off();
    set_budget(&mut site, AMPLE);
    site.poll();
    assert!(site.state.spent_budgets.is_empty());
}

#[test]
fn a_stop_that_was_planned_before_a_raise_does_nothing() {
    let mut site = running(without_retries(1));
    set_budget(&mut site, 0);
    let planned = site.proposals();
    set_budget(&mut site, AMPLE);
    for command in planned {
        site.apply(command);
    }
    assert_eq!(site.state_of(1), JobState::Running);
}

#[test]
fn a_job_that_must_not_run_twice_continues_only_from_a_checkpoint() {
    for (outcome, state) in [
        (stopped(), JobState::Lost),
        (Outcome { saved_at: Timestamp(1), ..stopped() }, JobState::Queued),
        (Outcome::exited(0, 0), JobState::Finished),
    ] {
        let mut site = running(JobSpec { preemptible: Some(false), ..without_retries(1) });
        set_budget(&mut site, 0);
        site.poll();
        site.end(1, Millis(10), &outcome);
        assert_eq!(site.state_of(1), state);
    }
}

#[test]
fn a_job_that_waits_out_cuts_must_stay_at_home() {
    let (mut site, _) = spilled();
    let mut spec = JobSpec { on_partition: OnPartition::Wait, ..without_retries(1) };
    assert!(check_hard_budget(&site.state, &spec, "ada").is_ok());
    set_budget(&mut site, AMPLE);
    assert!(check_hard_budget(&site.state, &spec, "ada").is_err());
    spec.placement.spill = false;
    assert!(check_hard_budget(&site.state, &spec, "ada").is_ok());
}
