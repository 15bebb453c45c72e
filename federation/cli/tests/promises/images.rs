//! Jobs with an image from a registry. The agent's own tests cover what a container can reach.

use std::fs;
use std::path::Path;

use rustix::process::Signal;
use serde_json::Value;

use crate::promises::harness::cluster::{
    CommandResult, FEDERATION, PATIENCE, SHORT_TERMS, Site, SitePlan, World, free_address,
    own_address,
};
use crate::promises::harness::disk::Disk;
use crate::promises::harness::leaks::files_with;
use crate::promises::harness::process::{await_some, await_that, of_job};
use crate::promises::harness::registry::{Gate, HOST, PASSWORD, Registry, with_input};

/// The form in which Podman sends the login.
const ENCODED_LOGIN: &str = "YWRhOm9ubHktZm9yLXRoaXMtdGVzdA==";

pub(crate) fn site_without_nodes(world: &World, plan: SitePlan) -> Site<'_> {
    let site = world.site(SitePlan { isolates: true, nodes: 0, ..plan });
    for account in ["acme", "rival"] {
        site.run_with_retries(&["quota", "set", account, "--weight=1"]);
    }
    site
}

/// Submits a job of `acme/vision`, unless `flags` name another account.
pub(crate) fn submit(site: &Site<'_>, image: &str, command: &str, flags: &[&str]) -> String {
    let file = site.world.file(&format!(
        "apiVersion: spillway/v1\nkind: Job\nmetadata: {{name: in-image}}\nspec:\n  account: acme/vision\n  \
         run: {{image: '{image}', command: {command:?}}}\n"
    ));
    site.run(&[&["job", "run", &file, "-o", "name"], flags].concat()).success().trim().to_owned()
}

#[track_caller]
pub(crate) fn output(site: &Site<'_>, id: &str) -> String {
    site.run(&["job", "wait", id, "--timeout=2m"]).success();
    site.run(&["job", "logs", id]).success()
}

#[track_caller]
fn assert_refused(site: &Site<'_>, id: &str, cause: &str, message: &str) {
    let job = site.await_state(id, "refused", PATIENCE);
    assert!(job["cause"] == cause && job["epoch"] == 1, "{job}");
    assert!(job["reason"].as_str().unwrap().contains(message), "{job}");
}

pub(crate) fn await_attempt(site: &Site<'_>, id: &str, cause: &str) -> Value {
    await_some(cause, PATIENCE, || {
        site.job(id)["attempts"].as_array()?.iter().find(|it| it["cause"] == cause).cloned()
    })
}

#[track_caller]
fn assert_no_password_below(directory: &Path) {
    for text in [PASSWORD, ENCODED_LOGIN] {
        let found = files_with(directory, text);
        assert!(found.is_empty(), "{found:?}");
    }
}

fn assert_no_password_in_processes() {
    for process in fs::read_dir("/proc").unwrap().flatten() {
        for file in ["cmdline", "environ"] {
            let bytes = fs::read(process.path().join(file)).unwrap_or_default();
            let text = String::from_utf8_lossy(&bytes);
            assert!(!text.contains(PASSWORD) && !text.contains(ENCODED_LOGIN), "{process:?}");
        }
    }
}

#[test]
fn private_image_is_pulled_once_and_only_for_accounts_with_a_login() {
    let world = World::new();
    let Some(mut registry) = Registry::start(&world) else { return };
    let mut site = site_without_nodes(&world, SitePlan::small("berlin"));
    registry.add_node(&mut site, "b1", &registry.address, &[]);
    let digest = registry.push("private:1", "echo secret >model");
    let tagged = format!("{HOST}/private:1");
    let pinned = format!("{HOST}/private@{digest}");

    registry.log_in(&site, "wrong", &["--account=acme"]).success();
    assert_refused(&site, &submit(&site, &tagged, "true", &[]), "registry-login", "unauthorized");
    registry.log_in(&site, PASSWORD, &["--account=acme"]).success();
    registry.log_in(&site, PASSWORD, &["--account=acmee"]).refused(3, "not-found");
    let unknown = submit(&site, &format!("{HOST}/private:2"), "true", &[]);
    assert_refused(&site, &unknown, "image", "manifest unknown");

    let both = [&tagged, &pinned].map(|image| submit(&site, image, "cat /model", &[]));
    assert_eq!(both.each_ref().map(|id| output(&site, id)), ["secret\n", "secret\n"]);
    assert_eq!(site.job(&both[0])["attempts"][0]["image_digest"], digest);
    let downloads = registry.downloads();
    assert!(downloads >= 3, "two layers and the configuration");
    assert_eq!(output(&site, &submit(&site, &tagged, "cat /model", &[])), "secret\n");
    assert!(registry.downloads() <= downloads + 1, "only the configuration is read again");
    for image in [&tagged, &pinned] {
        let of_rival = submit(&site, image, "cat /model", &["--account=rival"]);
        assert_refused(&site, &of_rival, "registry-login", "unauthorized");
    }

    registry.daemon.kill();
    assert_eq!(output(&site, &submit(&site, &pinned, "cat /model", &[])), "secret\n");
    let waiting = submit(&site, &tagged, "cat /model", &["--retries=0"]);
    let attempt = await_attempt(&site, &waiting, "registry");
    assert!(attempt["outcome"].as_str().unwrap().contains("connection refused"), "{attempt}");
    registry.serve();
    assert_eq!(output(&site, &waiting), "secret\n");

    site.run(&["registry", "logout", HOST, "--account=acme"]).success();
    assert_eq!(site.list(&["registry", "ls"]), Vec::<Value>::new());
    assert_refused(&site, &submit(&site, &pinned, "true", &[]), "registry-login", "unauthorized");
    registry.log_in(&site, "guessed", &["--account=acme"]).success();
    assert_refused(&site, &submit(&site, &pinned, "true", &[]), "registry-login", "unauthorized");
}

#[test]
fn digest_in_a_manifest_reaches_only_the_layers_of_its_own_account() {
    let world = World::new();
    let Some(registry) = Registry::start(&world) else { return };
    let mut site = site_without_nodes(&world, SitePlan::small("berlin"));
    registry.add_node(&mut site, "b1", &registry.address, &[]);
    for account in ["--account=acme", "--account=rival"] {
        registry.log_in(&site, PASSWORD, &[account]).success();
    }
    registry.push("private", "echo secret >model");
    registry.unlink_top_layer("digests", &registry.push("digests", "echo secret >model"));
    output(&site, &submit(&site, &format!("{HOST}/private"), "true", &[]));

    let image = format!("{HOST}/digests");
    assert_eq!(output(&site, &submit(&site, &image, "cat /model", &[])), "secret\n");
    let of_rival = submit(&site, &image, "cat /model", &["--account=rival"]);
    assert_refused(&site, &of_rival, "image", "blob");
}

#[test]
fn accounts_share_a_public_image_but_repositories_share_no_layers() {
    let world = World::new();
    let Some(registry) = Registry::start_with(&world, "") else { return };
    let mut site = site_without_nodes(&world, SitePlan::small("berlin"));
    registry.add_node(&mut site, "b1", &registry.address, &[]);
    registry.push("public", "echo open >model");
    registry.unlink_top_layer("digests", &registry.push("digests", "echo open >model"));
    let image = format!("{HOST}/public");
    output(&site, &submit(&site, &image, "true", &[]));
    let downloads = registry.downloads();
    assert_eq!(output(&site, &submit(&site, &image, "cat /model", &["--account=rival"])), "open\n");
    assert!(registry.downloads() <= downloads + 1, "only the configuration is read again");
    assert_refused(&site, &submit(&site, &format!("{HOST}/digests"), "true", &[]), "image", "blob");
}

#[test]
fn remote_commands_and_sessions_have_the_seccomp_filter_and_the_rendezvous_id() {
    let world = World::new();
    let Some(registry) = Registry::start(&world) else { return };
    let mut site =
        site_without_nodes(&world, SitePlan { has_store: true, ..SitePlan::small("berlin") });
    registry.add_node(&mut site, "b1", &registry.address, &[&own_address(4)]);
    registry.add_node(&mut site, "b2", &registry.address, &[&own_address(5)]);
    registry.log_in(&site, PASSWORD, &["--account=acme"]).success();
    registry.push("trainer", "echo 'echo $PET_RDZV_ID $(grep Seccomp: /proc/self/status)' >show");
    let command = "for host in $(cut -d' ' -f1 $SPILLWAY_HOSTFILE); do \
                   $SPILLWAY_RSH $host sh /show; done; sleep 1000";
    let id =
        submit(&site, &format!("{HOST}/trainer"), command, &["--nodes=2", "--starts-on=first"]);
    let printed = await_some("both nodes", PATIENCE, || {
        Some(site.run(&["job", "logs", &id]).out).filter(|it| it.lines().count() == 2)
    });
    let expected = format!("berlin-{id}-1 Seccomp: 2\n");
    assert_eq!(printed, expected.repeat(2));
    assert_eq!(site.run(&["job", "exec", &id, "--", "sh", "/show"]).success(), expected);
    site.run(&["job", "cancel", &id]).success();
    site.await_state(&id, "cancelled", PATIENCE);
}

#[test]
fn login_reaches_a_peer_only_when_shared_and_is_stored_nowhere_in_plain_text() {
    let world = World::new();
    let Some(registry) = Registry::start(&world) else { return };
    let mut home = site_without_nodes(&world, SitePlan::small("berlin"));
    let lending = SitePlan { extra: &["--lend=all=8", "--guests=any"], ..SitePlan::small("giga") };
    let mut host = site_without_nodes(&world, lending);
    let gate = Gate::closed(&registry);
    registry.add_node(&mut host, "g1", &gate.address, &[]);
    // The home's node cannot reach the registry.
    registry.add_node(&mut home, "b1", &free_address(), &[]);
    home.joins(&host);
    let digest = registry.push("private", "true");
    registry.log_in(&home, PASSWORD, &["--account=acme"]).success();
    let id = submit(&home, &format!("{HOST}/private"), "echo $SPILLWAY_SITE", &[]);
    await_that("`job why` names the login", PATIENCE, || {
        home.run(&["job", "why", &id]).out.contains("--account acme --share giga")
    });

    registry.log_in(&home, PASSWORD, &["--account=acme", "--share=giga"]).success();
    gate.await_request();
    assert_no_password_in_processes();
    assert_eq!(home.list(&["job", "ls", "--state=pulling"])[0]["state"], "pulling");
    gate.open();
    assert_eq!(output(&home, &id), "giga\n");
    assert_eq!(
        home.job(&id)["attempts"].as_array().unwrap().last().unwrap()["image_digest"],
        digest
    );

    for site in [&home, &host] {
        site.run(&["backup", &world.text(&format!("{}.backup", site.name()))]).success();
        for listing in [["registry", "ls"], ["audit", "ls"], ["job", "ls"], ["loan", "ls"]] {
            world.file(&site.run(&[&listing[..], &["-o", "json"]].concat()).success());
        }
    }
    assert_no_password_below(&world.path(""));
}

#[test]
fn gang_runs_one_digest_while_its_tag_moves() {
    let world = World::new();
    let Some(registry) = Registry::start(&world) else { return };
    let mut site = site_without_nodes(&world, SitePlan::small("berlin"));
    let gate = Gate::closed(&registry);
    for (index, node) in ["b1", "b2", "b3", "b4"].into_iter().enumerate() {
        let address = if node == "b2" { &registry.address } else { &gate.address };
        registry.add_node(&mut site, node, address, &[&own_address(6 + index)]);
    }
    registry.log_in(&site, PASSWORD, &["--account=acme"]).success();
    let digest = registry.push("trainer", "echo old >version");
    // The image has no C library, so the remote shell brings its own.
    let command = "for host in $(cut -d' ' -f1 $SPILLWAY_HOSTFILE); do \
                   $SPILLWAY_RSH $host 'echo $SPILLWAY_NODE $(cat /version)'; done | sort";
    let image = format!("{HOST}/trainer");
    let id = submit(&site, &image, command, &["--nodes=4", "--starts-on=first"]);
    await_that("one node has the image", PATIENCE, || site.job(&id)["pull"]["nodes_ready"] == 1);
    assert!(site.run(&["job", "show", &id]).success().contains("1 of 4 have the image"));
    assert_eq!(of_job(&id, None), Vec::<u32>::new());

    registry.push("trainer", "echo new >version");
    // One supervisor waits for the others, and one still pulls.
    for agent in &mut site.agents[..2] {
        agent.kill();
        agent.start();
    }
    gate.open();
    assert_eq!(output(&site, &id), "b1 old\nb2 old\nb3 old\nb4 old\n");
    site.assert_first_attempt_succeeded(&id);
    assert_eq!(site.job(&id)["attempts"][0]["image_digest"], digest);
}

#[test]
fn job_runs_elsewhere_after_a_stalled_pull_or_a_full_disk() {
    let world = World::new();
    let Some(registry) = Registry::start(&world) else { return };
    let Some(_disk) = Disk::mount(world.path("b2"), "40m") else { return };
    let mut site = site_without_nodes(&world, SitePlan::small("berlin"));
    registry.log_in(&site, PASSWORD, &["--account=acme"]).success();
    registry.push("large", "head -c 60000000 /dev/zero >weights");
    let gate = Gate::closed(&registry);
    registry.add_node(&mut site, "b1", &gate.address, &["--pull-stall-seconds=2"]);
    let id = submit(&site, &format!("{HOST}/large"), "echo $SPILLWAY_NODE", &["--retries=0"]);
    let stalled = await_attempt(&site, &id, "registry");
    assert!(stalled["outcome"].as_str().unwrap().contains("no progress for 2 s"), "{stalled}");
    registry.add_node(&mut site, "b2", &registry.address, &[]);
    assert_eq!(await_attempt(&site, &id, "disk")["nodes"][0], "b2");
    registry.add_node(&mut site, "b3", &registry.address, &[]);
    assert_eq!(output(&site, &id), "b3\n");
}

#[test]
fn least_recently_used_image_makes_room() {
    let world = World::new();
    let Some(registry) = Registry::start(&world) else { return };
    let Some(_disk) = Disk::mount(world.path("b1"), "56m") else { return };
    let mut site = site_without_nodes(&world, SitePlan::small("berlin"));
    registry.add_node(&mut site, "b1", &registry.address, &[]);
    registry.log_in(&site, PASSWORD, &["--account=acme"]).success();
    let [running, first, second] = ["running", "first", "second"].map(|name| {
        registry.push(name, &format!("yes {name} | head -c 20000000 >weights"));
        format!("{HOST}/{name}")
    });
    let long = submit(
        &site,
        &running,
        "trap 'wc -c </weights; exit' TERM; echo up; sleep 1000 & wait",
        &[],
    );
    await_that("it runs", PATIENCE, || site.run(&["job", "logs", &long]).out == "up\n");
    for image in [first, second] {
        let id = submit(&site, &image, "wc -c </weights", &[]);
        assert_eq!(output(&site, &id), "20000000\n");
        site.assert_first_attempt_succeeded(&id);
    }
    site.run(&["job", "cancel", &long]).success();
    site.await_state(&long, "cancelled", PATIENCE);
    assert_eq!(site.run(&["job", "logs", &long]).success(), "up\n20000000\n");
}

#[test]
fn container_ends_before_its_job_starts_again() {
    let world = World::new();
    let Some(registry) = Registry::start(&world) else { return };
    let plan = SitePlan { terms: SHORT_TERMS, ..SitePlan::small("berlin") };
    let mut site = site_without_nodes(&world, plan);
    registry.log_in(&site, PASSWORD, &["--account=acme"]).success();
    registry.push("trainer", "true");
    registry.add_node(&mut site, "b1", &registry.address, &[]);
    let image = format!("{HOST}/trainer");
    let id = submit(&site, &image, "trap '' TERM; sleep 1000", &["--grace=1s"]);
    site.await_state(&id, "running", PATIENCE);
    registry.add_node(&mut site, "b2", &registry.address, &[]);
    assert!(!of_job(&id, Some(1)).is_empty());

    site.agents[0].send(Signal::STOP);
    await_that("the next attempt is placed", PATIENCE, || site.job(&id)["epoch"] == 2);
    assert_eq!(of_job(&id, Some(1)), Vec::<u32>::new());
    site.await_state(&id, "running", PATIENCE);
    site.run(&["job", "cancel", &id]).success();
    site.await_state(&id, "cancelled", PATIENCE);
}

#[test]
fn node_without_a_cdi_file_names_the_command_and_notices_the_file() {
    let world = World::new();
    let Some(registry) = Registry::start(&world) else { return };
    let mut site = site_without_nodes(&world, SitePlan::small("berlin"));
    registry.log_in(&site, PASSWORD, &["--account=acme"]).success();
    registry.push("trainer", "true");
    fs::rename(world.path("cdi"), world.path("later")).unwrap();
    registry.add_node(&mut site, "b1", &registry.address, &[]);
    let image = format!("{HOST}/trainer");
    let script = world.file("#!/bin/sh\necho $SPILLWAY_GPUS\n");
    let run = ["job", "run", "--account=acme", "--image", &image, "--wait"];
    let refused = site.run(&[&run[..], &[&script]].concat());
    let hint = "b1 cannot run the image: there is no CDI file; run `nvidia-ctk cdi generate";
    assert!(refused.code != 0 && refused.err.contains(hint), "{refused:?}");
    site.run(&[&run[..], &["--gpus=0", "--memory=64Mi", &script]].concat()).success();

    fs::rename(world.path("later"), world.path("cdi")).unwrap();
    await_that("it takes the job", PATIENCE, || {
        site.run(&[&run[..], &[&script]].concat()).code == 0
    });
}

#[test]
fn restored_site_can_use_its_logins() {
    let world = World::new();
    let Some(registry) = Registry::start(&world) else { return };
    let plan = SitePlan { terms: SHORT_TERMS, ..SitePlan::small("berlin") };
    let mut site = site_without_nodes(&world, plan);
    registry.add_node(&mut site, "b1", &registry.address, &[]);
    registry.log_in(&site, PASSWORD, &["--account=acme"]).success();
    registry.push("private", "echo secret >model");
    let backup = world.text("backup");
    site.run(&["backup", &backup]).success();
    site.kill_controllers();

    let old = &site.controllers[0];
    let dir = world.text("restored");
    let place = ["--listen", &old.address, "--metrics", &free_address(), "--dir", &dir];
    site.run(&[&["restore", &backup, "--authority", &old.dir], &place[..]].concat()).success();
    let mut restored = world.controller("restored", &dir);
    restored.start();
    site.run_with_retries(&["registry", "ls"]);
    let id = submit(&site, &format!("{HOST}/private"), "cat /model", &[]);
    assert_eq!(output(&site, &id), "secret\n");
}

fn as_bob(world: &World, args: &[&str], input: &str) -> CommandResult {
    let mut command = world.command(Path::new(FEDERATION), args);
    with_input(command.env("SPILLWAY_CONFIG", world.path("bob.toml")), input)
}

#[test]
fn submitter_neither_sees_nor_changes_the_logins_of_other_accounts() {
    let world = World::new();
    let site = site_without_nodes(&world, SitePlan::small("berlin"));
    let token = site.run(&["user", "add", "bob", "--role=submitter", "--account=rival"]).success();
    as_bob(&world, &["login", "-"], &token).success();
    let of_acme = ["registry", "login", "nvcr.io", "--account=acme"];
    with_input(&mut world.command(Path::new(FEDERATION), &of_acme), PASSWORD).success();
    assert_ne!(as_bob(&world, &of_acme, "other").code, 0);
    assert_ne!(as_bob(&world, &["registry", "logout", "nvcr.io", "--account=acme"], "").code, 0);
    as_bob(&world, &["registry", "login", "https://index.docker.io/v1/"], "other").success();
    assert_eq!(as_bob(&world, &["registry", "ls", "-o", "name"], "").success(), "docker.io\n");
    let logins = site.list(&["registry", "ls"]);
    assert!(logins.len() == 2 && logins[0]["username"] == "$oauthtoken", "{logins:?}");
    assert!(site.run(&["audit", "ls"]).success().contains("docker.io"));
}

#[test]
fn repeated_element_keeps_its_index_and_starts_by_digest_without_the_registry() {
    let world = World::new();
    let Some(mut registry) = Registry::start(&world) else { return };
    let mut site = site_without_nodes(&world, SitePlan::small("berlin"));
    registry.add_node(&mut site, "b1", &registry.address, &[]);
    registry.log_in(&site, PASSWORD, &["--account=acme"]).success();
    let digest = registry.push("trainer", "true");
    submit(&site, &format!("{HOST}/trainer"), "echo $SPILLWAY_ARRAY_INDEX", &["--array=2"]);
    site.run(&["job", "wait", "in-image", "--timeout=2m"]).success();

    registry.daemon.kill();
    let image = format!("--image={HOST}/trainer@{digest}");
    let again = site.run(&["job", "rerun", "in-image[1]", &image, "-o", "name"]).success();
    assert_eq!(output(&site, again.trim()), "1\n");
}
