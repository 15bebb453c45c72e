//! The waiting and the running steps of one attempt.
//!
//! A step gets all of its nodes at once, and holds nothing while it waits. The oldest step that fits
//! starts first.

use std::collections::{BTreeMap, BTreeSet};

use super::demand::StepJob;
use super::placement::{FreeNode, NodeShare, StepDemand};

/// The most notes that are remembered. Further ones are printed by every step.
const NOTES_MAX: usize = 256;

specs::message! {
    pub struct StepGrant {
        1 => id: u32,
        2 => shares: Vec<NodeShare>,
        /// The notes of the demand that no earlier step has printed.
        3 => notes: Vec<String>,
    }
}

#[derive(Debug)]
pub struct StepQueue {
    idle: Vec<FreeNode>,
    steps: BTreeMap<u32, QueuedStep>,
    next_id: u32,
    notes: BTreeSet<String>,
}

#[derive(Debug)]
struct QueuedStep {
    demand: StepDemand,
    /// The list is empty while the step waits.
    shares: Vec<NodeShare>,
}

impl StepQueue {
    #[must_use]
    pub fn new(job: &StepJob) -> Self {
        Self { idle: job.idle_nodes(), steps: BTreeMap::new(), next_id: 0, notes: BTreeSet::new() }
    }

    #[must_use]
    pub fn waiting(&self) -> usize {
        self.steps.values().filter(|step| step.shares.is_empty()).count()
    }

    #[must_use]
    pub fn can_start(&self, demand: &StepDemand) -> bool {
        self.place(demand, |_| true).is_some()
    }

    /// Returns the step's id. A step that could wait forever is refused.
    pub fn add(&mut self, demand: StepDemand) -> Result<u32, String> {
        let waiting = self.steps.values().filter(|step| step.shares.is_empty());
        let blocked: BTreeSet<u32> =
            waiting.flat_map(|step| self.ancestors(&step.demand)).collect();
        if self.place(&demand, |id| demand.parent.is_some() && blocked.contains(&id)).is_none() {
            return Err("the step needs resources of another step that also waits for a nested \
                step; ask for less, or add --overlap"
                .into());
        }
        let id = self.next_id;
        self.next_id = id.checked_add(1).ok_or("the job has used all step ids")?;
        let shares = self.place(&demand, |_| true).unwrap_or_default();
        self.steps.insert(id, QueuedStep { demand, shares });
        Ok(id)
    }

    /// Returns none while the step waits.
    pub fn poll_grant(&mut self, id: u32) -> Option<StepGrant> {
        let step = self.steps.get(&id).filter(|step| !step.shares.is_empty())?;
        let mut notes = step.demand.notes.clone();
        notes.retain(|note| !self.notes.contains(note));
        self.notes.extend(notes.iter().take(NOTES_MAX - self.notes.len()).cloned());
        Some(StepGrant { id, shares: step.shares.clone(), notes })
    }

    /// Removes a step that has no processes, and gives its resources to waiting steps.
    pub fn remove(&mut self, id: u32) {
        self.steps.remove(&id);
        let waiting = self.steps.iter().filter(|(_, step)| step.shares.is_empty());
        for id in waiting.map(|(id, _)| *id).collect::<Vec<_>>() {
            let shares = self.place(&self.steps[&id].demand, |_| true).unwrap_or_default();
            self.steps.entry(id).and_modify(|step| step.shares = shares);
        }
    }

    /// A parent is older than its children, which rules out a cycle.
    fn ancestors(&self, demand: &StepDemand) -> Vec<u32> {
        std::iter::successors(demand.parent, |id| {
            self.steps.get(id)?.demand.parent.filter(|parent| parent < id)
        })
        .collect()
    }

    /// A nested step may use what its ancestors hold, because these usually wait for it.
    fn place(&self, demand: &StepDemand, counts: impl Fn(u32) -> bool) -> Option<Vec<NodeShare>> {
        let ancestors = self.ancestors(demand);
        let mut free = self.idle.clone();
        for (id, step) in self.steps.iter().filter(|(id, _)| counts(**id)) {
            for share in &step.shares {
                let node = &mut free[share.node as usize];
                if ancestors.contains(id) {
                    node.gpus.sort_by_key(|gpu| !share.gpus.contains(gpu));
                    continue;
                }
                node.steps += 1;
                if !demand.overlaps && !step.demand.overlaps {
                    node.cpus = node.cpus.saturating_sub(self.own_cpus(step, share, &ancestors));
                    node.gpus.retain(|gpu| !share.gpus.contains(gpu));
                }
            }
        }
        let mut shares = demand.place(&free)?;
        shares.iter_mut().for_each(|share| share.gpus.sort_unstable());
        Some(shares)
    }

    /// The CPUs of a share that are not counted for the step's parent already.
    fn own_cpus(&self, step: &QueuedStep, share: &NodeShare, uncounted: &[u32]) -> u32 {
        let parent = step.demand.parent.filter(|id| !uncounted.contains(id));
        let parent =
            parent.and_then(|id| self.steps.get(&id)).filter(|parent| !parent.demand.overlaps);
        let outer =
            parent.and_then(|parent| parent.shares.iter().find(|outer| outer.node == share.node));
        share.cpus.saturating_sub(outer.map_or(0, |outer| outer.cpus))
    }
}
