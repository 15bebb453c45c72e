//! An interrupted job ends with the files that it would have on shared storage, or names a gap.

use std::fs;

use serde_json::Value;

use super::{await_log, fetch, folder_with, job_file, start_store, submit};
use crate::promises::harness::cluster::{PATIENCE, Site, SitePlan, World};
use crate::promises::harness::process::await_that;

/// Ends the script in its third attempt. The others save a checkpoint, and then wait.
const RUNS_TWICE_MORE: &str = r#"
    [ $SPILLWAY_EPOCH -lt 3 ] || exit 0
    echo $SPILLWAY_EPOCH >ckpt; touch "$SPILLWAY_CHECKPOINT_FILE"
    echo "saved $SPILLWAY_EPOCH"; sleep 1000 & wait"#;

fn restart_twice(site: &Site<'_>, job: &str) {
    for epoch in [1, 2] {
        await_log(site, job, &format!("saved {epoch}"));
        site.run_with_retries(&["job", "restart", job]);
    }
    site.run(&["job", "wait", job]).success();
}

/// A copy of the job file with a further entry of `spec.run`.
fn with_run_field(world: &World, file: &str, field: &str) -> String {
    world.file(&fs::read_to_string(file).unwrap().replace("run: {", &format!("run: {{{field}, ")))
}

fn gap_kinds(job: &Value) -> Vec<&str> {
    job["gaps"].as_array().unwrap().iter().map(|gap| gap["kind"].as_str().unwrap()).collect()
}

/// The files of the job's results, in order.
fn result_files(site: &Site<'_>, job: &str) -> Vec<String> {
    let copy = site.world.text(&format!("copy-{job}"));
    site.run_with_retries(&["job", "cp", job, &copy]);
    let found =
        std::process::Command::new("find").args([&copy, "-type", "f", "-printf", "%P\n"]).output();
    let found = String::from_utf8(found.unwrap().stdout).unwrap();
    let mut files = Vec::from_iter(found.lines().map(str::to_owned));
    files.sort();
    files
}

#[test]
fn outputs_follow_a_gang_and_its_rerun_unless_the_job_turns_that_off() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 2, ..SitePlan::small("berlin") });
    let _stores = ["s1", "s2"].map(|name| start_store(&site, name, "1Gi"));
    let script = format!(
        "mkdir -p out; echo $SPILLWAY_EPOCH >>out/rank$NODE_RANK.csv
         [ $NODE_RANK = 0 ] || {{ [ $SPILLWAY_EPOCH = 3 ] || sleep 1000; exit 0; }}
         sleep 1; rm -f out/model-*; echo best >out/model-$SPILLWAY_EPOCH {RUNS_TWICE_MORE}"
    );
    let fields = "replicas: {nodes: 2}, outputs: [out], checkpoint: {path: ckpt}";
    let first = submit(&site, "train", &script, fields);
    restart_twice(&site, &first);
    assert_eq!(result_files(&site, &first), ["out/model-3", "out/rank0.csv", "out/rank1.csv"]);
    assert_eq!(fetch(&site, &format!("{first}:out/rank1.csv")), "1\n2\n3\n");
    assert!(gap_kinds(&site.job(&first)).is_empty());

    let rerun = site.run_with_retries(&["job", "rerun", &first, "--resume", "-o", "name"]);
    restart_twice(&site, rerun.trim());
    assert_eq!(fetch(&site, &format!("{}:out/rank0.csv", rerun.trim())), "1\n2\n3\n1\n2\n3\n");

    let fields = fields.replace("path: ckpt", "path: ckpt, outputs: false");
    let merged = submit(&site, "merged", &script, &fields);
    restart_twice(&site, &merged);
    assert_eq!(fetch(&site, "merged:out/rank0.csv"), "3\n");
    assert_eq!(fetch(&site, "merged:out/model-1"), "best\n");
}

#[test]
fn a_link_from_the_outputs_to_the_checkpoint_follows_the_job() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "s1", "1Gi");
    let script = format!(
        "mkdir -p out; cat out/best >>out/seen
         [ $SPILLWAY_EPOCH != 1 ] || ln -s ../ckpt out/best {RUNS_TWICE_MORE}"
    );
    restart_twice(
        &site,
        &submit(&site, "train", &script, "outputs: [out], checkpoint: {path: ckpt}"),
    );
    assert_eq!(fetch(&site, "train:out/seen"), "1\n2\n");
}

#[test]
fn a_file_for_standard_output_and_the_log_hold_all_attempts_without_a_checkpoint() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "s1", "1Gi");
    let script = "echo saved $SPILLWAY_EPOCH; [ $SPILLWAY_EPOCH = 3 ] || sleep 1000";
    let file = job_file(&world, "train", script, "outputs: [out]");
    let file = with_run_field(&world, &file, "stdout: out/log.txt");
    let job = site.run_with_retries(&["job", "run", "-o", "name", &file]);
    restart_twice(&site, job.trim());
    let all = "saved 1\nsaved 2\nsaved 3\n";
    assert_eq!(fetch(&site, "train:out/log.txt"), all);
    assert_eq!(site.run_with_retries(&["job", "logs", "train", "--all-attempts"]), all);
}

#[test]
fn outputs_without_space_cost_no_checkpoint_and_are_a_gap() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "s1", "64Mi");
    let script = r#"
        mkdir -p out; head -c 100M /dev/urandom >out/large
        echo 1 >ckpt; touch "$SPILLWAY_CHECKPOINT_FILE"; sleep 1000"#;
    let job = submit(&site, "train", script, "outputs: [out], checkpoint: {path: ckpt}");
    await_that("the checkpoint is stored, and the outputs are not", PATIENCE, || {
        let job = site.job(&job);
        job["files"]["checkpoints"][0].is_object() && gap_kinds(&job) == ["unstored-results"]
    });
    assert_eq!(fetch(&site, "train:ckpt"), "1\n");
}

#[test]
fn default_results_are_the_visible_files_that_the_tasks_wrote() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "s1", "1Gi");
    let code = folder_with(&world, "code", &[["same.py", "1"], ["changed.cfg", "1"]]);
    let script =
        "mkdir -p .aws runs/.cache env; echo secret | tee .netrc .aws/credentials runs/.cache/token
                  touch env/pyvenv.cfg env/library; echo 2 | tee changed.cfg runs/model.pt";
    let fields = format!("inputs: [{{from: {}, to: .}}]", code.display());
    let file = with_run_field(
        &world,
        &job_file(&world, "train", script, &fields),
        "setup: echo tool >installed",
    );
    let job = site.run_with_retries(&["job", "run", "-o", "name", &file]);
    site.run(&["job", "wait", job.trim()]).success();
    assert_eq!(result_files(&site, job.trim()), ["changed.cfg", "runs/model.pt"]);

    site.run(&["job", "run", &file, "--name=nothing", "--no-outputs", "--wait"]).success();
    assert_eq!(site.job("nothing")["files"]["results"], "absent");
}

#[test]
fn fetch_copies_the_results_and_spares_files_that_the_user_has_changed() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "s1", "1Gi");
    let code = folder_with(&world, "code", &[["notes", "old"], ["model", "old"]]);
    let code = code.to_str().unwrap();
    let script = format!(
        "mkdir runs; echo job | tee notes model new added runs/log\n\
         echo user | tee {code}/notes {code}/added {code}/runs"
    );
    let file = job_file(&world, "train", &script, "");
    let run = site.run(&["job", "run", &file, "--upload", code, "--fetch", code]);
    assert!(run.err.contains("notes") && run.err.contains("added"), "{run:?}");
    let contents = ["notes", "added", "runs", "model", "new"]
        .map(|name| fs::read_to_string(format!("{code}/{name}")).unwrap());
    assert_eq!(contents, ["user\n", "user\n", "user\n", "job\n", "job\n"]);
}

#[test]
fn every_command_names_a_missing_output_and_the_exit_code_stays() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "s1", "1Gi");
    let job = submit(&site, "train", "touch log", "outputs: [log, model.pt]");
    let copy = world.text("copy");
    let commands: [&[&str]; 5] = [
        &["job", "wait", &job],
        &["job", "ls", "--all"],
        &["job", "why", &job],
        &["job", "show", &job],
        &["job", "cp", &job, &copy],
    ];
    for command in commands {
        let run = site.run(command);
        let text = format!("{}{}", run.out, run.err);
        assert!(
            run.code == 0 && text.contains("`model.pt` does not exist"),
            "{command:?}: {run:?}"
        );
    }
    assert_eq!(gap_kinds(&site.job(&job)), ["missing-output"]);
}

#[test]
fn a_kept_checkpoint_can_be_copied_restarted_and_rerun() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "s1", "1Gi");
    let steps = world.path("step");
    // `touch` creates the file and then sets its time, which a busy node may see as two announcements.
    let script = format!(
        r#"echo "attempt $SPILLWAY_EPOCH starts from $(cat ckpt)."
           while :; do
               [ -e {0} ] && mv {0} ckpt && : >"$SPILLWAY_CHECKPOINT_FILE"; sleep 0.1
           done"#,
        steps.display()
    );
    let file = job_file(&world, "train", &script, "checkpoint: {path: ckpt}");
    let job = site.run_with_retries(&["job", "run", &file, "--checkpoint-keep=3", "-o", "name"]);
    let job = job.trim();
    for (position, model) in ["good", "better", "diverged"].into_iter().enumerate() {
        fs::rename(world.file(model), &steps).unwrap();
        await_that("it is stored", PATIENCE, || {
            site.job(job)["files"]["checkpoints"][position].is_object()
        });
    }
    let copy = world.file("");
    site.run(&["job", "cp", "train:ckpt", &copy, "--from-checkpoint=1"]).success();
    assert_eq!(fs::read_to_string(copy).unwrap(), "good");
    let unknown = site.run(&["job", "restart", job, "--from-checkpoint=4"]);
    assert!(unknown.code != 0 && unknown.err.contains("keeps no checkpoint `4`"), "{unknown:?}");

    site.run(&["job", "restart", job, "--from-checkpoint=previous"]).success();
    await_log(&site, job, "attempt 2 starts from better.");
    site.run(&["job", "cancel", job]).success();
    site.run(&["job", "wait", job]);
    let rerun = ["job", "rerun", job, "--resume", "--from-checkpoint=1", "-o", "name"];
    await_log(&site, site.run_with_retries(&rerun).trim(), "attempt 1 starts from good.");
}
