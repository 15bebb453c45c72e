//! Adapts [`super::score`] to the capacity index, and derives the job mix from the leases.
//!
//! # Invariants
//! * A decision scores at most [`SCORED_MAX`] shapes per class: the tightest fits.
//! * There is no scorer unless a job shares a GPU, because whole GPUs leave no fragments.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use federation_state::state::table::Table;
use federation_state::state::{Lease, State};
use specs::id::{GpuClass, LeaseId};

use super::capacity_index::{ClassIndex, FreeShape, GPU_MILLI, Scorer};
use super::score::{Mix, NodeRemainder, Shape};

/// The maximum number of shapes per class that a decision scores. On the openb trace, scoring 8 is
/// as good as scoring all.
const SCORED_MAX: u32 = 16;
/// The mix consists of this many job shapes, the most frequent ones.
const KINDS_MAX: usize = 16;
/// With fewer running jobs the mix is not meaningful.
const JOBS_MIN: u64 = 16;
/// The resolution of scores, in steps per thousandth of a GPU.
const PARTS: f64 = 1_024.0;

/// Prefers placements that leave few resources that typical jobs cannot use.
#[derive(Debug, Clone)]
pub struct FragmentationScorer {
    mix: Mix,
    /// A buffer for the free shares of each GPU of the shape that is being scored.
    gpus: Vec<u32>,
}

impl FragmentationScorer {
    #[must_use]
    pub fn of(mix: Mix) -> Self {
        Self { mix, gpus: Vec::new() }
    }

    fn left<'a>(gpus: &'a mut Vec<u32>, of: &FreeShape<'_>) -> NodeRemainder<'a> {
        gpus.clear();
        gpus.extend(of.shared.iter().map(|left| u32::from(*left)));
        gpus.extend((0..of.whole).map(|_| u32::from(GPU_MILLI)));
        NodeRemainder { model: u32::from(of.class.0), cpu_milli: u64::from(of.cpu_milli), gpus }
    }
}

impl Scorer for FragmentationScorer {
    fn score(&mut self, before: &FreeShape<'_>, after: &FreeShape<'_>) -> i64 {
        let burden = self.mix.burden(&Self::left(&mut self.gpus, before));
        let cost = self.mix.cost(burden, &Self::left(&mut self.gpus, after));
        #[expect(clippy::cast_possible_truncation, reason = "a cast of a float saturates")]
        let score = -(cost * PARTS) as i64;
        score
    }

    fn most(&self) -> u32 {
        SCORED_MAX
    }
}

/// A job's request per node. The order of the fields breaks ties between equally frequent shapes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct JobShape {
    cpu_milli: u64,
    gpus: u32,
    /// Thousandths of each GPU.
    gpu_milli: u32,
    classes: Vec<GpuClass>,
}

impl JobShape {
    fn of(lease: &Lease) -> Self {
        let needs = &lease.spec.needs;
        Self {
            cpu_milli: u64::from(needs.cpu_milli),
            gpus: lease.spec.gpus_per_node.0,
            gpu_milli: if needs.gpu_milli > 0 { needs.gpu_milli } else { u32::from(GPU_MILLI) },
            classes: lease.spec.gpu_classes.clone(),
        }
    }
}

/// The mix of the jobs that run at this site, derived from the leases.
#[derive(Debug, Clone, Default)]
pub(crate) struct JobMix {
    seen: Table<LeaseId, Lease>,
    /// The number of nodes of all jobs of each shape. Invariant: no entry is zero.
    counts: BTreeMap<JobShape, u64>,
    nodes: u64,
    /// The part of `nodes` that belongs to jobs that share a GPU.
    sharing: u64,
    /// The value of `nodes` when the scorer was built.
    built_for: u64,
    pub(crate) scorer: Option<FragmentationScorer>,
}

impl JobMix {
    /// Applies the changes since the last call. Rebuilds the scorer if the number of nodes in the
    /// mix has changed by more than a quarter.
    pub(crate) fn follow(&mut self, state: &State, class_of: &BTreeMap<GpuClass, ClassIndex>) {
        let changes = state.leases.changes(&mut self.seen);
        for id in changes.keys {
            if let Some(lease) = changes.before.get(&id) {
                self.count(lease, u64::saturating_sub);
            }
            if let Some(lease) = state.leases.get(&id) {
                self.count(lease, u64::saturating_add);
            }
        }
        if self.sharing == 0 || self.nodes < JOBS_MIN {
            self.scorer = None;
            self.built_for = 0;
        } else if self.scorer.is_none() || self.nodes.abs_diff(self.built_for) * 4 > self.built_for
        {
            self.built_for = self.nodes;
            self.scorer = Some(self.build_scorer(state, class_of));
        }
    }

    /// Adds the nodes of a lease to the counts, or subtracts them.
    fn count(&mut self, lease: &Lease, update: impl Fn(u64, u64) -> u64) {
        if lease.spec.is_cpu_only() {
            return;
        }
        let shape = JobShape::of(lease);
        let nodes = u64::from(lease.spec.nodes);
        self.nodes = update(self.nodes, nodes);
        if shape.gpu_milli < u32::from(GPU_MILLI) {
            self.sharing = update(self.sharing, nodes);
        }
        let count = self.counts.entry(shape.clone()).or_default();
        *count = update(*count, nodes);
        if *count == 0 {
            self.counts.remove(&shape);
        }
    }

    fn build_scorer(
        &self,
        state: &State,
        class_of: &BTreeMap<GpuClass, ClassIndex>,
    ) -> FragmentationScorer {
        let mut frequent: Vec<(&JobShape, &u64)> = self.counts.iter().collect();
        frequent.sort_by_key(|(shape, count)| (Reverse(**count), *shape));
        let shapes = frequent.into_iter().take(KINDS_MAX).map(|(shape, count)| {
            let models = shape.classes.iter().filter_map(|class| class_of.get(class));
            Shape {
                cpu_milli: shape.cpu_milli,
                gpus: shape.gpus,
                gpu_milli: shape.gpu_milli,
                models: (!shape.classes.is_empty())
                    .then(|| models.map(|model| u32::from(model.0)).collect()),
                count: *count,
            }
        });
        let mut cpu_milli = 0;
        let mut gpus = 0u64;
        for node in state.nodes.values().filter(|node| node.is_usable()) {
            cpu_milli += u64::from(node.facts.cpu_milli);
            gpus += node.gpus.len() as u64;
        }
        let gpu_shares = gpus.saturating_mul(u64::from(GPU_MILLI));
        FragmentationScorer::of(Mix::of(shapes.collect(), cpu_milli, gpu_shares))
    }
}
