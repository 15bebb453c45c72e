//! The routes return what the commands print.

use serde_json::{Value, json};

use super::WebDaemon;
use crate::promises::files::{job_file, start_store};
use crate::promises::harness::cluster::{PATIENCE, SitePlan, World};
use crate::promises::harness::process::await_that;
use crate::promises::harness::work::{FOR_EVER, Work};

const ROUTES: &str = "
/jobs | job ls
/jobs?all=true&limit=2 | job ls --all --limit 2
/jobs?state=running,queued&submitter=admin | job ls --state running,queued --submitter admin
/jobs?all=true&label=run=42 | job ls --all --label run=42
/jobs?archived=true | job ls --archived
/jobs/guest | job show guest
/jobs/sweep?env=true | job show sweep --env
/jobs/sweep[1] | job show sweep[1]
/jobs/sweep[0]/files | job files ls sweep[0]
/jobs/guest/why | job why guest
/jobs/sweep/usage | job usage sweep
/usage?month=2020-01 | usage report --month 2020-01
/prices | usage price ls
/credits | usage credit ls
/stores | store ls
/nodes | node ls
/nodes/b1 | node show b1
/gpus | gpu ls
/gpus?unfit=true&node=b1 | gpu ls --unfit --node b1
/sites | site ls
/capacity | capacity
/grants | grant ls
/loans | loan ls
/quotas | quota ls
/secrets | secret ls
/tokens | token ls
/users | user ls
/lend-rules | site lend ls
/reservations | reservation ls
/whoami | user whoami";

fn without_ages(mut value: Value) -> Value {
    if let Some(object) = value.as_object_mut() {
        object.retain(|key, _| {
            !["revision", "heard_ms", "remote_age_ms", "silent_ms"].contains(&key.as_str())
        });
        object.values_mut().for_each(|inner| *inner = without_ages(inner.take()));
    }
    value.as_array_mut().into_iter().flatten().for_each(|it| *it = without_ages(it.take()));
    value
}

#[test]
fn each_route_has_the_document_of_its_command() {
    let world = World::new();
    let pair = world.federation(1, &[]);
    let site = &pair.home;
    let _store = start_store(site, "s1", "1Gi");
    let sweep = job_file(&world, "sweep", "echo x > out", "outputs: [out]");
    site.run(&["job", "run", "--wait", "--array=2", "--label=run=42", &sweep]).success();
    site.run(&["quota", "set", "acme", "--max=3"]).success();
    pair.fill_home();
    pair.spill(&[Work::new("guest", 2, FOR_EVER)]);
    let web = WebDaemon::start(&world, "berlin", &[]);
    let owner = web.owner();
    for line in ROUTES.trim().lines() {
        let (path, command) = line.split_once(" | ").unwrap();
        let command: Vec<&str> = command.split(' ').collect();
        // The state may change between the two reads.
        await_that(line, PATIENCE, || {
            let answer = owner.get(path);
            let printed = site.json(&command);
            assert_eq!(answer["revision"].is_null(), printed["revision"].is_null(), "{line}");
            let is_equal = without_ages(answer.clone()) == without_ages(printed.clone());
            if !is_equal {
                eprintln!("{answer}\n{printed}");
            }
            is_equal
        });
    }
    let stored = include_str!("../../../../../specs/schemas/openapi.json");
    assert_eq!(web.caller("").get("/openapi.json"), serde_json::from_str::<Value>(stored).unwrap());
}

#[test]
fn pages_cover_a_listing_and_actions_return_their_object() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 2, gpus: 3, ..SitePlan::small("berlin") });
    let web = WebDaemon::start(&world, "berlin", &[]);
    let owner = web.owner();
    let drained = owner.post("/nodes/b1/drain?reason=new+fans").json(200);
    assert!(drained["drained"].as_str().unwrap().contains("new fans"), "{drained}");
    assert_eq!(
        owner.send("/nodes/b2/drain", &["-d", r#"{"deadline": "2h"}"#]).json(200)["draining"],
        true
    );
    let waiting = job_file(&world, "sweep", "true", "array: {count: 5}");
    owner.submit(&waiting);
    for (route, count) in [("/gpus", 6), ("/nodes", 2), ("/jobs", 5)] {
        for limit in [1, 2, 6] {
            let mut page = owner.get(&format!("{route}?limit={limit}"));
            let mut names = Vec::new();
            loop {
                let items = page["items"].as_array().unwrap();
                assert!((1..=limit).contains(&items.len()), "{page}");
                names.extend(
                    items.iter().map(|it| json!([it["id"], it["node"], it["index"]]).to_string()),
                );
                let Some(cursor) = page["cursor"].as_str() else { break };
                page = owner.get(&format!("{route}?limit={limit}&cursor={cursor}"));
            }
            assert_eq!(names.len(), count, "{names:?}");
            names.sort();
            names.dedup();
            assert_eq!(names.len(), count, "{names:?}");
        }
    }
    owner.post("/jobs/sweep/restart?epoch=1").refused(409, "conflict", "is queued");
    let cancelled = owner.post("/jobs/sweep/cancel").json(200);
    assert_eq!(cancelled["items"][4]["state"], "cancelled");
    assert_eq!(owner.post("/nodes/b1/resume").json(200)["draining"], false);
    assert_eq!(owner.post("/gpus/b1/2/quarantine?why=hot").json(200)["fit"], false);
    assert_eq!(site.list(&["gpu", "ls", "--node=b1"])[2]["fit"], false);
    assert_eq!(owner.post("/gpus/b1/2/release").json(200)["withheld"], Value::Null);
}

#[test]
fn bad_requests_get_their_status_and_leave_no_job() {
    let world = World::new();
    let mut site = world.site(SitePlan::small("berlin"));
    let web = WebDaemon::start(&world, "berlin", &["--timeout=5s"]);
    let owner = web.owner();
    web.caller("other").send("/jobs", &[]).refused(401, "token-invalid", "token");
    for (path, part) in [
        ("/jobs?lable=a=b", "unknown parameter `lable`"),
        ("/jobs?all=perhaps", "`all`"),
        ("/jobs?limit=-1", "`limit`"),
        ("/jobs?limit=1&limit=2", "more than once"),
        ("/jobs?state=walking", "walking"),
        ("/jobs?label=x", "`label`"),
        ("/nodes?cursor=jobs-00", "`cursor`"),
        ("/usage?month=2026-13", "YYYY-MM"),
        ("/usage/report.csv?by=colour", "`by`"),
        ("/nodes/%ff", "UTF-8"),
        ("/jobs/x/logs?offset=1&tail=1", "`offset`"),
        ("/jobs/x/files/a/%2e%2e/b", "`path`"),
    ] {
        owner.send(path, &["--path-as-is"]).refused(400, "invalid-argument", part);
    }
    for path in
        ["/jobs/none", "/jobs/none/logs?follow=true", "/jobs/none/files/a", "/nodes/none", "/none"]
    {
        owner.send(path, &[]).refused(404, "not-found", "");
    }
    owner.post("/whoami").refused(405, "invalid-argument", "method");

    let misspelt =
        world.file("apiVersion: spillway/v1\nkind: Job\nmetadata: {name: a}\nspec:\n  rnu: {}\n");
    let error = owner.send("/jobs", &["--data-binary", &format!("@{misspelt}")]).refused(
        400,
        "invalid-argument",
        "rnu",
    );
    assert_eq!((&error["line"], &error["column"]), (&json!(5), &json!(3)));
    let long = world.file(&"#".repeat(20 << 20));
    owner.send("/jobs", &["--data-binary", &format!("@{long}")]).refused(
        413,
        "invalid-argument",
        "more than",
    );
    let large = format!("@{}", world.job_file(Work::new("large", 8, 1)));
    for path in ["/jobs", "/jobs?dry_run=true"] {
        owner.send(path, &["--data-binary", &large]).refused(422, "unplaceable", "");
    }
    let small = format!("@{}", world.job_file(Work::new("small", 1, 1)));
    let checked = owner.send("/jobs?dry_run=true", &["--data-binary", &small]).json(200);
    assert_eq!(checked["status"]["sites"][0]["site"], "berlin", "{checked}");
    assert_eq!(site.list(&["job", "ls", "--all"]).len(), 0);

    let keyed = ["-H", "Idempotency-Key: one", "--data-binary"];
    let first = owner.send("/jobs", &[&keyed[..], &[&small]].concat()).json(201);
    let second = owner.send("/jobs", &[&keyed[..], &[&small]].concat()).json(201);
    assert_eq!((&first["jobs"], &second["repeated"]), (&second["jobs"], &json!(true)));
    let other = format!("@{}", world.job_file(Work::new("other", 1, 1)));
    owner.send("/jobs", &[&keyed[..], &[&other]].concat()).refused(409, "conflict", "");

    site.kill_controllers();
    assert_eq!(owner.send("/jobs", &[]).status, 503);
    site.start_controllers();
    await_that("the site answers", PATIENCE, || owner.send("/jobs", &[]).status == 200);
}
