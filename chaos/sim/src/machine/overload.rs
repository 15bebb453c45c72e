//! Leaders that cannot keep up with their agents: they drop all reports and heartbeats, and know
//! it. Such a leader suspects only nodes that have been silent for a lease. Source:
//! `specs/decisions/large-sites.md`.

use federation_core::{Command, State};
use specs::unit::Instant;

use crate::world::network::MachineId;
use crate::world::{CtlRef, World};

/// An overload lasts this many suspicion timeouts, and recurs after that many.
const OVERLOAD_TIMEOUTS: u64 = 2;
const PERIOD_TIMEOUTS: u64 = 7;

impl World {
    pub(super) fn is_overloaded(&self) -> bool {
        let timeouts = self.now.0 / self.knobs.terms.suspect_node_after.0;
        self.has_overloads
            && !self.healing
            && timeouts % PERIOD_TIMEOUTS >= PERIOD_TIMEOUTS - OVERLOAD_TIMEOUTS
    }

    pub(super) fn drops_for_overload(&self, at: CtlRef, from: MachineId) -> bool {
        self.is_overloaded() && self.controller(at).leads() && self.node_id_of(at, from).is_some()
    }

    /// Checks the commands of one poll.
    pub(super) fn check_suspicions(
        &mut self,
        at: CtlRef,
        now: Instant,
        state: &State,
        commands: &[Command],
    ) {
        let Some(term) = self.controller(at).leadership.as_ref().filter(|_| self.is_overloaded())
        else {
            return;
        };
        let mut broken = Vec::new();
        for command in commands {
            let Command::SuspectNode(suspicion) = command else { continue };
            let silence = term.leader.silent_for(now, &suspicion.node);
            if silence < state.terms().node_lease {
                let detail = format!("{} is suspected after {silence}", suspicion.node);
                broken.push(("an overload causes no suspicion", detail));
            }
        }
        self.violate_all(broken);
    }
}
