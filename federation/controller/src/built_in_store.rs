//! The controller's side of its built-in store: the store's settings and its enrolment. The command
//! that runs the controller also runs the store's process.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use specs::codec::Message;
use specs::fault::Fault;
use specs::id::ControllerId;
use specs::wire::client::{BuiltInStoreEnrol, StoreEnrol, StoreEnrolled};
use specs::wire::method::Method;

use crate::data_dir::layout::{Config, write_durably};
use crate::data_dir::store_config::{BuiltInStoreConfig, STORE_DIR};
use crate::request::decode;
use crate::service::answer_or_forward;
use crate::shared::Shared;

/// Exists in the controller's directory once its store was removed from the site.
pub const STORE_REMOVED_FILE: &str = "store-removed";

/// The built-in store of a running controller.
#[derive(Clone)]
pub struct BuiltInStore {
    shared: Arc<Shared>,
    pub settings: BuiltInStoreConfig,
    pub directory: PathBuf,
    pub listen: SocketAddr,
    pub advertise: String,
}

/// The settings of the store that the controller in `dir` has to run.
pub(crate) fn to_run<'a>(dir: &Path, config: &'a Config) -> Option<&'a BuiltInStoreConfig> {
    config.store.as_ref().filter(|_| !dir.join(STORE_REMOVED_FILE).exists())
}

impl BuiltInStore {
    pub(crate) fn of(shared: &Arc<Shared>, config: &Config) -> Option<Self> {
        let settings = to_run(&shared.local.dir, config)?.clone();
        let directory = shared.local.dir.join(STORE_DIR);
        Some(Self {
            shared: shared.clone(),
            directory: std::path::absolute(&directory).unwrap_or(directory),
            listen: settings.listen_address(config.listen),
            advertise: settings.advertised_address(config.listen, &config.advertise),
            settings,
        })
    }

    #[must_use]
    pub fn controller(&self) -> ControllerId {
        self.shared.id
    }

    /// The certificate of the site's authority.
    #[must_use]
    pub fn ca(&self) -> Vec<u8> {
        self.shared.authority().certificate().to_vec()
    }

    /// Admits the store with the controller's own identity. It may be repeated.
    ///
    /// # Errors
    /// `forbidden` if the store was removed. A retryable fault while the site has no leader.
    pub async fn enrol(&self, enrol: StoreEnrol) -> Result<StoreEnrolled, Fault> {
        let directory = self.directory.display().to_string();
        let body = BuiltInStoreEnrol { enrol, directory, address: self.advertise.clone() }.encode();
        let request = self.shared.own_request(Method::ControllerStore, body);
        let answer = Box::pin(answer_or_forward(&self.shared, request)).await?;
        decode(&answer)
    }

    /// Until this call the controller answers requests about files with `busy`, so that a command
    /// right after the first start does not find a site without a store.
    pub fn mark_started(&self) {
        self.shared.local.awaits_store.store(false, Ordering::Relaxed);
    }

    /// Records that the store stays off.
    pub fn mark_removed(&self) {
        let text = "The built-in store was removed. For a new one, delete `store` and this file.\n";
        if let Err(error) =
            write_durably(&self.shared.local.dir.join(STORE_REMOVED_FILE), text.as_bytes())
        {
            tracing::warn!(
                %error,
                "cannot record the removal of the built-in store; the controller will try to start \
                 the store again after a restart"
            );
        }
    }
}
