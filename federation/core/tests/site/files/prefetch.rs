//! Large inputs reach the nodes before their jobs get GPUs, at home and at a host.

use std::collections::BTreeMap;

use federation_core::{Command, Leader, LoseFolders, why};
use specs::id::JobId;
use specs::job::files::Folder;
use specs::job::{JobFeature, JobSpec};
use specs::unit::Millis;
use specs::wire::client::JobState;
use specs::wire::prefetch::{CacheReport, FillStatus, LARGE_BYTES, LargeInput, PrefetchOrder};
use specs::wire::store::{StoreReport, TransferStatus};

use super::lab::{site, starting_in, store_report, upload};
use crate::common::{Site, gang};

const MIB: u64 = 1 << 20;
const NO_JOBS: [u128; 0] = [];
const NO_NODES: [&str; 0] = [];

struct Lab {
    /// The site of the nodes.
    site: Site,
    /// Present if the jobs spill. Its own nodes are busy.
    home: Option<Site>,
    caches: BTreeMap<&'static str, Option<CacheReport>>,
    /// The nodes whose last orders had a prefetch.
    ordered: Vec<&'static str>,
}

impl Lab {
    fn at_home() -> Self {
        Self::new(site("berlin"), None)
    }

    fn at_host() -> Self {
        let mut home = site("berlin");
        let mut host = site("giga");
        home.join("giga");
        host.join("berlin");
        home.run(100, gang(2, 8));
        Self::new(host, Some(home))
    }

    fn both() -> [Self; 2] {
        [Self::at_home(), Self::at_host()]
    }

    fn new(site: Site, home: Option<Site>) -> Self {
        let caches = ["n1", "n2"].map(|node| (node, Some(CacheReport::default()))).into();
        let mut lab = Self { site, home, caches, ordered: Vec::new() };
        lab.home().upload(&data());
        lab.pass(1);
        lab
    }

    fn home(&mut self) -> &mut Site {
        self.home.as_mut().unwrap_or(&mut self.site)
    }

    fn submit(&mut self, id: u128, mut spec: JobSpec) {
        spec.placement.spill = true;
        self.home().submit(id, spec);
        self.pass(2);
    }

    fn pass(&mut self, seconds: u64) {
        (0..seconds * 4).for_each(|_| self.step(Millis(250)));
    }

    /// One round of reports and plans.
    fn step(&mut self, span: Millis) {
        self.site.advance(span);
        self.site.report_store("s1", &store_report());
        self.ordered.clear();
        for (node, cache) in &self.caches {
            let mut report = self.site.next_report(node, 1, 8, Vec::new());
            report.features =
                [JobFeature::Files, JobFeature::DataSets].map(|it| it.as_str().to_owned()).into();
            report.input_cache.clone_from(cache);
            let files = self.site.deliver(&report).files.unwrap_or_default();
            self.ordered.extend((files.prefetch == [input()]).then_some(*node));
        }
        self.site.poll();
        let Some(home) = &mut self.home else { return };
        home.advance(span);
        home.report_store("s1", &StoreReport { transfers: vec![staged()], ..store_report() });
        self.site.report_to(home);
        home.poll();
    }

    fn fetch(&mut self, node: &'static str, fill: FillStatus) {
        self.caches.insert(node, Some(CacheReport { complete: Vec::new(), fills: vec![fill] }));
    }

    fn complete(&mut self, node: &'static str) {
        let complete = vec![input().key()];
        self.caches.insert(node, Some(CacheReport { complete, fills: Vec::new() }));
        self.pass(1);
    }

    /// The nodes of all attempts of the job.
    fn nodes_of(&mut self, id: u128) -> Vec<String> {
        let job = self.home().state.jobs.get(&JobId(id)).unwrap();
        job.attempts.iter().flat_map(|it| it.nodes.iter()).map(ToString::to_string).collect()
    }

    fn may_read(&self, node: &str, folder: &Folder) -> bool {
        self.site.leader.may_prefetch(&node.parse().unwrap(), &folder.id)
    }
}

fn data() -> Folder {
    upload(1, 100 * MIB)
}

fn input() -> LargeInput {
    LargeInput::of(vec![data()]).unwrap()
}

fn reader() -> JobSpec {
    starting_in(&data())
}

fn slow(done_bytes: u64) -> FillStatus {
    FillStatus { key: input().key(), done_bytes, bytes_per_second: MIB, has_failed: false }
}

fn staged() -> TransferStatus {
    TransferStatus {
        folder: data().id,
        to: "giga".parse().unwrap(),
        is_done: true,
        missing_bytes: 0,
        bytes_per_second: 0,
        obstacle: String::new(),
        waits_for_space: false,
    }
}

#[test]
fn a_job_gets_gpus_after_its_inputs_and_why_shows_the_progress() {
    for mut lab in Lab::both() {
        lab.submit(1, reader());
        assert_eq!(lab.ordered, ["n1"]);
        assert_eq!(lab.site.leader.take_wakeups().len(), 1);
        assert!(lab.may_read("n1", &data()));
        assert!(!lab.may_read("n2", &data()));
        assert!(!lab.may_read("n1", &upload(2, 100 * MIB)));
        lab.fetch("n1", slow(60 * MIB));
        lab.pass(1);
        let home = lab.home();
        assert_eq!(home.holding([1]), NO_JOBS);
        let now = home.instant();
        let job = home.state.jobs.get(&JobId(1)).unwrap();
        let reason = why(&home.state, &mut home.leader, now, job).pop().unwrap();
        assert_eq!(reason.constraint, "its inputs are being copied to n1: 60.0 MiB of 100.0 MiB");
        assert!(reason.change.ends_with("about 40 s"), "{}", reason.change);
        lab.complete("n1");
        assert_eq!(lab.nodes_of(1), ["n1"]);
        assert!(!lab.may_read("n1", &data()));
    }
}

#[test]
fn a_job_starts_on_the_node_that_has_its_inputs_without_an_order() {
    for mut lab in Lab::both() {
        lab.complete("n2");
        lab.submit(1, reader());
        assert_eq!(lab.nodes_of(1), ["n2"]);
        assert!(lab.site.leader.take_wakeups().is_empty());
    }
}

#[test]
fn no_job_waits_for_a_node_without_a_cache_or_for_a_failed_copy() {
    for mut lab in Lab::both() {
        lab.caches.insert("n1", None);
        lab.submit(1, JobSpec { array: 2, ..reader() });
        assert_eq!(lab.home().holding([1, 2]), [1]);
        lab.fetch("n2", FillStatus { has_failed: true, ..slow(0) });
        lab.pass(1);
        assert_eq!(lab.nodes_of(2), ["n2"]);
    }
}

#[test]
fn no_job_waits_for_a_small_input() {
    let mut lab = Lab::at_home();
    let small = upload(2, LARGE_BYTES - 1);
    lab.site.upload(&small);
    lab.submit(1, starting_in(&small));
    assert_eq!(lab.nodes_of(1), ["n1"]);
}

#[test]
fn the_wait_ends_after_a_minute_without_progress() {
    let mut lab = Lab::at_home();
    lab.submit(1, reader());
    lab.step(Millis(55_000));
    assert_eq!(lab.nodes_of(1), NO_NODES);
    lab.step(Millis(5_000));
    assert_eq!(lab.nodes_of(1), ["n1"]);
}

#[test]
fn a_slow_copy_keeps_its_grant_and_is_awaited_for_an_hour() {
    for mut lab in Lab::both() {
        lab.submit(1, reader());
        let grants: Vec<_> = lab.site.state.grants.keys().copied().collect();
        for step in 1..180 {
            lab.fetch("n1", slow(step));
            lab.step(Millis(20_000));
        }
        assert!(lab.site.state.grants.keys().eq(&grants));
        assert_eq!(lab.nodes_of(1), NO_NODES);
        lab.step(Millis(20_000));
        assert_eq!(lab.nodes_of(1), ["n1"]);
    }
}

#[test]
fn a_sweep_keeps_its_order_and_fills_only_the_nodes_that_it_needs() {
    for mut lab in Lab::both() {
        lab.submit(1, JobSpec { array: 2, gpus_per_node: gang(1, 4).gpus_per_node, ..reader() });
        assert_eq!(lab.ordered, ["n1"]);
        lab.submit(3, JobSpec { array: 10, ..reader() });
        lab.pass(6);
        assert_eq!(lab.ordered, ["n1", "n2"]);
        assert_eq!(lab.home().holding(1..=12), NO_JOBS);
        lab.complete("n1");
        lab.complete("n2");
        assert_eq!(lab.home().holding(1..=12), [1, 2, 3]);
    }
}

#[test]
fn a_gang_keeps_its_nodes_until_all_have_the_inputs() {
    for mut lab in Lab::both() {
        lab.submit(1, JobSpec { nodes: 2, ..reader() });
        lab.submit(2, gang(1, 8));
        lab.complete("n1");
        lab.pass(6);
        assert_eq!(lab.home().holding([1, 2]), NO_JOBS);
        lab.complete("n2");
        assert_eq!(lab.home().holding([1, 2]), [1]);
    }
}

#[test]
fn other_jobs_use_other_nodes_first_and_then_the_idle_gpus() {
    for mut lab in Lab::both() {
        lab.submit(1, reader());
        lab.fetch("n1", slow(MIB));
        lab.submit(2, gang(1, 8));
        lab.submit(3, gang(1, 8));
        lab.pass(3);
        assert_eq!([lab.nodes_of(2), lab.nodes_of(3)], [["n2"], ["n1"]]);
        assert_eq!(lab.ordered, ["n1"]);
    }
}

#[test]
fn a_job_that_has_lost_its_node_keeps_the_next_one() {
    let mut lab = Lab::at_home();
    lab.submit(1, reader());
    lab.submit(2, JobSpec { array: 5, ..gang(1, 8) });
    lab.pass(3);
    assert_eq!(lab.site.holding(1..=6), [2, 3]);
    lab.site.start(2);
    lab.site.finish(2);
    lab.pass(8);
    assert_eq!(lab.site.holding(1..=6), [3]);
    lab.complete("n2");
    assert_eq!(lab.nodes_of(1), ["n2"]);
}

#[test]
fn a_job_yields_neither_to_a_lower_priority_nor_shortly_before_its_start() {
    for (priority, done_bytes) in [(reader().priority + 1, MIB), (reader().priority, 95 * MIB)] {
        let mut lab = Lab::at_home();
        lab.fetch("n1", slow(done_bytes));
        lab.submit(1, JobSpec { priority, ..reader() });
        lab.submit(2, JobSpec { array: 2, ..gang(1, 8) });
        lab.pass(6);
        assert_eq!(lab.site.holding(1..=3), [2]);
    }
}

#[test]
fn held_nodes_fetch_while_their_jobs_still_run_and_are_not_yielded() {
    let mut lab = Lab::at_home();
    lab.site.run(1, JobSpec { time_limit: Millis(900_000), ..gang(1, 8) });
    lab.site.run(2, JobSpec { time_limit: Millis(60_000), ..gang(1, 8) });
    lab.submit(3, reader());
    assert_eq!(lab.ordered, ["n2"]);
    lab.site.finish(2);
    lab.submit(4, gang(1, 1));
    lab.pass(6);
    assert_eq!(lab.site.holding([3, 4]), NO_JOBS);
}

#[test]
fn no_nodes_are_held_for_a_job_that_has_lost_its_inputs() {
    let mut lab = Lab::at_home();
    lab.site.run(1, JobSpec { time_limit: Millis(60_000), ..gang(2, 8) });
    lab.submit(2, reader());
    assert!(lab.site.leader.kept().is_some());
    let store = "s1".parse().unwrap();
    let loss = LoseFolders { store, folders: vec![data().id], as_of: lab.site.state.revision };
    let site = &mut lab.site;
    site.apply(Command::LoseFolders(loss));
    site.advance(Millis(250));
    // The commands would end the job, so they are not applied.
    drop(site.leader.poll_commands(site.instant(), site.wall(), &site.state));
    assert!(site.leader.kept().is_none());
}

#[test]
fn a_preempting_job_fetches_during_the_grace_period_and_takes_no_waiting_node() {
    let mut lab = Lab::at_home();
    lab.site.run(1, JobSpec { preemptible: Some(true), ..gang(1, 8) });
    lab.step(Millis(60_000));
    lab.submit(2, JobSpec { array: 2, priority: reader().priority + 1, ..reader() });
    assert_eq!(lab.site.state_of(1), JobState::Stopping);
    assert_eq!(lab.ordered, ["n1", "n2"]);
    lab.site.finish(1);
    lab.pass(1);
    assert_eq!(lab.nodes_of(2), NO_NODES);
    assert_eq!(lab.nodes_of(3), ["n1"]);
}

#[test]
fn new_leaders_continue_the_copy() {
    for mut lab in Lab::both() {
        lab.fetch("n2", slow(MIB));
        lab.submit(1, reader());
        for site in lab.home.iter_mut().chain([&mut lab.site]) {
            site.leader = Leader::new(site.instant(), 2);
        }
        lab.pass(2);
        assert_eq!(lab.ordered, ["n2"]);
        assert_eq!(lab.nodes_of(1), NO_NODES);
    }
}

#[test]
fn the_copy_moves_when_its_node_is_silent() {
    let mut lab = Lab::at_home();
    lab.site.suspect_silence();
    lab.submit(1, reader());
    lab.caches.remove("n1");
    lab.pass(lab.site.state.terms().suspect_node_after.0 / 1_000 + 2);
    assert_eq!(lab.ordered, ["n2"]);
    assert!(!lab.may_read("n1", &data()));
}

#[test]
fn the_right_to_read_ends_when_the_home_is_silent() {
    let mut lab = Lab::at_host();
    lab.submit(1, reader());
    assert!(lab.may_read("n1", &data()));
    lab.home = None;
    lab.step(Millis(30_000));
    assert!(!lab.may_read("n1", &data()));
}

#[test]
fn a_host_tells_the_home_once_that_a_copy_is_complete() {
    let mut lab = Lab::at_host();
    lab.submit(1, reader());
    lab.fetch("n1", slow(60 * MIB));
    lab.pass(1);
    assert!(lab.site.leader.take_homes_with_news().is_empty());
    lab.complete("n1");
    assert_eq!(lab.site.leader.take_homes_with_news(), [data().id.home].into());
    lab.pass(1);
    assert!(lab.site.leader.take_homes_with_news().is_empty());
}

#[test]
fn the_jobs_of_a_host_take_its_gpus_back_and_end_the_copy() {
    let mut lab = Lab::at_host();
    lab.submit(1, reader());
    lab.site.submit(50, gang(2, 8));
    lab.pass(2);
    assert_eq!(lab.site.holding([50]), [50]);
    assert_eq!(lab.ordered, NO_NODES);
}

#[test]
fn a_home_sees_and_orders_only_its_own_inputs_on_granted_nodes() {
    let mut lab = Lab::at_host();
    let mut foreign = data();
    foreign.id.home = "giga".parse().unwrap();
    let other = LargeInput { folders: vec![foreign.clone()] };
    lab.caches.insert("n1", Some(CacheReport { complete: vec![other.key()], fills: Vec::new() }));
    lab.submit(1, reader());
    let host = &mut lab.site;
    let home = lab.home.as_mut().unwrap();
    let report = host.leader.ask_peer(host.instant(), &host.state, &data().id.home).unwrap();
    let caches = report.files.iter().flat_map(|files| &files.caches);
    assert!(caches.map(|it| &it.cache).eq([&CacheReport::default()]));
    home.receive(&report);
    let mut orders = home.leader.peer_orders(&home.state, &report).unwrap();
    let nodes = vec!["n1".parse().unwrap(), "n2".parse().unwrap()];
    orders.prefetch =
        [input(), other].map(|input| PrefetchOrder { input, nodes: nodes.clone() }).into();
    let _ = host.leader.handle_peer_orders(host.instant(), host.wall(), &host.state, &orders);
    assert!(lab.may_read("n1", &data()));
    assert!(!lab.may_read("n2", &data()));
    assert!(!lab.may_read("n1", &foreign));
}
