//! Tests whether a GPU may accept new work, and whether the site requires proofs.

use specs::gpu::{GpuState, InventorySource};
use specs::site::Trust;
use specs::version::ClusterVersion;

use crate::state::{Gpu, Node, State};

/// The site version that introduces this feature.
pub const SINCE: ClusterVersion = ClusterVersion::HEALTH;

/// Whether a GPU may accept new work, or why not. If several variants apply, the last one wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    Ready,
    /// Its agent does not report it as healthy: it is new, or suspect.
    Unproven,
    /// It is being burnt in, or will be.
    BurnIn,
    /// Its agent is resetting it.
    Resetting,
    /// Its agent has taken it out of service.
    Quarantined,
    /// An operator has taken it out of service, or the site has because it is slower than others.
    Cordoned,
}

impl Gpu {
    #[must_use]
    pub fn availability(&self) -> Availability {
        if self.withheld.is_some() {
            return Availability::Cordoned;
        }
        let is_burnt_in = self.burn_in_request.is_some() || self.permit.is_some();
        match self.condition.as_ref().map(|condition| condition.state) {
            Some(GpuState::Quarantined | GpuState::Rma) => Availability::Quarantined,
            Some(GpuState::Resetting) => Availability::Resetting,
            _ if is_burnt_in => Availability::BurnIn,
            Some(
                GpuState::Discovered | GpuState::BurningIn | GpuState::Healthy | GpuState::Suspect,
            ) => Availability::Unproven,
            None => Availability::Ready,
        }
    }

    /// True if something new may run on it.
    #[must_use]
    pub fn is_fit(&self) -> bool {
        self.availability() == Availability::Ready
    }

    /// True if a check has found a fault, or a reason to suspect one.
    pub fn has_failed(&self) -> bool {
        let state = self.condition.as_ref().map(|condition| condition.state);
        self.is_quarantined() || state == Some(GpuState::Suspect)
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        let state = self.condition.as_ref().map(|condition| condition.state);
        matches!(state, Some(GpuState::Quarantined | GpuState::Rma))
    }
}

/// True if the site requires proofs.
#[must_use]
pub fn asks_for_proofs(state: &State) -> bool {
    trust(state).is_some()
}

pub fn trust(state: &State) -> Option<Trust> {
    state.site.as_ref().and_then(|spec| spec.trust).filter(|_| state.version >= SINCE)
}

/// True if the node's GPUs are trusted as declared: nothing can burn them in.
pub fn are_taken_as_declared(state: &State, node: &Node) -> bool {
    let declared = (Some(Trust::Declared), Some(InventorySource::Declared));
    (trust(state), node.source) == declared
}
