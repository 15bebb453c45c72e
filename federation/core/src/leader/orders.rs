//! State as the other side needs it: orders for nodes and hosts, reports for homes. Pure readings;
//! what only the leader remembers comes in as an argument.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::codec::Blob;
use specs::id::{DataName, Epoch, GpuClass, HeartbeatSeq, JobId, LeaseId, SiteId};
use specs::job::{JobSpec, OnPartition};
use specs::packed::PackedSpec;
use specs::unit::{GpuCount, Millis};
use specs::version::ClusterVersion;
use specs::wire::agent::{
    DesiredState, JobEndpoint, Launch, LeaseOrder, LeaseValidity, NodeFacts, NodeOrders,
    NodeReport, ValidityKind,
};
use specs::wire::peer::{
    ATTRIBUTES_TOLD_MAX, ClassCapacity, Demand, GrantReport, GuestReport, LoanBody, LoanOrder,
    Loans, PeerOrders, PeerReport, Slot,
};

use super::nodes::{burn_in_permits, features, maintenance, reclaim};
use crate::apply;
use crate::apply::address::own_addresses;
use crate::apply::gang_driver;
use crate::apply::ports::{self, PORTS_PER_JOB};
use crate::rules::capacity::attribute;
use crate::rules::{self, peer_proofs, residency, resources};
use crate::state::cpu_memory::CpuMemory;
use crate::state::index::count_gpus;
use crate::state::lease_spec::LeaseSpec;
use crate::state::{Gpu, Grant, JobPhase, Lease, Node, State};

/// Most bytes with which an answer tells what new leases or loans ask for; one that has more goes
/// alone. The host takes it in as one command of its log.
pub(crate) const ANSWER_ROOM: usize = 4 << 20;
/// About what a slot of a loan takes of that.
const SLOT_BYTES: usize = 128;
/// Longest wait of an idle node between two reports.
const REPORT_AFTER_MAX: Millis = Millis(2_000);
/// Nodes report so often unless they are told otherwise.
const REPORT_SPAN: Millis = Millis(1_000);

/// The answer to a node's question. `validity` says how long a guest's attempt may go on.
/// A suspected node is told only that it was heard; a node of another life is told nothing.
pub(crate) fn node_orders(
    state: &State,
    report: &NodeReport,
    validity: impl Fn(&Lease) -> LeaseValidity,
    bytes: usize,
) -> Option<NodeOrders> {
    let node =
        state.nodes.get(&report.node).filter(|node| node.incarnation == report.incarnation)?;
    // A node is heard when it reports that the last answer came. So two reports, and one that a controller fails to
    // answer, can be made before it is suspected.
    let report_after = Millis(state.terms().suspect_node_after.0 * 2 / 5);
    let mut orders = NodeOrders {
        node: report.node.clone(),
        incarnation: report.incarnation,
        question: report.question,
        revision: state.revision,
        lease_term: state.terms().node_lease,
        leases: Vec::new(),
        hold: node.suspicion.is_some(),
        prove: rules::health::asks_for_proofs(state),
        withheld: apply::health::withheld(node),
        // Agents learnt both in one release.
        released: apply::health::released(node, report.heeds_limits),
        permits_only: state.version >= apply::burn_in::SINCE,
        permits: burn_in_permits::permits_of(node),
        tell_earlier: false,
        controllers: own_addresses(state),
        report_after: if report_after < REPORT_SPAN { report_after } else { Millis::ZERO },
        reboot: maintenance::reboot_order(state, &report.node),
    };
    if orders.hold {
        return Some(orders);
    }
    let known: BTreeSet<LeaseId> = report.attempts.iter().map(|it| it.lease).collect();
    let mut room = AnswerBudget { left: bytes, is_used: false, last: None };
    for lease in state.leases_of(&report.node) {
        let validity = validity_of(state, lease, &validity);
        let is_new = !known.contains(&lease.id) && lease.stop.is_none();
        // The agent was downgraded after the lease was granted.
        let is_unsupported = is_new && !features::are_reported(&lease.spec, report);
        let stops = lease.stop.is_some() || is_unsupported;
        let is_ready = is_new && !stops && !gang_driver::awaits_workers(lease, &node.id);
        // On this an agent never starts anything.
        let may_start = validity.kind != ValidityKind::AsBefore;
        let spec = if is_ready && may_start { room.take(&lease.spec) } else { None };
        orders.leases.push(LeaseOrder {
            lease: lease.id,
            home: lease.home.clone(),
            job: lease.job,
            epoch: lease.epoch,
            want: if stops { DesiredState::Stop } else { DesiredState::Run },
            validity,
            launch: spec.and_then(|spec| launch(state, lease, node, spec)),
            time_limit: (state.version >= ClusterVersion::ENDINGS).then_some(lease.spec.time_limit),
        });
    }
    if report.attempts.is_empty() && orders.leases.is_empty() && orders.permits.is_empty() {
        // Work whose wake-up was lost does not wait for long.
        orders.report_after = report_after.min(REPORT_AFTER_MAX);
    }
    Some(orders)
}

fn validity_of(
    state: &State,
    lease: &Lease,
    guest: impl Fn(&Lease) -> LeaseValidity,
) -> LeaseValidity {
    let plain = |kind| LeaseValidity { kind, remaining: Millis::ZERO };
    match (lease.spec.on_partition, reclaim::silence_of(state, lease)) {
        (OnPartition::Wait, _) => plain(ValidityKind::Open),
        (OnPartition::Restart, Some(remaining)) => {
            LeaseValidity { kind: ValidityKind::Until, remaining }
        }
        (OnPartition::Restart, None) if state.is_own(&lease.home) => plain(ValidityKind::NodeLease),
        (OnPartition::Restart, None) => guest(lease),
    }
}

/// The bytes of an answer that are left for specs.
struct AnswerBudget {
    left: usize,
    is_used: bool,
    /// Read once for all leases of an array.
    last: Option<(PackedSpec, Arc<JobSpec>)>,
}

impl AnswerBudget {
    /// The whole spec, if there is room for it.
    fn take(&mut self, of: &LeaseSpec) -> Option<Arc<JobSpec>> {
        let packed = of.packed();
        if packed.size() > self.left && self.is_used {
            self.left = 0;
            return None;
        }
        self.is_used = true;
        self.left = self.left.saturating_sub(packed.size());
        let same = self.last.take().filter(|(last, _)| last.is_same(packed));
        let (packed, spec) = same.unwrap_or_else(|| (packed.clone(), of.whole()));
        self.last = Some((packed, spec.clone()));
        Some(spec)
    }
}

fn launch(state: &State, lease: &Lease, node: &Node, spec: Arc<JobSpec>) -> Option<Launch> {
    let rank = lease.parts.iter().position(|part| part.node == node.id)?;
    let endpoint = endpoint_of(state, lease)?;
    Some(Launch {
        spec,
        array_index: lease.array_index,
        gpus: lease.parts.get(rank)?.gpus.clone(),
        node_rank: u32::try_from(rank).ok()?,
        master_address: endpoint.address,
        master_port: endpoint.first_port,
        host: state.own()?.clone(),
        submitter: own_submitter(state, lease),
        ports: endpoint.ports,
        hosts: lease.hosts.clone(),
        // The controller derives it from the site's key.
        gang_key: Blob::default(),
    })
}

/// The address of the lease's first node, and its ports. A lease from before the site's version had ports of its own may share
/// them.
pub(crate) fn endpoint_of(state: &State, lease: &Lease) -> Option<JobEndpoint> {
    let first = state.nodes.get(&lease.parts.first()?.node)?;
    Some(JobEndpoint {
        address: first.address.clone(),
        first_port: ports::first_port(lease),
        ports: if lease.first_port == 0 { 0 } else { PORTS_PER_JOB },
    })
}

fn own_submitter(state: &State, lease: &Lease) -> String {
    let is_own = state.own() == Some(&lease.home);
    let job = state.jobs.get(&lease.job).filter(|_| is_own);
    job.map(|job| job.submitter.clone()).unwrap_or_default()
}

/// Nothing of a class.
pub(crate) fn nothing_of(class: &GpuClass) -> ClassCapacity {
    ClassCapacity {
        class: class.clone(),
        total: GpuCount::ZERO,
        free: GpuCount::ZERO,
        granted: GpuCount::ZERO,
        node_gpus_max: GpuCount::ZERO,
        nodes: 0,
        gpu_cpu_milli: 0,
        gpu_memory_mib: 0,
        proven: GpuCount::ZERO,
        cpu_milli: 0,
        cpu_milli_free: 0,
        memory_mib: 0,
        memory_mib_free: 0,
        node_cpu_milli_max: 0,
        node_memory_mib_max: 0,
        attributes: Vec::new(),
        tells_attributes: true,
    }
}

/// A site's GPUs, class by class, without CPU and memory.
fn gpus_by_class(state: &State) -> BTreeMap<GpuClass, ClassCapacity> {
    let mut classes: BTreeMap<GpuClass, ClassCapacity> = BTreeMap::new();
    for node in state.nodes.values().filter(|node| node.is_usable()) {
        let mut on_node: BTreeMap<&GpuClass, GpuCount> = BTreeMap::new();
        for gpu in node.gpus.iter().filter(|gpu| gpu.is_fit()) {
            let name = &gpu.info.class;
            let one = GpuCount(1);
            let class = classes.entry(name.clone()).or_insert_with(|| nothing_of(name));
            let (cpu_milli, memory_mib) = told_share(state.version, node);
            class.gpu_cpu_milli = class.gpu_cpu_milli.max(cpu_milli);
            class.gpu_memory_mib = class.gpu_memory_mib.max(memory_mib);
            class.total = class.total.plus(one);
            if gpu.proven.is_some() && state.version >= peer_proofs::SINCE {
                class.proven = class.proven.plus(one);
            }
            if gpu.grant.is_some() {
                class.granted = class.granted.plus(one);
            } else if gpu.is_free() && node.alone.is_none() {
                class.free = class.free.plus(one);
            }
            let sum = on_node.entry(name).or_default();
            *sum = sum.plus(one);
        }
        for (class, gpus) in on_node {
            let Some(class) = classes.get_mut(class) else { continue };
            if gpus > class.node_gpus_max {
                class.node_gpus_max = gpus;
                class.nodes = 1;
            } else if gpus == class.node_gpus_max {
                class.nodes += 1;
            }
        }
    }
    classes
}

/// A site's capacity, class by class. Linear in the nodes; a leader keeps the sums.
#[must_use]
pub fn capacity(state: &State) -> Vec<ClassCapacity> {
    let mut classes = gpus_by_class(state);
    let mut attributes: BTreeMap<&GpuClass, BTreeSet<String>> = BTreeMap::new();
    for node in state.nodes.values().filter(|node| node.is_usable()) {
        let gpus = node.gpus.iter().filter(|gpu| gpu.is_fit());
        let on_node: BTreeSet<&GpuClass> = gpus.map(|gpu| &gpu.info.class).collect();
        let all = CpuMemory::of_node(&node.facts);
        let free = resources::left(state, node);
        for name in on_node {
            let Some(class) = classes.get_mut(name) else { continue };
            class.cpu_milli += all.cpu_milli;
            class.cpu_milli_free += free.cpu_milli;
            class.memory_mib += all.memory_mib;
            class.memory_mib_free += free.memory_mib;
            class.node_cpu_milli_max = class.node_cpu_milli_max.max(node.facts.cpu_milli);
            class.node_memory_mib_max = class.node_memory_mib_max.max(node.facts.memory_mib);
            let told = node.facts.attributes.iter().map(|(name, value)| attribute(name, value));
            attributes.entry(name).or_default().extend(told);
        }
    }
    for (name, told) in attributes {
        let Some(class) = classes.get_mut(name) else { continue };
        tell(class, told.into_iter());
    }
    classes.into_values().collect()
}

/// Tells the attributes, which come in order, if they are not too many.
pub(crate) fn tell(class: &mut ClassCapacity, attributes: impl ExactSizeIterator<Item = String>) {
    class.tells_attributes = attributes.len() <= ATTRIBUTES_TOLD_MAX;
    if class.tells_attributes {
        class.attributes = attributes.collect();
    }
}

/// Milli-CPU and MiB that a GPU of the node carries when it is granted.
pub(crate) fn told_share(version: ClusterVersion, node: &Node) -> (u32, u32) {
    if version < ClusterVersion::DEMANDS { (0, 0) } else { resources::share(node).numbers() }
}

fn grant_report(state: &State, grant: &Grant) -> GrantReport {
    let slots = grant.slots.iter().map(|slot| {
        let node = state.nodes.get(&slot.node).filter(|node| node.is_usable());
        let of_slot = |gpu: &&Gpu| slot.gpus.contains(&gpu.info.index) && gpu.is_fit();
        let which = peer_proofs::told(
            state.version,
            node.into_iter().flat_map(|it| &it.gpus).filter(of_slot),
        );
        let carried = node.map(|node| resources::carried(node, |gpu| of_slot(&gpu)));
        let (cpu_milli, memory_mib) = carried.unwrap_or_default().numbers();
        let gpus = node.map_or(0, |node| node.gpus.iter().filter(of_slot).count());
        let gpus = u32::try_from(gpus).unwrap_or(u32::MAX);
        let facts = state.nodes.get(&slot.node).filter(|_| state.version >= ClusterVersion::SITES);
        let facts = facts.map(|node| Box::new(told(&node.facts)));
        let is_told = state.version >= ClusterVersion::DEMANDS;
        let node_gpus = GpuCount(node.filter(|_| is_told).map_or(0, count_gpus));
        let node = slot.node.clone();
        let class = slot.class.clone();
        let gpus = GpuCount(gpus);
        Slot { node, class, gpus, facts, cpu_milli, memory_mib, node_gpus, which }
    });
    GrantReport { grant: grant.id, slots: slots.collect(), recalled: grant.recalled }
}

/// The facts of a node that its home may go by: of its CPU and memory, only those that come with
/// its slots.
fn told(facts: &NodeFacts) -> NodeFacts {
    NodeFacts { cpu_milli: 0, memory_mib: 0, ..facts.clone() }
}

/// The data sets that lie here.
fn held_data(state: &State) -> Vec<DataName> {
    state.data_sets.iter().filter(|(_, set)| set.held).map(|(name, _)| name.clone()).collect()
}

/// At the host: all that the home should know and that is agreed.
pub(crate) fn peer_report(
    state: &State,
    home: &SiteId,
    (question, answered): (HeartbeatSeq, HeartbeatSeq),
    capacity: Vec<ClassCapacity>,
) -> Option<PeerReport> {
    let site = state.site.as_ref()?;
    let peer = state.peers.get(home)?;
    let guests = state.guests_of(home).map(|guest| GuestReport {
        job: guest.key.job,
        epoch: guest.key.epoch,
        phase: guest.phase,
        outcome: guest.outcome.clone(),
        started_at: guest.started_at,
        ended_at: guest.ended_at,
        nodes: guest.nodes.clone(),
        endpoint: guest
            .lease
            .and_then(|lease| state.leases.get(&lease))
            .filter(|lease| lease.first_port > 0)
            .and_then(|lease| endpoint_of(state, lease)),
    });
    let grants = state.grants.values().filter(|grant| grant.home == *home);
    Some(PeerReport {
        host: site.site.clone(),
        revision: state.revision,
        question,
        obeyed: peer.obeyed,
        answered,
        guests: guests.collect(),
        grants: grants.map(|grant| grant_report(state, grant)).collect(),
        capacity,
        country: site.country,
        signals: None,
        data: held_data(state),
        outlook: Vec::new(),
        shows: state.version >= peer_proofs::SINCE,
        proofs: Vec::new(),
        reads_shared: true,
        heeds_limits: state.version >= ClusterVersion::ENDINGS,
        addresses: own_addresses(state),
        sized: None,
    })
}

/// Says what is asked for of loans that the host does not know, as far as an answer has room: the next
/// ones bring the rest. It begins behind the loan named, so that one that the host puts off does not
/// keep others from it, and says which was the last.
fn put_bodies(
    state: &State,
    report: &PeerReport,
    loans: &mut Loans,
    (after, mut left): (Option<JobId>, usize),
) -> Option<JobId> {
    let known: BTreeSet<(JobId, Epoch)> =
        report.guests.iter().map(|guest| (guest.job, guest.epoch)).collect();
    let is_new =
        |it: &LoanOrder| it.want == DesiredState::Run && !known.contains(&(it.job, it.epoch));
    let begin = loans.partition_point(|it| Some(it.job) <= after);
    let (before, behind) = loans.split_at_mut(begin);
    // The spec that was put last, and the one that its home made of it.
    let mut last: Option<(PackedSpec, PackedSpec)> = None;
    let mut told = after;
    for order in behind.iter_mut().chain(before).filter(|it| is_new(it)) {
        let Some(job) = state.jobs.get(&order.job) else { continue };
        let JobPhase::Loaned(loan) = &job.phase else { continue };
        let same = last.clone().filter(|(packed, _)| packed.is_same(&job.spec));
        let is_shared = same.is_some() && report.reads_shared;
        let (packed, spec) =
            same.unwrap_or_else(|| (job.spec.clone(), residency::narrowed(state, &job.spec)));
        let bytes = loan.slots.len() * SLOT_BYTES + if is_shared { 0 } else { spec.size() };
        if bytes > left && last.is_some() {
            break;
        }
        left = left.saturating_sub(bytes);
        order.body = Some(LoanBody {
            slots: loan.slots.clone(),
            spec: spec.clone(),
            array_index: job.array_index,
            submitter: job.submitter.clone(),
        });
        last = Some((packed, spec));
        told = Some(order.job);
    }
    told
}

/// At the home: the answer to a host's question. Specs for new loans begin behind the loan named, and
/// have so many bytes; the last of them comes back.
pub(crate) fn peer_orders(
    state: &State,
    report: &PeerReport,
    demand: Vec<Demand>,
    room: (Option<JobId>, usize),
) -> Option<(PeerOrders, Option<JobId>)> {
    let peer = state.peers.get(&report.host)?;
    let hold = peer.suspicion.is_some();
    let mut orders = PeerOrders {
        home: state.own()?.clone(),
        question: report.question,
        revision: state.revision,
        loan_term: state.terms().loan_term,
        loans: Loans::new(report.reads_shared),
        returned: Vec::new(),
        demand,
        hold,
        show: Vec::new(),
        addresses: own_addresses(state),
    };
    if hold {
        orders.demand.clear();
        return Some((orders, room.0));
    }
    for (job, loan) in state.loans_to(&report.host) {
        let want = if loan.stop.is_some() { DesiredState::Stop } else { DesiredState::Run };
        let time_limit = job.changed_limit();
        let (job, epoch) = (job.id, job.epoch);
        orders.loans.push(LoanOrder { job, epoch, want, body: None, time_limit });
    }
    let told = put_bodies(state, report, &mut orders.loans, room);
    let returned = state.held_at(&report.host).filter(|(_, held)| held.returned);
    orders.returned = returned.map(|(grant, _)| grant).collect();
    Some((orders, told))
}
