//! The CPUs of jobs without GPUs in quota and fair share.

use federation_core::{Command, Reply, SetCpuQuota, check_cpu_quota, quota_views};
use specs::job::JobSpec;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::Outcome;

use crate::common::{Site, job};
use crate::queue::cpu_jobs::{add_node, commit, reasons, run, site, step, steps};

fn set_cpus(site: &mut Site, account: &str, max: Option<u32>) -> Reply {
    site.apply(Command::SetCpuQuota(SetCpuQuota { account: account.parse().unwrap(), max }))
}

fn of(account: &str, spec: JobSpec) -> JobSpec {
    JobSpec { account: Some(account.parse().unwrap()), ..spec }
}

#[test]
fn limit_covers_subaccounts_in_the_planner_and_in_the_log() {
    let mut site = site();
    add_node(&mut site, "n0", 0);
    set_cpus(&mut site, "acme", Some(5));
    run(&mut site, 1, of("acme/vision", steps(3, 2)));
    run(&mut site, 4, of("acme/speech", step(2)));
    assert_eq!(site.holding(1..=4), [1, 2]);
    assert!(!commit(&mut site, 4, "n0", &[]));
    let reason = &reasons(&mut site, 4)[0];
    assert_eq!(
        reason.constraint,
        "quota: acme may hold 5 CPUs in jobs without GPUs and holds 4; the job asks 2"
    );
    assert!(reason.change.starts_with("`federation account set acme --cpus 6`, or 1 fewer"));
    assert_eq!(quota_views(&site.state, site.wall())[0].used_cpu_milli, 4_000);
    site.finish(1);
    site.poll();
    assert_eq!(site.holding(1..=4).len(), 2);
    set_cpus(&mut site, "acme", None);
    site.poll();
    assert_eq!(site.holding(1..=4), [2, 3, 4]);
}

#[test]
fn limits_of_gpus_and_cpus_are_independent() {
    let mut site = site();
    add_node(&mut site, "n0", 8);
    set_cpus(&mut site, "acme", Some(1));
    site.set_quota("acme", None, 0, 2);
    let mut training = job("acme", 1, 2);
    training.needs.0.cpu_milli = 8_000;
    run(&mut site, 1, JobSpec { array: 2, ..training });
    site.set_quota("acme", None, 0, 1);
    run(&mut site, 3, of("acme", steps(2, 1)));
    assert_eq!(site.holding(1..=4), [1, 3]);
}

#[test]
fn gang_that_exceeds_the_limit_alone_is_refused() {
    let mut site = site();
    set_cpus(&mut site, "acme", Some(5));
    let gang = of("acme/vision", JobSpec { nodes: 3, ..step(2) });
    let fault = check_cpu_quota(&site.state, &gang, "ada").unwrap_err();
    assert!(fault.message.contains("acme may hold 5 CPUs"), "{fault:?}");
    assert_eq!(check_cpu_quota(&site.state, &of("acme", steps(9, 5)), "ada"), Ok(()));
}

#[test]
fn earlier_version_stores_no_limit() {
    let mut site = Site::builder("berlin").version(ClusterVersion::USERS).build();
    assert!(matches!(set_cpus(&mut site, "acme", Some(5)), Reply::NoOp(_)));
    assert!(site.state.quotas.is_empty());
}

#[test]
fn accounts_share_cpus_evenly() {
    let mut site = site();
    for (id, account) in [(100, "acme"), (200, "beta")] {
        set_cpus(&mut site, account, None);
        site.submit(id, of(account, steps(16, 2)));
    }
    add_node(&mut site, "n0", 0);
    site.poll();
    assert_eq!((site.holding(100..116).len(), site.holding(200..216).len()), (8, 8));
}

#[test]
fn recent_cpus_count_against_the_gpu_jobs_of_an_account() {
    let mut site = site();
    add_node(&mut site, "n0", 0);
    add_node(&mut site, "n1", 1);
    set_cpus(&mut site, "acme", None);
    set_cpus(&mut site, "beta", None);
    run(&mut site, 1, of("acme", step(32)));
    let day = Millis(86_400_000);
    site.advance(day);
    site.end(1, day, &Outcome::exited(0, 0));
    let lately = quota_views(&site.state, site.wall())[0].lately_cpu_milli;
    assert!((2_900..3_100).contains(&lately), "a day is a tenth of the average: {lately}");
    site.submit(2, job("acme", 1, 1));
    run(&mut site, 3, job("beta", 1, 1));
    assert_eq!(site.holding([2, 3]), [3]);
}
