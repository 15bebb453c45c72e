//! Queueing of gangs on one cluster.
//!
//! The protocol is that of Hu et al. (SC 2021) on the Philly trace. The nodes are equal and start
//! empty. All jobs that were submitted in the window run to their end. A gang that fits on one node
//! is placed on the fullest such node; a larger gang gets free nodes and a part of one more.
//!
//! The policy `ours` is the planner that leaders run, with its own placement (see
//! [`crate::simulate`]). All other policies run on the model in `engine`.
//!
//! An evicted job holds its GPUs for 7 s (one GPU), 30 s (up to 8) or 60 s (more) when it restarts,
//! and then continues. Queue time is all time between submission and end in which a job makes no
//! progress: its waits and its restarts.

mod engine;
mod eviction_costs;
mod policies;

use std::collections::BTreeSet;

use serde::Serialize;

use crate::protocol::{JobStatistics, ProtocolJob, ProtocolOutcome};
use crate::queue::engine::serve;
use crate::queue::policies::ServiceRule;
use crate::read::Progress;
use crate::simulate::{ProtocolSites, SimulateError, run_planner};
use crate::trace::{JobRow, WHOLE};

/// Most cluster names that an error lists.
const NAMES_MAX: usize = 20;

/// A queueing policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueueingPolicy {
    /// The planner that leaders run, on jobs with `spec.resume`.
    Ours,
    /// The same planner on jobs without `spec.resume`, none of which it stops.
    OursNoPreempt,
    /// Another name for [`Self::Ours`].
    LeastService,
    Fifo,
    /// Knows durations.
    Sjf,
    /// Knows durations.
    Srtf,
}

impl QueueingPolicy {
    /// The policies that are compared by default.
    pub const ALL: [Self; 4] = [Self::Ours, Self::Fifo, Self::Sjf, Self::Srtf];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ours => "ours",
            Self::OursNoPreempt => "ours-nopreempt",
            Self::LeastService => "least-service",
            Self::Fifo => "fifo",
            Self::Sjf => "sjf",
            Self::Srtf => "srtf",
        }
    }

    fn knows_durations(self) -> bool {
        match self {
            Self::Sjf | Self::Srtf => true,
            Self::Ours | Self::OursNoPreempt | Self::LeastService | Self::Fifo => false,
        }
    }
}

/// The cluster, and the selection of jobs.
#[derive(Debug, Clone)]
pub struct QueueQuestion<'a> {
    /// Selects the jobs of this tenant or, if there is none, of this cluster. `None` selects all.
    pub cluster: Option<&'a str>,
    pub nodes: u32,
    pub gpus_per_node: u32,
    /// The first and the last second of submission.
    pub from: u64,
    pub to: u64,
}

/// Why the jobs cannot be replayed.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum QuestionError {
    #[error("there is no cluster `{name}`; there are: {has}")]
    NoCluster { name: String, has: String },
    #[error("no GPU job was submitted {window}; the first came at {first} s, the last at {last} s")]
    NoJobs { window: String, first: u64, last: u64 },
    #[error("column `gpus`: a gang of {gpus} GPUs is larger than the cluster, which has {most}")]
    TooLarge { line: u64, gpus: u32, most: u64 },
    #[error("column `duration_s` is empty")]
    NoDuration { line: u64 },
    #[error("policy `ours` cannot run: {0}")]
    Planner(SimulateError),
}

impl QuestionError {
    /// The line of the file that caused the error.
    #[must_use]
    pub fn line(&self) -> Option<u64> {
        match self {
            Self::NoCluster { .. } | Self::NoJobs { .. } | Self::Planner(_) => None,
            Self::TooLarge { line, .. } | Self::NoDuration { line } => Some(*line),
        }
    }
}

/// The result of one policy.
#[derive(Debug, Clone, Serialize)]
pub struct QueueResult {
    pub policy: &'static str,
    pub jobs: usize,
    pub mean_jct_s: f64,
    pub mean_queue_s: f64,
    pub p95_queue_s: u64,
    pub max_queue_s: u64,
    /// The longest uninterrupted wait of a job.
    pub longest_wait_s: u64,
    pub evictions: u64,
    pub knows_durations: bool,
}

/// The results of all policies.
#[derive(Debug, Clone, Serialize)]
pub struct QueueReport {
    pub results: Vec<QueueResult>,
}

/// Runs the jobs under each policy. If the cluster or a gang exceeds the limits of a site, `ours`
/// is left out with a warning, unless it is the only policy.
///
/// # Errors
/// No job is selected, or a job can never run on the cluster.
pub fn replay(
    rows: &[JobRow],
    question: &QueueQuestion<'_>,
    policies: &[QueueingPolicy],
    progress: &mut dyn Progress,
) -> Result<QueueReport, QuestionError> {
    let jobs = select_jobs(rows, question)?;
    let total = policies.len() as u64;
    let mut results = Vec::new();
    for (done, &policy) in (0..).zip(policies) {
        progress.step(policy.name(), done, total);
        match run_policy(&jobs, question, policy, progress).map_err(QuestionError::Planner) {
            Ok(outcome) => results.push(summarize(policy, &outcome)),
            Err(error) if total > 1 => progress.warn(&error.to_string()),
            Err(error) => return Err(error),
        }
    }
    progress.step("", total, total);
    Ok(QueueReport { results })
}

fn run_policy(
    jobs: &[ProtocolJob],
    question: &QueueQuestion<'_>,
    policy: QueueingPolicy,
    progress: &mut dyn Progress,
) -> Result<ProtocolOutcome, SimulateError> {
    let &QueueQuestion { nodes, gpus_per_node, .. } = question;
    Ok(match policy {
        QueueingPolicy::Ours | QueueingPolicy::OursNoPreempt | QueueingPolicy::LeastService => {
            let sites = ProtocolSites {
                home_nodes: nodes,
                gpus_per_node,
                jobs_resume: policy != QueueingPolicy::OursNoPreempt,
                ..ProtocolSites::default()
            };
            run_planner(jobs, &sites, progress)?
        }
        QueueingPolicy::Fifo => serve(jobs, nodes, gpus_per_node, ServiceRule::Fifo),
        QueueingPolicy::Sjf => serve(jobs, nodes, gpus_per_node, ServiceRule::Sjf),
        QueueingPolicy::Srtf => serve(jobs, nodes, gpus_per_node, ServiceRule::Srtf),
    })
}

/// The selected jobs, sorted by submission. A share of a GPU counts as a whole GPU.
fn select_jobs(
    rows: &[JobRow],
    question: &QueueQuestion<'_>,
) -> Result<Vec<ProtocolJob>, QuestionError> {
    let cluster_rows = rows_of_cluster(rows, question.cluster);
    let most = u64::from(question.nodes) * u64::from(question.gpus_per_node);
    let mut jobs = Vec::new();
    for &&JobRow { line, gpus, submit_s, duration_s, .. } in &cluster_rows {
        if !(question.from..=question.to).contains(&submit_s) || gpus == 0 {
            continue;
        }
        if u64::from(gpus) > most {
            return Err(QuestionError::TooLarge { line, gpus, most });
        }
        let duration = duration_s.ok_or(QuestionError::NoDuration { line })?;
        jobs.push(ProtocolJob { submit: submit_s, gpus, milli: WHOLE, duration });
    }
    if jobs.is_empty() {
        return Err(no_jobs_error(rows, &cluster_rows, question));
    }
    jobs.sort_by_key(|job| job.submit);
    Ok(jobs)
}

fn rows_of_cluster<'a>(rows: &'a [JobRow], cluster: Option<&str>) -> Vec<&'a JobRow> {
    let Some(name) = cluster else { return rows.iter().collect() };
    if rows.iter().any(|row| row.tenant == name) {
        return rows.iter().filter(|row| row.tenant == name).collect();
    }
    rows.iter().filter(|row| row.cluster == name).collect()
}

fn no_jobs_error(
    rows: &[JobRow],
    cluster_rows: &[&JobRow],
    question: &QueueQuestion<'_>,
) -> QuestionError {
    if let ([], Some(name)) = (cluster_rows, question.cluster) {
        let known = rows.iter().flat_map(|row| [row.tenant.as_str(), row.cluster.as_str()]);
        let has: BTreeSet<&str> = known.filter(|name| !name.is_empty()).collect();
        let has = has.into_iter().take(NAMES_MAX).collect::<Vec<_>>().join(", ");
        return QuestionError::NoCluster { name: name.to_owned(), has };
    }
    let to = match question.to {
        u64::MAX => "on".to_owned(),
        to => format!("to {to} s"),
    };
    QuestionError::NoJobs {
        window: format!("from {} s {to}", question.from),
        first: cluster_rows.iter().map(|row| row.submit_s).min().unwrap_or(0),
        last: cluster_rows.iter().map(|row| row.submit_s).max().unwrap_or(0),
    }
}

fn summarize(policy: QueueingPolicy, outcome: &ProtocolOutcome) -> QueueResult {
    let statistics = JobStatistics::of(&outcome.jobs);
    QueueResult {
        policy: policy.name(),
        jobs: outcome.jobs.len(),
        mean_jct_s: statistics.mean_jct,
        mean_queue_s: statistics.mean_wait,
        p95_queue_s: statistics.p95_wait,
        max_queue_s: statistics.max_wait,
        longest_wait_s: statistics.longest_wait,
        evictions: outcome.evictions,
        knows_durations: policy.knows_durations(),
    }
}
