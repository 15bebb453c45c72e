//! The leader's view of the site's peers. Each peer has two roles: it is a host for this site's
//! jobs (`hosts`), and the home of guests that run here (`homes`). A host sends reports, and the
//! home answers with orders.

mod apply_orders;
mod departure;
mod due_recalls;
mod homes;
pub(crate) mod hosts;
mod messages;
mod proof_requests;
mod sized_classes;
mod withdraw_loans;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::apply::peering::host::in_use;
use federation_state::apply::peering::reclaim;
use federation_state::command::{
    Assignment, Command, ExpireGrant, ReclaimLoans, ReturnGrant, SuspectPeer,
};
use federation_state::rules::{peer_proofs, resources};
use federation_state::state::{BorrowedGrant, BorrowedGrantKey, GuestKey, Lease, State};
use specs::fault::{Fault, FaultCode, FaultDetail};
use specs::id::{HeartbeatSeq, Revision, SiteId};
use specs::job::OnPartition;
use specs::site::{PeeringStage, Terms};
use specs::unit::{Instant, Millis, Timestamp};
use specs::usage::{BilledAttempt, GpuLoad, GuestUsage};
use specs::wire::agent::{LeaseValidity, ValidityKind};
use specs::wire::failure::AttemptCondition;
use specs::wire::peer::{
    ClassCapacity, Demand, GuestPhase, PeerOrders, PeerReport, ProofKey, ShownProof,
};

use super::clock::LeaderClock;
use super::metering::exchange::UsageExchange;
use super::nodes::Nodes;
use super::placement::file_locations::FileLocations;
use super::placement::prefetches::Prefetches;
use super::placement::sites::Sites;
use crate::leader::queue::claims::Claims;
use crate::leader::suspicions::SuspicionTimes;
use departure::DepartureTimers;
use homes::{HandledOrders, TrackedHome};
use hosts::TrackedHost;
use withdraw_loans::UnsentLoans;

/// All that the leader knows of peers besides the replicated state.
#[derive(Debug, Clone)]
pub(crate) struct Peers {
    tracked: BTreeMap<SiteId, TrackedPeer>,
    /// The number of this site's next report to any home.
    next_question: HeartbeatSeq,
    unsent_loans: UnsentLoans,
    /// Since when each borrowed grant has had no loans. Waiting for proofs delays the start of this
    /// timer but does not restart it, because flapping GPUs need new proofs each time.
    idle_since: BTreeMap<BorrowedGrantKey, IdleTimer>,
}

specs::collections!(Peers: tracked, unsent_loans, idle_since; each tracked);

#[derive(Debug, Clone, Copy)]
struct IdleTimer {
    since: Instant,
    /// The most verified proofs that the grant has had. A higher number restarts the timer: the
    /// proofs of thousands of GPUs take longer than it runs.
    proofs: usize,
}

/// One peer in its two roles.
#[derive(Debug, Clone, Default)]
struct TrackedPeer {
    host: TrackedHost,
    home: TrackedHome,
    departure: DepartureTimers,
    usage: UsageExchange,
    /// True if the last demand sent to this host was also for a waiting elastic gang.
    has_elastic_demand: bool,
}

specs::collections!(TrackedPeer: host, home, usage);

impl Peers {
    /// `reign` numbers the leader. It makes question numbers unique across leaders.
    pub(crate) fn new(reign: u64) -> Self {
        Self {
            tracked: BTreeMap::new(),
            next_question: HeartbeatSeq(reign.saturating_mul(1 << 32) + 1),
            unsent_loans: UnsentLoans::default(),
            idle_since: BTreeMap::new(),
        }
    }

    /// An empty record whose question numbers continue that many reigns later.
    pub(crate) fn restarted(&self, reigns: u64) -> Self {
        let next_question = self.next_question.0.saturating_add(reigns.saturating_mul(1 << 32));
        Self { next_question: HeartbeatSeq(next_question), ..Self::new(0) }
    }

    /// Returns borrowed grants that are idle, expires the unused grants of silent homes, and
    /// reclaims the idle granted GPUs of nodes that bar guests.
    pub(crate) fn poll_grants(
        &mut self,
        clock: LeaderClock,
        state: &State,
        claims: &Claims,
        prefetches: &Prefetches,
        commands: &mut Vec<Command>,
    ) {
        self.return_idle_grants(clock.now, state, claims, prefetches, commands);
        let grant_term = state.terms().grant_term;
        for grant in state.grants.values() {
            let answered_at = self.home(&grant.home).and_then(TrackedHome::answered_at);
            let silence = clock.now.since(answered_at.unwrap_or(clock.reign));
            if silence >= grant_term && !in_use(state, grant) {
                commands.push(Command::ExpireGrant(ExpireGrant { grant: grant.id }));
            }
        }
        commands.extend(reclaim::on_barred_nodes(state, clock.at).map(Command::ReclaimGpus));
    }

    /// Recalls the guests whose time has come, and advances the departures from peers.
    pub(crate) fn poll_peerings(
        &mut self,
        clock: LeaderClock,
        state: &State,
        has_unsent: impl Fn(&SiteId) -> bool,
        commands: &mut Vec<Command>,
    ) {
        due_recalls::poll(state, clock.at, commands);
        self.unsent_loans.forget_former_hosts(state);
        self.tracked.retain(|site, _| state.peers.contains(site));
        for (site, TrackedPeer { host, home, departure, usage, .. }) in &mut self.tracked {
            let has_unsent = state.peering(site).stage >= PeeringStage::Leaving && has_unsent(site);
            if usage.awaits_departure_close(state, site) {
                departure.note_open_month(clock.now);
            }
            commands.extend(departure.poll(
                clock,
                state,
                has_unsent,
                site,
                host,
                home.answered_at(),
            ));
        }
    }

    pub(crate) fn host(&self, peer: &SiteId) -> Option<&TrackedHost> {
        self.tracked.get(peer).map(|peer| &peer.host)
    }

    fn home(&self, peer: &SiteId) -> Option<&TrackedHome> {
        self.tracked.get(peer).map(|peer| &peer.home)
    }

    fn entry(&mut self, peer: &SiteId) -> &mut TrackedPeer {
        self.tracked.entry(peer.clone()).or_default()
    }
}

/// This site as a home.
impl Peers {
    /// Records a host's report. Returns the commands to commit before it is answered.
    pub(crate) fn handle_report(
        &mut self,
        clock: LeaderClock,
        state: &State,
        report: &PeerReport,
    ) -> Result<Vec<Command>, Fault> {
        let Some(peer) = state.peers.get(&report.host) else {
            let message = format!("site {} is not joined", report.host);
            return Err(Fault::new(FaultCode::Forbidden, message));
        };
        // The peer counts as silent from now on, so its loans expire.
        if state.peering(&report.host).stage == PeeringStage::Forced {
            let message = format!("the peering with {} is ending", report.host);
            return Err(Fault::new(FaultCode::Busy, message));
        }
        if report.revision < peer.seen {
            return Err(Fault::of(FaultCode::Conflict, &FaultDetail::StaleReport(())));
        }
        let report = sized_classes::unfold(state.version, report);
        let tracked = self.entry(&report.host);
        // The prices precede the grants on which loans are drawn.
        let mut commands = tracked.usage.handle_report(clock.at, state, &report);
        commands.extend(tracked.host.handle_report(clock, state, peer, &report));
        // A loan's last record counts for fair share only after the loan's end.
        commands.sort_by_key(|command| matches!(command, Command::AnswerBatch(_)));
        Ok(commands)
    }

    /// What the host has last reported for a running loan.
    pub(crate) fn guest_usage(&self, attempt: &BilledAttempt) -> Option<&GuestUsage> {
        self.tracked.get(&attempt.host)?.usage.running(attempt)
    }

    pub(crate) fn guest_load(&self, at: Timestamp, attempt: &BilledAttempt) -> Option<GpuLoad> {
        self.tracked.get(&attempt.host)?.usage.load(at, attempt)
    }

    /// When the host last reported the guest as running to this leader.
    pub(crate) fn seen_running(&self, attempt: &BilledAttempt) -> Option<Timestamp> {
        self.tracked.get(&attempt.host)?.usage.seen_running(attempt)
    }

    /// Returns the command that records the valid proofs, and the proofs that were refused.
    pub(crate) fn handle_proofs(
        &mut self,
        clock: LeaderClock,
        report: &PeerReport,
        checked: Vec<(ShownProof, Result<(), String>)>,
    ) -> (Option<Command>, Vec<(ProofKey, String)>) {
        match self.tracked.get_mut(&report.host) {
            Some(peer) => peer.host.handle_proofs(clock, report, checked),
            None => (None, Vec::new()),
        }
    }

    /// The answer to a host's report.
    pub(crate) fn orders(
        &mut self,
        now: Instant,
        state: &State,
        report: &PeerReport,
        demand: Vec<Demand>,
        bytes_max: usize,
    ) -> Option<PeerOrders> {
        let peer = self.entry(&report.host);
        peer.has_elastic_demand =
            demand.iter().any(|it| it.elastic.is_some() && !it.is_for_growth());
        let orders = peer.host.orders(now, state, report, demand, bytes_max)?;
        if !orders.hold {
            self.unsent_loans.mark_sent(state, &report.host);
        }
        Some(orders)
    }

    /// Records the loans of a plan that was made from revision `base`.
    pub(crate) fn record_planned_loans(&mut self, base: Revision, assignments: &[Assignment]) {
        self.unsent_loans.record(base, assignments);
    }

    /// Suspects silent hosts, and withdraws or reclaims the loans of suspected ones.
    pub(crate) fn poll_liveness(
        &mut self,
        clock: LeaderClock,
        state: &State,
        suspicions: &SuspicionTimes,
        should_pin_revision: impl Fn(&SiteId) -> bool,
        commands: &mut Vec<Command>,
    ) {
        let LeaderClock { now, at, reign } = clock;
        let terms = state.longest_terms();
        for peer in state.peers.values() {
            let host = &mut self.tracked.entry(peer.site.clone()).or_default().host;
            let silence = now.since(host.silent_since(reign));
            let Some(suspicion) = peer.suspicion else {
                if silence >= terms.suspect_peer_after {
                    let pins_revision = should_pin_revision(&peer.site);
                    let suspect = SuspectPeer { peer: peer.site.clone(), pins_revision };
                    commands.push(Command::SuspectPeer(suspect));
                }
                continue;
            };
            // A short silence must not cost a job an attempt.
            if silence >= terms.suspect_peer_after.times(2) {
                let unsent = self.unsent_loans.withdraw(state, peer, at);
                commands.extend(unsent.map(Command::WithdrawLoans));
            }
            let age = suspicions.of_peer(&peer.site).map(|it| it.age(clock, state));
            let is_expired = age.is_some_and(|age| age >= terms.release_peer_after());
            let mut loans = state.loans_to(&peer.site);
            if is_expired && loans.any(|(job, _)| job.spec().on_partition == OnPartition::Restart) {
                let reclaim = ReclaimLoans { peer: peer.site.clone(), suspicion, at };
                commands.push(Command::ReclaimLoans(reclaim));
            }
        }
    }

    fn return_idle_grants(
        &mut self,
        now: Instant,
        state: &State,
        claims: &Claims,
        prefetches: &Prefetches,
        commands: &mut Vec<Command>,
    ) {
        let idle: BTreeMap<BorrowedGrantKey, bool> = state
            .held
            .iter()
            .filter(|(key, grant)| {
                self.is_idle(state, key, grant)
                    && !is_claimed(claims, key, grant)
                    && !prefetches.waits_on(key, grant)
            })
            .map(|(key, grant)| (key.clone(), grant.recalled))
            .collect();
        self.idle_since.retain(|key, _| idle.contains_key(key));
        for key in idle.keys() {
            let proofs = state.held.get(key).map_or(0, |grant| grant.proofs.len());
            let restarted = IdleTimer { since: now, proofs };
            let timer = self.idle_since.entry(key.clone()).or_insert(restarted);
            if proofs > timer.proofs {
                *timer = restarted;
            }
        }
        let expired = self.expired_grants(now, &state.terms());
        for (key, is_recalled) in idle {
            let is_due = is_recalled || expired.contains(&key);
            // Loans on other grants may use the CPU and memory that this one carries.
            if is_due && !resources::is_drawn(state, &key) {
                let command = ReturnGrant { peer: key.host, grant: key.grant };
                commands.push(Command::ReturnGrant(command));
            }
        }
    }

    /// The borrowed grants that have been idle for too long.
    ///
    /// A host grants an elastic gang only the GPUs that the idle grants lack. If those expired in
    /// turn and were granted again, the gang would never have all of them. So while it waits, they
    /// outlast the host's next report, and expire together unless that doubles their time.
    fn expired_grants(&self, now: Instant, terms: &Terms) -> BTreeSet<&BorrowedGrantKey> {
        let gang_limit = terms.grant_idle.max(terms.suspect_peer_after);
        let recent = self.idle_since.iter().filter(|(_, it)| now.since(it.since) < gang_limit);
        let hosts_of_recent: BTreeSet<&SiteId> = recent.map(|(key, _)| &key.host).collect();
        let expired = self.idle_since.iter().filter(|(key, timer)| {
            let is_extended = hosts_of_recent.contains(&key.host)
                && self.tracked.get(&key.host).is_some_and(|peer| peer.has_elastic_demand);
            let limit = if is_extended { gang_limit.times(2) } else { terms.grant_idle };
            now.since(timer.since) >= limit
        });
        expired.map(|(key, _)| key).collect()
    }

    /// True if the idle timer of a borrowed grant runs.
    fn is_idle(&self, state: &State, key: &BorrowedGrantKey, grant: &BorrowedGrant) -> bool {
        if grant.returned || state.is_drawn(key) {
            return false;
        }
        if grant.recalled || self.idle_since.contains_key(key) {
            return true;
        }
        !self.host(&key.host).is_some_and(|host| host.proof_requests().awaits(grant))
    }

    /// All sites, for scoring.
    pub(crate) fn sites<'a>(
        &'a self,
        clock: LeaderClock,
        state: &'a State,
        files: &Arc<FileLocations>,
    ) -> Sites<'a> {
        let statuses = self.tracked.iter().map(|(site, peer)| (site, peer.host.status()));
        Sites::new(state, statuses, files.clone(), clock.now, clock.at)
    }

    /// The capacity of all hosts, according to their last reports.
    pub(crate) fn reported_capacity(&self) -> impl Iterator<Item = &ClassCapacity> {
        self.tracked.values().flat_map(|peer| &peer.host.status().capacity)
    }
}

/// True if a repair needs a node of the grant.
fn is_claimed(claims: &Claims, key: &BorrowedGrantKey, grant: &BorrowedGrant) -> bool {
    let mut at_host = claims.repairs().filter(|claim| claim.peer.as_ref() == Some(&key.host));
    !grant.recalled
        && at_host.any(|claim| grant.slots.iter().any(|slot| claim.held.contains(&slot.node)))
}

/// This site as a host.
impl Peers {
    /// The part of the next report to a home that follows from the state.
    pub(crate) fn begin_report(
        &mut self,
        state: &State,
        home: &SiteId,
        capacity: Vec<ClassCapacity>,
        at: Timestamp,
    ) -> Option<PeerReport> {
        let answered = self.entry(home).home.answered();
        messages::report(state, home, self.next_question, answered, capacity, at)
    }

    /// Adds the proofs that the home requested, and records that the report is sent.
    pub(crate) fn finish_report(
        &mut self,
        clock: LeaderClock,
        state: &State,
        nodes: &Nodes,
        home: &SiteId,
        mut report: PeerReport,
    ) -> PeerReport {
        self.next_question = HeartbeatSeq(report.question.0 + 1);
        report.stage = self.entry(home).departure.stage(clock.now, state, home);
        report.usage = self.entry(home).usage.report(clock, state, nodes.readings(), home);
        let tracked = &mut self.entry(home).home;
        for key in tracked.take_requested_proofs() {
            let Some(proof) = nodes.proof(&key.node, key.index) else { continue };
            report.proofs.extend(peer_proofs::shown(state, home, &key, proof, clock.at));
        }
        for guest in report.guests.iter_mut().filter(|it| it.phase != GuestPhase::Ended) {
            let key = GuestKey { home: home.clone(), job: guest.job, epoch: guest.epoch };
            let lease = state.guests.get(&key).and_then(|it| state.leases.get(&it.lease?));
            let Some(lease) = lease else { continue };
            guest.pull = nodes.pull_progress(lease).filter(|_| guest.phase == GuestPhase::Admitted);
            guest.saved_at = lease.spec.elastic.and_then(|_| nodes.checkpoints().of(lease));
            let condition = nodes.condition(clock.now, state, lease);
            guest.condition = (condition != AttemptCondition::default()).then(|| condition.into());
        }
        sized_classes::fold(state.version, &mut report);
        tracked.record_sent(clock.now, &report);
        report
    }

    /// Handles a home's answer. None if it answers no pending report of this leader.
    pub(crate) fn handle_orders(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        orders: &PeerOrders,
    ) -> Option<HandledOrders> {
        let peer = state.peers.get(&orders.home)?;
        self.tracked.get_mut(&orders.home)?.home.handle_orders(now, at, state, peer, orders)
    }

    /// How long a guest's attempt may run: until its loan expires, as far as this leader knows. A
    /// leader that has no confirmation of the loan extends nothing.
    pub(crate) fn guest_validity(&self, now: Instant, lease: &Lease) -> LeaseValidity {
        match self.home(&lease.home).and_then(|home| home.loan_remaining(now, lease)) {
            Some(remaining) => LeaseValidity { kind: ValidityKind::Until, remaining },
            None => LeaseValidity { kind: ValidityKind::AsBefore, remaining: Millis::ZERO },
        }
    }

    /// True if any home requests capacity.
    pub(crate) fn has_demand(&self) -> bool {
        self.tracked.values().any(|peer| !peer.home.demand().is_empty())
    }

    /// The capacity that the home requests.
    pub(crate) fn demand_of(&self, home: &SiteId) -> &[Demand] {
        self.home(home).map_or(&[], TrackedHome::demand)
    }

    /// True if the home waits for proofs that it requested.
    pub(crate) fn owes_proofs(&self, home: &SiteId) -> bool {
        self.home(home).is_some_and(TrackedHome::awaits_proofs)
    }
}
