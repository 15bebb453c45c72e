//! A site with one controller: its founding, its leader's loop and its log.

use std::collections::BTreeSet;
use std::sync::Arc;

use federation_core::{
    AddPeer, Alarm, Command, FoundSite, Leader, PeerRecord, RemoveNode, Reply, SetVersion, State,
    apply_with_audit, reign,
};
use specs::codec::Blob;
use specs::id::{NodeId, Revision};
use specs::site::{LendRule, SiteSpec, Terms};
use specs::unit::{GpuCount, Instant, Millis};
use specs::version::ClusterVersion;

use super::model::KnownLosses;
use super::network::Payload;
use super::rights::Rights;
use super::{AccessWorld, MAIN, PEER, name};
use crate::invariant::access::{audit_chain, authorized, merges, revocations, rollback};
use crate::invariant::agreed_state;
use crate::world::coverage::Mark;
use crate::world::names::{country, site_name};

pub(crate) const NODE_LEASE: Millis = Millis(3_000);
pub(crate) const LOAN_TERM: Millis = Millis(6_000);
/// The names under which the main site enrols machines.
pub(super) const NODE_NAMES: [&str; 3] = ["n0", "n1", "n2"];
const COMMIT_DELAY_MAX: Millis = Millis(300);

pub(crate) struct SingleSite {
    pub(crate) state: State,
    pub(super) leader: Leader,
    pub(super) term: u64,
    /// The revision with which the controller started.
    pub(crate) started_with: Revision,
    /// The nodes of that state whose reports the controller has not received since.
    pub(crate) unheard: BTreeSet<NodeId>,
    /// The commands of the leader's last poll are not committed yet.
    pub(super) is_proposing: bool,
}

/// Commands on their way into a site's log.
#[derive(Debug, Clone)]
pub(crate) struct Proposal {
    pub(crate) site: usize,
    pub(crate) commands: Vec<Command>,
    pub(crate) origin: Origin,
}

/// The sender of a proposal, with the facts that the oracle needs about it.
#[derive(Debug, Clone)]
pub(crate) enum Origin {
    Poll,
    /// Any other process of the site.
    Internal,
    /// A user, which needs these rights.
    User(Rights),
    /// The holder of a list, which knows of these losses.
    Holder(KnownLosses),
}

/// One applied command of the main site.
pub(crate) struct Commit<'a> {
    pub(crate) command: &'a Command,
    pub(crate) origin: &'a Origin,
    pub(crate) reply: &'a Reply,
    pub(crate) before: &'a State,
    pub(crate) after: &'a State,
}

impl Commit<'_> {
    /// The commands that took effect, without their envelope.
    pub(crate) fn effective(&self) -> Vec<&Command> {
        if let (Command::Audited(envelope), Reply::Each(replies)) = (self.command, self.reply) {
            let all = envelope.commands.iter().zip(replies);
            return all.filter(|(_, it)| is_effective(&it.reply)).map(|(it, _)| it).collect();
        }
        Vec::from_iter(is_effective(self.reply).then_some(self.command))
    }
}

impl SingleSite {
    /// Starts a controller with this state.
    pub(super) fn start(now: Instant, state: State, term: u64) -> Self {
        Self {
            leader: Leader::new(now, reign(&state, term)).watching_for_rollback(&state),
            term,
            started_with: state.revision,
            unheard: state.nodes.keys().cloned().collect(),
            is_proposing: false,
            state,
        }
    }
}

impl AccessWorld {
    pub(super) fn found_sites(&mut self) {
        for site in [MAIN, PEER] {
            self.sites.push(SingleSite::start(self.now, State::default(), 1));
            let found = FoundSite { spec: Arc::new(site_spec(site)), address: format!("{site}:1") };
            self.commit_now(site, vec![Command::FoundSite(found)]);
            while self.sites[site].state.version < ClusterVersion::USERS {
                let version = self.sites[site].state.version.next();
                self.commit_now(site, vec![Command::SetVersion(SetVersion { version })]);
            }
            let peer = PeerRecord {
                site: site_name(1 - site),
                country: country("DE"),
                ca: Blob(vec![1]),
                addresses: vec![format!("{}:1", 1 - site)],
            };
            self.commit_now(site, vec![Command::AddPeer(AddPeer { peer })]);
        }
        self.create_admin();
        for node in NODE_NAMES {
            let commands = self.enrolment(name(node));
            self.commit_now(MAIN, commands);
        }
        let commands = self.enrolment(name("p0"));
        self.commit_now(PEER, commands);
    }

    pub(super) fn poll_leader(&mut self, index: usize) {
        let site = &mut self.sites[index];
        if site.is_proposing {
            return;
        }
        let (mut commands, alarms) = site.leader.poll_commands(self.now, self.wall, &site.state);
        let revoked = site.state.revoked_nodes.keys();
        for node in revoked.filter(|node| site.state.leases_of(node).next().is_none()) {
            let remove = RemoveNode { node: node.clone(), suspicion: None, at: self.wall };
            commands.push(Command::RemoveNode(remove));
        }
        if !commands.is_empty() {
            site.is_proposing = true;
            self.propose(Proposal { site: index, commands, origin: Origin::Poll });
        }
        if alarms.iter().any(|alarm| matches!(alarm, Alarm::RevisionAhead { .. })) {
            self.handle_revision_alarm(index);
        }
    }

    pub(super) fn propose(&mut self, proposal: Proposal) {
        self.schedule(COMMIT_DELAY_MAX, Payload::Proposal(proposal));
    }

    pub(super) fn commit_now(&mut self, site: usize, commands: Vec<Command>) {
        self.commit_proposal(&Proposal { site, commands, origin: Origin::Internal });
    }

    pub(super) fn commit_proposal(&mut self, proposal: &Proposal) {
        if matches!(proposal.origin, Origin::Poll) {
            self.sites[proposal.site].is_proposing = false;
        }
        for command in &proposal.commands {
            self.commit(proposal.site, command, &proposal.origin);
        }
    }

    fn commit(&mut self, site: usize, command: &Command, origin: &Origin) {
        let before = self.sites[site].state.clone();
        let mut records = Vec::new();
        let (reply, _) = apply_with_audit(&mut self.sites[site].state, command, &mut records);
        let after = self.sites[site].state.clone();
        self.hash = (self.hash ^ after.revision.0 ^ self.now.0).wrapping_mul(0x0100_0000_01b3);
        self.note(|| format!("{} {} {command:?}: {reply:?}", site_name(site), after.revision));
        let commit = Commit { command, origin, reply: &reply, before: &before, after: &after };
        self.start_enrolled_agents(site, &commit);
        if site != MAIN {
            return;
        }
        let mut found = authorized::on_commit(self, &commit);
        found.extend(audit_chain::on_commit(&self.audit, &records, &commit));
        found.extend(merges::on_commit(self, &commit));
        found.extend(rollback::on_commit(self, &commit));
        self.count_commit(&commit);
        self.audit.extend(records);
        self.update_model(&commit);
        if before.access.list_number != after.access.list_number
            || matches!(origin, Origin::Holder(_))
        {
            found.extend(revocations::check(self));
        }
        self.violate_all(found);
    }

    /// Checks the main site against all that its holders know, once everything has recovered.
    pub(super) fn check_final_state(&mut self) {
        for holder in self.holders() {
            let known = self.known_losses(holder).clone();
            self.model.learn(&self.losses, &known);
        }
        self.violate_all(revocations::check(self));
        self.violate_all(agreed_state::check(&self.sites[MAIN].state));
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the main world counts the other commands")]
    fn count_commit(&mut self, commit: &Commit<'_>) {
        if matches!((commit.origin, commit.reply), (Origin::User(_), Reply::Refused(_))) {
            self.coverage.mark(Mark::RequestsOvertaken);
        }
        for command in commit.effective() {
            let mark = match command {
                Command::AddUser(_) => Mark::UsersAdded,
                Command::RemoveUser(_) => Mark::UsersRemoved,
                Command::RedeemLogin(_) => Mark::Logins,
                Command::RevokeUserKey(_) => Mark::KeysRevoked,
                Command::AdmitJobs(_) | Command::CancelJobs(_) => Mark::JobRequestsOfUsers,
                Command::MergeRevocations(_) => Mark::ListsMerged,
                Command::RecoverFromRollback(_) => Mark::RollbacksNoticed,
                Command::RevokeNode(it) if commit.before.leases_of(&it.node).next().is_some() => {
                    Mark::BusyNodesRevoked
                }
                _ => continue,
            };
            self.coverage.mark(mark);
        }
    }
}

fn is_effective(reply: &Reply) -> bool {
    matches!(reply, Reply::Done | Reply::Jobs { repeated: false, .. })
}

fn site_spec(site: usize) -> SiteSpec {
    let terms = Terms {
        node_lease: NODE_LEASE,
        loan_term: LOAN_TERM,
        suspect_node_after: Millis(2_500),
        suspect_peer_after: Millis(3_000),
        grant_idle: Millis(3_000),
        grant_term: Millis(20_000),
        // Most nodes of a restored state may be gone for good.
        heard_percent_min: 0,
        spill_after: Millis::ZERO,
    };
    let lend = LendRule { to: None, class: None, gpus_max: GpuCount(2), keep_free: GpuCount(0) };
    SiteSpec { site: site_name(site), country: country("DE"), terms, lend: vec![lend], trust: None }
}
