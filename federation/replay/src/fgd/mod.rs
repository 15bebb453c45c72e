//! Placement quality: pods with shares of GPUs on the nodes of a cluster that fills up.
//!
//! The protocol is that of Weng et al., *Beware of Fragmentation* (USENIX ATC 2023). The pods of
//! the list arrive in random order, followed by pods drawn from it again, until the demand is 130 %
//! of the GPUs. Pods arrive one at a time and never leave. A pod that does not fit is dropped.
//!
//! In the published list of openb nodes, column `in_gpu_node_list` includes nodes without GPUs and
//! omits some with GPUs. For such a list, all nodes with GPUs are used.

pub mod cluster;
mod leader_index;
mod policy;
mod run;
mod typical_pods;

use std::collections::BTreeMap;

use serde::Serialize;

use crate::fgd::cluster::Cluster;
use crate::fgd::policy::{BestFit, Clustering, DotProduct, Fgd, LeastWaste, Packing};
use crate::fgd::run::{Curve, PlacementRule, run};
use crate::fgd::typical_pods::TypicalPods;
use crate::read::Progress;

/// The levels of demand at which the allocation is reported.
const REPORTED_PERCENT: [usize; 4] = [90, 95, 100, 130];
/// [`PlacementReport::upper_bound_percent`] assumes that no pod is dropped below this demand.
const NO_DROPS_UNTIL_PERCENT: u64 = 80;

/// A placement policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PlacementPolicy {
    /// The leaders' score, on all nodes.
    Ours,
    /// The leaders' capacity index with their score.
    Live,
    /// The leaders' capacity index without the score: the tightest node first.
    LiveTight,
    Fgd,
    BestFit,
    DotProduct,
    Packing,
    Clustering,
    Random,
}

impl PlacementPolicy {
    /// The policies that are compared by default: ours and the published ones.
    pub const COMPARED: [Self; 7] = [
        Self::Ours,
        Self::Fgd,
        Self::BestFit,
        Self::DotProduct,
        Self::Packing,
        Self::Clustering,
        Self::Random,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ours => "ours",
            Self::Live => "live",
            Self::LiveTight => "live-tight",
            Self::Fgd => "fgd",
            Self::BestFit => "bestfit",
            Self::DotProduct => "dotprod",
            Self::Packing => "packing",
            Self::Clustering => "clustering",
            Self::Random => "random",
        }
    }
}

/// The result of one policy with one seed.
#[derive(Debug, Clone, Serialize)]
pub struct PlacementResult {
    pub policy: &'static str,
    pub seed: u64,
    /// By arrived demand in percent.
    pub allocation_percent_at: BTreeMap<String, f64>,
    pub fragmented_percent_at_130: f64,
    /// Pods that fitted nowhere.
    pub dropped: u64,
    /// Arrived demand when the first was dropped.
    pub dropped_from_percent: Option<f64>,
}

/// The results of all policies.
#[derive(Debug, Clone, Serialize)]
pub struct PlacementReport {
    pub results: Vec<PlacementResult>,
    /// By policy, then by arrived demand.
    pub mean: BTreeMap<&'static str, BTreeMap<String, f64>>,
    /// Standard deviation over the seeds at 130 %.
    pub deviation: BTreeMap<&'static str, f64>,
    /// No policy that drops no pod below 80 % demand can allocate more at 130 %, in the mean over
    /// the seeds: large shares leave remainders that the small pods cannot fill.
    pub upper_bound_percent: f64,
    pub gpus: u64,
    pub nodes: usize,
    pub pods: usize,
}

/// Runs every policy on every seed.
#[must_use]
pub fn replay(
    cluster: &Cluster,
    policies: &[PlacementPolicy],
    seeds: &[u64],
    progress: &mut dyn Progress,
) -> PlacementReport {
    let typical = TypicalPods::of(cluster);
    let ours = LeastWaste::of(cluster, &typical);
    let fgd = Fgd(&typical);
    let total = (policies.len() * seeds.len()) as u64;
    let mut results = Vec::new();
    for &policy in policies {
        let rule = match policy {
            PlacementPolicy::Ours => PlacementRule::Best(&ours),
            PlacementPolicy::Live => PlacementRule::Live(Some(ours.mix())),
            PlacementPolicy::LiveTight => PlacementRule::Live(None),
            PlacementPolicy::Fgd => PlacementRule::Best(&fgd),
            PlacementPolicy::BestFit => PlacementRule::Best(&BestFit),
            PlacementPolicy::DotProduct => PlacementRule::Best(&DotProduct),
            PlacementPolicy::Packing => PlacementRule::Best(&Packing),
            PlacementPolicy::Clustering => PlacementRule::Best(&Clustering),
            PlacementPolicy::Random => PlacementRule::Any,
        };
        for &seed in seeds {
            progress.step(policy.name(), results.len() as u64, total);
            results.push(summarize(policy, seed, &run(cluster, &typical, &rule, seed)));
        }
    }
    progress.step("", total, total);
    let bounds = seeds.iter().map(|&seed| upper_bound(cluster, seed));
    PlacementReport {
        mean: policies.iter().map(|policy| (policy.name(), means(&results, *policy))).collect(),
        deviation: policies
            .iter()
            .map(|&policy| (policy.name(), deviation(&results, policy)))
            .collect(),
        upper_bound_percent: bounds.sum::<f64>() / seeds.len().max(1) as f64,
        gpus: cluster.capacity / u64::from(crate::trace::WHOLE),
        nodes: cluster.nodes.len(),
        pods: cluster.pods.len(),
        results,
    }
}

fn summarize(policy: PlacementPolicy, seed: u64, curve: &Curve) -> PlacementResult {
    let allocations =
        REPORTED_PERCENT.map(|percent| (percent.to_string(), curve.allocation_percent[percent]));
    PlacementResult {
        policy: policy.name(),
        seed,
        allocation_percent_at: allocations.into(),
        fragmented_percent_at_130: curve.fragmented_percent.last().copied().unwrap_or_default(),
        dropped: curve.dropped,
        dropped_from_percent: curve.dropped_from_percent,
    }
}

fn values<'a>(
    results: &'a [PlacementResult],
    policy: PlacementPolicy,
    at: &'a str,
) -> impl Iterator<Item = f64> + 'a {
    let of_policy = results.iter().filter(move |result| result.policy == policy.name());
    of_policy.filter_map(move |result| result.allocation_percent_at.get(at).copied())
}

fn mean(values: impl Iterator<Item = f64>) -> Option<f64> {
    let (sum, count) = values.fold((0.0, 0u32), |(sum, count), value| (sum + value, count + 1));
    (count > 0).then(|| sum / f64::from(count))
}

fn means(results: &[PlacementResult], policy: PlacementPolicy) -> BTreeMap<String, f64> {
    let means = REPORTED_PERCENT.iter().filter_map(|percent| {
        let at = percent.to_string();
        mean(values(results, policy, &at)).map(|mean| (at, mean))
    });
    means.collect()
}

fn deviation(results: &[PlacementResult], policy: PlacementPolicy) -> f64 {
    let Some(middle) = mean(values(results, policy, "130")) else { return 0.0 };
    let squares = values(results, policy, "130").map(|value| (value - middle).powi(2));
    mean(squares).unwrap_or_default().sqrt()
}

/// Two pods that each request a share of at least `x > 1/2` never share a GPU, and only pods of at
/// most `1 - x` fit beside them. So the remainders that such pods leave below 80 % demand, minus
/// all pods that are small enough, are lost. The bound uses the `x` with the largest loss.
fn upper_bound(cluster: &Cluster, seed: u64) -> f64 {
    let whole = crate::trace::WHOLE as usize;
    let mut rests = vec![0u64; whole + 1];
    let mut small = vec![0u64; whole + 1];
    let mut arrived = 0;
    for pod in run::arrivals_of(cluster, seed) {
        let shape = &cluster.shapes[pod as usize];
        arrived += shape.gpu_milli();
        if !shape.is_shared() {
            continue;
        }
        let milli = shape.milli as usize;
        small[milli] += shape.gpu_milli();
        if milli > whole / 2 && arrived * 100 <= cluster.capacity * NO_DROPS_UNTIL_PERCENT {
            rests[milli] += (whole - milli) as u64;
        }
    }
    let losses = (whole / 2 + 1..=whole).map(|least| {
        let rests: u64 = rests[least..].iter().sum();
        rests.saturating_sub(small[..=whole - least].iter().sum())
    });
    let lost = losses.max().unwrap_or(0);
    100.0 * (cluster.capacity - lost.min(cluster.capacity)) as f64 / cluster.capacity as f64
}
