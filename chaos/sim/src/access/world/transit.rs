//! The messages and proposals in flight, and the links that are cut.

use std::collections::BTreeMap;

use specs::fault::Fault;
use specs::id::Revision;
use specs::unit::Instant;
use specs::wire::agent::{NodeOrders, NodeReport};
use specs::wire::peer::{PeerOrders, PeerReport};
use specs::wire::revocation::{RevocationUpdate, SignedUpdate};

use super::model::KnownLosses;
use super::proposal::Proposal;

/// A machine or a site that stores the list. It also names its link to the site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holder {
    Agent(usize),
    Peer,
}

/// An agent's report, and the digest of its list.
#[derive(Debug, Clone)]
pub(crate) struct AgentReport {
    pub(crate) agent: usize,
    pub(crate) report: Box<NodeReport>,
    pub(crate) digest: Option<u128>,
}

#[derive(Debug, Clone)]
pub(crate) enum Payload {
    Proposal(Proposal),
    NodeReport(AgentReport),
    /// The leader has handled the report, and now reads the orders.
    Respond(AgentReport),
    NodeOrders {
        agent: usize,
        orders: Box<NodeOrders>,
    },
    PeerReport {
        host: usize,
        report: Box<PeerReport>,
        digest: Option<u128>,
    },
    PeerAnswer {
        host: usize,
        reported: Revision,
        answer: Result<Box<PeerOrders>, Fault>,
    },
    /// `losses` is for the oracle: the losses of rights that the list stands for.
    ListUpdate {
        holder: Holder,
        update: SignedUpdate,
        losses: KnownLosses,
    },
    ListRequest {
        holder: Holder,
    },
    ListUpload {
        list: RevocationUpdate,
        losses: KnownLosses,
    },
}

#[derive(Debug, Default)]
pub(crate) struct Transit {
    /// By the time of arrival, then by the order of sending.
    pub(crate) in_flight: BTreeMap<(Instant, u64), Payload>,
    pub(crate) sent: u64,
    /// The end of each holder's partition from its site.
    pub(crate) cut_until: BTreeMap<Holder, Instant>,
}

impl Transit {
    pub(crate) fn cut(&mut self, holder: Holder, until: Instant) {
        self.cut_until.insert(holder, until);
    }

    /// Drops the calls of a controller that changes its key.
    pub(crate) fn drop_calls(&mut self) {
        self.in_flight
            .retain(|_, it| matches!(it, Payload::ListUpdate { .. } | Payload::Proposal(_)));
    }

    pub(crate) fn is_cut(&self, holder: Holder, now: Instant) -> bool {
        self.cut_until.get(&holder).is_some_and(|until| *until > now)
    }

    /// Drops the calls and proposals of a controller that ends. Updates of lists stay in flight, so
    /// that holders also receive lists from a history that was lost.
    pub(crate) fn close_connections(&mut self) {
        self.in_flight.retain(|_, payload| matches!(payload, Payload::ListUpdate { .. }));
    }
}
