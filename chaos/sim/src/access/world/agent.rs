//! The state of an agent and of its processes.

use std::collections::BTreeMap;

use gpu_agent_core::Runner;
use specs::id::{Incarnation, JobId, KeyId, LeaseId, NodeId};
use specs::unit::Instant;
use specs::wire::revocation::HeldList;

use super::model::KnownLosses;
use super::rotation::HeldKeys;

pub(crate) struct Agent {
    pub(crate) site: usize,
    pub(crate) node: NodeId,
    pub(crate) key: KeyId,
    pub(crate) incarnation: Incarnation,
    pub(crate) runner: Runner,
    pub(crate) attempts: BTreeMap<LeaseId, RunningAttempt>,
    pub(crate) keys: HeldKeys,
    pub(crate) list: HeldList,
    /// The losses of rights that it has received with its list.
    pub(crate) losses: KnownLosses,
}

pub(crate) struct RunningAttempt {
    pub(crate) job: JobId,
    pub(crate) exits_at: Instant,
}
