//! The leader's memory of the waiting jobs that its plans look at: since when each waits, and its
//! request. So a plan reads no spec twice, and answers equal asks once.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::codec::put_present;
use specs::id::{Epoch, JobId, NodeId};
use specs::job::JobSpec;
use specs::packed::PackedSpec;
use specs::unit::Instant;

use crate::leader::queue::fair_share::FairShareInputs;
use crate::state::charge::Charge;
use crate::state::index::QueueKey;
use crate::state::{Job, State};

/// Most groups of jobs that a plan looks at, and most jobs besides that are like one that found no
/// place, so that a plan costs no more in a long queue.
pub(crate) const LOOKED_AT_MAX: usize = 1_024;

/// A job that waits.
#[derive(Debug, Clone)]
pub(crate) struct PendingJob {
    /// Since when it waits, as far as this leader knows.
    pub since: Instant,
    pub spec: Arc<JobSpec>,
    packed: PackedSpec,
    /// The GPUs that it would hold, of no class.
    pub charge: Charge,
    /// Equal for jobs that ask for the same places.
    pub ask: Arc<[u8]>,
    /// Nodes on which the last plan sought no place for it: they lack its working directory.
    pub left_out: Vec<NodeId>,
    turn: u64,
}

/// The jobs whose turn came.
#[derive(Debug, Clone, Default)]
pub(crate) struct PendingJobs {
    jobs: BTreeMap<JobId, PendingJob>,
    turn: u64,
    /// From where on the next plan looks at groups that the last did not reach.
    pub from: Option<QueueKey>,
}

impl PendingJobs {
    /// The job's request, and since when it waits.
    pub(crate) fn see(&mut self, order: &FairShareInputs, job: &Job) -> &PendingJob {
        let seen = self.jobs.entry(job.id).or_insert_with(|| see(order, job));
        // Its limits may have been changed meanwhile.
        if !seen.packed.is_same(&job.spec) {
            *seen = PendingJob { since: seen.since, ..see(order, job) };
        }
        seen.turn = self.turn;
        seen
    }

    /// After a plan, removes jobs that no longer wait. Waiting jobs that this plan did not reach stay
    /// cached, up to a limit.
    pub(crate) fn sweep(&mut self, state: &State) {
        let has_room = self.jobs.len() <= 2 * LOOKED_AT_MAX;
        let turn = self.turn;
        let waits = |id: &JobId| state.jobs.get(id).is_some_and(Job::is_queued);
        self.jobs.retain(|id, seen| seen.turn == turn || (has_room && waits(id)));
        self.turn += 1;
    }

    pub(crate) fn get(&self, job: JobId) -> Option<&PendingJob> {
        self.jobs.get(&job)
    }

    pub(crate) fn leave_out(&mut self, job: JobId, nodes: &[NodeId]) {
        if let Some(seen) = self.jobs.get_mut(&job) {
            seen.left_out = nodes.to_vec();
        }
    }

    pub(crate) fn left_out(&self, job: JobId) -> &[NodeId] {
        self.jobs.get(&job).map_or(&[], |seen| &seen.left_out)
    }
}

/// A job that was never placed waits since it was submitted, whether a plan reached it or not; but this
/// leader knows nothing from before its reign.
pub(crate) fn see(order: &FairShareInputs, job: &Job) -> PendingJob {
    let spec = job.spec();
    let since_submitted = order.at.0.saturating_sub(job.submitted_at.0);
    let waited = if job.epoch == Epoch(0) { since_submitted } else { 0 };
    let since = Instant(order.now.0.saturating_sub(waited)).max(order.reign).min(order.now);
    let ask = ask(&spec).into();
    let charge = Charge::new(job, &spec, None);
    let packed = job.spec.clone();
    let left_out = Vec::new();
    PendingJob { since, ask, left_out, charge, spec, packed, turn: 0 }
}

/// All that a plan goes by, as bytes.
pub(crate) fn ask(spec: &JobSpec) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_present(&spec.nodes, 1, &mut bytes);
    put_present(&spec.gpus_per_node, 2, &mut bytes);
    for class in &spec.gpu_classes {
        put_present(class, 3, &mut bytes);
    }
    put_present(&spec.placement, 4, &mut bytes);
    put_present(&spec.needs, 5, &mut bytes);
    for need in &spec.data {
        put_present(need, 6, &mut bytes);
    }
    bytes
}
