//! GPUs that are granted and idle belong to their owner.

use federation_core::{GrantPart, ReclaimGpus, Reply, job_view};
use specs::codec::OrDefault;
use specs::id::{GpuIndex, GrantId, JobId};
use specs::job::{JobSpec, NodeRequirements};
use specs::unit::{GpuCount, Instant, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptPhase, AttemptReport, Cause, Outcome};
use specs::wire::client::JobState;

use crate::world::{Site, job};

const KNOWN: ClusterVersion = ClusterVersion::ENDINGS;

/// A home whose only GPU is taken, and a host with so many nodes of eight.
fn sites(host: ClusterVersion, nodes: u32) -> (Site, Site) {
    let mut berlin = Site::found("berlin");
    let mut giga = Site::found("giga");
    berlin.raise_to(KNOWN);
    giga.raise_to(host);
    berlin.node("n1", "b200", 1);
    for nth in 1..=nodes {
        giga.node(&format!("g{nth}"), "b200", 8);
    }
    berlin.join("giga");
    giga.join("berlin");
    for site in [&mut berlin, &mut giga] {
        site.quota("acme", None, 0, 99);
    }
    berlin.submit(1, job("acme", 1, 1));
    berlin.poll();
    (berlin, giga)
}

fn go_round(berlin: &mut Site, giga: &mut Site, rounds: u32) {
    for _ in 0..rounds {
        giga.ask_home(berlin);
        berlin.poll();
        giga.poll();
        for site in [&mut *berlin, &mut *giga] {
            site.now += 500;
        }
    }
}

fn granted(site: &Site) -> usize {
    site.state.grants.values().flat_map(|it| &it.slots).map(|slot| slot.gpus.len()).sum()
}

/// The guest that runs for the home's job ends.
fn end_guest(site: &mut Site, id: u128) {
    let lease = site.state.leases.values().find(|it| it.job == JobId(id)).unwrap();
    let (lease, node) = (lease.id, lease.parts[0].node.clone());
    let at = Timestamp(site.now);
    let report = AttemptReport {
        lease,
        phase: AttemptPhase::Ended,
        outcome: Some(Outcome::exited(0, 0)),
        started_at: at,
        ended_at: at,
    };
    let record = federation_core::RecordParts {
        node,
        incarnation: specs::id::Incarnation(1),
        attempts: vec![report],
        at,
    };
    site.apply(federation_core::Command::RecordParts(record));
}

#[test]
fn an_own_job_has_at_once_what_is_granted_and_idle() {
    let (mut berlin, mut giga) = sites(KNOWN, 1);
    berlin.submit(2, job("acme", 1, 4));
    berlin.submit(3, job("acme", 1, 2));
    go_round(&mut berlin, &mut giga, 8);
    assert_eq!(berlin.holding([2, 3]), [2, 3]);
    end_guest(&mut giga, 2);
    assert_eq!(granted(&giga), 6);
    // The home is not heard from here on.
    giga.submit(10, job("acme", 1, 6));
    giga.poll();
    giga.poll();
    assert_eq!(giga.state_of(10), JobState::Starting);
    assert_eq!(granted(&giga), 2, "what a guest uses stays");
    // A grant that the home still believes in carries nothing.
    berlin.submit(4, job("acme", 1, 4));
    berlin.poll();
    go_round(&mut berlin, &mut giga, 8);
    assert_eq!(berlin.holding([3, 4]), [3]);
    assert_eq!(giga.state_of(10), JobState::Starting);
}

#[test]
fn a_loan_on_its_way_to_what_was_taken_back_waits_at_home_and_has_lost_nothing() {
    let (mut berlin, mut giga) = sites(KNOWN, 1);
    berlin.submit(2, JobSpec { retries: 0, ..job("acme", 1, 8) });
    while berlin.holding([2]).is_empty() {
        giga.ask_home(&mut berlin);
        giga.poll();
        giga.ask_home(&mut berlin);
        berlin.poll();
        berlin.now += 500;
        giga.now += 500;
    }
    assert_eq!(giga.state.leases.len(), 0, "the host has not heard of it");
    giga.submit(10, job("acme", 1, 1));
    giga.poll();
    giga.poll();
    assert_eq!(giga.state_of(10), JobState::Starting);
    go_round(&mut berlin, &mut giga, 2);
    assert_eq!(berlin.state_of(2), JobState::Queued);
    let job = berlin.state.jobs.get(&JobId(2)).unwrap();
    let outcome = job.attempts[0].outcome.as_ref().unwrap();
    assert_eq!((outcome.cause(), job.losses), (Some(Cause::Recalled), 0));
    let view = job_view(&berlin.state, job, Some((&berlin.leader, Instant(berlin.now))));
    assert_eq!(view.state, JobState::Queued);
    // It runs there once there is room again.
    giga.finish(10);
    go_round(&mut berlin, &mut giga, 12);
    assert_eq!(berlin.holding([2]), [2]);
    assert_eq!(giga.state.leases.len(), 1);
}

#[test]
fn no_guest_follows_another_where_an_own_job_waits() {
    let (mut berlin, mut giga) = sites(KNOWN, 1);
    for id in 2..10 {
        berlin.submit(id, job("acme", 1, 1));
    }
    for id in 100..140 {
        berlin.submit(id, job("acme", 1, 1));
    }
    go_round(&mut berlin, &mut giga, 10);
    assert_eq!(giga.state.leases.len(), 8);
    giga.submit(10_000, job("acme", 1, 8));
    giga.poll();
    let guests: Vec<u128> = giga.state.leases.values().map(|it| it.job.0).collect();
    for guest in guests {
        assert_eq!(giga.state_of(10_000), JobState::Queued);
        end_guest(&mut giga, guest);
        giga.now += 200;
        giga.poll();
        go_round(&mut berlin, &mut giga, 1);
    }
    giga.poll();
    assert_eq!(giga.state_of(10_000), JobState::Starting);
}

#[test]
fn a_larger_gang_of_the_same_home_need_not_wait_for_idle_grants_to_run_out() {
    let (mut berlin, mut giga) = sites(KNOWN, 1);
    for id in 2..6 {
        berlin.submit(id, job("acme", 1, 1));
    }
    go_round(&mut berlin, &mut giga, 8);
    for id in 2..6 {
        end_guest(&mut giga, id);
    }
    go_round(&mut berlin, &mut giga, 1);
    berlin.submit(20, job("acme", 1, 8));
    let begun = berlin.now;
    while berlin.holding([20]).is_empty() {
        go_round(&mut berlin, &mut giga, 1);
        assert!(berlin.now - begun < 10_000, "it waits for grants of its own home");
    }
}

#[test]
fn cpu_and_memory_that_guests_use_stay_theirs() {
    use crate::loans::{CPU, facts};
    use specs::wire::agent::NodeFacts;
    let (mut berlin, mut giga) = sites(KNOWN, 0);
    let has = NodeFacts { cpu_milli: CPU, memory_mib: 200_000, ..facts("r1", "old") };
    giga.node_that_says("g1", "b200", 8, has);
    let asks = |gpus, cpu_milli| JobSpec {
        needs: OrDefault(NodeRequirements { cpu_milli, ..NodeRequirements::default() }),
        ..job("acme", 1, gpus)
    };
    // Two GPUs carry a quarter of the node; the guest on one of them has all of that.
    berlin.submit(2, asks(2, CPU / 8));
    berlin.submit(3, asks(1, CPU / 8));
    go_round(&mut berlin, &mut giga, 8);
    assert_eq!(berlin.holding([2, 3]), [2, 3]);
    end_guest(&mut giga, 2);
    giga.submit(10, asks(1, CPU));
    giga.poll();
    giga.poll();
    assert_eq!(giga.state_of(10), JobState::Queued, "a guest has a part of it");
    end_guest(&mut giga, 3);
    giga.now += 200;
    giga.poll();
    giga.poll();
    assert_eq!(giga.state_of(10), JobState::Starting);
}

#[test]
fn a_gpu_with_a_guest_is_never_taken_back() {
    let (mut berlin, mut giga) = sites(KNOWN, 1);
    berlin.submit(2, job("acme", 1, 2));
    go_round(&mut berlin, &mut giga, 8);
    let grant = giga.state.grants.values().next().unwrap();
    let grant = grant.id;
    let gpus = (0..8).map(GpuIndex).collect();
    let part = GrantPart { grant, node: "g1".parse().unwrap(), gpus };
    let reclaim = |parts| federation_core::Command::ReclaimGpus(ReclaimGpus { parts });
    assert!(matches!(giga.apply(reclaim(vec![part.clone()])), Reply::NoOp(_)));
    let unknown = GrantPart { grant: GrantId(99), ..part };
    assert!(matches!(giga.apply(reclaim(vec![unknown])), Reply::NoOp(_)));
    assert_eq!(GpuCount(2), GpuCount(u32::try_from(granted(&giga)).unwrap()));
}

#[test]
fn a_host_of_the_version_before_waits_for_its_grants() {
    let (mut berlin, mut giga) = sites(ClusterVersion(KNOWN.0 - 1), 1);
    berlin.submit(2, job("acme", 1, 8));
    go_round(&mut berlin, &mut giga, 8);
    end_guest(&mut giga, 2);
    giga.submit(10, JobSpec { time_limit: Millis(1_000), ..job("acme", 1, 1) });
    giga.poll();
    giga.poll();
    assert_eq!(giga.state_of(10), JobState::Queued);
}

#[test]
fn a_large_job_that_has_to_leave_gets_its_turn_among_small_ones() {
    let (mut berlin, mut giga) = sites(KNOWN, 2);
    let small = |id| (id, job("acme/many", 1, 1));
    for (id, spec) in (100..116).map(small) {
        berlin.submit(id, spec);
    }
    go_round(&mut berlin, &mut giga, 8);
    assert_eq!(giga.state.leases.len(), 16);
    berlin.submit(20, job("acme/large", 1, 8));
    // Each second two guests end, and two more wait.
    for second in 0..60 {
        for id in [200 + second * 2, 201 + second * 2] {
            berlin.submit(id, job("acme/many", 1, 1));
        }
        let guests: Vec<u128> = giga.state.leases.values().map(|it| it.job.0).take(2).collect();
        for guest in guests {
            end_guest(&mut giga, guest);
        }
        go_round(&mut berlin, &mut giga, 2);
        if berlin.holding([20]) == [20] {
            assert!(second > 5, "others were there before");
            return;
        }
    }
    panic!("small jobs follow each other on every node");
}

#[test]
fn nobody_is_stopped_for_one_who_is_about_to_start_elsewhere() {
    let (mut berlin, mut giga) = sites(KNOWN, 1);
    berlin.submit(20, JobSpec { priority: 90, ..job("acme", 1, 1) });
    go_round(&mut berlin, &mut giga, 12);
    assert_eq!(berlin.holding([1, 20]), [1, 20]);
    assert_eq!(berlin.state.jobs.get(&JobId(1)).unwrap().attempts.len(), 1);
    assert!(berlin.state.leases.values().all(|lease| lease.stop.is_none()));
    // Where no peer has room, it is.
    for id in 30..37 {
        berlin.submit(id, job("acme", 1, 1));
    }
    go_round(&mut berlin, &mut giga, 12);
    berlin.submit(40, JobSpec { priority: 90, ..job("acme", 1, 1) });
    go_round(&mut berlin, &mut giga, 24);
    assert!(berlin.state.leases.values().any(|lease| lease.stop.is_some()));
}
