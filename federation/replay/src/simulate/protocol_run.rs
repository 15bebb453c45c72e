//! The policy `ours` of the queueing and spilling protocols: their jobs on simulated sites, placed
//! by the planner that leaders run.
//!
//! All jobs belong to one account and have the default priority, as the protocols have neither.
//! The protocols assume that a stopped job keeps its work, so the jobs declare `spec.resume` for
//! the whole federation, with the default minimum run time. The remote site lends all of its GPUs.

use std::collections::VecDeque;

use specs::job::{GPUS_PER_NODE_MAX, MIN_RUN_DEFAULT, ResumePolicy};
use specs::signals::Weights;
use specs::unit::Millis;

use crate::protocol::{FinishedJob, ProtocolJob, ProtocolOutcome};
use crate::read::Progress;
use crate::simulate::engine::SimulatedWorld;
use crate::simulate::error::SimulateError;
use crate::simulate::recorder::{Recorder, SiteLoad};
use crate::simulate::scenario::{JobOptions, Jobs, PlannerPolicy, Scenario, SimulatedJob};
use crate::simulate::site_setup::{SITE_NODES_MAX, SiteSetup};
use crate::simulate::time::Time;
use crate::trace::WHOLE;

/// The index of the home among the sites.
const HOME: usize = 0;
/// The time from a change to the next poll of the leaders. Later polls are further apart.
const POLL_INTERVAL: Millis = Millis(60_000);

/// The sites of a protocol. Times are seconds.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ProtocolSites {
    pub(crate) home_nodes: u32,
    /// Zero if there is no remote site.
    pub(crate) remote_nodes: u32,
    pub(crate) gpus_per_node: u32,
    /// The home's term `spill_after`.
    pub(crate) spill_after: u64,
    /// The home's work rate, in millionths.
    pub(crate) work_rate_micro: u32,
    /// The longest wait at home that the work rate causes.
    pub(crate) patience_max: u64,
    /// True if the jobs declare `spec.resume`.
    pub(crate) jobs_resume: bool,
    /// A spill counts as wrong if the home has room for the job within this time.
    pub(crate) transfer: u64,
}

/// Runs the jobs, which are sorted by submission, until the last has ended.
pub(crate) fn run_planner(
    jobs: &[ProtocolJob],
    sites: &ProtocolSites,
    progress: &mut dyn Progress,
) -> Result<ProtocolOutcome, SimulateError> {
    let first = jobs.first().map_or(0, |job| job.submit);
    let jobs = jobs.iter().map(|job| simulated_job(job, first, sites)).collect();
    let jobs = Jobs { jobs, ..Jobs::default() };
    let scenario = scenario(sites)?;
    let mut world = SimulatedWorld::new(&scenario, &jobs, false)?;
    world.skip_idle_polls();
    let weights = Weights {
        work_rate_micro: sites.work_rate_micro,
        patience_max: Millis(sites.patience_max.saturating_mul(1_000)),
        ..Weights::default()
    };
    world.set_weights(HOME, weights)?;
    if sites.spill_after > 0 {
        world.poll_after_submissions(sites.spill_after * 1_000);
    }
    let mut wrong_way = WrongWayCounter::new(sites);
    while !world.is_over() {
        world.step(progress)?;
        wrong_way.observe(&world, &jobs.jobs);
    }
    let outcome = outcome(&world.finish().recorder, &jobs.jobs)?;
    Ok(ProtocolOutcome { wrong_way: wrong_way.count, ..outcome })
}

fn simulated_job(job: &ProtocolJob, first_submit: u64, sites: &ProtocolSites) -> SimulatedJob {
    let resume = ResumePolicy { at_any_site: true, min_run: MIN_RUN_DEFAULT };
    SimulatedJob {
        home: HOME,
        submit: (job.submit - first_submit) * 1_000,
        duration: job.duration * 1_000,
        options: JobOptions {
            resume: sites.jobs_resume.then_some(resume),
            ..JobOptions::default()
        },
        ..SimulatedJob::gang(job.gpus, job.milli, sites.gpus_per_node)
    }
}

fn scenario(sites: &ProtocolSites) -> Result<Scenario, SimulateError> {
    if sites.gpus_per_node > GPUS_PER_NODE_MAX
        || sites.home_nodes.max(sites.remote_nodes) > SITE_NODES_MAX
    {
        return Err(SimulateError::SiteSize { nodes: SITE_NODES_MAX, gpus: GPUS_PER_NODE_MAX });
    }
    let mut setups = vec![site("home", sites.home_nodes, sites.gpus_per_node)?];
    if sites.remote_nodes > 0 {
        setups.push(site("remote", sites.remote_nodes, sites.gpus_per_node)?);
    }
    let spill_after = (sites.remote_nodes > 0).then_some(Millis(sites.spill_after * 1_000));
    Ok(Scenario {
        sites: setups,
        sources: Vec::new(),
        load: Vec::new(),
        shift: Vec::new(),
        policy: PlannerPolicy { spill_after, ..PlannerPolicy::default() },
        poll_interval: POLL_INTERVAL,
        prices: None,
        failures: None,
        seed: 0,
    })
}

fn site(name: &str, nodes: u32, gpus_per_node: u32) -> Result<SiteSetup, SimulateError> {
    let name = name.parse().map_err(|_| SimulateError::Internal("a site's name"))?;
    Ok(SiteSetup::new(name, nodes, gpus_per_node, None))
}

fn outcome(recorder: &Recorder, jobs: &[SimulatedJob]) -> Result<ProtocolOutcome, SimulateError> {
    let mut outcome = ProtocolOutcome::default();
    for (job, record) in jobs.iter().zip(&recorder.jobs) {
        let ended = record.ended.ok_or(SimulateError::NeverStarted { gpus: job.gpus() })?;
        outcome.jobs.push(FinishedJob {
            jct: (ended - job.submit) / 1_000,
            wait: (ended - job.submit - job.duration) / 1_000,
            longest_wait: record.longest_wait / 1_000,
        });
        let first_wait = record.first_wait.unwrap_or(0) / 1_000;
        outcome.longest_first_wait = outcome.longest_first_wait.max(first_wait);
        outcome.evictions += u64::from(record.stops - record.remote_stops);
        outcome.called_back += u64::from(record.remote_stops);
        outcome.returned += u64::from(record.returns);
        outcome.spilled += u64::from(record.remote_usage > 0);
    }
    outcome.home_work = gpu_seconds(recorder, recorder.last_submit, |load| load.busy);
    outcome.remote_work = gpu_seconds(recorder, recorder.last_submit, |load| load.remote);
    outcome.remote_work_all = gpu_seconds(recorder, recorder.end, |load| load.remote);
    Ok(outcome)
}

/// Integrates a part of the home's load from the beginning until `end`.
fn gpu_seconds(recorder: &Recorder, end: Time, gpus: fn(&SiteLoad) -> u64) -> f64 {
    recorder.sites[HOME].mean_until(end, gpus) * end as f64 / 1_000.0
}

/// Counts the jobs that spilled although the home had room for them within the transfer time.
struct WrongWayCounter {
    transfer: Time,
    /// Thousandths of GPUs.
    home_capacity: u64,
    /// Jobs that spilled within the transfer time and are not counted yet, the oldest first.
    recent: VecDeque<(Time, usize)>,
    /// The number of jobs that had ended at the previous step.
    ended: u64,
    count: u64,
}

impl WrongWayCounter {
    fn new(sites: &ProtocolSites) -> Self {
        Self {
            transfer: sites.transfer.saturating_mul(1_000),
            home_capacity: u64::from(sites.home_nodes * sites.gpus_per_node) * u64::from(WHOLE),
            recent: VecDeque::new(),
            ended: 0,
            count: 0,
        }
    }

    /// Must be called after each step.
    fn observe(&mut self, world: &SimulatedWorld<'_>, jobs: &[SimulatedJob]) {
        let recorder = world.recorder();
        // Only the end of a job frees GPUs.
        if recorder.ended == self.ended && world.just_spilled().is_empty() {
            return;
        }
        self.ended = recorder.ended;
        let now = world.now();
        self.recent.extend(world.just_spilled().iter().map(|&job| (now, job)));
        while self.recent.front().is_some_and(|(at, _)| now - at > self.transfer) {
            self.recent.pop_front();
        }
        let free = self.home_capacity.saturating_sub(recorder.sites[HOME].current().busy);
        let before = self.recent.len();
        self.recent.retain(|&(_, job)| {
            let job = &jobs[job];
            job.held() > free || !world.site(HOME).has_room(job.nodes, job.per_node)
        });
        self.count += (before - self.recent.len()) as u64;
    }
}
