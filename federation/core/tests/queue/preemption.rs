//! Preemption: the choice of victims, and what happens to both sides.

use federation_core::{
    AttemptKey, Command, JobPhase, PREEMPTIONS_MAX, PreemptJobs, Reply, SPARED_FOR, State,
    job_view, queue_why,
};
use specs::codec::OrDefault;
use specs::id::{Epoch, JobId};
use specs::job::{Colocation, JobClass, JobSpec, NodeRequirements, TopologyLevel};
use specs::unit::{Instant, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{Checkpoint, Ending, NodeFacts, Outcome};
use specs::wire::client::{JobState, JobView};

use crate::common::{Site, job};

fn urgent(nodes: u32, gpus: u32) -> JobSpec {
    JobSpec { priority: 90, account: None, ..job("acme", nodes, gpus) }
}

fn plain(nodes: u32, gpus: u32) -> JobSpec {
    JobSpec { priority: 50, account: None, ..job("acme", nodes, gpus) }
}

/// A site whose nodes have these numbers of GPUs. The jobs are started in order, a second apart.
fn full(nodes: &[u16], jobs: Vec<JobSpec>) -> Site {
    let mut site = Site::builder("berlin").version(ClusterVersion::PREEMPTION).build();
    for (nth, gpus) in nodes.iter().enumerate() {
        site.add_node(&format!("n{nth}"), "b200", *gpus);
    }
    for (id, spec) in (0..).zip(jobs) {
        site.submit(id, spec);
        site.poll();
        site.start(id);
        site.now += 1_000;
    }
    site
}

/// The jobs among `ids` that are stopping.
fn stopping(site: &Site, ids: std::ops::Range<u128>) -> Vec<u128> {
    ids.filter(|id| site.state_of(*id) == JobState::Stopping).collect()
}

fn stopped() -> Outcome {
    Outcome::of(Ending::Stopped, "as ordered")
}

/// Polls until the leader has nothing more to propose for now.
fn settle(site: &mut Site) {
    site.poll();
    site.poll();
    site.now += 1_000;
    site.poll();
}

#[test]
fn a_higher_priority_starts_only_after_its_victim_has_ended() {
    let mut site = full(&[2], vec![plain(1, 2)]);
    site.submit(9, urgent(1, 2));
    settle(&mut site);
    assert_eq!(stopping(&site, 0..1), [0]);
    assert_eq!(site.state_of(9), JobState::Queued, "nothing is free before it has ended");
    site.end(0, Millis(10), &stopped());
    site.poll();
    assert_eq!(site.holding([0, 9]), [9]);
    assert_eq!(site.state_of(0), JobState::Queued, "it waits for its next try");
    site.finish(9);
    site.poll();
    assert_eq!(site.holding([0]), [0]);
}

#[test]
fn equal_priority_and_non_preemptible_jobs_are_not_preempted() {
    let firm = JobSpec { preemptible: Some(false), ..plain(1, 1) };
    let service = JobSpec { class: JobClass::Service, ..plain(1, 1) };
    let mut site = full(&[3], vec![plain(1, 1), firm, service]);
    site.submit(8, plain(1, 1));
    settle(&mut site);
    assert_eq!(stopping(&site, 0..3), []);
    site.submit(9, urgent(1, 3));
    settle(&mut site);
    assert_eq!(stopping(&site, 0..3), [], "two of three GPUs will not come");
}

#[test]
fn the_smallest_and_youngest_victim_is_chosen() {
    // A gang over both nodes, and small jobs beside it.
    let jobs = vec![plain(2, 2), plain(1, 1), plain(1, 1), plain(1, 1), plain(1, 1)];
    let mut site = full(&[4, 4], jobs);
    site.submit(9, urgent(1, 1));
    settle(&mut site);
    assert_eq!(stopping(&site, 0..5), [4], "the youngest of the smallest");
    let mut site = full(&[4, 4], vec![plain(2, 2), plain(1, 1), plain(1, 1), plain(1, 1)]);
    site.submit(9, urgent(1, 2));
    settle(&mut site);
    assert_eq!(stopping(&site, 0..4), [3], "beside the GPU that is free");
}

#[test]
fn checkpoints_lower_the_cost_of_a_victim() {
    let minute = 60_000;
    let mut site = full(&[4], vec![plain(1, 2), plain(1, 2)]);
    site.now += 600 * minute;
    let saved = site.now - minute;
    site.save(0, saved);
    assert_eq!(view(&site, 0).saved_at, Some(Timestamp(saved)));
    assert_eq!(view(&site, 1).saved_at, None);
    site.submit(9, urgent(1, 2));
    settle(&mut site);
    assert_eq!(stopping(&site, 0..2), [0], "it began first, and loses a minute");
    site.raise_to(ClusterVersion::ENDINGS);
    let saved_at = Timestamp(saved + 30_000);
    site.end(0, Millis(10), &Outcome { saved_at, ..stopped() });
    assert_eq!(view(&site, 0).saved_at, Some(saved_at), "it saved once more, and waits");

    // A large gang with a fresh checkpoint loses less than a small job without one.
    let mut site = full(&[4, 4], vec![plain(2, 3), plain(1, 1), plain(1, 1)]);
    site.now += 600 * minute;
    site.save(0, site.now);
    site.submit(9, urgent(1, 1));
    settle(&mut site);
    assert_eq!(stopping(&site, 0..3), [0]);
    // A restart has a cost too, so among young jobs the smallest is the victim.
    let mut site = full(&[4, 4], vec![plain(2, 3), plain(1, 1), plain(1, 1)]);
    site.save(0, site.now);
    site.submit(9, urgent(1, 1));
    settle(&mut site);
    assert_eq!(stopping(&site, 0..3), [2]);
}

#[test]
fn checkpoints_count_only_for_the_current_attempt_and_its_nodes() {
    let mut site = full(&[2, 2], vec![plain(1, 2), plain(1, 2)]);
    let lease = |site: &Site, id| match &site.state.jobs.get(&JobId(id)).unwrap().phase {
        JobPhase::Leased(leased) => leased.lease,
        JobPhase::Queued(_) | JobPhase::Loaned(_) | JobPhase::Ended(_) => panic!("it runs"),
    };
    let node = |site: &Site, id| {
        let lease = lease(site, id);
        site.state.leases.get(&lease).unwrap().parts[0].node.clone()
    };
    let at = Timestamp(site.now);
    let of = |lease| vec![Checkpoint { lease, at }];
    let first = lease(&site, 0);
    let second = lease(&site, 1);
    let here = node(&site, 0);
    let there = node(&site, 1);
    site.report_checkpoints(there.clone(), of(first));
    assert_eq!(view(&site, 0).saved_at, None, "another node knows nothing of it");
    site.report_checkpoints(here.clone(), of(first));
    site.report_checkpoints(there, of(second));
    assert_eq!([0, 1].map(|id| view(&site, id).saved_at), [Some(at), Some(at)]);
    site.end(0, Millis(10), &Outcome::of(Ending::Lost, "its agent ended"));
    site.poll();
    assert_ne!(lease(&site, 0), first, "it runs anew");
    assert_eq!(view(&site, 0).saved_at, None);
    site.report_checkpoints(here, vec![]);
    assert_eq!(view(&site, 1).saved_at, Some(at), "each node tells of itself alone");
}

fn view(site: &Site, id: u128) -> JobView {
    let job = site.state.jobs.get(&JobId(id)).unwrap();
    job_view(&site.state, job, Some((&site.leader, Instant(site.now))))
}

/// A full site with one node in each named rack. Each node has 8 CPUs and two GPUs.
fn racks(names: &[&str], cpu_milli: u32) -> Site {
    let mut site = Site::builder("berlin").version(ClusterVersion::PREEMPTION).build();
    for (id, rack) in (0..).zip(names) {
        let facts = NodeFacts {
            cpu_milli: 8_000,
            memory_mib: 1_000,
            rack: (*rack).into(),
            attributes: [("rack".to_owned(), (*rack).to_owned())].into(),
            ..NodeFacts::default()
        };
        site.add_node_with(&format!("n{id}"), "b200", 2, facts);
        site.submit(
            id,
            needy(plain(1, 2), NodeRequirements { cpu_milli, ..NodeRequirements::default() }),
        );
        site.poll();
        site.start(id);
        site.now += 1_000;
    }
    site
}

fn needy(spec: JobSpec, needs: NodeRequirements) -> JobSpec {
    JobSpec { needs: OrDefault(needs), ..spec }
}

#[test]
fn victims_are_chosen_only_on_suitable_nodes() {
    // The last job would be the cheapest victim, but the urgent job may not use its node.
    let mut site = racks(&["a", "b", "a"], 1_000);
    let attributes = [("rack".to_owned(), "b".to_owned())].into();
    site.submit(
        9,
        needy(urgent(1, 1), NodeRequirements { attributes, ..NodeRequirements::default() }),
    );
    settle(&mut site);
    assert_eq!(stopping(&site, 0..3), [1]);
    site.end(1, Millis(10), &stopped());
    site.poll();
    assert_eq!(site.holding([9]), [9]);
}

#[test]
fn victims_for_a_rack_local_gang_are_in_one_rack() {
    let mut site = racks(&["a", "b", "a", "b", "c"], 1_000);
    let together = Some(Colocation { level: TopologyLevel::Rack, required: true, group_nodes: 0 });
    site.submit(
        9,
        needy(urgent(2, 2), NodeRequirements { together, ..NodeRequirements::default() }),
    );
    settle(&mut site);
    // Both jobs in rack b started later than those in a; rack c has only one node.
    assert_eq!(stopping(&site, 0..5), [1, 3]);
    for id in [1, 3] {
        site.end(id, Millis(10), &stopped());
    }
    site.poll();
    assert_eq!(site.holding([9]), [9]);
}

#[test]
fn cpu_is_preempted_only_where_the_job_can_fit() {
    let mut site = racks(&["a"], 2_000);
    site.finish(0);
    // One GPU is free all the time; CPU is scarce.
    site.submit(
        1,
        needy(plain(1, 1), NodeRequirements { cpu_milli: 6_000, ..NodeRequirements::default() }),
    );
    site.poll();
    site.start(1);
    site.now += 1_000;
    site.submit(
        8,
        needy(urgent(1, 1), NodeRequirements { cpu_milli: 9_000, ..NodeRequirements::default() }),
    );
    settle(&mut site);
    assert_eq!(stopping(&site, 1..2), Vec::<u128>::new(), "no node has as much");
    site.submit(
        9,
        needy(urgent(1, 1), NodeRequirements { cpu_milli: 4_000, ..NodeRequirements::default() }),
    );
    settle(&mut site);
    assert_eq!(stopping(&site, 1..2), [1]);
    site.end(1, Millis(10), &stopped());
    site.poll();
    assert_eq!(site.holding([9]), [9]);
}

#[test]
fn freed_gpus_are_released_if_the_job_cannot_use_them() {
    let mut site = racks(&["b"], 1_000);
    let attributes = [("rack".to_owned(), "b".to_owned())].into();
    site.submit(
        9,
        needy(urgent(1, 2), NodeRequirements { attributes, ..NodeRequirements::default() }),
    );
    settle(&mut site);
    site.end(0, Millis(10), &stopped());
    // The node restarts without the attribute.
    site.register("n0", 2, "b200", 2, NodeFacts { cpu_milli: 8_000, ..NodeFacts::default() });
    for _ in 0..3 {
        settle(&mut site);
    }
    assert_eq!(site.holding([0, 9]), [0], "who left for it is back");
}

#[test]
fn a_gang_is_preempted_as_a_whole() {
    let mut site = full(&[2, 2], vec![plain(2, 2)]);
    site.submit(8, urgent(1, 2));
    site.submit(9, urgent(1, 2));
    settle(&mut site);
    assert_eq!(stopping(&site, 0..1), [0]);
    let JobPhase::Leased(leased) = &site.state.jobs.get(&JobId(0)).unwrap().phase else {
        panic!("the gang has ended");
    };
    assert!(site.state.leases.get(&leased.lease).unwrap().stop.is_some());
    site.end(0, Millis(10), &stopped());
    site.poll();
    assert_eq!(site.holding([0, 8, 9]), [8, 9]);
    assert_eq!(site.state.jobs.get(&JobId(0)).unwrap().preemptions, 1, "once for both");
}

#[test]
fn freed_gpus_are_held_until_all_victims_have_ended() {
    let mut site = full(&[1, 1], vec![plain(1, 1), plain(1, 1)]);
    site.submit(9, urgent(2, 1));
    settle(&mut site);
    assert_eq!(stopping(&site, 0..2), [0, 1]);
    site.end(0, Millis(10), &stopped());
    site.submit(2, plain(1, 1));
    for _ in 0..3 {
        site.poll();
        site.now += 1_000;
    }
    assert_eq!(site.holding([0, 2, 9]), [], "half of the room is there, and kept");
    site.end(1, Millis(10), &stopped());
    site.poll();
    assert_eq!(site.holding([0, 1, 2, 9]), [9]);
}

#[test]
fn a_new_leader_continues_a_preemption() {
    let mut site = full(&[1, 1], vec![plain(1, 1), plain(1, 1)]);
    site.submit(9, urgent(2, 1));
    settle(&mut site);
    site.end(0, Millis(10), &stopped());
    site.leader = federation_core::Leader::new(Instant(site.now), 2);
    settle(&mut site);
    settle(&mut site);
    let preemptions = |id| site.state.jobs.get(&JobId(id)).unwrap().preemptions;
    assert!(preemptions(0) <= 2 && preemptions(1) == 1, "nobody is stopped anew in vain");
    if site.holding([0]) == [0] {
        site.end(0, Millis(10), &stopped());
    }
    site.end(1, Millis(10), &stopped());
    site.poll();
    assert_eq!(site.holding([9]), [9]);
}

#[test]
fn a_victim_loses_no_retry_and_is_eventually_protected() {
    let mut site = full(&[1], vec![JobSpec { retries: 0, ..plain(1, 1) }]);
    for nth in 0..PREEMPTIONS_MAX {
        let id = 100 + u128::from(nth);
        site.submit(id, urgent(1, 1));
        settle(&mut site);
        assert_eq!(stopping(&site, 0..1), [0], "time {nth}");
        site.end(0, Millis(10), &stopped());
        site.poll();
        site.finish(id);
        site.poll();
        assert_eq!(site.holding([0]), [0], "it is its turn again");
        site.now += 2_000;
    }
    site.submit(9, urgent(1, 1));
    settle(&mut site);
    assert_eq!(stopping(&site, 0..1), [], "it runs to its end");
    let job = site.state.jobs.get(&JobId(0)).unwrap();
    assert_eq!((job.losses, job.preemptions), (0, PREEMPTIONS_MAX));
    site.finish(0);
    site.poll();
    assert_eq!(site.state_of(0), JobState::Finished);
    assert_eq!(site.holding([9]), [9]);
}

#[test]
fn a_frequent_victim_is_not_preempted_before_it_has_run_for_an_hour() {
    let mut site = full(&[1], vec![plain(1, 1)]);
    site.raise_to(ClusterVersion::ENDINGS);
    for id in 1..=u128::from(PREEMPTIONS_MAX) {
        site.submit(id, urgent(1, 1));
        settle(&mut site);
        site.end(0, Millis(10), &stopped());
        site.poll();
        site.finish(id);
        settle(&mut site);
        site.start(0);
    }
    site.submit(100, urgent(1, 1));
    site.advance(SPARED_FOR.minus(Millis(5_000)));
    settle(&mut site);
    assert_eq!(site.state_of(0), JobState::Running);
    site.advance(Millis(5_000));
    settle(&mut site);
    assert_eq!(site.state_of(0), JobState::Stopping);
}

#[test]
fn a_frequent_victim_is_protected_for_an_hour() {
    let mut site = full(&[1], vec![plain(1, 1)]);
    for nth in 0..=PREEMPTIONS_MAX {
        site.start(0);
        let id = 100 + u128::from(nth);
        site.submit(id, urgent(1, 1));
        settle(&mut site);
        if nth == PREEMPTIONS_MAX {
            assert_eq!(stopping(&site, 0..1), [], "it has only begun");
            site.now += SPARED_FOR.0;
            site.raise_to(ClusterVersion::PREEMPTION.next());
            settle(&mut site);
            assert_eq!(stopping(&site, 0..1), [], "members of earlier versions spare it for ever");
            site.raise_to(ClusterVersion::ENDINGS);
            settle(&mut site);
        }
        assert_eq!(stopping(&site, 0..1), [0], "time {nth}");
        site.end(0, Millis(10), &stopped());
        site.poll();
        site.finish(id);
        site.poll();
        site.now += 2_000;
    }
}

#[test]
fn a_victim_that_exits_by_itself_has_finished() {
    let mut site = full(&[1], vec![plain(1, 1)]);
    site.submit(9, urgent(1, 1));
    settle(&mut site);
    site.finish(0);
    site.poll();
    assert_eq!(site.state_of(0), JobState::Finished);
    assert_eq!(site.holding([9]), [9]);
}

#[test]
fn cancelling_a_stopping_victim_cancels_it() {
    let mut site = full(&[1], vec![plain(1, 1)]);
    site.submit(9, urgent(1, 1));
    settle(&mut site);
    let at = Timestamp(site.now);
    site.apply(Command::CancelJob(federation_core::CancelJob { job: JobId(0), at }));
    site.end(0, Millis(10), &stopped());
    assert_eq!(site.state_of(0), JobState::Cancelled);
}

#[test]
fn an_account_reclaims_its_guarantee_from_borrowers() {
    let mut site = Site::builder("berlin").version(ClusterVersion::PREEMPTION).build();
    site.add_node("n1", "b200", 4);
    site.set_quota("acme", None, 2, 4);
    site.set_quota("beta", None, 1, 4);
    for id in 0..4 {
        site.submit(id, job("beta", 1, 1));
        site.poll();
        site.start(id);
        site.now += 1_000;
    }
    for id in 10..14 {
        site.submit(id, job("acme", 1, 1));
    }
    for _ in 0..6 {
        settle(&mut site);
        for id in stopping(&site, 0..4) {
            site.end(id, Millis(10), &stopped());
        }
    }
    assert_eq!(site.holding(10..14), [10, 11], "what it is guaranteed, and no more");
    assert_eq!(site.holding(0..4), [0, 1], "the youngest went");
}

#[test]
fn concurrent_preemptions_respect_the_victims_guarantee() {
    for version in [ClusterVersion::PREEMPTION, ClusterVersion::SITES] {
        let mut site = Site::builder("berlin").version(version).build();
        site.add_node("n1", "b200", 4);
        site.set_quota("acme", None, 1, 4);
        site.set_quota("beta", None, 3, 4);
        for id in 0..4 {
            site.submit(id, job("beta", 1, 1));
            site.poll();
            site.start(id);
        }
        site.submit(10, job("acme", 1, 1));
        site.submit(11, job("acme", 1, 1));
        let stops = |site: &State, job, victim| {
            let epoch = site.jobs.get(&JobId(victim)).unwrap().epoch;
            let victims = vec![AttemptKey { job: JobId(victim), epoch }];
            let after = Epoch(0);
            let times = 0;
            let class = "b200".parse().unwrap();
            let at = Timestamp(1);
            Command::PreemptJobs(PreemptJobs { job: JobId(job), after, times, class, victims, at })
        };
        let one = stops(&site.state, 10, 0);
        let other = stops(&site.state, 11, 1);
        assert_eq!(site.apply(one), Reply::Done, "one GPU is more than it is guaranteed");
        let is_taken = site.apply(other) == Reply::Done;
        // Members of the earlier version must continue to check each command alone.
        assert_eq!(is_taken, version < ClusterVersion::SITES);
    }
}

#[test]
fn a_stale_preemption_stops_no_job() {
    let mut site = full(&[2], vec![plain(1, 1), plain(1, 1)]);
    site.submit(9, urgent(1, 1));
    let stops: Vec<Command> = site.proposals();
    let [Command::PreemptJobs(it)] = stops.as_slice() else { panic!("{stops:?}") };
    let late = |site: &mut Site, it: &PreemptJobs| site.apply(Command::PreemptJobs(it.clone()));
    let other = it.victims[0].job == JobId(0);
    let (victim, spared) = if other { (0, 1) } else { (1, 0) };

    // A wrong victim epoch, a wrong job epoch, a duplicate victim, no victim.
    let mut wrong = it.clone();
    wrong.victims[0].epoch.0 += 1;
    assert!(matches!(late(&mut site, &wrong), Reply::NoOp(_)));
    let mut wrong = it.clone();
    wrong.after.0 += 1;
    assert!(matches!(late(&mut site, &wrong), Reply::NoOp(_)));
    let mut wrong = it.clone();
    wrong.victims.push(it.victims[0].clone());
    assert!(matches!(late(&mut site, &wrong), Reply::NoOp(_)));
    let wrong = PreemptJobs { victims: vec![], ..it.clone() };
    assert!(matches!(late(&mut site, &wrong), Reply::NoOp(_)));
    assert_eq!(stopping(&site, 0..2), []);

    // A repetition has no effect, before or after the job has started.
    assert_eq!(late(&mut site, it), Reply::Done);
    assert!(matches!(late(&mut site, it), Reply::NoOp(_)));
    let mut again = it.clone();
    again.victims[0].job = JobId(spared);
    assert!(matches!(late(&mut site, &again), Reply::NoOp(_)), "room was made already");
    assert_eq!(stopping(&site, 0..2), [victim]);
    site.end(victim, Millis(10), &stopped());
    site.poll();
    let again = PreemptJobs { times: 1, ..again };
    assert!(matches!(late(&mut site, &again), Reply::NoOp(_)), "it runs");
    assert_eq!(stopping(&site, 0..2), []);
}

#[test]
fn apply_rechecks_each_victim() {
    let mut site = full(&[2], vec![plain(1, 1), urgent(1, 1)]);
    site.submit(9, urgent(1, 1));
    let stops: Vec<Command> = site.proposals();
    let [Command::PreemptJobs(it)] = stops.as_slice() else { panic!("{stops:?}") };
    assert_eq!(it.victims[0].job, JobId(0));

    let mut wrong = it.clone();
    wrong.victims[0].job = JobId(1);
    let reply = site.apply(Command::PreemptJobs(wrong));
    assert_eq!(reply, Reply::NoOp("a job that was to be stopped may not be"), "an equal");
    assert_eq!(stopping(&site, 0..2), []);
    assert_eq!(site.apply(Command::PreemptJobs(it.clone())), Reply::Done);
    assert_eq!(stopping(&site, 0..2), [0]);
}

#[test]
fn no_job_is_preempted_below_the_version() {
    let mut site = Site::new("berlin");
    site.add_node("n1", "b200", 1);
    site.submit(0, plain(1, 1));
    site.poll();
    site.submit(9, urgent(1, 1));
    settle(&mut site);
    assert_eq!(stopping(&site, 0..1), []);
    let bytes = site.state.encode();
    site.raise_to(ClusterVersion::PREEMPTION);
    settle(&mut site);
    assert_eq!(stopping(&site, 0..1), [0]);
    assert_ne!(bytes, site.state.encode());
    let again = State::decode(&site.state.encode()).unwrap();
    assert_eq!(again, site.state);
}

#[test]
fn views_name_both_the_victim_and_the_preemptor() {
    let mut site = full(&[1], vec![plain(1, 1)]);
    site.submit(9, urgent(1, 1));
    settle(&mut site);
    let why = |site: &Site, id| {
        let job = site.state.jobs.get(&JobId(id)).unwrap();
        queue_why(&site.state, &site.leader, Timestamp(site.now), job)
    };
    let victim = JobId(0).to_string();
    let preemptor = JobId(9).to_string();
    assert!(why(&site, 9)[0].constraint.contains(&victim), "{:?}", why(&site, 9));
    site.end(0, Millis(10), &stopped());
    site.poll();
    let answer = why(&site, 0);
    assert!(answer.iter().any(|it| it.constraint.contains(&preemptor)), "{answer:?}");
    let view =
        |site: &Site, id| job_view(&site.state, site.state.jobs.get(&JobId(id)).unwrap(), None);
    let first = view(&site, 0);
    let second = view(&site, 9);
    assert!(first.reason.contains(&preemptor), "{}", first.reason);
    assert_eq!(first.attempts[0].preempted_by, Some(JobId(9)));
    assert_eq!((first.preemptions, second.preempted), (1, vec![JobId(0)]));
}

#[test]
fn a_victim_does_not_restart_while_another_is_still_stopping() {
    let ones = (0..4).map(|_| plain(1, 1));
    let mut site = full(&[4, 4], [plain(1, 4)].into_iter().chain(ones).collect());
    site.submit(9, urgent(1, 4));
    settle(&mut site);
    assert_eq!(stopping(&site, 0..5), [1, 2, 3, 4]);
    for id in 2..5 {
        site.end(id, Millis(10), &stopped());
        for _ in 0..20 {
            site.now += 200;
            site.poll();
        }
        assert_eq!(site.holding(2..=id), [], "what they had is kept");
    }
    assert_eq!(site.holding([0, 1]), [0, 1], "and nobody else is stopped");
    site.end(1, Millis(10), &stopped());
    site.poll();
    assert_eq!(site.holding([0, 1, 2, 3, 4, 9]), [0, 9]);
}
