//! The links between the nodes of a site, and the agents that check them. A faulty link affects
//! only checks: reports and jobs use another network.

use std::collections::{BTreeMap, BTreeSet};

use specs::id::{Epoch, JobId};
use specs::unit::Millis;
use specs::wire::network_check::{PairId, PairStatus};

use super::node_ref::NodeRef;
use crate::machine::clock::Time;

#[derive(Debug, Clone, Default)]
pub(crate) struct NodeLinks {
    /// The agents that take part in checks.
    pub(crate) agents: BTreeMap<NodeRef, PairAgent>,
    pub(crate) faults: BTreeMap<NodeRef, LinkFault>,
    /// When a link of each site last failed or recovered during the run.
    pub(crate) changed_at: BTreeMap<usize, Time>,
    /// The sites at which a node was ever suspected, drained or removed.
    pub(crate) disturbed: BTreeSet<usize>,
    /// The attempts that a check has stopped.
    pub(crate) stopped: BTreeSet<(JobId, Epoch)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkFault {
    Slow,
    Broken,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct PairAgent {
    pub(crate) command_limit: Option<Millis>,
    pub(crate) pair: Option<PairStatus>,
    /// It has received the port of its pair.
    pub(crate) has_port: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum LinkEvent {
    Change {
        at: NodeRef,
        fault: Option<LinkFault>,
    },
    /// An operator checks all nodes of the site.
    Request {
        site: usize,
    },
    PairEnded {
        at: NodeRef,
        partner: NodeRef,
        id: PairId,
    },
}
