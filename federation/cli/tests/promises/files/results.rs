//! Uploads and results.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::thread;
use std::time::Duration;

use rustix::process::Signal;

use super::{
    await_log, await_output, contains, fetch, folder_with, job_file, signal_site, start_store,
    submit,
};
use crate::promises::harness::cluster::{PATIENCE, Pair, SHORT_TERMS, SitePlan, World};
use crate::promises::harness::process::await_that;

const SECRET: &str = "content-that-no-controller-sees";

#[test]
fn uploaded_job_runs_at_the_peer_and_its_results_come_home() {
    let world = World::new();
    let isolates = super::can_isolate();
    let home = world.site(SitePlan { nodes: 0, ..SitePlan::small("berlin") });
    let extra = &["--lend=all=64", "--country=NL"];
    let mut host = world.site(SitePlan { extra, isolates, ..SitePlan::small("giga") });
    home.joins(&host);
    let script = "#!/bin/sh\nmkdir results; cat link >results/copy; ls -A >results/list\n\
                  echo more >>data/a; ln -s copy results/latest\n";
    let files = [
        ["run.sh", script],
        ["data/a", SECRET],
        [".gitignore", "*.log"],
        ["x.log", ""],
        [".git/HEAD", ""],
    ];
    let code = folder_with(&world, "code", &files);
    fs::set_permissions(code.join("run.sh"), Permissions::from_mode(0o4700)).unwrap();
    symlink("data/a", code.join("link")).unwrap();
    let file = job_file(&world, "train", "test ! -u run.sh && ./run.sh", "outputs: [results]");
    let run = ["job", "run", "--upload", code.to_str().unwrap(), &file];
    assert!(home.run(&run).refused(5, "conflict").err.contains("federation store serve"));

    let _home_store = start_store(&home, "berlin-store", "1Gi");
    assert!(home.run(&run).err.contains(": 4 files, "));
    await_output(&home, &["job", "why", "train"], "store");
    let _host_store = start_store(&host, "giga-store", "1Gi");
    home.run_with_retries(&["job", "wait", "train"]);
    host.agents[0].kill();
    home.run_with_retries(&["job", "cp", "train:results", &world.text("here")]);
    let list = fs::read_to_string(world.path("here/list")).unwrap();
    assert_eq!(list, ".gitignore\ndata\nlink\nresults\nrun.sh\n");
    assert_eq!(fs::read_link(world.path("here/latest")).unwrap(), Path::new("copy"));
    assert_eq!(fetch(&home, "train:results/copy"), SECRET);
    assert_eq!(home.job("train")["files"]["results"], "at-home");
    home.run(&["job", "cp", "train:other", &world.text("x")]).refused(3, "not-found");
    home.run(&["job", "cp", "train:results/none", &world.text("x")]).refused(3, "not-found");
    for site in [&home, &host] {
        assert!(!contains(Path::new(&site.controllers[0].dir), SECRET));
    }

    host.agents[0].start();
    fs::remove_dir_all(&code).unwrap();
    home.run_with_retries(&["job", "rerun", "train", "--name=again", "--wait"]);
    assert_eq!(fetch(&home, "again:results/copy"), SECRET);
    let listed = home.run(&["job", "files", "ls", "again", "-o", "name"]).success();
    assert_eq!(listed, ".\nresults/copy\nresults/latest\nresults/list\n");
    home.run(&["job", "files", "rm", "train", "again"]).success();
    assert!(home.run(&["job", "rerun", "train"]).refused(3, "not-found").err.contains("is gone"));
    assert!(home.run(&["job", "cp", "train", &world.text("x")]).err.contains("deleted"));
}

#[test]
fn job_reads_the_results_of_an_array() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "store", "1Gi");
    folder_with(&world, "src", &[["factor", "7"]]);
    let script = "mkdir out; echo $((SPILLWAY_ARRAY_INDEX * $(cat code/factor))) >out/value";
    let fields = "inputs: [{from: ./src, to: code}], outputs: out, array: {count: 3}";
    let sweep = job_file(&world, "sweep", script, fields);
    let fields = "inputs: [{job: sweep, from: out, to: all}, {job: 'sweep[2]', from: out/value}, \
                  {from: src/factor}], outputs: [sum, absent]";
    let sum = job_file(&world, "sum", "cat all/*/value value factor >sum", fields);
    let result = site.run(&["job", "run", "--wait", "--timeout=2m", &sweep, &sum]);
    assert!(result.code == 0 && result.err.contains("`absent` does not exist"), "{result:?}");
    assert_eq!(fetch(&site, "sum:sum"), "0\n7\n14\n14\n7");
    assert_eq!(fetch(&site, "sweep[1]:out/value"), "7\n");
    site.run(&["job", "cp", "sweep:out/value", &world.text("all")]).success();
    assert_eq!(fs::read_to_string(world.path("all/2/value")).unwrap(), "14\n");
    assert!(site.run(&["job", "show", "sweep"]).success().contains("3 at home"));

    let exported = world.file(&site.run(&["job", "show", "sum", "-o", "yaml"]).success());
    site.run_with_retries(&["job", "run", "--wait", &exported]);
    let wrong = job_file(&world, "wrong", "true", "inputs: [{job: sum, from: other}]");
    site.run(&["job", "run", &wrong]).refused(2, "invalid-argument");
    let missing = submit(&site, "missing", "true", "inputs: [{job: sum, from: absent}]");
    let result = site.run(&["job", "wait", &missing, "--timeout=2m"]);
    assert!(result.code == 125 && result.err.contains("have no `absent`"), "{result:?}");
}

#[test]
fn outputs_of_a_running_gang_are_joined_and_a_conflict_names_both_nodes() {
    let world = World::new();
    let pair = world.federation(1, &[]);
    let Pair { home, host } = &pair;
    let _stores = [start_store(home, "s1", "1Gi"), start_store(host, "s2", "1Gi")];
    let script = format!(
        "mkdir out; echo same >out/shared; echo $NODE_RANK >out/rank$NODE_RANK; echo up\n\
         until test -e {}; do sleep 0.1; done; echo $NODE_RANK >out/clash",
        world.text("go")
    );
    let id = submit(home, "gang", &script, "outputs: [out], replicas: {nodes: 2}");
    await_log(home, &id, "up");
    await_that("both nodes have written", PATIENCE, || {
        home.run_with_retries(&["job", "cp", "gang:out", &world.text("now")]);
        ["rank0", "rank1", "shared"].iter().all(|name| world.path("now").join(name).exists())
    });
    fs::write(world.path("go"), "").unwrap();
    let result = home.run(&["job", "wait", &id, "--timeout=2m"]);
    assert!(
        result.code == 125 && result.err.contains("different files at `out/clash`"),
        "{result:?}"
    );
    let result = home.run(&["job", "cp", "gang:out", &world.text("end")]);
    assert!(result.refused(5, "conflict").err.contains("g1") && result.err.contains("g2"));
    assert_eq!(fetch(home, "gang:out/rank1"), "1\n");
    home.run(&["job", "cp", "--node=g2", "gang:out", &world.text("end")]).success();
}

#[test]
fn files_of_a_job_restricted_to_germany_do_not_reach_a_peer_elsewhere() {
    let world = World::new();
    let home =
        world.site(SitePlan { gpus: 4, extra: &["--country=DE"], ..SitePlan::small("berlin") });
    let host = world
        .site(SitePlan { extra: &["--lend=all=64", "--country=US"], ..SitePlan::small("ohio") });
    home.joins(&host);
    let _stores = [start_store(&home, "s1", "1Gi"), start_store(&host, "s2", "1Gi")];
    folder_with(&world, "src", &[["patients", SECRET]]);
    let fields = "inputs: [{from: src}], outputs: out, placement: {dataResidency: [DE]}";
    submit(&home, "prepare", "cp -r src out", fields);
    home.run_with_retries(&["job", "wait", "prepare"]);
    let pair = Pair { home, host };
    let filler = pair.fill_home();
    let home = &pair.home;
    submit(home, "restricted", "true", fields);
    submit(home, "heir", "true", "inputs: [{job: prepare, from: out}]");
    folder_with(&world, "public", &[["text", "anyone-may-read-this"]]);
    submit(home, "free", "true", "inputs: [{from: public}]");
    home.run_with_retries(&["job", "wait", "free"]);
    assert!(contains(&world.path("s2"), "anyone-may-read-this"));
    assert_eq!(home.job("heir")["state"], "queued");
    world.finish(&filler);
    for name in ["restricted", "heir"] {
        home.run_with_retries(&["job", "wait", name]);
    }
    assert!(contains(&world.path("s1"), SECRET) && !contains(&world.path("s2"), SECRET));
}

/// Runs until the file `NAME.EPOCH` exists, and saves a checkpoint on SIGTERM.
fn waiting_script(world: &World, name: &str) -> String {
    format!(
        "cat ckpt 2>/dev/null; echo $SPILLWAY_EPOCH >out; echo up $SPILLWAY_EPOCH\n\
         trap 'echo late >ckpt; touch $SPILLWAY_CHECKPOINT_FILE; exit 1' TERM\n\
         until test -e {}.$SPILLWAY_EPOCH; do sleep 0.1; done",
        world.text(name)
    )
}

#[test]
fn after_a_cut_only_the_files_of_the_attempt_that_finished_count() {
    let world = World::new();
    let pair = world.federation(1, SHORT_TERMS);
    let Pair { home, host } = &pair;
    let _home_store = start_store(home, "s1", "1Gi");
    let host_store = start_store(host, "s2", "1Gi");
    let filler = pair.fill_home();
    let fields = "outputs: out, checkpoint: {path: ckpt}";
    let ids = ["stopped", "finished"]
        .map(|name| submit(home, name, &waiting_script(&world, name), fields));
    ids.iter().for_each(|id| await_log(home, id, "up"));
    let epochs = ids.each_ref().map(|id| home.job(id)["epoch"].as_u64().unwrap());

    signal_site(host, &host_store, Signal::STOP);
    fs::write(world.path(&format!("finished.{}", epochs[1])), "").unwrap();
    world.finish(&filler);
    for (id, epoch) in ids.iter().zip(epochs) {
        await_log(home, id, &format!("up {}", epoch + 1));
    }
    signal_site(host, &host_store, Signal::CONT);
    home.run_with_retries(&["job", "wait", "finished"]);
    assert_eq!(fetch(home, "finished:out"), format!("{}\n", epochs[1]));
    await_that("the host has no late files", PATIENCE, || {
        host.list(&["node", "ls"]).iter().all(|node| node["pending_files"] == 0)
            && host.list(&["store", "ls"])[0]["pending"] == 0
    });
    assert_eq!(home.job("stopped")["files"]["checkpoints"], serde_json::json!([]));
    fs::write(world.path(&format!("stopped.{}", epochs[0] + 1)), "").unwrap();
    home.run_with_retries(&["job", "wait", "stopped"]);
    assert_eq!(fetch(home, "stopped:out"), format!("{}\n", epochs[0] + 1));
}

#[test]
fn results_of_a_node_that_is_gone_are_reported_as_lost() {
    let world = World::new();
    let mut site = world.site(SitePlan { terms: SHORT_TERMS, ..SitePlan::small("berlin") });
    let mut store = start_store(&site, "store", "1Gi");
    let script =
        format!("echo up; until test -e {}; do sleep 0.1; done; echo 1 >out", world.text("go"));
    let id = submit(&site, "train", &script, "outputs: out");
    await_log(&site, &id, "up");
    store.kill();
    fs::write(world.path("go"), "").unwrap();
    site.await_state(&id, "finished", PATIENCE);
    site.agents[0].kill();
    let result = site.run(&["job", "wait", &id, "--timeout=2m"]);
    assert!(result.code == 125 && result.err.contains("are lost: those of b1"), "{result:?}");

    site.agents[0].start();
    store.start();
    await_output(&site, &["job", "show", &id], "at home");
    assert_eq!(fetch(&site, "train:out"), "1\n");
}

#[test]
fn leave_waits_until_the_results_of_all_guests_are_at_home() {
    let world = World::new();
    let pair = world.federation(1, SHORT_TERMS);
    let Pair { home, host } = &pair;
    let mut home_store = start_store(home, "s1", "1Gi");
    let _host_store = start_store(host, "s2", "1Gi");
    pair.fill_home();
    let script = format!(
        "echo $SPILLWAY_ARRAY_INDEX >out; until test -e {}; do sleep 0.1; done",
        world.text("go")
    );
    submit(home, "sweep", &script, "outputs: out, array: {count: 4}");
    for index in 0..4 {
        home.await_state(&format!("sweep[{index}]"), "running", PATIENCE);
    }
    home_store.kill();
    fs::write(world.path("go"), "").unwrap();
    await_output(home, &["job", "show", "sweep"], "4 in transit");
    assert!(home.run(&["job", "why", "sweep[0]"]).err.contains("are in transit"));
    let id = home.job("sweep[0]")["id"].as_str().unwrap().to_owned();
    for (site, peer) in [(home, "giga"), (host, "berlin")] {
        await_that("a forced leave would lose its files", PATIENCE, || {
            site.run(&["site", "leave", peer, "--dry-run"]).err.contains(&format!("files of {id}"))
        });
    }
    home.run(&["site", "leave", "giga"]).success();
    await_output(home, &["site", "show", "giga"], "jobs whose files are at giga: 4");
    await_output(host, &["site", "show", "berlin"], "jobs with files for berlin: 4");
    // Without files, the peering would end within this time.
    thread::sleep(Duration::from_secs(8));
    assert_eq!(host.list(&["site", "ls"]).len(), 2);
    home_store.start();
    await_that("both have left", PATIENCE, || {
        [home, host].iter().all(|site| site.list(&["site", "ls"]).len() == 1)
    });
    for index in 0..4 {
        assert_eq!(fetch(home, &format!("sweep[{index}]:out")), format!("{index}\n"));
    }
}

#[test]
fn forced_leave_ends_the_wait_for_results_at_once() {
    let world = World::new();
    let pair = world.federation(1, &[]);
    let Pair { home, host } = &pair;
    let mut home_store = start_store(home, "s1", "1Gi");
    let _host_store = start_store(host, "s2", "1Gi");
    pair.fill_home();
    let script = format!("echo 1 >out; until test -e {}; do sleep 0.1; done", world.text("go"));
    let id = submit(home, "train", &script, "outputs: out");
    home.await_state(&id, "running", PATIENCE);
    home_store.kill();
    fs::write(world.path("go"), "").unwrap();
    home.await_state(&id, "finished", PATIENCE);
    assert!(home.run(&["site", "leave", "giga", "--force"]).err.contains(&id));
    let result = home.run(&["job", "wait", &id, "--timeout=2m"]);
    assert!(result.code == 125 && result.err.contains("peering with giga ended"), "{result:?}");
}
