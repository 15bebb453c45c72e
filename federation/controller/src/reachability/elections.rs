//! Counts the recent elections that this controller has seen, for `federation doctor`.

use std::collections::VecDeque;

use parking_lot::Mutex;
use specs::unit::{Instant, Millis};

const COUNTED_FOR: Millis = Millis(3_600_000);

/// The terms that have had a leader, each with the time at which it became known here.
#[derive(Debug, Default)]
pub(crate) struct RecentElections(Mutex<VecDeque<(u64, Instant)>>);

impl RecentElections {
    pub(crate) fn note(&self, now: Instant, term: u64) {
        let mut terms = self.0.lock();
        if terms.back().is_none_or(|(last, _)| *last < term) {
            terms.retain(|(_, at)| now.since(*at) < COUNTED_FOR);
            terms.push_back((term, now));
        }
    }

    pub(crate) fn in_last_hour(&self, now: Instant) -> u64 {
        self.0.lock().iter().filter(|(_, at)| now.since(*at) < COUNTED_FOR).count() as u64
    }
}
