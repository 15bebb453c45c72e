//! Jobs survive faults of GPUs and hangs, and `job why` explains their failures.

use std::fs;

use crate::promises::harness::cluster::{PATIENCE, Site, SitePlan, World};
use crate::promises::harness::process::{await_that, of_job};
use crate::promises::health::{BURN_IN_MAX, Emulated};

fn submit(site: &Site<'_>, flags: &[&str], script: &str) -> String {
    let file = site.world.file(&format!("#!/bin/sh\n{script}\n"));
    let args = [&["job", "run", "-o", "name"], flags, &[&file]].concat();
    site.run(&args).success().trim().to_owned()
}

fn wait(site: &Site<'_>, id: &str) -> i32 {
    site.run(&["job", "wait", id, "--timeout=2m"]).code
}

/// Writes the Xid to the kernel log in the first attempt. Later attempts succeed.
fn xid_script(log: &str, xid: u32) -> String {
    let line = format!("6,1,2,-;NVRM: Xid (PCI:0000:01:00): {xid}, pid=1");
    format!("test $SPILLWAY_EPOCH = 1 || exit 0\necho '{line}' >>{log}")
}

#[test]
fn a_hardware_xid_is_retried_and_that_of_a_program_is_not() {
    let world = World::new();
    let mut node = Emulated::with(&world, "[[gpu]]\nmemory_kib = 128\nsms = 3\n");
    node.await_gpu(0, "healthy", BURN_IN_MAX);
    let log = world.text("kernel.log");
    let id = submit(&node.site, &[], &format!("{}; exit 1", xid_script(&log, 13)));
    assert_eq!(wait(&node.site, &id), 1);

    // The fault survives the agent that has seen it.
    let go = world.text("go");
    let script =
        format!("{}; until test -e {go}; do sleep 0.1; done; exit 1", xid_script(&log, 94));
    let id = submit(&node.site, &[], &script);
    await_that("it has a fault", PATIENCE, || {
        node.site.run(&["job", "why", &id]).out.contains("Xid 94")
    });
    node.agent.kill();
    fs::write(go, "").unwrap();
    await_that("it has exited", PATIENCE, || of_job(&id, None).is_empty());
    node.agent.start();
    assert_eq!(wait(&node.site, &id), 0);

    let id = submit(&node.site, &[], &format!("{}; exit 1", xid_script(&log, 79)));
    await_that("it is blamed on the GPU", PATIENCE, || node.site.job(&id)["cause"] == "gpu");
    assert_eq!(node.site.job(&id)["state"], "queued");
    let why = node.site.run(&["job", "why", &id]).err;
    assert!(why.contains("GPU 0 of b1 had a fault: Xid 79"), "{why}");
}

#[test]
fn a_spilled_gang_restarts_after_a_stall_and_its_failed_task_is_shown() {
    let world = World::new();
    let pair = world.federation(1, &[]);
    let flags = ["--nodes=2", "--gpus-per-node=4", "--grace=1s", "--progress-within=3s"];
    let script = "test $RANK = 0 && while :; do echo waiting; sleep 0.2; done\n\
                  test $SPILLWAY_EPOCH = 1 && touch $SPILLWAY_PROGRESS_FILE && kill -STOP $$\n\
                  seq 100 >&2; echo no such data >&2; exit 3";
    let id = submit(&pair.home, &flags, script);
    assert_eq!(wait(&pair.home, &id), 3);
    let first = &pair.home.job(&id)["attempts"][0];
    assert!(first["host"] == "giga" && first["cause"] == "stalled", "{first}");
    let why = pair.home.run(&["job", "why", &id]).err;
    assert!(
        why.contains("of task 1 ends with:\n    92\n") && why.contains("no such data"),
        "{why}"
    );
}

#[test]
fn a_job_that_saves_only_when_its_stall_is_stopped_runs_out_of_retries() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let script = "trap 'touch $SPILLWAY_CHECKPOINT_FILE; exit' TERM; sleep 1000 & wait";
    let id = submit(&site, &["--progress-within=1s", "--retries=1"], script);
    let job = site.await_state(&id, "lost", PATIENCE);
    assert!(job["epoch"] == 2 && job["cause"] == "stalled", "{job}");
    let id = submit(&site, &[], script);
    await_that("its silence is shown", PATIENCE, || {
        site.run(&["job", "show", &id]).out.contains("silent for")
    });
}

#[test]
fn a_new_site_preempts_for_repairs_until_its_operator_turns_that_off() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    assert_eq!(site.json(&["site", "set"])["repair_preemption"], true);
    assert_eq!(site.json(&["site", "set", "--repair-preemption=off"])["repair_preemption"], false);
    assert_eq!(site.json(&["site", "set", "--repair-preemption=on"])["repair_preemption"], true);
}
