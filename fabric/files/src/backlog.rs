//! Which waiting parts of one node and attempt are dropped when newer ones arrive. A job may save
//! faster than its checkpoints can be sent.

use specs::wire::parts::{Part, PartKind};

use crate::block::digest;

/// Most shards that wait. Every node has to send the same label for a checkpoint to be complete.
const SHARDS_WAITING_MAX: usize = 3;

/// The position of a part that is not worth sending. `waiting` is ordered by age, the newest last.
#[must_use]
pub fn superseded(waiting: &[&Part]) -> Option<usize> {
    let newest = waiting.last()?;
    let older = waiting[..waiting.len() - 1].iter().enumerate();
    let mut alike = older.filter(|(_, part)| part.kind == newest.kind);
    if newest.kind != PartKind::Checkpoint || newest.label.is_empty() {
        return alike.next().map(|(position, _)| position);
    }
    if alike.clone().count() < SHARDS_WAITING_MAX {
        return None;
    }
    // All nodes rank the labels alike, so they tend to keep the same ones.
    alike.min_by_key(|(_, part)| digest(part.label.as_bytes())).map(|(position, _)| position)
}
