//! The sender's directory.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use fabric_daemon::private;
use fabric_quic::atomic_file::{self, Flush, PRIVATE_MODE};
use federation_client::{ClientError, ClientResult};
use specs::codec::Message;
use specs::fault::FaultCode;

use crate::outbox::Outbox;
use crate::tracker::Tracker;

const RESET_HINT: &str = "choose another --dir, or delete the file and lose its unsent messages";

specs::message! {
    #[derive(Default)]
    pub struct SenderState {
        1 => tracker: Tracker,
        2 => outbox: Outbox,
        /// The name, because a site can replace all its keys.
        3 => site: String,
    }
}

pub(crate) struct StateFile {
    path: PathBuf,
    _lock: File,
}

impl StateFile {
    pub(crate) fn open(dir: &Path) -> ClientResult<Self> {
        private::create_dir(dir).map_err(|error| ClientError::file("create", dir, &error))?;
        let lock = File::create(dir.join("notifications.lock"))
            .map_err(|error| ClientError::file("write to", dir, &error))?;
        lock.try_lock().map_err(|_| {
            ClientError::new(FaultCode::Conflict, format!("another sender uses {}", dir.display()))
        })?;
        Ok(Self { path: dir.join("notifications"), _lock: lock })
    }

    pub(crate) fn load(&self, site: String) -> ClientResult<SenderState> {
        let bytes = match fs::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(SenderState { site, ..SenderState::default() });
            }
            read => read.map_err(|error| ClientError::file("read", &self.path, &error))?,
        };
        SenderState::decode(&bytes).ok().filter(|state| state.site == site).ok_or_else(|| {
            let message = format!("{} is damaged, or belongs to another site", self.path.display());
            ClientError::usage(message).with_hint(RESET_HINT)
        })
    }

    pub(crate) fn save(&self, state: &SenderState) -> ClientResult<()> {
        let draft = self.path.with_extension("new");
        atomic_file::replace(&self.path, &draft, PRIVATE_MODE, Flush::Data, &state.encode())
            .map_err(|error| ClientError::file("write", &self.path, &error))
    }
}
