//! Receives the archive of a submission.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use fabric_files::directory::{Directory, io_fault, run_blocking};
use fabric_quic::env::Env;
use federation_client::Client;
use specs::wire::client::{PrincipalView, QuotaListRequest};
use specs::wire::method::rpc;
use tokio::sync::mpsc;

use crate::archive::names::CodePage;
use crate::archive::space::{StorageBound, UploadSpace};
use crate::archive::{self, ArchiveFacts};
use crate::error::ApiResult;
use crate::request::next_chunk;
use crate::upload_dir::UploadDir;

/// An unpacked archive. It is removed on drop.
pub(super) struct ReceivedUpload {
    env: Env,
    pub(super) path: PathBuf,
    /// The folder that holds all files of a zip file, as file managers and GitHub make them.
    pub(super) top_folder: Option<PathBuf>,
    pub(super) warning: Option<String>,
    /// Absent once its removal has begun.
    files: Option<(UploadDir, UploadSpace)>,
}

impl ReceivedUpload {
    /// Unpacks the archive while it arrives. If the request is dropped, the thread meets the end of
    /// its input and removes the folder.
    pub(super) async fn receive(
        env: &Env,
        mut part: multer::Field<'_>,
        space: UploadSpace,
        code_page: CodePage,
    ) -> ApiResult<Self> {
        let (sender, receiver) = mpsc::channel(4);
        let source = ChannelReader { receiver, chunk: Bytes::new() };
        let own_env = env.clone();
        let unpacking = run_blocking(move || Ok(Self::unpack(own_env, source, space, code_page)));
        let receiving = async move {
            while let Some(chunk) = tokio::select! {
                chunk = next_chunk(env, &mut part) => chunk?,
                () = sender.closed() => None,
            } {
                let _ = sender.send(chunk).await;
            }
            ApiResult::Ok(())
        };
        let (received, unpacked) = tokio::join!(receiving, unpacking);
        received?;
        unpacked?
    }

    fn unpack(
        env: Env,
        source: ChannelReader,
        mut space: UploadSpace,
        code_page: CodePage,
    ) -> ApiResult<Self> {
        let created = UploadDir::create().and_then(|dir| Ok((Directory::open(dir.path())?, dir)));
        let (directory, dir) =
            created.map_err(|error| io_fault("create", b"a temporary folder", &error))?;
        let ArchiveFacts { is_zip, warning } =
            archive::unpack(source, &directory, &mut space, code_page)?;
        let path = dir.path().to_owned();
        let top_folder = only_folder(&path).filter(|_| is_zip);
        Ok(Self { env, path, top_folder, warning, files: Some((dir, space)) })
    }

    /// The folder to which the job's inputs are relative.
    pub(super) fn root(&self) -> PathBuf {
        self.top_folder.as_ref().map_or_else(|| self.path.clone(), |top| self.path.join(top))
    }

    pub(super) fn listing_bytes_max(&self) -> u64 {
        self.files.as_ref().map_or(0, |(_, space)| space.listing_bytes_max())
    }

    pub(super) async fn remove(mut self) {
        if let Some((dir, _space)) = self.files.take() {
            dir.remove().await;
        }
    }
}

impl Drop for ReceivedUpload {
    fn drop(&mut self) {
        let Some((dir, space)) = self.files.take() else { return };
        self.env.spawn(async move {
            dir.remove().await;
            drop(space);
        });
    }
}

/// The storage limit of the user's most generous account: the archive may precede the job that names
/// one. Stored files do not count, because a store can evict them, or may have this upload already.
pub(super) async fn storage_bound(
    client: &mut Client,
    user: &PrincipalView,
) -> ApiResult<Option<StorageBound>> {
    if user.sees_all_accounts {
        return Ok(None);
    }
    let views = client.call(rpc::QuotaList, &QuotaListRequest { with_guests: false }).await?.quotas;
    let bounds = user.accounts.iter().map(|account| {
        let line = views.iter().filter(|view| account.is_within(&view.account));
        line.filter_map(|view| Some((view.storage_max_bytes?, &view.account))).min()
    });
    let largest = bounds.collect::<Option<Vec<_>>>().into_iter().flatten().max();
    Ok(largest.map(|(bytes, account)| StorageBound { account: account.clone(), bytes }))
}

fn only_folder(parent: &Path) -> Option<PathBuf> {
    let mut entries = fs::read_dir(parent).ok()?;
    let first = entries.next()?.ok()?;
    (first.file_type().ok()?.is_dir() && entries.next().is_none()).then(|| first.file_name().into())
}

struct ChannelReader {
    receiver: mpsc::Receiver<Bytes>,
    chunk: Bytes,
}

impl Read for ChannelReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let Some(chunk) = self.receiver.blocking_recv() else { return Ok(0) };
            self.chunk = chunk;
        }
        let count = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}
