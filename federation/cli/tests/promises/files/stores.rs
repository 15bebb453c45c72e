//! Stores: their space, their removal, their callers, and a restore of their site.

use std::fs;
use std::path::Path;

use super::{
    await_output, await_store, fetch, folder_with, job_file, start_store, submit, write_random,
};
use crate::promises::harness::cluster::{
    Controller, FEDERATION, PATIENCE, SHORT_TERMS, SitePlan, World,
};
use crate::promises::harness::process::await_that;
use crate::promises::harness::registry::with_input;

#[test]
fn results_wait_on_their_node_while_the_store_is_full() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "store", "10Mi");
    let script = "head -c 3000000 /dev/urandom >out; cksum <out";
    submit(&site, "sweep", script, "outputs: out, array: {count: 10}");
    let result = site.run(&["job", "wait", "sweep", "--timeout=2m"]);
    assert!(result.code == 125 && result.err.contains("wait for space"), "{result:?}");
    await_output(&site, &["job", "show", "sweep"], "3 at home; 7 waits for space [");
    assert_eq!(site.run(&["node", "drain", "b1", "--wait", "--timeout=2s"]).code, 124);
    fs::write(folder_with(&world, "src", &[["a", ""]]).join("a"), vec![7; 3_000_000]).unwrap();
    let file = job_file(&world, "more", "true", "inputs: [{from: src}]");
    assert!(site.run(&["job", "run", &file]).err.contains("is full"));

    let mut left: Vec<String> = (0..10).map(|index| format!("sweep[{index}]")).collect();
    await_that("all results have come home", PATIENCE, || {
        for name in left.extract_if(.., |it| site.job(it)["files"]["results"] == "at-home") {
            site.run_with_retries(&["job", "cp", &format!("{name}:out"), &world.text("out")]);
            let mut cksum = std::process::Command::new("cksum");
            let sum = cksum.stdin(fs::File::open(world.path("out")).unwrap()).output().unwrap();
            assert_eq!(sum.stdout, site.run_with_retries(&["job", "logs", &name]).as_bytes());
            site.run_with_retries(&["job", "files", "rm", &name]);
        }
        left.is_empty()
    });
    site.run_with_retries(&["node", "drain", "b1", "--wait"]);
}

#[test]
fn full_store_evicts_the_least_recently_used_upload() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "store", "8Mi");
    for name in ["a", "b", "c"] {
        if name == "c" {
            site.run_with_retries(&["job", "rerun", "a", "--name=again", "--wait"]);
        }
        folder_with(&world, "src", &[["data", &name.repeat(3_000_000)]]);
        submit(&site, name, "true", "inputs: [{from: src}]");
        site.run_with_retries(&["job", "wait", name]);
    }
    assert!(site.run(&["job", "rerun", "b"]).refused(3, "not-found").err.contains("is gone"));
    site.run_with_retries(&["job", "rerun", "a", "--wait"]);
}

#[test]
fn doctor_reports_a_full_store_only_while_its_files_are_protected() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "store", "20Mi");
    write_random(&world.path("src").join("data"), 19);
    submit(&site, "train", "sleep 1000", "inputs: [{from: src}]");
    await_output(&site, &["doctor"], "is full");
    site.run_with_retries(&["job", "cancel", "train"]);
    await_output(&site, &["doctor"], "all report");
}

#[test]
fn removal_of_a_store_moves_its_files_and_revokes_it() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let first = start_store(&site, "first", "1Gi");
    folder_with(&world, "src", &[["a", "text"]]);
    submit(&site, "train", "cp src/a out", "inputs: [{from: src}], outputs: out");
    site.run_with_retries(&["job", "wait", "train"]);
    site.run(&["store", "rm", "first"]).refused(5, "conflict");
    let again = ["store", "serve", "--dir", &world.text("first"), "--max=1Gi"];
    site.run(&again).refused(5, "conflict");
    site.run(&["store", "serve", "--dir", &world.text("src"), "--max=1Gi"]).refused(5, "conflict");
    let same_name = ["store", "serve", "--dir", &world.text("new"), "--max=1Gi", "--name=first"];
    site.run(&same_name).refused(5, "conflict");

    let _second = start_store(&site, "second", "1Gi");
    site.run_with_retries(&["store", "rm", "first"]);
    await_that("it exits", PATIENCE, || first.log_text().contains("error["));
    assert_eq!(site.list(&["store", "ls"]).len(), 1);
    assert_eq!(fetch(&site, "train:out"), "text");
    site.run_with_retries(&["job", "rerun", "train", "--wait"]);
    assert!(site.run(&["audit", "ls"]).success().contains("store.remove"));
    site.run_with_retries(&["store", "rm", "second", "--force"]);
    assert_eq!(site.job("train")["files"]["results"], "gone");
}

#[test]
fn account_stores_no_more_than_its_quota_and_others_cannot_read_it() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "store", "1Gi");
    site.run(&["quota", "set", "acme", "--storage=1Mi"]).success();
    site.run(&["quota", "set", "rival", "--weight=1"]).success();
    let id =
        submit(&site, "large", "head -c 2000000 /dev/zero >out", "outputs: out, account: acme");
    let result = site.run(&["job", "wait", &id, "--timeout=2m"]);
    assert!(result.code == 125 && result.err.contains("acme may store 1.0 MiB"), "{result:?}");
    site.run(&["quota", "set", "acme", "--no-storage-limit"]).success();
    await_output(&site, &["job", "show", &id], "at home");
    assert_eq!(site.json(&["quota", "show", "acme"])["stored_bytes"], 2_000_000);

    let token = site.run(&["user", "add", "eve", "--role=submitter", "--account=rival"]).success();
    with_input(&mut world.command(Path::new(FEDERATION), &["login", "-", "--name=eve"]), &token)
        .success();
    let reader = job_file(&world, "reader", "true", &format!("inputs: [{{job: {id}, from: out}}]"));
    let copy = world.text("copy");
    for args in
        [&["cp", &id, &copy][..], &["files", "ls", &id], &["files", "rm", &id], &["run", &reader]]
    {
        world.run(&[&["--context=eve", "job"], args].concat()).refused(3, "not-found");
    }
    let serve = ["--context=eve", "store", "serve", "--dir", &world.text("eve"), "--max=1Gi"];
    world.run(&serve).refused(4, "forbidden");
    folder_with(&world, "src", &[["a", "text"]]);
    let own = job_file(&world, "own", "cp src/a out", "inputs: [{from: src}], outputs: out");
    world.run(&["--context=eve", "job", "run", "--wait", &own]).success();
    world.run(&["--context=eve", "job", "cp", "own", &copy]).success();
}

#[test]
fn restored_site_continues_from_the_newest_checkpoint_in_its_store() {
    let world = World::new();
    let mut site = world.site(SitePlan { terms: SHORT_TERMS, ..SitePlan::small("berlin") });
    let _store = start_store(&site, "store", "1Gi");
    let script = format!(
        "test -e ckpt && {{ cp ckpt out; exit; }}\n\
         save() {{ echo $1 >ckpt; touch $SPILLWAY_CHECKPOINT_FILE; }}\n\
         save old; until test -e {}; do sleep 0.1; done; save newest; sleep 1000",
        world.text("go")
    );
    let id = submit(&site, "train", &script, "outputs: out, checkpoint: {path: ckpt}");
    await_output(&site, &["job", "show", &id], "Last checkpoint");
    site.run(&["backup", &world.text("backup")]).success();
    let _later = start_store(&site, "later", "1Gi");
    fs::write(world.path("go"), "").unwrap();
    await_output(&site, &["job", "show", &id], "(1 file, 7 B)");

    site.kill_controllers();
    let Controller { address, dir: old, .. } = site.controllers.remove(0);
    let dir = world.text("restored");
    let restore = ["restore", &world.text("backup"), "--dir", &dir, "--authority", &old];
    world.run(&[&restore[..], &["--listen", &address]].concat()).success();
    let mut restored = world.controller("restored", &dir);
    restored.start();
    await_store(&site, "later");
    site.run_with_retries(&["job", "wait", &id]);
    assert_eq!(fetch(&site, "train:out"), "newest\n");
}
