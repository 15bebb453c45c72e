//! Scores a placement by how much of the node's GPUs it would leave unusable.
//!
//! The score is the sum of two terms, in GPU shares. The best placement is the one that increases
//! the sum least. Among nearly equal placements, the fullest node wins.
//! * *Unusable next*: the shares that a pod of the usual mix could not use, on average. This is the
//!   fragmentation of FGD (Weng et al., *Beware of Fragmentation*, USENIX ATC 2023). It looks one
//!   pod ahead.
//! * *Lost in the end*: the expected remainder of a GPU after pods of the mix have arrived until
//!   none fits. Each kind of pod is as likely as the total shares that it requests. This is a
//!   recurrence over the GPU's free shares and CPU, solved once per mix. On its own it would open
//!   whole GPUs too readily, because it ignores other pods that need them. The first term does not.

use alloc::vec::Vec;

/// Shares of one whole GPU.
pub const WHOLE_GPU: u32 = 1_000;

/// The resolution of shares: a hundredth of a GPU.
const SHARE_STEP: usize = 10;
const SHARES: usize = WHOLE_GPU as usize / SHARE_STEP + 1;
/// The resolution of CPU: a quarter of a core.
const CPU_STEP_MILLI: u64 = 250;
/// More than 40 cores per GPU make no difference.
const CPUS: usize = 161;
/// The weight of a share that stays free on the node, relative to an unusable one. Results hardly
/// differ between 0.02 and 0.04. Below that, empty nodes are opened too early.
const FREE_WEIGHT: f64 = 0.02;

/// A kind of pod: its request, and how often it occurs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shape {
    pub cpu_milli: u64,
    /// On one node.
    pub gpus: u32,
    /// Thousandths of each GPU, at most [`WHOLE_GPU`].
    pub gpu_milli: u32,
    /// The acceptable GPU models, by number; `None` for any.
    pub models: Option<Vec<u32>>,
    pub count: u64,
}

/// The free resources of a node.
#[derive(Debug, Clone, Copy)]
pub struct NodeRemainder<'a> {
    pub model: u32,
    pub cpu_milli: u64,
    /// Free shares of each GPU.
    pub gpus: &'a [u32],
}

/// A node's GPUs, divided by whether they have a number of free shares.
#[derive(Clone, Copy)]
struct GpuSplit {
    large_enough: u32,
    /// The free shares of the other GPUs.
    too_small: u64,
}

impl NodeRemainder<'_> {
    /// The free shares that a pod of this shape could not use. `all` is [`Self::shares`], and `whole`
    /// is the split for whole GPUs, which most shapes request.
    fn unusable_by(&self, shape: &Shape, all: u64, whole: GpuSplit) -> u64 {
        let is_accessible = shape.models.as_ref().is_none_or(|models| models.contains(&self.model));
        if shape.gpus == 0 || shape.cpu_milli > self.cpu_milli || !is_accessible {
            return all;
        }
        let split = if shape.gpu_milli == WHOLE_GPU { whole } else { self.split(shape.gpu_milli) };
        if split.large_enough >= shape.gpus { split.too_small } else { all }
    }

    fn split(&self, gpu_milli: u32) -> GpuSplit {
        let mut split = GpuSplit { large_enough: 0, too_small: 0 };
        for &shares in self.gpus {
            if shares >= gpu_milli {
                split.large_enough += 1;
            } else {
                split.too_small += u64::from(shares);
            }
        }
        split
    }

    fn shares(&self) -> u64 {
        self.gpus.iter().map(|&left| u64::from(left)).sum()
    }
}

/// The usual mix of pods, with the waste that it is expected to cause.
#[derive(Debug, Clone)]
pub struct Mix {
    shapes: Vec<Shape>,
    count: f64,
    /// Shares lost in the end, by shares left and then by CPU left.
    lost: Vec<[f64; CPUS]>,
    /// CPU that goes with one GPU share, over all nodes.
    cpu_per_share: f64,
}

impl Mix {
    /// From the usual pods, and the CPU and the GPU shares of all nodes together.
    #[must_use]
    pub fn of(shapes: Vec<Shape>, cpu_milli: u64, gpu_shares: u64) -> Self {
        let mut lost: Vec<[f64; CPUS]> = alloc::vec![[0.0; CPUS]; SHARES];
        for shares in 0..SHARES {
            for cpu in 0..CPUS {
                lost[shares][cpu] = expected(&lost, &shapes, shares, cpu);
            }
        }
        let count = shapes.iter().map(|shape| shape.count as f64).sum();
        let cpu_per_share = cpu_milli as f64 / gpu_shares.max(1) as f64;
        Self { shapes, count, lost, cpu_per_share }
    }

    /// Free shares that a pod of the mix could not use, on average.
    #[must_use]
    pub fn unusable(&self, left: &NodeRemainder<'_>) -> f64 {
        let all = left.shares();
        if all == 0 || self.shapes.is_empty() {
            return all as f64;
        }
        let whole = left.split(WHOLE_GPU);
        let sum: u64 =
            self.shapes.iter().map(|shape| shape.count * left.unusable_by(shape, all, whole)).sum();
        sum as f64 / self.count.max(1.0)
    }

    /// The free shares that are expected to be lost in the end. The free CPU is divided among the
    /// GPUs in proportion to their free shares.
    #[must_use]
    pub fn lost(&self, left: &NodeRemainder<'_>) -> f64 {
        let all = left.shares();
        if all == 0 {
            return 0.0;
        }
        let losses = left.gpus.iter().filter(|&&shares| shares > 0).map(|&shares| {
            let cpu = left.cpu_milli.saturating_mul(u64::from(shares)) / all;
            let cpu = usize::try_from(cpu / CPU_STEP_MILLI).map_or(CPUS - 1, |at| at.min(CPUS - 1));
            let at = (shares as usize).div_ceil(SHARE_STEP).min(SHARES - 1);
            self.lost[at][cpu]
        });
        losses.sum()
    }

    /// The waste on a node, in GPU shares.
    #[must_use]
    pub fn burden(&self, left: &NodeRemainder<'_>) -> f64 {
        self.unusable(left) + self.lost(left)
    }

    /// The cost of a placement, from the node's burden before it and its free resources after it.
    #[must_use]
    pub fn cost(&self, burden_before: f64, after: &NodeRemainder<'_>) -> f64 {
        let free = after.shares() as f64 + after.cpu_milli as f64 / self.cpu_per_share.max(1.0);
        self.burden(after) - burden_before + FREE_WEIGHT * free
    }
}

/// The expected loss on a GPU with these free shares and CPU, from the losses on GPUs with less.
fn expected(lost: &[[f64; CPUS]], mix: &[Shape], shares: usize, cpu: usize) -> f64 {
    let mut weights = 0.0;
    let mut sum = 0.0;
    let cpu_milli = cpu as u64 * CPU_STEP_MILLI;
    for shape in mix.iter().filter(|it| it.gpus == 1 && it.cpu_milli <= cpu_milli) {
        let wanted = (shape.gpu_milli as usize).div_ceil(SHARE_STEP);
        if wanted == 0 || wanted > shares {
            continue;
        }
        let cpu_after = (cpu_milli - shape.cpu_milli) / CPU_STEP_MILLI;
        let cpu_after = usize::try_from(cpu_after).unwrap_or(0);
        let weight = shape.count as f64 * f64::from(shape.gpu_milli);
        weights += weight;
        sum += weight * lost[shares - wanted][cpu_after];
    }
    if weights > 0.0 { sum / weights } else { (shares * SHARE_STEP) as f64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape(gpus: u32, gpu_milli: u32, count: u64) -> Shape {
        Shape { cpu_milli: 4_000, gpus, gpu_milli, models: None, count }
    }

    fn mix(shapes: &[Shape]) -> Mix {
        Mix::of(shapes.to_vec(), 96_000, 8_000)
    }

    fn left(cpu_milli: u64, gpus: &[u32]) -> NodeRemainder<'_> {
        NodeRemainder { model: 0, cpu_milli, gpus }
    }

    #[test]
    fn shares_that_fit_no_pod_are_lost_and_unusable() {
        let mix = mix(&[shape(1, 500, 3), shape(1, 800, 1)]);
        for (cpu, gpus, shares) in [(96_000, [490, 0], 490.0), (3_000, [1_000, 0], 1_000.0)] {
            assert_eq!(mix.lost(&left(cpu, &gpus)), shares);
            assert_eq!(mix.unusable(&left(cpu, &gpus)), shares);
        }
    }

    #[test]
    fn pods_that_fill_a_gpu_leave_nothing() {
        assert_eq!(mix(&[shape(1, 500, 3)]).lost(&left(96_000, &[1_000, 500])), 0.0);
    }

    #[test]
    fn final_loss_weights_shapes_by_requested_shares() {
        let mix = mix(&[shape(1, 500, 3), shape(1, 800, 1)]);
        // Three halves leave nothing, one of 800 leaves 200.
        let lost = mix.lost(&left(96_000, &[1_000]));
        assert!((lost - 200.0 * 800.0 / 2_300.0).abs() < 1e-9, "{lost}");
    }

    #[test]
    fn a_gang_of_gpus_cannot_use_a_node_that_has_fewer() {
        let mix = mix(&[shape(4, 1_000, 1), shape(1, 1_000, 1)]);
        assert_eq!(mix.unusable(&left(96_000, &[1_000; 3])), 1_500.0);
        assert_eq!(mix.unusable(&left(96_000, &[1_000; 4])), 0.0);
    }

    #[test]
    fn an_unaccepted_model_is_unusable() {
        let picky = Shape { models: Some(alloc::vec![7]), ..shape(1, 1_000, 1) };
        let mix = mix(&[picky]);
        assert_eq!(mix.unusable(&left(96_000, &[1_000])), 1_000.0);
        assert_eq!(mix.unusable(&NodeRemainder { model: 7, ..left(96_000, &[1_000]) }), 0.0);
    }

    #[test]
    fn a_place_that_leaves_a_usable_rest_costs_less() {
        let mix = mix(&[shape(1, 500, 3), shape(1, 800, 1)]);
        let burden = |gpus: &[u32]| mix.burden(&left(92_000, gpus));
        assert!(burden(&[0, 1_000]) < burden(&[500, 500]));
        assert!(burden(&[600, 0]) < burden(&[100, 500]));
    }

    #[test]
    fn of_equal_places_the_fuller_node_costs_less() {
        let mix = mix(&[shape(1, 500, 3), shape(1, 1_000, 1)]);
        let cost = |before: &[u32], after: &[u32]| {
            mix.cost(mix.burden(&left(96_000, before)), &left(92_000, after))
        };
        let full = cost(&[0, 1_000], &[0, 0]);
        let free = cost(&[1_000, 1_000], &[0, 1_000]);
        assert!(full < free, "{full} {free}");
    }

    #[test]
    fn an_empty_mix_and_absurd_nodes_do_not_panic() {
        let mix = Mix::of(Vec::new(), 0, 0);
        assert!(mix.burden(&left(u64::MAX, &[1_000, u32::MAX])).is_finite());
    }
}
