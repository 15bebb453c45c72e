//! What the file transfers of all attempts share.

use std::sync::Arc;

use fabric_files::fetch::Stores;
use fabric_files::send::{Delivery, FolderSource, Progress};
use fabric_quic::env::Env;
use specs::fault::{Fault, FaultCode};
use specs::id::NodeId;
use specs::wire::parts::Part;
use specs::wire::store::WriteRequest;
use tokio::sync::{Notify, Semaphore};

use super::cache::FileCache;
use crate::cache::input_cache::InputCache;
use crate::files::Attempts;

#[derive(Clone)]
pub(super) struct FileContext {
    pub(super) env: Env,
    pub(super) node: NodeId,
    pub(super) attempts: Attempts,
    pub(super) stores: Stores,
    pub(super) cache: Arc<FileCache>,
    pub(super) inputs: Arc<InputCache>,
    /// Has the mounted data sets that `inputs` cannot take.
    pub(super) overflow: Arc<InputCache>,
    pub(super) result_permits: Arc<Semaphore>,
    /// Requests a report.
    pub(super) wake: Arc<Notify>,
}

impl FileContext {
    /// Returns what a store has taken: the part, or the notice that there is no space for it.
    pub(super) async fn send_part(
        &self,
        part: &Part,
        source: Option<Arc<dyn FolderSource>>,
    ) -> Result<Part, Fault> {
        let sent = self.send_once(part, source).await;
        let lack = sent.as_ref().err().filter(|fault| fault.code == FaultCode::DiskFull);
        let Some(notice) = lack.and_then(|fault| part.without_space(&fault.message)) else {
            return sent.map(|()| part.clone());
        };
        self.send_once(&notice, None).await.map(|()| notice)
    }

    async fn send_once(
        &self,
        part: &Part,
        source: Option<Arc<dyn FolderSource>>,
    ) -> Result<(), Fault> {
        let write = &WriteRequest::of_part(part.clone());
        self.stores.send_once(&Delivery { write, source, progress: &Progress::default() }).await
    }
}
