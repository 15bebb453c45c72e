//! The distribution of the main site's revocation list to its agents and its peer.

use federation_core::{
    Command, ListStatus, MergeRevocations, RecordPeerRevocations, list_status, list_update,
};
use specs::codec::{Blob, Message};
use specs::wire::revocation::{RevocationUpdate, SignedUpdate};

use super::world::model::KnownLosses;
use super::world::proposal::{Origin, Proposal};
use super::world::rotation::key_bytes;
use super::world::transit::{Holder, Payload};
use super::world::{AccessWorld, MAIN, PEER};
use crate::invariant::access::list_growth;
use crate::world::coverage::Mark;
use crate::world::names::site_name;

impl AccessWorld {
    /// Answers the digest in a holder's report. The answer travels apart from the orders, so that
    /// it is delayed and repeated by itself.
    pub(super) fn compare_list(&mut self, holder: Holder, digest: Option<u128>) {
        let state = &self.sites[MAIN].state;
        if list_status(state, digest) == ListStatus::Unknown {
            return self.send(holder, Payload::ListRequest { holder });
        }
        let Some(update) = list_update(state, digest) else { return };
        let signature = key_bytes(self.site_key());
        let update = SignedUpdate { body: Blob(update.encode()), signature };
        let losses = self.model.known.clone();
        self.send(holder, Payload::ListUpdate { holder, update, losses });
    }

    pub(super) fn receive_list_update(
        &mut self,
        holder: Holder,
        update: SignedUpdate,
        losses: KnownLosses,
    ) {
        if update.signature != key_bytes(self.trusted_key(holder)) {
            return self.coverage.mark(Mark::ListUpdatesRefused);
        }
        let before = self.held_list(holder);
        match holder {
            Holder::Agent(index) => {
                self.agents[index].list.accept(&update);
            }
            Holder::Peer => {
                let record = RecordPeerRevocations { peer: site_name(MAIN), update };
                self.commit_now(PEER, vec![Command::RecordPeerRevocations(record)]);
            }
        }
        let after = self.held_list(holder);
        if after == before {
            return self.coverage.mark(Mark::ListUpdatesRefused);
        }
        self.note(|| format!("{holder:?} holds list {}", after.number));
        self.coverage.mark(Mark::ListUpdatesAccepted);
        self.known_losses(holder).extend(losses);
        self.violate_all(list_growth::on_update(holder, &before, &after));
    }

    pub(super) fn upload_list(&mut self, holder: Holder) {
        let Some(list) = self.held_list(holder).whole() else { return };
        let losses = self.known_losses(holder).clone();
        self.send(holder, Payload::ListUpload { list, losses });
    }

    pub(super) fn receive_list(&mut self, list: RevocationUpdate, losses: KnownLosses) {
        let RevocationUpdate { number, digest, entries, .. } = list;
        let merge = MergeRevocations { number, digest, entries, at: self.wall };
        let commands = vec![Command::MergeRevocations(merge)];
        self.propose(Proposal { site: MAIN, commands, origin: Origin::Holder(losses) });
    }
}
