//! Burn-in rules. No new attempt starts on a GPU between a burn-in request and the result of a
//! burn-in that began after the request. No burn-in runs without a permit. Permits and quarantines
//! stay within the site's limits. Source: the design, promise S8 and section 9;
//! `specs/decisions/gpu-health.md`.

use federation_core::{Command, Gpu, PermitKind, State};
use specs::gpu::{GpuState, HealthLimits, QUARANTINED_FEW, QUARANTINES_SPAN};
use specs::id::{GpuClass, GpuIndex, NodeId};
use specs::unit::Timestamp;

use super::BrokenProperties;
use crate::world::oracle::Burning;
use crate::world::{NodeRef, World};

const RETEST: &str = "S8: nothing runs on a GPU between a wish to burn it in and the result";
const PERMIT: &str = "nothing is burnt in without a permit";
const BUDGET: &str = "no more is burnt in at once than the limits say";
const BREAKER: &str = "no more is quarantined by itself than the limits say";

pub(crate) fn gpu<'a>(state: &'a State, node: &NodeId, index: GpuIndex) -> Option<&'a Gpu> {
    state.nodes.get(node)?.gpus.iter().find(|gpu| gpu.info.index == index)
}

fn is_permitted(state: &State, node: &NodeId, it: &Burning) -> bool {
    let permit = gpu(state, node, it.gpu).and_then(|gpu| gpu.permit.as_ref());
    permit.is_some_and(|permit| Some(permit.number) == it.number)
}

/// A burn-in begins.
pub(crate) fn on_start(world: &World, at: NodeRef, it: &Burning) -> BrokenProperties {
    let node = world.node(at);
    if world.knobs.limits.is_none() || node.is_old || world.oracle.retired.contains(&at) {
        return BrokenProperties::new();
    }
    if is_permitted(world.sites[at.site].log.latest(), &node.id, it) {
        return BrokenProperties::new();
    }
    vec![(PERMIT, format!("{} begins with GPU {}", world.node_name(at), it.gpu))]
}

/// A burn-in ended, with a result or because its GPU is quarantined.
pub(crate) fn on_result(world: &mut World, at: NodeRef, it: &Burning) {
    let burn_in_requests = &mut world.oracle.burn_in_requests;
    if burn_in_requests.get(&(at, it.gpu)).is_some_and(|requested_at| *requested_at <= it.since) {
        burn_in_requests.remove(&(at, it.gpu));
    }
}

pub(crate) fn on_commit(
    world: &mut World,
    site: usize,
    command: &Command,
    before: &State,
    after: &State,
) -> BrokenProperties {
    let Some(limits) = world.knobs.limits.clone() else { return BrokenProperties::new() };
    let mut found = permits_hold(world, site, after);
    found.extend(leases_wait(world, site, before, after));
    if let Command::PermitBurnIns(_) = command {
        found.extend(budget_holds(&limits, before, after));
    }
    if let Command::RecordHealth(it) = command {
        found.extend(breaker_holds(world, site, it.at, &limits, before, after));
    }
    if let Command::RequestBurnIns(it) = command {
        for index in &it.gpus {
            let is_sound = gpu(before, &it.node, *index).is_some_and(|gpu| !is_bad(gpu));
            record_request(world, site, &it.node, *index, is_sound);
        }
    }
    if let Command::CordonGpu(it) = command
        && it.why.is_none()
    {
        let was_held = gpu(before, &it.node, it.index)
            .is_some_and(|gpu| gpu.withheld.is_some() || (is_bad(gpu) && !gpu.released));
        record_request(world, site, &it.node, it.index, was_held);
    }
    found
}

fn record_request(
    world: &mut World,
    site: usize,
    node: &NodeId,
    index: GpuIndex,
    is_requested: bool,
) {
    let nth = world.sites[site].nodes.iter().position(|it| it.id == *node);
    if let Some(node) = nth.filter(|_| is_requested) {
        let now = world.now;
        world.oracle.burn_in_requests.insert((NodeRef { site, node }, index), now);
    }
}

fn is_bad(gpu: &Gpu) -> bool {
    gpu.condition
        .as_ref()
        .is_some_and(|it| matches!(it.state, GpuState::Quarantined | GpuState::Rma))
}

/// True if the GPU is bad and the circuit breaker has not spared it.
fn is_out_of_service(gpu: &Gpu) -> bool {
    is_bad(gpu) && gpu.condition.as_ref().is_some_and(|it| !it.spared)
}

fn all_gpus(state: &State) -> impl Iterator<Item = &Gpu> {
    state.nodes.values().flat_map(|node| &node.gpus)
}

/// Every running burn-in has a permit. A paused or dead agent is exempt: it cannot stop one.
fn permits_hold(world: &World, site: usize, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for ((at, _), it) in &world.oracle.burning {
        let node = world.node(*at);
        let is_still = node.runner.is_none() || world.is_still(*at);
        let is_new = world.oracle.retired.contains(at);
        if at.site != site || node.is_old || is_new || is_still || it.number.is_none() {
            continue;
        }
        if node.incarnation
            == after.nodes.get(&node.id).map(|node| node.incarnation).unwrap_or_default()
            && !is_permitted(after, &node.id, it)
        {
            found.push((PERMIT, format!("{} goes on with GPU {}", world.node_name(*at), it.gpu)));
        }
    }
    found
}

fn leases_wait(world: &World, site: usize, before: &State, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let new_ids = after.leases.keys().filter(|id| !before.leases.contains(*id));
    for lease in new_ids.filter_map(|id| after.leases.get(id)) {
        for part in &lease.parts {
            let nth = world.sites[site].nodes.iter().position(|it| it.id == part.node);
            let Some(node) = nth else { continue };
            let at = NodeRef { site, node };
            let requested = &world.oracle.burn_in_requests;
            for gpu in part.gpus.iter().filter(|gpu| requested.contains_key(&(at, **gpu))) {
                let name = world.node_name(at);
                found.push((RETEST, format!("{} takes GPU {gpu} of {name}", lease.id)));
            }
        }
    }
    found
}

fn budget_holds(limits: &HealthLimits, before: &State, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let total = u32::try_from(all_gpus(after).count()).unwrap_or(u32::MAX);
    for (kind, bound) in
        [(PermitKind::Retest, &limits.retests), (PermitKind::Admission, &limits.admissions)]
    {
        let permits = all_gpus(after).filter_map(|gpu| gpu.permit.as_ref());
        let count = permits.filter(|permit| permit.kind == kind).count() as u64;
        if count > u64::from(bound.of(total)) {
            found.push((BUDGET, format!("{count} of {kind}, of {total} GPUs")));
        }
    }
    let gpus = after.nodes.values().flat_map(|node| node.gpus.iter().map(|gpu| (&node.id, gpu)));
    for (node, now) in gpus {
        let Some(permit) = &now.permit else { continue };
        let Some(was) = gpu(before, node, now.info.index).filter(|it| it.permit.is_none()) else {
            continue;
        };
        let is_sound =
            was.condition.is_none() && was.withheld.is_none() && was.burn_in_request.is_none();
        if is_sound != (permit.kind == PermitKind::Retest) || was.lease.is_some() {
            found.push((BUDGET, format!("{node} GPU {} as {}", now.info.index, permit.kind)));
        }
    }
    found
}

fn breaker_holds(
    world: &mut World,
    site: usize,
    at: Timestamp,
    limits: &HealthLimits,
    before: &State,
    after: &State,
) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    // Controllers' wall clocks differ by minutes. The site uses its leader's clock.
    let times = world.oracle.quarantines.entry(site).or_default();
    times.retain(|before| before.0.abs_diff(at.0) < QUARANTINES_SPAN.0);
    for node in after.nodes.values() {
        for gpu in node.gpus.iter().filter(|gpu| is_out_of_service(gpu)) {
            let was = self::gpu(before, &node.id, gpu.info.index);
            if was.is_some_and(is_bad) {
                continue;
            }
            times.push(at);
            let class: &GpuClass = &gpu.info.class;
            let of_class: Vec<&Gpu> =
                all_gpus(after).filter(|gpu| gpu.info.class == *class).collect();
            let all = u32::try_from(of_class.len()).unwrap_or(u32::MAX);
            let out = of_class.iter().filter(|gpu| is_out_of_service(gpu)).count();
            let out = u32::try_from(out).unwrap_or(u32::MAX);
            let is_often = times.len() as u64 > u64::from(limits.quarantines);
            if is_often || out > limits.quarantined.of(all).max(QUARANTINED_FEW) {
                let often = times.len();
                found.push((BREAKER, format!("{out} of {all} {class}, {often} of late")));
            }
        }
    }
    found
}
