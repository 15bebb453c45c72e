//! A job that lacks storage or the right to a data set is not stopped to grow, and claims no nodes.

use super::{await_output, folder_with, start_store, submit};
use crate::promises::harness::cluster::{PATIENCE, Site, SitePlan, World};
use crate::promises::harness::process::await_that;

/// Saves 3 MB at its start and when it is stopped.
const SAVES: &str = r#"
    save() { head -c 3000000 /dev/urandom >new; mv new ckpt; touch "$SPILLWAY_CHECKPOINT_FILE"; }
    trap 'save; exit 143' TERM; save; sleep 1000 & wait"#;

/// Starts an elastic job on one node, and waits for its first checkpoint.
fn start_elastic(site: &Site<'_>, name: &str, fields: &str) -> String {
    let fields = format!(
        "replicas: {{nodes: 2, min: 1}}, checkpoint: {{path: ckpt}}, \
         resume: {{scope: federation, minRun: 1s}}, {fields}"
    );
    let id = submit(site, name, SAVES, &fields);
    await_output(site, &["job", "show", &id], "Last checkpoint");
    id
}

#[test]
fn a_spare_node_goes_to_the_job_that_can_start_again() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 4, gpus: 1, ..SitePlan::small("berlin") });
    let _store = start_store(&site, "s1", "1Gi");
    site.run(&["quota", "set", "tight", "--storage", "5Mi"]).success();
    site.run(&["quota", "set", "lab", "--weight", "1"]).success();
    let corpus = folder_with(&world, "corpus", &[["a", "text"]]);
    site.run(&["data", "push", corpus.to_str().unwrap(), "admin/corpus"]).success();
    site.run(&["data", "share", "admin/corpus", "lab"]).success();
    for node in ["b2", "b3", "b4"] {
        site.run(&["node", "drain", node]).success();
    }
    let tight = start_elastic(&site, "tight", "account: tight");
    let reads = "account: lab, data: [{name: admin/corpus, to: data}]";
    site.run(&["node", "drain", "--undo", "b2"]).success();
    let reader = start_elastic(&site, "reader", reads);
    site.run(&["data", "unshare", "admin/corpus", "lab"]).success();
    site.run(&["node", "drain", "--undo", "b3"]).success();
    // The older jobs would grow first.
    let healthy = start_elastic(&site, "healthy", "account: lab");
    site.run(&["node", "drain", "--undo", "b4"]).success();
    await_that("the job has grown", PATIENCE, || site.job(&healthy)["epoch"] == 2);
    for id in [&tight, &reader] {
        let job = site.job(id);
        assert!(job["state"] == "running" && job["epoch"] == 1, "{job}");
    }

    site.run(&["job", "restart", &tight]).success();
    let other = submit(&site, "other", "sleep 1000", "account: lab");
    site.await_state(&other, "running", PATIENCE);
    assert_eq!(site.job(&tight)["state"], "queued");
}
