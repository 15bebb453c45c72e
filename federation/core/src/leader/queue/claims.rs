//! The ordered list of the nodes that the leader keeps for jobs.
//!
//! ```text
//!   reason       the owner                            it keeps from later jobs
//!   repair       is between two attempts              one rank's resources on each node
//!   preemption   waits for jobs of this site to stop  whole nodes
//!   recall       waits for guests to leave            whole nodes
//!   call-back    returns from a peer                  its GPUs
//!   backfill     waits for jobs to end                whole nodes, unless a job ends in time
//! ```
//!
//! The list has this order, and a plan visits the owners in it. The owners of the first three kinds
//! precede all other jobs. The last two kinds are ordered by priority first, and their owners precede
//! only the jobs of at most that priority.
//!
//! # Invariants
//! * Claims are not in the log. A lost or wrong claim costs only time or another preemption.
//! * A job has at most one claim of each kind.

mod repair;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;

use federation_state::rules::cpu_jobs;
use federation_state::state::{Job, State};
use specs::id::{Epoch, GpuClass, JobId, NodeId, SiteId};
use specs::unit::{Instant, Timestamp};

pub(crate) use self::repair::RepairClaim;

/// The nodes that are kept for one job.
#[derive(Debug, Clone)]
pub struct Claim {
    pub job: JobId,
    pub priority: u32,
    /// Such a claim keeps its nodes only from other jobs without GPUs.
    pub is_cpu_only: bool,
    /// Sorted by name.
    pub nodes: Vec<NodeId>,
    pub(crate) reason: ClaimReason,
    /// The end of a repair's term, or the forecast start of a backfill claim. Any other claim lasts
    /// until its job can use the nodes.
    pub ends_at: Option<Timestamp>,
}

#[derive(Debug, Clone)]
pub(crate) enum ClaimReason {
    Repair(RepairClaim),
    /// The preemption of `victims` may not be in the log yet.
    Preemption {
        class: GpuClass,
        victims: Vec<JobId>,
    },
    Recall,
    /// The return of one attempt. Its nodes are those that the last plan has set aside.
    CallBack {
        epoch: Epoch,
        proposed_at: Instant,
    },
    /// A job is overdue once it has waited longer than the site's patience.
    Backfill {
        class: Option<GpuClass>,
        is_overdue: bool,
    },
}

/// The reasons for claims.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClaimKind {
    Repair,
    Preemption,
    Recall,
    CallBack,
    Backfill,
}

/// All claims of a leader. A copy shares them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Claims {
    all: Vec<Arc<Claim>>,
}

specs::collections!(Claims: all);

impl Claim {
    pub(crate) fn new(job: &Job, mut nodes: Vec<NodeId>, reason: ClaimReason) -> Self {
        nodes.sort();
        let priority = job.spec.priority();
        let is_cpu_only = job.spec.is_cpu_only();
        Self { job: job.id, priority, is_cpu_only, nodes, reason, ends_at: None }
    }

    #[must_use]
    pub fn kind(&self) -> ClaimKind {
        match self.reason {
            ClaimReason::Repair(_) => ClaimKind::Repair,
            ClaimReason::Preemption { .. } => ClaimKind::Preemption,
            ClaimReason::Recall => ClaimKind::Recall,
            ClaimReason::CallBack { .. } => ClaimKind::CallBack,
            ClaimReason::Backfill { .. } => ClaimKind::Backfill,
        }
    }

    pub(crate) fn repair(&self) -> Option<&RepairClaim> {
        let ClaimReason::Repair(repair) = &self.reason else { return None };
        Some(repair)
    }

    /// The site of the nodes, unless it is this one.
    #[must_use]
    pub fn peer(&self) -> Option<&SiteId> {
        self.repair()?.peer.as_ref()
    }

    pub(crate) fn is_backfill(&self) -> bool {
        self.kind() == ClaimKind::Backfill
    }

    /// True if the owner goes before the jobs of that priority that have no claim.
    pub(crate) fn precedes(&self, priority: u32) -> bool {
        self.kind() < ClaimKind::CallBack || self.priority >= priority
    }

    /// The position in the list. The smallest comes first.
    fn order(&self) -> impl Ord + use<> {
        ((self.kind() >= ClaimKind::CallBack).then_some(Reverse(self.priority)), self.kind())
    }

    pub(crate) fn is_overdue(&self) -> bool {
        matches!(self.reason, ClaimReason::Backfill { is_overdue: true, .. })
    }

    /// True if other jobs are being stopped for the owner.
    pub(crate) fn is_clearing(&self) -> bool {
        matches!(self.kind(), ClaimKind::Preemption | ClaimKind::Recall)
    }

    pub(crate) fn has_whole_nodes(&self) -> bool {
        self.is_clearing() || self.is_backfill()
    }

    /// True if a job without GPUs could delay the owner on one of the nodes.
    pub(crate) fn bars_cpu_jobs(&self, state: &State) -> bool {
        let Some(spec) = state.jobs.get(&self.job).map(Job::spec) else { return false };
        let mut nodes = self.nodes.iter().filter_map(|id| state.nodes.get(id));
        nodes.any(|node| cpu_jobs::can_delay(node, &spec))
    }
}

impl Claims {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Claim> + Clone {
        self.all.iter().map(Arc::as_ref)
    }

    pub(crate) fn of_kind(&self, kind: ClaimKind) -> impl Iterator<Item = &Claim> + Clone {
        self.iter().filter(move |claim| claim.kind() == kind)
    }

    pub(crate) fn of_job(&self, job: JobId) -> impl Iterator<Item = &Claim> + Clone {
        self.iter().filter(move |claim| claim.job == job)
    }

    pub(crate) fn get(&self, job: JobId, kind: ClaimKind) -> Option<&Claim> {
        self.of_job(job).find(|claim| claim.kind() == kind)
    }

    /// True if an attempt of this or another job has ended for the job's sake.
    pub(crate) fn has_caused_stop(&self, job: JobId) -> bool {
        self.of_job(job).any(|claim| !claim.is_backfill())
    }

    /// The claims whose owners a plan visits before the job.
    pub(crate) fn before(&self, job: &Job) -> impl Iterator<Item = &Claim> {
        let priority = job.spec.priority();
        let earlier = self.iter().take_while(|claim| claim.job != job.id);
        earlier.filter(move |claim| claim.precedes(priority))
    }

    /// The claims of jobs with GPUs on whole nodes.
    pub(crate) fn on_whole_nodes(&self) -> impl Iterator<Item = &Claim> + Clone {
        self.iter().filter(|claim| claim.has_whole_nodes() && !claim.is_cpu_only)
    }

    /// The claims of the jobs with GPUs for which other jobs are being stopped.
    pub(crate) fn clearing(&self) -> impl Iterator<Item = &Claim> + Clone {
        self.on_whole_nodes().filter(|claim| claim.is_clearing())
    }

    /// The nodes that are being cleared for a job with GPUs.
    pub(crate) fn cleared_for(&self, job: JobId) -> Option<&[NodeId]> {
        self.clearing().find(|claim| claim.job == job).map(|claim| claim.nodes.as_slice())
    }

    pub(crate) fn repairs(&self) -> impl Iterator<Item = &RepairClaim> + Clone {
        self.iter().map_while(Claim::repair)
    }

    pub(crate) fn repairs_at_home(&self) -> impl Iterator<Item = &RepairClaim> + Clone {
        self.repairs().filter(|repair| repair.peer.is_none())
    }

    pub(crate) fn repair_of(&self, job: JobId) -> Option<&RepairClaim> {
        self.repairs().find(|repair| repair.job == job)
    }

    /// Adds a claim after its equals.
    pub(crate) fn push(&mut self, claim: Claim) {
        let position = self.all.partition_point(|other| other.order() <= claim.order());
        self.all.insert(position, Arc::new(claim));
    }

    /// Replaces the claims of one kind.
    pub(crate) fn replace(&mut self, kind: ClaimKind, claims: impl IntoIterator<Item = Claim>) {
        self.retain(|claim| claim.kind() != kind);
        claims.into_iter().for_each(|claim| self.push(claim));
    }

    pub(crate) fn retain(&mut self, mut keeps: impl FnMut(&Claim) -> bool) {
        self.all.retain(|claim| keeps(claim));
    }

    /// Moves the job's claim of that kind to other nodes.
    pub(crate) fn set_nodes(&mut self, job: JobId, kind: ClaimKind, mut nodes: Vec<NodeId>) {
        nodes.sort();
        if let Some(claim) = self.all.iter_mut().find(|it| it.job == job && it.kind() == kind) {
            Arc::make_mut(claim).nodes = nodes;
        }
    }
}
