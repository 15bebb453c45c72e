//! All image stores of a node: which one a pull uses, and which image is removed next.
//!
//! ```text
//!   images/stores/<key>   an `ImageStore` for the pulls that have the same rights
//!         /path           the path that Podman knows this directory by
//! ```

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use fabric_quic::env::Env;
use gpu_agent_machine::data_dir::atomic_file;
use specs::job::image::ImageSource;
use specs::wire::agent::Launch;

use super::store::{ImageStore, LastUse, names_in};
use crate::files::Attempts;
use crate::protocol::Assignment;

const STORES: &str = "stores";
const KEY_BYTES: usize = 16;

#[derive(Debug, Clone)]
pub struct ImageStores {
    env: Env,
    attempts: Attempts,
    directory: PathBuf,
}

impl ImageStores {
    /// The images beside an agent's attempts.
    pub fn beside(env: &Env, attempts: &Attempts) -> Self {
        let directory = attempts.directory().with_file_name("images");
        Self { env: env.clone(), attempts: attempts.clone(), directory }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Creates the directory. Deletes the images if its path has changed, because Podman would
    /// refuse them. To be called before the first pull.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        let record = self.directory.join("path");
        let path = self.directory.as_os_str().as_bytes();
        match fs::read(&record) {
            Ok(recorded) if recorded == path => return Ok(()),
            Ok(_) => self.all().iter().try_for_each(ImageStore::delete_storage)?,
            Err(_) => {}
        }
        atomic_file::replace(&record, path)
    }

    pub(super) fn for_pull(&self, assignment: &Assignment, source: &ImageSource) -> ImageStore {
        let hash = self.env.crypto.sha256(rights(assignment, source).as_bytes());
        self.named(&hex::encode(&hash[..KEY_BYTES]))
    }

    /// Deletes empty stores, and that of earlier releases. This may take minutes.
    pub(crate) fn delete_obsolete(&self) {
        let earlier = self.of_earlier_releases();
        earlier.delete_downloads();
        delete_unless_used(&earlier);
        for store in self.all() {
            // A pull may have opened the store again.
            let _ = store.delete_if_empty();
        }
    }

    /// Deletes the downloads of killed pulls. If the disk is nearly full, removes unused images too.
    pub fn free_space(&self) {
        let stores = self.all();
        stores.iter().for_each(ImageStore::delete_downloads);
        while self.attempts.is_nearly_full() {
            if !self.remove_oldest() {
                // Podman cannot list the layers of interrupted pulls, so they go with the rest.
                stores.iter().for_each(delete_unless_used);
                return;
            }
        }
    }

    /// Removes the least recently used image that no attempt has. False if there is none.
    pub(super) fn remove_oldest(&self) -> bool {
        let mut stores = self.all();
        stores.push(self.of_earlier_releases());
        let mut uses: Vec<LastUse<'_>> = stores.iter().flat_map(ImageStore::last_uses).collect();
        uses.sort_by_key(|it| it.at);
        uses.iter().any(|it| it.store.remove(&it.id))
    }

    fn all(&self) -> Vec<ImageStore> {
        let keys = names_in(&self.directory.join(STORES));
        keys.iter().map(|key| self.named(key)).collect()
    }

    fn named(&self, key: &str) -> ImageStore {
        ImageStore::at(&self.env, self.directory.join(STORES).join(key))
    }

    /// This store has the layers of all accounts, so only containers that still run may use it.
    fn of_earlier_releases(&self) -> ImageStore {
        ImageStore::at(&self.env, self.directory.clone())
    }
}

/// Describes the rights with which the attempt fetches its image.
fn rights(assignment: &Assignment, source: &ImageSource) -> String {
    let Launch { host, pool_uid, credential, spec, .. } = &assignment.launch;
    let account = format!("{host} {} {:?} {pool_uid}", assignment.home, spec.account);
    match source {
        ImageSource::Registry(reference) => {
            let Some(login) = credential else {
                // An image of another repository could take this one's id, and so block its pull.
                return format!("anonymous {}/{}", reference.registry, reference.repository);
            };
            // The store outlives a password, unless the account has no id that identifies it.
            let password = (*pool_uid == 0).then_some(&login.password.0);
            format!("login {account} {} {:?} {password:?}", reference.registry, login.username)
        }
        ImageSource::Archive(_) => {
            let user = assignment.isolation.as_ref().and_then(|plan| plan.user_name.as_ref());
            format!("file {account} {user:?}")
        }
        ImageSource::DockerDaemon(_) => "docker".into(),
    }
}

fn delete_unless_used(store: &ImageStore) {
    if let Err(error) = store.delete_storage() {
        tracing::warn!(%error, "cannot delete an image storage; it keeps using disk space");
    }
}
