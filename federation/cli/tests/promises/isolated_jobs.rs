//! Isolated jobs at sites with the defaults of `federation init`. The agent's own tests cover what
//! a task can reach.

use crate::promises::harness::cluster::{Site, SitePlan, World};

fn isolating(name: &'static str, extra: &'static [&'static str]) -> SitePlan {
    SitePlan { isolates: true, extra, ..SitePlan::small(name) }
}

pub(crate) fn can_isolate(site: &Site<'_>, node: &str) -> bool {
    let isolation = site.json(&["node", "show", node])["isolation"].clone();
    let has_all_limits = isolation["limits"].as_array().is_some_and(|limits| limits.len() == 4);
    if !has_all_limits {
        eprintln!("{isolation}");
        federation_harness::skip("needs root and cgroups");
    }
    has_all_limits
}

/// A job file. `more` are further lines of its spec.
fn job(world: &World, command: &str, more: &str) -> String {
    world.file(&format!(
        "apiVersion: spillway/v1\nkind: Job\nmetadata: {{name: isolated}}\n\
         spec:\n  run: {{command: {command:?}}}\n  {more}\n"
    ))
}

/// The user id of a job of that account at that site.
fn uid(home: &Site<'_>, account: &str, site: &str) -> String {
    home.run_with_retries(&["quota", "set", account, "--weight=1"]);
    let more = format!("account: {account}\n  placement: {{sites: [{site}]}}");
    let file = job(home.world, "id -u", &more);
    let id = home.run(&["job", "run", &file, "-o", "name"]).success();
    home.run(&["job", "wait", id.trim()]).success();
    home.run(&["job", "logs", id.trim()]).success().trim().to_owned()
}

#[test]
fn each_account_keeps_its_own_user_id_at_home_and_as_a_guest() {
    let world = World::new();
    let mut home = world.site(isolating("berlin", &["--uid-range=70000-79999"]));
    let host = world.site(isolating("giga", &["--lend=all=8", "--guests=isolated"]));
    if !can_isolate(&host, "g1") {
        return;
    }
    home.joins(&host);
    let at_home = uid(&home, "acme", "berlin");
    let as_guest = uid(&home, "acme", "giga");
    assert_eq!(home.json(&["quota", "show", "acme"])["pool_uid"].to_string(), at_home);
    assert_ne!(uid(&home, "rival", "berlin"), at_home);
    assert_ne!(uid(&home, "rival", "giga"), as_guest);
    assert_ne!(uid(&host, "acme", "giga"), as_guest, "the host's account of the same name");

    home.kill_controllers();
    home.start_controllers();
    assert_eq!([uid(&home, "acme", "berlin"), uid(&home, "acme", "giga")], [at_home, as_guest]);
}

#[test]
fn user_learns_which_limit_or_user_ended_a_job() {
    let world = World::new();
    let site = world.site(isolating("berlin", &[]));
    if !can_isolate(&site, "b1") {
        return;
    }
    let greedy = job(&world, "tail /dev/zero", "resources: {memory: 64Mi}");
    let ended = site.run(&["job", "run", &greedy, "--wait"]);
    assert_eq!(ended.code, 137, "{ended:?}");
    assert!(ended.err.contains("its limit is 64 MiB"), "{ended:?}");
    assert!(site.run(&["job", "show", "isolated"]).success().contains("memory-limit"));

    site.run(&["site", "set", "--run-as=user:nobody-knows"]).success();
    let refused = site.run(&["job", "run", &job(&world, "true", ""), "--wait"]);
    assert!(refused.err.contains("there is no Unix user `nobody-knows`"), "{refused:?}");
    assert_ne!(refused.code, 0);
}
