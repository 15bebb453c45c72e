//! The stores that controllers run.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::Signal;

use super::copies::await_copies;
use super::{await_store, fetch, folder_with, job_file, start_store, submit, write_random};
use crate::promises::harness::cluster::{
    CommandResult, Controller, FEDERATION, PATIENCE, SHORT_TERMS, Site, SitePlan, World,
    free_address,
};
use crate::promises::harness::disk::Disk;
use crate::promises::harness::process::{Daemon, await_some, await_that, descendants, send};

fn plan(name: &'static str) -> SitePlan {
    SitePlan { has_store: true, ..SitePlan::small(name) }
}

fn store_process(controller: &Daemon) -> u32 {
    await_some("the store runs", PATIENCE, || descendants(controller.pid()).first().copied())
}

/// Runs a job that copies an upload to its output, and returns that output.
#[track_caller]
fn round_trip(site: &Site<'_>, name: &str) -> String {
    folder_with(site.world, "src", &[["a", name]]);
    submit(site, name, "cp src/a out", "inputs: [{from: src}], outputs: out");
    site.run_with_retries(&["job", "wait", name]);
    fetch(site, &format!("{name}:out"))
}

fn serve(world: &World, name: &str) -> Daemon {
    let mut controller = world.controller(name, &world.text(name));
    controller.start();
    controller
}

#[test]
fn new_sites_take_uploads_and_exchange_files_without_a_further_command() {
    let world = World::new();
    let home = world.site(SitePlan { controllers: 2, ..plan("berlin") });
    let host = world.site(SitePlan { extra: &["--lend=all=64"], ..plan("giga") });
    assert_eq!(round_trip(&home, "here"), "here");
    home.joins(&host);
    home.run(&["node", "drain", "b1"]).success();
    assert_eq!(round_trip(&home, "there"), "there");
    assert_eq!(home.job("there")["attempts"][0]["host"], "giga");
    await_store(&home, "built-in-c2");
    let [first, second] = home.list(&["store", "ls"]).try_into().unwrap();
    assert!(first["name"] == "built-in" && first["controller"] == "c1", "{first}");
    assert_eq!(second["controller"], "c2");
}

#[test]
fn init_records_the_port_that_it_prints_and_refuses_one_that_cannot_work() {
    let world = World::new();
    let listen = free_address();
    let init = |name: &str, flags: &[&str]| {
        let args = ["init", "--site", name, "--listen", &listen, "--dir", &world.text(name)];
        world.run(&[&args, flags].concat())
    };
    let config = |name: &str| fs::read_to_string(world.path(name).join("controller.toml")).unwrap();
    let said = init("default", &[]).err;
    let port = said.split("store is at 127.0.0.1:").nth(1).unwrap().split(' ').next().unwrap();
    assert!(config("default").contains(&format!("store_listen = \":{port}\"")));
    let said = init("named", &["--store-listen=0.0.0.0:9", "--store-advertise=s.example:99"]).err;
    assert!(said.contains("store is at s.example:99"), "{said}");
    init("none", &["--no-store"]).success();
    assert!(!config("none").contains("store"));
    for flag in ["--store-listen=:0", "--store-advertise=s", &format!("--store-listen={listen}")] {
        assert_eq!(init("bad", &[flag]).code, 2, "{flag}");
        assert!(!world.path("bad").exists());
    }
}

#[test]
fn the_store_restarts_under_an_upload_and_ends_with_its_controller() {
    let world = World::new();
    let mut site = world.site(plan("berlin"));
    await_store(&site, "built-in");
    write_random(&world.path("src/data"), 64);
    let store = store_process(&site.controllers[0].daemon);
    let file =
        job_file(&world, "size", "wc -c <src/data >out", "inputs: [{from: src}], outputs: out");
    let mut command = world.command(Path::new(FEDERATION), &["job", "run", "--wait", &file]);
    let upload = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let blocks = Path::new(&site.controllers[0].dir).join("store/blocks");
    await_that("a block has arrived", PATIENCE, || fs::read_dir(&blocks).unwrap().count() > 0);
    send(store, Signal::KILL);
    CommandResult::from(upload.wait_with_output().unwrap()).success();
    assert_eq!(fetch(&site, "size:out"), format!("{}\n", 64 << 20));

    let store = store_process(&site.controllers[0].daemon);
    site.kill_controllers();
    await_that("the store ends", PATIENCE, || fs::read_link(format!("/proc/{store}/exe")).is_err());
    site.start_controllers();
    assert_eq!(round_trip(&site, "again"), "again");
}

#[test]
fn commands_name_a_store_that_does_not_answer_and_fail_at_their_timeout() {
    let world = World::new();
    let site = world.site(plan("berlin"));
    round_trip(&site, "done");
    let address = site.list(&["store", "ls"])[0]["address"].as_str().unwrap().to_owned();
    let store = store_process(&site.controllers[0].daemon);
    send(store, Signal::STOP);
    let upload = job_file(&world, "upload", "true", "inputs: [{from: src}]");
    let outputs = job_file(&world, "outputs", "touch out", "outputs: out");
    let commands: [&[&str]; 4] = [
        &["run", &upload],
        &["cp", "done", &world.text("copy")],
        &["files", "ls", "done"],
        &["run", "--wait", &outputs],
    ];
    let named = &format!("waiting for the store built-in at {address}");
    let site = &site;
    std::thread::scope(|scope| {
        for args in commands {
            scope.spawn(move || {
                let result = site.run(&[&["job"], args, &["--timeout=20s"]].concat());
                assert!(
                    [7, 124].contains(&result.code) && result.err.contains(named),
                    "{result:?}"
                );
            });
        }
    });
    assert!(site.run(&["doctor"]).out.contains(&format!("built-in at {address} is down")));
    send(store, Signal::CONT);
    site.run_with_retries(&["job", "wait", "outputs"]);
}

#[test]
fn uploads_leave_a_reserve_of_the_disk_to_the_controller() {
    let world = World::new();
    let Some(_disk) = Disk::mount(world.path("berlin-controller-1"), "400m") else { return };
    let site = world.site(plan("berlin"));
    site.run(&["node", "drain", "b1"]).success();
    let file = job_file(&world, "large", "true", "inputs: [{from: large}]");
    let refusal = (0..20).find_map(|_| {
        write_random(&world.path("large/data"), 20);
        Some(site.run(&["job", "run", &file])).filter(|result| result.code != 0)
    });
    let refusal = refusal.unwrap();
    assert!(refusal.refused(1, "disk-full").err.contains("128.0 MiB free for its controller"));
    let disk = rustix::fs::statvfs(&site.controllers[0].dir).unwrap();
    assert!(disk.f_bavail * disk.f_frsize >= 127 << 20);
    site.run(&["node", "drain", "--undo", "b1"]).success();
    assert_eq!(round_trip(&site, "small"), "small");
}

#[test]
fn the_store_gives_way_to_a_separate_one_and_stays_off_after_its_removal() {
    let world = World::new();
    let mut site = world.site(plan("berlin"));
    round_trip(&site, "early");
    site.run(&["store", "enroll", "--name=idle", "--dir", &world.text("idle")]).success();
    assert_eq!(round_trip(&site, "meanwhile"), "meanwhile");
    site.run_with_retries(&["store", "rm", "idle"]);
    let mut separate = start_store(&site, "separate", "1Gi");
    let before = site.list(&["store", "ls"])[0].clone();
    assert_eq!(round_trip(&site, "later"), "later");
    await_copies(&site);
    let after = site.list(&["store", "ls"])[0].clone();
    assert!(after["state"] == "standby" && after["used_bytes"] != before["used_bytes"], "{after}");
    separate.kill();
    assert_eq!(fetch(&site, "later:out"), "later");
    assert_eq!(round_trip(&site, "alone"), "alone");
    separate.start();

    site.run_with_retries(&["store", "rm", "built-in"]);
    let marker = Path::new(&site.controllers[0].dir).join("store-removed");
    await_that("the removal is recorded", PATIENCE, || marker.exists());
    site.kill_controllers();
    site.start_controllers();
    assert_eq!(fetch(&site, "early:out"), "early");
    assert_eq!(site.list(&["store", "ls"]).len(), 1);
    assert_eq!(descendants(site.controllers[0].daemon.pid()), [0; 0]);
}

#[test]
fn restore_adopts_the_store_or_lists_the_lost_files() {
    let world = World::new();
    let mut site = world.site(SitePlan { terms: SHORT_TERMS, ..plan("berlin") });
    round_trip(&site, "early");
    let copy = ["-a", &site.controllers[0].dir, &world.text("outdated")];
    assert!(Command::new("cp").args(copy).status().unwrap().success());
    round_trip(&site, "train");
    site.run(&["backup", &world.text("backup")]).success();
    // An agent that has obeyed one restored site would make the next one recover from a rollback.
    site.agents[0].kill();
    site.kill_controllers();
    let Controller { address, dir: old, .. } = site.controllers.remove(0);
    let from_outdated = |name: &str| {
        let args = ["restore", &world.text("backup"), "--dir", &world.text(name), "--no-context"];
        world
            .run(
                &[&args[..], &["--authority", &world.text("outdated"), "--listen", &address]]
                    .concat(),
            )
            .err
    };
    let said = from_outdated("newest");
    assert!(
        said.contains(&format!("adopted from {old}/store")) && !said.contains("lost with"),
        "{said}"
    );
    fs::rename(Path::new(&old).join("store"), world.path("moved")).unwrap();
    let said = from_outdated("partial");
    assert!(said.contains("results of train (") && !said.contains("results of early"), "{said}");
    let restore = |name: &str, flags: &[&str]| {
        let args = ["restore", &world.text("backup"), "--dir", &world.text(name)];
        world.run(&[&args[..], &["--authority", &old, "--listen", &address], flags].concat())
    };
    restore("wrong", &["--store-dir", &world.text("src")]).refused(2, "invalid-argument");

    let said = restore("without", &[]).err;
    assert!(
        said.contains("results of train (") && said.contains("uploads of the account"),
        "{said}"
    );
    let mut controller = serve(&world, "without");
    await_that("the results are lost", PATIENCE, || {
        site.run(&["job", "cp", "train", &world.text("x")]).err.contains("are lost")
    });
    await_that("a new store is up", PATIENCE, || {
        site.list(&["store", "ls"])
            .iter()
            .any(|it| it["controller"] == "c1000" && it["state"] == "up")
    });
    controller.stop();

    let said = restore("with", &["--store-dir", &world.text("moved")]).err;
    assert!(said.contains("the store built-in is adopted"), "{said}");
    fs::remove_dir_all(world.path("moved")).unwrap();
    let _controller = serve(&world, "with");
    await_store(&site, "built-in");
    assert_eq!(fetch(&site, "train:out"), "train");
}

#[test]
fn replace_adopts_the_store_and_remove_needs_force_while_it_holds_files() {
    let world = World::new();
    let mut site = world.site(SitePlan { controllers: 3, ..plan("berlin") });
    for name in ["built-in-c2", "built-in-c3"] {
        await_store(&site, name);
        site.run_with_retries(&["store", "rm", name]);
    }
    round_trip(&site, "train");
    site.run(&["controller", "remove", "c1"]).refused(5, "conflict");
    site.controllers[0].daemon.kill();
    let replace =
        ["controller", "replace", "c1", "--listen", &free_address(), "--dir", &world.text("c4")];
    let said =
        await_some("c1 is dead", PATIENCE, || Some(site.run(&replace)).filter(|it| it.code == 0));
    assert!(said.err.contains("the store built-in is adopted"), "{said:?}");
    let controller = serve(&world, "c4");
    await_that("the store is taken over", PATIENCE, || {
        site.list(&["store", "ls"]).iter().any(|it| it["controller"] == "c4" && it["state"] == "up")
    });
    assert_eq!(fetch(&site, "train:out"), "train");
    await_that("c1 is replaced", PATIENCE, || site.list(&["controller", "ls"]).len() == 3);

    site.run(&["controller", "remove", "c4"]).refused(5, "conflict");
    let said = site.run(&["controller", "remove", "c4", "--force", "--timeout=2m"]);
    assert!(said.code == 0 && said.err.contains("results of train ("), "{said:?}");
    assert_eq!(site.list(&["store", "ls"]).len(), 0);
    await_that("its store ends", PATIENCE, || descendants(controller.pid()).is_empty());
}
