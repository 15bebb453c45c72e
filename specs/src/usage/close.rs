//! The messages by which two sites agree that months have no further records. See
//! `specs/decisions/usage.md`.

use alloc::vec::Vec;

use super::calendar::TimeSpan;
use crate::codec::Blob;
use crate::id::SiteId;
use crate::unit::Timestamp;

crate::message! {
    /// A batch that no other names as its predecessor. A host has one for each month with records,
    /// and may have more after a restore.
    #[derive(PartialOrd, Ord)]
    pub struct LastBatch {
        /// The month's start.
        1 => month: Timestamp,
        2 => host: SiteId,
        3 => number: u64,
    }

    /// Closes whole months in both directions.
    pub struct MonthClose {
        /// The site whose name sorts first. It also signs first.
        1 => first: SiteId,
        2 => second: SiteId,
        /// They begin where the preceding close ends.
        3 => months: TimeSpan,
        4 => last_batches: Vec<LastBatch>,
        5 => first_signature: Blob,
        6 => second_signature: Blob,
        /// Present if the peering has ended at this time, within the last of the months. The close
        /// then covers only the records up to it.
        2000 => departed_at: Option<Timestamp>,
    }

    /// The part of a report that closes months. Most reports have only the first field.
    #[derive(Default)]
    pub struct ClosingReport {
        /// The end of the sender's last close.
        1 => closed_until: Timestamp,
        /// From the second site, unsigned: the months that it could close.
        2 => draft: Option<MonthClose>,
        /// From the first site, with its signature: the months that both can close.
        3 => proposal: Option<MonthClose>,
        /// With both signatures: the next close that the recipient lacks.
        4 => signed: Option<MonthClose>,
        /// The sender has agreed to end the peering, and can bill nothing more.
        2000 => is_departing: bool,
        /// It has stored the close of that departure.
        2001 => has_departure_close: bool,
    }
}
