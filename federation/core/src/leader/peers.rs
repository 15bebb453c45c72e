//! Messages between the leaders of two sites: a host asks what a home wants, and is answered.

pub(crate) mod proof_exchange;
mod sized_classes;
pub(crate) mod withdraw_loans;

use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{Epoch, GrantId, HeartbeatSeq, JobId, SiteId};
use specs::job::{JobSpec, TIME_LIMIT_MAX};
use specs::packed::PackedSpec;
use specs::unit::{GpuCount, Instant, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::DesiredState;
use specs::wire::peer::{
    GrantReport, GuestPhase, GuestReport, LoanOrder, Loans, PROOFS_SHOWN_MAX, PeerOrders,
    PeerReport, Slot,
};

use super::{
    Leader, LoanConfirmation, PEER_ASKED_MAX, PendingRequest, is_own, orders, unplaced_jobs,
};
use crate::apply::address;
use crate::apply::peering::host::{Admission, Specs, in_use, judge};
use crate::command::{
    ApplyPeerOrders, AttemptKey, AttemptLimit, ClearPeerSuspicion, Command, RecordPeer,
};
use crate::rules::peer_proofs;
use crate::state::{Grant, GuestKey, JobPhase, State};

impl Leader {
    /// As a home: a host asks. Returns the commands that must be agreed before it is answered.
    ///
    /// # Errors
    /// The asker is not a peer, or its report is older than one taken in.
    pub fn handle_peer_report(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        report: &PeerReport,
    ) -> Result<Vec<Command>, Fault> {
        self.at = at;
        let Some(peer) = state.peers.get(&report.host) else {
            let message = alloc::format!("site {} is not joined", report.host);
            return Err(Fault::new(FaultCode::Forbidden, message));
        };
        if report.revision < peer.seen {
            return Err(Fault::new(FaultCode::Conflict, "a later report was taken in"));
        }
        let report = &*sized_classes::unfold(state.version, report);
        let memory = self.peers.entry(report.host.clone()).or_default();
        let before = memory.watch.heard();
        memory.watch.hear(now, report.question, report.answered);
        memory.told = unplaced_jobs::told(now, report);
        memory.heeds_limits = report.heeds_limits;
        let mut commands = Vec::new();
        let guests = news_of_guests(state, report);
        let grants = grants_kept(state, &report.grants);
        let shows = report.shows && state.version >= peer_proofs::SINCE;
        let is_news = grants_differ(state, &report.host, &grants) || (shows && !peer.shows);
        if !guests.is_empty() || is_news {
            commands.push(Command::RecordPeer(RecordPeer {
                peer: report.host.clone(),
                revision: report.revision,
                grants: grants.into_owned(),
                guests,
                at,
                shows,
            }));
        }
        commands.extend(address::news(state, peer, report.revision, &report.addresses));
        if let Some(suspicion) = peer.suspicion.filter(|_| memory.watch.heard() > before) {
            let peer = report.host.clone();
            commands.push(Command::ClearPeerSuspicion(ClearPeerSuspicion { peer, suspicion }));
        }
        Ok(commands)
    }

    /// As a home: the answer to a host's question, from a state read after it came.
    #[must_use]
    pub fn peer_orders(&mut self, state: &State, report: &PeerReport) -> Option<PeerOrders> {
        // No older than the report that is answered.
        let now = self.peers.get(&report.host).map_or(self.since, |memory| memory.told.at);
        let demand = self.demand_for(now, state, &report.host);
        let memory = self.peers.entry(report.host.clone()).or_default();
        let room = (memory.told_until, self.answer_room);
        let (mut orders, told) = orders::peer_orders(state, report, demand, room)?;
        memory.told_until = told;
        if !orders.hold {
            self.unheard.name(state, &report.host);
            orders.show = self.proofs_to_ask(now, state, &report.host);
        }
        Some(orders)
    }

    /// As a host: the next question to a home.
    #[must_use]
    pub fn ask_peer(&mut self, now: Instant, state: &State, home: &SiteId) -> Option<PeerReport> {
        // A home that is told nothing gives nothing up before its loans have run out.
        if state.recovering.is_some() {
            return None;
        }
        let memory = self.peers.entry(home.clone()).or_default();
        let question = self.next_question;
        self.summary.follow(state);
        let capacity = self.summary.classes(state.version);
        let mut report = orders::peer_report(state, home, (question, memory.answered), capacity)?;
        report.signals = self.own_signals(state);
        self.capacity.follow(state);
        // Reserved nodes are no room for others.
        let free = self.capacity.plan_view(state).free_by_class();
        report.outlook = self.outlook(state, free);
        report.proofs = self.proofs_to_show(state, home);
        sized_classes::fold(state.version, &mut report);
        let memory = self.peers.entry(home.clone()).or_default();
        self.next_question = HeartbeatSeq(question.0 + 1);
        let ended = report.guests.iter().filter(|guest| guest.phase == GuestPhase::Ended);
        let ended = ended.map(|guest| (guest.job, guest.epoch)).collect();
        memory.asked.insert(question, PendingRequest { at: now, revision: report.revision, ended });
        while memory.asked.len() > PEER_ASKED_MAX {
            memory.asked.pop_first();
        }
        Some(report)
    }

    /// As a host: a home answered. Returns the commands for the log.
    #[must_use]
    pub fn handle_peer_orders(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        orders: &PeerOrders,
    ) -> Vec<Command> {
        let Some(peer) = state.peers.get(&orders.home) else { return Vec::new() };
        let Some(memory) = self.peers.get_mut(&orders.home) else { return Vec::new() };
        let Some(asked) = memory.asked.remove(&orders.question) else { return Vec::new() };
        memory.answered = memory.answered.max(orders.question);
        memory.answered_at = Some(now);
        self.at = at;
        let news = address::news(state, peer, orders.revision, &orders.addresses);
        let mut commands = Vec::from_iter(news);
        if orders.hold || orders.revision < peer.obeyed {
            return commands;
        }
        if memory.demand != orders.demand {
            memory.demand.clone_from(&orders.demand);
            self.planned = None;
        }
        memory.shown.wanted.clone_from(&orders.show);
        memory.shown.wanted.truncate(PROOFS_SHOWN_MAX);
        for loan in orders.loans.iter().filter(|loan| loan.want == DesiredState::Run) {
            let confirmed = LoanConfirmation { asked_at: asked.at, term: orders.loan_term };
            memory.confirmed.insert((loan.job, loan.epoch), confirmed);
        }
        let named: BTreeSet<_> = orders.loans.iter().map(|loan| (loan.job, loan.epoch)).collect();
        memory.confirmed.retain(|key, _| named.contains(key));
        commands.extend(obedience(state, orders, &asked, at).map(Command::ApplyPeerOrders));
        commands
    }
}

/// The part of the report that the log does not have yet.
fn news_of_guests(state: &State, report: &PeerReport) -> Vec<GuestReport> {
    let is_news = |it: &&GuestReport| {
        let Some(job) = state.jobs.get(&it.job).filter(|job| !job.has_ended()) else {
            return false;
        };
        match &job.phase {
            JobPhase::Loaned(loan) if job.epoch == it.epoch => {
                loan.peer == report.host && loan.phase != it.phase
            }
            JobPhase::Queued(_) | JobPhase::Leased(_) | JobPhase::Loaned(_) => {
                let exited = it.outcome.as_ref().is_some_and(|it| is_own(state, it));
                job.kept.is_none() && exited && job.epoch >= it.epoch
            }
            JobPhase::Ended(_) => false,
        }
    };
    let mut news: Vec<GuestReport> = report.guests.iter().filter(is_news).cloned().collect();
    let outcomes = news.iter_mut().filter_map(|it| it.outcome.as_mut());
    outcomes.for_each(|outcome| outcome.cut_to(state.version));
    news
}

/// The grants with only as much of their slots as all members of this site's group keep.
fn grants_kept<'a>(state: &State, reports: &'a [GrantReport]) -> Cow<'a, [GrantReport]> {
    let all = || reports.iter().flat_map(|grant| &grant.slots);
    let is_kept = |slot: &Slot| slot.which.is_empty() || peer_proofs::is_told_well(slot);
    if state.version >= peer_proofs::SINCE && all().all(is_kept) {
        return Cow::Borrowed(reports);
    }
    let mut grants = reports.to_vec();
    for slot in grants.iter_mut().flat_map(|grant| &mut grant.slots) {
        if state.version < peer_proofs::SINCE || !is_kept(slot) {
            slot.which.clear();
        }
        if state.version >= ClusterVersion::DEMANDS {
            continue;
        }
        (slot.cpu_milli, slot.memory_mib, slot.node_gpus) = (0, 0, GpuCount::ZERO);
        if state.version < ClusterVersion::SITES {
            slot.facts = None;
        }
    }
    Cow::Owned(grants)
}

fn grants_differ(state: &State, host: &SiteId, reports: &[GrantReport]) -> bool {
    let held = state.held_at(host).map(|(grant, held)| (grant, &held.slots, held.recalled));
    let said = reports.iter().map(|report| (report.grant, &report.slots, report.recalled));
    !held.eq(said)
}

/// As much of a home's job as all members of this site's group keep: the home may have a later version.
struct KeptSpec {
    spec: PackedSpec,
    /// The job cannot do without something that is not kept.
    lacks: bool,
}

impl KeptSpec {
    fn of(state: &State, told: &PackedSpec, spec: &JobSpec) -> Self {
        let mut kept = spec.clone();
        kept.cut_to(state.version);
        let lacks_needs = !spec.needs.fit_a_loan() && kept.needs.fit_a_loan();
        let lacks = lacks_needs || !spec.features().eq(kept.features());
        let spec = PackedSpec::from(&kept);
        // A spec that nobody here has read is not kept, either.
        Self { spec: if spec.is_same(told) { told.clone() } else { spec }, lacks }
    }
}

/// The order as it enters the log. Without what the job cannot do without, it names no slots: members
/// that know less of it refuse it all the same.
fn kept_here(state: &State, order: &LoanOrder, kept: Option<&KeptSpec>) -> LoanOrder {
    let mut order = LoanOrder { time_limit: None, ..order.clone() };
    if let (Some(body), Some(kept)) = (&mut order.body, kept) {
        body.spec = kept.spec.clone();
        if kept.lacks {
            body.slots.clear();
        }
    }
    if let Some(body) = &mut order.body
        && state.version < peer_proofs::SINCE
    {
        body.slots.iter_mut().for_each(|slot| slot.which.clear());
    }
    order
}

/// The time limit of a guest, if its home has changed it.
fn new_limit(state: &State, home: &SiteId, loan: &LoanOrder) -> Option<AttemptLimit> {
    let time_limit = loan.time_limit.filter(|_| state.version >= ClusterVersion::ENDINGS)?;
    let job = loan.job;
    let epoch = loan.epoch;
    let guest = state.guests.get(&GuestKey { home: home.clone(), job, epoch })?;
    let lease = state.leases.get(&guest.lease?)?;
    let is_new = lease.spec.time_limit != time_limit && time_limit <= TIME_LIMIT_MAX;
    is_new.then_some(AttemptLimit { job, epoch, time_limit })
}

/// A home's orders that have not been carried out; none if all have.
fn obedience(
    state: &State,
    orders: &PeerOrders,
    asked: &PendingRequest,
    at: Timestamp,
) -> Option<ApplyPeerOrders> {
    let mut obey = ApplyPeerOrders {
        peer: orders.home.clone(),
        revision: orders.revision,
        admit: Loans::new(state.version >= ClusterVersion::ENDINGS),
        stop: Vec::new(),
        forget: Vec::new(),
        returned: Vec::new(),
        at,
        shown: asked.revision,
        limits: Vec::new(),
    };
    let mut named: BTreeMap<(JobId, Epoch), DesiredState> = BTreeMap::new();
    let mut specs = Specs::default();
    // The last spec that was taken in: an array has one.
    let mut last: Option<(PackedSpec, KeptSpec)> = None;
    for loan in orders.loans.iter() {
        named.insert((loan.job, loan.epoch), loan.want);
        match judge(state, &orders.home, loan, &mut specs, at) {
            Admission::Admit(_) | Admission::Refuse(_) => {
                if let Some(body) = &loan.body
                    && !last.as_ref().is_some_and(|(told, _)| told.is_same(&body.spec))
                    && let Some(spec) = specs.read(&body.spec)
                {
                    last = Some((body.spec.clone(), KeptSpec::of(state, &body.spec, &spec)));
                }
                let kept = last.as_ref().map(|(_, kept)| kept).filter(|_| loan.body.is_some());
                obey.admit.push(kept_here(state, loan, kept));
            }
            Admission::Known => obey.limits.extend(new_limit(state, &orders.home, loan)),
            Admission::Later => {}
        }
    }
    for guest in state.guests_of(&orders.home) {
        let GuestKey { job, epoch, .. } = guest.key;
        let want = named.get(&(job, epoch));
        let stopping =
            guest.lease.and_then(|id| state.leases.get(&id)).is_some_and(|it| it.stop.is_some());
        let is_shown = asked.ended.contains(&(job, epoch)) && guest.ended_in <= asked.revision;
        match guest.phase {
            GuestPhase::Ended if want.is_none() && is_shown => {
                obey.forget.push(AttemptKey { job, epoch });
            }
            GuestPhase::Admitted | GuestPhase::Running
                if want != Some(&DesiredState::Run) && !stopping =>
            {
                obey.stop.push(AttemptKey { job, epoch });
            }
            GuestPhase::Admitted | GuestPhase::Running | GuestPhase::Ended => {}
        }
    }
    let returnable = |id: &GrantId| {
        let grant: Option<&Grant> = state.grants.get(id).filter(|it| it.home == orders.home);
        grant.is_some_and(|grant| !in_use(state, grant))
    };
    obey.returned = orders.returned.iter().copied().filter(returnable).collect();
    let nothing = obey.admit.is_empty()
        && obey.stop.is_empty()
        && obey.forget.is_empty()
        && obey.limits.is_empty()
        && obey.returned.is_empty();
    (!nothing).then_some(obey)
}
