//! A peer in its role as a host: this site receives its reports and answers with orders.

use alloc::borrow::Cow;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::apply::address;
use federation_state::apply::peering::countries;
use federation_state::command::{ClearPeerSuspicion, Command, RecordPeer, RecordProofs};
use federation_state::rules::{data_sets, peer_proofs, sessions};
use federation_state::state::{JobPhase, Peer, State};
use specs::id::{JobId, SiteId};
use specs::job::ATTRIBUTE_BYTES_MAX;
use specs::signals::{PRICES_MAX, SiteCosts};
use specs::unit::{GpuCount, Instant, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::peer::{
    Demand, GrantReport, GuestPhase, GuestReport, LendOffer, OFFERED_SHAPES_MAX, PeerOrders,
    PeerReport, ProofKey, REPORTED_ATTRIBUTES_MAX, ShownProof, Slot,
};

use super::messages;
use super::proof_requests::ProofRequests;
use crate::leader::class_capacity;
use crate::leader::clock::LeaderClock;
use crate::leader::engines::offers;
use crate::leader::heartbeat::HeartbeatTracker;
use crate::leader::nodes::attempt_updates::is_caused_by_job;
use crate::leader::placement::sites::PeerStatus;
use crate::leader::placement::sites::cost::signals_of;
use crate::leader::placement::sites::forecast::CLASSES_MAX;

/// What this leader, as a home, knows of one host.
#[derive(Debug, Clone, Default)]
pub(crate) struct TrackedHost {
    heartbeat: HeartbeatTracker,
    /// The number of its replaced keys at its last report.
    former_keys: usize,
    /// According to its last report.
    status: PeerStatus,
    supports_limits: bool,
    pub lacks_signals: bool,
    proof_requests: ProofRequests,
    /// The last loan whose spec was sent. The next answer continues after it.
    last_spec_sent: Option<JobId>,
}

specs::collections!(TrackedHost: proof_requests);

impl TrackedHost {
    /// Records a report. Returns the commands to commit before it is answered.
    pub(super) fn handle_report(
        &mut self,
        clock: LeaderClock,
        state: &State,
        peer: &Peer,
        report: &PeerReport,
    ) -> Vec<Command> {
        if self.former_keys != peer.keys.former.len() {
            self.former_keys = peer.keys.former.len();
            self.heartbeat.reset();
        }
        let is_heard = self.heartbeat.record(clock.now, report.question, report.answered);
        self.status = status_of(clock.now, state, report);
        self.supports_limits = report.supports_limits;
        self.lacks_signals = !report.supports_signals;

        // The country precedes the ends of the guests that the host has stopped because of it.
        let mut commands = Vec::from_iter(countries::news(state, peer, report));
        let mut guests = guest_updates(state, report);
        guests.extend(forgotten_guests(state, report, clock.at));
        let grants = storable_grants(state, &report.grants);
        let shows = report.shows && state.version >= peer_proofs::SINCE;
        let has_changed = grants_differ(state, &report.host, &grants) || (shows && !peer.shows);
        if !guests.is_empty() || has_changed {
            commands.push(Command::RecordPeer(RecordPeer {
                peer: report.host.clone(),
                revision: report.revision,
                grants: grants.into_owned(),
                guests,
                at: clock.at,
                shows,
            }));
        }
        commands.extend(address::news(state, peer, report.revision, &report.addresses));
        // A report that acknowledges no answer may be from before a new join.
        if is_heard {
            commands.extend(super::departure::follow(state, report).map(Command::SetPeering));
        }
        if let Some(suspicion) = peer.suspicion.filter(|_| is_heard) {
            let peer = report.host.clone();
            commands.push(Command::ClearPeerSuspicion(ClearPeerSuspicion { peer, suspicion }));
        }
        commands
    }

    /// Returns the command that records the valid proofs, and the proofs that were refused.
    pub(super) fn handle_proofs(
        &mut self,
        clock: LeaderClock,
        report: &PeerReport,
        checked: Vec<(ShownProof, Result<(), String>)>,
    ) -> (Option<Command>, Vec<(ProofKey, String)>) {
        // An earlier leader sent the request, or it is too old to be remembered.
        let Some(requested_at) = self.heartbeat.first_arrival(report.answered) else {
            return (None, Vec::new());
        };
        let elapsed = clock.now.since(requested_at);
        let mut proofs = Vec::new();
        let mut refused = Vec::new();
        for (shown, signature) in checked {
            let verdict = signature
                .and_then(|()| peer_proofs::judge(&report.host, &shown, clock.at, elapsed));
            match verdict {
                Ok(proof) => proofs.push(proof),
                Err(why) => {
                    self.proof_requests.refuse(clock.now, &shown.key);
                    refused.push((shown.key, why));
                }
            }
        }
        let record = RecordProofs { peer: report.host.clone(), proofs };
        let command = (!record.proofs.is_empty()).then_some(Command::RecordProofs(record));
        (command, refused)
    }

    /// The answer to a report. The specs of new loans are limited to `bytes_max`.
    pub(super) fn orders(
        &mut self,
        now: Instant,
        state: &State,
        report: &PeerReport,
        demand: Vec<Demand>,
        bytes_max: usize,
    ) -> Option<PeerOrders> {
        let mut orders = messages::orders(state, report, demand)?;
        if orders.hold {
            return Some(orders);
        }
        self.last_spec_sent =
            messages::add_specs(state, report, &mut orders.loans, self.last_spec_sent, bytes_max);
        orders.show = self.proof_requests.poll(now, state, &report.host);
        Some(orders)
    }

    pub(super) fn silent_since(&self, reign: Instant) -> Instant {
        self.heartbeat.silent_since(reign)
    }

    pub(crate) fn heard(&self) -> Option<Instant> {
        self.heartbeat.heard()
    }

    pub(crate) fn status(&self) -> &PeerStatus {
        &self.status
    }

    /// The host's latest cost figures, with their current ages.
    pub(crate) fn costs(&self, now: Instant) -> Option<SiteCosts> {
        let mut costs = self.status.signals.clone()?;
        let elapsed = now.since(self.status.at);
        signals_of(&mut costs).for_each(|signal| signal.age = signal.age.plus(elapsed));
        Some(costs)
    }

    /// False if the host is known to ignore a time limit that is changed while a guest runs.
    pub(crate) fn may_heed_limits(&self) -> bool {
        self.heard().is_none() || self.supports_limits
    }

    pub(crate) fn proof_requests(&self) -> &ProofRequests {
        &self.proof_requests
    }
}

/// The part of a report that placement reads. Entries beyond a site's limits are dropped.
fn status_of(now: Instant, state: &State, report: &PeerReport) -> PeerStatus {
    let mut signals = report.signals.clone();
    if let Some(signals) = &mut signals {
        signals.prices.truncate(PRICES_MAX);
    }
    let mut capacity = report.capacity.clone();
    let uses_engines = state.version >= ClusterVersion::ENGINES;
    let offered = report.engine_capacity.len().min(if uses_engines { CLASSES_MAX } else { 0 });
    offers::add_to(&mut capacity, &report.engine_capacity[..offered]);
    let requests = report.requests.iter().filter(|_| uses_engines);
    for class in
        capacity.iter_mut().filter(|class| class.attributes.len() > REPORTED_ATTRIBUTES_MAX)
    {
        class.attributes = Vec::new();
        class.reports_attributes = false;
    }
    for class in &mut capacity {
        let reported = core::mem::take(&mut class.platforms);
        let bounded =
            reported.into_iter().filter(|it| it.architecture.len() <= ATTRIBUTE_BYTES_MAX);
        class_capacity::set_platforms(class, bounded.collect());
    }
    let conditions = report.guests.iter().filter_map(|guest| {
        Some(((guest.job, guest.epoch), guest.condition.as_ref()?.truncated()))
    });
    PeerStatus {
        capacity,
        signals,
        data: data_sets::stored_at(state, report),
        lending_pauses: report.lending_pauses.iter().take(report.capacity.len()).cloned().collect(),
        outlook: report.outlook.iter().take(CLASSES_MAX).cloned().collect(),
        runs_images: report.runs_images,
        is_older: !report.follows_countries,
        records_aliases: report.usage.as_ref().is_some_and(|usage| usage.closing.is_some()),
        session_obstacle: sessions::obstacle_at(&report.host, report.allows_sessions),
        has_store: report.files.iter().flat_map(|it| &it.stores).any(|it| !it.is_read_only),
        stage: report.stage,
        failing: report.failing.iter().copied().collect(),
        pulls: report.guests.iter().filter_map(|guest| Some((guest.job, guest.pull?))).collect(),
        conditions: conditions.collect(),
        checkpoints: report.guests.iter().filter_map(|it| Some((it.job, it.saved_at?))).collect(),
        has_engines: uses_engines && (offered > 0 || !report.requests.is_empty()),
        obstacles: report.obstacles.iter().map(|it| (it.job, it.clone())).collect(),
        offers: offers_of(report),
        unlent_classes: report.unlent_classes.clone(),
        requests: requests.map(|request| (request.job, request.clone())).collect(),
        at: now,
    }
}

fn offers_of(report: &PeerReport) -> Vec<LendOffer> {
    let mut offers: Vec<LendOffer> = report.offers.iter().take(CLASSES_MAX).cloned().collect();
    for detail in offers.iter_mut().filter_map(|offer| offer.detail.as_mut()) {
        detail.nodes.truncate(OFFERED_SHAPES_MAX);
    }
    offers
}

/// The changes of guests in a report that the log does not have yet.
fn guest_updates(state: &State, report: &PeerReport) -> Vec<GuestReport> {
    let unrecorded = report.guests.iter().filter(|it| is_unrecorded(state, &report.host, it));
    let mut updates: Vec<GuestReport> = unrecorded.cloned().collect();
    for guest in &mut updates {
        guest.pull = None;
        guest.condition = None;
        guest.saved_at = None;
        guest.has_gpu_fault &= state.version >= ClusterVersion::REPAIRS;
        guest.is_recalled &= state.version >= ClusterVersion::RECALLS;
        guest.has_fixed_work_folder &= state.version >= ClusterVersion::STORES;
        guest.image.take_if(|it| state.version < ClusterVersion::IMAGES || !it.is_well_formed());
        if let Some(outcome) = &mut guest.outcome {
            outcome.cut_to(state.version);
            if guest.has_gpu_fault {
                outcome.cause_number = Cause::Gpu.number();
            }
        }
    }
    updates
}

/// The ends of running loans that the host has deleted on the orders of a replaced key. It would
/// otherwise start the same attempts again. A restored host lacks the grants too, and decides itself.
fn forgotten_guests(state: &State, report: &PeerReport, at: Timestamp) -> Vec<GuestReport> {
    if state.authority.former.is_empty() {
        return Vec::new();
    }
    let known: BTreeSet<_> = report.guests.iter().map(|guest| (guest.job, guest.epoch)).collect();
    let forgotten = state.loans_to(&report.host).filter(|(job, loan)| {
        loan.phase == GuestPhase::Running
            && !known.contains(&(job.id, job.epoch))
            && loan.slots.iter().all(|slot| report.grants.iter().any(|it| it.grant == slot.grant))
    });
    let why = "its host has obeyed a controller with a replaced key";
    let ends = forgotten.map(|(job, _)| GuestReport {
        job: job.id,
        epoch: job.epoch,
        phase: GuestPhase::Ended,
        outcome: Some(Outcome::of(Ending::Lost, why)),
        started_at: Timestamp::ZERO,
        ended_at: at,
        nodes: Vec::new(),
        endpoint: None,
        image: None,
        pull: None,
        is_recalled: false,
        has_fixed_work_folder: false,
        has_gpu_fault: false,
        condition: None,
        saved_at: None,
    });
    ends.collect()
}

fn is_unrecorded(state: &State, host: &SiteId, guest: &GuestReport) -> bool {
    let Some(job) = state.jobs.get(&guest.job).filter(|job| !job.has_ended()) else {
        return false;
    };
    match &job.phase {
        JobPhase::Loaned(loan) if job.epoch == guest.epoch => {
            let is_new_recall = guest.is_recalled
                && state.version >= ClusterVersion::RECALLS
                && job.attempt(guest.epoch).is_some_and(|attempt| !attempt.is_recalled);
            loan.peer == *host && (loan.phase != guest.phase || is_new_recall)
        }
        JobPhase::Queued(_) | JobPhase::Leased(_) | JobPhase::Loaned(_) => {
            let exited = guest.outcome.as_ref().is_some_and(|it| is_caused_by_job(state, it));
            job.kept.is_none() && exited && job.epoch >= guest.epoch
        }
        JobPhase::Ended(_) => false,
    }
}

/// The grants without the slot fields that the site's version cannot store, and without malformed
/// lists of GPUs.
fn storable_grants<'a>(state: &State, reports: &'a [GrantReport]) -> Cow<'a, [GrantReport]> {
    let mut slots = reports.iter().flat_map(|grant| &grant.slots);
    if state.version >= ClusterVersion::V35 && slots.all(is_well_formed) {
        return Cow::Borrowed(reports);
    }
    let mut grants = reports.to_vec();
    for slot in grants.iter_mut().flat_map(|grant| &mut grant.slots) {
        if state.version < ClusterVersion::TENANT_SEPARATION {
            slot.separates_networks = false;
            slot.is_network_taken = false;
        }
        slot.stay_max.take_if(|_| state.version < ClusterVersion::V35);
        slot.notice.take_if(|_| state.version < ClusterVersion::RECALLS);
        if state.version < peer_proofs::SINCE || !is_well_formed(slot) {
            slot.which.clear();
        }
        if state.version >= ClusterVersion::DEMANDS {
            continue;
        }
        slot.cpu_milli = 0;
        slot.memory_mib = 0;
        slot.node_gpus = GpuCount::ZERO;
        if state.version < ClusterVersion::SITES {
            slot.facts = None;
        }
    }
    Cow::Owned(grants)
}

fn is_well_formed(slot: &Slot) -> bool {
    slot.which.is_empty() || peer_proofs::lists_its_gpus(slot)
}

fn grants_differ(state: &State, host: &SiteId, reports: &[GrantReport]) -> bool {
    let recorded = state.held_at(host).map(|(grant, held)| (grant, &held.slots, held.recalled));
    let reported = reports.iter().map(|report| (report.grant, &report.slots, report.recalled));
    !recorded.eq(reported)
}
