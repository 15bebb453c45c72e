//! Charges what an upload writes to its limits, and to its tenant's shares.

use std::path::PathBuf;

use fabric_files::manifest::ENTRIES_MAX;
use specs::fault::FaultCode;
use specs::id::AccountId;
use specs::job::files::size_text;

use crate::error::{ApiError, ApiResult};
use crate::limits::{ServerLimits, Share, Tenant};

/// A folder, or the partly filled block at the end of a file.
const ENTRY_DISK_BYTES: u64 = 4_096;
/// An entry is in memory twice while the upload is sent to a store.
const ENTRY_COPIES: u64 = 2;
const ENTRY_MEMORY_BYTES: u64 = 128;
/// The inputs of a small archive may overlap freely.
const OVERLAP_MEMORY_BYTES: u64 = 16 << 20;

/// The most that an account may keep in the site's stores.
pub(crate) struct StorageBound {
    pub(crate) account: AccountId,
    pub(crate) bytes: u64,
}

/// Its owner drops it after the files are removed.
pub(crate) struct UploadSpace {
    bytes_max: u64,
    storage: Option<StorageBound>,
    /// A path on the disk of the uploads.
    disk: PathBuf,
    bytes: u64,
    memory_bytes: u64,
    pub(super) entries: usize,
    disk_bytes: Share,
    inodes: Share,
    memory: Share,
    _upload: Share,
}

impl UploadSpace {
    pub(crate) fn new(
        limits: &ServerLimits,
        tenant: &Tenant,
        bytes_max: u64,
        storage: Option<StorageBound>,
    ) -> ApiResult<Self> {
        Ok(Self {
            bytes_max,
            storage,
            disk: std::env::temp_dir(),
            bytes: 0,
            memory_bytes: 0,
            entries: 0,
            disk_bytes: limits.disk_bytes.empty_share(tenant),
            inodes: limits.inodes.empty_share(tenant),
            memory: limits.memory.empty_share(tenant),
            _upload: limits.uploads.take(tenant, 1)?,
        })
    }

    /// `name_bytes` includes the target of a link.
    pub(super) fn add_entry(&mut self, name_bytes: usize) -> ApiResult<()> {
        self.entries += 1;
        if self.entries > ENTRIES_MAX {
            return Err(ApiError::too_large(format!(
                "the archive has more than {ENTRIES_MAX} entries"
            )));
        }
        self.add_listed(ENTRY_MEMORY_BYTES + name_bytes as u64)?;
        // Btrfs, for example, has no fixed number of inodes.
        let disk = rustix::fs::statvfs(&self.disk).ok().filter(|disk| disk.f_files > 0);
        self.inodes.grow(1, disk.map(|disk| disk.f_favail))?;
        self.add_written(ENTRY_DISK_BYTES)
    }

    /// Counts bytes that the list of the entries will take.
    pub(super) fn add_listed(&mut self, bytes: u64) -> ApiResult<()> {
        self.memory_bytes += ENTRY_COPIES * bytes;
        self.memory.grow(ENTRY_COPIES * bytes, None)
    }

    /// The memory that the lists of all inputs may take.
    pub(crate) fn listing_bytes_max(&self) -> u64 {
        self.memory_bytes + OVERLAP_MEMORY_BYTES
    }

    /// Counts the size that a file declares, before any of it is written.
    pub(super) fn add_content(&mut self, size: u64) -> ApiResult<()> {
        self.bytes = self.bytes.saturating_add(size);
        self.check_size(self.bytes)
    }

    pub(crate) fn check_size(&self, bytes: u64) -> ApiResult<()> {
        if bytes > self.bytes_max {
            let message = format!("the archive unpacks to more than {}", size_text(self.bytes_max));
            return Err(ApiError::too_large(message)
                .with_hint("leave out large files, or raise --max-upload of `federation web`"));
        }
        let Some(storage) = self.storage.as_ref().filter(|it| bytes > it.bytes) else {
            return Ok(());
        };
        let message = format!(
            "the upload is larger than the storage limit of {}, which is {}",
            storage.account,
            size_text(storage.bytes)
        );
        Err(ApiError::new(FaultCode::DiskFull, message)
            .with_hint("leave out large files, or ask an admin to raise the limit"))
    }

    /// Counts bytes that are about to be written. A stalled upload holds only what it has sent.
    pub(super) fn add_written(&mut self, bytes: u64) -> ApiResult<()> {
        let disk = rustix::fs::statvfs(&self.disk).ok().filter(|disk| disk.f_blocks > 0);
        self.disk_bytes.grow(bytes, disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)))
    }
}
