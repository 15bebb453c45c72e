//! The tenants and operators of a site.

use std::collections::BTreeMap;

use specs::id::{CallId, Epoch, JobId, Revision};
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
    /// Removes the node from the site, or enrols it again.
    Retire {
        node: usize,
        out: bool,
    },
    /// Another machine tries to enrol as the node.
    Intrude {
        node: usize,
    },
    Recall,
    Quota,
    Costs,
    Reserve,
    Limit,
    SetSecrets,
    RemoveSecrets,
    Restart,
    RestartAttempt {
        job: JobId,
        epoch: Epoch,
    },
    /// The attempt cancels or requeues its own job.
    JobCall {
        job: JobId,
        epoch: Epoch,
        cancels: bool,
    },
    Isolation,
    Lend,
    Depose,
    Leave {
        peer: usize,
    },
    SwitchOff,
    DeclareFenced {
        node: usize,
        suspicion: Revision,
    },
}

#[derive(Debug, Clone)]
pub(crate) enum ClientRequest {
    Submit(JobSubmit),
    Cancel(JobId),
}

/// A site's tenants.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    pub(crate) machine: MachineId,
    /// Unanswered requests.
    pub(crate) pending: BTreeMap<u64, ClientRequest>,
    pub(crate) calls: BTreeMap<CallId, u64>,
    pub(crate) last_request: u64,
    pub(crate) target: usize,
    /// Jobs whose submission was acknowledged.
    pub(crate) jobs: Vec<JobId>,
}

impl Client {
    pub(crate) fn new(machine: MachineId) -> Self {
        Self {
            machine,
            pending: BTreeMap::new(),
            calls: BTreeMap::new(),
            last_request: 0,
            target: 0,
            jobs: Vec::new(),
        }
    }

    pub(crate) fn is_served(&self) -> bool {
        self.pending.is_empty()
    }
}
