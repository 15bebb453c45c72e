//! The files of a store.
//!
//! ```text
//!   store.key, store.csr, store.pem    its identity
//!   settings                           its name, the controllers and the site's era
//!   blocks/<scope>/<digest>            an encoded block; it has its name only once it is synced
//!   folders/<digest of the id>         a folder's manifest, and the parts that the log has for it
//!   outbox/<number>                    a part on its way to another home
//!   tmp/                               files that are being written or deleted
//! ```

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use fabric_daemon::private;
use fabric_files::directory::io_fault;
use fabric_quic::atomic_file::{self, DEFAULT_MODE, Flush};
use fabric_quic::env::Env;
use fabric_quic::pki::{Credentials, KeyRequest};
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::StoreId;
use specs::wire::client::{StoreEnrol, StoreEnrolled};

pub(crate) const IDENTITY: &str = "store";
pub(crate) const SETTINGS: &str = "settings";
pub(crate) const LOCK: &str = "store.lock";
pub(crate) const BLOCKS: &str = "blocks";
pub(crate) const FOLDERS: &str = "folders";
pub(crate) const OUTBOX: &str = "outbox";
const TMP: &str = "tmp";
/// The version of this layout.
const FORMAT: u32 = 1;

specs::message! {
    pub struct StoreSettings {
        1 => format: u32,
        2 => name: StoreId,
        3 => controllers: Vec<String>,
        /// See `StoreReport::era`.
        4 => era: u64,
    }
}

/// A store's directory, locked for this process. Its methods block.
#[derive(Debug)]
pub struct StoreDirectory {
    path: PathBuf,
    next_temporary: AtomicU64,
    _lock: File,
}

impl StoreDirectory {
    /// Opens the directory, or creates it.
    ///
    /// # Errors
    /// It has other content, or another process uses it.
    pub fn open(path: &Path) -> Result<Self, Fault> {
        private::create_dir(path).map_err(|error| disk_fault("create", path, &error))?;
        let path = path.canonicalize().map_err(|error| disk_fault("open", path, &error))?;
        let is_foreign = names_in(&path)?.iter().any(|name| name != "lost+found");
        if is_foreign && !path.join(LOCK).exists() {
            let message =
                format!("`{}` is not empty, and is not the directory of a store", path.display());
            return Err(
                Fault::new(FaultCode::Conflict, message).with_hint("name an empty directory")
            );
        }
        let lock =
            File::create(path.join(LOCK)).map_err(|error| disk_fault("write to", &path, &error))?;
        if lock.try_lock().is_err() {
            let message = format!("another store is running in `{}`", path.display());
            return Err(Fault::new(FaultCode::Conflict, message));
        }
        let directory = Self { path, next_temporary: AtomicU64::new(0), _lock: lock };
        directory.settings()?;
        for name in [BLOCKS, FOLDERS, OUTBOX, TMP].map(|name| directory.path.join(name)) {
            private::create_dir(&name).map_err(|error| disk_fault("create", &name, &error))?;
        }
        for name in directory.list(Path::new(TMP))? {
            let _ = fs::remove_file(directory.path.join(TMP).join(name));
        }
        Ok(directory)
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The store's name; none before its enrolment has begun.
    ///
    /// # Errors
    /// The settings are damaged.
    pub fn name(&self) -> Result<Option<StoreId>, Fault> {
        Ok(self.settings()?.map(|settings| settings.name))
    }

    /// None before the enrolment.
    #[must_use]
    pub fn credentials(&self, env: &Env) -> Option<Credentials> {
        Credentials::load(env, &self.path, IDENTITY).ok()
    }

    /// The request with which the store enrols. Its key is the same each time.
    ///
    /// # Errors
    /// The disk refuses.
    pub fn enrolment_request(&self, env: &Env, name: StoreId) -> Result<StoreEnrol, Fault> {
        let settings = self.settings()?;
        if settings.is_none() || !self.has_key() {
            KeyRequest::create(env)
                .and_then(|it| it.save(&self.path, IDENTITY))
                .map_err(key_fault)?;
        }
        let first =
            StoreSettings { format: FORMAT, name: name.clone(), controllers: Vec::new(), era: 0 };
        if settings.as_ref().is_none_or(|settings| settings.name != name) {
            self.save_settings(&StoreSettings { name: name.clone(), ..settings.unwrap_or(first) })?;
        }
        let key = KeyRequest::load(env, &self.path, IDENTITY).map_err(key_fault)?;
        Ok(StoreEnrol { name, csr: Blob(key.csr().to_vec()) })
    }

    fn has_key(&self) -> bool {
        ["pem", "csr"].iter().any(|it| self.path.join(IDENTITY).with_extension(it).exists())
    }

    /// The next enrolment creates another key.
    pub(crate) fn forget_key(&self) -> Result<(), Fault> {
        for extension in ["pem", "csr", "key"] {
            let path = self.path.join(IDENTITY).with_extension(extension);
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(disk_fault("delete", &path, &error));
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Stores the certificate. `ca` is that of the site's authority.
    ///
    /// # Errors
    /// The certificate is not for this store's key, or the disk refuses.
    pub fn complete_enrolment(
        &self,
        env: &Env,
        enrolled: &StoreEnrolled,
        ca: &[u8],
    ) -> Result<(), Fault> {
        let key = KeyRequest::load(env, &self.path, IDENTITY).map_err(key_fault)?;
        let credentials = key.into_credentials(&enrolled.certificate.0, ca).map_err(key_fault)?;
        if let Some(settings) = self.settings()? {
            self.save_settings(&StoreSettings {
                controllers: enrolled.controllers.clone(),
                ..settings
            })?;
        }
        self.save_certificate(&credentials)
    }

    pub(crate) fn save_certificate(&self, credentials: &Credentials) -> Result<(), Fault> {
        credentials.save_certificate(&self.path, IDENTITY).map_err(key_fault)
    }

    pub(crate) fn settings(&self) -> Result<Option<StoreSettings>, Fault> {
        if !self.path.join(SETTINGS).exists() {
            return Ok(None);
        }
        let settings: StoreSettings = self.read_message(Path::new(SETTINGS))?;
        if settings.format != FORMAT {
            let message = format!("a later release has written `{}`", self.path.display());
            return Err(Fault::new(FaultCode::VersionMismatch, message));
        }
        Ok(Some(settings))
    }

    pub(crate) fn save_settings(&self, settings: &StoreSettings) -> Result<(), Fault> {
        self.write_durably(Path::new(SETTINGS), &settings.encode())
    }

    pub(crate) fn list(&self, folder: &Path) -> Result<Vec<String>, Fault> {
        names_in(&self.path.join(folder))
    }

    pub(crate) fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(self.path.join(path))
    }

    pub(crate) fn read_message<M: Message>(&self, path: &Path) -> Result<M, Fault> {
        let bytes = self.read(path).map_err(|error| disk_fault("read", path, &error))?;
        M::decode(&bytes).map_err(|error| {
            let path = self.path.join(path);
            Fault::new(
                FaultCode::InvalidArgument,
                format!("`{}` is damaged: {error}", path.display()),
            )
        })
    }

    /// Writes and syncs a file under a temporary name.
    pub(crate) fn write_temporary(&self, bytes: &[u8]) -> Result<PathBuf, Fault> {
        let path = self.temporary_path();
        let written = File::create(&path)
            .and_then(|mut file| file.write_all(bytes).and_then(|()| file.sync_data()));
        if let Err(error) = written {
            let _ = fs::remove_file(&path);
            return Err(disk_fault("write to", &self.path, &error));
        }
        Ok(path)
    }

    /// True if the directory is gone, or a write fails for another reason than a lack of space.
    pub(crate) fn has_failed(&self) -> bool {
        let written = self.write_temporary(&[0]).map(fs::remove_file);
        written.is_err_and(|fault| fault.code != FaultCode::DiskFull)
    }

    /// Gives a temporary file its name. The name is durable once its folder is synced.
    pub(crate) fn install(&self, temporary: &Path, path: &Path) -> Result<(), Fault> {
        let path = self.path.join(path);
        let created = path.parent().map_or(Ok(()), fs::create_dir_all);
        created.and_then(|()| fs::rename(temporary, &path)).map_err(|error| {
            let _ = fs::remove_file(temporary);
            disk_fault("write", &path, &error)
        })
    }

    pub(crate) fn write_durably(&self, path: &Path, bytes: &[u8]) -> Result<(), Fault> {
        let path = self.path.join(path);
        let draft = self.temporary_path();
        let created = path.parent().map_or(Ok(()), fs::create_dir_all);
        created.map_err(|error| disk_fault("write", &path, &error))?;
        atomic_file::replace(&path, &draft, DEFAULT_MODE, Flush::Data, bytes).map_err(|error| {
            let _ = fs::remove_file(&draft);
            disk_fault("write to", &self.path, &error)
        })
    }

    pub(crate) fn sync_folder(&self, folder: &Path) -> Result<(), Fault> {
        let path = self.path.join(folder);
        File::open(&path)
            .and_then(|it| it.sync_all())
            .map_err(|error| disk_fault("sync", &path, &error))
    }

    /// Takes a file's name away, which is quick. Returns the path at which it is to be deleted.
    pub(crate) fn discard(&self, path: &Path) -> Option<PathBuf> {
        let temporary = self.temporary_path();
        let path = self.path.join(path);
        if fs::rename(&path, &temporary).is_ok() {
            return Some(temporary);
        }
        // A full disk may refuse the new name.
        let _ = fs::remove_file(path);
        None
    }

    pub(crate) fn remove_if_empty(&self, folder: &Path) {
        let _ = fs::remove_dir(self.path.join(folder));
    }

    pub(crate) fn temporary_path(&self) -> PathBuf {
        let number = self.next_temporary.fetch_add(1, Ordering::Relaxed);
        self.path.join(TMP).join(number.to_string())
    }
}

fn names_in(path: &Path) -> Result<Vec<String>, Fault> {
    let names = fs::read_dir(path).and_then(|entries| {
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    });
    names.map_err(|error| disk_fault("read", path, &error))
}

pub(crate) fn disk_fault(action: &str, path: &Path, error: &io::Error) -> Fault {
    io_fault(action, path.as_os_str().as_encoded_bytes(), error)
}

fn key_fault(error: impl std::fmt::Display) -> Fault {
    Fault::new(FaultCode::Internal, format!("cannot use the store's key: {error}"))
}
