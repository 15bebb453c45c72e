//! The site's settings for isolation and the user ids of accounts, through the command line.

use serde_json::Value;

use crate::promises::harness::cluster::{Site, SitePlan, World};

fn without_nodes(name: &'static str, extra: &'static [&'static str]) -> SitePlan {
    SitePlan { nodes: 0, isolates: true, extra, ..SitePlan::small(name) }
}

fn settings(site: &Site<'_>) -> [Value; 3] {
    let shown = site.json(&["site", "set"]);
    ["run_as", "guests", "uid_range"].map(|key| shown[key].clone())
}

fn finding(site: &Site<'_>, check: &str) -> Value {
    let findings = site.json(&["doctor"]);
    findings["items"].as_array().unwrap().iter().find(|it| it["check"] == check).unwrap().clone()
}

#[test]
fn new_sites_run_jobs_from_the_pool() {
    let world = World::new();
    let declared = world.site(without_nodes("berlin", &[]));
    assert_eq!(settings(&declared), ["pool", "any", "2100000000-2100999999"]);
    let proven = world.site(without_nodes("giga", &["--trust=proven", "--uid-range=5000-5999"]));
    assert_eq!(settings(&proven), ["pool", "isolated", "5000-5999"]);
    proven.run(&["quota", "set", "acme", "--max=1"]).success();
    assert_eq!(proven.json(&["quota", "show", "acme"])["pool_uid"], 5_000);
    assert_eq!(proven.json(&["quota", "ls", "--guests"])["items"], Value::Array(Vec::new()));
}

#[test]
fn doctor_recommends_separate_networks_and_one_command_enables_them() {
    let world = World::new();
    let site = world.site(without_nodes("berlin", &["--job-networks=shared"]));
    let advice = finding(&site, "job networks")["advice"].to_string();
    assert!(advice.contains("site set --job-networks separate"), "{advice}");
    for bad in ["http://proxy", "10.1.2.3/8", "localhost", "a,,b", "none,a", &["a"; 257].join(",")]
    {
        let refused =
            site.run(&["site", "set", "--job-networks=separate", "--jobs-may-reach", bad]);
        assert_eq!(refused.code, 2, "{bad}");
    }
    assert_eq!(site.json(&["site", "set"])["job_networks"], "shared");
    let shown =
        site.json(&["site", "set", "--job-networks=separate", "--jobs-may-reach=10.2.0.1:443"]);
    assert_eq!(shown["jobs_may_reach"][0], "10.2.0.1:443");
    assert_eq!(shown["guests_may_reach"], Value::Array(Vec::new()));
    assert_eq!(finding(&site, "job networks")["level"], "ok");
    assert!(site.run(&["audit", "ls", "-o", "json"]).success().contains("10.2.0.1:443"));
}

#[test]
fn only_an_admin_changes_the_settings_and_the_change_is_audited() {
    let world = World::new();
    let site = world.site(without_nodes("berlin", &[]));
    for bad in ["--uid-range=500-5000", "--uid-range=60000-70000", "--run-as=root", "--guests=all"]
    {
        assert_eq!(site.run(&["site", "set", bad]).code, 2, "{bad}");
    }
    site.run(&["site", "set", "--run-as=user:lab", "--guests=isolated"]).success();
    let expected = ["user:lab", "isolated", "2100000000-2100999999"];
    assert_eq!(settings(&site), expected);
    let audit = site.run(&["audit", "ls", "-o", "json"]).success();
    assert!(audit.contains("user:lab"), "{audit}");

    let token = site.run(&["user", "add", "ada", "--role=operator"]).success();
    world.run(&["login", token.trim(), "--name=ada"]).success();
    let refused = world.run(&["--context=ada", "site", "set", "--run-as=agent"]);
    assert!(refused.err.contains("error[forbidden]"), "{refused:?}");
    assert_eq!(settings(&site), expected);
}

#[test]
fn node_that_runs_jobs_as_agent_is_reported_and_lends_nothing() {
    let world = World::new();
    let site = world.site(SitePlan { extra: &["--lend=all=8"], ..SitePlan::small("giga") });
    assert_eq!(finding(&site, "isolation")["level"], "warn");
    let advice = finding(&site, "guests")["advice"].to_string();
    assert!(advice.contains("site set --guests isolated"), "{advice}");

    let changed = site.json(&["site", "set", "--guests=isolated"]);
    assert_eq!(changed["nodes_closed_to_guests"], 1);
    let isolation = &site.json(&["node", "show", "g1"])["isolation"];
    assert_eq!((&isolation["run_as"], &isolation["bars_guests"]), (&"agent".into(), &true.into()));
    let table = site.run(&["node", "show", "g1"]).success();
    assert!(table.contains("cpu, memory, processes, disk: "), "{table}");
    let detail = finding(&site, "guests")["detail"].to_string();
    assert!(detail.contains("1 of 1 nodes lend nothing"), "{detail}");
}

#[test]
fn disk_limit_is_shown_and_survives_a_rerun() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let script = world.file("#!/bin/sh\nexit 0\n");
    let refused = site.run(&["job", "run", "--disk=2GiB", &script]);
    assert!(refused.err.contains("--disk") && refused.err.contains("`2Gi`"), "{refused:?}");
    let id = site.run(&["job", "run", "--disk=2Gi", "-o", "name", &script]).success();
    let again = site.run(&["job", "rerun", id.trim(), "-o", "name"]).success();
    assert_eq!(site.job(again.trim())["spec"]["resources"]["disk"], "2Gi");
    assert!(site.run(&["job", "show", id.trim()]).success().contains("up to 2Gi on each node"));
}
