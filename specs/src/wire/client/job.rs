//! Requests and views for jobs: submit, list, cancel, logs and why.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::gap::Gap;
use super::mention::MentionedJob;
use crate::codec::{Blob, OrDefault};
use crate::fault::Fault;
use crate::id::{Epoch, JobId, NodeId, RequestId, Revision, SiteId};
use crate::job::JobSpec;
use crate::unit::{MicroEuro, Millis, Timestamp};
use crate::usage::HighestCost;
use crate::wire::agent::{JobEndpoint, LogStream};
use crate::wire::failure::JobFailure;
use crate::wire::image::{PullProgress, ResolvedImage};
use crate::wire::listing::{JobFilter, Page, StateCount};

/// Most attempts in one [`JobRestart`]: those of the largest array.
pub const RESTARTS_MAX: usize = crate::job::ARRAY_MAX as usize;

crate::enumeration! {
    /// The user-facing state of a job.
    pub enum JobState {
        1 => Queued = "queued",
        /// Placed; not all of it has started.
        2 => Starting = "starting",
        3 => Running = "running",
        /// Being stopped.
        4 => Stopping = "stopping",
        /// Its processes ended by themselves; see the exit code.
        5 => Finished = "finished",
        6 => Cancelled = "cancelled",
        /// Its last attempt was lost and no retry is left; how it ended is unknown.
        7 => Lost = "lost",
        /// No node would start it.
        8 => Refused = "refused",
    }
}

impl JobSubmitted {
    /// An answer with only the result of the admission.
    #[must_use]
    pub fn new(jobs: Vec<JobId>, revision: Revision, repeated: bool) -> Self {
        Self {
            jobs,
            revision,
            repeated,
            remark: String::new(),
            script_number: 0,
            highest_cost: None,
            url: String::new(),
            unix_user: None,
        }
    }
}

impl JobState {
    /// True for a state that a job never leaves.
    #[must_use]
    pub fn is_terminal(self) -> bool {
        match self {
            Self::Finished | Self::Cancelled | Self::Lost | Self::Refused => true,
            Self::Queued | Self::Starting | Self::Running | Self::Stopping => false,
        }
    }
}

crate::message! {
    pub struct JobSubmit {
        1 => request: RequestId,
        2 => spec: Arc<JobSpec>,
    }

    pub struct JobSubmitted {
        1 => jobs: Vec<JobId>,
        2 => revision: Revision,
        /// The request is a duplicate of an admitted one. No job was created.
        3 => repeated: bool,
        /// A warning about a probable mistake in the submission; usually empty.
        4 => remark: String,
        /// As [`JobView::number`].
        700 => script_number: u64,
        /// Absent without a time limit, and if neither a price nor a budget applies.
        1540 => highest_cost: Option<HighestCost>,
        /// As [`JobView::url`].
        1700 => url: String,
        /// Present for a batch script, if the site knows it.
        2000 => unix_user: Option<UnixUser>,
    }

    /// The user as which a job runs at its home.
    pub struct UnixUser {
        /// For a user from the pool, the name of its account.
        1 => name: String,
        2 => is_from_pool: bool,
        /// Present once a user from the pool has an id.
        3 => uid: Option<u32>,
    }

    /// One of many submissions on a lane.
    pub struct SubmitFrame {
        /// Chosen by the sender; the answer repeats it.
        1 => number: u64,
        2 => submit: JobSubmit,
    }

    /// The result of one submission. Answers come in any order.
    pub struct SubmitAnswer {
        1 => number: u64,
        /// None if there is a fault.
        2 => submitted: Option<JobSubmitted>,
        3 => fault: Option<Fault>,
    }

    /// Names jobs: a full id, a unique beginning of one (without `job_` too), or a name.
    pub struct JobSelector {
        1 => text: String,
    }

    pub struct JobCancelled {
        /// As many as fit into an answer.
        1 => jobs: Vec<JobView>,
        /// How many had ended before, and so were not cancelled.
        10 => ended_before: u32,
        /// The number of all selected jobs in each state.
        11 => states: Vec<StateCount>,
    }

    /// Changes jobs that have not ended.
    pub struct JobSet {
        /// As [`JobSelector::text`].
        1 => text: String,
        /// Counted from the start of the attempt; zero for no limit.
        2 => time_limit: Millis,
        /// `time_limit` is ignored. A controller below `ClusterVersion::V35` knows neither this
        /// field nor the next.
        2000 => keeps_time_limit: bool,
        /// For the jobs that are queued.
        2001 => priority: Option<u32>,
    }

    pub struct JobsSet {
        1 => jobs: Vec<JobView>,
        /// Warnings about agents and sites that cannot apply the change.
        2 => remarks: Vec<String>,
    }

    /// Stops attempts with notice, so that the next ones follow.
    pub struct JobRestart {
        1 => attempts: Vec<JobAttempt>,
        /// The number of the checkpoint that the next attempt starts from; zero for the last one.
        2000 => from_checkpoint: u64,
    }

    pub struct JobAttempt {
        1 => job: JobId,
        2 => epoch: Epoch,
    }

    pub struct JobsRestarted {
        /// As many as fit into an answer.
        1 => jobs: Vec<JobView>,
    }

    pub struct JobList {
        /// Only jobs that have not ended.
        1 => active_only: bool,
        /// At most this many, the latest; zero for as many as fit into an answer.
        2 => limit: u32,
        /// Lists the jobs in the archive instead, as they were when they left the state.
        3 => archived: bool,
        10 => page: OrDefault<Page>,
        11 => filter: OrDefault<JobFilter>,
        /// Folds consecutive queued elements of an array into one view; see [`JobView::further`].
        12 => folded: bool,
    }

    pub struct JobViews {
        1 => revision: Revision,
        2 => jobs: Vec<JobView>,
        /// More jobs match than were given.
        3 => cut: bool,
        /// Where the next page begins; empty at the end.
        10 => next: Blob,
        /// The filter of the request was applied. Controllers of older releases ignore it.
        11 => is_filtered: bool,
        /// Answer to a lookup: the number of all jobs that the text names, by state.
        12 => states: Vec<StateCount>,
        /// For a lookup that requests it: the full spec, which all listed jobs share.
        13 => spec: Option<Arc<JobSpec>>,
    }

    pub struct JobWait {
        1 => job: JobId,
        /// Answer when the job's state differs from this, or after `wait`.
        2 => state: Option<JobState>,
        3 => wait: Millis,
        /// Likewise for its epoch; zero for any.
        4 => epoch: Epoch,
    }

    pub struct AttemptView {
        1 => epoch: Epoch,
        2 => host: SiteId,
        3 => nodes: Vec<NodeId>,
        4 => started_at: Timestamp,
        5 => ended_at: Timestamp,
        /// A description of the outcome; empty while the attempt runs.
        6 => outcome: String,
        /// The job that it was stopped for, and when that was decided.
        7 => preempted_by: Option<JobId>,
        8 => preempted_at: Timestamp,
        /// The number of a [`Cause`](crate::wire::agent::Cause); zero if none is known.
        20 => cause_number: u32,
        /// Present once a node has resolved the job's image.
        21 => image: Option<ResolvedImage>,
        /// The path of its work folder is one that no other attempt has.
        22 => has_own_work_folder: bool,
    }

    pub struct JobView {
        1 => id: JobId,
        /// Without command, environment and working directory.
        2 => spec: Arc<JobSpec>,
        3 => array_index: u32,
        4 => home: SiteId,
        /// The site of the current or last attempt.
        5 => host: Option<SiteId>,
        6 => state: JobState,
        /// The reason for the current state; may be empty.
        7 => reason: String,
        8 => epoch: Epoch,
        /// Present if and only if the job finished.
        9 => exit_code: Option<i32>,
        10 => signal: u32,
        11 => submitter: String,
        12 => submitted_at: Timestamp,
        /// Start of the last attempt; zero if there was none.
        13 => started_at: Timestamp,
        14 => finished_at: Timestamp,
        15 => nodes: Vec<NodeId>,
        16 => attempts: Vec<AttemptView>,
        17 => cancel_requested: bool,
        /// The age of this information if it comes from an unresponsive peer; otherwise zero.
        18 => remote_age: Millis,
        /// It is in the site's archive.
        19 => archived: bool,
        /// How often the job was preempted.
        20 => preemptions: u32,
        /// The most recent jobs that this job preempted.
        21 => preempted: Vec<JobId>,
        /// When it should have ended; absent without a deadline.
        22 => due: Option<Timestamp>,
        /// The time of the last checkpoint that the attempt reported, if the job runs at its home.
        23 => saved_at: Option<Timestamp>,
        /// Why it ended, or why its last attempt did: the number of a
        /// [`Cause`](crate::wire::agent::Cause); zero if none is known.
        50 => cause_number: u32,
        /// A description of the next step; empty for a job that runs or has ended.
        51 => next: String,
        /// The number of following array elements that wait for the same reason and are not listed.
        52 => further: u32,
        /// Absent until the job is placed, and if its host does not report endpoints.
        60 => endpoint: Option<JobEndpoint>,
        /// Present while the job's nodes pull its image. Its state is then `starting`.
        61 => pull: Option<PullProgress>,
        /// Why the job's host admits no sessions; usually empty.
        62 => session_obstacle: String,
        /// How long its running tasks have made no progress. Absent if that is unknown.
        210 => silence: Option<Millis>,
        /// The address of an exposed job. Empty unless a gateway has announced itself.
        1700 => url: String,
        2000 => gaps: Vec<Gap>,
        /// The number of the job or of its array. Zero for a job that has none: below
        /// `ClusterVersion::V35`, only batch scripts get one.
        2001 => number: u64,
        /// The numbers of the jobs whose ids are in `reason`, or in the answer of `job why`.
        2002 => mentioned: Vec<MentionedJob>,
    }

    pub struct JobLogs {
        1 => job: JobId,
        /// Zero for the last attempt.
        2 => epoch: Epoch,
        3 => node_rank: u32,
        4 => task: u32,
        5 => stream: LogStream,
        6 => offset: u64,
        7 => max_bytes: u32,
        8 => wait: Millis,
        /// As in [`NodeLogs`](crate::wire::agent::NodeLogs).
        9 => tail_lines: u32,
        /// The answer may refer the caller to a store.
        320 => reads_stores: bool,
    }

    /// Why a job is not running at one site.
    pub struct SiteWhy {
        1 => site: SiteId,
        /// The constraint that binds.
        2 => constraint: String,
        /// The change that would lift it.
        3 => change: String,
        /// The cost of running there; absent where it may not run.
        4 => cost: Option<SiteCost>,
        /// The site's position if the nearest miss comes first, from 1. Zero from earlier releases,
        /// and for a job that is placed.
        2000 => rank: u32,
        /// Present if the site has room, and the job needs nothing but time.
        2001 => start: Option<ExpectedStart>,
        /// The site's hardware or a policy excludes the job, however idle the site is.
        2002 => is_excluded: bool,
    }

    /// When a job would start at a site, according to its last report.
    #[derive(Copy)]
    pub struct ExpectedStart {
        1 => after: Millis,
        /// What the job's account would pay for a GPU-hour; none without a price.
        2 => price: Option<MicroEuro>,
    }

    /// The cost of a job at a site, as estimated by its home.
    pub struct SiteCost {
        /// The expected wait for GPUs, without the transfer of data.
        1 => wait: Millis,
        /// The expected duration of the data transfer.
        2 => bring: Millis,
        /// The part of its data that is not there.
        3 => missing_bytes: u64,
        /// The expected run time.
        4 => run: Millis,
        /// The rate of a GPU-hour, all costs included.
        5 => rate: MicroEuro,
        /// For one GPU: the cost of the run plus the cost of the delay.
        6 => total: MicroEuro,
        /// The figures that are outdated and therefore ignored.
        7 => stale: Vec<String>,
        /// It would end after its deadline.
        8 => late: bool,
        /// This site is chosen once the job may spill and the site has capacity.
        9 => best: bool,
        /// How long waiting at home is cheaper than running at this site.
        10 => patience: Millis,
    }

    pub struct JobWhy {
        1 => job: JobView,
        2 => sites: Vec<SiteWhy>,
        /// The reasons that apply before any site is considered, and the position in the queue.
        3 => queue: Vec<QueueWhy>,
        /// Present if the last attempt that has ended was a failure.
        210 => failure: Option<JobFailure>,
    }

    /// A reason why a job waits in the queue.
    pub struct QueueWhy {
        1 => constraint: String,
        /// The change that would lift it; may be empty.
        2 => change: String,
    }
}

/// Sites with the same obstacle.
#[derive(Debug, Clone)]
pub struct SiteGroup<'a> {
    pub sites: Vec<&'a SiteId>,
    /// The answer of the first one.
    pub why: &'a SiteWhy,
}

impl<'a> SiteGroup<'a> {
    /// Groups the answers, the nearest miss first.
    #[must_use]
    pub fn nearest_first(answers: &'a [SiteWhy]) -> Vec<Self> {
        let mut nearest: Vec<&SiteWhy> = answers.iter().collect();
        nearest.sort_by_key(|why| why.rank);
        let mut groups: Vec<Self> = Vec::new();
        for why in nearest {
            let same = groups
                .iter_mut()
                .find(|it| it.why.constraint == why.constraint && it.why.change == why.change);
            match same {
                Some(group) => group.sites.push(&why.site),
                None => groups.push(Self { sites: alloc::vec![&why.site], why }),
            }
        }
        groups
    }

    /// `paris, lyon`.
    #[must_use]
    pub fn names(&self) -> String {
        self.sites.iter().map(|site| site.as_str()).collect::<Vec<_>>().join(", ")
    }
}

impl core::fmt::Display for SiteGroup<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{}: {}", self.names(), self.why.constraint)
    }
}
