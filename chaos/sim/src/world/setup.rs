//! Builds the sites of a run and schedules its first events.

use std::sync::Arc;

use fabric_core::identity::Identity;
use federation_core::{
    AcceptNode, Command, FoundSite, IssueToken, SetDefaultNotice, SetHealthLimits, SetTrust,
    SetVersion, State, TokenKind,
};
use specs::codec::Blob;
use specs::gpu::{GpuClass, GpuInfo};
use specs::id::{ControllerId, Country, GpuIndex, Incarnation, NodeId, SiteId, TokenId, UserId};
use specs::site::{LendRule, SiteSpec, Trust};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::NodeFacts;

use super::client::{Client, Operation};
use super::controller::Controller;
use super::knobs::FaultKind;
use super::names::{COUNTRIES, classes, country, site_name};
use super::network::MachineId;
use super::node::Node;
use super::{CtlRef, Duty, Event, Machine, NodeRef, Site, World};
use crate::machine::clock::Clock;
use crate::machine::log::Log;
use crate::workload::{accounts, costs, cpu_jobs, node_attributes, resumable_jobs};

const CONTROLLERS: usize = 3;
/// These are peers of all sites. The further ones are not peers of each other.
const MESHED_SITES: usize = 3;

/// Builds the sites and schedules what will happen to them.
pub(crate) fn populate(world: &mut World) {
    let count = world.knobs.sites;
    for index in 0..count {
        add_site(world, index);
        world.add_engine(index);
    }
    for index in 0..count {
        found_site(world, index);
    }
    if world.knobs.is_tight {
        world.network.delay_max = Millis(2);
    }
    world.network.slow_max = world.knobs.slow_max;
    world.calm_network();
    for site in 0..count {
        world.schedule_in(5, Event::Elect { site });
        for node in 0..world.sites[site].nodes.len() {
            let at = world.rng.skewed(1, 3_000);
            world.schedule_in(at, Event::StartAgent(NodeRef { site, node }));
        }
        for peer in (0..count).filter(|peer| *peer != site && site.min(*peer) < MESHED_SITES) {
            let at = world.rng_work.skewed(1, 6_000);
            let operation = Operation::Join { peer };
            world.schedule_in(at, Event::Operate { site, operation });
        }
    }
    for kind in FaultKind::ALL.iter().copied() {
        let every = world.knobs.fault_every(kind);
        if every > 0 {
            let at = world.rng_faults.range(500, 2_000 + every);
            world.schedule_in(at, Event::Fault(kind));
        }
    }
    world.plan_work();
    let fail_at = world.rng_health.range(1_000, 12_000);
    world.schedule_in(fail_at, Event::FailGpu);
    world.begin_moves();
    world.plan_retirements();
    if world.knobs.limits.is_some() {
        let want_at = world.rng_burn_ins.range(500, 6_000);
        world.schedule_in(want_at, Event::RequestBurnIn);
    }
    let heal_at = world.knobs.heal_at;
    world.schedule(heal_at, Event::Heal);
}

/// Builds the sites of a scenario and schedules its steps.
pub(crate) fn populate_script(world: &mut World) {
    let count = world.knobs.sites;
    for index in 0..count {
        let shapes = world.script.iter().flat_map(|it| it.scenario.sites.values());
        let Some(shape) = shapes.copied().nth(index) else { continue };
        let home = draw_country(world, index);
        let controllers = add_controllers(world, index, shape.controllers as usize);
        let gpus = u16::try_from(shape.gpus).unwrap_or(u16::MAX);
        let nodes = (0..shape.nodes as usize).map(|node| {
            add_node(world, NodeRef { site: index, node }, gpus, |_| classes()[0].clone())
        });
        let nodes = nodes.collect();
        finish_site(world, index, home, controllers, nodes);
    }
    for index in 0..count {
        found_site(world, index);
    }
    world.calm_network();
    world.begin_clients();
    for site in 0..count {
        world.schedule_in(5, Event::Elect { site });
        for node in 0..world.sites[site].nodes.len() {
            world.schedule_in(10, Event::StartAgent(NodeRef { site, node }));
        }
        for peer in (0..count).filter(|peer| *peer != site) {
            let operation = Operation::Join { peer };
            world.schedule_in(1_000, Event::Operate { site, operation });
        }
    }
    world.plan_script();
    let heal_at = world.knobs.heal_at;
    world.schedule(heal_at, Event::Heal);
}

pub(crate) fn add_machine(world: &mut World, identity: Identity, duty: Duty) -> MachineId {
    let mut clock = Clock::draw(&mut world.rng);
    if world.knobs.is_tight {
        // The worst case: the controller that waits is fast, and the lease holder is slow.
        clock = clock.at_end(matches!(duty, Duty::Controller(_)));
    }
    world.machines.push(Machine { identity, duty, clock, suspended_until: None });
    MachineId(world.machines.len() - 1)
}

fn add_controllers(world: &mut World, index: usize, count: usize) -> Vec<Controller> {
    let own = world.knobs.own_states.then(State::default);
    let controllers = (0..count).map(|ctl| {
        let number = u64::try_from(ctl + 1).unwrap_or(1);
        let identity = Identity::Controller { site: site_name(index), id: ControllerId(number) };
        let at = CtlRef { site: index, ctl };
        Controller::new(add_machine(world, identity, Duty::Controller(at)), own.clone())
    });
    controllers.collect()
}

fn draw_country(world: &mut World, index: usize) -> Country {
    let at = world.rng.index(COUNTRIES.len());
    country(COUNTRIES[if index == 0 { 0 } else { at }])
}

fn add_site(world: &mut World, index: usize) {
    let home = draw_country(world, index);
    let controllers = add_controllers(world, index, CONTROLLERS);
    let per_node = [2, 4, 8][world.rng.index(3)];
    let is_small = world.knobs.is_spilling && index == 0;
    let per_node = match (is_small, world.knobs.has_elastic_jobs) {
        (true, true) => 1,
        (true, false) | (false, true) => 2,
        (false, false) => per_node,
    };
    let mixed = world.rng.chance(300);
    let count = if world.knobs.has_elastic_jobs && !is_small {
        world.rng.range(4, 6)
    } else {
        world.rng.range(2, if is_small { 2 } else { 5 })
    };
    let count = usize::try_from(count).unwrap_or(2);
    let nodes = (0..count).map(|node| {
        let is_large = world.knobs.has_billing && world.rng.chance(400);
        let gpus = if is_large { 2 * per_node } else { per_node };
        add_node(world, NodeRef { site: index, node }, gpus, |world| {
            classes()[usize::from(mixed && world.rng.chance(400))].clone()
        })
    });
    let mut nodes: Vec<Node> = nodes.collect();
    if world.knobs.has_cpu_jobs && world.rng_cpu_jobs.chance(500) {
        let at = NodeRef { site: index, node: count };
        nodes.push(add_node(world, at, 0, |_| classes()[0].clone()));
    }
    finish_site(world, index, home, controllers, nodes);
}

fn add_node(
    world: &mut World,
    at: NodeRef,
    gpus: u16,
    class: impl FnOnce(&mut World) -> GpuClass,
) -> Node {
    let id = NodeId::new(&format!("n{:02}", at.node));
    let id = id.expect("a name made of a letter and digits");
    add_named_node(world, at, id, gpus, class)
}

pub(crate) fn add_named_node(
    world: &mut World,
    at: NodeRef,
    id: NodeId,
    gpus: u16,
    class: impl FnOnce(&mut World) -> GpuClass,
) -> Node {
    let identity = Identity::Agent { site: site_name(at.site), node: id.clone() };
    let machine = add_machine(world, identity, Duty::Node(at));
    let class = class(world);
    let gpus = (0..gpus).map(|gpu| GpuInfo {
        index: GpuIndex(gpu),
        class: class.clone(),
        uuid: String::new(),
        memory_mib: 1_024,
    });
    let mut facts = NodeFacts::default();
    if world.knobs.has_node_attributes {
        facts = node_attributes::facts(at.node);
    }
    if world.knobs.lends_cpu_and_memory || world.knobs.has_cpu_jobs {
        facts = node_attributes::with_cpu_and_memory(facts);
    }
    if world.knobs.has_platforms {
        crate::workload::platforms::add_to(&mut facts, at);
    }
    Node::new(id, machine, gpus.collect(), facts)
}

fn finish_site(
    world: &mut World,
    index: usize,
    country: Country,
    controllers: Vec<Controller>,
    nodes: Vec<Node>,
) {
    let name = site_name(index);
    let user = UserId::new("tenant").expect("a constant that keeps the rules of names");
    let identity = Identity::User { site: name.clone(), user };
    let machine = add_machine(world, identity, Duty::Client(index));
    let client = Client::new(machine);
    world.sites.push(Site { name, country, log: Log::new(), controllers, nodes, client });
}

fn lend_rules(world: &mut World, index: usize) -> Vec<LendRule> {
    if let Some(script) = &world.script {
        return script.lend(index);
    }
    match world.rng.below(10) {
        // One rule for each peer, and perhaps none for some.
        0..3 => {
            let peers = (0..world.knobs.sites).filter(|peer| *peer != index).collect::<Vec<_>>();
            let some: Vec<usize> = peers.into_iter().filter(|_| world.rng.chance(800)).collect();
            some.into_iter().map(|peer| draw_lend_rule(world, Some(site_name(peer)))).collect()
        }
        _ => vec![draw_lend_rule(world, None)],
    }
}

fn draw_lend_rule(world: &mut World, to: Option<SiteId>) -> LendRule {
    LendRule {
        to,
        class: None,
        gpus_max: GpuCount(world.rng.small(if world.knobs.is_spilling { 8 } else { 2 }, 24)),
        keep_free: GpuCount(if world.rng.chance(700) { 0 } else { world.rng.small(1, 4) }),
        terms: None,
    }
}

pub(crate) fn raise_to(world: &mut World, site: usize, version: ClusterVersion) {
    while world.sites[site].log.latest().version < version {
        let version = world.sites[site].log.latest().version.next();
        world.append_directly(site, Command::SetVersion(SetVersion { version }));
    }
}

fn site_spec(world: &mut World, index: usize) -> SiteSpec {
    let lend = lend_rules(world, index);
    let site = &world.sites[index];
    SiteSpec {
        site: site.name.clone(),
        country: site.country,
        terms: world.knobs.terms.clone(),
        lend,
        trust: None,
        isolation: None,
        is_country_stated: false,
    }
}

fn found_site(world: &mut World, index: usize) {
    let nodes: Vec<NodeId> = world.sites[index].nodes.iter().map(|node| node.id.clone()).collect();
    let spec = site_spec(world, index);
    let found = FoundSite { spec: Arc::new(spec), address: format!("{}:1", site_name(index)) };
    world.append_directly(index, Command::FoundSite(found));
    if world.knobs.accounts.is_some() {
        let version = ClusterVersion::QUEUEING;
        world.append_directly(index, Command::SetVersion(SetVersion { version }));
        for set in accounts::found(&mut world.rng_queue) {
            world.append_directly(index, set);
        }
    }
    if world.knobs.requires_proofs {
        raise_to(world, index, ClusterVersion::HEALTH);
        let trust = SetTrust { trust: Trust::Proven };
        world.append_directly(index, Command::SetTrust(trust));
    }
    if world.knobs.preempts {
        raise_to(world, index, ClusterVersion::PREEMPTION);
    }
    if let Some(limits) = world.knobs.limits.clone() {
        raise_to(world, index, ClusterVersion::BURN_INS);
        world.append_directly(index, Command::SetHealthLimits(SetHealthLimits { limits }));
        for node in 0..nodes.len() {
            let is_old = world.rng_burn_ins.chance(150);
            world.node_mut(NodeRef { site: index, node }).is_old = is_old;
        }
    }
    if world.knobs.weighs_together || world.knobs.has_node_attributes {
        raise_to(world, index, ClusterVersion::SITES);
    }
    // Sometimes a peer has the previous version.
    if world.knobs.costs.is_some() && (index == 0 || world.rng_costs.chance(800)) {
        raise_to(world, index, ClusterVersion::SITES);
        for request in costs::found(&mut world.rng_costs) {
            world.append_directly(index, request);
        }
    }
    if world.knobs.reservations.is_some() || world.knobs.demands {
        raise_to(world, index, ClusterVersion::DEMANDS);
    }
    if world.knobs.lends_cpu_and_memory {
        // While either side has the previous version, a loan carries only GPUs.
        let is_new = world.rng_beside.chance(900);
        let version = if is_new { ClusterVersion::DEMANDS } else { ClusterVersion::SITES };
        raise_to(world, index, version);
    }
    // Sometimes a peer has the previous version.
    if world.knobs.shows_proofs && world.rng_shown.chance(850) {
        raise_to(world, index, ClusterVersion::PEER_PROOFS);
    }
    if world.knobs.records_causes {
        raise_to(world, index, ClusterVersion::ENDINGS);
    }
    if world.knobs.shares_specs && world.rng_endings.chance(850) {
        raise_to(world, index, ClusterVersion::ENDINGS);
    }
    if world.knobs.has_drivers && world.rng_drivers.chance(850) {
        raise_to(world, index, ClusterVersion::FEATURES);
    }
    if world.knobs.has_workflows || world.has_reboots() {
        raise_to(world, index, ClusterVersion::WORKFLOWS);
    }
    allow_resumable_jobs(world, index);
    allow_isolation(world, index);
    allow_cpu_jobs(world, index);
    allow_images_and_recalls(world, index);
    allow_files(world, index);
    allow_engine(world, index);
    for (nth, node) in nodes.into_iter().enumerate() {
        let kind = world.sites[index].nodes[nth].role.token_kind();
        enrol(world, index, TokenId(nth as u128 + 1), kind, node);
    }
}

fn allow_engine(world: &mut World, index: usize) {
    if world.clusters.by_site.contains_key(&index) {
        raise_to(world, index, ClusterVersion::SESSIONS);
    }
    // Some sites keep an earlier version.
    if world.knobs.has_engines && world.clusters.rng.chance(800) {
        raise_to(world, index, ClusterVersion::SHARED_ENGINES);
    }
}

/// Some of the first site's peers keep an earlier version.
fn allow_images_and_recalls(world: &mut World, index: usize) {
    if world.knobs.has_images && (index == 0 || world.rng_images.chance(700)) {
        raise_to(world, index, ClusterVersion::IMAGES);
    }
    if world.knobs.has_recalls && (index == 0 || world.rng_recalls.chance(800)) {
        raise_to(world, index, ClusterVersion::RECALLS);
        let notice = Some(Millis(world.rng_recalls.range(1_000, 4_000)));
        world.append_directly(index, Command::SetDefaultNotice(SetDefaultNotice { notice }));
    }
}

/// Some of the first site's peers keep an earlier version, or have no store.
fn allow_files(world: &mut World, index: usize) {
    if !world.knobs.has_files || (index > 0 && world.files.rng.chance(80)) {
        return;
    }
    let is_finalized = world.files.rng.chance(850);
    raise_to(
        world,
        index,
        if is_finalized { ClusterVersion::LOGIN_WAITS } else { ClusterVersion::FILES },
    );
    let has_none = index > 0 && world.files.rng.chance(80);
    let count = if has_none { 0 } else { world.files.rng.range(1, 2) };
    world.add_stores(index, count);
}

/// Half of the first site's peers keep an earlier version.
fn allow_resumable_jobs(world: &mut World, index: usize) {
    if !world.knobs.has_resumable_jobs || (index > 0 && world.rng_resume.chance(500)) {
        return;
    }
    raise_to(world, index, ClusterVersion::USERS);
    if world.rng_resume.chance(500) {
        let work_rate = resumable_jobs::work_rate(&mut world.rng_resume);
        world.append_directly(index, work_rate);
    }
}

fn allow_isolation(world: &mut World, index: usize) {
    if let Some(settings) = world.first_isolation() {
        raise_to(world, index, ClusterVersion::ISOLATION);
        world.append_directly(index, settings);
    }
}

/// Some of the first site's peers keep an earlier version.
fn allow_cpu_jobs(world: &mut World, index: usize) {
    if !world.knobs.has_cpu_jobs || (index > 0 && world.rng_cpu_jobs.chance(300)) {
        return;
    }
    raise_to(world, index, ClusterVersion::ISOLATION);
    let quota = cpu_jobs::quota(&mut world.rng_cpu_jobs);
    world.append_directly(index, quota);
}

fn enrol(world: &mut World, index: usize, token: TokenId, kind: TokenKind, node: NodeId) {
    let open = IssueToken {
        token,
        kind,
        key: Blob(vec![1]),
        bound: node.to_string(),
        expires_at: Timestamp(u64::MAX),
    };
    world.append_directly(index, Command::IssueToken(open));
    let accept =
        AcceptNode { token, node, digest: Blob(vec![2]), at: Timestamp(1), before: Incarnation(0) };
    world.append_directly(index, Command::AcceptNode(accept));
}
