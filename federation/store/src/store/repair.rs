//! Replaces a damaged block with that of another store. The folder stays readable meanwhile, so two
//! copies with different damage repair each other. If no store supplies the block, its folders
//! leave the inventory, and the leader orders new copies.

use std::collections::VecDeque;
use std::sync::Arc;

use fabric_files::block::BlockRef;
use fabric_files::directory::run_blocking;
use fabric_files::protocol::{BlockRequest, FolderOpened, call};
use fabric_quic::connection::CallError;
use parking_lot::Mutex;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::job::files::FolderId;
use specs::unit::Millis;
use specs::wire::method::Method;
use specs::wire::parts::StoreAddress;
use tokio::sync::Notify;

use crate::store::Store;

/// Most blocks that wait. A new copy is the faster repair for more damage.
const QUEUED_MAX: usize = 64;
const FETCH_TIMEOUT: Millis = Millis(10_000);

#[derive(Default)]
pub(crate) struct RepairQueue {
    /// The first is being repaired.
    blocks: Mutex<VecDeque<DamagedBlock>>,
    added: Notify,
}

#[derive(Clone, PartialEq)]
struct DamagedBlock {
    folder: FolderId,
    block: BlockRef,
}

impl RepairQueue {
    /// Returns false if the queue is full.
    pub(super) fn push(&self, folder: &FolderId, block: BlockRef) -> bool {
        let damaged = DamagedBlock { folder: folder.clone(), block };
        let mut blocks = self.blocks.lock();
        if blocks.contains(&damaged) {
            return true;
        }
        if blocks.len() >= QUEUED_MAX {
            return false;
        }
        blocks.push_back(damaged);
        self.added.notify_one();
        true
    }
}

/// Never returns.
pub(super) async fn run(store: &Arc<Store>) {
    loop {
        let next = store.repairs.blocks.lock().front().cloned();
        let Some(damaged) = next else {
            store.repairs.added.notified().await;
            continue;
        };
        let is_repaired = repair(store, &damaged).await;
        // If the folder was deleted meanwhile, the next read of the block queues it for another.
        if !is_repaired && store.catalog().get(&damaged.folder).is_some() {
            store.catalog().remove_damaged(&damaged.folder, damaged.block, store.now());
        }
        store.repairs.blocks.lock().pop_front();
    }
}

/// Returns true if the block is intact again.
async fn repair(store: &Arc<Store>, damaged: &DamagedBlock) -> bool {
    let manifest = store.catalog().get(&damaged.folder).map(|held| held.manifest.clone());
    let position = manifest.and_then(|it| it.blocks().position(|it| *it == damaged.block));
    let Some(position) = position.and_then(|it| u32::try_from(it).ok()) else { return false };
    for sibling in store.link.stores_of(&store.site).unwrap_or_default() {
        let fetching = Box::pin(fetch(store, &sibling, damaged.clone(), position));
        if matches!(store.env.timeout(FETCH_TIMEOUT, fetching).await, Ok(Ok(()))) {
            tracing::warn!(
                block = %damaged.block.digest, source = %sibling.name,
                "a damaged block was replaced from another store; check this store's disk"
            );
            return true;
        }
    }
    false
}

async fn fetch(
    store: &Arc<Store>,
    sibling: &StoreAddress,
    damaged: DamagedBlock,
    position: u32,
) -> Result<(), Fault> {
    let connection = store.link.connect(&store.site, sibling).await?;
    let FolderOpened { session, .. } =
        call(&connection, Method::FolderOpen, &damaged.folder).await?;
    let request = BlockRequest { session, position }.encode();
    let encoded =
        connection.call(Method::BlockGet, request, None).await.map_err(CallError::into_fault)?;
    let store = store.clone();
    run_blocking(move || install(&store, &damaged, &encoded)).await
}

/// Blocks on the disk.
fn install(store: &Store, damaged: &DamagedBlock, encoded: &[u8]) -> Result<(), Fault> {
    let DamagedBlock { folder, block } = damaged;
    block.decode_block(encoded)?;
    let temporary = store.directory.write_temporary(encoded)?;
    let mut catalog = store.catalog();
    if catalog.get(folder).is_some() {
        return catalog.install_block(folder, *block, &temporary);
    }
    drop(catalog);
    // The next start deletes what is left.
    let _ = std::fs::remove_file(temporary);
    Err(Fault::new(FaultCode::NotFound, "the folder was deleted"))
}
