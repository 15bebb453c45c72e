//! The most frequent pods, and the capacity of a node that they cannot use.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::fgd::cluster::{Cluster, Node, Pod};

/// Share of the list that the typical pods cover.
const COVERED_PERCENT: u64 = 95;

/// A pod's shape without its memory, and its frequency.
#[derive(Debug, Clone)]
pub(super) struct Shape {
    pub pod: Pod,
    pub count: u64,
    /// All shares together are 1.
    pub share: f64,
}

/// The most frequent shapes of the list.
#[derive(Debug, Clone)]
pub(super) struct TypicalPods {
    pub shapes: Vec<Shape>,
}

impl TypicalPods {
    /// The fewest shapes that cover 95 % of the list, scaled to all of it.
    pub(super) fn of(cluster: &Cluster) -> Self {
        let mut counts: BTreeMap<Pod, u64> = BTreeMap::new();
        for &pod in &cluster.pods {
            let shape = Pod { mem: 0, ..cluster.shapes[pod as usize].clone() };
            *counts.entry(shape).or_default() += 1;
        }
        let total: u64 = counts.values().sum();
        let mut sorted: Vec<(Pod, u64)> = counts.into_iter().collect();
        sorted.sort_by_key(|(_, count)| Reverse(*count));
        let mut covered = 0;
        let enough = sorted.iter().position(|(_, count)| {
            covered += count;
            covered * 100 >= total * COVERED_PERCENT
        });
        sorted.truncate(enough.map_or(usize::MAX, |last| last + 1));
        let covered: u64 = sorted.iter().map(|(_, count)| count).sum();
        let shapes = sorted.into_iter();
        let shapes =
            shapes.map(|(pod, count)| Shape { pod, count, share: count as f64 / covered as f64 });
        Self { shapes: shapes.collect() }
    }

    pub(super) fn fragment_of(&self, node: &Node) -> f64 {
        self.fragment(node.cpu, node.model, &node.left)
    }

    /// The mean of the idle thousandths of GPUs that a typical pod could not use.
    pub(super) fn fragment(&self, cpu: u64, model: u32, left: &[u32]) -> f64 {
        let idle: u32 = left.iter().sum();
        if idle == 0 {
            return 0.0;
        }
        let mut sum = 0.0;
        for shape in &self.shapes {
            let pod = &shape.pod;
            let wasted = if pod.gpus == 0
                || cpu < pod.cpu
                || pod.models.as_ref().is_some_and(|models| !models.contains(&model))
            {
                idle
            } else {
                let mut fitting = 0;
                let mut small = 0;
                for &left in left {
                    if left >= pod.milli {
                        fitting += 1;
                    } else {
                        small += left;
                    }
                }
                if fitting >= pod.gpus { small } else { idle }
            };
            sum += shape.share * f64::from(wasted);
        }
        sum
    }
}
