//! Several job files in one command, and the reruns of an array that another job reads.

use std::fs;

use super::{job_file, start_store, submit};
use crate::promises::harness::cluster::{Site, SitePlan, World};

#[test]
fn a_pipeline_reads_its_own_complete_results() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "s1", "1Gi");
    a_bad_file_prevents_all(&site);
    two_runs_are_separate(&site);
    a_rerun_replaces_its_element(&site);
    a_rerun_replaces_a_success_without_outputs(&site);
}

#[track_caller]
fn output_of(site: &Site<'_>, job: &str) -> String {
    site.run(&["job", "wait", job]).success();
    let logs = site.run(&["job", "logs", job]);
    format!("{}{}", logs.out, logs.err)
}

fn a_bad_file_prevents_all(site: &Site<'_>) {
    let prepare = job_file(site.world, "prepare", "true", "outputs: [tokens]");
    for (fields, problem) in [
        ("inputs: [{job: prepare, from: words}]", "`words` is not in the outputs"),
        ("inputs: [{job: 'prepare[2]', from: tokens}]", "names no element"),
        ("after: [prepare, typo]", "there is no job `typo`"),
    ] {
        let train = job_file(site.world, "train", "true", fields);
        for verb in ["check", "run"] {
            let result = site.run(&["job", verb, &prepare, &train]);
            assert!(result.code != 0 && result.err.contains(problem), "{result:?}");
        }
    }
    assert!(site.list(&["job", "ls", "--all"]).is_empty());
}

fn two_runs_are_separate(site: &Site<'_>) {
    let gate = site.world.text("gate");
    let script = format!("until [ -e {gate} ]; do sleep 0.1; done; echo seed $SEED >tokens");
    let prepare = job_file(site.world, "prepare", &script, "outputs: [tokens]");
    let train =
        job_file(site.world, "train", "cat tokens", "inputs: [{job: prepare, from: tokens}]");
    let [first, second] = ["SEED=1", "SEED=2"].map(|seed| {
        site.run(&["job", "check", &prepare, &train]).success();
        let ids =
            site.run(&["job", "run", "-o", "name", "--env", seed, &prepare, &train]).success();
        ids.lines().last().unwrap().to_owned()
    });
    fs::write(gate, "").unwrap();
    assert!(output_of(site, &first).contains("seed 1"));
    assert!(output_of(site, &second).contains("seed 2"));

    let same = site.run(&["job", "rerun", "--follow", "--same-after", &first]).success();
    assert!(same.contains("seed 1"), "{same}");
    let latest = site.run(&["job", "rerun", "--follow", &first]);
    assert!(latest.out.contains("seed 2") && latest.err.contains("--same-after"), "{latest:?}");
}

fn a_rerun_replaces_its_element(site: &Site<'_>) {
    let script = r#"echo half >part; [ "$SPILLWAY_ARRAY_INDEX$FIX" != 1 ] && echo whole >part"#;
    let sweep = job_file(site.world, "sweep", script, "outputs: [part]");
    site.run(&["job", "run", "--array", "2", &sweep]).success();
    let reads = "inputs: [{job: sweep, from: part, to: parts}]";
    submit(site, "collect", "echo $(cat parts/0 parts/1)", reads);
    let partial = submit(site, "partial", "true", &format!("after: ['sweep:any'], {reads}"));
    let warning = output_of(site, &partial);
    assert!(warning.contains("incomplete: element 1 of `sweep` did not succeed"), "{warning}");
    let copied = site.run(&["job", "cp", "sweep", &site.world.text("half")]);
    assert!(copied.err.contains("sweep[1] did not succeed"), "{copied:?}");

    assert_eq!(site.run(&["job", "rerun", "--wait", "sweep[1]"]).code, 1);
    site.run(&["job", "rerun", "--env", "FIX=yes", "sweep-1"]).success();
    site.run(&["job", "rerun", "collect"]).success();
    let collected = output_of(site, "collect");
    assert!(collected.contains("whole whole") && !collected.contains("incomplete"), "{collected}");
    let copy = site.world.text("copy");
    site.run(&["job", "cp", "sweep", &copy]).success();
    assert_eq!(fs::read_to_string(format!("{copy}/1/part")).unwrap(), "whole\n");
}

fn a_rerun_replaces_a_success_without_outputs(site: &Site<'_>) {
    let script = r#"[ "$SPILLWAY_ARRAY_INDEX$FIX" = 1 ] || echo whole >part"#;
    let sweep = job_file(site.world, "silent", script, "outputs: [part]");
    site.run(&["job", "run", "--wait", "--array", "2", &sweep]).success();
    site.run(&["job", "rerun", "--env", "FIX=yes", "silent[1]"]).success();
    let reader = submit(site, "reader", "cat part/1", "inputs: [{job: silent, from: part}]");
    assert!(output_of(site, &reader).contains("whole"));
}
