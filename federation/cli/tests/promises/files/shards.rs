//! The checkpoints of large gangs: where their shards go, and how much each node fetches.

use rustix::process::Signal;

use super::restores::{attempts, run_attempts};
use super::{await_output, can_isolate, contains, fetch, start_store, submit, write_random};
use crate::promises::harness::cluster::{PATIENCE, Pair, SHORT_TERMS, Site, SitePlan, World};
use crate::promises::harness::process::{Daemon, descendants, send_all};

const MIB: u64 = 1 << 20;
/// Writes a shard of 1 MiB, and its checksum.
const WRITE_SHARD: &str =
    "mkdir -p ckpt; head -c 1M /dev/urandom >ckpt/$R; md5sum ckpt/$R >ckpt/$R.sum";

fn sharded(nodes: usize, restore: &str) -> String {
    format!(
        "checkpoint: {{path: ckpt, sharded: true, restore: {restore}}}, replicas: {{nodes: {nodes}}}"
    )
}

/// What the agent has fetched for its latest attempt that began with a checkpoint.
fn fetched_bytes(agent: &Daemon) -> u64 {
    first_number(agent.log_text().rsplit_once("fetched_bytes").unwrap().1)
}

/// What the agent has fetched for its input cache, and for all attempts with a checkpoint.
fn total_fetched_bytes(agent: &Daemon) -> u64 {
    agent.log_text().split("fetched_bytes").skip(1).map(first_number).sum()
}

fn first_number(text: &str) -> u64 {
    text.split(|it: char| !it.is_ascii_digit()).find(|it| !it.is_empty()).unwrap().parse().unwrap()
}

/// The positions of the job's agents, by rank.
fn agents_of(site: &Site<'_>, job: &str) -> Vec<usize> {
    let job = site.job(job);
    let nodes = job["nodes"].as_array().unwrap().iter();
    nodes.map(|node| node.as_str().unwrap()[1..].parse::<usize>().unwrap() - 1).collect()
}

#[test]
fn sixteen_nodes_that_restore_their_own_shards_fetch_the_checkpoint_once() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 16, ..SitePlan::small("berlin") });
    let _stores = ["s1", "s2"].map(|name| start_store(&site, name, "1Gi"));
    let script = format!(
        "set -e; R=$NODE_RANK\n\
         if test -e ckpt; then grep index ckpt/.metadata; exec md5sum -c ckpt/$R.sum; fi\n\
         {WRITE_SHARD}; test $R != 0 || echo index >ckpt/.metadata\n\
         echo 1 >$SPILLWAY_CHECKPOINT_FILE; exec sleep 1000"
    );
    let first = submit(&site, "train", &script, &sharded(16, "own"));
    await_output(&site, &["job", "show", &first], "Last checkpoint");
    site.run_with_retries(&["job", "cancel", &first]);
    site.await_state(&first, "cancelled", PATIENCE);
    // The nodes still have their shards, but those belong to another job.
    site.run(&["job", "rerun", &first, "--resume", "--wait"]).success();
    let fetched: u64 = site.agents.iter().map(fetched_bytes).sum();
    assert!((16 * MIB..16 * MIB * 101 / 100).contains(&fetched), "{fetched}");

    let resized = ["job", "rerun", &first, "--resume", "--wait", "--nodes=1"];
    site.run(&resized).refused(2, "invalid-argument");
    site.run(&[&resized[..], &["--checkpoint-restore=all"]].concat()).success();
    assert_eq!(fetched_bytes(&site.agents[agents_of(&site, "train")[0]]) / MIB, 16);
}

#[test]
fn an_own_shard_is_independent_of_the_others_except_for_common_files() {
    let world = World::new();
    let site = world.site(SitePlan { has_store: true, nodes: 2, ..SitePlan::small("berlin") });
    let steps = [
        "mkdir -p ckpt/old; cd ckpt; echo $R >old/$R; echo $R >state; echo x >equal\n\
         test $R = 1 || { mkdir conf; echo 1 | tee latest conf/a conf/b; }; save 1",
        "cd ckpt; test $R = 1 || { rm -r old conf/b; echo 2 | tee latest state; }; save 2",
        "echo $(cd ckpt; grep -r . | sort) >$R",
    ];
    let fields = format!("{}, outputs: ['0', '1', ckpt]", sharded(2, "own, common: conf"));
    run_attempts(&site, &steps, &fields);
    assert_eq!(fetch(&site, "train:0"), "conf/a:1 equal:x latest:2 state:2\n");
    assert_eq!(fetch(&site, "train:1"), "conf/a:1 equal:x latest:2 old/1:1 state:1\n");
    assert_eq!(fetch(&site, "train:ckpt/old/1"), "1\n");
}

/// The MiB that the survivor and the replacement fetch. Both inputs have the same file of 1 MiB.
fn fetched_in_repair(restore: &str) -> Vec<u64> {
    let world = World::new();
    let plan = SitePlan { has_store: true, nodes: 3, ..SitePlan::small("berlin") };
    let mut site = world.site(SitePlan { isolates: can_isolate(), terms: SHORT_TERMS, ..plan });
    write_random(&world.path("src/data"), 1);
    // The survivor damages its shard, so that only the agent's copy is left.
    let first =
        format!("{WRITE_SHARD}; trap 'echo >ckpt/$R; exit' TERM; save 1; sleep 1000 & wait");
    let steps = [&first, "md5sum -c ckpt/*.sum; cmp src/data a/b"];
    let inputs = "inputs: [{from: src}, {from: src/data, to: a/b}]";
    submit(&site, "train", &attempts(&steps), &format!("{}, {inputs}", sharded(2, restore)));
    await_output(&site, &["job", "show", "train"], "Last checkpoint");
    let before: Vec<u64> = site.agents.iter().map(total_fetched_bytes).collect();
    let position = agents_of(&site, "train")[1];
    let tasks = descendants(site.agents[position].pid());
    site.agents[position].kill();
    send_all(&tasks, Signal::KILL);
    site.run(&["job", "wait", "train", "--timeout=2m"]).success();
    let positions = agents_of(&site, "train").into_iter();
    positions.map(|it| (total_fetched_bytes(&site.agents[it]) - before[it]) / MIB).collect()
}

#[test]
fn a_survivor_with_its_own_shard_fetches_no_file() {
    assert_eq!(fetched_in_repair("own"), [0, 2]);
}

#[test]
fn a_survivor_that_restores_all_shards_fetches_only_the_missing_shard() {
    assert_eq!(fetched_in_repair("all"), [1, 3]);
}

#[test]
fn a_file_that_has_changed_on_its_node_is_not_reused() {
    let world = World::new();
    let site = world.site(SitePlan { has_store: true, ..SitePlan::small("berlin") });
    let steps = [
        "echo first >ckpt; save",
        "touch -r ckpt time; echo wrong >ckpt; touch -r time ckpt",
        "grep first ckpt",
    ];
    run_attempts(&site, &steps, "checkpoint: {path: ckpt}");
}

#[test]
fn the_shards_of_a_guest_are_spread_and_return_to_the_stores_that_have_them() {
    let world = World::new();
    let Pair { home, host } = &world.federation(1, &[]);
    let _at_home = start_store(home, "s1", "1Gi");
    let _at_host = ["s2", "s3"].map(|name| start_store(host, name, "1Gi"));
    let script = "test -z \"$RESUMED\" || exec grep -q shard-$NODE_RANK ckpt\n\
                  echo shard-$NODE_RANK >ckpt; echo 1 >$SPILLWAY_CHECKPOINT_FILE";
    submit(home, "train", script, &sharded(2, "own"));
    home.run_with_retries(&["job", "wait", "train"]);
    home.run(&["job", "rerun", "train", "--resume", "--wait", "--env=RESUMED=1"]).success();
    let mut held =
        ["s2", "s3"].map(|store| ["shard-0", "shard-1"].map(|it| contains(&world.path(store), it)));
    held.sort_unstable();
    assert_eq!(held, [[false, true], [true, false]]);
}
