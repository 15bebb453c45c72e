//! The capacity as one plan sees it: without what is reserved, kept for others, or taken already.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Deref;

use specs::id::{GpuClass, NodeId, ReservationName};
use specs::job::{JobSpec, NodeRequirements};
use specs::unit::{GpuCount, Timestamp};

use super::proof_filter::ProofFilter;
use super::{Capacity, UNMIXED, busy};
use crate::command::PartPlan;
use crate::leader::placement::capacity_index::{
    Ask, CapacityIndex, Fill, NodeIndex, Placement, TakenPart,
};
use crate::leader::placement::interner;
use crate::rules::fits;
use crate::state::{Node, State};

/// A plan's view of the capacity. The capacity is as it was when this is dropped.
#[derive(Debug)]
pub(crate) struct PlanView<'a> {
    pub(super) capacity: &'a mut Capacity,
    taken: Vec<Placement>,
    /// Nodes that are kept for one job.
    aside: NodePool,
    /// Nodes that are reserved, by for whom and when.
    reserved: Vec<ReservedPool>,
    /// Nodes that no job sees.
    hidden: BTreeSet<NodeIndex>,
    pub(super) screen: ProofFilter,
}

/// Nodes that most jobs do not see.
#[derive(Debug, Clone, Default)]
struct NodePool {
    fleet: CapacityIndex,
    /// Their numbers in the site's fleet, by those in this one.
    at: Vec<NodeIndex>,
}

impl NodePool {
    /// The number here of a node of the site's fleet.
    fn place_of(&self, at: NodeIndex) -> Option<NodeIndex> {
        let place = self.at.iter().position(|it| *it == at)?;
        u32::try_from(place).ok().map(NodeIndex)
    }
}

/// Nodes that are in the same reservations.
#[derive(Debug, Clone, Default)]
struct ReservedPool {
    reservations: Vec<ReservationName>,
    nodes: NodePool,
    /// Requests that found no place here.
    full: BTreeSet<(Vec<u8>, Vec<GpuClass>)>,
}

impl Capacity {
    /// Everything that is free, reserved or not.
    pub(crate) fn whole_view(&mut self) -> PlanView<'_> {
        PlanView {
            capacity: self,
            taken: Vec::new(),
            aside: NodePool::default(),
            reserved: Vec::new(),
            hidden: BTreeSet::new(),
            screen: ProofFilter::default(),
        }
    }

    /// What is free, without what is reserved, begun or to come. Costs as much as there is reserved.
    pub(crate) fn plan_view(&mut self, state: &State) -> PlanView<'_> {
        let mut view = self.whole_view();
        let mut pools: BTreeMap<Vec<ReservationName>, NodePool> = BTreeMap::new();
        let mut at: Option<(NodeId, Vec<ReservationName>)> = None;
        let mut nodes: Vec<(NodeId, Vec<ReservationName>)> = Vec::new();
        for ((node, name), ()) in state.reserved.iter() {
            match &mut at {
                Some((same, names)) if same == node => names.push(name.clone()),
                Some(_) | None => {
                    nodes.extend(at.replace((node.clone(), alloc::vec![name.clone()])));
                }
            }
        }
        nodes.extend(at);
        for (node, names) in nodes {
            view.capacity.move_to(pools.entry(names).or_default(), state, &node);
        }
        let pool =
            |(reservations, nodes)| ReservedPool { reservations, nodes, full: BTreeSet::new() };
        view.reserved = pools.into_iter().map(pool).collect();
        view
    }

    /// Nothing of the node is taken yet.
    fn move_to(&mut self, pool: &mut NodePool, state: &State, id: &NodeId) {
        let (Some(known), Some(node)) = (self.known.get(id), self.seen.get(id)) else { return };
        if !node.is_usable() {
            return;
        }
        let promised = fits::promised(state, id);
        for (at, shape) in &known.shapes {
            // Another has it.
            if !self.fleet.is_usable(*at) {
                continue;
            }
            let place = pool.fleet.add(shape);
            let class = &self.classes[usize::from(shape.class.0)];
            pool.fleet.set_busy(place, &busy(node, class, promised));
            pool.fleet.set_usable(place, true);
            pool.at.push(*at);
            self.fleet.set_usable(*at, false);
        }
    }

    /// A place on other nodes of the pool than those that are left out.
    fn take_of(
        &self,
        pool: &mut NodePool,
        spec: &JobSpec,
        (closed, left_out): (&[GpuClass], &[NodeId]),
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        if spec.needs.proof.is_some() {
            return None;
        }
        let ask = self.ask_beside(spec, closed)?;
        let known = left_out.iter().filter_map(|id| self.known.get(id));
        let hidden: Vec<NodeIndex> = known
            .flat_map(|known| &known.shapes)
            .filter_map(|(at, _)| pool.place_of(*at))
            .collect();
        hidden.iter().for_each(|at| pool.fleet.set_usable(*at, false));
        let taken = pool.fleet.place(&ask);
        hidden.iter().for_each(|at| pool.fleet.set_usable(*at, true));
        let taken = taken?.parts;
        let here = |part: &TakenPart| {
            let at = pool.at.get(usize::try_from(part.node.0).ok()?)?;
            Some(TakenPart { node: *at, ..part.clone() })
        };
        let taken: Vec<TakenPart> = taken.iter().filter_map(here).collect();
        let class = taken.first().and_then(|part| self.class_at(part.node)).cloned()?;
        let mut parts: Vec<PartPlan> = taken.iter().filter_map(|part| self.part(part)).collect();
        parts.sort_by(|one, other| one.node.cmp(&other.node));
        self.in_order(spec, &mut parts);
        Some((class, parts))
    }
}

impl Deref for PlanView<'_> {
    type Target = Capacity;
    fn deref(&self) -> &Capacity {
        self.capacity
    }
}

impl Drop for PlanView<'_> {
    fn drop(&mut self) {
        self.lift_screen();
        let aside = core::mem::take(&mut self.aside).at;
        let reserved = core::mem::take(&mut self.reserved).into_iter().flat_map(|it| it.nodes.at);
        let hidden = core::mem::take(&mut self.hidden);
        for at in aside.into_iter().chain(reserved).chain(hidden) {
            self.capacity.fleet.set_usable(at, true);
        }
        for placement in self.taken.drain(..) {
            self.capacity.fleet.free(&placement);
        }
    }
}

impl PlanView<'_> {
    /// Hides nodes from everybody.
    pub(crate) fn hide(&mut self, nodes: &[NodeId]) {
        let Capacity { known, seen, fleet, .. } = &mut *self.capacity;
        for id in nodes {
            let Some(known) = known.get(id) else { continue };
            if !seen.get(id).is_some_and(Node::is_usable) {
                continue;
            }
            for (at, _) in &known.shapes {
                if self.hidden.insert(*at) {
                    fleet.set_usable(*at, false);
                }
            }
        }
    }

    /// Hides nodes from one job. Give what comes back to [`PlanView::show`] when it has had its turn.
    pub(crate) fn hide_from_one(&mut self, nodes: &[NodeId]) -> Vec<NodeIndex> {
        let known = nodes.iter().filter_map(|id| self.known.get(id));
        let places = known.flat_map(|known| known.shapes.iter().map(|(at, _)| *at));
        let hidden: Vec<NodeIndex> = places.filter(|at| self.fleet.is_usable(*at)).collect();
        hidden.iter().for_each(|at| self.capacity.fleet.set_usable(*at, false));
        hidden
    }

    /// True if the job could ever stand on other nodes than these, and on other classes than those that
    /// are closed to it for good. What is reserved or kept now will be free some time. Costs as much as
    /// there is of that.
    pub(crate) fn could_hold_elsewhere(
        &mut self,
        nodes: &[NodeId],
        spec: &JobSpec,
        never: &[GpuClass],
    ) -> bool {
        let reserved = self.reserved.iter().flat_map(|it| &it.nodes.at);
        let unseen = self.aside.at.iter().chain(reserved).chain(&self.hidden);
        let unseen: Vec<NodeIndex> = unseen.copied().collect();
        self.show(&unseen);
        let hidden = self.hide_from_one(nodes);
        let could = match never {
            [] => self.could_hold(spec),
            _ => self.classes().any(|it| !never.contains(it) && self.could_hold_on(spec, it)),
        };
        self.show(&hidden);
        unseen.iter().for_each(|at| self.capacity.fleet.set_usable(*at, false));
        could
    }

    pub(crate) fn show(&mut self, hidden: &[NodeIndex]) {
        hidden.iter().for_each(|at| self.capacity.fleet.set_usable(*at, true));
    }

    /// Leaves nodes to [`PlanView::take_aside`] alone. Nothing of them is taken yet.
    pub(crate) fn set_aside(&mut self, state: &State, nodes: &[NodeId]) {
        for id in nodes {
            self.capacity.move_to(&mut self.aside, state, id);
        }
    }

    /// Shows nodes that were set aside to all jobs again.
    pub(crate) fn show_aside(&mut self) {
        let aside = core::mem::take(&mut self.aside).at;
        self.show(&aside);
    }

    /// Takes a place on nodes that were set aside; none for who demands something of proofs.
    pub(crate) fn take_aside(
        &mut self,
        spec: &JobSpec,
        beside: (&[GpuClass], &[NodeId]),
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        self.capacity.take_of(&mut self.aside, spec, beside)
    }

    /// Takes a place on nodes all of whose reservations are such that the job may start there.
    pub(crate) fn take_reserved(
        &mut self,
        (spec, ask): (&JobSpec, &[u8]),
        (closed, left_out): (&[GpuClass], &[NodeId]),
        may: impl Fn(&[ReservationName]) -> bool,
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        if self.reserved.is_empty() {
            return None;
        }
        let tried = (ask.to_vec(), closed.to_vec());
        self.reserved.iter_mut().find_map(|pool| {
            if pool.full.contains(&tried) || !may(&pool.reservations) {
                return None;
            }
            let place = self.capacity.take_of(&mut pool.nodes, spec, (closed, left_out));
            if place.is_none() && left_out.is_empty() {
                pool.full.insert(tried.clone());
            }
            place
        })
    }

    /// Takes a place for the job, on GPUs of a class that is not closed to it and whose proofs are
    /// what it demands at that time.
    pub(crate) fn take(
        &mut self,
        spec: &JobSpec,
        closed: &[GpuClass],
        at: Timestamp,
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        let ask = self.ask_beside(spec, closed)?;
        self.put_screen(&spec.needs, at);
        let (class, mut parts) = self.take_asked(&ask)?;
        self.in_order(spec, &mut parts);
        Some((class, parts))
    }

    /// Takes a place for the job, on GPUs of a class that is not closed to it, whatever the proofs are.
    pub(crate) fn take_unproven(&mut self, spec: &JobSpec, closed: &[GpuClass]) -> Vec<PartPlan> {
        self.lift_screen();
        let taken = self.ask_beside(spec, closed).and_then(|ask| self.take_asked(&ask));
        taken.map(|(_, parts)| parts).unwrap_or_default()
    }

    /// Takes a gang to be granted of one of the classes, the first that has it; of any class if none is
    /// named. A request for CPU or memory beside the GPUs gets no more than comes with them; a request
    /// for whole nodes gets those that have just as many GPUs.
    pub(crate) fn take_gang(
        &mut self,
        classes: &[GpuClass],
        (nodes, gpus): (u32, GpuCount),
        needs: &NodeRequirements,
        at: Timestamp,
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        let classes = self.numbers(classes);
        if classes.is_empty() {
            return None;
        }
        self.put_screen(needs, at);
        let mut attributes = self.names.asked(needs);
        if needs.exclusive {
            attributes.push(UNMIXED);
        }
        self.take_asked(&Ask {
            classes,
            cpu_milli: needs.cpu_milli,
            memory_mib: needs.memory_mib,
            lent: needs.ask_beside_gpus(),
            entire: needs.exclusive,
            exclusive: needs.exclusive,
            attributes,
            together: interner::together(needs),
            fill: interner::fill(needs),
            ..Ask::whole(nodes, gpus.0)
        })
    }

    fn take_asked(&mut self, ask: &Ask) -> Option<(GpuClass, Vec<PartPlan>)> {
        let capacity = &mut *self.capacity;
        let placement = match &mut capacity.demand.taste {
            // A request for more than room, or to be spread, is placed by that.
            Some(taste) if ask.nodes == 1 && ask.fill == Fill::Pack && !ask.exclusive => {
                capacity.fleet.place_scored(ask, taste)?
            }
            Some(_) | None => capacity.fleet.place(ask)?,
        };
        let mut parts: Vec<PartPlan> =
            placement.parts.iter().filter_map(|part| self.part(part)).collect();
        parts.sort_by(|one, other| one.node.cmp(&other.node));
        let class = placement.parts.first().and_then(|part| self.class_at(part.node)).cloned();
        self.taken.push(placement);
        class.map(|class| (class, parts))
    }
}
