//! The jobs of a spilling scenario: those of a file, unchanged or copied to reach a load.

use crate::protocol::ProtocolJob;
use crate::rng::{COPIES_MAX, Rng};
use crate::simulate::SimulateError;
use crate::trace::{JobRow, WHOLE};

const WEEK: u64 = 7 * 86_400;
/// A job that runs longer is a service, and part of the base load.
const SERVICE_SECONDS: u64 = 30 * 86_400;

/// How the jobs of the scenario are derived from those of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recipe {
    /// Unchanged.
    File,
    /// Services once; all other jobs copied, with jittered times, until the load is reached.
    S1,
    /// All jobs copied, each copy shifted by whole weeks, until the load is reached.
    S2,
}

/// The GPUs of the two sites.
#[derive(Debug, Clone, Copy)]
pub(super) struct SiteSizes {
    pub(super) home: u64,
    pub(super) remote: u64,
}

/// Why a scenario cannot be built or run.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum ScenarioError {
    #[error("column `duration_s` is empty")]
    NoDuration { line: u64 },
    #[error(
        "column `gpus`: a gang of {gpus} GPUs is larger than both sites, of {home} and {remote}"
    )]
    TooLarge { line: u64, gpus: u32, home: u64, remote: u64 },
    #[error("no job of the file needs a GPU for any time")]
    NoJobs,
    #[error(
        "the load cannot be reached: it would need {copies:.2} copies of each job; \
             choose another load or size of the home"
    )]
    Load { copies: f64 },
    #[error("policy `ours` cannot run: {0}")]
    Planner(SimulateError),
}

impl ScenarioError {
    /// The line of the file that caused the error.
    #[must_use]
    pub fn line(&self) -> Option<u64> {
        match self {
            Self::NoDuration { line } | Self::TooLarge { line, .. } => Some(*line),
            Self::NoJobs | Self::Load { .. } | Self::Planner(_) => None,
        }
    }
}

/// The jobs of the scenario, sorted by submission.
pub(super) fn jobs(
    rows: &[JobRow],
    recipe: Recipe,
    load: f64,
    sizes: SiteSizes,
    seed: u64,
) -> Result<Vec<ProtocolJob>, ScenarioError> {
    let SiteSizes { home, remote } = sizes;
    let mut jobs = Vec::new();
    for row in rows.iter().filter(|row| row.gpus > 0) {
        let &JobRow { line, gpus, .. } = row;
        if u64::from(gpus) > home.max(remote) {
            return Err(ScenarioError::TooLarge { line, gpus, home, remote });
        }
        let duration = row.duration_s.ok_or(ScenarioError::NoDuration { line })?;
        // Shares of several GPUs are rare enough to count as whole GPUs.
        let milli = if gpus == 1 { row.gpu_milli } else { WHOLE };
        jobs.push(ProtocolJob { submit: row.submit_s, gpus, milli, duration });
    }
    let first = jobs.iter().map(|job| job.submit).min().ok_or(ScenarioError::NoJobs)?;
    for job in &mut jobs {
        job.submit -= first;
    }
    let last = jobs.iter().map(|job| job.submit).max().unwrap_or(0);
    let mut rng = Rng::stream(seed, 3);
    let mut jobs = match recipe {
        Recipe::File => jobs,
        Recipe::S1 => jittered_copies(&jobs, load * home as f64, last.max(1), &mut rng)?,
        Recipe::S2 => shifted_copies(&jobs, load * home as f64, last, &mut rng)?,
    };
    jobs.sort_by_key(|job| job.submit);
    Ok(jobs)
}

/// Recipe S1, for a mean demand of `gpus` until the last submission.
fn jittered_copies(
    jobs: &[ProtocolJob],
    gpus: f64,
    last: u64,
    rng: &mut Rng,
) -> Result<Vec<ProtocolJob>, ScenarioError> {
    let all: f64 = jobs.iter().map(|job| gpu_seconds_until(job, last)).sum();
    let services = jobs.iter().filter(|job| is_service(job));
    let base: f64 = services.map(|job| gpu_seconds_until(job, last)).sum();
    let span = last as f64;
    let mean = (gpus - base / span) / ((all - base) / span);
    let mut copies = Vec::new();
    for job in jobs {
        let count = if is_service(job) { 1 } else { draw_copies(mean, rng)? };
        for copy in 0..count {
            let moved = rng.jitter(job.submit, 1).min(last);
            copies.push(ProtocolJob { submit: if copy == 0 { job.submit } else { moved }, ..*job });
        }
    }
    Ok(copies)
}

fn is_service(job: &ProtocolJob) -> bool {
    job.duration > SERVICE_SECONDS
}

/// The work that a job does before `end` if it starts at its submission.
fn gpu_seconds_until(job: &ProtocolJob, end: u64) -> f64 {
    job.held_gpus() * end.saturating_sub(job.submit).min(job.duration) as f64
}

/// Recipe S2, for a mean demand of `gpus`.
fn shifted_copies(
    jobs: &[ProtocolJob],
    gpus: f64,
    last: u64,
    rng: &mut Rng,
) -> Result<Vec<ProtocolJob>, ScenarioError> {
    let weeks = last / WEEK + 1;
    let span = weeks * WEEK;
    let all: f64 = jobs.iter().map(ProtocolJob::gpu_seconds).sum();
    let mean = gpus * span as f64 / all;
    // One shift is drawn for each copy of the whole trace.
    let most = draw_copies(mean, rng)?.max(draw_copies(mean.ceil().min(COPIES_MAX), rng)?);
    let weeks = usize::try_from(weeks).unwrap_or(1);
    let shifts: Vec<u64> = (0..most).map(|_| rng.below(weeks) as u64 * WEEK).collect();
    let mut copies = Vec::new();
    for job in jobs {
        let count = draw_copies(mean, rng)?;
        for shift in shifts.iter().take(count as usize) {
            copies.push(ProtocolJob { submit: (job.submit + shift) % span, ..*job });
        }
    }
    Ok(copies)
}

fn draw_copies(mean: f64, rng: &mut Rng) -> Result<u32, ScenarioError> {
    rng.copies(mean).ok_or(ScenarioError::Load { copies: mean })
}
