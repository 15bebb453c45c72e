//! The state that the parts of a store share, and its operations on folders.

pub(crate) mod cache_check;
pub(crate) mod repair;
pub(crate) mod scrub;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use fabric_files::block::BlockRef;
use fabric_files::manifest::Manifest;
use fabric_files::protocol::{block_path, scope_of};
use fabric_files::send::FolderSource;
use fabric_quic::env::Env;
use parking_lot::{Mutex, MutexGuard};
use rustix::io::Errno;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::job::files::{Folder, FolderId, size_text};
use specs::unit::Instant;
use specs::wire::parts::Part;
use specs::wire::store::StoreSpace;
use tokio::sync::Notify;

use crate::catalog::{Catalog, HeldFolder};
use crate::disk::{FOLDERS, StoreDirectory, disk_fault};
use crate::link::Link;
use crate::space::{DiskSpace, SpaceLimits};

pub(crate) struct Store {
    pub(crate) env: Env,
    pub(crate) site: SiteId,
    pub(crate) limits: SpaceLimits,
    pub(crate) directory: Arc<StoreDirectory>,
    pub(crate) catalog: Mutex<Catalog>,
    /// Held while the record of a folder is rewritten.
    pub(crate) record_writer: Mutex<()>,
    /// The folders that the log may have already, and whose parts are not saved here yet.
    pub(crate) recording: Mutex<BTreeSet<FolderId>>,
    /// Held while space is reserved for a write.
    pub(crate) offer_turn: tokio::sync::Mutex<()>,
    pub(crate) link: Link,
    pub(crate) repairs: repair::RepairQueue,
    /// The last probe of the disk has failed, or takes too long.
    pub(crate) has_failed_disk: AtomicBool,
    /// Makes the next report due.
    pub(crate) report_due: Notify,
}

specs::collections!(Store: catalog.lock(), recording.lock(), link);

/// A folder of this store, as the source of a transfer.
pub(crate) struct StoredSource {
    pub(crate) store: Arc<Store>,
    pub(crate) held: HeldFolder,
}

impl Store {
    pub(crate) fn now(&self) -> Instant {
        self.env.clock.now()
    }

    pub(crate) fn catalog(&self) -> MutexGuard<'_, Catalog> {
        self.catalog.lock()
    }

    /// The most that it may hold at present.
    pub(crate) fn capacity(&self) -> u64 {
        let disk = self.limits.reserve_bytes.and_then(|_| DiskSpace::of(self.directory.path()));
        self.limits.capacity(self.catalog().stored_bytes(), disk)
    }

    /// Adds the reserve to a fault about space, unless a lower limit is configured.
    pub(crate) fn explain(&self, fault: Fault) -> Fault {
        if self.capacity() < self.limits.max_bytes { self.limits.explain(fault) } else { fault }
    }

    pub(crate) fn space(&self) -> StoreSpace {
        let disk = DiskSpace::of(self.directory.path());
        let catalog = self.catalog();
        let capacity = self.limits.capacity(catalog.stored_bytes(), disk);
        let unused = capacity.saturating_sub(catalog.used_bytes());
        StoreSpace {
            available_bytes: disk.map_or(unused, |disk| disk.free_bytes.min(unused)),
            guest_bytes: catalog.guest_bytes(),
            idle_guest_bytes: catalog.idle_guest_bytes(),
            guest_bytes_max: self.limits.guest_bytes_max(capacity),
        }
    }

    /// Counts a stored or pinned folder against the limit for the inputs of guests.
    pub(crate) fn admit_guest_input(
        &self,
        id: &FolderId,
        manifest: &Arc<Manifest>,
    ) -> Result<(), Fault> {
        let max_bytes = self.limits.guest_bytes_max(self.capacity());
        if self.catalog().admit_guest_input(id, manifest, max_bytes, self.now()) {
            return Ok(());
        }
        let limit = size_text(max_bytes);
        let message = format!("the inputs of guests have reached the store's limit of {limit}");
        Err(Fault::new(FaultCode::DiskFull, message))
    }

    pub(crate) fn source(self: &Arc<Self>, id: &FolderId) -> Result<StoredSource, Fault> {
        let held = self.catalog().touch(id, self.now(), Instant::ZERO).cloned();
        let held = held
            .ok_or_else(|| Fault::new(FaultCode::NotFound, "the store does not have the folder"))?;
        Ok(StoredSource { store: self.clone(), held })
    }

    /// Reads and verifies an encoded block. A damaged one is repaired in the background, or
    /// removed with its folders. Blocks on the disk.
    pub(crate) fn read_block(&self, id: &FolderId, block: BlockRef) -> Result<Vec<u8>, Fault> {
        let path = block_path(scope_of(id), block.digest);
        let encoded = match self.directory.read(&path) {
            Err(error) if !self.is_lost(&error) => {
                // The reader tries another store.
                return Err(Fault {
                    code: FaultCode::Unreachable,
                    ..disk_fault("read", &path, &error)
                });
            }
            read => read.unwrap_or_default(),
        };
        if block.decode_block(&encoded).is_ok() {
            return Ok(encoded);
        }
        // A manifest may state a wrong size for a sound block that other folders have too.
        if !fabric_files::block::has_digest(&encoded, block.digest) {
            self.handle_damage(id, block);
        }
        Err(Fault::new(FaultCode::Unreachable, "the store has lost a block of the folder"))
    }

    fn handle_damage(&self, id: &FolderId, block: BlockRef) {
        let is_queued = id.home == self.site && self.has_siblings() && self.repairs.push(id, block);
        if !is_queued {
            self.catalog().remove_damaged(id, block, self.now());
        }
    }

    /// True if another store of the site is up.
    pub(crate) fn has_siblings(&self) -> bool {
        self.link.stores_of(&self.site).is_some_and(|siblings| !siblings.is_empty())
    }

    /// True if a block is gone, or is on a bad sector. An error of the whole disk may pass, and a
    /// site's only store keeps what an operator may still recover.
    fn is_lost(&self, error: &io::Error) -> bool {
        let is_bad_sector = Errno::from_io_error(error) == Some(Errno::IO)
            && self.has_siblings()
            && !self.directory.has_failed();
        is_bad_sector || error.kind() == io::ErrorKind::NotFound
    }

    /// Writes the record of a folder whose blocks are synced, with `part` in addition to its parts.
    /// Blocks on the disk.
    pub(crate) fn save_folder(
        &self,
        folder: &Folder,
        manifest: Arc<Manifest>,
        part: Option<&Part>,
    ) -> Result<(), Fault> {
        let _writer = self.record_writer.lock();
        let now = self.now();
        let known = self.catalog().get(&folder.id).cloned();
        if known.as_ref().is_some_and(|held| part.is_none_or(|part| held.parts.contains(part))) {
            return Ok(());
        }
        let new = HeldFolder {
            folder: folder.clone(),
            manifest,
            parts: Vec::new(),
            used_at: now,
            confirmed_at: now,
            keep_until: now,
        };
        let mut held = known.unwrap_or(new);
        if let Some(part) = part {
            held.parts.retain(|known| known.kind != part.kind || known.rank != part.rank);
            held.parts.push(part.clone());
        }
        let temporary = self.directory.write_temporary(&held.record().encode())?;
        self.catalog().install_folder(held, &temporary)?;
        self.directory.sync_folder(Path::new(FOLDERS))
    }

    /// Deletes folders on a decision that was requested at `asked_at`. Returns their number. Blocks on
    /// the disk.
    pub(crate) fn delete(&self, ids: &[FolderId], asked_at: Instant) -> usize {
        let deleted = ids.iter().filter(|id| self.catalog().delete(id, asked_at)).count();
        self.empty_trash();
        deleted
    }

    /// Blocks on the disk.
    pub(crate) fn empty_trash(&self) {
        let trash = self.catalog().take_trash();
        for path in trash {
            // The next start deletes what is left.
            let _ = std::fs::remove_file(path);
        }
    }
}

impl FolderSource for StoredSource {
    fn rank(&self) -> u32 {
        self.held.parts.last().map_or(0, |part| part.rank)
    }

    fn manifest(&self) -> &Manifest {
        &self.held.manifest
    }

    fn read_block(&self, position: u32) -> Result<Vec<u8>, Fault> {
        let block = self.held.manifest.block(position);
        let block = block
            .ok_or_else(|| Fault::new(FaultCode::InvalidArgument, "there is no such block"))?;
        self.store.read_block(&self.held.folder.id, block)
    }

    /// A file that is unreadable or too long is verified, which handles its damage.
    fn read_unverified(&self, position: u32) -> Result<Vec<u8>, Fault> {
        if let Some(block) = self.held.manifest.block(position)
            && let path = block_path(scope_of(&self.held.folder.id), block.digest)
            && let Ok(encoded) = self.store.directory.read(&path)
            && encoded.len() <= 1 + block.bytes as usize
        {
            return Ok(encoded);
        }
        self.read_block(position)
    }
}
