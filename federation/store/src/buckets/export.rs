//! Writes the results of a job to a bucket. Every try writes the same objects, and deletes nothing but
//! an earlier completion marker.

use std::sync::Arc;

use fabric_files::directory::run_blocking;
use fabric_files::protocol::is_refusal;
use fabric_files::select::SelectedEntry;
use fabric_quic::env::Env;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::aws::AmazonS3;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{Attribute, Attributes, GetOptions, ObjectStore, ObjectStoreExt, PutPayload};
use reqwest::StatusCode;
use specs::fault::Fault;
use specs::job::buckets::COMPLETION_MARKER;
use specs::unit::Millis;
use specs::wire::bucket::BucketProgress;
use specs::wire::parts::InputFiles;

use super::client::{BucketClient, has_status, location, may_lack_checksum, request_fault};
use super::export_plan::{ExportPlan, PlannedObject};
use super::results::JoinedResults;
use super::work::BucketWork;

const OBJECTS_IN_FLIGHT: usize = 16;
const PARTS_IN_FLIGHT: usize = 4;
/// A larger file is sent in parts of at least this size.
const PART_BYTES_MIN: u64 = 8 << 20;
/// S3 allows this many parts of one object.
const PARTS_MAX: u64 = 10_000;
/// Sending a smaller file again costs about as much as asking whether the bucket has it.
const COMPARED_BYTES_MIN: u64 = 256 << 10;
/// The metadata of an object that has the BLAKE3 digest of its content.
const DIGEST_METADATA: &str = "spillway-digest";
/// A part is repeated for about two minutes, because its failure discards all parts of the file.
const PART_RETRIES: u32 = 8;
const PART_PAUSE: Millis = Millis(10_000);
const ABORT_TRIES: u32 = 20;
const ABORT_PAUSE: Millis = Millis(15_000);

struct Export<'a> {
    work: &'a BucketWork,
    client: BucketClient,
    results: JoinedResults,
}

/// A multipart upload. The server charges for its parts, so dropping an unfinished one aborts it.
struct OpenUpload {
    env: Env,
    s3: AmazonS3,
    location: Path,
    id: String,
    is_complete: bool,
}

pub(super) async fn run(
    work: &Arc<BucketWork>,
    client: BucketClient,
    files: &InputFiles,
) -> Result<(), Fault> {
    let with_checksums = client.with_checksums()?;
    match write_all(work, client, files).await {
        Err(fault) if may_lack_checksum(&fault) => write_all(work, with_checksums, files).await,
        outcome => outcome,
    }
}

async fn write_all(
    work: &Arc<BucketWork>,
    client: BucketClient,
    files: &InputFiles,
) -> Result<(), Fault> {
    let results = JoinedResults::open(&work.store, files).await?;
    let selection = results.selection.clone();
    let is_folder = !selection.is_file();
    let from = files.from.clone();
    let url = client.url.clone();
    let plan = run_blocking(move || ExportPlan::of(&selection, &from, url)).await?;
    let objects = &plan.objects;
    *work.progress.lock() = BucketProgress {
        total_bytes: objects.iter().map(|it| results.selection.entries[it.file].entry.bytes).sum(),
        total_files: objects.len() as u64,
        ..BucketProgress::default()
    };
    let marker = client.url.join(COMPLETION_MARKER).key;
    let export = Export { work, client, results };
    if is_folder {
        export.remove_marker(&marker).await?;
    }
    let writes = stream::iter(0..objects.len()).map(|index| export.write(&objects[index]));
    writes.buffer_unordered(OBJECTS_IN_FLIGHT).try_collect::<()>().await?;
    plan.check_complete()?;
    if is_folder && !work.order.is_incomplete {
        export.write_marker(&marker).await?;
    }
    Ok(())
}

impl Export<'_> {
    /// Keys without the right to delete can export to a prefix that has no marker.
    async fn remove_marker(&self, key: &str) -> Result<(), Fault> {
        let s3 = &self.client.s3;
        let location = location(key)?;
        let Err(error) = s3.delete(&location).await else { return Ok(()) };
        let absent = [StatusCode::NOT_FOUND, StatusCode::FORBIDDEN];
        if !has_status(&error, &absent) {
            return Err(write_fault(&location, &error));
        }
        match s3.head(&location).await {
            Ok(_) => Err(request_fault("delete", key, &error)),
            Err(error) if has_status(&error, &absent) => Ok(()),
            Err(error) => Err(request_fault("read", key, &error)),
        }
    }

    async fn write_marker(&self, key: &str) -> Result<(), Fault> {
        let BucketProgress { total_bytes, total_files, .. } = *self.work.progress.lock();
        let job = self.work.order.id.task.job.map(|job| job.to_string()).unwrap_or_default();
        let json = format!(r#"{{"job": "{job}", "files": {total_files}, "bytes": {total_bytes}}}"#);
        let location = location(key)?;
        let written = self.client.s3.put(&location, (json + "\n").into()).await;
        written.map(drop).map_err(|error| write_fault(&location, &error))
    }

    async fn write(&self, object: &PlannedObject) -> Result<(), Fault> {
        let file = &self.results.selection.entries[object.file];
        let bytes = file.entry.bytes;
        let location = location(&object.key)?;
        if bytes >= COMPARED_BYTES_MIN && self.is_written(&location, file).await {
            self.work.advance(bytes, 1);
            return Ok(());
        }
        if bytes > PART_BYTES_MIN {
            return self.write_in_parts(location, file).await;
        }
        let _memory = self.work.reserve_memory(bytes).await;
        let content = self.results.read(file, 0..bytes).await?;
        let written = self.client.s3.put_opts(&location, content, attributes(file).into()).await;
        written.map_err(|error| write_fault(&location, &error))?;
        self.work.advance(bytes, 1);
        Ok(())
    }

    async fn is_written(&self, location: &Path, file: &SelectedEntry) -> bool {
        let options = GetOptions { head: true, ..GetOptions::default() };
        let Ok(found) = self.client.s3.get_opts(location, options).await else { return false };
        found.meta.size == file.entry.bytes
            && attributes(file)
                .iter()
                .all(|(name, value)| found.attributes.get(name) == Some(value))
    }

    async fn write_in_parts(&self, location: Path, file: &SelectedEntry) -> Result<(), Fault> {
        let s3 = &self.client.s3;
        let created = s3.create_multipart_opts(&location, attributes(file).into()).await;
        let id = created.map_err(|error| write_fault(&location, &error))?;
        let env = self.work.store.env.clone();
        let mut upload = OpenUpload { env, s3: s3.clone(), location, id, is_complete: false };
        let count =
            usize::try_from(file.entry.bytes.div_ceil(part_bytes(file))).unwrap_or(usize::MAX);
        let writes = stream::iter(0..count).map(|index| self.write_part(&upload, file, index));
        let parts = writes.buffered(PARTS_IN_FLIGHT).try_collect().await?;
        let completed = s3.complete_multipart(&upload.location, &upload.id, parts).await;
        completed.map_err(|error| write_fault(&upload.location, &error))?;
        upload.is_complete = true;
        self.work.advance(0, 1);
        Ok(())
    }

    async fn write_part(
        &self,
        upload: &OpenUpload,
        file: &SelectedEntry,
        index: usize,
    ) -> Result<PartId, Fault> {
        let start = index as u64 * part_bytes(file);
        let bytes = part_bytes(file).min(file.entry.bytes - start);
        let _memory = self.work.reserve_memory(bytes).await;
        let content = self.results.read(file, start..start + bytes).await?;
        let part = upload.put_part(index, content).await?;
        self.work.advance(bytes, 0);
        Ok(part)
    }
}

impl OpenUpload {
    async fn put_part(&self, index: usize, content: PutPayload) -> Result<PartId, Fault> {
        let mut retries = 0..PART_RETRIES;
        loop {
            let error =
                match self.s3.put_part(&self.location, &self.id, index, content.clone()).await {
                    Ok(part) => return Ok(part),
                    Err(error) => error,
                };
            let fault = write_fault(&self.location, &error);
            let is_gone = has_status(&error, &[StatusCode::NOT_FOUND]);
            if is_gone || is_refusal(&fault) || retries.next().is_none() {
                return Err(fault);
            }
            self.env.sleep(PART_PAUSE).await;
        }
    }
}

impl Drop for OpenUpload {
    fn drop(&mut self) {
        if !self.is_complete {
            let Self { env, s3, location, id, .. } = self;
            env.spawn(abort(env.clone(), s3.clone(), location.clone(), id.clone()));
        }
    }
}

async fn abort(env: Env, s3: AmazonS3, location: Path, id: String) {
    for _ in 0..ABORT_TRIES {
        let Err(error) = s3.abort_multipart(&location, &id).await else { return };
        if has_status(&error, &[StatusCode::NOT_FOUND])
            || is_refusal(&write_fault(&location, &error))
        {
            return;
        }
        env.sleep(ABORT_PAUSE).await;
    }
}

fn part_bytes(file: &SelectedEntry) -> u64 {
    file.entry.bytes.div_ceil(PARTS_MAX).next_multiple_of(PART_BYTES_MIN)
}

fn attributes(file: &SelectedEntry) -> Attributes {
    let digest = file.entry.digest.unwrap_or_default().to_string();
    Attributes::from_iter([(Attribute::Metadata(DIGEST_METADATA.into()), digest)])
}

fn write_fault(location: &Path, error: &object_store::Error) -> Fault {
    request_fault("write", location.as_ref(), error)
}
