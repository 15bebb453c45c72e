//! Lists the stored files of jobs.

use fabric_files::manifest::EntryKind;
use fabric_files::path;
use fabric_files::select::current_entries;
use specs::id::Revision;
use specs::job::files::FileSpec;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::{JobFilesView, ResultState};
use specs::wire::parts::{EarlierOutputs, NodeFolder};

use super::store_access::StoreAccess;
use super::{FEATURE, OpenParts, stores_to_read};
use crate::documents::job_file::EnvValues;
use crate::documents::job_files::{StoredFile, results_text};
use crate::jobs::show;
use crate::jobs::show::Extent;
use crate::{Client, ClientResult};

pub struct StoredFiles {
    pub files: Vec<StoredFile>,
    pub revision: Revision,
}

/// The uploads, checkpoints and results of the jobs that a text names. An upload is one entry unless
/// `lists_uploads` is set.
pub async fn read(
    client: &mut Client,
    text: &str,
    lists_uploads: bool,
    patience: Option<Millis>,
) -> ClientResult<StoredFiles> {
    client.require_version(ClusterVersion::FILES, FEATURE).await?;
    let spec = show::read(client, text, EnvValues::Hidden, Extent::First).await?.spec;
    let files = spec.files.as_deref().cloned().unwrap_or_default();
    let views = super::read(client, text).await?;
    let access = StoreAccess::new(client, stores_to_read(&views), patience);
    let mut listing = Listing { access, rows: Vec::new() };
    for (position, view) in views.jobs.iter().enumerate() {
        let index = if spec.array > 1 { format!("[{}]", view.array_index) } else { String::new() };
        let row = StoredFile {
            job: view.job,
            name: format!("{}{index}", spec.name()),
            kind: "result",
            path: String::new(),
            bytes: 0,
            files: 1,
            node: None,
            saved_at: Timestamp::ZERO,
        };
        // The elements of an array share their uploads.
        if position == 0 {
            let row = StoredFile { name: spec.name().into(), kind: "upload", ..row.clone() };
            listing.add_uploads(&files, view, &row, lists_uploads).await?;
        }
        for checkpoint in &view.checkpoints {
            let row =
                StoredFile { kind: "checkpoint", saved_at: checkpoint.saved_at, ..row.clone() };
            listing.add_files(&checkpoint.parts, None, &row).await?;
        }
        listing.add_files(&view.results, view.earlier.clone(), &row).await?;
        if !view.result_note.is_empty() && view.result_state != ResultState::Expected {
            client.note(&results_text(view, &row.name));
        }
    }
    Ok(StoredFiles { files: listing.rows, revision: views.revision })
}

struct Listing {
    access: StoreAccess,
    rows: Vec<StoredFile>,
}

impl Listing {
    async fn add_uploads(
        &mut self,
        files: &FileSpec,
        view: &JobFilesView,
        row: &StoredFile,
        lists_files: bool,
    ) -> ClientResult<()> {
        for upload in &files.uploads {
            let Some(folder) = upload.folder.clone().filter(|it| view.uploads.contains(it)) else {
                self.access.client.note(&format!("the upload of {} is gone", upload.from));
                continue;
            };
            let row = StoredFile { path: upload.to.clone(), ..row.clone() };
            if lists_files && upload.file_name.is_empty() {
                self.add_files(&[NodeFolder { node: None, folder }], None, &row).await?;
            } else {
                self.rows.push(StoredFile { bytes: folder.bytes, files: folder.files, ..row });
            }
        }
        for import in view.imports() {
            for folder in import.folders.iter().filter(|it| view.uploads.contains(it)) {
                let row = StoredFile { path: import.path.clone(), ..row.clone() };
                self.rows.push(StoredFile { bytes: folder.bytes, files: folder.files, ..row });
            }
        }
        Ok(())
    }

    /// Adds a copy of `row` for each file, below the path of `row`.
    async fn add_files(
        &mut self,
        parts: &[NodeFolder],
        earlier: Option<EarlierOutputs>,
        row: &StoredFile,
    ) -> ClientResult<()> {
        let opened = OpenParts::with_earlier(&self.access.stores, parts, earlier);
        let opened = self.access.run(async { Ok(opened.await?) }).await?;
        let listings = opened.listings();
        for (part, entries) in
            opened.parts.iter().zip(current_entries(&listings, opened.earlier.as_ref()))
        {
            for entry in entries.iter().filter(|entry| entry.kind != EntryKind::Directory) {
                let path = path::join(row.path.as_bytes(), &entry.path.0);
                let path = String::from_utf8_lossy(&path).into_owned();
                self.rows.push(StoredFile {
                    path,
                    bytes: entry.bytes,
                    node: part.node.clone(),
                    ..row.clone()
                });
            }
        }
        Ok(())
    }
}
