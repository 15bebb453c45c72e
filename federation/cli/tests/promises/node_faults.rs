//! Faults of a whole node, and upgrades of its driver. The GPUs are emulated.

use std::fs;

use serde_json::Value;

use crate::promises::harness::cluster::{PATIENCE, Site, SitePlan, World};
use crate::promises::harness::process::{Daemon, await_some, await_that};
use crate::promises::harness::registry::can_run_containers;
use crate::promises::harness::work::{FOR_EVER, Work};
use crate::promises::health::BURN_IN_MAX;

/// A node with two emulated GPUs and a control file of its own.
pub(crate) struct EmulatedNode<'w> {
    world: &'w World,
    name: &'static str,
    pub(crate) agent: Daemon,
}

/// Writes the control file of a node whose driver starts with this CUDA error, or without any.
pub(crate) fn set_cuda_error(world: &World, node: &str, code: Option<u32>) {
    let fault = code.map(|code| format!("[[gpu.fault]]\nkind = 'refusal'\ncode = {code}\n"));
    let gpu = format!("[[gpu]]\nmemory_kib = 128\nsms = 3\nuuid = '{node}'\n");
    let new = world.file(&format!("{gpu}{gpu}{}", fault.unwrap_or_default()));
    fs::rename(new, world.path(&format!("{node}.toml"))).unwrap();
}

impl<'w> EmulatedNode<'w> {
    pub(crate) fn enrol(site: &Site<'w>, name: &'static str) -> Self {
        let world = site.world;
        world.run_agent(&["emulator", &world.text("lib")]).success();
        set_cuda_error(world, name, None);
        fs::write(world.path(&format!("{name}.boot")), "first").unwrap();
        let flags = [
            "--burn-in-seconds=0",
            "--kernel-log=/dev/null",
            &format!("--cdi-dirs={}", world.text("cdi")),
            &format!("--reboot-command=touch {}", world.text(&format!("{name}.reboots"))),
            &format!("--boot-id-file={}", world.text(&format!("{name}.boot"))),
        ];
        let agent = site.agent_with(name, &flags).with("LD_LIBRARY_PATH", world.path("lib"));
        let mut agent = agent.with("SPILLWAY_EMULATOR", world.path(&format!("{name}.toml")));
        let token = world.file(&site.run_with_retries(&["node", "enroll", name]));
        agent.start_with(&["--token-file", &token]);
        await_state(site, name, "ready");
        Self { world, name, agent }
    }

    fn set_cuda_error(&self, code: Option<u32>) {
        set_cuda_error(self.world, self.name, code);
    }

    fn restart_agent(&mut self) {
        self.agent.stop();
        self.agent.start();
    }
}

#[track_caller]
pub(crate) fn await_state(site: &Site<'_>, name: &str, state: &str) -> Value {
    await_some(&format!("{name} is {state}"), PATIENCE, || {
        let mut nodes = site.list(&["node", "ls"]).into_iter();
        nodes.find(|it| it["node"] == name && it["state"] == state)
    })
}

/// Submits an array without retries, and returns its jobs when all have ended.
fn run_array(site: &Site<'_>, name: &str, count: u32, command: &str) -> Vec<Value> {
    let script = site.world.file(&format!("#!/bin/sh\n{command}\n"));
    let array = format!("--array={count}");
    site.run(&["job", "run", &array, "--retries=0", "--name", name, &script]).success();
    site.run(&["job", "wait", name, "--timeout=4m"]);
    let mut jobs = site.list(&["job", "ls", "--all"]);
    jobs.retain(|job| job["name"] == name);
    assert_eq!(jobs.len(), count as usize);
    jobs
}

fn await_proofs(site: &Site<'_>, earlier: &[Value]) -> Vec<Value> {
    await_some("new proofs", BURN_IN_MAX, || {
        let gpus = site.list(&["gpu", "ls"]).into_iter().filter(|gpu| gpu["fit"] == true);
        let proofs = gpus.map(|gpu| gpu["proof"].clone()).filter(|it| !earlier.contains(it));
        Some(proofs.collect::<Vec<_>>()).filter(|proofs| proofs.len() == 2)
    })
}

#[test]
fn node_without_its_fabric_manager_takes_no_jobs_and_returns_by_itself() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 0, isolates: true, ..SitePlan::small("berlin") });
    let broken = EmulatedNode::enrol(&site, "b1");
    // A GPU without a proof gets no job, so no job would reveal the fault.
    await_proofs(&site, &[]);
    let _sound = EmulatedNode::enrol(&site, "b2");
    broken.set_cuda_error(Some(802));
    for job in run_array(&site, "sweep", 100, "test $SPILLWAY_NODE = b2") {
        assert_eq!((&job["state"], &job["exit_code"]), (&"finished".into(), &0.into()), "{job}");
    }
    await_state(&site, "b1", "unsound");
    assert!(site.run(&["node", "ls"]).success().contains("the fabric manager must run"));
    broken.set_cuda_error(None);
    await_state(&site, "b1", "ready");
    assert!(broken.agent.log_text().contains("the probe has passed; the node takes jobs again"));
}

#[test]
fn failing_jobs_cause_a_probe_and_leave_their_node_in_service() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 0, isolates: true, ..SitePlan::small("berlin") });
    let mut node = EmulatedNode::enrol(&site, "b1");
    node.agent.stop();
    node.agent = node.agent.with("RUST_LOG", "gpu_agent_daemon=debug".into());
    node.agent.start();
    for job in run_array(&site, "typo", 12, "exit 1") {
        assert_eq!(job["exit_code"], 1, "{job}");
    }
    await_that("a probe", PATIENCE, || node.agent.log_text().contains("the probe has passed"));
    assert!(!node.agent.log_text().contains("the probe has failed"));
    await_state(&site, "b1", "ready");
}

#[test]
fn node_whose_configured_user_is_missing_takes_no_jobs() {
    if !can_run_containers() {
        return;
    }
    let world = World::new();
    let site = world.site(SitePlan { nodes: 0, isolates: true, ..SitePlan::small("berlin") });
    let mut agent = site.agent_with("b1", &["--declare=b200:1", "--run-as=user:nobody-knows"]);
    let token = world.file(&site.run_with_retries(&["node", "enroll", "b1"]));
    agent.start_with(&["--token-file", &token]);
    await_state(&site, "b1", "unsound");
    assert!(site.run(&["node", "ls"]).success().contains("no Unix user `nobody-knows`"));
}

/// The steps are those of the manual's page `operate/nodes.md`.
#[test]
fn driver_is_upgraded_under_a_running_job() {
    let world = World::new();
    let site =
        world.site(SitePlan { nodes: 0, extra: &["--trust=proven"], ..SitePlan::small("berlin") });
    let mut node = EmulatedNode::enrol(&site, "b1");
    let proofs = await_proofs(&site, &[]);
    let job = site.submit(Work::new("training", 1, FOR_EVER));
    site.await_running(&job, 1, PATIENCE);

    site.run(&["node", "drain", "b1", "--reason", "new driver"]).success();
    node.set_cuda_error(Some(803));
    node.restart_agent();
    await_that("the reason", PATIENCE, || {
        site.run(&["node", "show", "b1"]).out.contains("different versions")
    });
    let waiting = site.submit(Work::new("next", 1, 1));
    site.run(&["node", "drain", "b1", "--reboot"]).success();
    world.finish(&job);
    site.assert_first_attempt_succeeded(&job);

    await_that("the reboot", PATIENCE, || world.path("b1.reboots").exists());
    node.agent.kill();
    node.set_cuda_error(None);
    fs::write(world.path("b1.boot"), "second").unwrap();
    node.agent.start();
    await_proofs(&site, &proofs);
    site.assert_first_attempt_succeeded(&waiting);
    await_state(&site, "b1", "ready");
}

#[test]
fn agent_that_started_without_its_driver_returns_with_it_and_keeps_its_job() {
    let world = World::new();
    let site =
        world.site(SitePlan { nodes: 0, extra: &["--trust=proven"], ..SitePlan::small("berlin") });
    let mut node = EmulatedNode::enrol(&site, "b1");
    await_proofs(&site, &[]);
    let job = site.submit(Work::new("training", 1, FOR_EVER));
    site.await_running(&job, 1, PATIENCE);
    node.set_cuda_error(Some(803));
    node.restart_agent();
    await_that("the reason", PATIENCE, || {
        site.run(&["node", "ls"]).out.contains("different versions")
    });
    let waiting = site.submit(Work::new("next", 1, 1));
    node.set_cuda_error(None);
    site.assert_first_attempt_succeeded(&waiting);
    world.finish(&job);
    site.assert_first_attempt_succeeded(&job);
}
