//! A store's imports and exports. It runs each try once, and repeats the outcome while it is ordered.

use specs::job::files::Folder;
use specs::unit::Millis;
use specs::wire::bucket::{
    BucketFailure, BucketOrder, BucketOutcome, BucketProgress, BucketStatus, BucketTryId,
    ImportedFiles,
};
use specs::wire::method::Method;
use specs::wire::store::WriteRequest;

use crate::world::World;
use crate::world::coverage::Mark;
use crate::world::data::{DataCall, StoreTry};
use crate::world::files::{Call, Purpose};

/// A leader moves the tries of a store that is down for this long.
const LONG_OUTAGE: Millis = Millis(35_000);
/// The chance that a store with a try crashes in one tick, in thousandths.
const CRASH_CHANCE: u64 = 4;

impl World {
    pub(super) fn follow_bucket_orders(&mut self, store: usize, orders: &[BucketOrder]) {
        let mut before = self.data.tries.remove(&store).unwrap_or_default();
        for order in orders {
            let running = before.remove(&order.id).unwrap_or_else(|| self.begin_try(store, order));
            self.data.tries.entry(store).or_default().insert(order.id, running);
        }
    }

    fn begin_try(&mut self, store: usize, order: &BucketOrder) -> StoreTry {
        let site = self.files.stores[store].site;
        let listing =
            if order.export.is_some() { Vec::new() } else { self.draw_input(site, &order.account) };
        let ends_at = self.now.after(Millis(self.data.rng.skewed(100, 5_000)));
        StoreTry { order: order.clone(), unsent: listing.clone(), listing, ends_at, outcome: None }
    }

    pub(super) fn bucket_statuses(&self, store: usize) -> Vec<BucketStatus> {
        let tries = self.data.tries.get(&store).into_iter().flatten();
        let progress = BucketProgress::default();
        tries
            .map(|(id, it)| BucketStatus { id: *id, progress, outcome: it.outcome.clone() })
            .collect()
    }

    pub(crate) fn run_tries(&mut self, store: usize) {
        let Some(mut tries) = self.data.tries.remove(&store).filter(|it| !it.is_empty()) else {
            return;
        };
        if !self.healing && self.data.rng.chance(CRASH_CHANCE) {
            self.faults += 1;
            self.mark(Mark::CrashesWithBucketTries);
            let down = self.data.rng.pick(&[Millis(300), Millis(3_000), LONG_OUTAGE]);
            return self.crash_store(store, down);
        }
        for (id, running) in tries.iter_mut().filter(|(_, it)| it.outcome.is_none()) {
            if let Some(folder) = running.unsent.first() {
                self.write_import(store, *id, folder.clone());
            } else if running.ends_at <= self.now {
                running.outcome = self.end_try(store, running);
            }
        }
        self.data.tries.insert(store, tries);
    }

    /// The store is its own caller.
    fn write_import(&mut self, store: usize, id: BucketTryId, folder: Folder) {
        let machine = self.files.stores[store].machine;
        let purpose = Purpose::Data(DataCall::Import { store, folder: folder.id.clone() });
        let write =
            WriteRequest { folder: Some(folder), part: None, placement: None, import: Some(id) };
        let call = Call { from: machine, to: machine, sent_at: self.now, purpose };
        self.call(call, Method::FolderBegin, &write);
    }

    /// None while no running store of the site has one of the folders to export.
    fn end_try(&mut self, store: usize, running: &StoreTry) -> Option<BucketOutcome> {
        if !self.healing && self.data.rng.chance(250) {
            self.mark(Mark::BucketTriesFailed);
            let message = "the server has failed".into();
            let is_permanent = self.data.rng.chance(200);
            return Some(BucketOutcome::Failed(BucketFailure { message, is_permanent }));
        }
        let Some((job, results)) = running.order.id.task.job.zip(running.order.export.as_ref())
        else {
            let folders = running.listing.clone();
            self.data.oracle.listings.push(folders.clone());
            return Some(BucketOutcome::Done(ImportedFiles {
                folders,
                ..ImportedFiles::default()
            }));
        };
        let site = self.files.stores[store].site;
        for part in results.all_parts() {
            self.files
                .stores_of(site)
                .find(|it| it.is_up && it.folders.contains_key(&part.folder.id))?;
        }
        let digests = results.all_parts().map(|part| part.folder.id.digest);
        self.data.oracle.exported.insert(job, digests.collect());
        Some(BucketOutcome::Done(ImportedFiles::default()))
    }
}
