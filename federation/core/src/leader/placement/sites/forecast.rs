//! A host's forecast: its nodes by free GPUs, and how long jobs wait there.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use federation_state::rules::fits;
use federation_state::state::{Grant, State};
use specs::id::GpuClass;
use specs::job::JobSpec;
use specs::signals::{ClassForecast, FreeNodes, WaitForecast};
use specs::unit::{GpuCount, Millis};

/// The number of recent starts that are stored per class and size.
const STARTS_MAX: usize = 64;
/// Fewer starts allow no forecast.
const STARTS_MIN: usize = 3;
/// The maximum number of combinations of class and size that are stored.
const KINDS_MAX: usize = 256;
/// The maximum number of classes that are accepted from a peer's report.
pub(crate) const CLASSES_MAX: usize = 256;
/// The upper bounds of the size buckets, in nodes.
const SIZES: [u32; 4] = [1, 8, 64, u32::MAX];

fn size(nodes: u32) -> u32 {
    SIZES.into_iter().find(|most| nodes <= *most).unwrap_or(u32::MAX)
}

/// The waiting times of recently started jobs.
#[derive(Debug, Clone, Default)]
pub(crate) struct WaitHistory(BTreeMap<(GpuClass, u32), VecDeque<Millis>>);

impl WaitHistory {
    /// Records the waiting time of a job whose first attempt was placed here.
    pub(crate) fn record(&mut self, class: GpuClass, nodes: u32, waited: Millis) {
        let key = (class, size(nodes));
        if !self.0.contains_key(&key) && self.0.len() >= KINDS_MAX {
            return;
        }
        let starts = self.0.entry(key).or_default();
        if starts.len() >= STARTS_MAX {
            starts.pop_front();
        }
        starts.push_back(waited);
    }

    /// The 75th percentile of recent waits, or the median age of the waiting jobs if that is
    /// longer.
    fn forecasts(&self, class: &GpuClass, waiting: &WaitingAges) -> Vec<WaitForecast> {
        let forecasts = SIZES.into_iter().filter_map(|nodes_max| {
            let key = (class.clone(), nodes_max);
            let starts = self.0.get(&key).filter(|starts| starts.len() >= STARTS_MIN);
            let usual = starts.and_then(|starts| quantile(starts.iter().copied().collect(), 3, 4));
            let present = waiting.0.get(&key).and_then(|ages| quantile(ages.clone(), 1, 2));
            let wait = usual.max(present)?;
            let starts = u32::try_from(starts.map_or(0, VecDeque::len)).unwrap_or(u32::MAX);
            Some(WaitForecast { nodes_max, wait, starts })
        });
        forecasts.collect()
    }
}

/// The ages of the jobs that still wait, by the classes that they accept and by size.
#[derive(Debug, Clone, Default)]
pub(crate) struct WaitingAges(BTreeMap<(GpuClass, u32), Vec<Millis>>);

impl WaitingAges {
    pub(crate) fn add(&mut self, spec: &JobSpec, classes: &[GpuClass], waited: Millis) {
        for class in classes.iter().filter(|class| fits::class_will_do(spec, class)) {
            self.0.entry((class.clone(), size(spec.nodes))).or_default().push(waited);
        }
    }
}

fn quantile(mut spans: Vec<Millis>, part: usize, of: usize) -> Option<Millis> {
    spans.sort_unstable();
    let at = (spans.len() * part).div_ceil(of).checked_sub(1)?;
    spans.get(at).copied()
}

/// A host's forecast for each class. `free` counts the nodes by their free GPUs.
pub(crate) fn outlook(
    state: &State,
    free: Vec<(GpuClass, Vec<FreeNodes>)>,
    waits: &WaitHistory,
    waiting: &WaitingAges,
) -> Vec<ClassForecast> {
    let mut idle: BTreeMap<GpuClass, GpuCount> = BTreeMap::new();
    for grant in state.grants.values() {
        for (class, gpus) in idle_of(state, grant) {
            let sum = idle.entry(class).or_default();
            *sum = sum.plus(gpus);
        }
    }
    let forecasts = free.into_iter().map(|(class, free)| ClassForecast {
        free,
        reclaimable: idle.get(&class).copied().unwrap_or_default(),
        waits: waits.forecasts(&class, waiting),
        class,
    });
    forecasts.collect()
}

/// GPUs of a grant that no guest uses.
fn idle_of<'a>(
    state: &'a State,
    grant: &'a Grant,
) -> impl Iterator<Item = (GpuClass, GpuCount)> + 'a {
    grant.slots.iter().filter_map(|slot| {
        let node = state.nodes.get(&slot.node).filter(|node| node.is_usable())?;
        let gpus = node.gpus.iter();
        let idle =
            gpus.filter(|it| it.grant == Some(grant.id) && it.lease.is_none() && it.is_fit());
        let idle = u32::try_from(idle.count()).unwrap_or(u32::MAX);
        Some((slot.class.clone(), GpuCount(idle)))
    })
}

/// The number of nodes that have at least `gpus` GPUs free.
pub(crate) fn nodes_with(outlook: &ClassForecast, gpus: GpuCount) -> u32 {
    let nodes = outlook.free.iter().filter(|free| free.gpus >= gpus);
    nodes.fold(0, |sum, free| sum.saturating_add(free.nodes))
}

/// The forecast wait of a gang of this size.
pub(crate) fn wait_for(outlook: &ClassForecast, nodes: u32) -> Option<Millis> {
    let of_size = outlook.waits.iter().find(|wait| nodes <= wait.nodes_max);
    of_size.map(|wait| wait.wait)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class() -> GpuClass {
        "b200".parse().unwrap()
    }

    fn waits(spans: &[u64]) -> WaitHistory {
        let mut waits = WaitHistory::default();
        for span in spans {
            waits.record(class(), 1, Millis(*span));
        }
        waits
    }

    fn forecast(waits: &WaitHistory, waiting: &WaitingAges) -> Vec<(u32, u64, u32)> {
        let forecasts = waits.forecasts(&class(), waiting);
        forecasts.iter().map(|it| (it.nodes_max, it.wait.0, it.starts)).collect()
    }

    #[test]
    fn the_forecast_is_the_third_quartile_of_waits() {
        let none = WaitingAges::default();
        assert_eq!(forecast(&waits(&[4, 1, 3, 2]), &none), [(1, 3, 4)]);
        assert!(forecast(&waits(&[4, 1]), &none).is_empty(), "too few");
    }

    #[test]
    fn only_the_latest_starts_count() {
        let spans: Vec<u64> = (0..500).collect();
        let none = WaitingAges::default();
        assert_eq!(forecast(&waits(&spans), &none), [(1, 483, u32::try_from(STARTS_MAX).unwrap())]);
    }

    #[test]
    fn waiting_jobs_set_the_forecast_when_none_start() {
        let mut waiting = WaitingAges::default();
        let ages = waiting.0.entry((class(), 1)).or_default();
        ages.extend([Millis(100), Millis(700), Millis(900)]);
        assert_eq!(forecast(&waits(&[1, 1, 1]), &waiting), [(1, 700, 3)]);
        assert_eq!(forecast(&WaitHistory::default(), &waiting), [(1, 700, 0)]);
    }
}
