//! Lists and deletes the stored files of a job, and streams a file or a folder.

use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;

use axum::http::{HeaderValue, header};
use axum::response::Response;
use fabric_files::block::digest;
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
use specs::wire::client::JobSelector;
use specs::wire::method::rpc;
use tar::{EntryType, Header};

use super::jobs::refuse_array;
use super::ranges::Representation;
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
    let is_file = stored.selection().is_file();
    if let Some(loss) = stored.loss().filter(|_| !is_file) {
        return Err(ApiError::from(loss.clone())
            .with_hint("the files that remain can be downloaded one by one"));
    }
    // The content must not depend on the time of the request, or a download could not continue.
    let content = DownloadContent { stored, default_time: job.submitted_at };
    let whole = content.measure()?;
    let part = whole.requested_part(&request.headers)?;
    let range = part.clone().unwrap_or(0..whole.bytes);
    let stream = BodyStream::spawn(&request.session.client, |writer| content.send(range, writer));
    let content_type = if is_file { "application/octet-stream" } else { "application/x-tar" };
    let mut response = stream.started().await?.respond(content_type);
    whole.describe(&mut response, part);
    response
        .headers_mut()
        .insert(header::CONTENT_DISPOSITION, HeaderValue::from_static("attachment"));
    Ok(RequestGuard::from(share).hold_until_sent(response))
}

pub(crate) async fn remove(request: &mut ApiRequest) -> ApiResult<Response> {
    let text: String = request.parameters.required("job")?;
    request.session.client.call(rpc::FilesRemove, &JobSelector { text }).await?;
    Ok(response::done())
}

/// A file as it is, or the content of a folder as a tar archive.
struct DownloadContent {
    stored: StoredSelection,
    /// For the entries that have no recorded time.
    default_time: Timestamp,
}

enum ContentPiece<'a> {
    Bytes(Vec<u8>),
    File(&'a SelectedEntry),
}

impl DownloadContent {
    fn pieces(&self) -> impl Iterator<Item = io::Result<ContentPiece<'_>>> {
        let selection = self.stored.selection();
        let is_file = selection.is_file();
        let entries =
            selection.entries.iter().filter(move |it| is_file || !it.entry.path.0.is_empty());
        let of_entries = entries.flat_map(move |selected| {
            let content = Ok(ContentPiece::File(selected));
            if is_file {
                return vec![content];
            }
            let bytes = selected.entry.bytes;
            let padding = zeros(bytes.next_multiple_of(TAR_BLOCK_BYTES) - bytes);
            let header = tar_header(&selected.entry, self.default_time).map(ContentPiece::Bytes);
            vec![header, content, Ok(ContentPiece::Bytes(padding))]
        });
        of_entries.chain((!is_file).then(|| Ok(ContentPiece::Bytes(zeros(2 * TAR_BLOCK_BYTES)))))
    }

    fn measure(&self) -> ApiResult<Representation> {
        let mut bytes = 0;
        let mut chain = digest(b"");
        for piece in self.pieces() {
            let piece = piece.map_err(|error| internal(&error))?;
            bytes += piece.bytes();
            let own = match &piece {
                ContentPiece::Bytes(bytes) => digest(bytes),
                ContentPiece::File(file) => file.entry.digest.unwrap_or_default(),
            };
            chain = digest(&[chain.0, own.0].concat());
        }
        Ok(Representation { bytes, tag: format!("\"{chain}\"") })
    }

    async fn send(self, range: Range<u64>, writer: BodyWriter) -> ApiResult<()> {
        let mut cache = BlockCache::default();
        let mut position = 0;
        for piece in self.pieces() {
            let piece = piece.map_err(|error| internal(&error))?;
            let mut offset = range.start.saturating_sub(position);
            let end = range.end.saturating_sub(position).min(piece.bytes());
            position += piece.bytes();
            while offset < end {
                let mut data = match &piece {
                    ContentPiece::Bytes(bytes) => bytes[length(offset)..].to_vec(),
                    ContentPiece::File(file) => self.stored.read(&mut cache, file, offset).await?,
                };
                data.truncate(length(end - offset));
                offset += data.len() as u64;
                writer.send(data).await?;
            }
        }
        Ok(())
    }
}

impl ContentPiece<'_> {
    fn bytes(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::File(file) => file.entry.bytes,
        }
    }
}

fn length(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

fn internal(error: &io::Error) -> ApiError {
    ApiError::new(FaultCode::Internal, error.to_string())
}

fn zeros(count: u64) -> Vec<u8> {
    (0..count).map(|_| 0).collect()
}

/// The blocks before an entry's content. A long name or target takes several.
fn tar_header(entry: &Entry, default_time: Timestamp) -> io::Result<Vec<u8>> {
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
        default_time.0 / 1_000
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
