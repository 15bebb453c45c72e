//! `federation job files ls`.

use clap::Args;
use fabric_files::manifest::EntryKind;
use fabric_files::path;
use serde_json::{Value, json};
use specs::id::{JobId, NodeId};
use specs::job::files::{FileSpec, shown, size_text};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::client::{JobFilesView, ResultState};
use specs::wire::parts::NodeFolder;

use super::results::state_text;
use super::store_access::StoreAccess;
use super::{FEATURE, OpenParts, files_text, read, stores_to_read};
use crate::app::App;
use crate::error::Outcome;
use crate::job::export::EnvValues;
use crate::job::show::{self, Extent};
use crate::options::FormatArgs;
use crate::output::{Item, Listed, age, moment_ms, note};

#[derive(Debug, Args)]
pub(crate) struct FilesListArgs {
    /// A job name, id or id prefix; `sweep[3]` for an element of an array
    #[arg(value_name = "JOB")]
    text: String,
    /// List each uploaded file, instead of one row for each upload
    #[arg(long)]
    uploads: bool,
    #[command(flatten)]
    format: FormatArgs,
}

/// A file, or a whole upload.
#[derive(Debug, Clone)]
struct StoredFile {
    job: JobId,
    name: String,
    kind: &'static str,
    path: String,
    bytes: u64,
    files: u64,
    node: Option<NodeId>,
    /// When a checkpoint was announced; zero otherwise.
    saved_at: Timestamp,
}

pub(super) async fn run(app: &App, args: FilesListArgs) -> Outcome<()> {
    let mut client = app.client()?;
    client.require_version(ClusterVersion::FILES, FEATURE).await?;
    let spec = show::read(&mut client, &args.text, EnvValues::Hidden, Extent::First).await?.spec;
    let files = spec.files.as_deref().cloned().unwrap_or_default();
    let views = read(&mut client, &args.text).await?;
    let access = StoreAccess::new(&client, stores_to_read(&views), app.timeout());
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
            listing.add_uploads(&files, view, &row, args.uploads).await?;
        }
        for checkpoint in &view.checkpoints {
            let row =
                StoredFile { kind: "checkpoint", saved_at: checkpoint.saved_at, ..row.clone() };
            listing.add_files(&checkpoint.parts, &row).await?;
        }
        listing.add_files(&view.results, &row).await?;
        if !view.result_note.is_empty() && view.result_state != ResultState::Expected {
            note(&state_text(view, &row.name));
        }
    }
    client.close().await;
    app.output(args.format).list(&listing.rows, Some(views.revision))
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
    ) -> Outcome<()> {
        for upload in &files.uploads {
            let Some(folder) = upload.folder.clone().filter(|it| view.uploads.contains(it)) else {
                note(&format!("the upload of {} is gone", upload.from));
                continue;
            };
            let row = StoredFile { path: upload.to.clone(), ..row.clone() };
            if lists_files && upload.file_name.is_empty() {
                self.add_files(&[NodeFolder { node: None, folder }], &row).await?;
            } else {
                self.rows.push(StoredFile { bytes: folder.bytes, files: folder.files, ..row });
            }
        }
        Ok(())
    }

    /// Adds a copy of `row` for each file, below the path of `row`.
    async fn add_files(&mut self, parts: &[NodeFolder], row: &StoredFile) -> Outcome<()> {
        let opened = OpenParts::open(&self.access.stores, parts);
        let opened = self.access.run(async { Ok(opened.await?) }).await?;
        for (part, folder) in parts.iter().zip(&opened.folders) {
            for entry in folder.entries.iter().filter(|entry| entry.kind != EntryKind::Directory) {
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

impl Listed for StoredFile {
    const KIND: &'static str = "JobFile";
    const HEADERS: &'static [&'static str] = &["JOB", "KIND", "PATH", "SIZE", "NODE", "SAVED"];

    fn row(&self, now: Timestamp) -> Vec<Item> {
        let count =
            if self.files == 1 { String::new() } else { format!(" ({})", files_text(self.files)) };
        vec![
            Item::of(&self.name),
            Item::of(self.kind),
            Item::of(format!("{}{count}", shown(&self.path))),
            Item::of(size_text(self.bytes)),
            Item::maybe(self.node.as_ref()),
            Item::of(age(self.saved_at, now)),
        ]
    }

    fn name(&self) -> String {
        shown(&self.path).to_owned()
    }

    fn json(&self) -> Value {
        json!({
            "job": self.job.to_string(),
            "name": self.name,
            "role": self.kind,
            "path": shown(&self.path),
            "bytes": self.bytes,
            "files": self.files,
            "node": self.node.as_ref().map(NodeId::as_str),
            "saved_ms": moment_ms(self.saved_at),
        })
    }
}
