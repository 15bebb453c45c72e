//! An exclusive job counts all GPUs of its nodes against its quota.

use federation_core::{Reply, over_quota_remark, queue_why, quota_views, why};
use specs::id::JobId;
use specs::job::JobSpec;
use specs::unit::GpuCount;
use specs::version::ClusterVersion;

use crate::common::{Site, elastic_gang, job};

fn site(sizes: &[u16], max: u32) -> Site {
    let mut site = Site::builder("berlin").version(ClusterVersion::BILLING).build();
    for (number, gpus) in sizes.iter().enumerate() {
        site.add_node(&format!("n{number}"), "b200", *gpus);
    }
    site.set_quota("acme", None, 0, max);
    site
}

fn exclusive(nodes: u32) -> JobSpec {
    let mut spec = job("acme", nodes, 1);
    spec.needs.0.exclusive = true;
    spec
}

fn held(site: &Site) -> u32 {
    quota_views(&site.state, site.wall())[0].used.iter().map(|it| it.gpus.0).sum()
}

#[test]
fn a_job_waits_for_a_node_that_is_within_its_quota() {
    let mut site = site(&[8, 4], 11);
    site.submit(1, exclusive(1));
    site.submit(2, exclusive(1));
    site.poll();
    assert_eq!((site.holding([1, 2]), held(&site)), (vec![1], 4));
    assert!(site.proposals().is_empty());
    let now = site.instant();
    let waiting = site.state.jobs.get(&JobId(2)).unwrap();
    assert_eq!(over_quota_remark(&site.state, waiting), None);
    let reasons = why(&site.state, &mut site.leader, now, waiting);
    assert!(reasons[0].change.contains("--max 12"), "{reasons:?}");
    site.finish(1);
    site.poll();
    assert_eq!((site.holding([1, 2]), held(&site)), (vec![2], 4));
}

#[test]
fn a_gang_counts_each_node_at_its_size() {
    for (max, expected) in [(11, 0), (12, 12)] {
        let mut site = site(&[8, 8, 4], max);
        site.submit(1, exclusive(2));
        site.poll();
        assert_eq!(held(&site), expected);
    }
}

#[test]
fn an_elastic_gang_starts_on_the_nodes_that_its_quota_allows() {
    let mut site = site(&[8, 8, 8], 20);
    let JobSpec { account, needs, .. } = exclusive(1);
    site.submit(1, JobSpec { account, needs, gpus_per_node: GpuCount(1), ..elastic_gang(1, 3) });
    site.poll();
    assert_eq!(held(&site), 16);
}

#[test]
fn a_job_beyond_its_quota_says_so_and_blocks_no_other() {
    let mut site = site(&[8], 4);
    site.submit(1, exclusive(1));
    site.submit(2, job("acme", 1, 1));
    site.poll();
    assert_eq!(site.holding([1, 2]), [2]);
    let waiting = site.state.jobs.get(&JobId(1)).unwrap();
    assert!(over_quota_remark(&site.state, waiting).unwrap().contains("would hold 8"));
    let reasons = queue_why(&site.state, &site.leader, site.wall(), waiting);
    assert!(reasons[0].change.ends_with("a job without exclusive nodes"), "{reasons:?}");
}

#[test]
fn a_stale_plan_is_rechecked_with_the_held_gpus() {
    let mut site = site(&[8], 8);
    site.submit(1, exclusive(1));
    let plan = site.proposals();
    site.set_quota("acme", None, 0, 7);
    let replies: Vec<Reply> = plan.into_iter().map(|it| site.apply(it)).collect();
    assert!(replies.contains(&Reply::Placed { taken: 0, dropped: 1 }));
}

#[test]
fn an_attempt_from_before_the_upgrade_keeps_its_charge() {
    let mut site = Site::builder("berlin").version(ClusterVersion::USAGE).build();
    site.add_node("n1", "b200", 8);
    site.set_quota("acme", None, 0, 4);
    site.submit(1, exclusive(1));
    site.poll();
    site.raise_to(ClusterVersion::BILLING);
    assert_eq!(held(&site), 1);
    site.finish(1);
    assert_eq!(held(&site), 0);
}
