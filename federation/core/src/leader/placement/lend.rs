//! Chooses the GPUs to grant for a home's demand.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use specs::gpu::ProofNeed;
use specs::id::{GpuClass, GpuIndex, NodeId, SiteId};
use specs::job::NodeRequirements;
use specs::unit::{GpuCount, Timestamp};
use specs::wire::peer::Demand;

use super::capacity::plan_view::PlanView;
use super::grant_slots::{Counts, Gang, Slots};
use crate::command::CreateGrant;
use crate::rules::lend::{LendBudget, count};
use crate::rules::{self, fits, resources};
use crate::state::{GrantSlot, State, index};

/// GPUs of the home's grants that no guest uses and whose proofs will do, by class and node.
fn idle(state: &State, home: &SiteId, needs: &NodeRequirements, at: Timestamp) -> Slots {
    let mut free = Counts::new();
    for grant in state.grants.values().filter(|it| it.home == *home && !it.recalled) {
        for slot in &grant.slots {
            let Some(node) = state.nodes.get(&slot.node).filter(|node| node.is_usable()) else {
                continue;
            };
            let idle = node
                .gpus
                .iter()
                .filter(|gpu| gpu.grant == Some(grant.id) && gpu.lease.is_none() && gpu.is_fit())
                .filter(|gpu| rules::proofs::will_do(needs, gpu, at));
            let sum = free.entry((slot.class.clone(), slot.node.clone())).or_default();
            *sum = sum.plus(count(idle.count()));
        }
    }
    let left = |node: &NodeId| {
        let machine = state.nodes.get(node).map_or(0, index::count_gpus);
        (resources::granted(state, home, node).minus(resources::used(state, home, node)), machine)
    };
    Slots::of(&free, |node| state.nodes.get(node).map(|node| &*node.facts), left)
}

/// True if the home holds something idle on which one of those jobs could run.
pub(crate) fn fits_idle(state: &State, home: &SiteId, want: &Demand, at: Timestamp) -> bool {
    let nothing = NodeRequirements::default();
    let needs = want.needs.as_deref().unwrap_or(&nothing);
    let nodes = want.nodes;
    let gpus = want.gpus_per_node;
    let classes = demanded(state, want);
    let gang = Gang { classes: &classes, closed: &[], nodes, gpus, needs };
    idle(state, home, needs, at).take(&gang).is_some()
}

/// The classes that meet a demand; empty for any. A home below version 11 names a model for all of its sizes.
fn demanded(state: &State, want: &Demand) -> Vec<GpuClass> {
    let Some(name) = &want.class else { return Vec::new() };
    name.covered(state.version)
}

/// The proposal for a home's demand.
#[derive(Debug, Default)]
pub(crate) struct GrantProposal {
    pub grant: Option<CreateGrant>,
    /// Demand that nothing free covers, though it may be lent.
    pub unmet: Vec<Demand>,
}

/// One grant that covers as much of the demand as the rules and the free GPUs allow, beyond what
/// earlier grants already cover, and of no class that is `wanted` here. `capacity` loses what is
/// granted.
pub(crate) fn cover(
    state: &State,
    home: &SiteId,
    demand: &[Demand],
    wanted: &BTreeSet<GpuClass>,
    (capacity, at): (&mut PlanView<'_>, Timestamp),
) -> GrantProposal {
    // Idle GPUs count once for each demand of proofs.
    let mut idle_for: BTreeMap<Option<ProofNeed>, Slots> = BTreeMap::new();
    let mut taken: BTreeMap<(GpuClass, NodeId), Vec<GpuIndex>> = BTreeMap::new();
    let spare: BTreeMap<GpuClass, GpuCount> =
        capacity.classes().map(|class| (class.clone(), capacity.free(class))).collect();
    let free = |class: &GpuClass| spare.get(class).copied().unwrap_or_default();
    let mut room = LendBudget::of(state, home, free);
    let nothing = NodeRequirements::default();
    let mut unmet = Vec::new();
    for want in demand {
        let needs = want.needs.as_deref().unwrap_or(&nothing);
        if !fits::loans_carry(state, needs) {
            continue;
        }
        let nodes = want.nodes;
        let gpus = want.gpus_per_node;
        let classes = demanded(state, want);
        let wanted_gang = Gang { classes: &classes, closed: &[], nodes, gpus, needs };
        let idle = idle_for.entry(needs.proof).or_insert_with(|| idle(state, home, needs, at));
        for nth in 0..want.count {
            if idle.take(&wanted_gang).is_some() {
                continue;
            }
            let gang = want.gpus_per_node.times(want.nodes);
            let mut fitting: Vec<GpuClass> = match &want.class {
                Some(_) => classes.clone(),
                None => spare.keys().cloned().collect(),
            };
            fitting.retain(|class| !wanted.contains(class) && room.left(class) >= gang);
            // To take from no class means to take from any.
            let found = (!fitting.is_empty())
                .then(|| capacity.take_gang(&fitting, (nodes, gpus), needs, at))
                .flatten();
            let Some((class, parts)) = found else {
                unmet.push(Demand { count: want.count - nth, ..want.clone() });
                break;
            };
            room.take(&class, gang);
            for part in parts {
                taken.entry((class.clone(), part.node)).or_default().extend(part.gpus);
            }
        }
    }
    capacity.lift_screen();
    let slots: Vec<GrantSlot> =
        taken.into_iter().map(|((class, node), gpus)| GrantSlot { node, class, gpus }).collect();
    let grant = (!slots.is_empty()).then(|| CreateGrant { home: home.clone(), slots });
    GrantProposal { grant, unmet }
}
