//! Summaries of a whole site for the web page. Their size does not grow with the number of jobs.

use alloc::string::String;
use alloc::vec::Vec;

use super::gpu::GpuView;
use super::job::JobView;
use super::node::NodeView;
use super::site::SiteView;
use crate::codec::Blob;
use crate::id::{AccountId, GpuClass, GpuIndex, JobId, NodeId, SiteId};
use crate::wire::node::{NodeFinding, NodeOutage, NodeState};

crate::enumeration! {
    /// The states of jobs, as few as a filter needs.
    pub enum JobGroup {
        1 => Queued = "queued",
        /// Includes jobs that start or stop.
        2 => Running = "running",
        /// Ended with the exit code 0.
        3 => Finished = "finished",
        /// Ended without success, and was not cancelled.
        4 => Failed = "failed",
        5 => Cancelled = "cancelled",
    }

    pub enum GpuAllocation {
        /// Includes granted GPUs without a job, which the site can take back at once.
        1 => Free = "free",
        2 => Own = "own",
        /// It runs the job of a peer.
        3 => Lent = "lent",
        /// It runs nothing and accepts nothing.
        4 => Unfit = "unfit",
    }

    /// Whether a GPU accepts new jobs, or why not.
    pub enum GpuFitness {
        1 => Fit = "fit",
        /// It needs a burn-in, or is in one.
        2 => Testing = "testing",
        /// It is suspect, quarantined or to be replaced.
        3 => Faulty = "faulty",
        /// Its node is drained.
        4 => Drained = "drained",
        /// Its node does not report, or reports a problem.
        5 => Down = "down",
    }
}

crate::message! {
    /// Asks for one page of admissions, the newest first.
    #[derive(Default)]
    pub struct JobOverviewQuery {
        1 => group: Option<JobGroup>,
        /// This account or one below it.
        2 => account: Option<AccountId>,
        /// Empty for any, like the next field.
        3 => submitter: String,
        /// A part of the name in any case, or the beginning of the id.
        4 => text: String,
        /// The `position` of the previous page's last row; zero for the first page.
        5 => before: u64,
        6 => limit: u32,
        /// Lists the elements of this job's array instead, each as a row, by index.
        7 => member: Option<JobId>,
    }

    /// The number of jobs in each [`JobGroup`].
    #[derive(Copy, Default)]
    pub struct JobCounts {
        1 => queued: u32,
        2 => running: u32,
        3 => finished: u32,
        4 => failed: u32,
        5 => cancelled: u32,
    }

    /// A job or an array.
    pub struct JobSummary {
        /// Descends from row to row.
        1 => position: u64,
        /// For an array, its first queued element, or else the first that has not ended. It lacks
        /// nodes, and all attempts but the last.
        2 => job: JobView,
        3 => elements: JobCounts,
    }

    pub struct JobOverview {
        /// All jobs that match the query, whatever its group and its page.
        1 => counts: JobCounts,
        2 => rows: Vec<JobSummary>,
        3 => has_more: bool,
        /// The queued job among them whose present wait is the longest.
        4 => longest_wait: Option<JobView>,
    }

    #[derive(Default)]
    pub struct SiteOverviewQuery {
        1 => with_map: bool,
        /// Requests the nodes whose names contain this text.
        2 => node_text: String,
    }

    /// The number of GPUs in each [`GpuAllocation`].
    #[derive(Copy, Default)]
    pub struct GpuCounts {
        1 => free: u32,
        2 => own: u32,
        3 => lent: u32,
        4 => unfit: u32,
    }

    pub struct ClassOverview {
        1 => class: GpuClass,
        2 => gpus: GpuCounts,
    }

    /// The GPUs of the loans in one direction.
    #[derive(Copy, Default)]
    pub struct LoanCounts {
        1 => gpus: u32,
        /// The part of them that the host has recalled.
        2 => recalled: u32,
    }

    pub struct PeerOverview {
        1 => site: SiteView,
        2 => lent: LoanCounts,
        3 => borrowed: LoanCounts,
    }

    pub struct UnfitNode {
        1 => node: NodeId,
        2 => state: NodeState,
        3 => outage: NodeOutage,
        4 => is_drained: bool,
    }

    /// A node in the map of GPUs.
    pub struct MapNode {
        1 => node: NodeId,
        2 => hall: String,
        3 => rack: String,
        /// A byte for each GPU: see [`MapCell`].
        4 => cells: Blob,
        /// For each GPU, a number that only the GPUs of its job have. Zero without a job that has
        /// several and that the user may see. Empty if all are zero.
        5 => jobs: Vec<u32>,
    }

    /// The lists of GPUs and of nodes have their first entries only; the counts are complete.
    pub struct SiteOverview {
        1 => classes: Vec<ClassOverview>,
        2 => peers: Vec<PeerOverview>,
        3 => queued_jobs: u32,
        /// GPUs that accept no new jobs, whatever the reason.
        4 => unfit_gpu_count: u32,
        5 => faulty_gpus: Vec<GpuView>,
        6 => faulty_gpu_count: u32,
        7 => testing_gpus: Vec<GpuView>,
        8 => testing_gpu_count: u32,
        /// Nodes that are down precede those that are drained.
        9 => unfit_nodes: Vec<UnfitNode>,
        10 => unfit_node_count: u32,
        11 => node_count: u32,
        12 => map: Vec<MapNode>,
        13 => found_nodes: Vec<NodeId>,
        2000 => failed_checks: Vec<FailedCheck>,
    }

    /// A check of the machine that nodes in service fail, so that some jobs cannot run there.
    pub struct FailedCheck {
        1 => first_node: NodeId,
        /// That of the first node.
        2 => finding: NodeFinding,
        3 => node_count: u32,
    }

    pub struct NodeQuery {
        1 => node: NodeId,
    }

    /// A job on a node.
    pub struct NodeJob {
        1 => job: JobId,
        /// With the index of an array's element.
        2 => name: String,
        3 => home: SiteId,
        4 => gpus: Vec<GpuIndex>,
    }

    pub struct NodeDetails {
        1 => node: NodeView,
        2 => hall: String,
        3 => rack: String,
        4 => gpus: Vec<GpuView>,
        /// As in [`MapNode`].
        5 => cells: Blob,
        /// The jobs that the user may see.
        6 => jobs: Vec<NodeJob>,
    }
}

/// The state of one GPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MapCell {
    pub allocation: GpuAllocation,
    pub fitness: GpuFitness,
}

impl MapCell {
    /// The number of the fitness in the upper four bits, and that of the allocation in the lower.
    #[must_use]
    pub fn to_byte(self) -> u8 {
        (self.fitness.number() << 4 | self.allocation.number()).to_le_bytes()[0]
    }

    /// A state that only a later release knows reads as unfit.
    #[must_use]
    pub fn from_byte(byte: u8) -> Self {
        Self {
            allocation: GpuAllocation::from_number((byte & 0xf).into())
                .unwrap_or(GpuAllocation::Unfit),
            fitness: GpuFitness::from_number((byte >> 4).into()).unwrap_or(GpuFitness::Down),
        }
    }
}

impl JobCounts {
    pub fn add(&mut self, group: JobGroup) {
        *match group {
            JobGroup::Queued => &mut self.queued,
            JobGroup::Running => &mut self.running,
            JobGroup::Finished => &mut self.finished,
            JobGroup::Failed => &mut self.failed,
            JobGroup::Cancelled => &mut self.cancelled,
        } += 1;
    }

    #[must_use]
    pub fn get(self, group: JobGroup) -> u32 {
        match group {
            JobGroup::Queued => self.queued,
            JobGroup::Running => self.running,
            JobGroup::Finished => self.finished,
            JobGroup::Failed => self.failed,
            JobGroup::Cancelled => self.cancelled,
        }
    }

    #[must_use]
    pub fn total(self) -> u32 {
        self.queued + self.running + self.finished + self.failed + self.cancelled
    }
}

impl GpuCounts {
    pub fn add(&mut self, allocation: GpuAllocation) {
        *match allocation {
            GpuAllocation::Free => &mut self.free,
            GpuAllocation::Own => &mut self.own,
            GpuAllocation::Lent => &mut self.lent,
            GpuAllocation::Unfit => &mut self.unfit,
        } += 1;
    }

    #[must_use]
    pub fn total(self) -> u32 {
        self.free + self.own + self.lent + self.unfit
    }
}
