//! The distribution of the main site's revocation list to its agents and its peer.

use federation_core::{
    Command, KeyCheck, ListStatus, MergeRevocations, RecordPeerRevocations, check_node_key,
    list_status, list_update,
};
use specs::codec::{Blob, Message};
use specs::wire::revocation::{HeldList, RevocationUpdate, SignedUpdate};

use super::agents::Agent;
use super::model::KnownLosses;
use super::network::Payload;
use super::site::{Origin, Proposal};
use super::{AccessWorld, MAIN, PEER};
use crate::invariant::access::list_growth;
use crate::world::coverage::Mark;
use crate::world::names::site_name;

/// A machine or a site that stores the list. It also names its link to the site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holder {
    Agent(usize),
    Peer,
}

impl AccessWorld {
    /// The holders that the main site answers.
    pub(crate) fn holders(&self) -> Vec<Holder> {
        let agents = (0..self.agents.len()).filter(|index| self.is_member(&self.agents[*index]));
        agents.map(Holder::Agent).chain([Holder::Peer]).collect()
    }

    pub(crate) fn held_list(&self, holder: Holder) -> HeldList {
        match holder {
            Holder::Agent(index) => self.agents[index].list.clone(),
            Holder::Peer => {
                let lists = &self.sites[PEER].state.peer_revocations;
                lists.get(&site_name(MAIN)).cloned().unwrap_or_default()
            }
        }
    }

    pub(super) fn known_losses(&mut self, holder: Holder) -> &mut KnownLosses {
        match holder {
            Holder::Agent(index) => &mut self.agents[index].losses,
            Holder::Peer => &mut self.peer_losses,
        }
    }

    /// Answers the digest in a holder's report. The answer travels apart from the orders, so that
    /// it is delayed and repeated by itself.
    pub(super) fn compare_list(&mut self, holder: Holder, digest: Option<u128>) {
        let state = &self.sites[MAIN].state;
        if list_status(state, digest) == ListStatus::Unknown {
            return self.send(holder, Payload::ListRequest { holder });
        }
        let Some(update) = list_update(state, digest) else { return };
        let update = SignedUpdate { body: Blob(update.encode()), signature: Blob::default() };
        let losses = self.model.known.clone();
        self.send(holder, Payload::ListUpdate { holder, update, losses });
    }

    pub(super) fn receive_list_update(
        &mut self,
        holder: Holder,
        update: SignedUpdate,
        losses: KnownLosses,
    ) {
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

    /// True if the main site accepts the agent's key, and knows no later machine of its name.
    fn is_member(&self, agent: &Agent) -> bool {
        let state = &self.sites[MAIN].state;
        let check = check_node_key(state, &agent.node, agent.key);
        agent.site == MAIN
            && matches!(check, KeyCheck::Known | KeyCheck::Unrecorded)
            && state.nodes.get(&agent.node).is_some_and(|it| it.incarnation <= agent.incarnation)
    }
}
