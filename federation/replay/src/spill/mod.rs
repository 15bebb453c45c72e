//! Spilling: a home with a queue, and a remote site to which its jobs may spill.
//!
//! The published policies are those of Luo et al., *Starburst*, USENIX ATC 2024 (artifact commit
//! 39a380a). Jobs start at home in the order of submission, and a job that fits passes one that
//! does not. The policies differ in when a job may spill: at once, after a constant time, after a
//! time per GPU, or after a time per GPU-hour of the job. Only the last one knows durations. None
//! of them moves a running job.
//!
//! The policy `ours` is the planner that leaders run (see [`crate::simulate`]). It calls jobs back
//! from the remote site, and its setting is the home's work rate. All other policies run on the
//! model in `engine`.
//!
//! The wait of a job is all time between submission and end in which it makes no progress,
//! including the restart after each move (7, 30 or 60 s, as in the queueing protocol). Remote
//! GPU-hours are counted until the last job has ended, and also until the last submission, since
//! the home drains afterwards under any policy. The home's utilisation is counted until the last
//! submission. Data moves in no time.

mod budget;
mod engine;
mod scenario;

use serde::Serialize;

use crate::node_pool::Pool;
use crate::protocol::{JobStatistics, ProtocolJob};
use crate::read::Progress;
use crate::simulate::{ProtocolSites, SimulateError, run_planner};
use crate::spill::budget::SpillTrial;
use crate::spill::engine::{SpillRule, SpillWorld, whole_seconds};
use crate::spill::scenario::SiteSizes;
pub use crate::spill::scenario::{Recipe, ScenarioError};
use crate::trace::JobRow;

const HOUR: f64 = 3_600.0;
/// The part of the wait budget for which `ours` holds a new job at home. The rest is left for
/// restarts and for the few jobs with much work.
const SPILL_DELAY_SHARE: f64 = 0.1;
/// The longest such delay, in seconds.
const SPILL_DELAY_MAX: u64 = 600;
/// From this many jobs on, a note says that `ours` is slow.
const SLOW_FROM_JOBS: usize = 10_000;

/// A spilling policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpillingPolicy {
    /// The planner that leaders run, on jobs with `spec.resume`.
    Ours,
    NoWait,
    ConstantWait,
    ResourceWait,
    /// Knows durations.
    ComputeWait,
    /// Another name for [`Self::Ours`].
    CallBack,
}

impl SpillingPolicy {
    pub const ALL: [Self; 5] =
        [Self::Ours, Self::NoWait, Self::ConstantWait, Self::ResourceWait, Self::ComputeWait];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ours => "ours",
            Self::NoWait => "no-wait",
            Self::ConstantWait => "constant-wait",
            Self::ResourceWait => "resource-wait",
            Self::ComputeWait => "compute-wait",
            Self::CallBack => "call-back",
        }
    }

    /// The setting without a wait budget: the published one, or for `ours` that of a new site.
    fn default_knob(self) -> f64 {
        match self {
            Self::Ours | Self::CallBack | Self::NoWait => 0.0,
            Self::ConstantWait => HOUR,
            Self::ResourceWait => 0.77 * HOUR,
            Self::ComputeWait => 0.076 * HOUR,
        }
    }
}

/// The two sites and their load.
#[derive(Debug, Clone)]
pub struct SpillQuestion {
    pub recipe: Recipe,
    /// The submitted work, as a fraction of the home's capacity.
    pub load: f64,
    pub home_gpus: u32,
    pub remote_gpus: u32,
    pub gpus_per_node: u32,
    /// The fraction of the remote site that other jobs occupy permanently.
    pub remote_load: f64,
    /// The mean wait in seconds to which each policy is tuned; `None` for the default settings.
    pub wait_budget: Option<f64>,
    /// A spill counts as wrong if the job could have started at home within this many seconds.
    pub transfer: u64,
    /// The longest time in seconds for which `ours` holds a job at home at once.
    pub patience_max: u64,
    pub seed: u64,
}

/// The result of one policy.
#[derive(Debug, Clone, Serialize)]
pub struct SpillResult {
    pub policy: &'static str,
    pub mean_wait_s: f64,
    /// Until the last job has ended.
    pub remote_gpu_hours: f64,
    /// A fraction of 1, until the last submission.
    pub home_utilisation: f64,
    pub mean_jct_s: f64,
    pub p95_wait_s: u64,
    /// The longest time from submission to the first start.
    pub longest_first_wait_s: u64,
    /// The longest uninterrupted wait, before the first start or later.
    pub longest_wait_s: u64,
    pub spilled_jobs: u64,
    /// How often a job was stopped at the remote site.
    pub called_back: u64,
    /// How often such a job continued at home.
    pub returned: u64,
    /// How often a job at home was evicted for another job.
    pub evicted: u64,
    pub wrong_way_percent: f64,
    /// Until the last submission.
    pub remote_gpu_hours_meanwhile: f64,
    /// The policy's setting: seconds per job, GPU or GPU-hour. For `ours` it is the work rate.
    pub knob: f64,
    pub knows_durations: bool,
}

/// The results of all policies.
#[derive(Debug, Clone, Serialize)]
pub struct SpillReport {
    pub results: Vec<SpillResult>,
    pub jobs: usize,
    pub span_s: u64,
    /// GPU-hours of all jobs.
    pub work_gpu_hours: f64,
    pub home_gpus: u64,
    pub remote_gpus: u64,
}

/// Builds the scenario and runs it under each policy. If a site or a gang exceeds the limits of a
/// real site, `ours` is left out with a warning, unless it is the only policy.
///
/// # Errors
/// The scenario cannot be built from these jobs.
pub fn replay(
    rows: &[JobRow],
    question: &SpillQuestion,
    policies: &[SpillingPolicy],
    progress: &mut dyn Progress,
) -> Result<SpillReport, ScenarioError> {
    let home = pool(question.home_gpus, question.gpus_per_node, 0.0);
    let remote = pool(question.remote_gpus, question.gpus_per_node, question.remote_load);
    let sizes = SiteSizes { home: home.gpus(), remote: remote.gpus() };
    let jobs = scenario::jobs(rows, question.recipe, question.load, sizes, question.seed)?;
    let last_submit = jobs.last().map_or(0, |job| job.submit).max(1);
    let world = SpillWorld { jobs: &jobs, home, remote, last_submit, transfer: question.transfer };
    let experiment = Experiment { world, question };
    if jobs.len() >= SLOW_FROM_JOBS && policies.contains(&SpillingPolicy::Ours) {
        progress.warn(&cost_note(jobs.len(), question));
    }
    let total = policies.len() as u64;
    let mut results = Vec::new();
    for (done, &policy) in (0..).zip(policies) {
        progress.step(policy.name(), done, total);
        match experiment.run_tuned(policy, progress).map_err(ScenarioError::Planner) {
            Ok(trial) => results.push(experiment.summarize(policy, &trial)),
            Err(error) if total > 1 => progress.warn(&error.to_string()),
            Err(error) => return Err(error),
        }
    }
    progress.step("", total, total);
    Ok(SpillReport {
        results,
        jobs: jobs.len(),
        span_s: last_submit,
        work_gpu_hours: jobs.iter().map(ProtocolJob::gpu_seconds).sum::<f64>() / HOUR,
        home_gpus: sizes.home,
        remote_gpus: sizes.remote,
    })
}

fn cost_note(jobs: usize, question: &SpillQuestion) -> String {
    let runs = match question.wait_budget {
        Some(_) => format!("up to {} times", budget::REFINE_TRIALS_MAX + 1),
        None => "once".to_owned(),
    };
    format!(
        "`ours` simulates both sites with {jobs} jobs {runs}, which takes minutes, or hours for \
         large sites; any other `--policy` is much faster"
    )
}

/// The nodes of a site that are left if other jobs occupy the fraction `occupied`.
fn pool(gpus: u32, per_node: u32, occupied: f64) -> Pool {
    let nodes = gpus.div_ceil(per_node.max(1));
    let free = (0..nodes).filter(|&node| f64::from(node + 1) > f64::from(nodes) * occupied).count();
    Pool::new(u32::try_from(free).unwrap_or(u32::MAX), per_node.max(1))
}

/// One scenario, on which all policies run.
struct Experiment<'a> {
    world: SpillWorld<'a>,
    question: &'a SpillQuestion,
}

impl Experiment<'_> {
    /// Runs the policy with the setting that uses up the wait budget, or else with its default.
    fn run_tuned(
        &self,
        policy: SpillingPolicy,
        progress: &mut dyn Progress,
    ) -> Result<SpillTrial, SimulateError> {
        let default = policy.default_knob();
        match (self.question.wait_budget, policy) {
            (None, _) | (_, SpillingPolicy::NoWait) => self.run(policy, default, progress),
            (Some(budget), SpillingPolicy::Ours | SpillingPolicy::CallBack) => {
                let estimate = budget::estimate_work_rate(self.world.jobs);
                budget::refine(budget, estimate, |knob| self.run(policy, knob, progress))
            }
            (Some(budget), _) => {
                budget::bisect(budget, default, |knob| self.run(policy, knob, progress))
            }
        }
    }

    fn run(
        &self,
        policy: SpillingPolicy,
        knob: f64,
        progress: &mut dyn Progress,
    ) -> Result<SpillTrial, SimulateError> {
        let world = &self.world;
        let outcome = match policy {
            SpillingPolicy::Ours | SpillingPolicy::CallBack => {
                run_planner(world.jobs, &self.planner_sites(knob), progress)?
            }
            SpillingPolicy::NoWait => world.run(SpillRule::NoWait),
            SpillingPolicy::ConstantWait => world.run(SpillRule::Constant(knob)),
            SpillingPolicy::ResourceWait => world.run(SpillRule::Resource(knob)),
            SpillingPolicy::ComputeWait => world.run(SpillRule::Compute(knob)),
        };
        Ok(SpillTrial { knob, outcome })
    }

    fn planner_sites(&self, work_rate: f64) -> ProtocolSites {
        let delay = whole_seconds(self.question.wait_budget.unwrap_or(0.0) * SPILL_DELAY_SHARE);
        let work_rate_micro = whole_seconds((work_rate * 1e6).round());
        ProtocolSites {
            home_nodes: self.world.home.nodes(),
            remote_nodes: self.world.remote.nodes(),
            gpus_per_node: self.world.home.per_node(),
            spill_after: delay.min(SPILL_DELAY_MAX).min(self.question.patience_max),
            work_rate_micro: u32::try_from(work_rate_micro).unwrap_or(u32::MAX),
            patience_max: self.question.patience_max,
            jobs_resume: true,
            transfer: self.world.transfer,
        }
    }

    fn summarize(&self, policy: SpillingPolicy, trial: &SpillTrial) -> SpillResult {
        let outcome = &trial.outcome;
        let statistics = JobStatistics::of(&outcome.jobs);
        let home_capacity = self.world.home.gpus() as f64 * self.world.last_submit as f64;
        SpillResult {
            policy: policy.name(),
            mean_wait_s: statistics.mean_wait,
            remote_gpu_hours: outcome.remote_work_all / HOUR,
            home_utilisation: outcome.home_work / home_capacity,
            mean_jct_s: statistics.mean_jct,
            p95_wait_s: statistics.p95_wait,
            longest_first_wait_s: outcome.longest_first_wait,
            longest_wait_s: statistics.longest_wait,
            spilled_jobs: outcome.spilled,
            called_back: outcome.called_back,
            returned: outcome.returned,
            evicted: outcome.evictions,
            wrong_way_percent: 100.0 * outcome.wrong_way as f64 / outcome.spilled.max(1) as f64,
            remote_gpu_hours_meanwhile: outcome.remote_work / HOUR,
            knob: trial.knob,
            knows_durations: policy == SpillingPolicy::ComputeWait,
        }
    }
}
