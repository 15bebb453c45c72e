//! Secrets: what a job gets, and where a value never appears.

use std::fs;
use std::path::Path;

use rustix::process::Signal;

use crate::promises::harness::cluster::{
    CommandResult, FEDERATION, PATIENCE, SHORT_TERMS, Site, SitePlan, World, free_address,
};
use crate::promises::harness::leaks::{files_with, processes_with};
use crate::promises::harness::process::{await_some, await_that, descendants, send_all};
use crate::promises::harness::registry::{HOST, PASSWORD, Registry};
use crate::promises::harness::user::User;
use crate::promises::isolated_jobs::can_isolate;

/// Jobs print a value in upper case, so that their output does not have its bytes.
const VALUE: &str = "value-for-this-test-only";
/// A plain variable, which shows that the searches can find a text.
const CONTROL: &str = "plain-variable-of-this-test";
const BOTH_FORMS: &str = "--secret TOKEN --secret TOKEN,file=key,env=KEY";

fn set(site: &Site<'_>, arguments: &str, value: &str) {
    User::admin(site).run_with_input(&format!("secret set {arguments}"), value).success();
}

fn submit(site: &Site<'_>, flags: &str, script: &str) -> String {
    let mut words = vec!["job", "run", "-o", "name"];
    words.extend(flags.split_whitespace().chain(["--", "sh", "-c", script]));
    site.run(&words).success().trim().to_owned()
}

#[track_caller]
fn output(site: &Site<'_>, id: &str) -> String {
    let waited = site.run(&["job", "wait", id, "--timeout=2m"]);
    let logs = site.run(&["job", "logs", id]);
    assert_eq!(waited.code, 0, "{}{}{}", waited.err, logs.out, logs.err);
    logs.success()
}

fn await_text(site: &Site<'_>, verb: &str, id: &str, text: &str) -> String {
    await_some(text, PATIENCE, || {
        Some(site.run(&["job", verb, id]).out).filter(|it| it.contains(text))
    })
}

#[track_caller]
fn assert_on_no_disk(world: &World) {
    let found = files_with(&world.path(""), VALUE);
    assert!(found.is_empty(), "{found:?}");
}

fn home_plan() -> SitePlan {
    SitePlan { has_store: true, ..SitePlan::small("berlin") }
}

fn host_plan() -> SitePlan {
    SitePlan {
        has_store: true,
        extra: &["--lend=all=8", "--guests=any"],
        ..SitePlan::small("giga")
    }
}

/// Runs a job of `home` at `host`, and searches both for its secret while it runs and afterwards.
fn check_spilled_job(home: &Site<'_>, host: &Site<'_>, flags: &str) {
    let world = home.world;
    set(home, "TOKEN", &format!("{VALUE}\n"));
    let [input] = files_with(&world.path(""), VALUE).try_into().unwrap();
    fs::remove_file(input).unwrap();
    let flags = format!("{flags} {BOTH_FORMS} --site giga --outputs . --env PLAIN={CONTROL}");
    let script = "echo \"$TOKEN.$(cat $KEY)\" | tr a-z A-Z; ln -s $KEY link; \
                  until [ -e done ]; do sleep 0.1; done";
    let id = submit(home, &flags, script);
    await_text(home, "why", &id, "--keep-value --share giga");
    set(home, "TOKEN --keep-value --share giga", "");
    await_text(home, "logs", &id, &format!("{VALUE}.{VALUE}").to_uppercase());

    let processes = descendants(std::process::id());
    assert!(!processes_with(&processes, "environ", VALUE).is_empty());
    assert!(processes_with(&processes, "cmdline", VALUE).is_empty());
    for site in [home, host] {
        let backup = world.text(&format!("{}.backup", site.name()));
        site.run(&["backup", &backup]).success();
        for path in [&backup, &site.controllers[0].dir] {
            assert!(!files_with(Path::new(path), CONTROL).is_empty(), "{path}");
        }
    }
    assert_on_no_disk(world);
    let mode = home.run(&["job", "exec", &id, "--", "sh", "-c", "stat -c %a $KEY"]);
    let is_root = home.run(&["job", "exec", &id, "--", "id", "-u"]).success() == "0\n";
    let can_switch_users = is_root && flags.contains("--image");
    assert_eq!(mode.success(), if can_switch_users { "444\n" } else { "400\n" });
    home.run(&["job", "exec", &id, "--", "touch", "done"]);
    output(home, &id);
    home.run(&["job", "cp", &format!("{id}:."), &world.text("results")]).success();

    let uses = home.list(&["audit", "ls", "--verb=secret.use"]);
    assert!(uses.len() == 1 && uses[0].to_string().contains(&id), "{uses:?}");
    world.file(&home.run(&["job", "show", &id, "--env", "-o", "yaml"]).success());
    for site in [home, host] {
        site.run(&["audit", "verify"]).success();
        for noun in ["secret", "audit", "loan"] {
            world.file(&site.json(&[noun, "ls"]).to_string());
        }
    }
    assert_on_no_disk(world);
}

#[test]
fn secret_of_a_spilled_job_is_on_no_disk_and_in_no_argument_list() {
    for isolates in [false, true] {
        let world = World::new();
        let home = world.site(home_plan());
        let host = world.site(SitePlan { isolates, ..host_plan() });
        if isolates && !can_isolate(&host, "g1") {
            return;
        }
        home.joins(&host);
        check_spilled_job(&home, &host, "");
    }
}

#[test]
fn secret_of_a_spilled_container_is_on_no_disk_and_in_no_argument_list() {
    let world = World::new();
    let Some(registry) = Registry::start(&world) else { return };
    let home = world.site(home_plan());
    let mut host = world.site(SitePlan { isolates: true, nodes: 0, ..host_plan() });
    registry.add_node(&mut host, "g1", &registry.address, &[]);
    home.joins(&host);
    registry.push("trainer", "true");
    registry.log_in(&home, PASSWORD, &["--share=giga"]).success();
    check_spilled_job(&home, &host, &format!("--image {HOST}/trainer"));
}

#[test]
fn restored_site_has_its_secrets_and_its_snapshot_has_no_value() {
    let world = World::new();
    let mut site = world.site(SitePlan { terms: SHORT_TERMS, ..SitePlan::small("berlin") });
    set(&site, "TOKEN", VALUE);
    let id = submit(&site, &format!("--secret TOKEN -e PLAIN={CONTROL}"), "echo ${#TOKEN}");
    let length = output(&site, &id);
    assert_eq!(length, format!("{}\n", VALUE.len()));
    let backup = world.text("backup");
    site.run(&["backup", &backup]).success();
    site.kill_controllers();

    let old = &site.controllers[0];
    let dir = world.text("restored");
    let place = ["--listen", &old.address, "--metrics", &free_address(), "--dir", &dir];
    site.run(&[&["restore", &backup, "--authority", &old.dir], &place[..]].concat()).success();
    assert!(!files_with(&world.path("restored/snapshots"), CONTROL).is_empty());
    assert!(files_with(Path::new(&dir), VALUE).is_empty());
    let mut restored = world.controller("restored", &dir);
    restored.start();
    let again = site.run_with_retries(&["job", "rerun", &id, "-o", "name"]);
    assert_eq!(output(&site, again.trim()), length);
}

#[test]
fn files_outlive_the_agent_and_end_with_their_attempt() {
    let world = World::new();
    let mut site = world.site(SitePlan::small("berlin"));
    set(&site, "TOKEN", "first");
    let id = submit(&site, BOTH_FORMS, "realpath $KEY; echo $TOKEN; exec sleep 1000");
    let logs = await_text(&site, "logs", &id, "first");
    let file = Path::new(logs.lines().next().unwrap());
    set(&site, "TOKEN", "second");
    site.agents[0].kill();
    site.agents[0].start();
    site.await_up();
    assert_eq!(fs::read(file).unwrap(), b"first");

    site.run(&["job", "restart", &id]).success();
    let logs = await_text(&site, "logs", &id, "second");
    assert!(!file.exists());
    let file = Path::new(logs.lines().next().unwrap());
    assert_eq!(fs::read(file).unwrap(), b"second");
    site.run(&["secret", "rm", "TOKEN"]).success();
    send_all(&descendants(site.agents[0].pid()), Signal::KILL);
    await_that("the agent removes the files of a killed supervisor", PATIENCE, || !file.exists());
    await_text(&site, "why", &id, "has no secret TOKEN");
}

#[test]
fn remote_commands_get_the_secrets_on_each_node() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 0, ..SitePlan::small("berlin") });
    let _agents = [site.start_node_at("b1", 2), site.start_node_at("b2", 3)];
    set(&site, "TOKEN", "two\nlines\r\n");
    let script = world.file(
        "#!/bin/sh\n#SBATCH -N 2 --gpus-per-node=1 -o /dev/null\n\
        srun sh -c 'echo ${#TOKEN} $(wc -c <$KEY)'\n",
    );
    let line = format!("job run -o name --export NONE {BOTH_FORMS} {script}");
    let id = User::admin(&site).run_line(&line).success();
    assert_eq!(output(&site, id.trim()), "9 11\n9 11\n");
}

#[test]
fn series_of_isolated_jobs_shares_no_secret_files() {
    let world = World::new();
    let site = world.site(SitePlan { isolates: true, gpus: 1, ..SitePlan::small("berlin") });
    if !can_isolate(&site, "b1") {
        return;
    }
    set(&site, "TOKEN", "text");
    let script = "grep -q text /run/secrets/key && ! chmod u+w $KEY";
    let with = submit(&site, &format!("--array 8 {BOTH_FORMS}"), script);
    let without = submit(&site, "--array 4", "[ ! -e /run/secrets ] && [ -z \"$TOKEN\" ]");
    for id in with.lines().chain(without.lines()) {
        output(&site, id);
    }
}

#[test]
fn mistakes_and_other_accounts_are_refused_without_repeating_a_value() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    for account in ["acme", "rival"] {
        site.run(&["quota", "set", account, "--weight=1"]).success();
    }
    set(&site, "TOKEN -A acme", VALUE);
    set(&site, "BINARY -A rival", "a\0b");
    let bob = User::add(&site, "bob", &["--role=submitter", "--account=rival"]);
    for (line, input, message) in [
        ("secret set A", "\n", "is empty"),
        ("secret set A", &"a".repeat(65_537), "more than 65536"),
        ("secret set A={}", "a", "without a value"),
        ("secret set A {}", "a", "standard input"),
        ("secret set a/b", "a", "not a secret name"),
        ("secret set A --share paris", "a", "no peer paris"),
        ("secret set A --keep-value --no-share", "", "has no secret A"),
        ("secret set TOKEN -A acme", "a", "no account acme"),
        ("secret rm TOKEN -A acme", "", "no account acme"),
        ("secret rm TOKEN", "", "has no secret TOKEN"),
        ("job run --secret TOKEN -- true", "", "rival has no secret TOKEN"),
        ("job check --secret TOKEN -- true", "", "rival has no secret TOKEN"),
        ("job run --secret A={} -- true", "", "without a value"),
        ("job run --secret A,B -- true", "", "repeat the flag"),
        ("job run --secret A -e A={} -- true", "", "plain variable"),
        ("job run --secret BINARY -- true", "", "NUL byte"),
    ] {
        let result = bob.run_with_input(&line.replace("{}", VALUE), input);
        assert!(result.code != 0 && result.err.contains(message), "{line}: {}", result.err);
        assert!(!result.err.contains(VALUE), "{line}");
    }
    assert_eq!(bob.run_line("secret ls -o name").success(), "BINARY\n");
    let plain = bob.run_line(&format!("job run -e HF_TOKEN={VALUE} -- true"));
    assert!(plain.err.contains("--secret HF_TOKEN") && !plain.err.contains(VALUE), "{}", plain.err);
    site.run(&["quota", "rm", "acme", "--purge"]).success();
    assert_eq!(site.list(&["secret", "ls"]).len(), 1);
}

#[test]
fn exported_environment_leaves_out_the_secrets() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    set(&site, "TOKEN", "stored");
    let line = "job run -o name --export ALL --secret TOKEN -- printenv TOKEN";
    let mut command = world.command(Path::new(FEDERATION), &Vec::from_iter(line.split(' ')));
    let id = CommandResult::from(command.env("TOKEN", VALUE).output().unwrap()).success();
    assert_eq!(output(&site, id.trim()), "stored\n");
    assert_on_no_disk(&world);
}
