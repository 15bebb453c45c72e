//! The tenants and operators of a site.

use std::collections::BTreeMap;

use specs::id::{CallId, JobId, Revision};
use specs::wire::client::JobSubmit;

use super::network::MachineId;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Join {
        peer: usize,
    },
    Drain {
        node: usize,
        drain: bool,
    },
    /// Takes the node out of the site, or back in.
    Retire {
        node: usize,
        out: bool,
    },
    /// Another machine wants to be the node.
    Intrude {
        node: usize,
    },
    Recall,
    Quota,
    Costs,
    Reserve,
    Limit,
    SwitchOff,
    SayOff {
        node: usize,
        suspicion: Revision,
    },
}

#[derive(Debug, Clone)]
pub(crate) enum SubmitWish {
    Submit(JobSubmit),
    Cancel(JobId),
}

/// A site's tenants.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    pub(crate) machine: MachineId,
    /// What was asked and not answered.
    pub(crate) wishes: BTreeMap<u64, SubmitWish>,
    pub(crate) calls: BTreeMap<CallId, u64>,
    pub(crate) last_wish: u64,
    pub(crate) target: usize,
    /// Jobs whose submission was acknowledged.
    pub(crate) jobs: Vec<JobId>,
}

impl Client {
    pub(crate) fn new(machine: MachineId) -> Self {
        let wishes = BTreeMap::new();
        let calls = BTreeMap::new();
        Self { machine, wishes, calls, last_wish: 0, target: 0, jobs: Vec::new() }
    }

    pub(crate) fn is_served(&self) -> bool {
        self.wishes.is_empty()
    }
}
