//! Files survive the loss of a store, and damage to one.

use std::fs;
use std::path::{Path, PathBuf};

use super::{await_output, await_store, fetch, folder_with, start_store, submit, write_random};
use crate::promises::harness::cluster::{PATIENCE, Site, SitePlan, World};
use crate::promises::harness::process::{Daemon, await_that};

const RESUMING: &str = "test $SPILLWAY_EPOCH = 1 || { cat ckpt >out; exit 0; }\n\
                        echo 9000 >ckpt; touch $SPILLWAY_CHECKPOINT_FILE; exec sleep 1000";
const RESUMING_FIELDS: &str = "outputs: out, checkpoint: {path: ckpt}";

pub(super) fn await_copies(site: &Site<'_>) {
    await_that("each folder has two copies", PATIENCE, || {
        site.list(&["store", "ls"]).iter().all(|it| it["single_copy_folders"] == 0)
    });
}

fn lose(site: &Site<'_>, name: &str, mut store: Daemon) {
    store.kill();
    site.run_with_retries(&["store", "rm", name, "--force"]);
}

fn copy_text(site: &Site<'_>, name: &str, text: &str) {
    folder_with(site.world, "src", &[["a", text]]);
    submit(site, name, "cp src/a out", "inputs: [{from: src}], outputs: out");
    site.run_with_retries(&["job", "wait", name]);
}

/// The store's blocks that end with the text.
fn blocks_with(store: &Path, text: &str) -> Vec<PathBuf> {
    let scopes = fs::read_dir(store.join("blocks")).unwrap().flatten();
    let blocks = scopes.flat_map(|scope| fs::read_dir(scope.path())).flatten().flatten();
    let paths = blocks.map(|block| block.path());
    paths.filter(|path| fs::read(path).is_ok_and(|it| it.ends_with(text.as_bytes()))).collect()
}

fn flip_last_byte(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(path, bytes).unwrap();
}

#[test]
fn uploads_and_results_survive_the_loss_of_each_store_in_turn() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let first = start_store(&site, "first", "1Gi");
    copy_text(&site, "early", "one");
    let second = start_store(&site, "second", "1Gi");
    await_copies(&site);
    lose(&site, "first", first);
    let _third = start_store(&site, "third", "1Gi");
    await_copies(&site);
    copy_text(&site, "late", "two");
    site.run_with_retries(&["node", "drain", "b1", "--wait"]);
    lose(&site, "second", second);
    site.run_with_retries(&["node", "drain", "b1", "--undo"]);
    for [name, text] in [["early", "one"], ["late", "two"]] {
        assert_eq!(fetch(&site, &format!("{name}:out")), text);
        site.run_with_retries(&["job", "rerun", name, "--wait"]);
    }
}

#[test]
fn readers_and_the_scrub_find_damaged_blocks_and_the_copies_are_repaired() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _stores = ["first", "second"].map(|name| start_store(&site, name, "1Gi"));
    copy_text(&site, "one", "weights of one");
    copy_text(&site, "two", "weights of two");
    await_copies(&site);
    let damaged = [["first", "one"], ["second", "two"]];
    for [store, job] in damaged {
        let text = format!("weights of {job}");
        // Nothing reads the upload again, so only the scrub finds its damage.
        let blocks: [PathBuf; 2] = blocks_with(&world.path(store), &text).try_into().unwrap();
        for path in blocks {
            flip_last_byte(&path);
        }
        assert_eq!(fetch(&site, &format!("{job}:out")), text);
    }
    for [store, job] in damaged {
        await_that("the blocks are repaired", PATIENCE, || {
            blocks_with(&world.path(store), &format!("weights of {job}")).len() == 2
        });
    }
}

#[test]
fn two_copies_with_different_damaged_blocks_repair_each_other() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let names = ["first", "second"];
    let _stores = names.map(|name| start_store(&site, name, "1Gi"));
    let script = "mkdir out; for name in first second; do \
                  { head -c 6000000 /dev/urandom; printf end-$name; } >out/$name; done";
    submit(&site, "train", script, "outputs: out");
    site.run_with_retries(&["job", "wait", "train"]);
    await_copies(&site);
    // The node would send the result again.
    site.run_with_retries(&["node", "drain", "b1", "--wait"]);
    for name in names {
        flip_last_byte(&blocks_with(&world.path(name), &format!("end-{name}"))[0]);
    }
    site.run(&["job", "cp", "train", &world.text("copy")]).success();
    for name in names {
        let end = format!("end-{name}");
        assert!(fs::read(world.path("copy/out").join(name)).unwrap().ends_with(end.as_bytes()));
        await_that("the block is repaired", PATIENCE, || {
            !blocks_with(&world.path(name), &end).is_empty()
        });
    }
}

#[test]
fn a_reader_of_the_only_copy_is_told_that_it_was_lost() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "only", "1Gi");
    let folder = folder_with(&world, "images", &[["a", "pixels"]]);
    site.run_with_retries(&["data", "push", folder.to_str().unwrap(), "admin/images"]);
    flip_last_byte(&blocks_with(&world.path("only"), "pixels")[0]);
    let pull = site.run(&["data", "pull", "admin/images", &world.text("copy")]);
    assert!(pull.err.contains("lost"), "{}", pull.err);
    assert!(!world.path("copy/a").exists());
}

#[test]
fn a_damaged_block_that_a_peer_refuses_is_repaired_and_sent_again() {
    let world = World::new();
    let home = world.site(SitePlan::small("berlin"));
    let host = world.site(SitePlan {
        extra: &["--lend=all=64"],
        has_store: true,
        ..SitePlan::small("giga")
    });
    let names = ["first", "second"];
    let _stores = names.map(|name| start_store(&home, name, "1Gi"));
    let script = "mkdir out; for name in first second; do \
                  { head -c 600000 /dev/urandom; printf end-$name; } >out/$name; done";
    submit(&home, "prepare", script, "outputs: out");
    home.run_with_retries(&["job", "wait", "prepare"]);
    await_copies(&home);
    home.run_with_retries(&["node", "drain", "b1", "--wait"]);
    for name in names {
        flip_last_byte(&blocks_with(&world.path(name), &format!("end-{name}"))[0]);
    }
    home.joins(&host);
    let fields = "inputs: [{job: prepare, from: out, to: data}], outputs: ends";
    submit(&home, "train", "{ tail -c 9 data/first; tail -c 10 data/second; } >ends", fields);
    home.run_with_retries(&["job", "wait", "train"]);
    assert_eq!(fetch(&home, "train:ends"), "end-firstend-second");
}

#[test]
fn a_node_sends_the_checkpoint_again_that_the_only_store_of_its_home_has_lost() {
    let world = World::new();
    let home = world.site(SitePlan::small("berlin"));
    let host = world.site(SitePlan {
        extra: &["--lend=all=64"],
        has_store: true,
        ..SitePlan::small("giga")
    });
    home.joins(&host);
    let first = start_store(&home, "first", "1Gi");
    for site in ["berlin", "giga"] {
        submit(
            &home,
            site,
            RESUMING,
            &format!("{RESUMING_FIELDS}, placement: {{sites: [{site}]}}"),
        );
        await_output(&home, &["job", "show", site], "Last checkpoint");
    }
    lose(&home, "first", first);
    await_output(&home, &["job", "show", "giga"], "Checkpoint lost");
    let _second = start_store(&home, "second", "1Gi");
    for name in ["berlin", "giga"] {
        await_output(&home, &["job", "show", name], "Last checkpoint");
        home.run_with_retries(&["job", "restart", name]);
        home.run_with_retries(&["job", "wait", name]);
        assert_eq!(fetch(&home, &format!("{name}:out")), "9000\n");
        assert!(home.job(name)["files"]["lost_checkpoint"].is_null());
    }
}

#[test]
fn with_one_store_up_work_continues_and_the_node_keeps_the_results() {
    let world = World::new();
    let mut site = world.site(SitePlan::small("berlin"));
    let first = start_store(&site, "first", "1Gi");
    let mut second = start_store(&site, "second", "1Gi");
    second.kill();
    await_output(&site, &["store", "ls"], "down");
    copy_text(&site, "train", "model");
    await_output(&site, &["doctor"], "without a second copy: no other store is up");
    site.run_with_retries(&["node", "drain", "b1", "--wait"]);
    site.agents[0].kill();
    lose(&site, "first", first);
    assert_eq!(site.job("train")["files"]["results"], "gone");
    second.start();
    await_store(&site, "second");
    site.agents[0].start();
    await_output(&site, &["job", "show", "train"], "at home");
    assert_eq!(fetch(&site, "train:out"), "model");
}

#[test]
fn a_job_is_told_that_its_checkpoint_is_lost() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let first = start_store(&site, "first", "1Gi");
    submit(&site, "train", RESUMING, RESUMING_FIELDS);
    await_output(&site, &["job", "show", "train"], "Last checkpoint");
    site.run_with_retries(&["node", "drain", "b1"]);
    site.run_with_retries(&["job", "restart", "train"]);
    site.run_with_retries(&["node", "drain", "b1", "--wait"]);
    lose(&site, "first", first);
    let _second = start_store(&site, "second", "1Gi");
    site.run_with_retries(&["node", "drain", "b1", "--undo"]);
    site.run_with_retries(&["job", "wait", "train"]);
    let logs = site.run(&["job", "logs", "train"]);
    assert!(logs.err.contains("spillway: the last checkpoint was lost"), "{logs:?}");
    await_output(&site, &["job", "show", "train"], "its only copy was in the store first");
}

#[test]
fn stores_without_the_space_for_second_copies_take_as_much_as_before_and_say_so() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _stores = ["first", "second"].map(|name| start_store(&site, name, "5Mi"));
    site.run_with_retries(&["node", "drain", "b1"]);
    let names = ["a", "b", "c", "d"];
    for name in names {
        write_random(&world.path("src/data"), 2);
        submit(&site, name, "test -s src/data", "inputs: [{from: src}]");
    }
    let listing = site.run(&["store", "ls"]);
    assert!(listing.err.contains("4.0 MiB of files without a second copy"), "{listing:?}");
    let _third = start_store(&site, "third", "1Gi");
    await_copies(&site);
    site.run_with_retries(&["node", "drain", "b1", "--undo"]);
    for name in names {
        site.run_with_retries(&["job", "wait", name]);
    }
}

#[test]
fn a_running_store_that_loses_its_disk_is_down() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _stores = ["first", "second"].map(|name| start_store(&site, name, "1Gi"));
    copy_text(&site, "train", "model");
    await_copies(&site);
    fs::rename(world.path("first"), world.path("unmounted")).unwrap();
    await_output(&site, &["doctor"], "without a second copy: no other store is up");
    assert_eq!(fetch(&site, "train:out"), "model");
    fs::rename(world.path("unmounted"), world.path("first")).unwrap();
    await_copies(&site);
}
