//! The output of tasks outlives its nodes and the machines of its home.

use std::fs;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use super::{await_output, contains, fetch, start_store, submit};
use crate::promises::harness::cluster::{
    Controller, PATIENCE, SHORT_TERMS, Site, SitePlan, World, free_address,
};
use crate::promises::harness::process::{await_that, descendants, send_all};
use crate::promises::harness::user::User;

const ONCE: &str = "retry: {max: 0}";

/// What a script prints.
pub(crate) fn printed_by(script: &str) -> String {
    String::from_utf8(Command::new("sh").args(["-c", script]).output().unwrap().stdout).unwrap()
}

/// Removes the site's only node once it has delivered the output of its ended jobs.
pub(crate) fn remove_node(site: &mut Site<'_>, node: &str) {
    await_that("the node is removed", PATIENCE * 3, || site.run(&["node", "rm", node]).code == 0);
    site.agents[0].kill();
}

/// Ends the agents and their jobs, as a power failure does.
fn crash_nodes(site: &mut Site<'_>) {
    for agent in &mut site.agents {
        let processes = descendants(agent.pid());
        agent.kill();
        send_all(&processes, Signal::KILL);
    }
}

fn has_tail(controller: &Controller, text: &str) -> bool {
    contains(&Path::new(&controller.dir).join("outputs"), text)
}

fn await_tail(controller: &Controller, text: &str) {
    await_that(&format!("{} has {text:?}", controller.dir), PATIENCE, || {
        has_tail(controller, text)
    });
}

fn used_bytes(site: &Site<'_>) -> u64 {
    site.list(&["store", "ls"]).iter().map(|store| store["used_bytes"].as_u64().unwrap()).sum()
}

#[test]
fn a_long_log_of_a_guest_is_whole_after_its_node_is_removed() {
    let world = World::new();
    let home = world.site(SitePlan { nodes: 0, ..SitePlan::small("berlin") });
    let mut host = world.site(SitePlan { extra: &["--lend=all=64"], ..SitePlan::small("giga") });
    home.joins(&host);
    let mut stores = [start_store(&home, "s1", "1Gi"), start_store(&host, "s2", "32Mi")];
    let script = "seq -f %01023g 204800";
    let id = submit(&home, "train", script, ONCE);
    home.await_state(&id, "finished", PATIENCE);
    remove_node(&mut host, "g1");
    await_that("the host keeps nothing", PATIENCE, || used_bytes(&host) == 0);

    let expected = printed_by(script);
    assert_eq!(expected.len(), 200 << 20);
    assert!(home.run(&["job", "logs", &id]).success() == expected);
    assert!(home.run(&["job", "logs", &id, "--tail=3072"]).success() == expected[197 << 20..]);
    stores[0].kill();
    assert!(home.run(&["job", "logs", &id, "--tail=1"]).success().ends_with("0204800\n"));
    assert!(home.run(&["job", "logs", &id]).err.contains("cannot read the output from a store"));
}

#[test]
fn the_output_of_a_running_gang_outlives_its_nodes_after_a_restart_of_their_agents() {
    let world = World::new();
    let mut site = world.site(SitePlan { nodes: 2, ..SitePlan::small("berlin") });
    let _store = start_store(&site, "s1", "1Gi");
    let gate = world.text("gate");
    let script = format!(
        "seq 300000; until test -e {gate}; do sleep 0.1; done; seq 300001 600000\n\
         while echo alive-$RANK $(cat {gate}) >&2; do sleep 1; done"
    );
    let id = submit(&site, "train", &script, "replicas: {nodes: 2}, resources: {gpus: {count: 2}}");
    await_that("a store has a segment", PATIENCE, || used_bytes(&site) > 0);
    for agent in &mut site.agents {
        agent.kill();
        agent.start();
    }
    fs::write(&gate, "").unwrap();
    let expected = printed_by("seq 600000");
    await_that("the store has most", PATIENCE, || used_bytes(&site) > 3 << 20);
    await_tail(&site.controllers[0], "alive-0");
    await_tail(&site.controllers[0], "alive-1");
    fs::write(&gate, "later").unwrap();
    await_tail(&site.controllers[0], "alive-0 later");
    await_tail(&site.controllers[0], "alive-1 later");
    crash_nodes(&mut site);
    for rank in 0..2 {
        let read = site.run(&["job", "logs", &id, "--epoch=1", &format!("--task={rank}")]);
        assert!(read.err.contains(&format!("alive-{rank} later\n")), "{}", read.err);
        assert!(read.err.contains("the end of stdout may be missing"), "{}", read.err);
        assert!(read.out == expected);
    }
    assert_eq!(site.run(&["job", "logs", &id, "--epoch=1", "--tail=1"]).out, "600000\n");
}

#[test]
fn without_a_store_the_tail_of_a_guest_outlives_its_node() {
    let world = World::new();
    let plan = SitePlan { terms: SHORT_TERMS, ..SitePlan::small("berlin") };
    let home = world.site(SitePlan { nodes: 0, ..plan });
    let mut host = world.site(SitePlan { name: "giga", extra: &["--lend=all=64"], ..plan });
    home.joins(&host);
    let id = submit(&home, "train", "seq 300000; sleep 1000", ONCE);
    await_tail(&home.controllers[0], "300000\n");
    crash_nodes(&mut host);
    home.await_state(&id, "lost", PATIENCE);
    let all = printed_by("seq 300000");
    let lost = all.len() - (1 << 20);
    let read = home.run(&["job", "logs", &id, "--follow"]);
    assert!(read.err.contains(&format!("{lost} bytes of stdout are lost")), "{}", read.err);
    assert!(read.out == all[lost..]);
}

#[test]
fn a_new_controller_copies_the_tails_of_ended_and_dead_attempts() {
    let world = World::new();
    let mut site = world.site(SitePlan { controllers: 3, ..SitePlan::small("berlin") });
    submit(&site, "short", "echo has-ended", ONCE);
    submit(&site, "long", "echo still-runs; sleep 1000", ONCE);
    for text in ["has-ended", "still-runs"] {
        await_tail(&site.controllers[1], text);
    }
    crash_nodes(&mut site);
    let rows = site.list(&["controller", "ls"]);
    let dead = rows.iter().find(|it| it["address"] == site.controllers[2].address.as_str());
    let dead = dead.unwrap()["id"].as_str().unwrap();
    site.controllers[2].daemon.kill();
    let address = free_address();
    let dir = world.text("new");
    await_that("it is replaced", PATIENCE, || {
        site.run(&["controller", "replace", dead, "--listen", &address, "--dir", &dir]).code == 0
    });
    let mut new = Controller { daemon: world.controller("new", &dir), address, dir };
    new.daemon.start();
    for text in ["has-ended", "still-runs"] {
        await_tail(&new, text);
    }
    for old in &site.controllers[..2] {
        fs::rename(format!("{}/outputs", old.dir), format!("{}-outputs", old.dir)).unwrap();
    }
    await_output(&site, &["job", "logs", "short"], "has-ended");
    await_output(&site, &["job", "logs", "long"], "still-runs");
}

#[test]
fn a_long_log_outlives_its_node_and_either_store() {
    let world = World::new();
    let mut site = world.site(SitePlan::small("berlin"));
    let mut stores = [start_store(&site, "s1", "1Gi"), start_store(&site, "s2", "1Gi")];
    let id = submit(&site, "train", "seq 500000", ONCE);
    site.await_state(&id, "finished", PATIENCE);
    let sent = world.path("b1").join("attempts/lease-1/sent");
    await_that("both copies exist", PATIENCE, || sent.exists());
    remove_node(&mut site, "b1");
    for store in &mut stores {
        store.kill();
        await_output(&site, &["job", "logs", &id], "1\n2\n3\n");
        assert!(site.run(&["job", "logs", &id]).success() == printed_by("seq 500000"));
        store.start();
    }
}

#[test]
fn a_full_store_keeps_the_beginning_of_a_log_and_evicts_it_for_results() {
    let world = World::new();
    let mut site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "s1", "4Mi");
    let id = submit(&site, "noisy", "seq 2000000", ONCE);
    site.await_state(&id, "finished", PATIENCE);
    await_that("the log fills the store", PATIENCE, || used_bytes(&site) > 3 << 20);
    await_tail(&site.controllers[0], "2000000\n");
    site.agents[0].stop();
    fs::remove_dir_all(world.path("b1").join("attempts")).unwrap();
    site.agents[0].start();
    let read = site.run(&["job", "logs", &id]);
    assert!(read.err.contains("bytes of stdout are lost"), "{}", read.err);
    assert!(read.out.starts_with("1\n2\n") && read.out.ends_with("\n2000000\n"));

    let id = submit(&site, "train", "seq 500000 >model", "outputs: model");
    site.await_state(&id, "finished", PATIENCE);
    assert!(fetch(&site, "train:model") == printed_by("seq 500000"));
}

#[test]
fn deleting_the_files_or_the_account_deletes_the_output_at_home() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "s1", "1Gi");
    let ada = User::add(&site, "ada", &["--role=submitter", "--account=acme"]);
    for line in ["job files rm JOB", "account rm acme --purge --yes"] {
        let id = ada.run_line("job run -o name -- seq 300000").success();
        site.await_state(id.trim(), "finished", PATIENCE);
        await_tail(&site.controllers[0], "300000\n");
        await_that("the store has the log", PATIENCE, || used_bytes(&site) > 0);
        let line = line.replace("JOB", id.trim());
        await_that(&line, PATIENCE, || User::admin(&site).run_line(&line).code == 0);
        await_that("the output is gone", PATIENCE, || {
            used_bytes(&site) == 0 && !has_tail(&site.controllers[0], "300000\n")
        });
        assert_eq!(ada.run(&["job", "logs", id.trim()]).out, "");
    }
}

#[test]
fn a_home_that_the_data_residency_forbids_keeps_no_output() {
    let world = World::new();
    let home = world.site(SitePlan { extra: &["--country=DE"], ..SitePlan::small("berlin") });
    let extra = &["--lend=all=64", "--country=NL"];
    let mut host = world.site(SitePlan { extra, ..SitePlan::small("giga") });
    home.joins(&host);
    let _stores = [start_store(&home, "s1", "1Gi"), start_store(&host, "s2", "1Gi")];
    let id = submit(&home, "train", "seq 300000", "placement: {dataResidency: [NL]}");
    home.await_state(&id, "finished", PATIENCE);
    remove_node(&mut host, "g1");
    assert!(used_bytes(&home) == 0 && !has_tail(&home.controllers[0], "300000\n"));
    assert!(home.run(&["job", "logs", &id]).err.contains("data residency forbids"));
}
