//! Several waiting jobs claim nodes at once, priority decides among them, and a user can change it.

use federation_core::{Command, Reply, SetJobPriority, node_view};
use specs::id::JobId;
use specs::job::JobSpec;
use specs::unit::Millis;
use specs::version::ClusterVersion;

use crate::common::{Site, job};
use crate::queue::displacement::explanations;

const HOUR: Millis = Millis(3_600_000);
const OLD: u128 = 100;
const NEW: u128 = 101;

fn limited(hours: u64, gpus: u32, classes: &[&str]) -> JobSpec {
    JobSpec {
        time_limit: HOUR.times(hours),
        preemptible: Some(false),
        gpu_classes: classes.iter().map(|class| class.parse().unwrap()).collect(),
        ..job("acme", 1, gpus)
    }
}

fn settle(site: &mut Site) {
    for _ in 0..3 {
        site.poll();
        site.advance(Millis(1_000));
    }
}

/// Each node has two GPUs, of which one is in use. `old` has waited beyond the site's patience.
fn site_with(classes: &[&str], old: JobSpec) -> Site {
    let mut site = Site::builder("berlin").version(ClusterVersion::V35).check_capacity().build();
    site.set_quota("acme", None, 0, 99);
    for (nth, class) in (1..).zip(classes) {
        site.add_node(&format!("n{nth}"), class, 2);
        let mut spec = limited(nth, 1, &[class]);
        spec.needs.0.spread = true;
        site.submit(nth.into(), spec);
        site.poll();
    }
    site.submit(OLD, old);
    settle(&mut site);
    site.advance(Millis(660_000));
    settle(&mut site);
    site
}

fn claims(site: &Site) -> Vec<(u128, &str)> {
    site.leader.all_claims().map(|claim| (claim.job.0, claim.nodes[0].as_str())).collect()
}

#[test]
fn jobs_of_any_priority_claim_different_classes_at_once() {
    for (old_classes, new_classes) in
        [(["a100"].as_slice(), ["b200"].as_slice()), (&[], &["b200"]), (&["a100"], &[])]
    {
        for priority in [10, 50] {
            let mut site = site_with(&["a100", "b200"], limited(1, 2, old_classes));
            site.submit(NEW, JobSpec { priority, ..limited(1, 2, new_classes) });
            settle(&mut site);
            assert_eq!(claims(&site), [(OLD, "n1"), (NEW, "n2")]);
            site.submit(9, JobSpec { priority, ..limited(8, 1, &[]) });
            settle(&mut site);
            assert_eq!(site.holding([9]), []);
            site.finish(1);
            site.finish(2);
            settle(&mut site);
            assert_eq!(site.holding([OLD, NEW, 9]), [OLD, NEW]);
        }
    }
}

#[test]
fn a_higher_priority_takes_the_better_node_from_an_overdue_job() {
    let mut site = site_with(&["b200", "b200"], limited(1, 2, &[]));
    site.submit(NEW, JobSpec { priority: 90, ..limited(1, 2, &[]) });
    settle(&mut site);
    assert_eq!(claims(&site), [(NEW, "n1"), (OLD, "n2")]);
    site.finish(1);
    site.poll();
    assert_eq!(site.holding([OLD, NEW]), [NEW]);
}

#[test]
fn only_a_higher_priority_takes_the_free_gpus_of_a_claim() {
    let mut site = site_with(&["b200"], limited(1, 2, &[]));
    site.submit(8, limited(8, 1, &[]));
    site.poll();
    site.submit(9, JobSpec { priority: 51, ..limited(8, 1, &[]) });
    site.poll();
    assert_eq!(site.holding([8, 9]), [9]);
}

#[test]
fn within_a_priority_only_one_job_claims_nodes_of_a_class() {
    let mut site = site_with(&["b200", "b200"], limited(1, 2, &[]));
    site.submit(NEW, limited(1, 2, &[]));
    settle(&mut site);
    assert_eq!(claims(&site), [(OLD, "n1")]);
}

#[test]
fn a_job_without_a_time_limit_prevents_no_claim_of_a_job_that_could_preempt_it() {
    let mut site = site_with(&["b200"], limited(1, 2, &[]));
    site.add_node("n2", "b200", 2);
    site.submit(2, JobSpec { priority: 60, ..job("acme", 1, 1) });
    site.finish(1);
    settle(&mut site);
    site.submit(NEW, JobSpec { priority: 90, nodes: 2, ..limited(1, 2, &[]) });
    settle(&mut site);
    site.submit(9, limited(8, 1, &[]));
    settle(&mut site);
    assert_eq!(site.holding([OLD, 2, 9]), [OLD, 2]);
    assert_eq!(claims(&site), [(NEW, "n1")]);
}

#[test]
fn a_claim_is_shown_for_its_node_and_for_its_job() {
    let site = site_with(&["b200"], limited(1, 2, &[]));
    let node = site.state.nodes.values().next().unwrap();
    let shown = node_view(&site.state, node, Some((&site.leader, site.instant()))).claims;
    assert_eq!((shown[0].job, shown[0].reason.as_str()), (Some(JobId(OLD)), "backfill"));
    assert!(shown[0].ends_at > site.wall());
    assert_eq!(explanations(&site, OLD), "1 node is kept for it until it is free (n1)\n");
}

fn set_priority(site: &mut Site, id: u128, priority: u32) -> Reply {
    site.apply(Command::SetJobPriority(SetJobPriority { jobs: vec![JobId(id)], priority }))
}

#[test]
fn a_changed_priority_moves_the_job_and_its_claim() {
    for (id, priority) in [(NEW, 60), (OLD, 40)] {
        let mut site = site_with(&["b200"], limited(1, 2, &[]));
        site.submit(NEW, limited(1, 2, &[]));
        assert_eq!(set_priority(&mut site, id, priority), Reply::Done);
        settle(&mut site);
        assert_eq!(claims(&site), [(NEW, "n1")]);
        assert!(matches!(site.submit(id, limited(1, 2, &[])), Reply::Jobs { repeated: true, .. }));
    }
}

#[test]
fn a_priority_changes_only_for_a_queued_job_and_within_the_limit_of_its_account() {
    let mut site = site_with(&["b200"], limited(1, 2, &[]));
    assert!(matches!(set_priority(&mut site, 1, 60), Reply::Refused(_)));
    let account: specs::id::AccountId = "acme".parse().unwrap();
    site.state.agreed.quotas.get_mut(&account).unwrap().priority_max = Some(70);
    assert!(matches!(set_priority(&mut site, OLD, 71), Reply::Refused(_)));
    assert_eq!(set_priority(&mut site, OLD, 70), Reply::Done);
}
