//! Agents are killed, stopped, drained and started twice.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Instant;

use rustix::process::Signal;

use crate::promises::harness::cluster::{PATIENCE, SHORT_TERMS, Site, SitePlan, World};
use crate::promises::harness::process::{await_that, descendants, of_job, send_all};
use crate::promises::harness::work::{FOR_EVER, Work};

/// A site whose leases outlast `PATIENCE`.
fn plan(nodes: usize) -> SitePlan {
    SitePlan { nodes, gpus: 4, ..SitePlan::small("berlin") }
}

fn short_lease_plan(nodes: usize) -> SitePlan {
    SitePlan { terms: SHORT_TERMS, ..plan(nodes) }
}

/// Which of the site's agents runs a job.
fn agent_that_runs(site: &Site<'_>, id: &str) -> usize {
    let job = site.job(id);
    let name = job["nodes"][0].as_str().unwrap();
    let nth: usize = name.trim_start_matches(|c: char| !c.is_ascii_digit()).parse().unwrap();
    nth - 1
}

fn starts_job(site: &Site<'_>) -> String {
    let id = site.submit(Work::new("work", 4, FOR_EVER));
    site.await_running(&id, 1, PATIENCE);
    assert!(!of_job(&id, Some(1)).is_empty());
    id
}

fn await_orphans_gone(id: &str) {
    let begun = Instant::now();
    await_that("tasks that nobody renews are gone", PATIENCE, || of_job(id, Some(1)).is_empty());
    eprintln!("the tasks were gone after {:?}", begun.elapsed());
}

/// Waits for the next attempt, and checks that no process of the first remains. An attempt that was
/// abandoned before it started also uses up an epoch.
fn await_next(site: &Site<'_>, id: &str) {
    let begun = Instant::now();
    let runs_again = || {
        // Looks up each epoch separately: the processes of a terminating attempt dwindle between
        // polls.
        let later = (2..12).any(|epoch| !of_job(id, Some(epoch)).is_empty());
        assert!(!later || of_job(id, Some(1)).is_empty(), "two attempts at once");
        later
    };
    await_that("the job runs again", PATIENCE, runs_again);
    let span = begun.elapsed();
    site.world.finish(id);
    let job = site.await_state(id, "finished", PATIENCE);
    assert_eq!(job["exit_code"], 0, "{job}");
    let last = job["epoch"].as_u64().unwrap();
    eprintln!("the next attempt, epoch {last}, began {span:?} later");
    assert!(last >= 2, "{job}");
    let witness = site.world.witness();
    witness.assert_no_overlap();
    assert_eq!(witness.attempt(id, 1).unwrap().ends, 0);
    assert_eq!(witness.attempt(id, last).unwrap().ends, 1);
}

#[test]
fn jobs_run_on_while_their_agent_is_killed_or_restarted() {
    let world = World::new();
    let mut site = world.site(plan(1));
    let id = starts_job(&site);
    site.agents[0].kill();
    site.agents[0].start();
    site.agents[0].stop();
    site.agents[0].start();
    world.finish(&id);
    site.assert_first_attempt_succeeded(&id);
}

#[test]
fn the_job_of_a_killed_agent_goes_to_another_node() {
    let world = World::new();
    let mut site = world.site(short_lease_plan(2));
    let id = starts_job(&site);
    let nth = agent_that_runs(&site, &id);
    site.agents[nth].kill();
    await_orphans_gone(&id);
    await_next(&site, &id);
    assert_ne!(agent_that_runs(&site, &id), nth);
}

#[test]
fn a_node_that_leaves_costs_its_jobs_no_retry() {
    let world = World::new();
    let site = world.site(plan(2));
    let id = starts_job(&site);
    let nth = agent_that_runs(&site, &id);
    let dir = world.text(&format!("b{}", nth + 1));
    let result = world.run_agent(&["leave", "--dir", &dir]).success();
    assert!(result.contains("has left"), "{result}");
    await_next(&site, &id);
    assert_ne!(agent_that_runs(&site, &id), nth);
    let job = site.job(&id);
    assert_eq!(job["attempts"][0]["cause"], "evicted", "{job}");
    world.run_agent(&["leave", "--dir", &dir]).refused(3, "not-found");
}

#[test]
fn the_end_of_a_jobs_output_survives_the_loss_of_its_node_and_host() {
    let world = World::new();
    let mut pair = world.federation(1, &[]);
    let local = pair.home.submit(Work::new("local", 4, 3));
    pair.home.await_state(&local, "finished", PATIENCE);
    pair.fill_home();
    let spilled = pair.home.submit(Work::new("spilled", 4, 20));
    assert_eq!(
        pair.home.await_state(&spilled, "finished", PATIENCE)["attempts"][0]["host"],
        "giga"
    );
    let kept = world.path("berlin-controller-1").join("outputs");
    let is_kept = |id: &str| {
        let files = std::fs::read_dir(&kept).into_iter().flatten().flatten();
        files.map(|it| it.file_name()).any(|name| name.to_string_lossy().starts_with(id))
    };
    await_that("the output is home", PATIENCE, || is_kept(&local) && is_kept(&spilled));
    for agent in pair.home.agents.iter_mut().chain(&mut pair.host.agents) {
        agent.kill();
    }
    pair.host.kill_controllers();
    for (id, beats) in [(local, 3), (spilled, 20)] {
        let written = pair.home.run(&["job", "logs", &id]).success();
        let expected: String = (1..=beats).map(|beat| format!("line {beat}\n")).collect();
        assert_eq!(written, expected);
    }
}

/// A fence agent that treats the processes of one agent directory as a machine.
const FENCE_AGENT: &str = r#"
case "$2" in
--action=off) grep -lsa "SPILLWAY_AGENT_DIR=$1" /proc/[0-9]*/environ | cut -d/ -f3 | xargs -r sh -c 'kill -9 "$@"' sh ;;
--action=status) exit 2 ;;
esac
"#;

#[test]
fn jobs_of_a_fenced_node_restart_before_their_lease_expires() {
    let world = World::new();
    let mut site = world.site(plan(2));
    let id = starts_job(&site);
    let nth = agent_that_runs(&site, &id);
    let node = site.job(&id)["nodes"][0].clone();
    let node = node.as_str().unwrap();
    site.run(&["node", "fence", node, "--is-off"]).refused(5, "conflict");
    let agent = world.text("fence.sh");
    std::fs::write(&agent, FENCE_AGENT).unwrap();
    let with = format!("sh {agent} {}", world.text("{node}"));
    site.agents[nth].kill();
    let fence = || site.run(&["node", "fence", node, "--with", &with]);
    await_that("it is fenced", PATIENCE, || fence().code == 0);
    await_next(&site, &id);
}

#[test]
fn at_the_deadline_of_a_drain_a_job_goes_to_another_node() {
    let world = World::new();
    let site = world.site(plan(2));
    let id = starts_job(&site);
    let node = site.job(&id)["nodes"][0].as_str().unwrap().to_owned();
    site.run(&["node", "drain", &node, "--deadline", "1s"]).success();
    await_next(&site, &id);
    assert_ne!(site.job(&id)["nodes"][0], node.as_str());
    let shown = site.run(&["node", "show", &node]).success();
    assert!(shown.contains("jobs have to leave by"), "{shown}");
}

#[test]
fn a_busy_node_that_is_removed_by_force_loses_its_key_at_once_and_its_job_with_its_lease() {
    let world = World::new();
    let site = world.site(short_lease_plan(2));
    let id = starts_job(&site);
    let node = site.job(&id)["nodes"][0].clone();
    let name = node.as_str().unwrap();
    site.run(&["node", "rm", name]).refused(5, "conflict");
    let result = site.run(&["node", "rm", name, "--force"]);
    assert!(result.code == 0 && result.err.contains("is revoked"), "{result:?}");
    await_next(&site, &id);
    assert_ne!(site.job(&id)["nodes"][0], node);
    await_that("the node is removed", PATIENCE, || {
        site.list(&["node", "ls"]).iter().filter(|it| it["node"] != node).count() == 1
            && site.run(&["node", "show", name]).code == 3
    });
}

#[test]
fn an_agent_with_a_new_directory_stops_the_tasks_of_the_old_one() {
    let world = World::new();
    let mut site = world.site(plan(1));
    let node = site.list(&["node", "ls"])[0]["node"].as_str().unwrap().to_owned();
    for is_copied in [true, false] {
        let id = starts_job(&site);
        let mut other = site.agent_of(if is_copied { "copied" } else { "new" });
        if is_copied {
            site.agents[0].kill();
            let old = world.text(&node);
            let new = world.text("copied");
            assert!(Command::new("cp").args(["-a", &old, &new]).status().unwrap().success());
            other.start();
        } else {
            let token = world.file(&site.run(&["node", "enroll", &node]).success());
            let args = ["--token-file", &token];
            other.start_with(&args);
            await_that("it refuses", PATIENCE, || other.log_text().contains("stop it first"));
            other.kill();
            site.agents[0].kill();
            other.start_with(&args);
        }
        await_next(&site, &id);
        site.agents[0] = other;
    }
}

/// The processes between a site's agent and the tasks of a job.
fn supervisors(site: &Site<'_>, nth: usize, id: &str) -> Vec<u32> {
    let tasks = of_job(id, None);
    let mut pids = descendants(site.agents[nth].pid());
    pids.retain(|pid| !tasks.contains(pid));
    assert!(!pids.is_empty());
    pids
}

#[test]
fn the_tasks_of_a_killed_supervisor_end_before_another_attempt_begins() {
    let world = World::new();
    let site = world.site(plan(2));
    let id = starts_job(&site);
    let nth = agent_that_runs(&site, &id);
    send_all(&supervisors(&site, nth, &id), Signal::KILL);
    await_orphans_gone(&id);
    await_next(&site, &id);
}

#[test]
fn a_restarted_agent_stops_the_tasks_of_killed_supervisors() {
    let world = World::new();
    let mut site = world.site(plan(1));
    let id = starts_job(&site);
    send_all(&supervisors(&site, 0, &id), Signal::KILL);
    site.agents[0].kill();
    site.agents[0].start();
    await_next(&site, &id);
}

#[test]
fn the_tasks_of_a_stopped_agent_end_before_another_attempt_begins() {
    let world = World::new();
    let site = world.site(short_lease_plan(2));
    let id = starts_job(&site);
    let nth = agent_that_runs(&site, &id);
    site.agents[nth].send(Signal::STOP);
    await_that("the job runs again", PATIENCE, || !of_job(&id, Some(2)).is_empty());
    assert!(of_job(&id, Some(1)).is_empty(), "two attempts at once");
    site.agents[nth].send(Signal::CONT);
    await_next(&site, &id);
    site.await_up();
}

#[test]
fn a_draining_node_finishes_its_jobs_and_starts_none() {
    let world = World::new();
    let site = world.site(plan(2));
    let id = starts_job(&site);
    let nth = agent_that_runs(&site, &id);
    let node = format!("b{}", nth + 1);
    site.run(&["node", "drain", &node]).success();
    let later = site.submit(Work::new("later", 2, 5));
    let job = site.await_state(&later, "finished", PATIENCE);
    assert_ne!(job["nodes"][0], node.as_str(), "{job}");
    world.finish(&id);
    site.assert_first_attempt_succeeded(&id);
    let waits = site.submit(Work { gpus: 4, ..Work::new("large", 4, FOR_EVER) });
    let waits_too = site.submit(Work { gpus: 4, ..Work::new("larger", 4, 5) });
    site.await_running(&waits, 1, PATIENCE);
    assert_ne!(site.job(&waits)["nodes"][0], node.as_str());
    assert_eq!(site.job(&waits_too)["state"], "queued");
    site.run(&["node", "drain", &node, "--undo"]).success();
    let job = site.await_state(&waits_too, "finished", PATIENCE);
    assert_eq!(job["nodes"][0], node.as_str(), "{job}");
    site.run(&["node", "drain", "nowhere"]).refused(3, "not-found");
}

#[test]
fn a_second_agent_with_the_same_directory_is_refused_and_disturbs_nothing() {
    let world = World::new();
    let site = world.site(plan(1));
    let id = starts_job(&site);
    let result = world.run_agent(&["run", "--dir", &world.text("b1"), "--declare", "b200:4"]);
    result.refused(5, "conflict");
    assert!(result.err.contains(&site.agents[0].pid().to_string()), "{result:?}");
    world.finish(&id);
    site.assert_first_attempt_succeeded(&id);
}

#[test]
fn a_gang_that_requires_one_rack_gets_one_or_a_reason() {
    let world = World::new();
    // b1 and b3 are in one rack, b2 and b4 in the other.
    let site = world.site(SitePlan { nodes: 4, racks: 2, ..SitePlan::small("berlin") });
    let gang = |name: &str, nodes: u32, topology: &str| {
        let text = format!(
            "apiVersion: spillway/v1\nkind: Job\nmetadata: {{name: {name}}}\nspec:\n  \
             replicas: {{nodes: {nodes}}}\n  resources: {{gpus: {{count: 2}}}}\n  \
             placement: {{topology: {{{topology}}}}}\n  run: {{command: sleep 600}}\n"
        );
        let file = world.file(&text);
        site.run(&["job", "run", &file, "-o", "name"])
    };
    let nodes_of = |id: &str| {
        let job = site.await_state(id, "running", PATIENCE);
        let nodes = job["nodes"].as_array().unwrap().iter();
        nodes.map(|node| node.as_str().unwrap().to_owned()).collect::<BTreeSet<_>>()
    };
    let set = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<BTreeSet<_>>();
    // The planner may choose any of several equal free nodes.
    let drain = |node: &str| site.run(&["node", "drain", node]).success();
    let undrain = |node: &str| site.run(&["node", "drain", node, "--undo"]).success();
    let _ = ["b2", "b3", "b4"].map(drain);
    let alone = gang("alone", 1, "").success();
    assert_eq!(nodes_of(alone.trim()), set(&["b1"]));
    undrain("b2");
    let beside = gang("beside", 1, "").success();
    assert_eq!(nodes_of(beside.trim()), set(&["b2"]));
    let _ = ["b3", "b4"].map(undrain);
    // Two nodes are free, in different racks.
    let first = gang("first", 2, "sameRack: require").success();
    let why = site.json(&["job", "why", first.trim()]);
    let constraint = why["sites"][0]["constraint"].as_str().unwrap_or_default().to_owned();
    let expected =
        "rack-local: the job asks 2 nodes with 2 GPUs free in one rack, and none has more than 1";
    assert_eq!(constraint, expected, "{why}");
    site.run(&["job", "cancel", alone.trim()]).success();
    assert_eq!(nodes_of(first.trim()), set(&["b1", "b3"]));
    gang("second", 3, "sameRack: require").refused(6, "unplaceable");
}
