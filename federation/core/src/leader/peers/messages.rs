//! Builds the messages between sites from the replicated state: a host's report and a home's
//! orders. The caller adds what only the leader knows.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use federation_state::apply::address::own_addresses;
use federation_state::rules::files::carried_outputs::snapshot_order;
use federation_state::rules::isolation::has_fixed_work_folder;
use federation_state::rules::{
    cpu_jobs, credentials, data_sets, engines, guest_stays, host_network, lend, network,
    peer_proofs, recall, repair, residency, resources, sessions,
};
use federation_state::state::index::count_gpus;
use federation_state::state::metering::LoanKey;
use federation_state::state::{Gpu, Grant, GrantSlot, JobPhase, State, StopReason};
use specs::id::{Epoch, HeartbeatSeq, JobId, Revision, SiteId};
use specs::job::packed::PackedSpec;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::usage::{LoanBilling, WITHHELD};
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, DesiredState, NodeFacts, Outcome};
use specs::wire::peer::{
    ClassCapacity, Demand, GrantReport, GuestReport, LoanBody, LoanOrder, Loans, PeerOrders,
    PeerReport, Slot,
};

use crate::leader::metering::exchange::receipt_for;
use crate::leader::orders::endpoint_of;

/// The approximate size of one slot of a loan in an answer.
const SLOT_BYTES: usize = 128;
/// The same for one folder that it starts with.
const FOLDER_BYTES: usize = 256;

/// As a host: the report to a home.
pub(super) fn report(
    state: &State,
    home: &SiteId,
    question: HeartbeatSeq,
    answered: HeartbeatSeq,
    mut capacity: Vec<ClassCapacity>,
    at: Timestamp,
) -> Option<PeerReport> {
    for class in &mut capacity {
        class.notice = lend::terms(state, home, &class.class).notice;
    }
    let site = state.site.as_ref()?;
    let peer = state.peers.get(home)?;
    let guests = state.guests_of(home).map(|guest| GuestReport {
        job: guest.key.job,
        epoch: guest.key.epoch,
        phase: guest.phase,
        outcome: guest
            .outcome
            .clone()
            .map(|it| if is_gpu_fault(&it) { it.by(Cause::Node) } else { it }),
        has_gpu_fault: guest.outcome.as_ref().is_some_and(is_gpu_fault),
        condition: None,
        saved_at: None,
        started_at: guest.started_at,
        ended_at: guest.ended_at,
        nodes: guest.nodes.clone(),
        endpoint: guest
            .lease
            .and_then(|lease| state.leases.get(&lease))
            .filter(|lease| lease.first_port > 0)
            .and_then(|lease| endpoint_of(state, lease)),
        image: guest.image.as_deref().cloned(),
        pull: None,
        is_recalled: guest.is_recalled,
        has_fixed_work_folder: has_fixed_work_folder(state, &guest.nodes, guest.image.is_some()),
    });
    let grants = state.grants.values().filter(|grant| grant.home == *home);
    let failing = state
        .guest_leases_of(home)
        .filter(|lease| repair::is_failing(state, lease) || recall::is_shrinking(state, lease));
    Some(PeerReport {
        host: site.site.clone(),
        revision: state.revision,
        question,
        obeyed: peer.obeyed,
        former: peer.keys.revisions,
        answered,
        guests: guests.collect(),
        grants: grants.map(|grant| grant_report(state, grant, at)).collect(),
        capacity,
        country: site.country,
        follows_countries: state.version >= ClusterVersion::V35,
        signals: None,
        data: data_sets::public_names(state),
        private_data: data_sets::private_digests(state),
        lending_pauses: Vec::new(),
        failing: failing.map(|lease| lease.job).collect(),
        outlook: Vec::new(),
        shows: state.version >= peer_proofs::SINCE,
        proofs: Vec::new(),
        reads_shared: true,
        supports_limits: state.version >= ClusterVersion::ENDINGS,
        addresses: own_addresses(state),
        sized: None,
        runs_images: state.version >= ClusterVersion::IMAGES,
        stage: None,
        files: None,
        engine_capacity: Vec::new(),
        obstacles: Vec::new(),
        unlent_classes: Vec::new(),
        offers: Vec::new(),
        requests: Vec::new(),
        supports_signals: state.version >= ClusterVersion::SLURM_COMMANDS,
        allows_sessions: sessions::allows_guests(state),
        usage: None,
    })
}

fn is_gpu_fault(outcome: &Outcome) -> bool {
    outcome.cause() == Some(Cause::Gpu)
}

fn grant_report(state: &State, grant: &Grant, at: Timestamp) -> GrantReport {
    let slots = grant.slots.iter().map(|slot| slot_report(state, &grant.home, slot, at));
    GrantReport { grant: grant.id, slots: slots.collect(), recalled: grant.recalled }
}

fn slot_report(state: &State, home: &SiteId, slot: &GrantSlot, at: Timestamp) -> Slot {
    let node = state.nodes.get(&slot.node);
    let usable =
        node.filter(|node| node.takes_guests() && !recall::is_closed(state, home, &node.id));
    let stay_max = guest_stays::guest_stay_max(state, home, &slot.class, &slot.node, at);
    let usable = usable.filter(|node| engines::is_open_to(state, node, home));
    let usable = usable.filter(|_| stay_max != Some(Millis::ZERO));
    let gpus = usable.into_iter().flat_map(|node| &node.gpus).filter(|gpu| is_offered(slot, gpu));
    let carried = usable.map(|node| resources::carried(node, |gpu| is_offered(slot, gpu)));
    let (cpu_milli, memory_mib) = carried.unwrap_or_default().numbers();
    // The home may use only the CPU and memory that its slots carry, not those of the whole node.
    let facts = node
        .filter(|_| state.version >= ClusterVersion::SITES)
        .map(|node| Box::new(NodeFacts { cpu_milli: 0, memory_mib: 0, ..(*node.facts).clone() }));
    // Without this number, the home places no exclusive job on the node.
    let node_gpus = usable
        .filter(|node| state.version >= ClusterVersion::DEMANDS && !cpu_jobs::run_on(state, node))
        .map(count_gpus);
    Slot {
        node: slot.node.clone(),
        class: slot.class.clone(),
        gpus: GpuCount(u32::try_from(gpus.clone().count()).unwrap_or(u32::MAX)),
        facts,
        cpu_milli,
        memory_mib,
        node_gpus: GpuCount(node_gpus.unwrap_or(0)),
        which: peer_proofs::for_report(state.version, gpus),
        notice: lend::terms(state, home, &slot.class).notice,
        separates_networks: node.is_some_and(|node| network::separates(state, node)),
        is_network_taken: node.is_some_and(|node| host_network::is_closed_to(state, node, home)),
        stay_max: stay_max.filter(|_| usable.is_some()),
    }
}

fn is_offered(slot: &GrantSlot, gpu: &Gpu) -> bool {
    slot.gpus.contains(&gpu.info.index) && gpu.is_fit()
}

/// As a home: the answer to a host's report, without the specs of new loans. A suspected host
/// receives only an acknowledgement.
pub(super) fn orders(
    state: &State,
    report: &PeerReport,
    demand: Vec<Demand>,
) -> Option<PeerOrders> {
    let peer = state.peers.get(&report.host)?;
    let mut orders = PeerOrders {
        home: state.own()?.clone(),
        question: report.question,
        revision: state.revision,
        loan_term: state.terms().loan_term,
        loans: Loans::new(report.reads_shared),
        returned: Vec::new(),
        demand,
        hold: peer.suspicion.is_some(),
        prefetch: Vec::new(),
        show: Vec::new(),
        snapshots: Vec::new(),
        receipt: receipt_for(state, report),
        addresses: own_addresses(state),
    };
    if orders.hold {
        orders.demand.clear();
        return Some(orders);
    }
    for (job, loan) in state.loans_to(&report.host) {
        orders.snapshots.extend(snapshot_order(state, job.id));
        orders.loans.push(LoanOrder {
            job: job.id,
            epoch: job.epoch,
            want: if loan.stop.is_some() { DesiredState::Stop } else { DesiredState::Run },
            body: None,
            time_limit: job.changed_limit(),
            signals: loan.signals.clone(),
            is_restart: loan.stop == Some(StopReason::Restart) && !job.cancel,
        });
    }
    let returned = state.held_at(&report.host).filter(|(_, held)| held.returned);
    orders.returned = returned.map(|(grant, _)| grant).collect();
    Some(orders)
}

/// Adds the specs of the loans that the host does not know, up to `bytes_max`. Later answers carry
/// the rest. Starts after the loan `after` and wraps around, so that a loan which the host defers
/// does not starve the others. Returns the last loan that was added, or else `after`.
pub(super) fn add_specs(
    state: &State,
    report: &PeerReport,
    loans: &mut Loans,
    after: Option<JobId>,
    bytes_max: usize,
) -> Option<JobId> {
    let known: BTreeSet<(JobId, Epoch)> =
        report.guests.iter().map(|guest| (guest.job, guest.epoch)).collect();
    let start = loans.partition_point(|order| Some(order.job) <= after);
    let (head, tail) = loans.split_at_mut(start);
    let mut bytes_left = bytes_max;
    // The spec that was added last: as it is stored, and as it is sent.
    let mut last_spec: Option<(PackedSpec, PackedSpec)> = None;
    let mut last_job = after;
    for order in tail.iter_mut().chain(head) {
        if order.want != DesiredState::Run || known.contains(&(order.job, order.epoch)) {
            continue;
        }
        let Some(job) = state.jobs.get(&order.job) else { continue };
        let JobPhase::Loaned(loan) = &job.phase else { continue };
        let same = last_spec.clone().filter(|(stored, _)| stored.is_same(&job.spec));
        let is_shared = same.is_some() && report.reads_shared;
        let (stored, spec) =
            same.unwrap_or_else(|| (job.spec.clone(), spec_for_host(state, &job.spec)));
        let sent = credentials::for_loan(state, job, &report.host);
        let bytes = loan.slots.len() * SLOT_BYTES
            + loan.files.as_ref().map_or(0, |files| files.folders().count() * FOLDER_BYTES)
            + credentials::size_of_secrets(&sent.secrets)
            + sent.login.as_ref().map_or(0, |it| it.username.len() + it.sealed.0.len())
            + if is_shared { 0 } else { spec.size() };
        if bytes > bytes_left && last_spec.is_some() {
            break;
        }
        bytes_left = bytes_left.saturating_sub(bytes);
        let identity = state.identities.get(&job.account());
        let key = LoanKey { host: report.host.clone(), job: job.id, epoch: job.epoch };
        let unbilled = state.unbilled.get(&key).filter(|it| it.is_signed);
        let alias = state.unbilled.get(&key).and_then(|it| it.tags.alias);
        // A host isolates a job without an account by its submitter.
        let needs_submitter = alias.is_none() || spec.account().is_none();
        order.body = Some(LoanBody {
            slots: loan.slots.clone(),
            spec: spec.clone(),
            array_index: job.array_index,
            submitter: if needs_submitter { job.submitter.clone() } else { WITHHELD.into() },
            alias,
            account_generation: identity.map_or(Revision(0), |identity| identity.generation),
            credential: sent.login,
            secrets: sent.secrets,
            notice: loan.notice,
            files: loan.files.clone(),
            billing: unbilled.map(|it| LoanBilling {
                price: it.attempt.price,
                counts_allocation: it.counts_allocation,
            }),
        });
        last_spec = Some((stored, spec));
        last_job = Some(order.job);
    }
    last_job
}

/// A host sees imports and exports as ordinary inputs and outputs, and learns no URL.
fn spec_for_host(state: &State, stored: &PackedSpec) -> PackedSpec {
    let mut narrowed = residency::narrowed(state, stored);
    if state.isolation().withholds_names {
        let mut whole = narrowed.whole();
        alloc::sync::Arc::make_mut(&mut whole).labels.clear();
        narrowed = PackedSpec::from(&*whole);
    }
    if state.isolation().withholds_credentials && narrowed.has_shell_credentials() {
        let mut whole = narrowed.whole();
        let spec = alloc::sync::Arc::make_mut(&mut whole);
        for name in core::mem::take(&mut spec.shell_credentials) {
            spec.env.remove(&name);
        }
        narrowed = PackedSpec::from(&*whole);
    }
    if narrowed.files().is_none_or(|files| !files.uses_buckets()) {
        return narrowed;
    }
    let mut whole = narrowed.whole();
    if let Some(files) = &mut alloc::sync::Arc::make_mut(&mut whole).files {
        files.imports.clear();
        files.exports.clear();
    }
    PackedSpec::from(&*whole)
}
