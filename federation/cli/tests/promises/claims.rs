//! Users see claims, and steer a job with its priority and the nodes that it excludes.

use crate::promises::harness::cluster::{PATIENCE, Site, SitePlan, World};
use crate::promises::harness::process::await_that;

fn start(site: &Site<'_>, name: &str, flags: &[&str]) -> String {
    let run = ["job", "run", "-o", "name", "--name", name, "--time", "1h", "--class", "service"];
    site.run(&[&run[..], flags, &["--", "sleep", "1000"]].concat()).success().trim().to_owned()
}

fn await_claim(site: &Site<'_>, node: &str, job: &str) {
    await_that(&format!("{job} claims {node}"), PATIENCE, || {
        site.run(&["node", "show", node]).out.contains(&format!("for {job} (backfill), until"))
    });
}

#[test]
fn a_raised_priority_takes_the_claim_on_the_node_that_is_not_excluded() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 2, ..SitePlan::small("berlin") });
    site.run(&["quota", "set", "acme", "--priority-max", "80"]).success();
    let flags = ["--account", "acme", "--gpus", "2", "--exclude", "b[1,7]"];
    let running = start(&site, "running", &flags);
    site.await_state(&running, "running", PATIENCE);
    let first = start(&site, "first", &flags);
    await_claim(&site, "b2", &first);
    let second = start(&site, "second", &flags);

    site.run(&["job", "set", "second", "--priority", "81"]).refused(4, "forbidden");
    site.run(&["job", "set", "running", "--priority", "60"]).refused(5, "conflict");
    assert_eq!(site.run(&["job", "set", "second"]).code, 2);
    site.run(&["job", "set", "second", "--priority", "80"]).success();
    await_claim(&site, "b2", &second);
    let why = site.run(&["job", "why", "second"]);
    assert!([&why.out, &why.err].iter().any(|it| it.contains("until it is free (b2)")), "{why:?}");
    assert!(site.run(&["job", "show", "second"]).out.contains("not on b1"));

    site.run(&["job", "cancel", "running"]).success();
    site.await_state(&second, "running", PATIENCE);
    assert_eq!(site.job(&first)["state"], "queued");
    let nowhere = site.run(&["job", "run", "--exclude", "b1,b2", "--", "true"]);
    nowhere.refused(6, "unplaceable");
    assert!(nowhere.err.contains("without the nodes that it excludes"), "{nowhere:?}");
}
