//! Jobs that start after other jobs, with names, output files and reservations as workflows use
//! them.

use std::fs;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::promises::harness::cluster::{PATIENCE, Site, SitePlan, World};
use crate::promises::harness::process::await_that;

/// A job of the graph.
struct Step {
    name: &'static str,
    site: &'static str,
    after: &'static [&'static str],
}

/// A chain that `Train` breaks, and a diamond that handles its failure.
const GRAPH: [Step; 10] = [
    Step { name: "fetch", site: "berlin", after: &[] },
    Step { name: "align_reads", site: "giga", after: &["fetch"] },
    Step { name: "QC", site: "berlin", after: &["align_reads:ok"] },
    Step { name: "Train", site: "giga", after: &["QC"] },
    Step { name: "evaluate", site: "berlin", after: &["Train"] },
    Step { name: "publish", site: "giga", after: &["evaluate"] },
    Step { name: "triage", site: "berlin", after: &["Train:failed"] },
    Step { name: "left", site: "giga", after: &["triage"] },
    Step { name: "right", site: "berlin", after: &["triage", "publish:any"] },
    Step { name: "report", site: "giga", after: &["left", "right"] },
];

fn job_file(world: &World, name: &str, spec: &Value) -> String {
    let file = json!({ "apiVersion": "spillway/v1", "kind": "Job", "metadata": { "name": name }, "spec": spec });
    world.file(&file.to_string())
}

fn submit(site: &Site<'_>, name: &str, spec: &Value) -> String {
    let file = job_file(site.world, name, spec);
    site.run(&["job", "run", &file, "-o", "name"]).success().trim().to_owned()
}

fn submit_graph(home: &Site<'_>) {
    let script = "case $SPILLWAY_JOB_NAME in fetch | Train) \
                    until [ -e $SPILLWAY_JOB_NAME.go ]; do sleep 0.1; done;; esac; \
                  echo $SPILLWAY_JOB_NAME; [ $SPILLWAY_JOB_NAME != Train ]";
    let folder = home.world.text("steps");
    fs::create_dir(&folder).unwrap();
    for step in &GRAPH {
        let run = json!({ "command": script, "workdir": folder, "stdout": "%x.out" });
        let placement = json!({ "sites": [step.site] });
        submit(
            home,
            step.name,
            &json!({ "after": step.after, "placement": placement, "run": run }),
        );
    }
}

/// The milliseconds from the last end that the step waited for to its start.
fn delay_of(home: &Site<'_>, step: &Step) -> i64 {
    let names = step.after.iter().map(|text| text.split(':').next().unwrap());
    let last_end = names.map(|name| home.job(name)["finished_ms"].as_i64().unwrap()).max();
    home.job(step.name)["started_ms"].as_i64().unwrap() - last_end.unwrap()
}

#[test]
fn a_graph_over_two_sites_survives_a_failure_a_link_cut_and_a_controller_restart() {
    let world = World::new();
    let mut pair = world.federation(1, &[]);
    submit_graph(&pair.home);
    let why = pair.home.run(&["job", "why", "right"]);
    assert!([why.out, why.err].concat().contains("(publish, condition `any`), which is queued"));

    pair.home.kill_controllers();
    pair.home.start_controllers();
    fs::write(world.path("steps/fetch.go"), "").unwrap();
    pair.home.await_state("Train", "running", PATIENCE);
    pair.host.controllers[0].daemon.send(Signal::STOP);
    fs::write(world.path("steps/Train.go"), "").unwrap();
    await_that("Train ends and its host is suspected", PATIENCE, || {
        let has_ended = fs::read(world.path("steps/Train.out")).is_ok_and(|it| !it.is_empty());
        has_ended && pair.home.job("Train")["reason"] == "giga is unreachable"
    });
    assert_eq!(pair.home.job("triage")["state"], "queued");
    assert_eq!(pair.home.job("evaluate")["state"], "queued");
    pair.host.controllers[0].daemon.send(Signal::CONT);

    pair.home.await_state("report", "finished", PATIENCE);
    for step in &GRAPH[1..] {
        let job = pair.home.job(step.name);
        let output = fs::read_to_string(world.path(&format!("steps/{}.out", step.name))).ok();
        if ["evaluate", "publish"].contains(&step.name) {
            assert_eq!(job["state"], "cancelled", "{job}");
            assert_eq!(job["cause"], "dependency", "{job}");
            assert_eq!(output, None);
            continue;
        }
        assert_eq!(job["host"], step.site, "{job}");
        assert_eq!(output, Some(format!("{}\n", step.name)));
        let delay = delay_of(&pair.home, step);
        eprintln!("{} started {delay} ms after its conditions held", step.name);
        assert!(delay >= 0, "{job}");
    }
    let waited = pair.home.run(&["job", "wait", "evaluate"]);
    assert_eq!(waited.code, 125);
    assert!(waited.err.contains("its condition `ok` cannot be met"), "{waited:?}");
}

#[test]
fn dependencies_and_reservations_are_checked_at_submission() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let run = json!({ "command": "true" });
    let unknown = job_file(&world, "second", &json!({ "after": "first", "run": run }));
    let refused = site.run(&["job", "run", &unknown]);
    refused.refused(3, "not-found");
    assert!(refused.err.contains("spec.after: there is no job `first`"), "{refused:?}");

    site.run(&["quota", "set", "acme", "--max", "2"]).success();
    let reserved = json!({ "account": "acme", "reservation": "demo", "run": run });
    site.run(&["job", "run", &job_file(&world, "first", &reserved)]).refused(3, "not-found");
    let create = "reservation add demo --account acme --gpus 2 --start 1h --duration 1h";
    site.run(&create.split(' ').collect::<Vec<_>>()).success();
    let first = submit(&site, "first", &reserved);
    assert_eq!(site.job(&first)["reason"], "waits for reservation demo");

    let repeatable = ["job", "run", &unknown, "--request-id", "once", "-o", "name"];
    let second = site.run(&repeatable).success();
    // The name is ambiguous from here on.
    submit(&site, "first", &reserved);
    assert_eq!(site.run(&repeatable).success(), second);
    site.run(&["job", "run", &unknown]).refused(5, "conflict");

    site.run(&["reservation", "delete", "demo"]).success();
    assert_eq!(site.job(&first)["cause"], "reservation");
    assert_eq!(site.job(second.trim())["cause"], "dependency");

    files_of_one_command_depend_on_each_other(&site);
}

/// Older jobs are also named `first`, and have failed.
fn files_of_one_command_depend_on_each_other(site: &Site<'_>) {
    let run = json!({ "command": "true" });
    let first = job_file(site.world, "first", &json!({ "run": run }));
    let second = job_file(site.world, "second", &json!({ "after": "first", "run": run }));
    let reversed = site.run(&["job", "run", &second, &first]);
    assert!(
        reversed.refused(2, "invalid-argument").err.contains("submitted later"),
        "{reversed:?}"
    );
    site.run(&["job", "run", &first, &second, "--wait"]).success();
}
