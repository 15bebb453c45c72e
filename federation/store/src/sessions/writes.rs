//! The steps of a write, whether its blocks come from a sender or from a bucket.

use std::path::Path;
use std::sync::Arc;

use fabric_files::directory::run_blocking;
use fabric_files::manifest::read_listing;
use fabric_files::protocol::scope_of;
use specs::fault::{Fault, FaultCode};
use specs::job::files::FolderId;
use specs::unit::Millis;
use specs::wire::client::Empty;
use specs::wire::method::rpc;
use specs::wire::store::{AccessGranted, AccessQuery, FolderAccess, StoreCaller, StoreRecord};

use super::WriteSession;
use crate::disk::BLOCKS;
use crate::store::Store;

/// How long a folder is kept if it is unknown whether the log has it. The command may still commit.
const UNSETTLED_SPAN: Millis = Millis(600_000);

impl Store {
    pub(crate) async fn make_room(self: &Arc<Self>, session: &WriteSession) -> Result<(), Fault> {
        session.check_guest_limit()?;
        loop {
            let store = self.clone();
            let short_bytes = run_blocking(move || {
                // The capacity depends on the disk, so deleted files have to be gone.
                store.empty_trash();
                let capacity = store.capacity();
                let short_bytes = store.catalog().free_space(&store.site, capacity, store.now());
                store.empty_trash();
                Ok(short_bytes)
            })
            .await?;
            if short_bytes == 0 {
                return Ok(());
            }
            let access = FolderAccess::Write(Box::new(session.write.clone()));
            let evicted = self.ask(session.caller.clone(), access, short_bytes).await;
            if evicted.map_err(|fault| self.explain(fault))? == 0 {
                return Err(Fault::new(FaultCode::Busy, "the store is making room"));
            }
        }
    }

    /// Has the leader record a write of this site.
    pub(crate) async fn record(self: &Arc<Self>, session: Arc<WriteSession>) -> Result<(), Fault> {
        let store = self.clone();
        let id = session.write.folder.as_ref().map(|folder| folder.id.clone());
        store.recording.lock().extend(id.clone());
        let mut recording = Recording { id, is_settled: false, store: self };
        let record =
            StoreRecord { caller: Some(session.caller.clone()), write: session.write.clone() };
        let answer: Result<Empty, Fault> = store.link.call_leader(rpc::StoreRecord, &record).await;
        let unknown = [
            FaultCode::OutcomeUnknown,
            FaultCode::Timeout,
            FaultCode::NotLeader,
            FaultCode::Unreachable,
        ];
        recording.is_settled = !answer.as_ref().is_err_and(|fault| unknown.contains(&fault.code));
        answer.map_err(for_caller)?;
        if session.write.folder.is_none() || session.write.part.is_none() {
            return Ok(());
        }
        run_blocking(move || {
            store.save_folder(
                session.folder()?,
                session.manifest()?.clone(),
                session.write.part.as_ref(),
            )
        })
        .await
    }

    pub(crate) async fn request_access(
        self: &Arc<Self>,
        caller: StoreCaller,
        access: FolderAccess,
        short_bytes: u64,
    ) -> Result<AccessGranted, Fault> {
        let query = AccessQuery { caller, access, short_bytes, limits_reads: true };
        self.link.call_leader(rpc::StoreAccess, &query).await.map_err(for_caller)
    }

    /// Asks the leader, and deletes the folders that it evicts. Returns their number.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        caller: StoreCaller,
        access: FolderAccess,
        short_bytes: u64,
    ) -> Result<usize, Fault> {
        let store = self.clone();
        let asked_at = store.now();
        let evicted = self.request_access(caller, access, short_bytes).await?.evicted;
        if evicted.is_empty() {
            return Ok(0);
        }
        run_blocking(move || Ok(store.delete(&evicted, asked_at))).await
    }
}

/// A folder that the leader is asked to record. It is kept if the outcome stays unknown, also if the
/// request is cancelled.
struct Recording<'a> {
    id: Option<FolderId>,
    is_settled: bool,
    store: &'a Store,
}

impl Drop for Recording<'_> {
    fn drop(&mut self) {
        let Some(id) = &self.id else { return };
        self.store.recording.lock().remove(id);
        if !self.is_settled {
            let now = self.store.now();
            self.store.catalog().touch(id, now, now.after(UNSETTLED_SPAN));
        }
    }
}

/// Checks that the folder is complete and valid, and makes it durable. Blocks on the disk.
pub(crate) fn seal(store: &Store, session: &WriteSession) -> Result<(), Fault> {
    let folder = session.folder()?;
    let manifest = session.manifest()?;
    if store.catalog().get(&folder.id).is_some_and(|held| held.folder == *folder) {
        return Ok(());
    }
    if !store.catalog().missing(&folder.id, manifest).is_empty() {
        return Err(Fault::new(FaultCode::Busy, "blocks of the folder are missing"));
    }
    read_listing(
        folder,
        manifest.listing.iter().map(|block| {
            Ok(block.decode_block(&store.read_block(&folder.id, *block)?)?.into_owned())
        }),
    )?;
    if manifest.blocks().next().is_some() {
        store.directory.sync_folder(&Path::new(BLOCKS).join(scope_of(&folder.id).to_string()))?;
        store.directory.sync_folder(Path::new(BLOCKS))?;
    }
    store.save_folder(folder, manifest.clone(), None)
}

/// That the site does not know this store says nothing about the caller's folder.
pub(crate) fn for_caller(fault: Fault) -> Fault {
    if fault.code == FaultCode::NotFound {
        Fault { code: FaultCode::Unreachable, ..fault }
    } else {
        fault
    }
}
