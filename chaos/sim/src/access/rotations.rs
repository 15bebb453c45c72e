//! The operator prepares and rotates the main site's key, and repeats each command until it has
//! taken effect. Agents and the peer learn of it when they connect.

use federation_core::{
    Command, KeyHolder, PrepareAuthority, RecordKey, RecordPeerKeys, RotateAuthority,
};
use specs::codec::Blob;
use specs::wire::client::KeyKind;
use specs::wire::method::Method;
use specs::wire::revocation::HeldList;
use specs::wire::rotation::KeyChain;

use super::users::administer;
use super::world::proposal::Commit;
use super::world::rotation::{
    FOREIGN_KEY, FOUNDING_KEY, HeldKeys, append_record, key_bytes, key_of,
};
use super::world::transit::Holder;
use super::world::{AccessWorld, MAIN, PEER};
use crate::invariant::access::site_keys;
use crate::world::coverage::Mark;
use crate::world::names::site_name;

/// The chances in a tick, in thousandths.
const ROTATIONS: u64 = 10;
const REPETITIONS: u64 = 150;
const WRONG_FILES: u64 = 5;
const KILLS_DURING_CATCH_UP: u64 = 3;
/// The share of steps, in thousandths, after which the leader is killed.
const KILLS: u64 = 80;

impl AccessWorld {
    pub(super) fn run_rotation(&mut self) {
        if !self.model.keys.contains_key(&self.admin_key) {
            self.create_admin();
        }
        self.record_controller_key();
        let records = self.sites[MAIN].state.authority.chain.records.len();
        if records < self.rotation.records {
            return self.repeat_command(records);
        }
        if !self.has_faults() {
            return;
        }
        if self.rng.chance(ROTATIONS) {
            self.rotation.records += 1;
        } else if records > 0 && self.rng.chance(WRONG_FILES) {
            self.request_preparation(FOREIGN_KEY);
            self.request_rotation(FOREIGN_KEY);
        } else if self.rng.chance(KILLS_DURING_CATCH_UP) && !site_keys::pending(self).is_empty() {
            self.coverage.mark(Mark::KilledDuringCatchUp);
            self.restart_from_disk();
        }
    }

    /// A rotation needs the key of the controller, which has another one after each restore.
    fn record_controller_key(&mut self) {
        let state = &self.sites[MAIN].state;
        let Some(holder) = state.controllers.keys().next().map(|id| KeyHolder::Controller(*id))
        else {
            return;
        };
        if state.keys_of(&holder).next().is_some() {
            return;
        }
        let record =
            RecordKey { holder, key: self.next_key(), kind: KeyKind::Issued, at: self.wall };
        self.commit_now(MAIN, vec![Command::RecordKey(record)]);
    }

    /// Earlier requests may still be on their way.
    fn repeat_command(&mut self, records: usize) {
        if !self.rng.chance(REPETITIONS) {
            return;
        }
        let key = self.site_key() + 1;
        if records == 0 {
            self.request_preparation(key);
        } else {
            self.request_rotation(key);
        }
        self.maybe_kill_leader(Mark::KilledBeforeRotation);
    }

    fn request_preparation(&mut self, next: u8) {
        let mut chain = KeyChain::default();
        append_record(&mut chain, key_bytes(FOUNDING_KEY), next);
        let command = Command::PrepareAuthority(PrepareAuthority { chain });
        self.authorize(administer(Method::AuthorityPrepare, command));
    }

    /// Each request makes another certificate for the key.
    fn request_rotation(&mut self, key: u8) {
        let HeldKeys { ca: former, mut chain } = HeldKeys::of_site(&self.sites[MAIN].state);
        let ca = Blob([key].into_iter().chain(self.next_id().to_be_bytes()).collect());
        append_record(&mut chain, ca, key + 1);
        let site = &self.sites[MAIN];
        let rotate = RotateAuthority {
            chain,
            key: key_bytes(key),
            former,
            is_unprepared: false,
            may_be_rolled_back: site.leader.may_be_rolled_back(&site.state),
        };
        self.authorize(administer(Method::AuthorityRotate, Command::RotateAuthority(rotate)));
    }

    /// Activates a committed record.
    pub(super) fn handle_key_record(&mut self, commit: &Commit<'_>) {
        if commit.before.authority.chain != commit.after.authority.chain {
            self.transit.drop_calls();
            self.maybe_kill_leader(Mark::KilledAfterRotation);
        } else if let Command::Audited(envelope) = commit.command
            && envelope.method == Method::AuthorityRotate
        {
            self.coverage.mark(Mark::RotationsRefused);
        }
    }

    fn maybe_kill_leader(&mut self, step: Mark) {
        if self.has_faults() && self.rng.chance(KILLS) {
            self.coverage.mark(step);
            self.restart_from_disk();
        }
    }

    /// The handshake before a message. False if the message was made under another key than the
    /// receiver trusts.
    pub(super) fn connect(&mut self, link: Holder) -> bool {
        let is_at_peer = matches!(link, Holder::Agent(index) if self.agents[index].site == PEER);
        if !self.has_rotations || is_at_peer {
            return true;
        }
        let is_trusted = self.trusted_key(link) == self.site_key();
        let chain = self.sites[MAIN].state.authority.chain.clone();
        self.present_chain(link, &chain);
        is_trusted
    }

    pub(super) fn present_chain(&mut self, holder: Holder, chain: &KeyChain) {
        let before = self.held_keys(holder);
        if !before.accepts(chain) {
            return;
        }
        let after = HeldKeys::of_chain(chain);
        self.note(|| format!("{holder:?} trusts key {}", key_of(&after.ca)));
        self.violate_all(site_keys::on_acceptance(holder, &before, &after));
        if after.ca != before.ca {
            self.leave_key(holder);
        }
        if key_of(&after.ca) > key_of(&before.ca) + 1 {
            self.coverage.mark(Mark::SeveralRotationsFollowed);
        }
        match holder {
            Holder::Agent(index) => self.agents[index].keys = after,
            Holder::Peer => {
                let HeldKeys { ca, chain } = after;
                let record = RecordPeerKeys { peer: site_name(MAIN), known: before.ca, ca, chain };
                self.commit_now(PEER, vec![Command::RecordPeerKeys(record)]);
            }
        }
    }

    /// A holder drops the list that the replaced key has signed.
    fn leave_key(&mut self, holder: Holder) {
        self.coverage.mark(Mark::RotationsFollowed);
        self.known_losses(holder).clear();
        if let Holder::Agent(index) = holder {
            self.agents[index].list = HeldList::default();
            self.agents[index].runner.handle_key_rotation();
        }
    }
}
