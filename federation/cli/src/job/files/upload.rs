//! Uploads the inputs of jobs to a store of their home, before they are submitted.

use std::collections::BTreeMap;
use std::path::{self, Path};
use std::sync::Arc;

use fabric_files::block::disable_huge_pages;
use fabric_files::pack::PackedFolder;
use fabric_files::protocol::connect;
use fabric_files::send::{Delivery, Progress};
use fabric_quic::pool::Pool;
use specs::fault::{Fault, FaultCode};
use specs::job::JobSpec;
use specs::job::files::{Digest, Folder, FolderId, size_text};
use specs::unit::Millis;
use specs::wire::client::{UploadPrepare, UploadTarget};
use specs::wire::method::Method;
use specs::wire::store::WriteRequest;

use super::STORE_PATIENCE;
use super::local::LocalFolder;
use crate::client::Client;
use crate::error::{Failure, Outcome};
use crate::output::note;

/// A larger upload needs `--yes`.
const UNCONFIRMED_BYTES_MAX: u64 = 10 << 30;
const UNCONFIRMED_FILES_MAX: u64 = 200_000;
const RETRY_PAUSE: Millis = Millis(500);
const PROGRESS_INTERVAL: Millis = Millis(10_000);

/// Makes the paths of a job file's uploads absolute.
pub(crate) fn resolve_paths(spec: &mut JobSpec, file: &Path) -> Outcome<()> {
    let folder = file.parent().unwrap_or(Path::new(""));
    for upload in spec.files.iter_mut().flat_map(|files| &mut files.uploads) {
        let joined = folder.join(&upload.from);
        let absolute = path::absolute(&joined).map_err(|it| Failure::file("find", &joined, &it))?;
        upload.from = absolute.into_os_string().into_string().map_err(|_| {
            Failure::usage(format!("the path {} is not valid UTF-8", joined.display()))
        })?;
    }
    Ok(())
}

/// The folders that jobs name and that are not uploaded yet, by their paths.
pub(crate) struct PendingUploads {
    folders: BTreeMap<String, LocalFolder>,
}

impl PendingUploads {
    /// Lists the folders, and reports their sizes.
    pub(crate) fn scan<'a>(specs: impl Iterator<Item = &'a JobSpec>) -> Outcome<Self> {
        let mut folders = BTreeMap::new();
        let uploads = specs.flat_map(|spec| &spec.files).flat_map(|files| &files.uploads);
        for upload in uploads.filter(|upload| upload.folder.is_none()) {
            if folders.contains_key(&upload.from) {
                continue;
            }
            disable_huge_pages();
            let folder = LocalFolder::scan(Path::new(&upload.from))?;
            note(&format!("upload {}: {}", upload.from, folder.size()));
            if folder.size().files == 0 {
                note(
                    "warning: it is empty, or `.gitignore` and `.spillwayignore` exclude all of it",
                );
            }
            folders.insert(upload.from.clone(), folder);
        }
        Ok(Self { folders })
    }

    /// Refuses an upload that is probably a mistake.
    pub(crate) fn check_size(&self) -> Outcome<()> {
        let bytes: u64 = self.folders.values().map(|folder| folder.size().bytes).sum();
        let files: u64 = self.folders.values().map(|folder| folder.size().files).sum();
        let is_large = bytes > UNCONFIRMED_BYTES_MAX;
        if !is_large && files <= UNCONFIRMED_FILES_MAX {
            return Ok(());
        }
        for (from, folder) in &self.folders {
            let largest = folder.largest(|size| if is_large { size.bytes } else { size.files });
            note(&format!("the largest in {from}:\n{}", largest.join("\n")));
        }
        let bytes_max = size_text(UNCONFIRMED_BYTES_MAX);
        let message = format!(
            "an upload of more than {bytes_max} or {UNCONFIRMED_FILES_MAX} files needs --yes"
        );
        Err(Failure::usage(message).with_hint("name what the job does not need in .spillwayignore"))
    }

    /// Uploads the folders, and records them in the jobs. The site checks each job first.
    pub(crate) async fn send(self, client: &mut Client, specs: Vec<&mut JobSpec>) -> Outcome<()> {
        let pool = client.pool();
        let mut packed: BTreeMap<&str, Arc<PackedFolder>> = BTreeMap::new();
        for spec in specs {
            let mut uploads = spec.files.iter().flat_map(|files| &files.uploads);
            if uploads.all(|upload| upload.folder.is_some()) {
                continue;
            }
            let prepare = UploadPrepare { spec: Arc::new(spec.clone()) };
            let target: UploadTarget =
                client.poll(Method::UploadPrepare, &prepare, Millis::ZERO).await?;
            let uploads = spec.files.iter_mut().flat_map(|files| &mut files.uploads);
            for upload in uploads.filter(|upload| upload.folder.is_none()) {
                let Some((from, local)) = self.folders.get_key_value(&upload.from) else {
                    continue;
                };
                if !packed.contains_key(from.as_str()) {
                    packed.insert(from, Arc::new(pack(from, local).await?));
                }
                let uploader = Uploader::new(client, &pool, &target, packed[from.as_str()].clone());
                upload.folder = Some(uploader.run().await.map_err(|it| in_upload(from, it))?);
                upload.file_name.clone_from(&local.file_name);
            }
        }
        Ok(())
    }
}

async fn pack(from: &str, local: &LocalFolder) -> Outcome<PackedFolder> {
    let entries = local.entries.clone();
    let packed = local.directory.run(move |directory| PackedFolder::of(directory, &entries)).await;
    let packed = packed.map_err(|fault| in_upload(from, fault))?;
    match packed.skipped.first() {
        None => Ok(packed),
        Some(skipped) => Err(Failure::usage(format!("cannot upload {from}: {skipped}"))),
    }
}

fn in_upload(from: &str, fault: Fault) -> Failure {
    Fault { message: format!("cannot upload {from}: {}", fault.message), ..fault }.into()
}

struct Uploader<'a> {
    client: &'a Client,
    pool: &'a Pool,
    target: &'a UploadTarget,
    source: Arc<PackedFolder>,
    folder: Folder,
    progress: Progress,
}

impl<'a> Uploader<'a> {
    fn new(
        client: &'a Client,
        pool: &'a Pool,
        target: &'a UploadTarget,
        source: Arc<PackedFolder>,
    ) -> Self {
        let home = client.site().clone();
        let account = target.account.clone();
        let folder =
            source.folder(FolderId { home, account, job: None, digest: Digest::default() });
        Self { client, pool, target, source, progress: Progress::new(folder.bytes), folder }
    }

    async fn run(&self) -> Result<Folder, Fault> {
        let mut sending = Box::pin(self.send_with_retries());
        loop {
            if let Ok(sent) = self.client.env().timeout(PROGRESS_INTERVAL, &mut sending).await {
                return sent.map(|()| self.folder.clone());
            }
            let left = size_text(self.progress.missing());
            note(&format!("{left} of {} are left to upload", size_text(self.folder.bytes)));
        }
    }

    async fn send_with_retries(&self) -> Result<(), Fault> {
        let env = self.client.env();
        let mut progress_at = env.clock.now();
        loop {
            let sent_before = self.progress.sent();
            let Err(fault) = self.send_to_any().await else { return Ok(()) };
            if self.progress.sent() > sent_before {
                progress_at = env.clock.now();
            }
            let may_pass = fault.code.is_retryable() || fault.code == FaultCode::OutcomeUnknown;
            if !may_pass || fault.code == FaultCode::DiskFull {
                return Err(fault);
            }
            if env.clock.now().since(progress_at) >= STORE_PATIENCE {
                return Err(fault.with_hint("repeat the command; it continues where it stopped"));
            }
            env.sleep(RETRY_PAUSE).await;
        }
    }

    async fn send_to_any(&self) -> Result<(), Fault> {
        let write = WriteRequest {
            folder: Some(self.folder.clone()),
            part: None,
            placement: Some(self.target.placement.clone()),
        };
        let site = self.client.site();
        let stores = self.target.stores.clone();
        Delivery { write: &write, source: Some(self.source.clone()), progress: &self.progress }
            .send_to_any(
                site,
                stores,
                |store| async move { connect(self.pool, site, &store).await },
            )
            .await
    }
}
