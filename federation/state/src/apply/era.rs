//! The eras of revisions and ids.

use crate::state::State;

/// An era is a range of ids and revisions; each restore begins one. It has room for 2^36 of each
/// kind: 100,000 per second for a week, for each minute between two restores.
const ERA_BITS: u32 = 36;

/// The era of a revision or an id.
pub fn era(number: u64) -> u64 {
    number >> ERA_BITS
}

pub fn first_of_era(era: u64) -> u64 {
    era << ERA_BITS
}

/// The era in the orders of stores. It differs between two restores of one backup, even within a
/// minute, so each makes the stores record their folders.
pub fn store_era(state: &State) -> u64 {
    era(state.revision.0).saturating_add(state.last_restore.map_or(0, |it| it.at.0))
}
