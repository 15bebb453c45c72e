//! Checkpoints follow a job to its next attempt.

use std::fs;
use std::thread;
use std::time::Duration;

use rustix::process::Signal;

use super::{await_log, await_output, fetch, signal_site, start_store, submit};
use crate::promises::harness::cluster::{PATIENCE, Pair, SHORT_TERMS, Site, SitePlan, World};
use crate::promises::harness::process::{Daemon, await_that};

/// The number of faults in the test of random faults, if it is not [`FAULTS_DEFAULT`].
const FAULTS_VARIABLE: &str = "SPILLWAY_TEST_FILE_FAULTS";
/// One of each kind.
const FAULTS_DEFAULT: usize = 7;

#[test]
fn recalled_guest_continues_at_home_from_the_checkpoint_that_it_saved_then() {
    let world = World::new();
    let isolates = super::can_isolate();
    let home = world.site(SitePlan { isolates, ..SitePlan::small("berlin") });
    let host =
        world.site(SitePlan { extra: &["--lend=all=64"], isolates, ..SitePlan::small("giga") });
    home.joins(&host);
    let _stores = [start_store(&home, "s1", "1Gi"), start_store(&host, "s2", "1Gi")];
    home.run(&["node", "drain", "b1"]).success();
    let script = "test -e ckpt && { echo more >>ckpt/step; cp ckpt/step out; exit; }\n\
                  save() { mkdir -p ckpt; echo $1 >ckpt/step; touch $SPILLWAY_CHECKPOINT_FILE; }\n\
                  trap 'head -c 30000000 /dev/urandom >ckpt/weights; rm ckpt/old; save last; exit' TERM\n\
                  mkdir ckpt; echo old >ckpt/old; save first; sleep 1000 & wait";
    let id = submit(&home, "train", script, "outputs: out, checkpoint: {path: ckpt, keep: 2}");
    await_output(&home, &["job", "show", &id], "Last checkpoint");
    assert_eq!(fetch(&home, "train:ckpt/step"), "first\n");
    home.run(&["node", "drain", "--undo", "b1"]).success();
    host.run(&["site", "lend", "set", "all", "--gpus=0"]).success();
    home.run_with_retries(&["job", "wait", &id]);
    assert_eq!(fetch(&home, "train:out"), "last\nmore\n");
    assert_eq!(fetch(&home, "train:ckpt/old"), "old\n", "from the earlier checkpoint");
    let job = home.job(&id);
    assert_eq!(job["files"]["checkpoints"].as_array().unwrap().len(), 2, "{job}");
    assert_eq!(job["attempts"][0]["host"], "giga", "{job}");
}

#[test]
fn wait_returns_when_the_last_checkpoint_and_the_log_are_at_home() {
    let world = World::new();
    let isolates = super::can_isolate();
    let site = world.site(SitePlan { isolates, ..SitePlan::small("berlin") });
    let _store = start_store(&site, "store", "1Gi");
    let script = world
        .file("#!/bin/sh\nhead -c 20000000 /dev/zero >ckpt; touch $SPILLWAY_CHECKPOINT_FILE\n");
    site.run(&["job", "run", "--wait", "--name=save", "--checkpoint=ckpt", &script]).success();
    assert_eq!(fetch(&site, "save:ckpt").len(), 20_000_000);
    let script = world.file("#!/bin/sh\necho text; echo 1 >out/other\n");
    let run = ["job", "run", "--wait", "--name=log", "--outputs=out", "--stdout=out/log", &script];
    site.run(&run).success();
    assert_eq!(fetch(&site, "log:out/log"), "text\n");
}

#[test]
fn only_shards_with_one_label_form_a_checkpoint() {
    let world = World::new();
    let pair = world.federation(1, &[]);
    let Pair { home, host } = &pair;
    let _stores = [start_store(home, "s1", "1Gi"), start_store(host, "s2", "1Gi")];
    let script = "test -e ckpt && { cat ckpt/* >out$NODE_RANK; exit; }\n\
                  save() { echo $1 >ckpt/$NODE_RANK; echo $1 >$SPILLWAY_CHECKPOINT_FILE; }\n\
                  trap 'test $NODE_RANK = 0 && save 2; exit' TERM\n\
                  mkdir ckpt; save 1; sleep 1000 & wait";
    let fields =
        "outputs: [out0, out1], checkpoint: {path: ckpt, sharded: true}, replicas: {nodes: 2}";
    let id = submit(home, "gang", script, fields);
    await_output(home, &["job", "show", &id], "Last checkpoint");
    host.run(&["loan", "recall", "--peer=berlin"]).success();
    home.run_with_retries(&["job", "wait", &id]);
    for output in ["gang:out0", "gang:out1"] {
        assert_eq!(fetch(home, output), "1\n1\n");
    }
}

#[test]
fn checkpoint_that_changes_after_its_announcement_is_discarded_and_shown() {
    let world = World::new();
    let mut site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "store", "1Gi");
    let script = format!(
        "mkdir ckpt; echo 1 >ckpt/model; touch $SPILLWAY_CHECKPOINT_FILE; echo up\n\
         until test -e {go}; do sleep 0.1; done\n\
         echo 2 >ckpt/model; touch $SPILLWAY_CHECKPOINT_FILE; sleep 0.1; echo 3 >ckpt/model\n\
         rm {go}; sleep 1000",
        go = world.text("go")
    );
    let id = submit(&site, "train", &script, "checkpoint: {path: ckpt}");
    await_log(&site, &id, "up");
    await_output(&site, &["job", "show", &id], "Last checkpoint");
    site.agents[0].kill();
    fs::write(world.path("go"), "").unwrap();
    await_that("the job has saved", PATIENCE, || !world.path("go").exists());
    site.agents[0].start();
    await_output(&site, &["job", "show", &id], "`ckpt/model` changed after the checkpoint");
    assert_eq!(fetch(&site, "train:ckpt/model"), "1\n");
}

#[test]
fn logs_beside_a_checkpoint_do_not_discard_it_also_on_sigterm() {
    let world = World::new();
    let site = world.site(SitePlan { has_store: true, ..SitePlan::small("berlin") });
    let script = world.file(
        "#!/bin/sh\ntest -e ckpt/last && { ls ckpt >out; exit; }\n\
         (trap '' TERM; for i in $(seq 100000); do test -e stop && exit\n\
            for log in train.log metrics.csv progress; do echo $i >>ckpt/$log; done; echo $i\n\
          done) &\n\
         save() { head -c 30000000 /dev/urandom >ckpt/$1; touch $SPILLWAY_CHECKPOINT_FILE; }\n\
         trap 'save last; sleep 0.5; touch stop; exit' TERM\n\
         save first; sleep 1000 & wait\n",
    );
    let flags = ["--checkpoint=ckpt", "--checkpoint-log=progress", "--stdout=ckpt/%x.txt"];
    let run = [&["job", "run", "--name=train", "--outputs=out"], &flags[..], &[&script]].concat();
    site.run(&run).success();
    await_output(&site, &["job", "show", "train"], "Last checkpoint");
    site.run_with_retries(&["node", "drain", "b1", "--deadline=0s", "--wait"]);
    site.run_with_retries(&["node", "drain", "--undo", "b1"]);
    let waited = site.run(&["job", "wait", "train", "--timeout=2m"]);
    assert!(waited.code == 0 && !waited.err.contains("discarded"), "{waited:?}");
    let expected = "first\nlast\nmetrics.csv\nprogress\ntrain.log\ntrain.txt\n";
    assert_eq!(fetch(&site, "train:out"), expected);
}

#[test]
fn a_job_that_is_killed_while_it_overwrites_its_only_checkpoint_gets_the_complete_one() {
    let world = World::new();
    let site = world.site(SitePlan { has_store: true, ..SitePlan::small("berlin") });
    // A redirection announces without a process, so the overwrite follows within microseconds.
    let script = format!(
        "test -e ckpt && {{ cp ckpt out; exit; }}\n\
         echo complete >ckpt; touch $SPILLWAY_CHECKPOINT_FILE\n\
         until test -e {}; do sleep 0.1; done\n\
         echo complete >ckpt; echo >$SPILLWAY_CHECKPOINT_FILE; printf half >ckpt; kill -9 $$",
        world.text("go")
    );
    let fields = "outputs: out, checkpoint: {path: ckpt}, retry: {max: 1, on: [exit]}";
    let id = submit(&site, "train", &script, fields);
    await_output(&site, &["job", "show", &id], "Last checkpoint");
    fs::write(world.path("go"), "").unwrap();
    site.run_with_retries(&["job", "wait", &id]);
    assert_eq!(fetch(&site, "train:out"), "complete\n");
}

#[test]
fn a_discard_at_the_end_of_a_silent_job_is_in_its_standard_error_and_in_every_wait() {
    let world = World::new();
    let mut site = world.site(SitePlan { has_store: true, ..SitePlan::small("berlin") });
    let script = world.file("#!/bin/sh\ntouch $SPILLWAY_CHECKPOINT_FILE\n");
    let reason = "was discarded: `ckpt` does not exist";
    for flag in ["--wait", "--follow"] {
        let name = &flag[2..];
        let result = site.run(&["job", "run", flag, "--name", name, "--checkpoint=ckpt", &script]);
        assert!(result.code == 0 && result.err.contains(reason), "{result:?}");
    }
    site.agents[0].stop();
    let logs = site.run(&["job", "logs", "wait", "--stderr"]);
    assert!(
        format!("{logs:?}").contains(&format!("spillway: the checkpoint {reason}")),
        "{logs:?}"
    );
}

/// Saves twice a second and on SIGTERM. Each checkpoint has three files with its attempt and step.
fn trainer(witness: &str) -> String {
    format!(
        r#"note() {{ echo "$SPILLWAY_JOB_ID $SPILLWAY_EPOCH $*" >>{witness}; }}
mkdir -p ckpt; step=$(ls ckpt | sort -n | tail -1)
if test -n "$step"; then
  test "$(cat ckpt/$step/a)" = "$(cat ckpt/$step/c)" && test $(wc -c <ckpt/$step/b) = 1000000 || note partial 0
fi
note start ${{step:=0}}
save() {{
  step=$((step + 1)); mkdir ckpt/$step
  echo $SPILLWAY_EPOCH $step >ckpt/$step/a; head -c 1000000 /dev/urandom >ckpt/$step/b
  echo $SPILLWAY_EPOCH $step >ckpt/$step/c; rm -rf ckpt/$((step - 3))
  touch $SPILLWAY_CHECKPOINT_FILE; note $1 $step
}}
trap 'stop=1' TERM
until test -n "$stop"; do save saved; sleep 0.5 & wait $!; done
sleep 0.1; rm -rf ckpt/$step; save final"#
    )
}

/// What one job has noted: the epoch, the event and the step of each line.
struct Note {
    epoch: u64,
    event: String,
    step: u64,
}

fn notes_of(world: &World, job: &str) -> Vec<Note> {
    let text = fs::read_to_string(world.path("notes")).unwrap_or_default();
    let lines = text.lines().filter_map(|line| line.strip_prefix(job));
    let notes = lines.filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [epoch, event, step] => {
            Some(Note { epoch: epoch.parse().ok()?, event: event.into(), step: step.parse().ok()? })
        }
        _ => None,
    });
    notes.collect()
}

fn step_at_home(home: &Site<'_>, job: &str) -> u64 {
    let listed = home.run(&["job", "files", "ls", job, "-o", "name", "--timeout=5s"]).out;
    listed.lines().filter_map(|path| path.split('/').nth(1)?.parse().ok()).max().unwrap_or(0)
}

fn restart(daemon: &mut Daemon) {
    daemon.kill();
    thread::sleep(Duration::from_millis(300));
    daemon.start();
}

/// Stops the job with notice, during which a fault happens. Its next attempt has to start from the
/// checkpoint that it saves then.
fn move_job(pair: &mut Pair<'_>, stores: &mut [Daemon; 2], id: &str, fault: usize) {
    let world = pair.home.world;
    let job = pair.home.await_state(id, "running", PATIENCE);
    let epoch = job["epoch"].as_u64().unwrap();
    await_that("it has saved", PATIENCE, || {
        notes_of(world, id).iter().any(|it| it.epoch >= epoch && it.event == "saved")
    });
    let at_home = step_at_home(&pair.home, id);
    let node = job["nodes"][0].as_str().unwrap().to_owned();
    let site = if job["host"] == "giga" { &pair.host } else { &pair.home };
    site.run_with_retries(&["node", "drain", &node, "--deadline=0s"]);
    thread::sleep(Duration::from_millis(fault as u64 * 37 % 300));
    match fault % 7 {
        0 => restart(&mut stores[0]),
        1 => restart(&mut stores[1]),
        2 => pair.home.agents.iter_mut().chain(&mut pair.host.agents).for_each(restart),
        3 => restart(&mut pair.home.controllers[0].daemon),
        4 => restart(&mut pair.host.controllers[0].daemon),
        5 => {
            signal_site(&pair.host, &stores[1], Signal::STOP);
            thread::sleep(Duration::from_secs(2));
            signal_site(&pair.host, &stores[1], Signal::CONT);
        }
        _ => {}
    }
    await_that("it starts again", PATIENCE, || {
        notes_of(world, id).iter().any(|it| it.epoch > epoch)
    });
    let site = if job["host"] == "giga" { &pair.host } else { &pair.home };
    site.run_with_retries(&["node", "drain", "--undo", &node]);
    let notes = notes_of(world, id);
    let start = notes.iter().find(|it| it.epoch > epoch).unwrap().step;
    let last = notes.iter().rfind(|it| it.epoch == epoch).unwrap();
    assert!(
        start >= at_home,
        "fault {fault}: step {at_home} was at home, and it starts from {start}"
    );
    assert!(
        last.event != "final" || start == last.step,
        "fault {fault}: {start} is not {}",
        last.step
    );
    eprintln!("fault {fault}: from {node}, {} {}, starts from {start}", last.event, last.step);
}

#[test]
fn job_that_moves_during_faults_starts_from_its_last_checkpoint() {
    let world = World::new();
    let mut pair = world.federation(1, SHORT_TERMS);
    let mut stores = [start_store(&pair.home, "s1", "1Gi"), start_store(&pair.host, "s2", "1Gi")];
    let fields = "checkpoint: {path: ckpt}, retry: {max: 100}";
    let id = submit(&pair.home, "train", &trainer(&world.text("notes")), fields);
    let faults = std::env::var(FAULTS_VARIABLE).map_or(FAULTS_DEFAULT, |it| it.parse().unwrap());
    for fault in 0..faults {
        move_job(&mut pair, &mut stores, &id, fault);
    }
    assert!(notes_of(&world, &id).iter().all(|note| note.event != "partial"));
}

#[test]
fn the_successor_of_a_job_that_was_killed_in_a_save_reads_its_last_complete_checkpoint() {
    let world = World::new();
    let site = world.site(SitePlan { has_store: true, ..SitePlan::small("berlin") });
    let script = format!(
        "mkdir ckpt; echo good >ckpt/model; ln -s /usr ckpt/data; touch $SPILLWAY_CHECKPOINT_FILE\n\
         until test -e {0}; do sleep 0.1; done; echo half >ckpt/model; kill -9 $$",
        world.text("go")
    );
    let id = submit(&site, "first", &script, "outputs: ckpt, checkpoint: {path: ckpt}");
    await_output(&site, &["job", "show", &id], "`ckpt/data` is a symbolic link");
    fs::write(world.path("go"), "").unwrap();
    let said = site.run(&["job", "wait", &id]).err;
    assert!(said.contains("a checkpoint of first is incomplete"), "{said}");
    let fields =
        "after: ['first:any'], inputs: [{job: first, from: ckpt, to: ckpt}], outputs: ckpt";
    submit(&site, "second", "true", fields);
    site.run_with_retries(&["job", "wait", "second"]);
    assert_eq!(fetch(&site, "second:ckpt/model"), "good\n");

    let copy = ["job", "cp", "first:ckpt/model", &world.text("model")];
    assert!(site.run(&copy).err.contains("may contain an incomplete checkpoint"));
    site.run_with_retries(&[&copy[..], &["--checkpoint"]].concat());
    assert_eq!(fs::read_to_string(world.path("model")).unwrap(), "good\n");
}

#[test]
fn a_wait_reports_a_checkpoint_that_exceeds_the_quota_while_the_job_runs() {
    let world = World::new();
    let site = world.site(SitePlan { has_store: true, ..SitePlan::small("berlin") });
    site.run(&["quota", "set", "acme", "--storage=1Mi"]).success();
    let script = "head -c 2M /dev/zero >ckpt; touch $SPILLWAY_CHECKPOINT_FILE; sleep 1000";
    let id = submit(&site, "train", script, "checkpoint: {path: ckpt}, account: acme");
    await_that("the warning", PATIENCE, || {
        site.run(&["job", "wait", &id, "--timeout=8s"])
            .err
            .contains("is not stored: acme may store")
    });
}
