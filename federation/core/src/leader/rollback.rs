//! Notices that the disk of a site's only controller was rolled back to a snapshot.
//!
//! A single controller begins a reign each time it starts. Until it has answered an agent or a peer
//! in that reign, the sender can only know numbers from the log that the controller started with. A
//! higher number was issued in a history that the disk has lost.
//!
//! | sender | evidence |
//! | --- | --- |
//! | an agent | its first report has obeyed a later revision, or lists a later lease |
//! | a peer as a host | its first report has obeyed a later revision |
//! | a peer as a home | it refuses this site's newest report as outdated, before it answers any |
//!
//! # Invariants
//! * Numbers are compared with the state at the start of the reign. A log that has since grown past
//!   them hides nothing. A home compares for itself, so reports to it have the revision of that state
//!   until it answers.
//! * A peer that is suspected before it answers is compared with the revision of that suspicion, also
//!   after a restart.
//! * Only the first exchange of a reign is evidence. A faulty sender therefore cannot cause a
//!   recovery once it has been heard, and never at a site with several controllers.
//! * A revision from a replaced key may be a thief's. It counts only if the key was replaced while a
//!   witness was unheard.
//! * Once there is evidence, no plan, order or report is made from a state of the old era.
//! * While evidence may still arrive, a store deletes only the folders that this leader has removed.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::vec::Vec;
use core::fmt;

use federation_state::apply::restore::{self, era};
use federation_state::apply::rollback::{is_plausible, is_recoverable};
use federation_state::command::{Audited, Command, RecoverFromRollback};
use federation_state::state::State;
use specs::fault::{Fault, FaultCode, FaultDetail};
use specs::id::{LeaseId, NodeId, Revision, SiteId};
use specs::unit::{Instant, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::NodeReport;
use specs::wire::client::Actor;
use specs::wire::method::Method;
use specs::wire::peer::PeerReport;

use super::indexes::Indexes;
use super::{Alarm, Leader};

/// An agent or a peer that may know numbers which this site has issued.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Witness {
    Node(NodeId),
    Host(SiteId),
    Home(SiteId),
}

/// A revision or a lease id that the site's log lacks.
#[derive(Debug, Clone)]
struct Evidence {
    witness: Witness,
    known: u64,
    at: Timestamp,
}

/// The era that a leader's memory belongs to.
#[derive(Debug, Clone, Copy)]
struct LeaderEra {
    number: u64,
    /// The reign of Raft's term zero in this era.
    first_reign: u64,
}

/// The leader's search for evidence of a rollback.
#[derive(Debug, Clone, Default)]
pub(super) struct RollbackWatch {
    /// None until the leader has seen a state.
    era: Option<LeaderEra>,
    /// The highest revision and lease id that an unheard witness can know without a rollback.
    last_revision: Revision,
    last_lease: LeaseId,
    /// Replaces `last_revision` for the peers whose revision an earlier reign has pinned.
    pinned: BTreeMap<SiteId, Revision>,
    /// The witnesses whose first exchange of this reign is still to come.
    unheard: BTreeSet<Witness>,
    /// The revision of the newest report to each home.
    reported: BTreeMap<SiteId, Revision>,
    /// The first reported revision that each home cannot know from an earlier reign.
    first_reported: BTreeMap<SiteId, Revision>,
    /// The cause of a recovery that has not been applied yet.
    evidence: Option<Evidence>,
    /// The latest claim that caused no recovery, until it is raised as an alarm.
    ignored: Option<Evidence>,
}

specs::collections!(RollbackWatch: pinned, unheard, reported, first_reported);

impl Leader {
    /// Enables the detection of a rollback. `state` is the state at the start of the reign.
    #[must_use]
    pub fn watching_for_rollback(mut self, state: &State) -> Self {
        let watch = &mut self.rollback;
        watch.era = Some(LeaderEra::of(state));
        watch.last_revision = state.revision;
        watch.last_lease = state.last_lease;
        for peer in state.peers.keys() {
            watch.pinned.extend(pinned_revision(state, peer).map(|it| (peer.clone(), it)));
        }
        if state.controllers.len() == 1 {
            // A tenant controls the agent of a temporary node.
            let trusted = state.nodes.values().filter(|node| !node.is_temporary());
            watch.unheard.extend(trusted.map(|node| Witness::Node(node.id.clone())));
            watch.unheard.extend(state.peers.keys().cloned().map(Witness::Host));
            watch.unheard.extend(state.peers.keys().cloned().map(Witness::Home));
        }
        self
    }

    /// As a host: handles the fault with which a home has answered the report of that revision.
    pub fn handle_peer_fault(
        &mut self,
        at: Timestamp,
        state: &State,
        home: &SiteId,
        reported: Revision,
        fault: &Fault,
    ) {
        let is_outdated = fault.detail() == Some(FaultDetail::StaleReport(()));
        // An older report may have been overtaken by a later one of this reign.
        if !is_outdated || self.rollback.reported.get(home) != Some(&reported) {
            return;
        }
        let witness = Witness::Home(home.clone());
        let is_first = self.rollback.unheard.remove(&witness);
        let known = reported.0.saturating_add(1);
        self.rollback.record(state, Evidence { witness, known, at }, is_first);
    }

    /// False once all agents and peers have reported without proving a rollback.
    #[must_use]
    pub fn may_be_rolled_back(&self, state: &State) -> bool {
        self.rollback.has_unheard(state) || self.rollback.is_rolled_back(state)
    }

    /// True while an agent or a peer may still prove a rollback. One that stays silent for as long
    /// as a recovery would take is not awaited.
    pub(super) fn awaits_witnesses(&self, now: Instant, state: &State) -> bool {
        self.rollback.has_unheard(state) && now.since(self.reign) < restore::hold(state)
    }

    /// Discards the leader's memory if the state has begun a new era. All timers restart, above all
    /// that of the recovery: this leader has issued leases until now.
    pub(super) fn follow_era(&mut self, now: Instant, state: &State) {
        let next = LeaderEra::of(state);
        let last = *self.rollback.era.get_or_insert(next);
        if next.number <= last.number {
            return;
        }
        self.rollback.begin_era(next);
        self.reign = now;
        self.checked_at = None;
        self.nodes = self.nodes.restarted();
        self.peers = self.peers.restarted(next.first_reign - last.first_reign);
        self.network_checks = self.network_checks.restarted();
        self.indexes = Indexes::default();
        self.files = super::files::Files::default();
        self.scheduler = self.scheduler.restarted();
    }
}

impl RollbackWatch {
    /// True if the state is known to lack a part of the site's history.
    pub(super) fn is_rolled_back(&self, state: &State) -> bool {
        let is_superseded = self.era.is_some_and(|it| era(state.revision.0) < it.number);
        is_superseded || (self.evidence.is_some() && is_recoverable(state))
    }

    /// True if the first exchange with an agent or a peer could still begin a recovery.
    pub(super) fn has_unheard(&self, state: &State) -> bool {
        !self.unheard.is_empty() && is_recoverable(state)
    }

    /// Examines an agent's report.
    ///
    /// # Errors
    /// `busy` while the state is rolled back. The agent repeats its report.
    pub(super) fn check_node_report(
        &mut self,
        at: Timestamp,
        state: &State,
        report: &NodeReport,
    ) -> Result<(), Fault> {
        let witness = Witness::Node(report.node.clone());
        // An agent that was restarted has obeyed nothing, but still lists its attempts.
        let lease = report.attempts.iter().map(|attempt| attempt.lease).max();
        self.examine_former(at, state, &witness, report.former_obeyed);
        self.examine(at, state, witness, report.obeyed, lease.unwrap_or_default());
        self.check_state(state)
    }

    /// Examines a host's report.
    ///
    /// # Errors
    /// `busy` while the state is rolled back.
    pub(super) fn check_peer_report(
        &mut self,
        at: Timestamp,
        state: &State,
        report: &PeerReport,
    ) -> Result<(), Fault> {
        let host = Witness::Host(report.host.clone());
        let former = report.former.unwrap_or_default();
        self.examine_former(at, state, &host, former.obeyed);
        // The peer's two exchanges come in either order.
        if !self.may_have_reported(state, &report.host, former.seen) {
            self.examine_former(at, state, &host, former.seen);
            self.examine_former(at, state, &Witness::Home(report.host.clone()), former.seen);
        }
        self.examine(at, state, host, report.obeyed, LeaseId(0));
        self.check_state(state)
    }

    /// Adapts a report to a home that may still prove a rollback, and records its revision.
    pub(super) fn prepare_report(&mut self, state: &State, home: &SiteId, report: &mut PeerReport) {
        let witness = Witness::Home(home.clone());
        let last_known = self.last_known_by(&witness);
        // The home cannot order reports of one revision. The next report corrects a late one.
        report.revision = pinned_revision(state, home).unwrap_or(report.revision);
        if self.awaits(state, &witness) && !self.first_reported.contains_key(home) {
            report.revision = report.revision.min(last_known);
        }
        // After a rotation, the home accepts a lower batch number, even one that it has answered.
        if !state.authority.former.is_empty()
            && self.awaits(state, &Witness::Host(home.clone()))
            && let Some(usage) = &mut report.usage
        {
            usage.batch = None;
        }
        if report.revision > last_known {
            let first = self.first_reported.entry(home.clone()).or_insert(report.revision);
            *first = report.revision.min(*first);
        }
        let newest = self.reported.entry(home.clone()).or_default();
        *newest = report.revision.max(*newest);
    }

    /// True if the peer's evidence must outlast a restart of the controller.
    pub(super) fn should_pin_revision(&self, state: &State, peer: &SiteId) -> bool {
        state.version >= ClusterVersion::COPIES && self.awaits(state, &Witness::Home(peer.clone()))
    }

    pub(super) fn record_answer_from(&mut self, home: &SiteId) {
        self.unheard.remove(&Witness::Home(home.clone()));
    }

    /// The command that begins the recovery, if one is due. Its audit entry names the witness.
    pub(super) fn poll(&mut self, state: &State, alarms: &mut Vec<Alarm>) -> Option<Command> {
        self.reported.retain(|home, _| state.peers.contains(home));
        self.first_reported.retain(|home, _| state.peers.contains(home));
        if let Some(Evidence { witness, known, .. }) = self.ignored.take() {
            alarms.push(Alarm::RevisionAhead { sender: witness.to_string(), known });
        }
        let Evidence { witness, known, at } = self.evidence.clone()?;
        if !is_recoverable(state) {
            self.ignored = self.evidence.take();
            return None;
        }
        alarms.push(Alarm::RolledBack { sender: witness.to_string(), known });
        let recover = RecoverFromRollback {
            noticed_in: state.revision,
            known,
            at,
            epochs_follow_clock: state.version >= ClusterVersion::COPIES,
        };
        Some(Command::Audited(Audited {
            actor: Actor { name: witness.to_string(), ..Actor::default() },
            gateway: None,
            method: witness.method(),
            at,
            commands: [Command::RecoverFromRollback(recover)].into(),
            objects: Vec::new(),
            attempt: None,
        }))
    }

    /// The highest revision that the witness can know from earlier reigns without a rollback.
    fn last_known_by(&self, witness: &Witness) -> Revision {
        let (Witness::Host(peer) | Witness::Home(peer)) = witness else {
            return self.last_revision;
        };
        self.pinned.get(peer).copied().unwrap_or(self.last_revision)
    }

    fn awaits(&self, state: &State, witness: &Witness) -> bool {
        self.unheard.contains(witness) && is_recoverable(state)
    }

    /// True if this leader may have reported that revision to the home under a replaced key.
    fn may_have_reported(&self, state: &State, home: &SiteId, revision: Revision) -> bool {
        self.first_reported.get(home).is_some_and(|first| revision >= *first)
            && state.authority.former.last().is_none_or(|key| revision <= key.revision)
    }

    fn examine(
        &mut self,
        at: Timestamp,
        state: &State,
        witness: Witness,
        obeyed: Revision,
        lease: LeaseId,
    ) {
        let is_first = self.unheard.remove(&witness);
        if is_first && (obeyed > self.last_known_by(&witness) || lease > self.last_lease) {
            self.record(state, Evidence { witness, known: obeyed.0.max(lease.0), at }, true);
        } else if obeyed > state.revision && !self.is_rolled_back(state) {
            self.record(state, Evidence { witness, known: obeyed.0, at }, false);
        }
    }

    /// Examines a revision that the witness has received under a replaced key.
    fn examine_former(&mut self, at: Timestamp, state: &State, witness: &Witness, known: Revision) {
        if state.authority.may_be_rolled_back
            && known > self.last_known_by(witness)
            && self.unheard.contains(witness)
        {
            self.record(state, Evidence { witness: witness.clone(), known: known.0, at }, true);
        }
    }

    fn record(&mut self, state: &State, evidence: Evidence, is_first: bool) {
        if !is_first || !is_plausible(state, evidence.known, evidence.at) {
            self.ignored = Some(evidence);
        } else if self.evidence.as_ref().is_none_or(|other| other.known < evidence.known) {
            self.evidence = Some(evidence);
        }
    }

    fn check_state(&self, state: &State) -> Result<(), Fault> {
        if !self.is_rolled_back(state) {
            return Ok(());
        }
        Err(Fault::new(FaultCode::Busy, "the controller was rolled back, and begins its recovery"))
    }

    /// An unheard witness stays one. It can know a number of this era only if an earlier recovery
    /// from the same snapshot began the same era.
    fn begin_era(&mut self, next: LeaderEra) {
        let last = restore::first_of_era(next.number) - 1;
        self.era = Some(next);
        self.last_revision = Revision(last);
        self.last_lease = LeaseId(last);
        self.evidence.take_if(|evidence| evidence.known <= last);
        self.pinned.clear();
        self.reported.clear();
        self.first_reported.clear();
    }
}

fn pinned_revision(state: &State, peer: &SiteId) -> Option<Revision> {
    state.peers.get(peer).filter(|peer| peer.is_revision_pinned)?.suspicion
}

impl LeaderEra {
    fn of(state: &State) -> Self {
        Self { number: era(state.revision.0), first_reign: restore::reign(state, 0) }
    }
}

impl Witness {
    fn method(&self) -> Method {
        match self {
            Self::Node(_) => Method::NodeReport,
            Self::Host(_) | Self::Home(_) => Method::PeerReport,
        }
    }
}

impl fmt::Display for Witness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(f, "node/{node}"),
            Self::Host(peer) | Self::Home(peer) => write!(f, "peer/{peer}"),
        }
    }
}
