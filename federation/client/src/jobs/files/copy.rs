//! Selects stored files of a job, and copies them to this machine.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use fabric_files::directory::Directory;
use fabric_files::fetch::Stores;
use fabric_files::manifest::EntryKind;
use fabric_files::path;
use fabric_files::select::{OnConflict, SelectedEntry, Selection};
use fabric_files::unpack::{BlockCache, UnpackMode, unpack};
use specs::fault::FaultCode;
use specs::id::NodeId;
use specs::job::files::{FileSpec, is_within, shown, size_text};
use specs::unit::Millis;
use specs::wire::client::{JobFilesView, JobSelector, JobView, ResultState};
use specs::wire::method::rpc;
use specs::wire::parts::NodeFolder;

use super::OpenParts;
use super::notices::FileNotices;
use super::results::{SettledFiles, settled};
use super::store_access::{STORE_PATIENCE, StoreAccess};
use crate::display::files_text;
use crate::documents::job;
use crate::documents::job_files::results_text;
use crate::{Client, ClientError, ClientResult};

/// The files of a job to copy.
pub struct CopyRequest {
    /// Normalized; empty for all outputs.
    pub path: String,
    /// Only the files from this node.
    pub node: Option<NodeId>,
    /// Read the checkpoint, also if the path is among the outputs.
    pub checkpoint: bool,
    /// How long a store may make no progress.
    pub timeout: Option<Millis>,
}

pub struct Copier {
    path: String,
    node: Option<NodeId>,
    is_output: bool,
    /// The checkpoint's path, if it overlaps `path`.
    checkpoint: Option<String>,
    timeout: Option<Millis>,
}

/// The stored files that a copy reads.
struct CopySource {
    parts: Vec<NodeFolder>,
    what: SourceKind,
    note: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SourceKind {
    Results,
    CurrentOutputs,
    EarlierOutputs,
    LastCheckpoint,
    EarlierCheckpoint,
}

impl std::fmt::Display for SourceKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Results => "the results",
            Self::CurrentOutputs => "the current outputs",
            Self::EarlierOutputs => "the outputs of earlier attempts",
            Self::LastCheckpoint => "the last checkpoint",
            Self::EarlierCheckpoint => "an earlier checkpoint",
        })
    }
}

struct SelectedFiles {
    parts: OpenParts,
    selection: Selection,
    source: CopySource,
    /// Set if the results of some nodes are lost.
    loss: Option<ClientError>,
    /// The outputs may contain a checkpoint that was being written.
    may_be_torn: bool,
}

/// Selected files at the stores of a site.
pub struct StoredSelection {
    access: StoreAccess,
    files: SelectedFiles,
}

impl StoredSelection {
    pub fn selection(&self) -> &Selection {
        &self.files.selection
    }

    /// Why a folder would be incomplete.
    pub fn loss(&self) -> Option<&ClientError> {
        self.files.loss.as_ref()
    }

    /// The next bytes of a file from `offset` on; at most one block.
    pub async fn read(
        &self,
        reader: &mut BlockCache,
        file: &SelectedEntry,
        offset: u64,
    ) -> ClientResult<Vec<u8>> {
        let part = &self.files.parts.folders[file.part];
        self.access.run(async { Ok(reader.read(part, file, offset).await?) }).await
    }
}

impl Copier {
    /// Refuses a path that the jobs named by `text` do not send home.
    pub fn new(args: CopyRequest, text: &str, files: &FileSpec) -> ClientResult<Self> {
        let CopyRequest { path, node, timeout, .. } = args;
        let outputs = if args.checkpoint { &[][..] } else { &files.outputs };
        let is_output = outputs.iter().any(|it| overlaps(it, &path));
        let checkpoint = files.checkpoint.as_ref().map(|it| it.path.clone());
        let checkpoint = checkpoint.filter(|it| overlaps(it, &path));
        if is_output || checkpoint.is_some() {
            return Ok(Self { path, node, is_output, checkpoint, timeout });
        }
        if args.checkpoint {
            let message = format!("{text} has no checkpoint at `{}`", shown(&path));
            return Err(ClientError::new(FaultCode::NotFound, message));
        }
        let sent = files.outputs.iter().chain(files.checkpoint.iter().map(|it| &it.path));
        let sent: Vec<&str> = sent.map(|path| shown(path)).collect();
        if sent.is_empty() {
            let failure =
                ClientError::new(FaultCode::NotFound, format!("{text} has no outputs to copy"));
            return Err(
                failure.with_hint("name them in `spec.outputs`, or with `job run --outputs`")
            );
        }
        let message = format!("`{path}` is not in the outputs or the checkpoint of {text}");
        Err(ClientError::new(FaultCode::NotFound, message)
            .with_hint(format!("it has: {}", sent.join(", "))))
    }

    /// Asks the jobs that still run to send their current outputs.
    pub async fn request_snapshots(
        &self,
        client: &mut Client,
        text: &str,
        jobs: &[JobView],
    ) -> ClientResult<()> {
        if self.is_output && jobs.iter().any(|job| !job.state.is_terminal()) {
            client.call(rpc::FilesSnapshot, &JobSelector { text: text.to_owned() }).await?;
        }
        Ok(())
    }

    pub async fn copy(
        &self,
        client: &mut Client,
        job: &JobView,
        destination: &Path,
    ) -> ClientResult<()> {
        let StoredSelection { access, files } = self.open(client, job).await?;
        access.run(self.copy_to(client, job, files, destination)).await
    }

    /// Selects the files of one job, once they are at home.
    pub async fn open(&self, client: &mut Client, job: &JobView) -> ClientResult<StoredSelection> {
        let patience = self.timeout.unwrap_or(STORE_PATIENCE);
        let mut notices = FileNotices::new(client);
        let SettledFiles { view, stores } =
            settled(client, job, &mut notices, Some(patience)).await?;
        let access = StoreAccess::new(client, stores, self.timeout);
        let files = access.run(self.select(&access.stores, job, view)).await?;
        Ok(StoredSelection { access, files })
    }

    async fn select(
        &self,
        stores: &Stores,
        job: &JobView,
        view: JobFilesView,
    ) -> ClientResult<SelectedFiles> {
        let name = job::name(job);
        let mut source = self.source(&view, &name)?;
        if source.what == SourceKind::LastCheckpoint {
            source = self.newest_checkpoint(stores, &view).await?.unwrap_or(source);
        }
        let is_checkpoint =
            matches!(source.what, SourceKind::LastCheckpoint | SourceKind::EarlierCheckpoint);
        let mut earlier = view.earlier.clone().filter(|_| !is_checkpoint);
        if let Some(node) = &self.node {
            if let Some(earlier) = &mut earlier {
                earlier.parts.retain(|part| part.node.as_ref() == Some(node));
            }
            source.parts.retain(|part| part.node.as_ref() == Some(node));
        }
        let parts = OpenParts::with_earlier(stores, &source.parts, earlier).await?;
        let mut selection = parts.select(&self.path, OnConflict::Fail)?;
        // A checkpoint's files may be open to all users of the job's container.
        let entries = selection.entries.iter_mut().map(|selected| &mut selected.entry);
        for entry in entries.filter(|it| is_checkpoint && it.mode & 0o002 != 0) {
            entry.mode &= !0o022;
        }
        if selection.entries.is_empty() && !selection.skipped_links.is_empty() {
            let failure = ClientError::usage(format!("`{}` is a symbolic link", self.path));
            return Err(failure.with_hint("copy the folder that contains it, or its target"));
        }
        if selection.entries.is_empty() {
            let node = self.node.as_ref().map(|node| format!(" from {node}")).unwrap_or_default();
            let path =
                if self.path.is_empty() { "file".into() } else { format!("`{}`", self.path) };
            let message = format!("there is no {path}{node} in {} of {name}", source.what);
            let listing = format!("see `federation job files ls {}`", job.id);
            let hint = if source.note.is_empty() { listing } else { source.note };
            return Err(ClientError::new(FaultCode::NotFound, message).with_hint(hint));
        }
        let is_partial = view.result_state == ResultState::Lost && self.is_output && !is_checkpoint;
        let loss =
            is_partial.then(|| ClientError::new(FaultCode::NotFound, results_text(&view, &name)));
        let may_be_torn =
            !is_checkpoint && job.exit_code != Some(0) && !view.checkpoints.is_empty();
        Ok(SelectedFiles { parts, selection, source, loss, may_be_torn })
    }

    async fn copy_to(
        &self,
        client: &Client,
        job: &JobView,
        files: SelectedFiles,
        destination: &Path,
    ) -> ClientResult<()> {
        let SelectedFiles { parts, selection, source, loss, may_be_torn } = files;
        let name = job::name(job);
        for link in &selection.skipped_links {
            let link = path::display(link);
            client
                .note(&format!("warning: `{link}` leads outside `{}`, and is left out", self.path));
        }
        let entries = selection.entries.iter().map(|selected| &selected.entry);
        let count = entries.clone().filter(|entry| entry.kind != EntryKind::Directory).count();
        let size = size_text(entries.map(|entry| entry.bytes).sum());
        let unchanged = self.write(&parts, selection, destination).await?;
        let files = files_text(count as u64);
        let kept = if unchanged == 0 { String::new() } else { format!("; {unchanged} unchanged") };
        client.note(&format!("copied {files}, {size}, from {} of {name}{kept}", source.what));
        if let Some(path) = self.checkpoint.as_ref().filter(|_| may_be_torn) {
            client.note(&format!(
                "warning: `{}` may contain an incomplete checkpoint; --checkpoint copies the last \
                 complete one",
                shown(path)
            ));
        }
        if let Some(loss) = loss {
            return Err(loss);
        }
        if !source.note.is_empty() {
            client.note(&format!("warning: {}", source.note));
        }
        Ok(())
    }

    /// The newest retained checkpoint that has the path.
    async fn newest_checkpoint(
        &self,
        stores: &Stores,
        view: &JobFilesView,
    ) -> ClientResult<Option<CopySource>> {
        for (age, checkpoint) in view.checkpoints.iter().rev().enumerate() {
            let opened = OpenParts::open(stores, &checkpoint.parts).await?;
            if opened.select(&self.path, OnConflict::KeepFirst)?.entries.is_empty() {
                continue;
            }
            let what =
                if age == 0 { SourceKind::LastCheckpoint } else { SourceKind::EarlierCheckpoint };
            let mut note = checkpoint.note.clone();
            if !view.checkpoint_note.is_empty() {
                note = format!("a later checkpoint is not stored: {}", view.checkpoint_note);
            }
            return Ok(Some(CopySource { parts: checkpoint.parts.clone(), what, note }));
        }
        Ok(None)
    }

    fn source(&self, view: &JobFilesView, name: &str) -> ClientResult<CopySource> {
        let has_results = matches!(view.result_state, ResultState::AtHome | ResultState::Lost);
        if self.is_output && has_results && !view.results.is_empty() {
            let note = view.result_note.clone();
            return Ok(CopySource { parts: view.results.clone(), what: SourceKind::Results, note });
        }
        if self.is_output && !view.snapshot.is_empty() {
            let note = view.snapshot_note.clone();
            return Ok(CopySource {
                parts: view.snapshot.clone(),
                what: SourceKind::CurrentOutputs,
                note,
            });
        }
        let is_inside = self.checkpoint.as_ref().is_some_and(|it| is_within(&self.path, it));
        let is_current = has_results || view.result_state == ResultState::Expected;
        if self.is_output && is_current && !is_inside && view.earlier.is_some() {
            let note = view.snapshot_note.clone();
            return Ok(CopySource { parts: Vec::new(), what: SourceKind::EarlierOutputs, note });
        }
        // A checkpoint does not stand in for the outputs around it.
        let wants_checkpoint =
            self.checkpoint.is_some() && (!self.is_output || !self.path.is_empty());
        if let Some(last) = view.checkpoints.last().filter(|_| wants_checkpoint) {
            let note = view.checkpoint_note.clone();
            return Ok(CopySource {
                parts: last.parts.clone(),
                what: SourceKind::LastCheckpoint,
                note,
            });
        }
        if !self.is_output {
            let failure = ClientError::new(
                FaultCode::NotFound,
                format!("no checkpoint of {name} has reached this site"),
            );
            return Err(failure.with_hint(view.checkpoint_note.clone()));
        }
        if view.result_state == ResultState::Expected && !view.snapshot_note.is_empty() {
            let message = format!("cannot read the outputs of {name}: {}", view.snapshot_note);
            return Err(ClientError::new(FaultCode::NotFound, message));
        }
        let waits = view.result_state == ResultState::WaitsForSpace;
        let code = if waits { FaultCode::DiskFull } else { FaultCode::NotFound };
        Err(ClientError::new(code, results_text(view, name)))
    }

    /// Returns the number of files that the destination had already.
    async fn write(
        &self,
        parts: &OpenParts,
        selection: Selection,
        destination: &Path,
    ) -> ClientResult<usize> {
        let is_folder = destination.is_dir() || destination.as_os_str().as_bytes().ends_with(b"/");
        let mut folder = destination;
        let mut name: &[u8] = b"";
        if selection.is_file() && is_folder {
            name = path::name(self.path.as_bytes());
        } else if selection.is_file() {
            name = destination.file_name().unwrap_or_default().as_bytes();
            folder =
                destination.parent().filter(|it| *it != Path::new("")).unwrap_or(Path::new("."));
        }
        if folder.is_file() {
            let message = format!("{} is a file, and cannot receive a folder", folder.display());
            return Err(ClientError::new(FaultCode::Conflict, message).with_hint("name a folder"));
        }
        let opened = fs::create_dir_all(folder).and_then(|()| Directory::open(folder));
        let directory =
            opened.map_err(|error| ClientError::file("create the folder", folder, &error))?;
        Ok(unpack(&parts.folders, selection, &directory, name, UnpackMode::Update).await?)
    }
}

fn overlaps(one: &str, other: &str) -> bool {
    is_within(one, other) || is_within(other, one)
}
