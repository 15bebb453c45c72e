//! The restored main site fetches signed batches from its peer, while reports and orders continue.
//! In some runs, a month ends meanwhile.

use federation_core::{BatchFetch, Command, is_batch_with};
use specs::unit::{Instant, Millis};
use specs::usage::TimeSpan;
use specs::wire::client::BatchPage;

use super::world::transit::Holder;
use super::world::{AccessWorld, MAIN, PEER};
use crate::world::billing::{CLOCK_JUMP, WatchedMonth};
use crate::world::names::site_name;

/// The chances in a tick, in thousandths. Some fetches begin only after the recovery.
const STARTS: u64 = 10;
const STEPS: u64 = 200;
const FAILURES: u64 = 10;
const JUMPS_AT: Instant = Instant(30_000);

impl AccessWorld {
    pub(super) fn watch_month(&mut self) {
        let span = TimeSpan::month_of(self.wall);
        self.wall = span.end.before(Millis(self.rng.range(15_000, 60_000)));
        self.month = Some(WatchedMonth { span, ..WatchedMonth::default() });
    }

    pub(super) fn pass_month_end(&mut self) {
        if self.month.is_some() && self.now == JUMPS_AT {
            self.wall = self.wall.after(CLOCK_JUMP);
            self.restart_from_disk();
        }
    }

    pub(super) fn fetch_batches(&mut self) {
        let Some(fetch) = BatchFetch::new(&self.sites[MAIN].state, &site_name(PEER)) else {
            return;
        };
        let is_cut = self.transit.is_cut(Holder::Peer, self.now)
            || self.trusted_key(Holder::Peer) != self.site_key();
        if self.sites[MAIN].fetched.is_empty() && !is_cut && self.rng.chance(STARTS) {
            self.sites[MAIN].fetched = self.compare_journals(fetch).into();
        }
        if self.has_faults() && self.rng.chance(FAILURES) {
            self.sites[MAIN].fetched.clear();
        }
        if self.rng.chance(STEPS)
            && let Some(command) = self.sites[MAIN].fetched.pop_front()
        {
            // A repeated command must change nothing.
            self.commit_now(MAIN, vec![command.clone(), command]);
        }
    }

    fn compare_journals(&self, mut fetch: BatchFetch) -> Vec<Command> {
        self.usage[MAIN].iter().for_each(|entry| fetch.handle_own_entry(entry));
        let peer = &self.sites[PEER];
        let unsettled = peer.leader.unsettled_usage(self.now, &peer.state, &site_name(MAIN));
        let mut batches = self.usage[PEER].clone();
        batches.retain(|entry| is_batch_with(entry, &site_name(MAIN)));
        fetch.handle_page(BatchPage { unsettled, batches, ..BatchPage::default() }, self.wall)
    }
}
