//! Starvation in random queues on one to three sites. Small jobs arrive continuously, along with
//! one job of a random shape and at least their priority. Once all earlier jobs have started, it starts
//! within the site's patience plus the longest run time.
//!
//! `QUEUES=0..300` selects the seeds.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;

use federation_core::{Job, RecordParts};
use specs::codec::OrDefault;
use specs::id::{JobId, LeaseId};
use specs::job::{Colocation, JobSpec, NodeRequirements, TopologyLevel};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptPhase, AttemptReport, Ending, NodeFacts, Outcome};

use crate::common::{Site, job};

const TICK: u64 = 500;
const PATIENCE: Millis = Millis(20_000);
/// No job runs for longer.
const LONGEST: Millis = Millis(10_000);
/// Time for polls, reports and orders.
const SLACK: Millis = Millis(10_000);
/// The number of jobs with a random shape in each queue.
const GANGS: u128 = 3;
const CPU: u32 = 64_000;
const NAMES: [&str; 3] = ["berlin", "giga", "lyon"];

/// A seeded random number generator.
struct Rng(u64);

impl Rng {
    fn below(&mut self, end: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }

    fn small(&mut self, end: u32) -> u32 {
        u32::try_from(self.below(u64::from(end))).unwrap()
    }
}

struct World {
    sites: Vec<Site>,
    rng: Rng,
    /// The run time of each job.
    runs: BTreeMap<JobId, Millis>,
    next: u128,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) + 1);
        let count = 1 + usize::try_from(rng.below(3)).unwrap();
        let mut sites: Vec<Site> = NAMES[..count].iter().map(|name| Site::new(name)).collect();
        for (nth, site) in sites.iter_mut().enumerate() {
            site.raise_to(ClusterVersion::ENDINGS);
            site.leader = site.leader.clone().patient(PATIENCE);
            for node in 0..4 {
                let facts = NodeFacts {
                    cpu_milli: CPU,
                    memory_mib: 100_000,
                    hall: "h".into(),
                    rack: format!("r{}", node % 2),
                    ..NodeFacts::default()
                };
                site.add_node_with(&format!("{}{node}", NAMES[nth]), "b200", 4, facts);
            }
            NAMES[..count].iter().filter(|name| **name != NAMES[nth]).for_each(|it| site.join(it));
        }
        Self { sites, rng, runs: BTreeMap::new(), next: 1_000 }
    }

    fn submit(&mut self, site: usize, spec: JobSpec) -> u128 {
        let run = Millis(1_000 + self.rng.below(LONGEST.0 - 1_000));
        self.next += 1;
        self.runs.insert(JobId(self.next), run);
        // Some jobs have a time limit.
        let time_limit = if self.rng.below(3) == 0 { LONGEST } else { Millis::ZERO };
        self.sites[site].submit(self.next, JobSpec { time_limit, account: None, ..spec });
        self.next
    }

    /// A job that fits on any site if nothing runs there.
    fn draw(&mut self) -> JobSpec {
        let nodes = 1 + self.rng.small(4);
        let gpus = 1 + self.rng.small(4);
        let mut needs = NodeRequirements::default();
        match self.rng.below(6) {
            0 => needs.cpu_milli = CPU / 4 * (1 + self.rng.small(4)),
            1 => needs.memory_mib = 25_000 * (1 + self.rng.small(4)),
            2 => needs.exclusive = true,
            3 if nodes <= 2 => {
                let level = TopologyLevel::Rack;
                needs.together = Some(Colocation { level, required: true, group_nodes: 0 });
            }
            4 => needs.spread = true,
            _ => {}
        }
        let priority = [50, 50, 90][usize::try_from(self.rng.below(3)).unwrap()];
        JobSpec { priority, needs: OrDefault(needs), ..job("acme", nodes, gpus) }
    }

    fn tick(&mut self) {
        for at in 0..self.sites.len() {
            let now = self.sites[at].now;
            for (lease, outcome) in self.due(at, now) {
                record(&mut self.sites[at], lease, outcome);
            }
            for home in 0..self.sites.len() {
                let (first, second) = self.sites.split_at_mut(at.max(home));
                match at.cmp(&home) {
                    Ordering::Less => first[at].report_to(&mut second[0]),
                    Ordering::Greater => second[0].report_to(&mut first[home]),
                    Ordering::Equal => {}
                }
            }
            self.sites[at].poll();
        }
        self.sites.iter_mut().for_each(|site| site.now += TICK);
    }

    /// The leases with an event to report: their start, or their outcome.
    fn due(&self, at: usize, now: u64) -> Vec<(LeaseId, Option<Outcome>)> {
        let news = self.sites[at].state.leases.values().filter_map(|lease| {
            let started = lease.parts.iter().map(|part| part.started_at.0).max()?;
            let is_over = started > 0 && now - started >= self.runs[&lease.job].0;
            match lease.stop {
                Some(_) => Some((lease.id, Some(Outcome::of(Ending::Stopped, "as ordered")))),
                None if started == 0 => Some((lease.id, None)),
                None => is_over.then(|| (lease.id, Some(Outcome::exited(0, 0)))),
            }
        });
        news.collect()
    }

    fn job(&self, site: usize, id: u128) -> &Job {
        self.sites[site].state.jobs.get(&JobId(id)).unwrap()
    }
}

fn record(site: &mut Site, lease: LeaseId, outcome: Option<Outcome>) {
    let at = Timestamp(site.now);
    let parts = site.state.leases.get(&lease).unwrap().parts.clone();
    for part in parts.iter() {
        let phase = if outcome.is_some() { AttemptPhase::Ended } else { AttemptPhase::Running };
        let started_at = if outcome.is_some() { part.started_at } else { at };
        let ended_at = if outcome.is_some() { at } else { Timestamp(0) };
        let outcome = outcome.clone();
        let report = AttemptReport { lease, phase, outcome, started_at, ended_at };
        let node = part.node.clone();
        let incarnation = part.incarnation;
        let attempts = vec![report];
        site.apply(federation_core::Command::RecordParts(RecordParts {
            node,
            incarnation,
            attempts,
            at,
            readings: Vec::new(),
        }));
    }
}

/// Runs a queue. Returns the jobs that starved, and the ones that were preempted needlessly.
fn run(seed: u64) -> Vec<String> {
    let mut world = World::new(seed);
    let mut found = Vec::new();
    let home = usize::try_from(world.rng.below(world.sites.len() as u64)).unwrap();
    // Sometimes the home is permanently full and all jobs spill; the other sites then have no jobs.
    let is_full = world.sites.len() > 1 && world.rng.below(3) == 0;
    if is_full {
        let full = JobSpec { preemptible: Some(false), priority: 90, ..job("acme", 4, 4) };
        let id = world.submit(home, full);
        world.runs.insert(JobId(id), Millis(u64::MAX));
        world.tick();
    }
    for _ in 0..GANGS {
        let mut spec = world.draw();
        // A loan carries only its GPUs' share of a node's CPU and memory.
        if is_full && (spec.needs.ask_beside_gpus() || spec.needs.exclusive) {
            spec.gpus_per_node = GpuCount(4);
        }
        let mut gang = None;
        let mut waited = Millis::ZERO;
        for tick in 0..200 {
            // Nearly as much work as the 16 GPUs of each site can do, so some are always in use.
            for site in 0..world.sites.len() {
                if world.rng.below(100) < 85 && (site == home || !is_full) {
                    let gpus = 1 + world.rng.small(2);
                    world.submit(site, JobSpec { priority: 50, ..job("acme", 1, gpus) });
                }
            }
            if tick == 20 {
                gang = Some(world.submit(home, spec.clone()));
            }
            world.tick();
            let Some(id) = gang else { continue };
            let job = world.job(home, id);
            if job.has_ended() {
                break;
            }
            // On an overloaded site, waiting counts only once all earlier jobs have started.
            let mut jobs = world.sites[home].state.jobs.values();
            let is_first = !jobs.any(|other| other.id < job.id && other.is_queued());
            if job.attempts.is_empty() {
                waited = if is_first { waited.plus(Millis(TICK)) } else { Millis::ZERO };
            }
        }
        if gang.is_none_or(|id| world.job(home, id).attempts.is_empty()) {
            found.push(format!("queue {seed}: {}×{} never starts", spec.nodes, spec.gpus_per_node));
        }
        let most = PATIENCE.plus(LONGEST).plus(SLACK);
        if waited > most {
            found.push(format!(
                "queue {seed} ({} sites): {waited:?} for {}×{} at {} with {:?}",
                world.sites.len(),
                spec.nodes,
                spec.gpus_per_node,
                spec.priority,
                spec.needs
            ));
        }
    }
    for site in &world.sites {
        for victim in site.state.jobs.values() {
            for by in victim.attempts.iter().filter_map(|it| it.preempted.as_ref()) {
                let other = site.state.jobs.get(&by.by).unwrap();
                let is_here = |host| site.state.is_own(host);
                if !other.is_queued() && !other.attempts.iter().any(|it| is_here(&it.host)) {
                    found.push(format!("queue {seed}: {} was stopped for one who left", victim.id));
                }
            }
        }
    }
    found
}

fn queues() -> Range<u64> {
    let Ok(text) = std::env::var("QUEUES") else { return 0..12 };
    let (from, to) = text.split_once("..").expect("QUEUES=0..300");
    from.parse().unwrap()..to.parse().unwrap()
}

#[test]
fn random_queues_starve_no_job_and_preempt_none_needlessly() {
    let found: Vec<String> = queues().flat_map(run).collect();
    assert!(found.is_empty(), "{} faults:\n{}", found.len(), found.join("\n"));
}
