//! The records of jobs that have lost an attempt through no fault of their own.

use specs::id::GpuClass;
use specs::unit::Timestamp;

specs::message! {
    /// A job's right to the nodes of its last attempt, and to replacements. It lasts until another
    /// attempt has started.
    pub struct Repair {
        1 => class: GpuClass,
        /// When the end of the failed attempt was recorded, by the clock of leaders.
        2 => failed_at: Timestamp,
    }
}
