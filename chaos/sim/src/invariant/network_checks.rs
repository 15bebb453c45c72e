//! A network check blames no node with a good link, and withdraws few nodes. At an undisturbed site
//! it keeps a large gang off the only broken link. L1 requires that it releases every gang. Source:
//! `specs/decisions/node-health.md`.

use federation_core::{Command, Reply, State, checked_gang_nodes};
use specs::unit::Millis;
use specs::wire::agent::Launch;

use super::BrokenProperties;
use crate::machine::log::Entry;
use crate::world::coverage::Mark;
use crate::world::links::LinkFault;
use crate::world::{NodeRef, World};

const GOOD: &str = "network: no good node is blamed";
const BOUNDED: &str = "network: withdrawals are bounded";
const AVOIDED: &str = "network: a checked gang avoids a broken link";
/// The limit for a site with fewer than 30 nodes.
const WITHDRAWN_MAX: usize = 2;
/// A check that spans a change of links may be misled. None lasts longer than this.
const CHECK_SPAN: Millis = Millis(90_000);
/// A smaller gang may lack the partners for a verdict.
const DECISIVE_NODES: u32 = 4;

pub(super) fn on_commit(
    world: &mut World,
    site: usize,
    entry: &Entry,
    before: &State,
) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let command = &*entry.command;
    if matches!(command, Command::SuspectNode(_) | Command::DrainNode(_) | Command::RemoveNode(_)) {
        world.links.disturbed.insert(site);
    }
    if let Command::StopUnstartedGang(stop) = command
        && entry.reply == Reply::Done
    {
        world.mark(Mark::GangsStoppedByChecks);
        world
            .links
            .stopped
            .extend(before.leases.get(&stop.lease).map(|lease| (lease.job, lease.epoch)));
    }
    let Command::RecordNetworkCheck(check) = command else { return found };
    let withdrawn = withdrawn_nodes(world.sites[site].log.latest());
    world
        .coverage
        .add(Mark::NodesWithdrawn, withdrawn.saturating_sub(withdrawn_nodes(before)) as u64);
    if withdrawn > WITHDRAWN_MAX {
        found.push((BOUNDED, format!("{withdrawn} after {check:?}")));
    }
    if world.links.changed_at.get(&site).is_some_and(|at| world.now.since(*at) < CHECK_SPAN) {
        return found;
    }
    for verdict in check.verdicts.iter().filter(|verdict| verdict.failure.is_some()) {
        let mut faulty = world.links.faults.keys();
        if !faulty.any(|at| at.site == site && world.node(*at).id == verdict.node) {
            found
                .push((GOOD, format!("{verdict:?} at site {site}, with {:?}", world.links.faults)));
        }
    }
    found
}

fn withdrawn_nodes(state: &State) -> usize {
    state.nodes.values().filter(|node| node.is_withdrawn()).count()
}

pub(crate) fn on_launch(world: &World, at: NodeRef, launch: &Launch) -> BrokenProperties {
    let is_broken = world.links.faults.get(&at) == Some(&LinkFault::Broken);
    if is_broken && launch.spec.nodes >= DECISIVE_NODES && has_decisive_checks(world, at.site) {
        return vec![(AVOIDED, format!("{} launches on {:?}", world.node_name(at), launch.hosts))];
    }
    BrokenProperties::new()
}

fn has_decisive_checks(world: &World, site: usize) -> bool {
    let links = &world.links;
    let mut nodes = (0..world.sites[site].nodes.len()).map(|node| NodeRef { site, node });
    checked_gang_nodes(world.sites[site].log.latest()) == Some(DECISIVE_NODES)
        && world.coverage.count(Mark::CutsNode) == 0
        && !links.disturbed.contains(&site)
        && !links.changed_at.contains_key(&site)
        && links.faults.keys().filter(|at| at.site == site).count() == 1
        && nodes.all(|at| links.agents.contains_key(&at) && world.node(at).generation == 1)
}
