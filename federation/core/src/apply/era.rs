//! The eras of revisions and ids.

/// An era is a range of ids and revisions; each restore begins one. It has room for 2^36 of each
/// kind: 100,000 per second for a week, for each minute between two restores.
const ERA_BITS: u32 = 36;

/// The era of a revision or an id.
pub(crate) fn era(number: u64) -> u64 {
    number >> ERA_BITS
}

pub(crate) fn first_of_era(era: u64) -> u64 {
    era << ERA_BITS
}
