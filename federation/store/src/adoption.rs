//! Moves a built-in store to the directory of the controller that replaces its own.
//!
//! The copy has the store's name and files, but not its key. It enrols with a new key, and the site
//! then revokes the old one.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::SystemTime;

use fabric_quic::env::Env;
use fabric_quic::pki::Credentials;
use specs::codec::Message;
use specs::fault::Fault;
use specs::id::StoreId;
use specs::job::files::FolderId;

use crate::catalog::record_path;
use crate::disk::{
    BLOCKS, FOLDERS, IDENTITY, LOCK, OUTBOX, SETTINGS, StoreDirectory, StoreSettings, disk_fault,
};

/// What a store's directory says about its store.
#[derive(Debug)]
pub struct StoredIdentity {
    pub name: StoreId,
    /// The certificate of its site's first key; none if the store has no certificate.
    pub ca: Option<Vec<u8>>,
    pub is_running: bool,
    /// When it last gained or lost a folder.
    pub changed_at: Option<SystemTime>,
}

impl StoredIdentity {
    /// None if the path is not the directory of a store. Writes nothing.
    #[must_use]
    pub fn read(env: &Env, path: &Path) -> Option<Self> {
        let settings = StoreSettings::decode(&fs::read(path.join(SETTINGS)).ok()?).ok()?;
        let credentials = Credentials::load(env, path, IDENTITY).ok();
        Some(Self {
            name: settings.name,
            ca: credentials.map(|credentials| credentials.founding_ca().to_vec()),
            is_running: File::open(path.join(LOCK)).is_ok_and(|lock| lock.try_lock().is_err()),
            changed_at: fs::metadata(path.join(FOLDERS)).and_then(|it| it.modified()).ok(),
        })
    }

    /// True if the store in that directory has the folder.
    #[must_use]
    pub fn has_folder(path: &Path, id: &FolderId) -> bool {
        path.join(record_path(id)).exists()
    }
}

impl StoreDirectory {
    /// Takes the files and the name of the store in `source`, which may be this directory. The files
    /// become hard links if both are on one file system. A repeated call continues.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn adopt(&self, source: &Path) -> Result<(), Fault> {
        self.forget_key()?;
        if source.canonicalize().is_ok_and(|source| source == self.path()) {
            return Ok(());
        }
        // The settings come last, because they name the store.
        for name in [BLOCKS, FOLDERS, OUTBOX, SETTINGS] {
            let path = source.join(name);
            self.adopt_entry(&path, Path::new(name))
                .map_err(|error| disk_fault("copy", &path, &error))?;
        }
        self.sync_folder(Path::new(""))
    }

    fn adopt_entry(&self, source: &Path, path: &Path) -> io::Result<()> {
        let target = self.path().join(path);
        if source.is_dir() {
            fs::create_dir_all(&target)?;
            for entry in fs::read_dir(source)? {
                let name = entry?.file_name();
                self.adopt_entry(&source.join(&name), &path.join(name))?;
            }
            return File::open(&target)?.sync_all();
        }
        if target.exists() && path.starts_with(BLOCKS) {
            return Ok(());
        }
        // A store replaces its files and never changes one, so two stores may share them.
        let temporary = self.temporary_path();
        if fs::hard_link(source, &temporary).is_err() {
            fs::copy(source, &temporary)?;
            File::open(&temporary)?.sync_all()?;
        }
        fs::rename(temporary, target)
    }
}
