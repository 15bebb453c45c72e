//! The space and the blocks that an import holds until its folder is recorded.

use std::sync::Arc;

use fabric_files::block::{BlockRef, encode};
use fabric_files::manifest::Manifest;
use parking_lot::Mutex;
use specs::fault::Fault;
use specs::job::files::FolderId;

use crate::store::Store;

/// Dropping it leaves its blocks as the rest of a write, for the next try.
pub(super) struct ImportReservation {
    store: Arc<Store>,
    /// The id of the folder, without its digest.
    pub(super) owner: FolderId,
    held: Mutex<HeldSpace>,
}

#[derive(Default)]
struct HeldSpace {
    blocks: Manifest,
    /// The space for blocks that have not arrived.
    reserved_bytes: u64,
}

impl ImportReservation {
    pub(super) fn new(store: Arc<Store>, owner: FolderId) -> Self {
        Self { store, owner, held: Mutex::default() }
    }

    /// Sets the space for the blocks that have not arrived.
    pub(super) fn resize(&self, bytes: u64) {
        let mut held = self.held.lock();
        let mut catalog = self.store.catalog();
        catalog.unreserve(held.reserved_bytes);
        catalog.reserve(bytes);
        held.reserved_bytes = bytes;
    }

    /// Keeps a block of the account. Returns false if the store does not have it.
    pub(super) fn keep(&self, block: BlockRef) -> bool {
        let mut held = self.held.lock();
        let mut catalog = self.store.catalog();
        let is_stored = catalog.missing(&self.owner, &only(block)).is_empty();
        if is_stored {
            catalog.acquire(&self.owner, &only(block));
            held.blocks.content.push(block);
        }
        is_stored
    }

    /// Stores a block in the reserved space. Blocks on the disk.
    pub(super) fn write(&self, block: BlockRef, content: &[u8]) -> Result<(), Fault> {
        let store = &self.store;
        self.assign_space(block);
        if store.catalog().missing(&self.owner, &only(block)).is_empty() {
            return Ok(());
        }
        let encoded = encode(content);
        store.limits.check_reserve(store.directory.path(), encoded.len() as u64)?;
        let temporary = store.directory.write_temporary(&encoded)?;
        store.catalog().install_block(&self.owner, block, &temporary)
    }

    fn assign_space(&self, block: BlockRef) {
        let mut held = self.held.lock();
        let mut catalog = self.store.catalog();
        let bytes = held.reserved_bytes.min(block.bytes.into());
        catalog.unreserve(bytes);
        catalog.acquire(&self.owner, &only(block));
        held.reserved_bytes -= bytes;
        held.blocks.content.push(block);
    }
}

impl Drop for ImportReservation {
    fn drop(&mut self) {
        self.resize(0);
        self.store.catalog().release(&self.owner, &self.held.get_mut().blocks, self.store.now());
    }
}

fn only(block: BlockRef) -> Manifest {
    Manifest { listing: Vec::new(), content: vec![block] }
}
