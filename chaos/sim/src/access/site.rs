//! A site with one controller: its founding, its leader's loop and its log.

use std::sync::Arc;

use federation_core::{
    AddPeer, Alarm, Command, FoundSite, JournalRecords, PeerRecord, RemoveNode, Reply, SetVersion,
    State, apply_with_journals,
};
use specs::codec::Message;
use specs::fault::FaultCode;
use specs::site::{LendRule, SiteSpec, Terms};
use specs::unit::{GpuCount, Millis};
use specs::usage::UsageEntry;
use specs::version::ClusterVersion;

use super::world::proposal::{Commit, Origin, Proposal};
use super::world::rotation::{FOUNDING_KEY, key_bytes};
use super::world::site::{LOAN_TERM, NODE_LEASE, SingleSite};
use super::world::transit::Payload;
use super::world::{AccessWorld, MAIN, PEER};
use crate::invariant::access::{
    audit_chain, authorized, groups, merges, revocations, rollback, settlement, sign_on, site_keys,
    tokens,
};
use crate::invariant::agreed_state;
use crate::world::coverage::Mark;
use crate::world::names::{country, name, site_name};

/// The names under which the main site enrols machines.
pub(super) const NODE_NAMES: [&str; 3] = ["n0", "n1", "n2"];
const COMMIT_DELAY_MAX: Millis = Millis(300);

impl AccessWorld {
    pub(super) fn found_sites(&mut self) {
        let newest = if self.month.is_some() {
            ClusterVersion::V35
        } else if self.has_rotations {
            ClusterVersion::KEY_ROTATION
        } else if self.has_usage {
            ClusterVersion::COPIES
        } else if self.sign_on.is_enabled {
            ClusterVersion::SIGN_ON
        } else {
            ClusterVersion::TENANTS
        };
        for site in [MAIN, PEER] {
            self.sites.push(SingleSite::start(self.now, State::default(), 1));
            let found = FoundSite { spec: Arc::new(site_spec(site)), address: format!("{site}:1") };
            self.commit_now(site, vec![Command::FoundSite(found)]);
            while self.sites[site].state.version < newest {
                let version = self.sites[site].state.version.next();
                self.commit_now(site, vec![Command::SetVersion(SetVersion { version })]);
            }
            let peer = PeerRecord {
                site: site_name(1 - site),
                country: country("DE"),
                ca: key_bytes(FOUNDING_KEY),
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
        let mut records = JournalRecords::default();
        let (reply, _) = apply_with_journals(&mut self.sites[site].state, command, &mut records);
        let after = self.sites[site].state.clone();
        self.hash = (self.hash ^ after.revision.0 ^ self.now.0).wrapping_mul(0x0100_0000_01b3);
        self.note(|| format!("{} {} {command:?}: {reply:?}", site_name(site), after.revision));
        let commit = Commit { command, origin, reply: &reply, before: &before, after: &after };
        self.usage[site].extend(records.usage.iter().flat_map(|it| UsageEntry::decode(&it.bytes)));
        settlement::note_close(self, command);
        self.start_enrolled_agents(site, &commit);
        if site != MAIN {
            return;
        }
        let mut found = authorized::on_commit(self, &commit);
        found.extend(audit_chain::on_commit(&self.audit, &records.audit, &commit));
        found.extend(merges::on_commit(self, &commit));
        found.extend(rollback::on_commit(self, &commit));
        found.extend(sign_on::on_commit(self, &commit));
        found.extend(groups::on_commit(self, &commit));
        found.extend(tokens::on_commit(self, &commit));
        found.extend(site_keys::on_commit(&commit));
        self.count_commit(&commit);
        self.count_sign_in(&commit);
        self.audit.extend(records.audit);
        self.update_model(&commit);
        if before.access.list_number != after.access.list_number
            || matches!(origin, Origin::Holder(_))
            || matches!(commit.effective()[..], [Command::SignIn(_) | Command::EndSession(_)])
        {
            found.extend(revocations::check(self));
        }
        if matches!(commit.effective()[..], [Command::SetSso(_) | Command::LimitToGroups(_)]) {
            found.extend(groups::check(self));
        }
        self.violate_all(found);
        self.handle_key_record(&commit);
    }

    /// Checks the main site against all that its holders know, once everything has recovered.
    pub(super) fn check_final_state(&mut self) {
        for holder in self.holders() {
            let known = self.known_losses(holder).clone();
            self.model.learn(&self.losses, &known);
        }
        self.violate_all(revocations::check(self));
        self.violate_all(settlement::at_the_end(self));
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
                Command::SetSso(_) => Mark::SignOnChanged,
                Command::LimitToGroups(_) => Mark::GroupsLeft,
                Command::CreateApiToken(_) => Mark::OwnTokensCreated,
                Command::SetTokenLimit(_) => Mark::TokenLimitsSet,
                Command::ForgetExpiredTokens(_) => Mark::ExpiredTokensForgotten,
                Command::RotateAuthority(_) => Mark::KeysRotated,
                Command::EndSession(_) => Mark::SessionsEnded,
                Command::RevokeUserKey(_) => Mark::KeysRevoked,
                Command::AdmitJobs(_) | Command::CancelJobs(_) => Mark::JobRequestsOfUsers,
                Command::MergeRevocations(_) => Mark::ListsMerged,
                Command::RecoverUsage(it) if it.batch.is_some() => Mark::BatchesFetched,
                Command::RecoverFromRollback(_) => Mark::RollbacksNoticed,
                Command::RevokeNode(it) if commit.before.leases_of(&it.node).next().is_some() => {
                    Mark::BusyNodesRevoked
                }
                _ => continue,
            };
            self.coverage.mark(mark);
        }
    }

    fn count_sign_in(&mut self, commit: &Commit<'_>) {
        let Command::Audited(envelope) = commit.command else { return };
        let [Command::SignIn(_)] = envelope.commands[..] else { return };
        let Reply::Each(replies) = commit.reply else {
            return self.coverage.mark(Mark::GatewaysOvertaken);
        };
        for committed in replies {
            let mark = if let Reply::Refused(fault) = &committed.reply {
                let is_replay = fault.code == FaultCode::TokenUsed;
                if is_replay { Mark::SignInsReplayed } else { Mark::SignInsOvertaken }
            } else if committed.reply == Reply::Done {
                Mark::SignIns
            } else {
                Mark::SignInsRepeated
            };
            self.coverage.mark(mark);
        }
    }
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
    let lend = LendRule {
        to: None,
        class: None,
        gpus_max: GpuCount(2),
        keep_free: GpuCount(0),
        terms: None,
    };
    SiteSpec {
        site: site_name(site),
        country: country("DE"),
        terms,
        lend: vec![lend],
        trust: None,
        isolation: None,
        is_country_stated: false,
    }
}
