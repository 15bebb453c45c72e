//! What a store holds: folders, their blocks, and the space that these use or have reserved.
//!
//! # Invariants
//! * A block is counted once for each folder and each write that names it. A block that nothing names
//!   is the rest of an interrupted write, and stays until its space is needed.
//! * Files get and lose their names under the catalog's lock, so the two agree.

mod guest_copies;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fabric_files::block::{BlockRef, digest};
use fabric_files::manifest::Manifest;
use fabric_files::protocol::{block_path, scope_of};
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::job::files::{Digest, Folder, FolderId};
use specs::unit::Instant;
use specs::wire::parts::Part;
use specs::wire::store::PAGE_FOLDERS_MAX;

use crate::disk::{BLOCKS, FOLDERS, StoreDirectory};
use crate::guest_inputs::GuestInputs;

/// A block uses at least one page of the disk.
const BLOCK_BYTES_MIN: u64 = 4_096;

specs::message! {
    /// The file of a folder.
    pub struct FolderRecord {
        1 => folder: Folder,
        2 => manifest: Blob,
        /// The parts that the site's log has accepted with this folder. They are recorded again after
        /// a restore.
        3 => parts: Vec<Part>,
    }
}

#[derive(Clone)]
pub(crate) struct HeldFolder {
    pub(crate) folder: Folder,
    pub(crate) manifest: Arc<Manifest>,
    pub(crate) parts: Vec<Part>,
    /// When it was last written, read, or named by its home.
    pub(crate) used_at: Instant,
    /// When its home last answered that it may stay here.
    pub(crate) confirmed_at: Instant,
    /// Orders that were requested before this time do not delete it.
    pub(crate) keep_until: Instant,
}

impl HeldFolder {
    pub(crate) fn record(&self) -> FolderRecord {
        let manifest = Blob(self.manifest.encode());
        FolderRecord { folder: self.folder.clone(), manifest, parts: self.parts.clone() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BlockKey {
    pub(crate) scope: Digest,
    pub(crate) digest: Digest,
}

struct BlockUse {
    bytes: u64,
    references: u32,
    is_stored: bool,
}

pub(crate) struct Catalog {
    directory: Arc<StoreDirectory>,
    folders: BTreeMap<FolderId, HeldFolder>,
    blocks: BTreeMap<BlockKey, BlockUse>,
    /// Stored blocks without references, and since when.
    orphans: BTreeMap<BlockKey, Instant>,
    /// The number of writes and of parts in the outbox that need each folder.
    pins: BTreeMap<FolderId, u32>,
    used_bytes: u64,
    /// The part of `used_bytes` that is reserved for blocks that have not arrived.
    reserved_bytes: u64,
    /// Stored folders and writes in progress.
    guest_inputs: GuestInputs,
    idle_guest_bytes: u64,
    /// Inputs of guests that were offered, and are not stored.
    interrupted: BTreeMap<FolderId, Arc<Manifest>>,
    /// Discarded files. They are deleted outside the lock.
    trash: Vec<PathBuf>,
}

specs::collections!(Catalog: folders, blocks, orphans, pins, guest_inputs, interrupted, trash);

impl Catalog {
    /// Reads the directory. A folder with a damaged record or a missing block is dropped.
    pub(crate) fn load(
        directory: Arc<StoreDirectory>,
        now: Instant,
        keep_until: Instant,
    ) -> Result<Self, Fault> {
        let mut catalog = Self {
            directory: directory.clone(),
            folders: BTreeMap::new(),
            blocks: BTreeMap::new(),
            orphans: BTreeMap::new(),
            pins: BTreeMap::new(),
            used_bytes: 0,
            reserved_bytes: 0,
            guest_inputs: GuestInputs::default(),
            idle_guest_bytes: 0,
            interrupted: BTreeMap::new(),
            trash: Vec::new(),
        };
        let mut stored = stored_blocks(&directory)?;
        for name in directory.list(Path::new(FOLDERS))? {
            let path = Path::new(FOLDERS).join(name);
            match read_record(&directory, &path, &stored) {
                Ok((record, manifest)) => {
                    catalog.acquire(&record.folder.id, &manifest);
                    let FolderRecord { folder, parts, .. } = record;
                    let held = HeldFolder {
                        folder,
                        manifest: Arc::new(manifest),
                        parts,
                        used_at: now,
                        confirmed_at: now,
                        keep_until,
                    };
                    catalog.folders.insert(held.folder.id.clone(), held);
                }
                Err(fault) if fault.code == FaultCode::InvalidArgument => {
                    tracing::error!(
                        %fault,
                        "cannot load a damaged folder; deleting it, so its files are lost unless \
                         another store has them"
                    );
                    catalog.trash.extend(directory.discard(&path));
                }
                Err(fault) => return Err(fault),
            }
        }
        for (key, block) in &mut catalog.blocks {
            block.is_stored = stored.remove(key);
        }
        catalog.reserved_bytes = 0;
        for key in stored {
            let file = directory.path().join(block_path(key.scope, key.digest)).metadata();
            let bytes = file.map_or(0, |file| file.len()).max(BLOCK_BYTES_MIN);
            catalog.blocks.insert(key, BlockUse { bytes, references: 0, is_stored: true });
            catalog.orphans.insert(key, now);
            catalog.used_bytes += bytes;
        }
        Ok(catalog)
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.used_bytes
    }

    /// The used bytes that are on the disk.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.used_bytes - self.reserved_bytes
    }

    pub(crate) fn guest_bytes(&self) -> u64 {
        self.guest_inputs.bytes()
    }

    /// Counts the folders of other homes as inputs of guests, except for the parts in the outbox.
    pub(crate) fn count_guest_inputs(&mut self, own: &SiteId) {
        for (id, held) in &self.folders {
            if id.home != *own && !self.pins.contains_key(id) {
                self.guest_inputs.insert(id, &held.manifest);
            }
        }
    }

    /// Counts a stored or pinned folder as the input of a guest. To stay within `max_bytes`, it
    /// deletes the inputs that no home needs, the oldest first. Returns false if that is not enough.
    pub(crate) fn admit_guest_input(
        &mut self,
        id: &FolderId,
        manifest: &Arc<Manifest>,
        max_bytes: u64,
        now: Instant,
    ) -> bool {
        if self.guest_inputs.contains(id) {
            return true;
        }
        self.guest_inputs.insert(id, manifest);
        if self.guest_bytes() <= max_bytes {
            return true;
        }
        for other in self.oldest_first(|it| it != id && self.guest_inputs.contains(it)) {
            if self.delete(&other, now) && self.guest_bytes() <= max_bytes {
                return true;
            }
        }
        self.guest_inputs.remove(id);
        false
    }

    fn oldest_first(&self, is_selected: impl Fn(&FolderId) -> bool) -> Vec<FolderId> {
        let mut selected: Vec<_> = self.folders.iter().filter(|(id, _)| is_selected(id)).collect();
        selected.sort_by_key(|(_, held)| held.used_at);
        selected.into_iter().map(|(id, _)| id.clone()).collect()
    }

    pub(crate) fn get(&self, id: &FolderId) -> Option<&HeldFolder> {
        self.folders.get(id)
    }

    /// Marks the folder as used, and keeps it until that time at least.
    pub(crate) fn touch(
        &mut self,
        id: &FolderId,
        now: Instant,
        keep_until: Instant,
    ) -> Option<&HeldFolder> {
        let held = self.folders.get_mut(id)?;
        held.used_at = now;
        held.keep_until = held.keep_until.max(keep_until);
        Some(held)
    }

    pub(crate) fn pin(&mut self, id: &FolderId) {
        *self.pins.entry(id.clone()).or_default() += 1;
    }

    pub(crate) fn unpin(&mut self, id: &FolderId) {
        let Some(count) = self.pins.get_mut(id) else { return };
        *count -= 1;
        if *count > 0 {
            return;
        }
        self.pins.remove(id);
        if !self.folders.contains_key(id) {
            self.note_interruption(id);
            self.guest_inputs.remove(id);
        }
    }

    /// Adds a reference to each block of the manifest, which reserves the space for missing ones.
    pub(crate) fn acquire(&mut self, id: &FolderId, manifest: &Manifest) {
        let scope = scope_of(id);
        for block in manifest.blocks() {
            let key = BlockKey { scope, digest: block.digest };
            self.orphans.remove(&key);
            let entry = self.blocks.entry(key).or_insert_with(|| {
                self.used_bytes += space_of(block);
                self.reserved_bytes += space_of(block);
                BlockUse { bytes: space_of(block), references: 0, is_stored: false }
            });
            entry.references += 1;
        }
    }

    /// Undoes [`Catalog::acquire`]. Stored blocks stay for the next try.
    pub(crate) fn release(&mut self, id: &FolderId, manifest: &Manifest, now: Instant) {
        let scope = scope_of(id);
        for key in manifest.blocks().map(|block| BlockKey { scope, digest: block.digest }) {
            let Some(block) = self.blocks.get_mut(&key) else { continue };
            block.references -= 1;
            if block.references == 0 && block.is_stored {
                self.orphans.insert(key, now);
            } else if block.references == 0 {
                self.used_bytes -= block.bytes;
                self.reserved_bytes -= block.bytes;
                self.blocks.remove(&key);
            }
        }
    }

    /// Reserves space for blocks whose digests are not known yet.
    pub(crate) fn reserve(&mut self, bytes: u64) {
        self.used_bytes += bytes;
        self.reserved_bytes += bytes;
    }

    /// Undoes [`Catalog::reserve`].
    pub(crate) fn unreserve(&mut self, bytes: u64) {
        self.used_bytes -= bytes;
        self.reserved_bytes -= bytes;
    }

    /// The first position of each block that is not stored.
    pub(crate) fn missing(&self, id: &FolderId, manifest: &Manifest) -> Vec<u32> {
        let scope = scope_of(id);
        let mut seen = BTreeSet::new();
        let missing = (0..).zip(manifest.blocks()).filter(|(_, block)| {
            let known = self.blocks.get(&BlockKey { scope, digest: block.digest });
            known.is_none_or(|it| !it.is_stored) && seen.insert(block.digest)
        });
        missing.map(|(position, _)| position).collect()
    }

    /// Gives the synced file of a block its name. The caller holds a reference to the block.
    pub(crate) fn install_block(
        &mut self,
        id: &FolderId,
        block: BlockRef,
        temporary: &Path,
    ) -> Result<(), Fault> {
        let key = BlockKey { scope: scope_of(id), digest: block.digest };
        self.directory.install(temporary, &block_path(key.scope, key.digest))?;
        if let Some(known) = self.blocks.get_mut(&key).filter(|known| !known.is_stored) {
            known.is_stored = true;
            self.reserved_bytes -= known.bytes;
        }
        Ok(())
    }

    /// Adds or replaces a folder. `temporary` is the synced file with its [`FolderRecord`].
    pub(crate) fn install_folder(
        &mut self,
        held: HeldFolder,
        temporary: &Path,
    ) -> Result<(), Fault> {
        let id = held.folder.id.clone();
        self.directory.install(temporary, &record_path(&id))?;
        if !self.folders.contains_key(&id) {
            self.acquire(&id, &held.manifest);
        }
        self.folders.insert(id, held);
        Ok(())
    }

    /// Deletes the folder, unless it is pinned or was needed after `decided_at`.
    pub(crate) fn delete(&mut self, id: &FolderId, decided_at: Instant) -> bool {
        let is_free = self.folders.get(id).is_some_and(|held| held.keep_until < decided_at);
        if !is_free || self.pins.contains_key(id) {
            return false;
        }
        self.remove(id);
        true
    }

    /// Removes the folder, and leaves its blocks as the rest of a write.
    fn remove_record(&mut self, id: &FolderId, now: Instant) -> Option<HeldFolder> {
        let held = self.folders.remove(id)?;
        self.guest_inputs.remove(id);
        self.trash.extend(self.directory.discard(&record_path(id)));
        self.release(id, &held.manifest, now);
        Some(held)
    }

    fn remove(&mut self, id: &FolderId) {
        let Some(held) = self.remove_record(id, Instant::ZERO) else { return };
        let scope = scope_of(id);
        for block in held.manifest.blocks() {
            self.remove_orphan(BlockKey { scope, digest: block.digest });
        }
    }

    fn remove_orphan(&mut self, key: BlockKey) {
        if self.orphans.remove(&key).is_none() {
            return;
        }
        self.used_bytes -= self.blocks.remove(&key).map_or(0, |block| block.bytes);
        let path = block_path(key.scope, key.digest);
        self.trash.extend(self.directory.discard(&path));
        let first = BlockKey { scope: key.scope, digest: Digest::default() };
        let is_last =
            self.blocks.range(first..).next().is_none_or(|(next, _)| next.scope != key.scope);
        if let Some(folder) = path.parent().filter(|_| is_last) {
            self.directory.remove_if_empty(folder);
        }
    }

    /// Removes a damaged block and all folders that have it. Their other blocks stay, so the
    /// repair sends only this one, and succeeds even if the other copy is damaged elsewhere.
    pub(crate) fn remove_damaged(&mut self, id: &FolderId, block: BlockRef, now: Instant) {
        let key = BlockKey { scope: scope_of(id), digest: block.digest };
        let first = FolderId { digest: Digest::default(), ..id.clone() };
        let in_scope = self.folders.range(first..).take_while(|(id, _)| scope_of(id) == key.scope);
        let damaged = in_scope.filter(|(_, held)| held.manifest.blocks().any(|it| *it == block));
        for id in damaged.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            tracing::error!(
                folder = %id.digest, block = %block.digest,
                "a block is damaged; its folder is copied again if another store has it, and is \
                 lost otherwise"
            );
            self.note_interruption(&id);
            self.remove_record(&id, now);
        }
        self.remove_orphan(key);
        if let Some(known) = self.blocks.get_mut(&key).filter(|known| known.is_stored) {
            known.is_stored = false;
            self.reserved_bytes += known.bytes;
        }
    }

    /// Deletes the rests of interrupted writes and the unneeded folders of other homes, the oldest
    /// first, until at most `max_bytes` are used. Returns by how much that is still exceeded.
    pub(crate) fn free_space(&mut self, own: &SiteId, max_bytes: u64, now: Instant) -> u64 {
        if self.used_bytes <= max_bytes {
            return 0;
        }
        for id in self.oldest_first(|id| id.home != *own) {
            if self.used_bytes > max_bytes {
                self.delete(&id, now);
            }
        }
        let mut orphans: Vec<_> = self.orphans.iter().map(|(key, since)| (*since, *key)).collect();
        orphans.sort();
        for (_, key) in orphans {
            if self.used_bytes > max_bytes {
                self.remove_orphan(key);
            }
        }
        self.used_bytes.saturating_sub(max_bytes)
    }

    /// One of the folders, chosen by a random number.
    pub(crate) fn pick(&self, random: u64) -> Option<FolderId> {
        let position = random.checked_rem(self.folders.len() as u64)?;
        self.folders.keys().nth(usize::try_from(position).ok()?).cloned()
    }

    /// The next folders of a home.
    pub(crate) fn page(&self, home: &SiteId, after: Option<&FolderId>) -> Vec<FolderId> {
        let range = self.folders.range::<FolderId, _>((
            after.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        ));
        let own = range.map(|(id, _)| id).filter(|id| id.home == *home);
        own.take(PAGE_FOLDERS_MAX).cloned().collect()
    }

    pub(crate) fn has_trash(&self) -> bool {
        !self.trash.is_empty()
    }

    pub(crate) fn take_trash(&mut self) -> Vec<PathBuf> {
        std::mem::take(&mut self.trash)
    }
}

pub(crate) fn space_of(block: &BlockRef) -> u64 {
    u64::from(block.bytes).max(BLOCK_BYTES_MIN)
}

pub(crate) fn record_path(id: &FolderId) -> PathBuf {
    Path::new(FOLDERS).join(digest(&id.encode()).to_string())
}

fn stored_blocks(directory: &StoreDirectory) -> Result<BTreeSet<BlockKey>, Fault> {
    let mut stored = BTreeSet::new();
    for name in directory.list(Path::new(BLOCKS))? {
        let Some(scope) = parse_digest(&name) else { continue };
        let names = directory.list(&Path::new(BLOCKS).join(name))?;
        stored.extend(
            names.iter().filter_map(|name| Some(BlockKey { scope, digest: parse_digest(name)? })),
        );
    }
    Ok(stored)
}

fn parse_digest(text: &str) -> Option<Digest> {
    let mut digest = Digest::default();
    hex::decode_to_slice(text, &mut digest.0).ok()?;
    Some(digest)
}

fn read_record(
    directory: &StoreDirectory,
    path: &Path,
    stored: &BTreeSet<BlockKey>,
) -> Result<(FolderRecord, Manifest), Fault> {
    let record: FolderRecord = directory.read_message(path)?;
    let manifest = Manifest::read(&record.manifest.0, &record.folder)?;
    let scope = scope_of(&record.folder.id);
    if !manifest.blocks().all(|block| stored.contains(&BlockKey { scope, digest: block.digest })) {
        let message = format!("a block of `{}` is missing", path.display());
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    Ok((record, manifest))
}
