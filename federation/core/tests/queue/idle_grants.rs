//! Idle granted GPUs: a host reclaims them for its own jobs, and a home returns them.

use federation_core::{Command, GrantPart, ReclaimGpus, Reply, job_view};
use specs::codec::OrDefault;
use specs::id::{GpuIndex, GrantId, JobId};
use specs::job::{JobSpec, NodeRequirements};
use specs::unit::{GpuCount, Instant, Millis};
use specs::version::ClusterVersion;
use specs::wire::agent::Cause;
use specs::wire::client::JobState;

use crate::common::{Site, elastic_gang, job};

const KNOWN: ClusterVersion = ClusterVersion::ENDINGS;

/// A home whose only GPU is busy, and a host with `nodes` nodes of eight GPUs.
fn sites(host: ClusterVersion, nodes: u32) -> (Site, Site) {
    let mut berlin = Site::builder("berlin").version(KNOWN).build();
    let mut giga = Site::builder("giga").version(host).build();
    berlin.add_node("n1", "b200", 1);
    for nth in 1..=nodes {
        giga.add_node(&format!("g{nth}"), "b200", 8);
    }
    berlin.join("giga");
    giga.join("berlin");
    for site in [&mut berlin, &mut giga] {
        site.set_quota("acme", None, 0, 99);
    }
    berlin.submit(1, job("acme", 1, 1));
    berlin.poll();
    (berlin, giga)
}

fn exchange(berlin: &mut Site, giga: &mut Site, rounds: u32) {
    for _ in 0..rounds {
        giga.report_to(berlin);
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

#[test]
fn a_local_job_reclaims_idle_granted_gpus_at_once() {
    let (mut berlin, mut giga) = sites(KNOWN, 1);
    berlin.submit(2, job("acme", 1, 4));
    berlin.submit(3, job("acme", 1, 2));
    exchange(&mut berlin, &mut giga, 8);
    assert_eq!(berlin.holding([2, 3]), [2, 3]);
    giga.finish_guest(2);
    assert_eq!(granted(&giga), 6);
    // The home is silent from here on.
    giga.submit(10, job("acme", 1, 6));
    giga.poll();
    giga.poll();
    assert_eq!(giga.state_of(10), JobState::Starting);
    assert_eq!(granted(&giga), 2, "what a guest uses stays");
    // The home draws on a grant that the host has already reclaimed.
    berlin.submit(4, job("acme", 1, 4));
    berlin.poll();
    exchange(&mut berlin, &mut giga, 8);
    assert_eq!(berlin.holding([3, 4]), [3]);
    assert_eq!(giga.state_of(10), JobState::Starting);
}

#[test]
fn a_loan_in_flight_to_reclaimed_gpus_loses_no_retry() {
    let (mut berlin, mut giga) = sites(KNOWN, 1);
    berlin.submit(2, JobSpec { retries: 0, ..job("acme", 1, 8) });
    while berlin.holding([2]).is_empty() {
        giga.report_to(&mut berlin);
        giga.poll();
        giga.report_to(&mut berlin);
        berlin.poll();
        berlin.now += 500;
        giga.now += 500;
    }
    assert_eq!(giga.state.leases.len(), 0, "the host has not heard of it");
    giga.submit(10, job("acme", 1, 1));
    giga.poll();
    giga.poll();
    assert_eq!(giga.state_of(10), JobState::Starting);
    exchange(&mut berlin, &mut giga, 2);
    assert_eq!(berlin.state_of(2), JobState::Queued);
    let job = berlin.state.jobs.get(&JobId(2)).unwrap();
    let outcome = job.attempts[0].outcome.as_ref().unwrap();
    assert_eq!((outcome.cause(), job.losses), (Some(Cause::Recalled), 0));
    let view = job_view(&berlin.state, job, Some((&berlin.leader, Instant(berlin.now))));
    assert_eq!(view.state, JobState::Queued);
    // It runs there once the GPUs are free again.
    giga.finish(10);
    exchange(&mut berlin, &mut giga, 12);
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
    exchange(&mut berlin, &mut giga, 10);
    assert_eq!(giga.state.leases.len(), 8);
    giga.submit(10_000, job("acme", 1, 8));
    giga.poll();
    let guests: Vec<u128> = giga.state.leases.values().map(|it| it.job.0).collect();
    for guest in guests {
        assert_eq!(giga.state_of(10_000), JobState::Queued);
        giga.finish_guest(guest);
        giga.now += 200;
        giga.poll();
        exchange(&mut berlin, &mut giga, 1);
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
    exchange(&mut berlin, &mut giga, 8);
    for id in 2..6 {
        giga.finish_guest(id);
    }
    exchange(&mut berlin, &mut giga, 1);
    berlin.submit(20, job("acme", 1, 8));
    let begun = berlin.now;
    while berlin.holding([20]).is_empty() {
        exchange(&mut berlin, &mut giga, 1);
        assert!(berlin.now - begun < 10_000, "it waits for grants of its own home");
    }
}

#[test]
fn cpu_and_memory_that_guests_use_stay_theirs() {
    use crate::queue::loan_requirements::{CPU, facts};
    use specs::wire::agent::NodeFacts;
    let (mut berlin, mut giga) = sites(KNOWN, 0);
    let has = NodeFacts { cpu_milli: CPU, memory_mib: 200_000, ..facts("r1", "old") };
    giga.add_node_with("g1", "b200", 8, has);
    let asks = |gpus, cpu_milli| JobSpec {
        needs: OrDefault(NodeRequirements { cpu_milli, ..NodeRequirements::default() }),
        ..job("acme", 1, gpus)
    };
    // Two GPUs carry a quarter of the node; the guest on one of them has all of that.
    berlin.submit(2, asks(2, CPU / 8));
    berlin.submit(3, asks(1, CPU / 8));
    exchange(&mut berlin, &mut giga, 8);
    assert_eq!(berlin.holding([2, 3]), [2, 3]);
    giga.finish_guest(2);
    giga.submit(10, asks(1, CPU));
    giga.poll();
    giga.poll();
    assert_eq!(giga.state_of(10), JobState::Queued, "a guest has a part of it");
    giga.finish_guest(3);
    giga.now += 200;
    giga.poll();
    giga.poll();
    assert_eq!(giga.state_of(10), JobState::Starting);
}

#[test]
fn a_gpu_with_a_guest_is_never_reclaimed() {
    let (mut berlin, mut giga) = sites(KNOWN, 1);
    berlin.submit(2, job("acme", 1, 2));
    exchange(&mut berlin, &mut giga, 8);
    let grant = giga.state.grants.values().next().unwrap();
    let grant = grant.id;
    let gpus = (0..8).map(GpuIndex).collect();
    let part = GrantPart { grant, node: "g1".parse().unwrap(), gpus };
    let reclaim = |parts| Command::ReclaimGpus(ReclaimGpus { parts });
    assert!(matches!(giga.apply(reclaim(vec![part.clone()])), Reply::NoOp(_)));
    let unknown = GrantPart { grant: GrantId(99), ..part };
    assert!(matches!(giga.apply(reclaim(vec![unknown])), Reply::NoOp(_)));
    assert_eq!(GpuCount(2), GpuCount(u32::try_from(granted(&giga)).unwrap()));
}

#[test]
fn a_host_of_the_version_before_waits_for_its_grants() {
    let (mut berlin, mut giga) = sites(ClusterVersion(KNOWN.0 - 1), 1);
    berlin.submit(2, job("acme", 1, 8));
    exchange(&mut berlin, &mut giga, 8);
    giga.finish_guest(2);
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
    exchange(&mut berlin, &mut giga, 8);
    assert_eq!(giga.state.leases.len(), 16);
    berlin.submit(20, job("acme/large", 1, 8));
    // Each second two guests end, and two more wait.
    for second in 0..60 {
        for id in [200 + second * 2, 201 + second * 2] {
            berlin.submit(id, job("acme/many", 1, 1));
        }
        let guests: Vec<u128> = giga.state.leases.values().map(|it| it.job.0).take(2).collect();
        for guest in guests {
            giga.finish_guest(guest);
        }
        exchange(&mut berlin, &mut giga, 2);
        if berlin.holding([20]) == [20] {
            assert!(second > 5, "others were there before");
            return;
        }
    }
    panic!("small jobs follow each other on every node");
}

#[test]
fn a_job_that_can_spill_does_not_preempt() {
    let (mut berlin, mut giga) = sites(KNOWN, 1);
    berlin.submit(20, JobSpec { priority: 90, ..job("acme", 1, 1) });
    exchange(&mut berlin, &mut giga, 12);
    assert_eq!(berlin.holding([1, 20]), [1, 20]);
    assert_eq!(berlin.state.jobs.get(&JobId(1)).unwrap().attempts.len(), 1);
    assert!(berlin.state.leases.values().all(|lease| lease.stop.is_none()));
    // If no peer has capacity, the job preempts.
    for id in 30..37 {
        berlin.submit(id, job("acme", 1, 1));
    }
    exchange(&mut berlin, &mut giga, 12);
    berlin.submit(40, JobSpec { priority: 90, ..job("acme", 1, 1) });
    exchange(&mut berlin, &mut giga, 24);
    assert!(berlin.state.leases.values().any(|lease| lease.stop.is_some()));
}

/// Like [`sites`], with elastic jobs and nodes of two GPUs. Each has its own grant, and runs one of
/// the guests from 100 on.
fn sites_with_a_grant_per_node(nodes: u32) -> (Site, Site) {
    let (mut berlin, mut giga) = sites(ClusterVersion::ELASTIC, 0);
    berlin.raise_to(ClusterVersion::ELASTIC);
    for nth in 0..nodes {
        giga.add_node(&format!("g{nth}"), "b200", 2);
    }
    for nth in 0..nodes {
        berlin.submit(100 + u128::from(nth), job("acme", 1, 2));
        exchange(&mut berlin, &mut giga, 8);
    }
    assert_eq!(giga.state.grants.len(), nodes as usize);
    (berlin, giga)
}

#[test]
fn an_elastic_gang_starts_on_grants_that_expire_one_after_the_other() {
    let (mut berlin, mut giga) = sites_with_a_grant_per_node(32);
    for id in 100..132 {
        giga.finish_guest(id);
        exchange(&mut berlin, &mut giga, 2);
    }
    berlin.submit(2, JobSpec { gpus_per_node: GpuCount(2), ..elastic_gang(32, 64) });
    exchange(&mut berlin, &mut giga, 60);
    assert_eq!(berlin.holding([2]), [2]);
}

#[test]
fn a_waiting_elastic_gang_at_most_doubles_the_time_that_a_grant_is_idle() {
    for (has_gang, expected) in
        [(false, [true, false, false, false]), (true, [true, true, true, false])]
    {
        let (mut berlin, mut giga) = sites_with_a_grant_per_node(5);
        if has_gang {
            berlin.submit(2, JobSpec { gpus_per_node: GpuCount(2), ..elastic_gang(5, 10) });
        }
        // A further grant becomes idle every 18 s.
        let has_first_grant = [100, 101, 102, 103].map(|id| {
            giga.finish_guest(id);
            exchange(&mut berlin, &mut giga, 36);
            giga.state.grants.contains(&GrantId(1))
        });
        assert_eq!(has_first_grant, expected);
    }
}
