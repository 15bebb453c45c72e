//! A restored checkpoint equals the saved one, and `job rerun --resume` starts from it.

use std::fs;

use rustix::process::Signal;

use super::{await_log, await_output, fetch, start_store, submit};
use crate::promises::harness::cluster::{PATIENCE, Pair, Site, SitePlan, World};
use crate::promises::harness::process::{await_that, descendants, send_all};

const SHARDED: &str = "checkpoint: {path: ckpt, sharded: true}, replicas: {nodes: 2}";
/// Prints every entry with its time.
const LIST: &str = "find ckpt -printf '%p %T@\\n' | sort";

fn site(world: &World, nodes: usize) -> Site<'_> {
    world.site(SitePlan { has_store: true, nodes, ..SitePlan::small("berlin") })
}

/// Stops the attempt of `train` with notice, once each node has printed `ready EPOCH`.
fn restart(site: &Site<'_>, epoch: u32) {
    await_that("all nodes are ready", PATIENCE, || {
        let printed = site.run(&["job", "logs", "train", "--task=all"]).out;
        printed.matches(&format!("ready {epoch}")).count() == site.agents.len()
    });
    site.run_with_retries(&["job", "restart", "train"]);
}

/// Runs one step in each attempt. All but the last wait to be stopped.
pub(super) fn attempts(steps: &[&str]) -> String {
    let cases: String =
        (1..).zip(steps).map(|(epoch, step)| format!("{epoch}) {step};;\n")).collect();
    format!(
        "set -e; R=$NODE_RANK; save() {{ echo $1 >$SPILLWAY_CHECKPOINT_FILE; }}\n\
         case $SPILLWAY_EPOCH in {cases} esac\n\
         test $SPILLWAY_EPOCH = {} || {{ echo ready $SPILLWAY_EPOCH; exec sleep 1000; }}",
        steps.len()
    )
}

pub(super) fn run_attempts(site: &Site<'_>, steps: &[&str], fields: &str) {
    submit(site, "train", &attempts(steps), fields);
    for epoch in (1..).take(steps.len() - 1) {
        restart(site, epoch);
    }
    site.run(&["job", "wait", "train"]).success();
}

#[test]
fn every_node_gets_the_times_of_all_files_folders_and_links() {
    let world = World::new();
    let isolates = super::can_isolate();
    let site =
        world.site(SitePlan { has_store: true, nodes: 2, isolates, ..SitePlan::small("berlin") });
    let first = "mkdir -p ckpt/500 ckpt/1000; echo a >ckpt/500/$R; ln -s 1000 ckpt/last\n\
                 touch -d @1$R ckpt/500/$R; touch -d @2$R ckpt/500; touch -d @30 ckpt/1000\n\
                 touch -h -d @40.5 ckpt/last ckpt; save 1";
    run_attempts(
        &site,
        &[first, "save 2", &format!("{LIST} >$R")],
        &format!("{SHARDED}, outputs: ['0', '1']"),
    );
    let expected = "ckpt 40.5\nckpt/1000 30.0\nckpt/500 21.0\nckpt/500/0 10.0\nckpt/500/1 11.0\n\
                    ckpt/last 40.5\n";
    for output in ["train:0", "train:1"] {
        assert_eq!(fetch(&site, output).replace("000000000\n", "\n"), expected);
    }
}

#[test]
fn deletions_renames_and_writes_of_one_node_hold_for_the_shards_of_all() {
    let world = World::new();
    let mut site = site(&world, 2);
    let steps = [
        "mkdir -p ckpt/1 ckpt/a; for file in 1/$R a/$R kept$R own; do echo $R >ckpt/$file; done\n\
         test $R = 0 || echo 1 >ckpt/latest; save 1",
        "chmod -R u+r ckpt; test $R = 1 || { rm -r ckpt/1; mv ckpt/a ckpt/b; echo 2 >ckpt/latest; \
         echo 2 >ckpt/own; }\n\
         trap 'save 2; exit' TERM; echo ready 2; sleep 1000 & wait",
        "echo $(ls ckpt) / $(cat ckpt/b/* ckpt/latest ckpt/own) >$R",
    ];
    submit(&site, "train", &attempts(&steps), &format!("{SHARDED}, outputs: ['0', '1', ckpt]"));
    restart(&site, 1);
    await_log(&site, "train", "ready 2");
    site.await_state("train", "running", PATIENCE);
    site.agents[1].kill();
    site.agents[1].start();
    restart(&site, 2);
    site.run(&["job", "wait", "train"]).success();
    assert_eq!(fetch(&site, "train:0"), "b kept0 kept1 latest own / 0 1 2 2\n");
    assert_eq!(fetch(&site, "train:1"), "b kept0 kept1 latest own / 0 1 2 1\n");
    assert_eq!(fetch(&site, "train:ckpt/kept1"), "1\n");
}

#[test]
fn a_folder_that_the_first_node_deletes_between_two_saves_does_not_come_back() {
    let world = World::new();
    let site = site(&world, 2);
    let first = format!(
        "mkdir -p ckpt/1; echo a >ckpt/1/$R; save 1; until test -e {}; do sleep 0.1; done\n\
         mkdir ckpt/2; echo b >ckpt/2/$R; test $R = 1 || rm -r ckpt/1; save 2",
        world.text("go")
    );
    submit(
        &site,
        "train",
        &attempts(&[&first, "echo ckpt/*/* >out"]),
        &format!("{SHARDED}, outputs: out"),
    );
    await_output(&site, &["job", "show", "train"], "Last checkpoint");
    fs::write(world.path("go"), "").unwrap();
    restart(&site, 1);
    site.run(&["job", "wait", "train"]).success();
    assert_eq!(fetch(&site, "train:out"), "ckpt/2/0 ckpt/2/1\n");
}

#[test]
fn a_restored_copy_replaces_no_checkpoint_and_conflicts_with_no_result() {
    let world = World::new();
    let site = site(&world, 2);
    let write = "mkdir -p out; rm -f out/*.pt; echo w >out/$SPILLWAY_EPOCH.pt; \
                 echo $SPILLWAY_EPOCH >>out/metrics.csv; save";
    let steps = ["mkdir out; echo >out/1.log", "true", "echo >out/1.log; chmod -R u+r out", "true"]
        .map(|other| format!("if test $R = 0; then {write}; else sleep 0.5; {other}; save; fi"));
    let fields = "checkpoint: {path: out}, outputs: out, replicas: {nodes: 2}";
    run_attempts(&site, &steps.each_ref().map(String::as_str), fields);
    assert_eq!(fetch(&site, "train:out/metrics.csv"), "1\n2\n3\n4\n");
    site.run_with_retries(&["job", "cp", "train", &world.text("all")]);
    assert_eq!(fs::read_dir(world.path("all")).unwrap().count(), 1);
    assert_eq!(fs::read_dir(world.path("all/out")).unwrap().count(), 2);
}

#[test]
fn outputs_of_stopped_attempts_complete_the_results_outside_the_checkpoint() {
    let world = World::new();
    let site = site(&world, 1);
    let steps = [
        "mkdir -p out/ckpt; for file in best last first ckpt/1; do echo 1 >out/$file; done; save",
        "rm out/ckpt/1; for file in best ckpt/2; do echo 2 >out/$file; done; save",
        "echo 3 >out/last",
    ];
    run_attempts(&site, &steps, "checkpoint: {path: out/ckpt, outputs: false}, outputs: out");
    assert_eq!(fetch(&site, "train:out/best"), "2\n");
    let listed = site.run(&["job", "files", "ls", "train", "-o", "name"]).success();
    assert_eq!(listed, "out/ckpt/2\nout/ckpt/2\nout/last\nout/best\nout/first\n");
    let script = "echo $(grep -r . out | sort) >seen";
    submit(&site, "next", script, "inputs: [{job: train, from: out}], outputs: seen");
    site.run(&["job", "wait", "next"]).success();
    assert_eq!(fetch(&site, "next:seen"), "out/best:2 out/ckpt/2:2 out/first:1 out/last:3\n");
}

#[test]
fn a_write_through_a_mapping_cannot_tear_a_checkpoint() {
    let world = World::new();
    let site = site(&world, 1);
    for (name, last) in [("waits", "time.sleep(1000)"), ("exits", "os._exit(0)")] {
        let go = world.text(name);
        let script = format!(
            r#"python3 -c '
import mmap, os, pathlib, time
announce = pathlib.Path(os.environ["SPILLWAY_CHECKPOINT_FILE"]).touch
file = open("ckpt", "w+b", buffering=0)
file.write(b"11")
announce()
while not os.path.exists("{go}"): time.sleep(0.1)
state = mmap.mmap(file.fileno(), 2)
state[:] = b"22"
announce()
state[:1] = b"3"
{last}'"#
        );
        submit(&site, name, &script, "checkpoint: {path: ckpt}");
        await_output(&site, &["job", "show", name], "Last checkpoint");
        fs::write(go, "").unwrap();
        await_output(&site, &["job", "show", name], "through a memory mapping");
        assert_eq!(fetch(&site, &format!("{name}:ckpt")), "11");
        site.run(&["job", "cancel", name]);
    }
}

#[test]
fn a_gang_restarts_from_its_survivors_checkpoint_without_waiting_for_its_dead_node() {
    let world = World::new();
    let extra = &["--node-lease=10s", "--loan-term=1h"];
    let mut site =
        world.site(SitePlan { has_store: true, nodes: 3, extra, ..SitePlan::small("berlin") });
    let first = format!(
        "until test -e {}; do sleep 0.1; done; echo late >ckpt; save; exit 1",
        world.text("go")
    );
    let fields = "checkpoint: {path: ckpt}, outputs: out, replicas: {nodes: 2}";
    let id = submit(&site, "train", &attempts(&[&first, "cp ckpt out"]), fields);
    let job = site.await_state(&id, "running", PATIENCE);
    let number: usize = job["nodes"][1].as_str().unwrap()[1..].parse().unwrap();
    let victim = &mut site.agents[number - 1];
    let tasks = descendants(victim.pid());
    victim.kill();
    send_all(&tasks, Signal::KILL);
    fs::write(world.path("go"), "").unwrap();
    site.run(&["job", "wait", &id, "--timeout=2m"]).success();
    assert_eq!(fetch(&site, "train:out"), "late\n");
}

#[test]
fn a_rerun_continues_a_spilled_gang_from_its_shards_or_mentions_them() {
    let world = World::new();
    let pair = world.federation(1, &[]);
    let Pair { home, host } = &pair;
    let _stores = [start_store(home, "s1", "1Gi"), start_store(host, "s2", "1Gi")];
    let script = "mkdir -p ckpt; echo has $(cat ckpt/* 2>/dev/null); test -z \"$SKIP\" || exit 0\n\
                  echo $NODE_RANK >>ckpt/$NODE_RANK; echo 1 >$SPILLWAY_CHECKPOINT_FILE";
    let first = submit(home, "train", script, SHARDED);
    home.run_with_retries(&["job", "wait", &first]);
    for (flag, expected) in [
        ("--env=SKIP=1", "has 0 1\n"),
        ("--env=SKIP=", "has 0 1\n"),
        ("--nodes=1", "has 0 0 1 1\n"),
    ] {
        home.run(&["job", "rerun", "train", "--resume", "--wait", flag]).success();
        assert_eq!(home.run_with_retries(&["job", "logs", "train"]), expected);
    }
    let plain = home.run(&["job", "rerun", "train", "--follow"]);
    assert!(plain.out == "has\n" && plain.err.contains("rerun --resume job_"), "{plain:?}");
    home.run(&["job", "rerun", &first, "--resume", "--checkpoint=other"])
        .refused(2, "invalid-argument");
    home.run(&["job", "files", "rm", &first]).success();
    home.run(&["job", "rerun", &first, "--resume"]).refused(3, "not-found");
}

#[test]
fn each_element_of_an_archived_array_continues_from_its_own_checkpoint() {
    let world = World::new();
    let mut site = site(&world, 1);
    let config = format!("{}/controller.toml", site.controllers[0].dir);
    let settings = fs::read_to_string(&config).unwrap();
    fs::write(config, settings + "[ended_jobs]\nkeep = 1\nmin_age_seconds = 1\n").unwrap();
    site.kill_controllers();
    site.start_controllers();
    let script = "test -e ckpt && exec cat ckpt; test $SPILLWAY_ARRAY_INDEX = 0 && exit\n\
                  echo $SPILLWAY_ARRAY_INDEX >ckpt; touch $SPILLWAY_CHECKPOINT_FILE";
    submit(&site, "sweep", script, "checkpoint: {path: ckpt}, array: {count: 3}");
    site.run(&["job", "wait", "sweep"]).success();
    await_that("it is archived", PATIENCE, || {
        // The job that ended last stays in the state.
        site.run(&["job", "run", "--wait", "--", "true"]).success();
        site.job("sweep[1]")["archived"] == true
    });
    assert_eq!(site.run(&["job", "rerun", "sweep[1]", "--resume", "--follow"]).success(), "1\n");
    let whole = site.run(&["job", "rerun", "sweep", "--resume", "--wait"]);
    assert!(whole.err.contains("for 2 of 3 elements"), "{whole:?}");
    assert_eq!(site.run_with_retries(&["job", "logs", "sweep[2]"]), "2\n");
}
