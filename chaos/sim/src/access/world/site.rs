//! The state of a site with one controller, and the terms of its leases and loans.

use std::collections::{BTreeSet, VecDeque};

use federation_core::{Command, Leader, State, reign};
use specs::id::{NodeId, Revision};
use specs::unit::{Instant, Millis};

pub(crate) const NODE_LEASE: Millis = Millis(3_000);
pub(crate) const LOAN_TERM: Millis = Millis(6_000);

pub(crate) struct SingleSite {
    pub(crate) state: State,
    pub(crate) leader: Leader,
    pub(crate) term: u64,
    /// The revision with which the controller started.
    pub(crate) started_with: Revision,
    /// The nodes of that state whose reports the controller has not received since.
    pub(crate) unheard: BTreeSet<NodeId>,
    /// The commands of the leader's last poll are not committed yet.
    pub(crate) is_proposing: bool,
    /// The commands of a fetch of batches that are not proposed yet.
    pub(crate) fetched: VecDeque<Command>,
}

impl SingleSite {
    /// Starts a controller with this state.
    pub(crate) fn start(now: Instant, state: State, term: u64) -> Self {
        Self {
            leader: Leader::new(now, reign(&state, term)).watching_for_rollback(&state),
            term,
            started_with: state.revision,
            unheard: state.nodes.keys().cloned().collect(),
            is_proposing: false,
            fetched: VecDeque::new(),
            state,
        }
    }
}
