//! Reads all folders of the store's site slowly, to find damage before a reader does.

use std::collections::BTreeSet;
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use fabric_files::block::BlockRef;
use fabric_files::directory::run_blocking;
use fabric_files::protocol::{block_path, scope_of};
use rustix::fs::{Advice, fadvise};
use specs::codec::Message;
use specs::fault::Fault;
use specs::job::files::{Digest, FolderId};
use specs::unit::Millis;

use crate::catalog::{FolderRecord, record_path};
use crate::store::{Store, repair};

/// About 32 MiB a second, or 19 TiB a week.
const BYTES_PER_MILLI: u64 = 32 << 10;
/// The pause after a small file, which costs a seek.
const FILE_PAUSE: Millis = Millis(10);
/// A pass is followed by a rest that is this many times as long, within the next two bounds.
const REST_FACTOR: u64 = 20;
const REST_MIN: Millis = Millis(30_000);
const CYCLE_MAX: Millis = Millis(7 * 86_400_000);
const PROBE_INTERVAL: Millis = Millis(5_000);
const PROBE_TIMEOUT: Millis = Millis(120_000);

struct ScrubPass<'a> {
    store: &'a Arc<Store>,
    scope: Digest,
    /// The blocks of that scope that were read. Its folders may share them.
    verified: BTreeSet<Digest>,
}

/// Never returns.
pub(crate) async fn run(store: &Arc<Store>) {
    futures::future::join3(scrub(store), probe_disk(store), repair::run(store)).await;
}

async fn scrub(store: &Arc<Store>) {
    // A store that restarts during each pass would otherwise never reach its last folders.
    let first = store.catalog().pick(store.env.random_u64());
    store.env.sleep(REST_MIN).await;
    if first.is_some() {
        scrub_after(store, first).await;
    }
    loop {
        let begun = store.now();
        scrub_after(store, None).await;
        let took = store.now().since(begun).0;
        let rest = took.saturating_mul(REST_FACTOR).min(CYCLE_MAX.0.saturating_sub(took));
        store.env.sleep(Millis(rest).max(REST_MIN)).await;
    }
}

/// Notices a disk that fails under a running store. Never returns.
async fn probe_disk(store: &Store) {
    loop {
        store.env.sleep(PROBE_INTERVAL).await;
        let directory = store.directory.clone();
        let mut probe = Box::pin(run_blocking(move || Ok(directory.has_failed())));
        let outcome = store.env.timeout(PROBE_TIMEOUT, &mut probe).await;
        store.has_failed_disk.store(!matches!(outcome, Ok(Ok(false))), Ordering::Relaxed);
        if outcome.is_err() {
            let _ = probe.await;
        }
    }
}

async fn scrub_after(store: &Arc<Store>, mut after: Option<FolderId>) {
    let mut pass = ScrubPass { store, scope: Digest::default(), verified: BTreeSet::new() };
    loop {
        let mut page = store.catalog().page(&store.site, after.as_ref());
        for id in &page {
            if let Err(fault) = pass.verify(id).await {
                tracing::warn!(
                    folder = %id.digest, %fault,
                    "cannot verify a folder; check the store's disk"
                );
            }
        }
        after = page.pop();
        if after.is_none() {
            return;
        }
    }
}

impl ScrubPass<'_> {
    async fn verify(&mut self, id: &FolderId) -> Result<(), Fault> {
        let manifest = self.store.catalog().get(id).map(|held| held.manifest.clone());
        let Some(manifest) = manifest else { return Ok(()) };
        if std::mem::replace(&mut self.scope, scope_of(id)) != self.scope {
            self.verified.clear();
        }
        let mut outcome = Ok(());
        for block in manifest.blocks().copied().collect::<Vec<_>>() {
            if !self.verified.insert(block.digest) {
                continue;
            }
            self.store
                .env
                .sleep(Millis(u64::from(block.bytes) / BYTES_PER_MILLI).max(FILE_PAUSE))
                .await;
            if self.store.catalog().get(id).is_none() {
                return outcome;
            }
            let store = self.store.clone();
            let id = id.clone();
            outcome = outcome.and(run_blocking(move || verify_block(&store, &id, block)).await);
        }
        self.store.env.sleep(FILE_PAUSE).await;
        let store = self.store.clone();
        let id = id.clone();
        outcome.and(run_blocking(move || repair_record(&store, &id)).await)
    }
}

fn verify_block(store: &Store, id: &FolderId, block: BlockRef) -> Result<(), Fault> {
    // The page cache would hide damage on the disk.
    if let Ok(file) =
        File::open(store.directory.path().join(block_path(scope_of(id), block.digest)))
    {
        let _ = fadvise(file, 0, None, Advice::DontNeed);
    }
    store.read_block(id, block).map(drop)
}

/// Writes the folder's record again if it differs from the one in memory.
fn repair_record(store: &Store, id: &FolderId) -> Result<(), Fault> {
    let _writer = store.record_writer.lock();
    let Some(held) = store.catalog().get(id).cloned() else { return Ok(()) };
    let path = record_path(id);
    let record = held.record();
    if store.directory.read_message::<FolderRecord>(&path).is_ok_and(|stored| stored == record) {
        return Ok(());
    }
    let catalog = store.catalog();
    if catalog.get(id).is_none() {
        return Ok(());
    }
    tracing::warn!(folder = %id.digest, "the record of a folder is damaged; writing it again");
    store.directory.write_durably(&path, &record.encode())
}
