//! A removed controller has a replaced key. It presents forged records, and gives orders and lists
//! to the holders that still trust that key. These must recover once they learn of the rotation.

use federation_core::{RestorePlan, restore};
use specs::codec::{Blob, Message};
use specs::wire::revocation::{
    RevocationEntry, RevocationUpdate, Revoked, RevokedKey, SignedUpdate,
};
use specs::wire::rotation::KeyChain;

use super::faults::REPAIR_TIME;
use super::world::model::KnownLosses;
use super::world::rotation::{FOREIGN_KEY, FOUNDING_KEY, append_record, key_bytes};
use super::world::site::SingleSite;
use super::world::transit::Holder;
use super::world::{AccessWorld, MAIN, PEER};
use crate::invariant::access::site_keys::FORGED_REVOCATION;
use crate::world::coverage::Mark;
use crate::world::names::{name, site_name};

/// The chance in a tick, in thousandths, that it reaches a holder.
const CONTACTS: u64 = 60;

impl AccessWorld {
    pub(super) fn run_thief(&mut self) {
        let has_key = self.rotation.has_thief && self.site_key() > FOUNDING_KEY;
        if !has_key || !self.has_faults() || !self.rng.chance(CONTACTS) {
            return;
        }
        let holders = self.holders();
        let holder = self.rng.pick(&holders);
        // Only a hash that was received before the leak protects its holder.
        if self.held_keys(holder).chain.records.is_empty() {
            return;
        }
        let stolen = self.site_key() - 1;
        let chain = self.forge_chain(stolen);
        self.present_chain(holder, &chain);
        if self.trusted_key(holder) != stolen {
            return self.coverage.mark(Mark::ThievesRefused);
        }
        self.note(|| format!("{holder:?} follows a controller with the old key {stolen}"));
        self.coverage.mark(Mark::ThievesFollowed);
        self.forge_list(holder, stolen);
        self.forge_orders(holder);
    }

    /// The true records up to the stolen key, and mostly two of the thief's own.
    fn forge_chain(&mut self, stolen: u8) -> KeyChain {
        let mut chain = self.sites[MAIN].state.authority.chain.clone();
        let Some(mut newest) = chain.records.pop() else { return chain };
        match self.rng.below(4) {
            0 => return chain,
            1 => append_record(&mut chain, key_bytes(stolen), FOREIGN_KEY),
            2 => append_record(&mut chain, key_bytes(FOREIGN_KEY), FOREIGN_KEY),
            _ => {
                newest.next = key_bytes(FOREIGN_KEY);
                newest.signature = key_bytes(stolen);
                chain.records.push(newest);
            }
        }
        append_record(&mut chain, key_bytes(FOREIGN_KEY), FOREIGN_KEY + 1);
        chain
    }

    fn forge_list(&mut self, holder: Holder, stolen: u8) {
        let held = self.held_list(holder);
        let subject = Revoked::Key(RevokedKey { key: FORGED_REVOCATION });
        let revision = self.sites[MAIN].state.revision;
        let update = RevocationUpdate {
            site: site_name(MAIN),
            number: held.number + 1,
            digest: self.next_id().into(),
            base: held.digest,
            is_whole: held.digest.is_none(),
            entries: vec![RevocationEntry { revision, subject, call: None }],
        };
        let update = SignedUpdate { body: Blob(update.encode()), signature: key_bytes(stolen) };
        self.receive_list_update(holder, update, KnownLosses::new());
    }

    /// Answers one report from a restored state, whose era is later than the site's.
    fn forge_orders(&mut self, holder: Holder) -> Option<()> {
        let now = self.now;
        let at = self.wall.after(REPAIR_TIME);
        let plan = RestorePlan { at, address: "0:1".into(), request: name("thief") };
        let (state, _) = restore(&self.sites[MAIN].state, &plan);
        let SingleSite { mut leader, state, .. } = SingleSite::start(now, state, 1);
        self.rollback.forged.insert(state.revision);
        match holder {
            Holder::Agent(index) => {
                let report = self.agents[index].runner.ask(now);
                leader.handle_node_report(now, at, &state, &report).ok()?;
                self.receive_node_orders(index, leader.node_orders(now, &state, &report)?);
            }
            Holder::Peer => {
                let peer = &mut self.sites[PEER];
                let report = peer.leader.ask_peer(now, &peer.state, &site_name(MAIN))?;
                leader.handle_peer_report(now, at, &state, &report).ok()?;
                let orders = Box::new(leader.peer_orders(&state, &report)?);
                self.receive_peer_answer(PEER, report.revision, Ok(orders));
            }
        }
        Some(())
    }
}
