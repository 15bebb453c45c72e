//! A run's events. Times are counted from the first submission, on one clock.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use specs::wire::client::JobState;

use crate::scenario::SiteShape;

/// A time of the run in milliseconds.
pub type RunTime = u64;

/// The record of a run: the judge's input.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct History {
    pub rules: RunRules,
    /// Jobs that a site acknowledged.
    pub submissions: Vec<Submission>,
    /// Attempts, as recorded by their own processes.
    pub attempts: Vec<AttemptTrace>,
    /// Each job's final state according to its home.
    pub ends: Vec<JobEnd>,
    pub faults: Vec<Injected>,
    /// Responses of the sites during the run, in order for each site.
    #[serde(default)]
    pub reads: Vec<SiteRead>,
    #[serde(default)]
    pub grants: Vec<GrantRead>,
    /// Jobs that a site has but never acknowledged, though each request was retried until it was.
    #[serde(default)]
    pub strays: Vec<String>,
    /// Submissions that failed although the site should have recovered, with the reasons.
    #[serde(default)]
    pub refusals: Vec<String>,
    #[serde(default)]
    pub bad_gpus: Vec<BadGpu>,
    /// The number of checks of healthy GPUs during harmless trouble.
    #[serde(default)]
    pub sound_gpus: u32,
    /// The healthy GPUs that those checks found out of service.
    #[serde(default)]
    pub blamed_gpus: Vec<BlamedGpu>,
    #[serde(default)]
    pub crashes: Vec<Crash>,
    /// The nodes that should be present at the end.
    #[serde(default)]
    pub nodes: Vec<NodeEnd>,
    /// The jobs that have files.
    #[serde(default)]
    pub files: Vec<JobFiles>,
    #[serde(default)]
    pub lost_disks: Vec<LostDisk>,
    /// Why the run was ended early, if it was.
    #[serde(default)]
    pub stopped: Option<String>,
}

/// The terms and bounds that a run is held to, from its scenario.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RunRules {
    pub node_lease: RunTime,
    pub loan: RunTime,
    /// GPUs that the jobs of a site may use at all sites.
    pub quotas: BTreeMap<String, u64>,
    pub submission_within: Option<RunTime>,
    pub restart_within: Option<RunTime>,
    pub undisturbed: bool,
    /// The maximum difference between the clocks of two machines.
    #[serde(default)]
    pub clocks_differ: RunTime,
    /// The sites by name. Empty if their machines are not known.
    #[serde(default)]
    pub sites: BTreeMap<String, SiteShape>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Submission {
    pub job: String,
    pub site: String,
    pub asked_at: RunTime,
    pub acknowledged_at: RunTime,
    /// When a cancellation was acknowledged.
    pub cancelled_at: Option<RunTime>,
    /// The only site that may run it.
    pub only: Option<String>,
    /// GPUs on each of its nodes, and how many nodes.
    #[serde(default)]
    pub gpus: u32,
    #[serde(default)]
    pub nodes: u32,
    pub starts_within: Option<RunTime>,
    #[serde(default)]
    pub restarts_within: Option<RunTime>,
    /// True if a fault is expected to destroy the job, so that its loss is no breach.
    #[serde(default)]
    pub may_be_lost: bool,
    #[serde(default)]
    pub has_files: bool,
}

/// The record that one task of an attempt wrote while it ran.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptTrace {
    pub job: String,
    pub epoch: u64,
    pub site: String,
    pub node: String,
    /// The machine that it really ran on: two machines may share a node name.
    pub machine: String,
    pub gpus: Vec<String>,
    /// First and last time of each stretch in which it executed.
    pub stretches: Vec<(RunTime, RunTime)>,
    /// True if it ran to completion.
    pub has_ended: bool,
}

impl AttemptTrace {
    #[must_use]
    pub fn first(&self) -> RunTime {
        self.stretches.first().map_or(0, |it| it.0)
    }

    #[must_use]
    pub fn last(&self) -> RunTime {
        self.stretches.last().map_or(0, |it| it.1)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JobEnd {
    pub job: String,
    pub state: String,
    pub exit_code: Option<i64>,
    pub epoch: u64,
}

/// What a job wrote, and what its home returned of that after the last fault.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct JobFiles {
    pub job: String,
    pub upload_error: Option<String>,
    pub result_error: Option<String>,
    /// Its home says that it has lost files.
    #[serde(default)]
    pub has_gap: bool,
    /// By epoch.
    pub attempts: BTreeMap<u64, AttemptFiles>,
}

/// The checkpoints and the log of an attempt. A checkpoint is named by its milliseconds of work.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptFiles {
    /// The checkpoint that it started with; 0 for none.
    pub restored: u64,
    pub saved: Vec<u64>,
    /// When it printed each line.
    pub printed: Vec<RunTime>,
    /// How many lines the log has before the first missing or wrong one.
    pub logged: usize,
    /// How many of the lines that it appended to an output are not in the results.
    #[serde(default)]
    pub missing_rows: usize,
}

/// A machine that was lost with its disk.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LostDisk {
    pub machine: String,
    pub at: RunTime,
}

/// True for any terminal job state.
#[must_use]
pub fn is_over(state: &str) -> bool {
    JobState::ALL.iter().any(|it| it.is_terminal() && it.as_str() == state)
}

/// A fault that was injected.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Injected {
    pub fault: String,
    pub from: RunTime,
    pub until: RunTime,
    /// The affected machines.
    pub hit: Vec<String>,
    /// Why the fault may have had no relevant effect. Empty if it had one.
    pub missed: String,
    /// True if it lasts so long that a lease must expire.
    pub outlasts_leases: bool,
    /// The sites that it made unreachable: a site that was down, or both sides of a cut.
    #[serde(default)]
    pub lost_sites: Vec<String>,
}

/// A GPU that was bad for a time.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BadGpu {
    pub machine: String,
    pub gpu: String,
    pub from: RunTime,
    pub until: RunTime,
}

/// A healthy GPU that was quarantined.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BlamedGpu {
    pub machine: String,
    pub gpu: String,
    pub at: RunTime,
    pub why: String,
}

/// A program that ended although no fault ended it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Crash {
    pub machine: String,
    pub at: RunTime,
    /// The end of its log.
    pub said: String,
    /// True if a fault, such as a failing disk, explains the exit.
    pub has_reason: bool,
}

/// One response of a site to a query for its jobs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SiteRead {
    pub site: String,
    pub asked_at: RunTime,
    pub answered_at: RunTime,
    pub leader: Option<String>,
    pub jobs: BTreeMap<String, JobStanding>,
}

/// One response of a site to a query for its GPUs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct GrantRead {
    pub site: String,
    pub asked_at: RunTime,
    pub answered_at: RunTime,
    /// GPUs that are granted, as `NODE/INDEX`, and the site that has each.
    pub granted: BTreeMap<String, String>,
}

/// A job's status as reported by its home.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStanding {
    pub epoch: u64,
    pub state: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeEnd {
    pub site: String,
    pub node: String,
    /// The state that the site reports, or `absent` if it does not list the node.
    pub state: String,
}
