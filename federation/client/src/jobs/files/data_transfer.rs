//! Pushes the files of a data set to a store, and pulls them from there.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use fabric_files::block::disable_huge_pages;
use fabric_files::directory::Directory;
use fabric_files::pack::PackedFolder;
use fabric_files::pack::split::split;
use fabric_files::select::OnConflict;
use fabric_files::send::{Delivery, Progress};
use fabric_files::unpack::{UnpackMode, unpack};
use specs::fault::FaultCode;
use specs::id::DataName;
use specs::job::files::{Digest, FolderId};
use specs::unit::Millis;
use specs::wire::client::{DataPush, DataQuery, DataResidency, DataState, PushedSetView};
use specs::wire::method::rpc;
use specs::wire::parts::NodeFolder;
use specs::wire::store::WriteRequest;

use super::store_access::StoreAccess;
use super::upload::deliver;
use super::{OpenParts, data_scan};
use crate::{Client, ClientError, ClientResult, Observer};

const PROGRESS_INTERVAL: Millis = Millis(200);

#[derive(Debug, Clone, Copy)]
pub enum TransferStep {
    /// A push computes the digests of all files before it sends any.
    Reading,
    /// The receiver has `done_bytes`.
    Copying { done_bytes: u64, total_bytes: u64 },
}

pub trait TransferObserver: Observer {
    /// A transfer calls this several times a second.
    fn progress(&self, step: TransferStep);
}

pub struct DataTransfer<'a> {
    pub name: DataName,
    /// The folder on this machine. A push also takes a file.
    pub path: &'a Path,
    /// How long a store may make no progress.
    pub timeout: Option<Millis>,
    pub observer: &'a dyn TransferObserver,
}

pub struct TransferredData {
    pub set: PushedSetView,
    /// The size of the blocks that the receiver lacked.
    pub transferred_bytes: u64,
}

impl DataTransfer<'_> {
    /// Makes the files the current version. Without `residency`, the data set keeps its rules.
    pub async fn push(
        &self,
        client: &mut Client,
        residency: Option<DataResidency>,
    ) -> ClientResult<TransferredData> {
        let mut push = DataPush { name: self.name.clone(), folders: Vec::new(), residency };
        let account = client.poll(rpc::DataPrepare, &push, Millis::ZERO).await?.account;
        let sources = self.watch(client, self.pack(), || TransferStep::Reading).await?;
        let owner =
            FolderId { home: client.site().clone(), account, job: None, digest: Digest::default() };
        push.folders = sources.iter().map(|source| source.folder(owner.clone())).collect();
        let total_bytes = push.folders.iter().map(|folder| folder.bytes).sum();
        let mut offered_bytes = 0_u64;
        let mut transferred_bytes = 0;
        for (source, folder) in sources.into_iter().zip(&push.folders) {
            let target = client.poll(rpc::DataPrepare, &push, Millis::ZERO).await?;
            let access = StoreAccess::new(client, target.stores.clone(), self.timeout);
            let placement = Some(target.placement.clone());
            let write =
                WriteRequest { folder: Some(folder.clone()), part: None, placement, import: None };
            let progress = Progress::new(folder.bytes);
            let delivery =
                Delivery { write: &write, source: Some(Arc::new(source)), progress: &progress };
            offered_bytes += folder.bytes;
            let sending = Box::pin(access.run(deliver(&access, &target, &delivery)));
            let watched = self.watch(client, sending, || TransferStep::Copying {
                done_bytes: offered_bytes.saturating_sub(progress.missing()),
                total_bytes,
            });
            watched.await?;
            transferred_bytes += progress.sent();
        }
        Ok(TransferredData { set: client.call(rpc::DataCommit, &push).await?, transferred_bytes })
    }

    async fn pack(&self) -> ClientResult<Vec<PackedFolder>> {
        disable_huge_pages();
        let local = data_scan::scan(self.path, self.observer)?;
        let from = self.path.display();
        self.observer.note(&format!("push {from}: {}", local.size()));
        let mut sources = Vec::new();
        for entries in split(local.entries) {
            let packed = local.directory.run(move |it| PackedFolder::of(it, &entries)).await?;
            if let Some(skipped) = packed.skipped.first() {
                return Err(ClientError::usage(format!("cannot push {from}: {skipped}")));
            }
            sources.push(packed);
        }
        Ok(sources)
    }

    /// Copies the current version. It skips files that are there already, and deletes none.
    pub async fn pull(&self, client: &mut Client) -> ClientResult<TransferredData> {
        let name = &self.name;
        let query = DataQuery { name: Some(name.clone()), cursor: None };
        let mut views = client.call(rpc::DataList, &query).await?;
        let set = views.sets.pop().ok_or_else(|| ClientError::internal("the answer is empty"))?;
        let Some(version) = set.current.clone().filter(|_| set.state == DataState::Ready) else {
            let message = format!("the data set {name} is {}", set.state);
            return Err(ClientError::new(FaultCode::NotFound, message).with_hint("push it again"));
        };
        let access = StoreAccess::new(client, views.stores, self.timeout);
        let total_bytes = version.bytes();
        let mut finished_bytes = 0;
        let mut transferred_bytes = 0;
        for folder in version.folders {
            let bytes = folder.bytes;
            let part = [NodeFolder { node: None, folder }];
            let opened =
                access.run(async { Ok(OpenParts::open(&access.stores, &part).await?) }).await?;
            let copying = Box::pin(access.run(self.write(&opened)));
            let watched = self.watch(client, copying, || TransferStep::Copying {
                done_bytes: finished_bytes + opened.folders[0].fetched_bytes().min(bytes),
                total_bytes,
            });
            watched.await?;
            finished_bytes += bytes;
            transferred_bytes += opened.folders[0].fetched_bytes();
        }
        Ok(TransferredData { set, transferred_bytes })
    }

    async fn write(&self, parts: &OpenParts) -> ClientResult<()> {
        let selection = parts.select("", OnConflict::Fail)?;
        let opened = fs::create_dir_all(self.path).and_then(|()| Directory::open(self.path));
        let directory =
            opened.map_err(|error| ClientError::file("create the folder", self.path, &error))?;
        unpack(&parts.folders, selection, &directory, b"", UnpackMode::Update).await?;
        Ok(())
    }

    async fn watch<T>(
        &self,
        client: &Client,
        work: impl Future<Output = T>,
        step: impl Fn() -> TransferStep,
    ) -> T {
        let mut work = Box::pin(work);
        loop {
            self.observer.progress(step());
            if let Ok(outcome) = client.env().timeout(PROGRESS_INTERVAL, &mut work).await {
                return outcome;
            }
        }
    }
}
