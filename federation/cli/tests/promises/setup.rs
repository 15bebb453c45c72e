//! A controller's directory is set up completely or not at all, and a dead controller's address can
//! be reused.

use std::fs::{self, File};
use std::path::Path;

use crate::promises::harness::cluster::{FEDERATION, PATIENCE, SitePlan, World, free_address};
use crate::promises::harness::process::{Daemon, await_that, with_environment};

/// The file that marks a directory as incomplete.
const MARKER: &str = "unfinished-setup";

#[test]
fn init_and_restore_leave_nothing_if_the_context_cannot_be_written() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 0, ..SitePlan::small("berlin") });
    let backup = world.text("berlin.backup");
    site.run(&["backup", &backup]).success();
    // Not even root can open a directory as the lock file.
    fs::create_dir(world.path("blocked.toml.lock")).unwrap();
    let blocked = world.text("blocked.toml");
    let authority = &site.controllers[0].dir;
    let commands: [&[&str]; 2] =
        [&["init", "--site", "giga"], &["restore", &backup, "--authority", authority, "--force"]];
    for command in commands {
        let dir = world.text(command[0]);
        let line = [command, &["--listen", "127.0.0.1:9", "--dir", &dir]].concat();
        let result = world.run(&[&line[..], &["--config", &blocked]].concat());
        assert!(result.code != 0 && result.err.contains("nothing was changed"), "{result:?}");
        assert!(!Path::new(&dir).exists(), "{command:?}");
        world.run(&[&line[..], &["--config", &world.text("other.toml")]].concat()).success();
    }
}

#[test]
fn a_killed_init_can_be_repeated() {
    let world = World::new();
    let dir = world.text("c1");
    let address = free_address();
    let init = ["init", "--site", "berlin", "--listen", &address, "--dir", &dir];
    let check = ["serve", "--dir", &dir, "--check"];
    // The lock on the configuration blocks `init` after it has written the keys.
    let lock = File::create(world.path("config.toml.lock")).unwrap();
    lock.lock().unwrap();
    let mut first = Daemon::new("init", Path::new(FEDERATION), &init, &world.config());
    first.start();
    await_that("the keys are written", PATIENCE, || world.path("c1/founding.pb").exists());
    let second = world.run(&init);
    assert!(second.refused(5, "conflict").err.contains("another command"), "{second:?}");
    first.kill();
    drop(lock);
    let result = world.run(&check);
    assert!(result.refused(3, "not-found").err.contains("has not finished"), "{result:?}");
    world.run(&init).success();

    // The state one step later: the context is written, and the directory is not yet committed.
    let config = fs::read_to_string(world.config()).unwrap();
    let inside =
        config.replace(&world.text("config.toml.credentials/berlin"), &format!("{dir}/admin"));
    assert_ne!(inside, config);
    fs::write(world.config(), inside).unwrap();
    fs::rename(world.path("c1/controller.toml"), world.path("c1").join(MARKER)).unwrap();
    world.run(&init).success();
    world.run(&check).success();

    world.run(&init).refused(5, "conflict");
    world.run(&check).success();
}

#[test]
fn init_deletes_nothing_that_an_interrupted_setup_did_not_write() {
    let world = World::new();
    let dir = world.text("c1");
    let init = ["init", "--no-context", "--site", "a", "--listen", "127.0.0.1:9", "--dir", &dir];
    world.run(&init).success();
    fs::remove_file(world.path("c1/controller.toml")).unwrap();
    world.run(&init).refused(5, "conflict");
    fs::write(world.path("c1").join(MARKER), "").unwrap();
    fs::write(world.path("c1/notes.txt"), "").unwrap();
    world.run(&init).refused(5, "conflict");
    fs::create_dir(world.path("c1/archive")).unwrap();
    fs::rename(world.path("c1/notes.txt"), world.path("c1/archive/copied")).unwrap();
    world.run(&init).refused(5, "conflict");
    assert!(world.path("c1/authority").is_dir());
}

#[test]
fn a_controller_with_a_dead_disk_is_replaced_at_its_address() {
    let world = World::new();
    let mut site = world.site(SitePlan { controllers: 3, nodes: 0, ..SitePlan::small("berlin") });
    let address = site.controllers[2].address.clone();
    let dir = site.controllers[2].dir.clone();
    let spare = world.text("spare");
    let alive = site.run(&["controller", "replace", "c3", "--listen", &address, "--dir", &spare]);
    alive.refused(5, "conflict");
    assert_eq!(fs::read_dir(&spare).unwrap().count(), 0, "a refusal leaves no request behind");

    site.controllers[2].daemon.kill();
    fs::remove_dir_all(&dir).unwrap();
    fs::create_dir_all(Path::new(&dir).join("lost+found")).unwrap();
    let result = site.run(&["controller", "add", "--listen", &address, "--dir", &dir]);
    assert!(result.refused(5, "conflict").err.contains("controller replace c3"), "{result:?}");
    // A request that never reached the site does not tie the directory to its address.
    let unsent =
        ["--listen", "127.0.0.1:9", "--dir", &dir, "--server", &address, "--timeout", "1s"];
    assert_ne!(site.run(&[&["controller", "replace", "c3"], &unsent[..]].concat()).code, 0);
    assert!(Path::new(&dir).join("joining").exists());

    let metrics = free_address();
    let replace =
        ["controller", "replace", "c3", "--listen", &address, "--dir", &dir, "--metrics", &metrics];
    await_that("the leader gives c3 up", PATIENCE, || site.run(&replace).out == "c4\n");
    site.controllers[2].daemon.start();
    await_that("c4 votes in place of c3", PATIENCE, || {
        let rows = site.list(&["controller", "ls"]);
        let ready = rows.iter().filter(|row| row["state"] == "ready");
        ready.map(|row| &row["id"]).eq(["c1", "c2", "c4"].iter()) && rows.len() == 3
    });
    site.controllers[0].daemon.kill();
    await_that("c2 and c4 are a majority", PATIENCE, || {
        site.run(&["node", "ls", "--timeout", "5s"]).code == 0
    });
}

#[test]
fn no_controller_outlives_a_killed_benchmark() {
    let world = World::new();
    let bench = Daemon::new("bench", Path::new(FEDERATION), &["bench"], &world.config());
    let mut bench = bench.with("TMPDIR", world.path(""));
    bench.start();
    let marker = world.text("");
    await_that("two controllers", PATIENCE, || {
        with_environment(&[&marker, "NO_COLOR=1"]).len() >= 2
    });
    bench.kill();
    await_that("their end", PATIENCE, || with_environment(&[&marker]).is_empty());
}

#[test]
fn collections_shrink_when_jobs_nodes_users_and_peers_leave() {
    World::new().run_python("memory", "test_collections");
}
