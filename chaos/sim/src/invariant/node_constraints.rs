//! A gang's nodes meet its requirements, at home and at peers: each has the requested attributes
//! and platform, and they share a rack if required. Source: `specs/decisions/leases.md` and
//! `specs/manual/reference/job-file.md`. The rule is reimplemented here.

use std::collections::{BTreeMap, BTreeSet};

use specs::id::{LeaseId, SiteId};
use specs::job::{JobFeature, NodeRequirements};

use super::BrokenProperties;
use crate::workload::{node_attributes, platforms};
use crate::world::World;
use crate::world::oracle::Executing;
use crate::world::process::Process;

const RULE: &str = "needs hold: a gang stands on what it asks for";

pub(crate) fn on_start(world: &World, part: &Executing, process: &Process) -> BrokenProperties {
    let spec = &process.spec;
    let site = &world.sites[part.at.site];
    let mut found = BrokenProperties::new();
    // Features are checked in `launches`.
    let mut asked = spec.needs.0.clone();
    asked.attributes.retain(|name, _| JobFeature::of_attribute(name).is_none());
    let facts = &world.node(part.at).facts;
    let is_home = process.known.home == site.name;
    if !node_attributes::has(&asked, facts) || !platforms::allows(spec, facts, is_home) {
        let detail = format!("{} runs on {}", part.lease, world.node_name(part.at));
        found.push((RULE, detail));
    }
    let lease = site.log.latest().leases.get(&part.lease);
    if let Some(lease) = lease.filter(|_| node_attributes::is_bound(spec)) {
        let nodes = site.nodes.iter().filter(|node| lease.part(&node.id).is_some());
        let racks: BTreeSet<&str> = nodes.map(|node| node.facts.rack.as_str()).collect();
        if racks.len() != 1 {
            found.push((RULE, format!("{} stands in racks {racks:?}", part.lease)));
        }
    }
    found.extend(beside(world, part, process));
    found
}

fn sum<'a>(needs: impl Iterator<Item = &'a NodeRequirements>) -> (u64, u64) {
    needs.fold((0, 0), |(cpu, memory), it| {
        (cpu + u64::from(it.cpu_milli), memory + u64::from(it.memory_mib))
    })
}

/// The processes on a node request at most its CPU and memory. Guests request at most the share
/// that is proportional to the GPUs granted to their home. Source: `specs/decisions/leases.md`.
fn beside(world: &World, part: &Executing, process: &Process) -> BrokenProperties {
    let node = world.node(part.at);
    let site = &world.sites[part.at.site];
    let others = world.oracle.gpus.iter().filter(|((at, _), _)| *at == part.at);
    let others: BTreeMap<LeaseId, &Process> = others
        .filter_map(|(_, (lease, _))| Some((*lease, node.processes.get(lease)?)))
        .filter(|(lease, _)| *lease != part.lease)
        .collect();
    // `cpu_jobs` checks the room for jobs without GPUs.
    let new = Some(process).filter(|process| !process.spec.is_cpu_only());
    let all: Vec<&Process> = others.values().copied().chain(new).collect();
    let mut found = BrokenProperties::new();
    let asked = sum(all.iter().map(|it| &*it.spec.needs));
    if asked.0 > node.facts.cpu_milli.into() || asked.1 > node.facts.memory_mib.into() {
        let detail = format!("{} runs what asks for {asked:?}", world.node_name(part.at));
        found.push((RULE, detail));
    }
    let executing = world.oracle.executing.values().flatten();
    let executing = executing.filter(|other| other.at == part.at && other.lease != part.lease);
    let mut neighbours = executing.filter_map(|other| node.processes.get(&other.lease));
    if neighbours.any(|other| other.spec.needs.exclusive || process.spec.needs.exclusive) {
        let detail = format!("{} is beside another", world.node_name(part.at));
        found.push(("needs hold: who is to be alone on a node is", detail));
    }
    let home: &SiteId = &process.known.home;
    let state = site.log.latest();
    let Some(record) = state.nodes.get(&node.id).filter(|_| *home != site.name) else {
        return found;
    };
    let granted = record.gpus.iter().filter(|gpu| {
        let grant = gpu.grant.and_then(|id| state.grants.get(&id));
        gpu.carries && grant.is_some_and(|grant| grant.home == *home)
    });
    let granted = granted.count() as u64;
    let count = (record.gpus.len() as u64).max(1);
    let cpu_share = u64::from(node.facts.cpu_milli) / count * granted;
    let memory_share = u64::from(node.facts.memory_mib) / count * granted;
    let asked = sum(all.iter().filter(|it| it.known.home == *home).map(|it| &*it.spec.needs));
    if asked.0 > cpu_share || asked.1 > memory_share {
        let what = format!("{}: guests of {home} ask for {asked:?}", world.node_name(part.at));
        found.push((RULE, format!("{what}, {granted} of {count} GPUs are theirs")));
    }
    found
}
