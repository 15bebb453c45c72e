//! One store of images, which the node's supervisors share through files and locks.
//!
//! ```text
//!    STORE/storage        Podman's storage
//!         /lock           shared by each attempt with an image; exclusive to delete the storage
//!         /used/<id>      shared by each attempt that has the image; its time is the last use
//!         /records/<id>   a `StoredImage`
//!         /names/<key>    the id that a name had when one account last pulled it
//!         /pulls/<key>    exclusive while a name is pulled; it holds the progress
//!         /scratch/<key>  the downloads of that pull
//! ```

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fabric_quic::env::Env;
use gpu_agent_machine::data_dir::atomic_file;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use specs::codec::Message;
use specs::id::SiteId;
use specs::unit::Timestamp;

use super::podman::Podman;
pub(crate) use super::podman::StoredImage;
use crate::system::directory_tree;

/// Podman limits the path of its run directory to 50 bytes.
const RUN_DIRECTORY: &str = "/run/spillway-images";
const KEY_BYTES: usize = 12;
const STORAGE: &str = "storage";
const LOCK: &str = "lock";
const USED: &str = "used";
const RECORDS: &str = "records";
const NAMES: &str = "names";
const PULLS: &str = "pulls";
const SCRATCH: &str = "scratch";

specs::message! {
    /// The result of one account's last pull of a name.
    pub struct NameRecord {
        1 => id: String,
        /// When that pull began.
        2 => resolved_at: Timestamp,
        /// The home of the job that it was for, and when the job was submitted by that site's clock.
        3 => home: Option<SiteId>,
        4 => submitted_at: Timestamp,
        /// The registry did not answer because of a rate limit, so `id` is from an earlier pull.
        5 => is_unconfirmed: bool,
    }
}

#[derive(Debug, Clone)]
pub(super) struct ImageStore {
    env: Env,
    directory: PathBuf,
}

/// An image that is not removed while this exists.
pub(crate) struct HeldImage {
    pub(crate) image: StoredImage,
    /// The directory that has a subdirectory for each layer.
    pub(crate) layers_directory: PathBuf,
    /// See [`NameRecord::is_unconfirmed`].
    pub(crate) is_unconfirmed: bool,
    _image_lock: File,
    _store_lock: File,
}

/// The exclusive right to pull a name. Dropping it deletes the downloads.
pub(super) struct PullSlot {
    pub(super) lock: File,
    pub(super) scratch: PathBuf,
    path: PathBuf,
}

/// When an attempt last got an image.
pub(super) struct LastUse<'a> {
    pub(super) store: &'a ImageStore,
    pub(super) id: String,
    pub(super) at: Option<SystemTime>,
}

impl ImageStore {
    pub(super) fn at(env: &Env, directory: PathBuf) -> Self {
        Self { env: env.clone(), directory }
    }

    /// A file name for any bytes.
    pub(super) fn key(&self, bytes: &[u8]) -> String {
        hex::encode(self.env.crypto.sha256(bytes))
    }

    /// Creates the directories, and prevents the deletion of the storage until the result is
    /// dropped.
    pub(super) fn open(&self) -> io::Result<File> {
        let store_lock = loop {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
            match lock(&self.directory.join(LOCK), FlockOperation::LockShared) {
                // The agent has just deleted the empty store.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                other => break other?,
            }
        };
        for name in [USED, RECORDS, NAMES, PULLS, SCRATCH] {
            DirBuilder::new().recursive(true).mode(0o700).create(self.directory.join(name))?;
        }
        Ok(store_lock)
    }

    pub(super) fn podman(&self) -> io::Result<Podman> {
        let run_directory = self.run_directory();
        DirBuilder::new().recursive(true).mode(0o700).create(&run_directory)?;
        Podman::new(self.directory.join(STORAGE), run_directory)
    }

    fn run_directory(&self) -> PathBuf {
        let key = self.key(self.directory.as_os_str().as_bytes());
        Path::new(RUN_DIRECTORY).join(&key[..2 * KEY_BYTES])
    }

    /// None if another attempt pulls that name.
    pub(super) fn try_begin_pull(&self, key: &str) -> io::Result<Option<PullSlot>> {
        let path = self.directory.join(PULLS).join(key);
        let Some(lock) = try_lock(&path)? else { return Ok(None) };
        let scratch = self.directory.join(SCRATCH).join(key);
        // A supervisor that was killed has left its downloads.
        directory_tree::remove(&scratch)?;
        fs::create_dir(&scratch)?;
        Ok(Some(PullSlot { lock, scratch, path }))
    }

    /// What the holder of a [`PullSlot`] has written to its lock.
    pub(super) fn read_pull(&self, key: &str) -> Vec<u8> {
        fs::read(self.directory.join(PULLS).join(key)).unwrap_or_default()
    }

    pub(super) fn name(&self, key: &str) -> Option<NameRecord> {
        NameRecord::decode(&fs::read(self.directory.join(NAMES).join(key)).ok()?).ok()
    }

    pub(super) fn set_name(&self, key: &str, record: &NameRecord) -> io::Result<()> {
        atomic_file::fill(&self.directory.join(NAMES).join(key), &record.encode())
    }

    /// Adds an image with one empty layer, without Podman. Returns the directory of that layer.
    pub(super) fn add_empty(&self, id: &str) -> io::Result<PathBuf> {
        let _store_lock = self.open()?;
        let image =
            StoredImage { id: id.into(), layers: vec![id.into()], ..StoredImage::default() };
        atomic_file::fill(&self.directory.join(RECORDS).join(id), &image.encode())?;
        let layer = self.directory.join(STORAGE).join("overlay").join(id).join("diff");
        fs::create_dir_all(&layer)?;
        Ok(layer)
    }

    /// Fails if the storage does not have the image.
    pub(super) fn hold(&self, id: &str) -> io::Result<HeldImage> {
        let store_lock = self.open()?;
        let image_lock = lock(&self.directory.join(USED).join(id), FlockOperation::LockShared)?;
        image_lock.set_modified(UNIX_EPOCH + Duration::from_millis(self.env.clock.wall().0))?;
        let record = self.directory.join(RECORDS).join(id);
        let recorded = fs::read(&record).ok().and_then(|bytes| StoredImage::decode(&bytes).ok());
        let image = match recorded.filter(|image| image.id == id) {
            Some(image) => image,
            None => {
                let image = self.podman()?.inspect(id)?;
                // Without the record, the next attempt asks Podman again.
                let _ = atomic_file::fill(&record, &image.encode());
                image
            }
        };
        let layers_directory = self.directory.join(STORAGE).join("overlay");
        Ok(HeldImage {
            image,
            layers_directory,
            is_unconfirmed: false,
            _image_lock: image_lock,
            _store_lock: store_lock,
        })
    }

    /// Deletes the downloads of killed pulls.
    pub(super) fn delete_downloads(&self) {
        for key in names_in(&self.directory.join(SCRATCH)) {
            drop(self.try_begin_pull(&key));
        }
    }

    pub(super) fn last_uses(&self) -> Vec<LastUse<'_>> {
        let used = self.directory.join(USED);
        let uses = names_in(&used).into_iter().map(|id| {
            let at = fs::metadata(used.join(&id)).and_then(|it| it.modified()).ok();
            LastUse { store: self, id, at }
        });
        uses.collect()
    }

    /// Removes an image. False if an attempt has it.
    pub(super) fn remove(&self, id: &str) -> bool {
        let used = self.directory.join(USED).join(id);
        let Ok(_store_lock) = self.open() else { return false };
        let Ok(Some(_lock)) = try_lock(&used) else { return false };
        let _ = fs::remove_file(self.directory.join(RECORDS).join(id));
        self.forget_names(id);
        match self.podman().and_then(|podman| podman.remove(id)) {
            Ok(()) => tracing::info!(id, "an image is removed: the disk is nearly full"),
            Err(error) => tracing::warn!(
                id, %error,
                "cannot remove an unused image; it keeps using disk space"
            ),
        }
        fs::remove_file(used).is_ok()
    }

    fn forget_names(&self, id: &str) {
        for key in names_in(&self.directory.join(NAMES)) {
            if self.name(&key).is_none_or(|record| record.id == id) {
                let _ = fs::remove_file(self.directory.join(NAMES).join(key));
            }
        }
    }

    /// Deletes the store's directories if it has no layer and no pull.
    pub(super) fn delete_if_empty(&self) -> io::Result<()> {
        let Some(_lock) = try_lock(&self.directory.join(LOCK))? else { return Ok(()) };
        let layers = self.directory.join(STORAGE).join("overlay");
        if names_in(&layers).iter().any(|name| layers.join(name).join("diff").exists()) {
            return Ok(());
        }
        directory_tree::remove(&self.run_directory())?;
        for name in [NAMES, RECORDS, USED, STORAGE, PULLS, SCRATCH] {
            directory_tree::remove(&self.directory.join(name))?;
        }
        fs::remove_file(self.directory.join(LOCK))?;
        fs::remove_dir(&self.directory)
    }

    /// Does nothing while an attempt has an image or pulls one.
    pub(super) fn delete_storage(&self) -> io::Result<()> {
        if !self.directory.join(STORAGE).exists() {
            return Ok(());
        }
        let Some(_lock) = try_lock(&self.directory.join(LOCK))? else { return Ok(()) };
        for name in [NAMES, RECORDS, USED] {
            directory_tree::remove(&self.directory.join(name))?;
        }
        // A crash must not leave a part of the storage under its name.
        let deleted = self.directory.join(SCRATCH).join(STORAGE);
        directory_tree::remove(&deleted)?;
        fs::rename(self.directory.join(STORAGE), &deleted)?;
        directory_tree::remove(&self.run_directory())?;
        directory_tree::remove(&deleted)
    }
}

impl HeldImage {
    pub(super) fn has_all_layers(&self) -> bool {
        self.image.layers.iter().all(|it| self.layers_directory.join(it).join("diff").is_dir())
    }
}

impl Drop for PullSlot {
    fn drop(&mut self) {
        // The agent deletes what is left.
        let _ = directory_tree::remove(&self.scratch);
        let _ = fs::remove_file(&self.path);
    }
}

pub(super) fn names_in(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// Takes an exclusive lock; none if another holder has the file.
fn try_lock(path: &Path) -> io::Result<Option<File>> {
    match lock(path, FlockOperation::NonBlockingLockExclusive) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::WOULDBLOCK) => Ok(None),
        other => other.map(Some),
    }
}

/// The holder of an exclusive lock may delete the file, so a lock counts only on a file that exists.
fn lock(path: &Path, operation: FlockOperation) -> io::Result<File> {
    loop {
        let file = atomic_file::private().write(true).create(true).truncate(false).open(path)?;
        flock(&file, operation)?;
        if file.metadata()?.nlink() > 0 {
            return Ok(file);
        }
    }
}
