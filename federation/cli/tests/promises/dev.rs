//! `federation dev`, and the short commands.

use std::fs;
use std::path::Path;
use std::process::{Child, Stdio};

use federation_harness::send;
use rustix::process::Signal;

use crate::promises::harness::cluster::{FEDERATION, PATIENCE, World};
use crate::promises::harness::process::{await_that, of_job};

/// Kills the command if a test fails. Its sites end with it.
struct DevCommand(Child);

impl Drop for DevCommand {
    fn drop(&mut self) {
        // It has usually ended.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn start(world: &World) -> DevCommand {
    let log = fs::File::create(world.path("dev.log")).unwrap();
    let words = ["dev", "--peer", "--dir", &world.text("dev")];
    let mut command = world.command(Path::new(FEDERATION), &words);
    let dev = DevCommand(command.stdout(Stdio::null()).stderr(log).spawn().unwrap());
    await_that("the sites are ready", PATIENCE, || {
        fs::read_to_string(world.path("dev.log")).unwrap().contains("ready;")
    });
    dev
}

#[test]
fn dev_spills_a_job_keeps_its_state_and_restores_the_context() {
    let world = World::new();
    world
        .run(&["init", "--site=own", "--listen=127.0.0.1:9", "--dir", &world.text("own")])
        .success();
    let before = fs::read_to_string(world.config()).unwrap();

    let killed = start(&world);
    let run = ["run", "--name=first", "--gpus=8", "-f", "--", "printenv", "SPILLWAY_SITE"];
    assert_eq!(world.run(&run).success(), "dev-peer\n");
    world.run(&["dev", "--dir", &world.text("dev")]).refused(5, "conflict");
    let id = world.run(&["run", "--name=left", "--retries=0", "--", "sleep", "600"]).success();
    await_that("the job runs", PATIENCE, || !of_job(id.trim(), None).is_empty());
    drop(killed);
    await_that("the job is stopped", PATIENCE, || of_job(id.trim(), None).is_empty());

    let mut stopped = start(&world);
    assert!(world.run(&["--timeout", "1m", "ls", "--all"]).success().contains("first"));
    assert_eq!(world.run(&["logs", "first"]).success(), "dev-peer\n");
    send(stopped.0.id(), Signal::INT);
    assert!(stopped.0.wait().unwrap().success());
    assert_eq!(fs::read_to_string(world.config()).unwrap(), before);
}
