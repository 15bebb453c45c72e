//! The leader's indexes. Each is derived from the replicated state alone, and is updated
//! incrementally when it is needed.

use alloc::string::String;
use alloc::vec::Vec;

use federation_state::state::State;
use specs::id::{GpuClass, Incarnation};
use specs::job::JobSpec;
use specs::signals::FreeNodes;
use specs::unit::{Instant, Timestamp};
use specs::wire::peer::ClassCapacity;

use super::placement::capacity::Capacity;
use super::placement::capacity_summary::Summary;
use super::placement::feasibility::{Inventory, UnmetRule};
use super::placement::plan::PlanIndexes;
use super::placement::shapes::ShapeSearch;
use super::placement::sites::Sites;
use super::queue::job_groups::JobGroups;
use super::queue::lease_ends::LeaseEnds;
use super::suspicions::SuspicionTimes;

/// The indexes that are expensive to rebuild. A follower maintains them, so that it can plan as
/// soon as it leads, however long the queue is. It also keeps the times of suspicions.
#[derive(Debug, Clone, Default)]
pub struct Standby {
    groups: JobGroups,
    capacity: Capacity,
    pub(super) suspicions: SuspicionTimes,
}

impl Standby {
    /// Notes the state's new suspicions. Call it only while this controller hears a leader.
    pub fn note_suspicions(&mut self, now: Instant, state: &State) {
        self.suspicions.follow(now, state);
    }

    /// Applies the changes since the last call; of the queue, only a bounded part.
    pub fn follow(&mut self, state: &State) {
        self.capacity.follow(state);
        self.groups.follow(state);
    }
}

/// All indexes of a leader.
#[derive(Debug, Clone, Default)]
pub(crate) struct Indexes {
    /// Queued jobs with equal requests.
    groups: JobGroups,
    /// The free capacity.
    capacity: Capacity,
    /// The room for jobs without GPUs. It is built and updated only when such a job needs it.
    cpu_capacity: Option<Capacity>,
    /// The capacity as it is reported to peers.
    summary: Summary,
    /// The installed hardware, for jobs that could never run here.
    inventory: Inventory,
    /// When this site's jobs are forecast to end.
    lease_ends: LeaseEnds,
}

specs::collections!(Indexes: groups, capacity, summary, lease_ends);

impl Indexes {
    pub(crate) fn adopt(&mut self, standby: Standby) {
        self.groups = standby.groups;
        self.capacity = standby.capacity;
    }

    pub(crate) fn into_standby(self, suspicions: SuspicionTimes) -> Standby {
        Standby { groups: self.groups, capacity: self.capacity, suspicions }
    }

    /// Updates the indexes that a plan reads. Returns false if a part of the queue is left for the
    /// next call; no plan may be made until then.
    pub(crate) fn follow(&mut self, state: &State, at: Timestamp) -> bool {
        if !self.groups.follow(state) {
            return false;
        }
        self.capacity.follow(state);
        self.lease_ends.follow(state, at);
        true
    }

    /// Updates the capacity and the whole queue to a state, which may be hypothetical.
    pub(crate) fn switch_to(&mut self, state: &State) {
        self.capacity.follow(state);
        self.groups.follow_all(state);
    }

    /// True if a part of the queue is not indexed yet.
    pub(crate) fn is_behind(&self) -> bool {
        self.groups.is_behind()
    }

    pub(crate) fn groups(&self) -> &JobGroups {
        &self.groups
    }

    /// The capacity as of its last update.
    pub(crate) fn capacity(&self) -> &Capacity {
        &self.capacity
    }

    /// The capacity, updated to the state.
    pub(crate) fn current_capacity(&mut self, state: &State) -> &mut Capacity {
        self.capacity.follow(state);
        &mut self.capacity
    }

    /// The index in which such a job is placed, updated to the state.
    pub(crate) fn capacity_for(&mut self, state: &State, spec: &JobSpec) -> &mut Capacity {
        if spec.is_cpu_only() {
            return current_cpu_capacity(&mut self.cpu_capacity, state);
        }
        self.current_capacity(state)
    }

    /// The room for jobs without GPUs as of its last update; none if no such job was seen.
    pub(crate) fn cpu_capacity(&self) -> Option<&Capacity> {
        self.cpu_capacity.as_ref()
    }

    pub(crate) fn shape_search<'a>(
        &'a mut self,
        state: &'a State,
        sites: &'a Sites<'a>,
    ) -> ShapeSearch<'a> {
        self.capacity.follow(state);
        let capacity = &self.capacity;
        let cpu_capacity = current_cpu_capacity(&mut self.cpu_capacity, state);
        let own_sizes = [capacity.node_sizes(), cpu_capacity.node_sizes()].concat();
        ShapeSearch { state, capacity, cpu_capacity, own_sizes, sites }
    }

    pub(crate) fn lease_ends(&self) -> &LeaseEnds {
        &self.lease_ends
    }

    /// The capacity and the queue for one plan. The indexes must be up to date with the state.
    pub(crate) fn for_plan(&mut self, state: &State) -> PlanIndexes<'_> {
        let cpu_capacity = self
            .groups
            .has_cpu_jobs()
            .then(|| current_cpu_capacity(&mut self.cpu_capacity, state).plan_view(state));
        PlanIndexes { capacity: self.capacity.plan_view(state), cpu_capacity, groups: &self.groups }
    }

    /// The capacity of each class, as it is reported to peers.
    pub(crate) fn class_capacity(&mut self, state: &State) -> Vec<ClassCapacity> {
        self.summary.follow(state);
        self.summary.classes(state.version)
    }

    /// The free nodes of each class, without the reserved ones and the ones that bar guests.
    pub(crate) fn free_for_peers(&mut self, state: &State) -> Vec<(GpuClass, Vec<FreeNodes>)> {
        let mut view = self.current_capacity(state).plan_view(state);
        view.move_barred_nodes(state);
        view.free_by_class()
    }

    /// The rule that excludes the job from this site's nodes even if all were usable and empty.
    /// None while an enrolled node has not registered, because that node may fit the job.
    pub(crate) fn unmet_rule(&mut self, state: &State, spec: &JobSpec) -> Option<UnmetRule> {
        let needs_locality = spec.needs.together.as_ref().is_some_and(|it| it.required);
        let is_plain =
            !needs_locality && spec.needs.proof.is_none() && spec.excluded_nodes.is_empty();
        let capacity = self.capacity_for(state, spec);
        if is_plain && capacity.could_hold(spec) {
            return None;
        }
        if capacity.awaits_nodes()
            && state.nodes.values().any(|it| it.incarnation == Incarnation(0) && !it.is_temporary())
        {
            return None;
        }
        self.inventory.unmet_rule(state, spec)
    }

    pub(crate) fn capacity_violations(&mut self, state: &State) -> Vec<String> {
        let all = core::iter::once(&mut self.capacity).chain(&mut self.cpu_capacity);
        all.flat_map(|capacity| capacity.violations(state)).collect()
    }

    pub(crate) fn summary_violations(&mut self, state: &State) -> Vec<String> {
        self.summary.violations(state)
    }

    pub(crate) fn group_violations(&mut self, state: &State) -> Vec<String> {
        self.groups.violations(state)
    }
}

fn current_cpu_capacity<'a>(index: &'a mut Option<Capacity>, state: &State) -> &'a mut Capacity {
    let capacity = index.get_or_insert_with(Capacity::for_cpu_jobs);
    capacity.follow(state);
    capacity
}
