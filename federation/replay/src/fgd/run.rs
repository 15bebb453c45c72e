//! One placement experiment: pods arrive one at a time, never leave, and are never retried.

use federation_core::score::Mix;

use crate::fgd::cluster::{Cluster, Node};
use crate::fgd::leader_index::LeaderIndex;
use crate::fgd::policy::{Choice, Score};
use crate::fgd::typical_pods::TypicalPods;
use crate::rng::Rng;

/// Demand that arrives, in percent of the capacity.
const DEMAND_PERCENT: u32 = 130;

/// The measurements at each percent of arrived demand, 0 to 130. A percent at which no pod arrived
/// repeats the previous value.
#[derive(Debug, Clone)]
pub(super) struct Curve {
    pub allocation_percent: Vec<f64>,
    pub fragmented_percent: Vec<f64>,
    /// Pods that fitted nowhere.
    pub dropped: u64,
    /// Arrived demand when the first was dropped.
    pub dropped_from_percent: Option<f64>,
}

/// The pods of one seed in the order of arrival: the shuffled list, and then pods drawn from it
/// again, up to 130 % of the capacity.
pub(super) fn arrivals_of(cluster: &Cluster, seed: u64) -> Vec<u32> {
    let mut rng = Rng::stream(seed, 0);
    let mut order = cluster.pods.clone();
    rng.shuffle(&mut order);
    let mut demand: u64 = order.iter().map(|&pod| cluster.shapes[pod as usize].gpu_milli()).sum();
    loop {
        let pod = cluster.pods[rng.below(cluster.pods.len())];
        demand += cluster.shapes[pod as usize].gpu_milli();
        if demand * 100 > cluster.capacity * u64::from(DEMAND_PERCENT) {
            return order;
        }
        order.push(pod);
    }
}

/// A cache of the score of every node for every shape. An entry is valid until its node changes.
struct Scores {
    /// By shape and node: the version of the node that was scored, and the score.
    known: Vec<Vec<(u32, Option<Choice>)>>,
    versions: Vec<u32>,
}

impl Scores {
    fn new(shapes: usize, nodes: usize) -> Self {
        Self { known: vec![vec![(0, None); nodes]; shapes], versions: vec![1; nodes] }
    }

    /// The best node for the shape; among equals, the first.
    fn best(
        &mut self,
        cluster: &Cluster,
        nodes: &[Node],
        pod: u32,
        policy: &dyn Score,
    ) -> Option<(usize, Choice)> {
        let shape = &cluster.shapes[pod as usize];
        let known = &mut self.known[pod as usize];
        let mut best: Option<(usize, Choice)> = None;
        for (at, (slot, node)) in known.iter_mut().zip(nodes).enumerate() {
            if slot.0 != self.versions[at] {
                let fits = node.fits(shape);
                *slot = (self.versions[at], fits.then(|| policy.score(node, shape)));
            }
            let Some(choice) = slot.1 else { continue };
            if best.is_none_or(|(_, best)| choice.score > best.score) {
                best = Some((at, choice));
            }
        }
        best
    }
}

/// Chooses the node for a pod.
pub(super) enum PlacementRule<'a> {
    /// The best node. Ties are broken by a random order of the nodes that is fixed per seed.
    Best(&'a dyn Score),
    /// A random node that fits, and on it a random GPU that fits.
    Any,
    /// The choice of the leaders' index, with or without the score.
    Live(Option<&'a Mix>),
}

fn random_place(
    cluster: &Cluster,
    nodes: &[Node],
    pod: u32,
    rng: &mut Rng,
) -> Option<(usize, Choice)> {
    let shape = &cluster.shapes[pod as usize];
    let fitting: Vec<usize> = (0..nodes.len()).filter(|&at| nodes[at].fits(shape)).collect();
    if fitting.is_empty() {
        return None;
    }
    let at = fitting[rng.below(fitting.len())];
    let left = nodes[at].left.iter().enumerate();
    let gpus: Vec<usize> =
        left.filter(|(_, left)| **left >= shape.milli).map(|(gpu, _)| gpu).collect();
    let gpu = shape.is_shared().then(|| gpus[rng.below(gpus.len())]);
    Some((at, Choice { score: 0.0, gpu }))
}

/// Runs one experiment.
pub(super) fn run(
    cluster: &Cluster,
    typical: &TypicalPods,
    rule: &PlacementRule<'_>,
    seed: u64,
) -> Curve {
    let order = arrivals_of(cluster, seed);
    let mut nodes = cluster.nodes.clone();
    Rng::stream(seed, 1).shuffle(&mut nodes);
    let mut rng = Rng::stream(seed, 2);
    let mut live = match rule {
        PlacementRule::Live(mix) => Some(LeaderIndex::of(&nodes, *mix)),
        PlacementRule::Best(_) | PlacementRule::Any => None,
    };
    let mut fragments: Vec<f64> = nodes.iter().map(|node| typical.fragment_of(node)).collect();
    let mut fragment: f64 = fragments.iter().sum();
    let mut scores = Scores::new(cluster.shapes.len(), nodes.len());
    let mut used = 0u64;
    let mut arrived = 0u64;
    let mut dropped = 0u64;
    let mut dropped_from = None;
    let points = DEMAND_PERCENT as usize + 1;
    let mut sums = vec![Sums::default(); points];
    let capacity = cluster.capacity as f64;
    for pod in order {
        let shape = &cluster.shapes[pod as usize];
        arrived += shape.gpu_milli();
        let place = match rule {
            PlacementRule::Best(policy) => scores.best(cluster, &nodes, pod, *policy),
            PlacementRule::Any => random_place(cluster, &nodes, pod, &mut rng),
            PlacementRule::Live(_) => live.as_mut().and_then(|live| live.place(shape)),
        };
        match place {
            Some((at, choice)) => {
                nodes[at].allocate(shape, choice.gpu);
                scores.versions[at] += 1;
                used += shape.gpu_milli();
                let now = typical.fragment_of(&nodes[at]);
                fragment += now - fragments[at];
                fragments[at] = now;
            }
            None => {
                dropped += 1;
                dropped_from.get_or_insert(100.0 * arrived as f64 / capacity);
            }
        }
        // The demand, rounded to the nearest percent.
        let percent = (arrived * 200 + cluster.capacity) / (cluster.capacity * 2);
        if let Some(sum) = usize::try_from(percent).ok().and_then(|at| sums.get_mut(at)) {
            sum.arrivals += 1;
            sum.allocation += 100.0 * used as f64 / capacity;
            sum.fragmented += 100.0 * fragment / capacity;
        }
    }
    Curve {
        allocation_percent: means(&sums, |sum| sum.allocation),
        fragmented_percent: means(&sums, |sum| sum.fragmented),
        dropped,
        dropped_from_percent: dropped_from,
    }
}

/// The sums of the measurements over all arrivals at one percent of demand.
#[derive(Debug, Clone, Copy, Default)]
struct Sums {
    arrivals: u32,
    allocation: f64,
    fragmented: f64,
}

/// The mean at each percent. A percent without arrivals repeats the previous mean.
fn means(sums: &[Sums], total: fn(&Sums) -> f64) -> Vec<f64> {
    let means = sums.iter().scan(0.0, |mean, sum| {
        if sum.arrivals > 0 {
            *mean = total(sum) / f64::from(sum.arrivals);
        }
        Some(*mean)
    });
    means.collect()
}
