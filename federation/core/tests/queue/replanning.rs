//! Which changes cause a plan, and how many jobs it visits.

use federation_core::{AssignmentPlace, Command, Reply};
use specs::collection_sizes::CollectionSizes;
use specs::job::JobSpec;
use specs::unit::Millis;
use specs::version::ClusterVersion;

use crate::common::{Site, gang};

/// Polls without advancing the clock, and returns the number of jobs that plans have visited.
fn visited(site: &mut Site) -> usize {
    site.poll();
    CollectionSizes::of(&site.leader)["scheduler.pending_jobs.jobs"]
}

#[test]
fn job_that_equals_a_waiting_one_causes_no_plan() {
    let mut site = Site::new("berlin");
    site.add_node("n1", "b200", 8);
    site.submit(1, gang(1, 6));
    site.poll();
    site.submit(2, gang(1, 4));
    assert_eq!(visited(&mut site), 1);

    site.submit(3, gang(1, 4));
    assert_eq!(visited(&mut site), 1);
    site.advance(Millis(200));
    assert_eq!(visited(&mut site), 2);
    site.submit(4, gang(1, 3));
    assert_eq!(visited(&mut site), 3);
}

#[test]
fn backlog_starts_its_next_jobs_without_a_complete_round() {
    let mut site = Site::new("berlin");
    site.add_node("n1", "b200", 1);
    site.submit(1, JobSpec { array: 1_030, ..gang(1, 1) });
    let complete = visited(&mut site);
    for id in 1..=10 {
        site.finish(id);
        // A complete round would drop the jobs that have started.
        assert_eq!(visited(&mut site), complete);
        assert_eq!(site.holding(1..=20), [id + 1]);
    }
    site.advance(Millis(200));
    site.poll();
    site.advance(Millis(200));
    assert_eq!(visited(&mut site), 1_030 - 11);
}

#[test]
fn backlog_delays_a_preemption_only_until_the_next_complete_round() {
    let mut site = Site::builder("berlin").version(ClusterVersion::PREEMPTION).build();
    site.add_node("n1", "b200", 2);
    site.advance(Millis(60_000));
    site.submit(1, JobSpec { array: 2_000, preemptible: Some(true), priority: 10, ..gang(1, 1) });
    site.poll();
    site.start(1);
    site.start(2);
    site.submit(5_000, JobSpec { priority: 90, ..gang(1, 2) });
    for _ in 0..4 {
        site.poll();
        site.advance(Millis(50));
    }
    assert!(site.proposals().iter().any(|it| matches!(it, Command::PreemptJobs(_))));
}

#[test]
fn a_second_plan_for_a_placed_job_is_dropped() {
    let mut site = Site::new("berlin");
    site.add_node("n1", "b200", 1);
    site.submit(1, gang(1, 1));
    let Some(Command::CommitPlan(mut plan)) = site.proposals().pop() else { panic!("no plan") };
    site.apply(Command::CommitPlan(plan.clone()));

    site.add_node("n2", "b200", 1);
    let AssignmentPlace::Here(lease) = &mut plan.assignments[0].place else { panic!("a loan") };
    lease.parts[0].node = "n2".parse().unwrap();
    assert_eq!(site.apply(Command::CommitPlan(plan)), Reply::Placed { taken: 0, dropped: 1 });
}
