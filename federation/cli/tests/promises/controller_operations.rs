//! Operations on a group of controllers, and operators' mistakes.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;
use serde_json::Value;

use crate::promises::harness::cluster::{
    CommandResult, Controller, FEDERATION, PATIENCE, Site, SitePlan, World, free_address,
};
use crate::promises::harness::process::{await_some, await_that, catches};
use crate::promises::harness::work::{FOR_EVER, Work};

/// Terms so short that a test can wait until all leases from before a restore have expired.
const TERMS: &[&str] =
    &["--node-lease=8s", "--loan-term=8s", "--suspect-node-after=3s", "--suspect-peer-after=3s"];

/// Every file below a directory with its contents, except the files that each start writes.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().flatten() {
        let path = entry.path();
        let name = entry.file_name();
        if path.is_dir() {
            found.extend(contents(&path));
        } else if name != "LOCK" && name != "metrics.addr" {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

/// Runs a command that must fail, and checks that it changes nothing below a directory.
#[track_caller]
fn unchanged(dir: &str, run: impl FnOnce() -> CommandResult) -> CommandResult {
    let before = contents(Path::new(dir));
    let result = run();
    assert!(contents(Path::new(dir)) == before, "{dir} has changed: {result:?}");
    assert!(result.code != 0 && result.err.contains("hint: "), "{result:?}");
    result
}

fn ids(site: &Site<'_>) -> Vec<String> {
    let listed = site.list(&["controller", "ls"]);
    listed.iter().map(|it| it["id"].as_str().unwrap().to_owned()).collect()
}

/// The exit code and the findings of `federation doctor`.
fn findings(site: &Site<'_>, args: &[&str]) -> (i32, Vec<Value>) {
    let result = site.run(&[&["doctor", "-o", "json"], args].concat());
    let document: Value = serde_json::from_str(&result.out).unwrap_or_default();
    (result.code, document["items"].as_array().cloned().unwrap_or_default())
}

#[test]
fn a_dead_controller_is_replaced_and_a_minority_serves_only_stale_reads() {
    let world = World::new();
    let plan = SitePlan { controllers: 3, nodes: 0, ..SitePlan::small("berlin") };
    let mut site = world.site(plan);
    let rows = await_some("all are ready", PATIENCE, || {
        let rows = site.list(&["controller", "ls"]);
        let ready =
            rows.iter().filter(|it| it["state"] == "ready" && it["lag"].as_u64() < Some(50));
        (ready.count() == 3).then_some(rows)
    });
    let leader = await_some("one leads", PATIENCE, || site.leader());
    let next = (leader + 1) % 3;
    let to = rows.iter().find(|it| it["address"] == site.controllers[next].address.as_str());
    let to = to.unwrap()["id"].as_str().unwrap().to_owned();
    await_that("it leads", PATIENCE, || {
        site.run(&["controller", "transfer", &to]).code == 0 && site.leader() == Some(next)
    });
    await_that("doctor finds nothing", PATIENCE, || findings(&site, &[]).0 == 0);

    let alive = rows.iter().find(|it| it["id"] != to.as_str()).unwrap();
    let alive = alive["id"].as_str().unwrap();
    let listen = free_address();
    let dir = world.text("berlin-controller-4");
    let replace = |site: &Site<'_>, id: &str| {
        site.run(&["controller", "replace", id, "--listen", &listen, "--dir", &dir])
    };
    replace(&site, alive).refused(5, "conflict");
    let dead = (next + 1) % 3;
    let id_of = |address: &str| {
        let row = rows.iter().find(|it| it["address"] == address).unwrap();
        row["id"].as_str().unwrap().to_owned()
    };
    let dead_id = id_of(&site.controllers[dead].address);
    let third_id = id_of(&site.controllers[(next + 2) % 3].address);
    site.controllers[dead].daemon.kill();
    await_that("its death is noticed", PATIENCE, || {
        site.list(&["controller", "ls"])
            .iter()
            .any(|it| it["id"] == dead_id.as_str() && it["heard_ms"].as_u64() > Some(3_000))
    });
    let result = site.run(&["controller", "remove", &third_id]);
    result.refused(5, "conflict");
    assert!(result.err.contains("2 voters of which 1 answer, and a quorum needs 2"), "{result:?}");
    let (code, found) = findings(&site, &[]);
    assert_eq!(code, 1, "{found:?}");
    assert!(found.iter().any(|it| it["check"] == "majority" && it["level"] == "warn"));

    let id = replace(&site, &dead_id).success();
    let mut daemon = world.controller("new", &dir);
    daemon.start();
    let mut old = site.controllers.remove(dead);
    site.controllers.push(Controller { daemon, address: listen.clone(), dir: dir.clone() });
    await_that("the new one is in, and the old one is out", PATIENCE, || {
        let rows = site.list(&["controller", "ls"]);
        let is_new = |it: &&Value| it["id"] == id.trim() && it["voter"] == true;
        rows.len() == 3 && rows.iter().any(|it| is_new(&it)) && !ids(&site).contains(&dead_id)
    });
    let again = site.run(&["controller", "remove", &dead_id]);
    again.refused(3, "not-found");
    old.daemon.start();
    await_that("it says that it was removed", PATIENCE, || {
        old.daemon.log_text().contains("this controller was removed from its site")
    });
    drop(old);

    for controller in &mut site.controllers[..2] {
        controller.daemon.kill();
    }
    assert_only_stale_reads(&world, &site, id.trim());
}

/// Checks a site in which only the controller `id` of three is left.
fn assert_only_stale_reads(world: &World, site: &Site<'_>, id: &str) {
    let ls = |more: &[&str]| site.run(&[&["node", "ls", "--timeout", "4s"], more].concat());
    let result = ls(&[]);
    assert_eq!(result.code, 7, "{result:?}");
    assert!(result.err.contains("--stale"), "{result:?}");
    let result = ls(&["--stale", "-o", "json"]).success();
    let result: Value = serde_json::from_str(&result).unwrap();
    assert!(result["stale"] == true && result["revision"].as_u64() > Some(0), "{result}");
    assert!(result["age_ms"].is_u64() && result["controller"] == id, "{result}");
    let result = site.json(&["controller", "ls"]);
    assert_eq!(result["stale"], true, "{result}");
    let unreachable = |it: &&Value| it["state"] == "unreachable";
    assert_eq!(
        result["items"].as_array().unwrap().iter().filter(unreachable).count(),
        2,
        "{result}"
    );
    let (code, found) = findings(site, &[]);
    assert_eq!(code, 1, "{found:?}");
    assert!(found.iter().all(|it| it["check"] != "exchanges"), "unchecked, but listed: {found:?}");
    let file = world.text("stale.backup");
    site.run(&["backup", &file, "--timeout", "4s"]).refused(7, "not-leader");
    assert!(!Path::new(&file).exists());
    site.run(&["backup", &file, "--stale"]).success();
    site.run(&["node", "drain", "absent", "--stale"]).refused(2, "invalid-argument");
}

#[test]
fn a_controller_reloads_its_settings_and_ignores_invalid_ones() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 0, ..SitePlan::small("berlin") });
    let controller = &site.controllers[0];
    let file = Path::new(&controller.dir).join("controller.toml");
    let text = fs::read_to_string(&file).unwrap();
    for (more, expected_text) in [
        ("\n[ended_jobs]\nkeep = 7\n", "jobs: 7"),
        ("\n[ended_jobs]\nkeep = seven\n", "keeping the current configuration"),
    ] {
        fs::write(&file, format!("{text}{more}")).unwrap();
        controller.daemon.send(Signal::HUP);
        await_that(expected_text, PATIENCE, || {
            controller.daemon.log_text().contains(expected_text)
        });
    }
    fs::write(&file, text.replace("metrics = ", "metrics = \"127.0.0.1:1\" # ")).unwrap();
    controller.daemon.send(Signal::HUP);
    let later = "changed=\"metrics\"";
    await_that("what needs a start is told", PATIENCE, || {
        controller.daemon.log_text().contains(later)
    });
    site.run(&["job", "ls"]).success();
}

#[test]
fn a_lost_site_is_restored_from_its_backup_and_runs_nothing_twice() {
    let world = World::new();
    let mut site = world.site(SitePlan { terms: TERMS, ..SitePlan::small("berlin") });
    let job = site.submit(Work::new("work", 2, FOR_EVER));
    site.await_running(&job, 1, PATIENCE);
    let file = world.text("berlin.backup");
    site.run(&["backup", &file]).success();
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let bytes = fs::read(&file).unwrap();
    site.run(&["backup", &file]).refused(5, "conflict");
    assert_eq!(fs::read(&file).unwrap(), bytes);
    site.run(&["backup", &file, "--force"]).success();
    let shown: Value = {
        let out = world.run(&["backup", "show", &file, "-o", "json"]).success();
        serde_json::from_str(&out).unwrap()
    };
    assert_eq!((&shown["site"], &shown["jobs"]), (&"berlin".into(), &1.into()), "{shown}");
    assert_ne!(site.run(&["backup", &world.text("absent/berlin.backup")]).code, 0);

    let whole = fs::read(&file).unwrap();
    let damaged = world.text("damaged.backup");
    let old = site.controllers[0].dir.clone();
    let dir = world.text("restored");
    let address = site.controllers[0].address.clone();
    let restore = |file: &str, dir: &str, authority: &str| {
        let args = ["restore", file, "--dir", dir, "--authority", authority];
        world.run(&[&args[..], &["--listen", &address]].concat())
    };
    for end in [0, 10, whole.len() / 2, whole.len() - 1] {
        fs::write(&damaged, &whole[..end]).unwrap();
        world.run(&["backup", "show", &damaged]).refused(2, "invalid-argument");
        restore(&damaged, &dir, &old).refused(2, "invalid-argument");
    }
    for at in [9, 40, whole.len() / 2, whole.len() - 2] {
        let mut bytes = whole.clone();
        bytes[at] ^= 1;
        fs::write(&damaged, bytes).unwrap();
        world.run(&["backup", "show", &damaged]).refused(2, "invalid-argument");
    }
    let result = restore(&file, &dir, &old);
    result.refused(5, "conflict");
    assert!(result.err.contains("still running"), "{result:?}");
    let other = world.text("paris");
    world.run(&["init", "--site", "paris", "--listen", &free_address(), "--dir", &other]).success();
    site.kill_controllers();
    unchanged(&old, || restore(&file, &old, &old)).refused(5, "conflict");
    unchanged(&other, || restore(&file, &dir, &other)).refused(5, "conflict");
    assert!(!Path::new(&dir).exists(), "nothing is left of what was refused");

    restore(&file, &dir, &old).success();
    let mut daemon = world.controller("restored", &dir);
    daemon.start();
    site.controllers[0] = Controller { daemon, address: address.clone(), dir: dir.clone() };
    await_that("the job is known", PATIENCE, || site.run(&["job", "show", &job]).code == 0);
    assert_eq!(site.job(&job)["state"], "queued");
    let epoch = await_some("it runs again", PATIENCE, || {
        let job = site.job(&job);
        (job["state"] == "running").then(|| job["epoch"].as_u64().unwrap())
    });
    assert!(epoch > 1_000, "{epoch}");
    world.witness().assert_no_overlap();
    let (code, found) = findings(&site, &["--dir", &dir]);
    assert_eq!(code, 0, "{found:?}");
    let id = ids(&site).remove(0);
    assert_eq!(id, "c1000");
    let listen = free_address();
    let dir = world.text("second");
    let added = site.run(&["controller", "add", "--listen", &listen, "--dir", &dir]).success();
    assert_eq!(added.trim(), "c1001");
}

#[test]
fn old_backups_are_pruned_and_an_interrupted_one_leaves_nothing() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 0, ..SitePlan::small("berlin") });
    let dir = world.text("dated");
    let files: Vec<String> =
        (0..3).map(|_| site.run(&["backup", &dir, "--keep", "2"]).success()).collect();
    let kept: Vec<bool> = files.iter().map(|file| Path::new(file.trim()).exists()).collect();
    assert_eq!(kept, [false, true, true]);

    site.controllers[0].daemon.send(Signal::STOP);
    assert_ne!(site.run(&["backup", &dir, "--keep", "1", "--timeout", "1s"]).code, 0);
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 2, "a failed backup deletes nothing");

    let file = world.text("berlin.backup");
    let args = ["--context", "berlin", "backup", &file];
    let mut child = world.command(Path::new(FEDERATION), &args).spawn().unwrap();
    await_that("it handles SIGINT", PATIENCE, || catches(child.id(), Signal::INT));
    crate::promises::harness::process::send(child.id(), Signal::INT);
    assert_ne!(child.wait().unwrap().code(), Some(0));
    site.controllers[0].daemon.send(Signal::CONT);
    let left: Vec<_> = fs::read_dir(world.path("")).unwrap().flatten().collect();
    assert!(left.iter().all(|it| !it.file_name().to_string_lossy().contains("backup")), "{left:?}");
}

/// CRC32C, bit by bit.
fn crc32c(bytes: &[u8]) -> u32 {
    let bit = |crc: u32, _| if crc & 1 == 1 { crc >> 1 ^ 0x82f6_3b78 } else { crc >> 1 };
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), bit))
}

#[test]
fn a_foreign_or_damaged_data_directory_is_refused_and_left_unchanged() {
    let world = World::new();
    let mut site = world.site(SitePlan { nodes: 0, ..SitePlan::small("berlin") });
    let mut other = world.site(SitePlan { nodes: 0, ..SitePlan::small("paris") });
    site.kill_controllers();
    other.kill_controllers();
    let own = site.controllers[0].dir.clone();
    let theirs = other.controllers[0].dir.clone();
    let own_path = Path::new(&own);
    let theirs = Path::new(&theirs);
    let serve = || world.run(&["serve", "--dir", &own]);
    let swap = |from: &Path, to: &Path| {
        let status = Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap();
        assert!(status.success());
    };
    let kept = world.path("kept");
    let refused = |what: &str, code: i32, message: &str| {
        let refusal = unchanged(&own, serve);
        assert_eq!(refusal.code, code, "{what}: {refusal:?}");
        assert!(refusal.err.contains(message), "{what}: {refusal:?}");
        let (code, found) = findings(&site, &["--dir", &own]);
        assert_eq!(code, 1, "{what}: {found:?}");
        fs::remove_dir_all(own_path).unwrap();
        swap(&kept, own_path);
    };
    swap(own_path, &kept);

    fs::remove_dir_all(own_path.join("wal")).unwrap();
    refused("the log is gone", 5, "controller replace c1");
    for entry in fs::read_dir(own_path.join("wal")).unwrap().flatten() {
        if entry.file_name() != "owner" {
            fs::remove_file(entry.path()).unwrap();
        }
    }
    let refusal = serve();
    refusal.refused(5, "conflict");
    assert!(refusal.err.contains("is empty"), "{refusal:?}");
    fs::remove_dir_all(own_path).unwrap();
    swap(&kept, own_path);

    fs::remove_dir_all(own_path.join("wal")).unwrap();
    swap(&theirs.join("wal"), &own_path.join("wal"));
    refused("the log of another site", 5, "c1 of paris");
    fs::remove_dir_all(own_path.join("identity")).unwrap();
    swap(&theirs.join("identity"), &own_path.join("identity"));
    refused("the keys of another site", 5, "is inconsistent");

    let segment = fs::read_dir(own_path.join("wal")).unwrap().flatten().map(|it| it.path());
    let segment = segment.filter(|it| it.extension().is_some_and(|it| it == "wal")).min().unwrap();
    let good = fs::read(&segment).unwrap();
    let mut bytes = good.clone();
    bytes[3] = b'9';
    let crc = crc32c(&bytes[..32]);
    bytes[32..36].copy_from_slice(&crc.to_le_bytes());
    fs::write(&segment, &bytes).unwrap();
    refused("a log of another version", 1, "format version '9'");
    let mut bytes = good;
    bytes[200] ^= 1;
    fs::write(&segment, &bytes).unwrap();
    refused("a flipped bit", 1, "corrupt");
    let name = "00000000000000000009-00000000000000000001.snapshot";
    fs::write(own_path.join("snapshots").join(name), b"spwsnap").unwrap();
    let refusal = serve();
    refusal.refused(1, "internal");
    assert!(refusal.err.contains(name) && refusal.err.contains("hint: "), "{refusal:?}");
    assert_eq!(fs::read(own_path.join("snapshots").join(name)).unwrap(), b"spwsnap");
    let (code, found) = findings(&site, &["--dir", &own]);
    assert_eq!(code, 1, "{found:?}");
    fs::remove_dir_all(own_path).unwrap();
    swap(&kept, own_path);
    fs::write(own_path.join("controller.toml"), b"site = 1").unwrap();
    refused("another configuration", 2, "controller.toml");

    site.start_controllers();
    site.await_up();
}

#[test]
fn an_ended_job_is_archived_with_its_output() {
    let world = World::new();
    let mut site = world.site(SitePlan { controllers: 3, ..SitePlan::small("berlin") });
    let id = site.submit(Work::new("old", 1, 3));
    site.await_state(&id, "finished", PATIENCE);
    assert!(site.list(&["job", "ls", "--archived"]).is_empty());

    site.kill_controllers();
    for controller in &site.controllers {
        let path = Path::new(&controller.dir).join("controller.toml");
        let text = fs::read_to_string(&path).unwrap();
        fs::write(path, text + "[ended_jobs]\nkeep = 0\nmin_age_seconds = 0\n").unwrap();
    }
    site.start_controllers();
    let listed = |site: &Site<'_>| site.list(&["job", "ls", "--archived"]);
    await_that("it leaves", PATIENCE, || site.leader().is_some() && listed(&site).len() == 1);
    site.kill_controllers();
    site.start_controllers();
    await_that("the site leads again", PATIENCE, || site.leader().is_some());
    assert_eq!(listed(&site)[0]["id"], id.as_str());
    assert!(site.list(&["job", "ls"]).is_empty());
    assert_eq!(site.job(&id)["exit_code"], 0);
    assert_eq!(site.job(&listed(&site)[0]["number"].to_string())["id"], id.as_str());
    // The node's agent has to find a controller again.
    let output = || site.run(&["job", "logs", &id]);
    await_that("its output is read", PATIENCE, || output().out == "line 1\nline 2\nline 3\n");
}

#[test]
fn an_invalid_setting_prevents_the_start_of_a_controller() {
    let world = World::new();
    let listen = free_address();
    let dir = world.text("c1");
    world.run(&["init", "--site", "berlin", "--listen", &listen, "--dir", &dir]).success();
    let path = Path::new(&dir).join("controller.toml");
    let text = fs::read_to_string(&path).unwrap();
    for (line, named) in [("keep = -1", "keep"), ("kept = 1", "kept")] {
        fs::write(&path, format!("{text}[ended_jobs]\n{line}\n")).unwrap();
        let result = unchanged(&dir, || world.run(&["serve", "--dir", &dir]));
        assert!(result.err.contains("controller.toml") && result.err.contains(named), "{result:?}");
    }
}

#[test]
fn a_submission_of_several_files_to_a_follower_reaches_the_leader() {
    let world = World::new();
    let site = world.site(SitePlan { controllers: 3, ..SitePlan::small("berlin") });
    site.await_up();
    let leader = await_some("one leads", PATIENCE, || site.leader());
    let follower = &site.controllers[(leader + 1) % 3].address;
    let first = world.job_file(Work::new("first", 1, 1));
    let second = world.job_file(Work::new("second", 1, 1));

    let run = ["job", "run", "--server", follower, "--timeout=60s", "-o", "name", &first, &second];
    assert_eq!(site.run(&run).success().lines().count(), 2);
}
