//! Lists the stored files of a job, and streams a file or a folder.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;

use axum::http::{HeaderValue, header};
use axum::response::Response;
use fabric_files::manifest::{Entry, EntryKind};
use fabric_files::select::SelectedEntry;
use fabric_files::unpack::BlockCache;
use federation_client::documents::job_file::EnvValues;
use federation_client::jobs;
use federation_client::jobs::files::copy::{Copier, CopyRequest, StoredSelection};
use federation_client::jobs::show::Extent;
use specs::fault::FaultCode;
use specs::job::files::normalize;
use specs::unit::Timestamp;
use tar::{EntryType, Header};

use super::jobs::refuse_array;
use crate::error::{ApiError, ApiResult};
use crate::limits::RequestGuard;
use crate::request::ApiRequest;
use crate::response::{self, BodyStream, BodyWriter};

const TAR_BLOCK_BYTES: u64 = 512;

pub(crate) async fn list(request: &mut ApiRequest) -> ApiResult<Response> {
    let text: String = request.parameters.required("job")?;
    let lists_uploads = request.parameters.flag("uploads")?;
    jobs::show::read(&mut request.session.client, &text, EnvValues::Hidden, Extent::First).await?;
    let _share = request.server.access.limits.downloads.take(&request.session.tenant, 1)?;
    let mut client = request.server.access.client_for_files(&request.session).await?;
    let listing =
        Box::pin(jobs::files::list::read(&mut client, &text, lists_uploads, None)).await?;
    Ok(response::list(&listing.files, Some(listing.revision)))
}

pub(crate) async fn download(request: &mut ApiRequest) -> ApiResult<Response> {
    let parameters = &request.parameters;
    let text: String = parameters.required("job")?;
    let path = parameters.get_with("path", normalize)?.unwrap_or_default();
    let wanted = CopyRequest {
        path,
        node: parameters.get("node")?,
        checkpoint: parameters.flag("checkpoint")?,
        timeout: None,
    };
    let shown =
        jobs::show::read(&mut request.session.client, &text, EnvValues::Hidden, Extent::First)
            .await?;
    let files = shown.spec.files.as_deref().cloned().unwrap_or_default();
    let job = refuse_array(shown.views.jobs, &text)?;
    let share = request.server.access.limits.downloads.take(&request.session.tenant, 1)?;
    let copier = Copier::new(wanted, &text, &files)?;
    let mut client = request.server.access.client_for_files(&request.session).await?;
    copier.request_snapshots(&mut client, &job.id.to_string(), std::slice::from_ref(&job)).await?;
    let stored = Box::pin(copier.open(&mut client, &job)).await?;
    let size = stored
        .selection()
        .entries
        .first()
        .filter(|_| stored.selection().is_file())
        .map(|file| file.entry.bytes);
    if let Some(loss) = stored.loss().filter(|_| size.is_none()) {
        return Err(ApiError::from(loss.clone())
            .with_hint("the files that remain can be downloaded one by one"));
    }
    let now = client.env().clock.wall();
    let stream = BodyStream::spawn(&request.session.client, |writer| send(stored, now, writer));
    let content_type =
        if size.is_some() { "application/octet-stream" } else { "application/x-tar" };
    let mut response = stream.started().await?.respond(content_type);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_DISPOSITION, HeaderValue::from_static("attachment"));
    headers.extend(size.map(|size| (header::CONTENT_LENGTH, HeaderValue::from(size))));
    Ok(RequestGuard::from(share).hold_until_sent(response))
}

/// Sends a file as it is, and the content of a folder as a tar archive.
async fn send(stored: StoredSelection, now: Timestamp, writer: BodyWriter) -> ApiResult<()> {
    let mut cache = BlockCache::default();
    let entries = &stored.selection().entries;
    if stored.selection().is_file() {
        return send_content(&stored, &mut cache, &entries[0], &writer).await;
    }
    for selected in entries.iter().filter(|it| !it.entry.path.0.is_empty()) {
        let header = tar_header(&selected.entry, now)
            .map_err(|error| ApiError::new(FaultCode::Internal, error.to_string()))?;
        writer.send(header).await?;
        send_content(&stored, &mut cache, selected, &writer).await?;
        writer
            .send(zeros(
                selected.entry.bytes.next_multiple_of(TAR_BLOCK_BYTES) - selected.entry.bytes,
            ))
            .await?;
    }
    writer.send(zeros(2 * TAR_BLOCK_BYTES)).await
}

async fn send_content(
    stored: &StoredSelection,
    cache: &mut BlockCache,
    file: &SelectedEntry,
    writer: &BodyWriter,
) -> ApiResult<()> {
    let mut offset = 0;
    while offset < file.entry.bytes {
        let piece = stored.read(cache, file, offset).await?;
        offset += piece.len() as u64;
        writer.send(piece).await?;
    }
    Ok(())
}

fn zeros(count: u64) -> Vec<u8> {
    (0..count).map(|_| 0).collect()
}

/// The blocks before an entry's content. A long name or target takes several.
fn tar_header(entry: &Entry, now: Timestamp) -> io::Result<Vec<u8>> {
    let mut header = Header::new_gnu();
    header.set_entry_type(match entry.kind {
        EntryKind::File => EntryType::Regular,
        EntryKind::Directory => EntryType::Directory,
        EntryKind::Link => EntryType::Symlink,
    });
    header.set_mode(entry.mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(entry.bytes);
    // Only files have a recorded time.
    header.set_mtime(if entry.modified == 0 {
        now.0 / 1_000
    } else {
        entry.modified / 1_000_000_000
    });
    let path = OsStr::from_bytes(&entry.path.0);
    let mut builder = tar::Builder::new(Vec::new());
    if entry.kind == EntryKind::Link {
        builder.append_link(&mut header, path, OsStr::from_bytes(&entry.target.0))?;
    } else {
        builder.append_data(&mut header, path, io::empty())?;
    }
    Ok(std::mem::take(builder.get_mut()))
}
