//! Indexes that a controller keeps up to date while another one leads. A new leader that has them plans at
//! once, however long the queue is.

use super::Leader;
use super::placement::capacity::Capacity;
use super::queue::job_groups::JobGroups;
use crate::state::State;

/// Indexes that follow from the state alone and take long to make anew.
#[derive(Debug, Clone, Default)]
pub struct Standby {
    groups: JobGroups,
    capacity: Capacity,
}

impl Standby {
    /// Takes over what changed since the last time; of the queue only so much at a time.
    pub fn follow(&mut self, state: &State) {
        self.capacity.follow(state);
        self.groups.follow(state);
    }
}

impl Leader {
    /// Begins with the indexes that were kept while another one led.
    #[must_use]
    pub fn prepared(mut self, standby: Standby) -> Self {
        (self.groups, self.capacity) = (standby.groups, standby.capacity);
        self
    }

    /// The indexes that this controller's next term can use again.
    #[must_use]
    pub fn into_standby(self) -> Standby {
        Standby { groups: self.groups, capacity: self.capacity }
    }
}
