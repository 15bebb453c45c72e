//! The views of jobs, nodes, GPUs, sites, grants and loans that clients receive.

pub(super) mod job_query;
pub(super) mod listing;

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::apply::address::own_addresses;
use federation_state::apply::breaker::{limits, spared};
use federation_state::apply::burn_in::permitted;
use federation_state::rules::health::asks_for_proofs;
use federation_state::rules::{self, peer_proofs, resources};
use federation_state::state::index::DrawKey;
use federation_state::state::{
    Attempt, BorrowedGrant, BorrowedGrantKey, Gpu, GuestKey, Job, JobPhase, Lease, Node, Peer,
    State,
};
use specs::codec::Message;
use specs::gpu::{GpuState, HealthProof, SignedProof};
use specs::id::{DataName, GrantId, Incarnation, ReservationName, SiteId};
use specs::job::{FEATURE_PREFIX, FEATURE_VALUE, JobSpec};
use specs::released::reason::shown;
use specs::signals::DataSet;
use specs::site::PeeringStage;
use specs::unit::{GpuCount, Instant, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptPhase, Cause, Ending, JobEndpoint, Outcome};
use specs::wire::client::{
    AttemptView, DataView, GpuView, GrantView, HealthLimitsView, JobState, JobView, LoanView,
    NodeState, NodeView, ProofView, SiteView,
};
use specs::wire::listing::JobStatus;
use specs::wire::peer::{ClassCapacity, GuestPhase};

use super::endings::in_words;
use super::why::node_shortage::out_of_service;
use super::{elastic, next_step};
use crate::leader::Leader;
use crate::leader::class_capacity::{capacity, without_gpus};
use crate::leader::orders::endpoint_of;
use crate::leader::placement::sites::weights;

pub use job_query::{ArrayElements, JobQuery, JobScope, ids_from, resolve_jobs, resolve_jobs_for};
pub use listing::{
    GrantPlace, LoanPlace, Outlines, check_filter, count_states, if_submitted, matches,
};

/// Maximum number of node names in the views of a job's earlier attempts: sixteen attempts of the
/// largest gang would not fit into an answer.
const EARLIER_NODES_MAX: usize = 16_384;

/// The state of a job as users see it.
#[must_use]
pub fn job_state(state: &State, job: &Job) -> JobState {
    match &job.phase {
        JobPhase::Queued(_) => JobState::Queued,
        JobPhase::Ended(ended) => ended.state,
        JobPhase::Leased(leased) => match state.leases.get(&leased.lease) {
            Some(lease) if lease.stop.is_some() => JobState::Stopping,
            Some(lease) if lease.parts.iter().any(|it| it.phase == AttemptPhase::Starting) => {
                JobState::Starting
            }
            _ => JobState::Running,
        },
        JobPhase::Loaned(loan) if loan.stop.is_some() => JobState::Stopping,
        JobPhase::Loaned(loan) => match loan.phase {
            GuestPhase::Admitted => JobState::Starting,
            GuestPhase::Running | GuestPhase::Ended => JobState::Running,
        },
    }
}

/// True for a starting job whose nodes lack its image. At a peer, that is assumed until it runs.
fn is_pulling(state: &State, job: &Job) -> bool {
    if job_state(state, job) != JobState::Starting {
        return false;
    }
    match &job.phase {
        JobPhase::Leased(leased) => state.leases.get(&leased.lease).is_some_and(Lease::is_pulling),
        JobPhase::Loaned(_) => job.spec().container.is_some(),
        JobPhase::Queued(_) | JobPhase::Ended(_) => false,
    }
}

fn cause_number(outcome: &Outcome) -> u32 {
    outcome.cause().map_or(0, Cause::number)
}

/// How the attempt ended. A displacement is shown through the job that caused it.
fn outcome_text(job: &Job, attempt: &Attempt) -> String {
    let Some(outcome) = &attempt.outcome else { return String::new() };
    let mut text = in_words(outcome);
    let call_back = super::yielding::in_words(attempt).filter(|_| attempt.preempted.is_none());
    for addition in call_back.into_iter().chain(elastic::change_text(job, attempt)) {
        text.extend(["; ", &addition]);
    }
    text
}

fn attempt_view(job: &Job, attempt: &Attempt) -> AttemptView {
    AttemptView {
        epoch: attempt.epoch,
        host: attempt.host.clone(),
        nodes: attempt.nodes.clone(),
        started_at: attempt.started_at,
        ended_at: attempt.ended_at,
        outcome: outcome_text(job, attempt),
        preempted_by: attempt.preempted.as_ref().map(|it| it.by),
        preempted_at: attempt.preempted.as_ref().map(|it| it.at).unwrap_or_default(),
        cause_number: attempt.outcome.as_ref().map_or(0, cause_number),
        image: attempt.image.as_deref().cloned(),
        has_own_work_folder: attempt.has_own_work_folder,
    }
}

/// The attempts of a job. Earlier attempts omit their nodes if there are too many.
fn attempt_views(job: &Job) -> Vec<AttemptView> {
    let mut views: Vec<AttemptView> = job.attempts.iter().map(|it| attempt_view(job, it)).collect();
    let mut budget = EARLIER_NODES_MAX;
    for earlier in views.iter_mut().rev().skip(1) {
        match budget.checked_sub(earlier.nodes.len()) {
            Some(left) => budget = left,
            None => earlier.nodes.clear(),
        }
    }
    views
}

/// How the job ended, or else its last attempt.
pub(super) fn last_outcome(job: &Job) -> Option<&Outcome> {
    match &job.phase {
        JobPhase::Ended(ended) => Some(&ended.outcome),
        JobPhase::Queued(_) | JobPhase::Leased(_) | JobPhase::Loaned(_) => {
            job.attempts.iter().rev().find_map(|attempt| attempt.outcome.as_ref())
        }
    }
}

/// The time of the last checkpoint that an earlier attempt reported.
fn saved_before(job: &Job) -> Option<Timestamp> {
    let ended = job.attempts.iter().filter_map(|attempt| attempt.outcome.as_ref());
    ended.map(|outcome| outcome.saved_at).max().filter(|at| *at > Timestamp(0))
}

/// The state and the exit code of a job. Unlike [`job_view`], this does not decode its spec.
#[must_use]
pub fn job_status(state: &State, job: &Job) -> JobStatus {
    let exit = last_outcome(job).filter(|it| job.has_ended() && it.ending == Ending::Exited);
    JobStatus {
        id: job.id,
        state: job_state(state, job),
        exit_code: exit.map(|outcome| outcome.exit_code),
        signal: exit.map_or(0, |outcome| outcome.signal),
        cause_number: last_outcome(job).map_or(0, cause_number),
        cancel_requested: job.cancel,
    }
}

/// The view of a job, without the parts of its spec that only its tasks read.
#[must_use]
pub fn job_view(state: &State, job: &Job, leader: Option<(&Leader, Instant)>) -> JobView {
    job_view_of(state, job, job.spec(), leader)
}

/// Like [`job_view`], for a job whose spec is already decoded.
#[must_use]
pub fn job_view_of(
    state: &State,
    job: &Job,
    spec: Arc<JobSpec>,
    leader: Option<(&Leader, Instant)>,
) -> JobView {
    let last = job.attempts.last();
    let mut exit_code = None;
    let mut signal = 0;
    let mut finished_at = Timestamp(0);
    if let JobPhase::Ended(ended) = &job.phase {
        finished_at = ended.at;
        if ended.outcome.ending == Ending::Exited {
            exit_code = Some(ended.outcome.exit_code);
            signal = ended.outcome.signal;
        }
        let ended_at = last.map(|it| it.ended_at).filter(|at| *at != Timestamp(0));
        finished_at = ended_at.unwrap_or(finished_at);
    }
    let mut remote_age = Millis::ZERO;
    if let (JobPhase::Loaned(loan), Some((leader, now))) = (&job.phase, leader) {
        remote_age = leader.peer_silence(now, &loan.peer).unwrap_or_default();
    }
    let at = leader.map(|(leader, _)| leader.wall()).unwrap_or_default();
    JobView {
        id: job.id,
        array_index: job.array_index,
        home: state
            .own()
            .cloned()
            .or_else(|| last.map(|it| it.host.clone()))
            .unwrap_or_else(unnamed),
        host: last.map(|it| it.host.clone()),
        state: job_state(state, job),
        reason: super::reason::of_state(state, job, &spec, at),
        epoch: job.epoch,
        exit_code,
        signal,
        submitter: job.submitter.clone(),
        submitted_at: job.submitted_at,
        started_at: last.map(|it| it.started_at).unwrap_or_default(),
        finished_at,
        nodes: last.map(|it| it.nodes.clone()).unwrap_or_default(),
        attempts: attempt_views(job),
        cancel_requested: job.cancel,
        remote_age,
        archived: false,
        preemptions: job.preemptions,
        preempted: job.victims.iter().flat_map(|record| record.jobs.iter().copied()).collect(),
        due: spec.due(job.submitted_at),
        silence: leader.and_then(|(leader, now)| leader.task_silence(now, state, job)),
        further: 0,
        url: String::new(),
        gaps: super::files::gaps(state, job, leader),
        number: job.array_number().unwrap_or_default(),
        mentioned: Vec::new(),
        endpoint: endpoint(state, job),
        pull: is_pulling(state, job).then(|| {
            leader.and_then(|(leader, _)| leader.pull_progress(state, job)).unwrap_or_default()
        }),
        session_obstacle: leader
            .and_then(|(leader, _)| leader.session_obstacle(job))
            .map(|fault| fault.message.clone())
            .unwrap_or_default(),
        saved_at: leader
            .and_then(|(leader, _)| leader.saved_at(state, job))
            .or_else(|| saved_before(job)),
        cause_number: last_outcome(job).map_or(0, cause_number),
        next: next_step::next_in_words(job, at),
        spec: elastic::shown_spec(job, spec),
    }
}

fn endpoint(state: &State, job: &Job) -> Option<JobEndpoint> {
    match &job.phase {
        JobPhase::Leased(leased) => endpoint_of(state, state.leases.get(&leased.lease)?),
        JobPhase::Loaned(loan) => loan.endpoint.clone(),
        JobPhase::Queued(_) | JobPhase::Ended(_) => None,
    }
}

/// The name of a site that is not founded. It has no jobs, so the name is never displayed.
fn unnamed() -> SiteId {
    SiteId::new("unnamed").expect("the constant is a valid name")
}

pub(super) fn node_state(node: &Node) -> NodeState {
    if node.incarnation == Incarnation(0) {
        NodeState::Awaited
    } else if node.suspicion.is_some() {
        NodeState::Suspected
    } else if node.draining || node.why_unsound().is_some() {
        NodeState::Draining
    } else {
        NodeState::Ready
    }
}

fn count(gpus: usize) -> GpuCount {
    GpuCount(saturating_u32(gpus))
}

pub(super) fn saturating_u32(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// The view of a node, including the leader's in-memory data.
#[must_use]
pub fn node_view(state: &State, node: &Node, leader: Option<(&Leader, Instant)>) -> NodeView {
    let (cpu_milli_free, memory_mib_free) = resources::left(state, node).numbers();
    NodeView {
        node: node.id.clone(),
        hidden_jobs: 0,
        claims: leader.map_or_else(Vec::new, |(it, _)| super::claims::of_node(it, &node.id)),
        pending_files: leader.map_or(0, |(leader, _)| leader.pending_files(&node.id)),
        containers: leader.and_then(|(leader, _)| leader.container_support(&node.id)).cloned(),
        ports: leader.map_or_else(Vec::new, |(leader, _)| leader.node_ports(&node.id).to_vec()),
        findings: super::outage::findings(node, leader.map(|(leader, _)| leader)),
        failures: node.history.failures().cloned().collect(),
        is_offender: node.history.is_offender,
        state: node_state(node),
        incarnation: node.incarnation,
        class: node.gpus.first().map(|gpu| gpu.info.class.clone()),
        gpus: count(node.gpus.len()),
        gpus_leased: count(node.gpus.iter().filter(|gpu| gpu.is_leased()).count()),
        gpus_granted: count(node.gpus.iter().filter(|gpu| gpu.grant.is_some()).count()),
        source: node.source.map(|it| it.as_str().to_string()).unwrap_or_default(),
        address: node.address.clone(),
        version: leader
            .and_then(|(leader, _)| leader.node_version(&node.id))
            .unwrap_or(&node.version)
            .into(),
        jobs: super::engine::running_jobs(state, node),
        engine: super::engine::engine_view(state, node, leader.map(|(leader, _)| leader)),
        requested_by: state.request_of(node).map(|request| request.spec.engine.clone()),
        heard: leader.and_then(|(leader, now)| leader.node_silence(now, &node.id)),
        draining: node.draining,
        reservations: rules::reservation::of_node(state, &node.id)
            .map(|(name, _)| name.clone())
            .collect(),
        unsound: node.why_unsound().unwrap_or_default().into(),
        drained: node.describe_drain(),
        evicts_at: node.drained.as_ref().map_or(Timestamp(0), |note| note.evicts_at),
        trouble: String::new(),
        restarts: node.trouble.as_ref().is_some_and(|it| it.restarts),
        outage: super::outage::outage(state, node),
        reboot: super::outage::reboot_view(state, &node.id),
        rebooted_at: node.history.rebooted_at,
        domain: node.facts.domain.clone(),
        attributes: without_features(&node.facts.attributes),
        cpu_milli: node.facts.cpu_milli,
        cpu_milli_free,
        memory_mib: node.facts.memory_mib,
        memory_mib_free,
        isolation: super::isolation::of_node(state, node),
    }
}

fn without_features(attributes: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let own = attributes.iter().filter(|(name, value)| {
        !name.starts_with(FEATURE_PREFIX) || value.as_str() != FEATURE_VALUE
    });
    own.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Every node, as [`node_view`].
#[must_use]
pub fn node_views(state: &State, leader: Option<(&Leader, Instant)>) -> Vec<NodeView> {
    state.nodes.values().map(|node| node_view(state, node, leader)).collect()
}

/// Every GPU, as [`gpu_views_of`].
#[must_use]
pub fn gpu_views(state: &State, leader: Option<&Leader>) -> Vec<GpuView> {
    state.nodes.values().flat_map(|node| gpu_views_of(state, node, leader)).collect()
}

/// The views of a node's GPUs, including the proofs in the leader's memory.
#[must_use]
pub fn gpu_views_of(state: &State, node: &Node, leader: Option<&Leader>) -> Vec<GpuView> {
    let reserved = rules::reservation::of_node(state, &node.id);
    let reservations: Vec<_> = reserved.map(|(name, _)| name.clone()).collect();
    node.gpus.iter().map(|gpu| gpu_view(state, node, gpu, &reservations, leader)).collect()
}

fn gpu_view(
    state: &State,
    node: &Node,
    gpu: &Gpu,
    reservations: &[ReservationName],
    leader: Option<&Leader>,
) -> GpuView {
    let (gpu_state, why) = match &gpu.condition {
        Some(condition) => (condition.state, shown(&condition.why).into()),
        None => (GpuState::Healthy, out_of_service(node)),
    };
    let lease = gpu.lease.and_then(|id| state.leases.get(&id));
    let shares = gpu.shares.iter().filter_map(|share| state.leases.get(&share.lease));
    let sharing_jobs: Vec<_> = shares.map(|lease| lease.job).collect();
    let grant = gpu.grant.and_then(|id| state.grants.get(&id));
    let proof = leader.and_then(|it| it.proof(&node.id, gpu.info.index));
    // The leader receives a proof shortly before the log records the GPU as healthy.
    let is_agreed = gpu.condition.as_ref().is_none_or(|it| it.state == GpuState::Suspect);
    let proof = proof.filter(|_| is_agreed);
    let has_state = asks_for_proofs(state) && (gpu.condition.is_some() || proof.is_some());
    GpuView {
        node: node.id.clone(),
        index: gpu.info.index,
        class: gpu.info.class.clone(),
        uuid: gpu.info.uuid.clone(),
        memory_mib: gpu.info.memory_mib,
        state: has_state.then_some(gpu_state),
        why,
        fit: gpu.is_fit() && node.is_ready(),
        withheld: gpu.withheld.clone(),
        job: lease.map(|lease| lease.job).or(sharing_jobs.first().copied()),
        sharing_jobs,
        numbered_job: None,
        granted_to: grant.map(|grant| grant.home.clone()),
        proof: proof.and_then(proof_view),
        wanted: gpu.burn_in_request.as_ref().map(|request| request.tier),
        permitted: gpu.permit.as_ref().map(|permit| permit.tier),
        last: leader.and_then(|it| it.last_burn_in(&node.id, gpu.info.index)).cloned(),
        spared: gpu.condition.as_ref().is_some_and(|condition| condition.spared),
        reservations: reservations.to_vec(),
        behind: leader.map_or(&[][..], |it| it.behind(&node.id, gpu.info.index)).to_vec(),
        differs: leader.map_or(&[][..], |it| it.differs(&node.id, gpu.info.index)).to_vec(),
    }
}

fn proof_view(signed: &SignedProof) -> Option<ProofView> {
    let proof = HealthProof::decode(&signed.body.0).ok()?;
    Some(ProofView {
        tier: proof.tier,
        passed_at: proof.passed_at,
        valid_for: proof.valid_for,
        kernels: hex::encode(&proof.kernels.0),
        agent: proof.agent,
        baseline: proof.baseline,
    })
}

fn data_view(name: &DataName, set: Option<&DataSet>) -> DataView {
    DataView { name: name.clone(), set: set.cloned() }
}

/// This site's GPUs by class. It visits every GPU, and needs no leader.
#[must_use]
pub fn site_capacity(state: &State) -> Vec<ClassCapacity> {
    capacity(state)
}

/// This site and every peer. `own_capacity` is from [`site_capacity`].
#[must_use]
pub fn site_views(
    state: &State,
    own_capacity: Vec<ClassCapacity>,
    leader: Option<(&Leader, Instant)>,
) -> Vec<SiteView> {
    let mut views = Vec::new();
    if let Some(site) = &state.site {
        views.push(SiteView {
            site: site.site.clone(),
            country: Some(site.country),
            own: true,
            connected: true,
            suspected: false,
            heard: None,
            addresses: own_addresses(state),
            capacity: own_capacity,
            loans_out: saturating_u32(state.peer_loans.len()),
            guests_in: saturating_u32(
                state.peers.keys().flat_map(|it| state.guests_of(it)).count(),
            ),
            signals: leader.and_then(|(leader, _)| leader.own_signals(state)),
            data: state.data_sets.iter().map(|(name, set)| data_view(name, Some(set))).collect(),
            link: None,
            weights: Some(weights(state)),
            outlook: leader.map(|(leader, _)| leader.own_outlook(state)).unwrap_or_default(),
            trouble: String::new(),
            link_errors: Vec::new(),
            recovers_until: None,
            peering: None,
            cpu_nodes: without_gpus(state),
            engines: super::engine::capacity(state),
            key_fingerprint: String::new(),
            former_fingerprints: Vec::new(),
            disputes: Vec::new(),
            lending_pauses: leader
                .map(|(it, _)| rules::lend::pauses(state, it.wall()))
                .unwrap_or_default(),
            offers: Vec::new(),
            announced_country: None,
            is_country_assumed: site.is_country_assumed(),
            is_older: state.version < ClusterVersion::V35,
        });
    }
    views.extend(state.peers.values().map(|peer| peer_view(state, peer, leader)));
    views
}

fn peer_view(state: &State, peer: &Peer, leader: Option<(&Leader, Instant)>) -> SiteView {
    let heard = leader.and_then(|(leader, now)| leader.peer_silence(now, &peer.site));
    let capacity: Vec<ClassCapacity> =
        leader.map(|(leader, _)| leader.peer_capacity(&peer.site).to_vec()).unwrap_or_default();
    let reported = leader.and_then(|(leader, _)| leader.host_status(&peer.site));
    let is_open = peer.suspicion.is_none() && !state.peering(&peer.site).is_paused();
    SiteView {
        site: peer.site.clone(),
        country: Some(peer.country),
        announced_country: peer.announced_country,
        is_country_assumed: false,
        is_older: reported.is_some_and(|it| it.is_older),
        own: false,
        connected: heard.is_some() && peer.suspicion.is_none(),
        suspected: peer.suspicion.is_some(),
        heard,
        addresses: peer.addresses.clone(),
        capacity,
        loans_out: saturating_u32(state.loans_to(&peer.site).count()),
        guests_in: saturating_u32(state.guests_of(&peer.site).count()),
        signals: leader.and_then(|(leader, now)| leader.peer_signals(now, &peer.site)),
        data: reported.iter().flat_map(|it| &it.data).map(|name| data_view(name, None)).collect(),
        link: state.links.get(&peer.site).cloned(),
        weights: None,
        outlook: reported.map(|it| it.outlook.clone()).unwrap_or_default(),
        offers: reported
            .filter(|it| is_open && it.stage.is_none_or(|stage| stage < PeeringStage::Paused))
            .map(|it| it.offers.clone())
            .unwrap_or_default(),
        trouble: String::new(),
        link_errors: Vec::new(),
        recovers_until: None,
        peering: super::lending::peering_view(state, leader.map(|it| it.0), &peer.site),
        cpu_nodes: None,
        engines: Vec::new(),
        key_fingerprint: String::new(),
        former_fingerprints: Vec::new(),
        disputes: state
            .settlements
            .get(&peer.site)
            .map(|it| it.disputes.clone())
            .unwrap_or_default(),
        lending_pauses: reported
            .filter(|_| peer.suspicion.is_none())
            .map(|it| it.lending_pauses.clone())
            .unwrap_or_default(),
    }
}

fn held_view(
    state: &State,
    own: &SiteId,
    key: &BorrowedGrantKey,
    held: &BorrowedGrant,
    at: Timestamp,
) -> GrantView {
    let proven = held.proofs.iter().filter(|proof| proof.will_do(None, at)).count();
    let drawn = state.drawn.range(DrawKey::first(&key.host, key.grant)..);
    let drawn = drawn.take_while(|(it, _)| it.host == key.host && it.grant == key.grant);
    let word = match (held.returned, held.recalled) {
        (true, _) => "returned",
        (false, true) => "recalled",
        (false, false) => "held",
    };
    GrantView {
        grant: key.grant,
        host: key.host.clone(),
        home: own.clone(),
        class: held.slots.first().map(|slot| slot.class.clone()),
        gpus: held.slots.iter().fold(GpuCount::ZERO, |sum, slot| sum.plus(slot.gpus)),
        gpus_used: drawn.fold(GpuCount::ZERO, |sum, (_, gpus)| sum.plus(*gpus)),
        nodes: held.slots.iter().map(|slot| slot.node.clone()).collect(),
        state: word.into(),
        gpus_verified: peer_proofs::are_shown(state, &key.host).then(|| count(proven)),
    }
}

/// Grants made to peers and grants held at peers, with the number of GPUs verified at that time.
#[must_use]
pub fn grant_views(state: &State, at: Timestamp) -> Vec<GrantView> {
    let Some(own) = state.own() else { return Vec::new() };
    let mut used: BTreeMap<GrantId, GpuCount> = BTreeMap::new();
    for gpu in state.nodes.values().flat_map(|node| &node.gpus) {
        if let (Some(grant), Some(_)) = (gpu.grant, gpu.lease) {
            let sum = used.entry(grant).or_default();
            *sum = sum.plus(GpuCount(1));
        }
    }
    let made = state.grants.values().map(|grant| GrantView {
        grant: grant.id,
        host: own.clone(),
        home: grant.home.clone(),
        class: grant.slots.first().map(|slot| slot.class.clone()),
        gpus: grant.slots.iter().fold(GpuCount::ZERO, |sum, it| sum.plus(count(it.gpus.len()))),
        gpus_used: used.get(&grant.id).copied().unwrap_or_default(),
        nodes: grant.slots.iter().map(|slot| slot.node.clone()).collect(),
        state: if grant.recalled { "recalled".into() } else { "made".into() },
        gpus_verified: None,
    });
    let held = state.held.iter().map(|(key, held)| held_view(state, own, key, held, at));
    made.chain(held).collect()
}

/// The loans to peers and the guests from peers that follow `after`. The views are built lazily.
pub fn loan_views<'a>(
    state: &'a State,
    after: Option<&'a LoanPlace>,
) -> impl Iterator<Item = LoanView> + use<'a> {
    let home = state.own().cloned().unwrap_or_else(unnamed);
    let mut outlines = Outlines::default();
    let given = state.peers.keys().flat_map(|peer| state.loans_to(peer));
    let given = given.filter(move |(job, loan)| {
        let place =
            LoanPlace { is_taken: false, peer: loan.peer.clone(), job: job.id, epoch: job.epoch };
        after.is_none_or(|after| place > *after)
    });
    let given = given.map(move |(job, loan)| {
        let spec = outlines.of(job);
        LoanView {
            job: job.id,
            epoch: job.epoch,
            home: home.clone(),
            host: loan.peer.clone(),
            grants: loan.slots.iter().map(|slot| slot.grant).collect(),
            gpus: spec.gpus(),
            state: match job.attempt(job.epoch) {
                _ if loan.stop.is_some() => "stopping".into(),
                Some(attempt) if attempt.is_recalled => "recalled".into(),
                Some(_) | None => loan.phase.to_string(),
            },
            name: spec.name().into(),
            notice: loan.notice.and_then(|notice| notice.span),
            recall: None,
        }
    });
    let taken = state.guests.values().filter(move |guest| {
        let GuestKey { home, job, epoch } = guest.key.clone();
        after.is_none_or(|after| LoanPlace { is_taken: true, peer: home, job, epoch } > *after)
    });
    let taken = taken.filter_map(|guest| super::lending::guest_view(state, guest));
    given.chain(taken)
}

/// The health limits, and their current usage.
#[must_use]
pub fn limits_view(state: &State) -> HealthLimitsView {
    let (retests, admissions) = permitted(state);
    let spared = state.nodes.values().map(spared).sum();
    HealthLimitsView {
        revision: state.revision,
        limits: limits(state),
        retests,
        admissions,
        gpus: GpuCount(state.gpus),
        spared: saturating_u32(spared),
    }
}
