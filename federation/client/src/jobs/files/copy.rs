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
use specs::wire::client::{CheckpointView, Gap, JobFilesView, JobSelector, JobView, ResultState};
use specs::wire::method::rpc;
use specs::wire::parts::NodeFolder;

use super::fetch::FetchTarget;
use super::notices::FileNotices;
use super::results::{SettledFiles, explains_results, settled};
use super::store_access::{STORE_PATIENCE, StoreAccess};
use super::{OpenParts, checkpoints};
use crate::display::files_text;
use crate::documents::job::{self, gap_warning};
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

#[derive(Clone)]
pub struct Copier {
    path: String,
    node: Option<NodeId>,
    is_output: bool,
    /// The job names no outputs. Only its site knows whether it has default results.
    is_default: bool,
    /// The name of the checkpoint to read, instead of the newest that has the path.
    selected: Option<String>,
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
    ResultsAndCheckpoint,
}

impl std::fmt::Display for SourceKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Results => "the results",
            Self::CurrentOutputs => "the current outputs",
            Self::EarlierOutputs => "the outputs of earlier attempts",
            Self::LastCheckpoint => "the last checkpoint",
            Self::EarlierCheckpoint => "an earlier checkpoint",
            Self::ResultsAndCheckpoint => "the results and the last checkpoint",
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
    gaps: Vec<Gap>,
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
        let is_default = files.outputs.is_empty()
            && !files.keeps_no_outputs
            && !args.checkpoint
            && checkpoint.as_ref().is_none_or(|it| !is_within(&path, it));
        if is_output || is_default || checkpoint.is_some() {
            let is_output = is_output || is_default;
            return Ok(Self {
                path,
                node,
                is_output,
                is_default,
                selected: None,
                checkpoint,
                timeout,
            });
        }
        if args.checkpoint {
            let message = format!("{text} has no checkpoint at `{}`", shown(&path));
            return Err(ClientError::new(FaultCode::NotFound, message));
        }
        let sent = files.outputs.iter().chain(files.checkpoint.iter().map(|it| &it.path));
        let sent: Vec<&str> = sent.map(|path| shown(path)).collect();
        if sent.is_empty() {
            return Err(no_outputs(text));
        }
        let message = format!("`{path}` is not in the outputs or the checkpoint of {text}");
        Err(ClientError::new(FaultCode::NotFound, message)
            .with_hint(format!("it has: {}", sent.join(", "))))
    }

    /// Reads the checkpoint with that name. Call this on a copier of checkpoints.
    #[must_use]
    pub fn with_checkpoint(self, name: Option<String>) -> Self {
        Self { selected: name, ..self }
    }

    /// Asks the jobs that still run to send their current outputs.
    pub async fn request_snapshots(
        &self,
        client: &mut Client,
        text: &str,
        jobs: &[JobView],
    ) -> ClientResult<()> {
        let active = jobs.iter().find(|job| !job.state.is_terminal());
        let Some(job) = active.filter(|_| self.is_output) else { return Ok(()) };
        if self.is_default {
            let views = super::read(client, &job.id.to_string()).await?.jobs;
            if views.iter().all(|view| !view.has_default_results) {
                return Ok(());
            }
        }
        client.call(rpc::FilesSnapshot, &JobSelector { text: text.to_owned() }).await?;
        Ok(())
    }

    /// Copies all results of a job that has ended, if it has any. Its gaps are not reported again.
    pub async fn fetch(
        client: &mut Client,
        job: &JobView,
        target: &FetchTarget,
    ) -> ClientResult<()> {
        let name = job::name(job);
        let mut notices = FileNotices::new(client);
        let SettledFiles { view, stores } =
            settled(client, job, &mut notices, Some(STORE_PATIENCE)).await?;
        if view.all_results().all(|part| part.folder.files == 0) {
            client.note(&format!("{name} has no results to copy"));
            return Ok(());
        }
        let copier = Self {
            path: String::new(),
            node: None,
            is_output: true,
            is_default: view.has_default_results,
            selected: None,
            checkpoint: None,
            timeout: None,
        };
        let access = StoreAccess::new(client, stores, None);
        let mut files = access.run(copier.select(client, &access.stores, job, view)).await?;
        for path in target.spare_changes(&mut files.selection) {
            client.note(&format!(
                "warning: `{path}` has changed here since the submission, or has another type, and \
                 stays as it is; to get the job's version, use `federation job cp {}:{path} DEST`",
                job.id
            ));
        }
        files.source.note.clear();
        let files = SelectedFiles { gaps: Vec::new(), loss: None, ..files };
        let mode = UnpackMode::UpdateUntil(target.submitted_at);
        access.run(copier.copy_to(client, job, files, &target.folder, mode)).await
    }

    pub async fn copy(
        &self,
        client: &mut Client,
        job: &JobView,
        destination: &Path,
    ) -> ClientResult<()> {
        let StoredSelection { access, files } = self.open(client, job).await?;
        access.run(self.copy_to(client, job, files, destination, UnpackMode::Update)).await
    }

    /// Selects the files of one job, once they are at home.
    pub async fn open(&self, client: &mut Client, job: &JobView) -> ClientResult<StoredSelection> {
        let patience = self.timeout.unwrap_or(STORE_PATIENCE);
        let mut notices = FileNotices::new(client);
        let SettledFiles { view, stores } =
            settled(client, job, &mut notices, Some(patience)).await?;
        let access = StoreAccess::new(client, stores, self.timeout);
        let mut copier = self.clone();
        if self.is_default && !view.has_default_results {
            self.checkpoint.as_ref().ok_or_else(|| no_outputs(&job::name(job)))?;
            copier = Self { is_output: false, is_default: false, ..copier };
        }
        let files = access.run(copier.select(client, &access.stores, job, view)).await?;
        Ok(StoredSelection { access, files })
    }

    async fn select(
        &self,
        client: &Client,
        stores: &Stores,
        job: &JobView,
        view: JobFilesView,
    ) -> ClientResult<SelectedFiles> {
        let name = job::name(job);
        let mut source = self.source(&view, &name)?;
        if source.what == SourceKind::LastCheckpoint && self.selected.is_none() {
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
        let mut selection = match parts.select(&self.path, OnConflict::Fail) {
            // Nobody has asked for these files, so one of them must not withhold the others.
            Err(conflict) if self.is_default && !is_checkpoint => {
                client.note(&format!(
                    "warning: {}; the first is copied, and --node selects another",
                    conflict.message
                ));
                parts.select(&self.path, OnConflict::KeepFirst)?
            }
            selected => selected?,
        };
        // Files that an attempt restores may be open to all users of the job's container.
        let has_image = job.attempts.iter().any(|attempt| attempt.image.is_some());
        let may_be_open = is_checkpoint || (has_image && !view.checkpoints.is_empty());
        let entries = selection.entries.iter_mut().map(|selected| &mut selected.entry);
        for entry in entries.filter(|it| may_be_open && it.mode & 0o002 != 0) {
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
        let may_be_torn = !is_checkpoint
            && !self.is_default
            && job.exit_code != Some(0)
            && !view.checkpoints.is_empty();
        Ok(SelectedFiles { parts, selection, source, loss, may_be_torn, gaps: view.gaps })
    }

    async fn copy_to(
        &self,
        client: &Client,
        job: &JobView,
        files: SelectedFiles,
        destination: &Path,
        mode: UnpackMode,
    ) -> ClientResult<()> {
        let SelectedFiles { parts, selection, source, loss, may_be_torn, gaps } = files;
        let name = job::name(job);
        for link in &selection.skipped_links {
            let link = path::display(link);
            client
                .note(&format!("warning: `{link}` leads outside `{}`, and is left out", self.path));
        }
        let entries = selection.entries.iter().map(|selected| &selected.entry);
        let count = entries.clone().filter(|entry| entry.kind != EntryKind::Directory).count();
        let size = size_text(entries.map(|entry| entry.bytes).sum());
        let unchanged = self.write(&parts, selection, destination, mode).await?;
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
        gaps.iter().for_each(|gap| client.note(&gap_warning(&name, gap)));
        if let Some(loss) = loss {
            return Err(loss);
        }
        let is_explained = source.what == SourceKind::Results && explains_results(&gaps);
        if !source.note.is_empty() && !is_explained {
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

    fn output_source(&self, view: &JobFilesView) -> Option<CopySource> {
        let has_results = matches!(view.result_state, ResultState::AtHome | ResultState::Lost);
        if has_results && !view.results.is_empty() {
            let note = view.result_note.clone();
            return Some(CopySource {
                parts: view.results.clone(),
                what: SourceKind::Results,
                note,
            });
        }
        let note = view.snapshot_note.clone();
        if !view.snapshot.is_empty() {
            let parts = view.snapshot.clone();
            return Some(CopySource { parts, what: SourceKind::CurrentOutputs, note });
        }
        let is_inside = self.checkpoint.as_ref().is_some_and(|it| is_within(&self.path, it));
        let is_current = has_results || view.result_state == ResultState::Expected;
        (is_current && !is_inside && view.earlier.is_some()).then(|| CopySource {
            parts: Vec::new(),
            what: SourceKind::EarlierOutputs,
            note,
        })
    }

    fn source(&self, view: &JobFilesView, name: &str) -> ClientResult<CopySource> {
        if let Some(selected) = &self.selected {
            let CheckpointView { parts, note, .. } = checkpoints::find(view, selected)?.clone();
            let is_last = view.checkpoints.last().is_some_and(|last| last.parts == parts);
            let what =
                if is_last { SourceKind::LastCheckpoint } else { SourceKind::EarlierCheckpoint };
            return Ok(CopySource { parts, what, note });
        }
        if let Some(mut source) = self.output_source(view).filter(|_| self.is_output) {
            // A job without named outputs has its checkpoint among the files that it leaves.
            let last =
                view.checkpoints.last().filter(|_| self.is_default && self.checkpoint.is_some());
            if let Some(last) = last {
                source.parts.extend(last.parts.iter().cloned());
                source.what = SourceKind::ResultsAndCheckpoint;
            }
            return Ok(source);
        }
        // A checkpoint does not stand in for the named outputs around it.
        let wants_checkpoint = self.checkpoint.is_some()
            && (!self.is_output || self.is_default || !self.path.is_empty());
        if let Some(last) = view.checkpoints.last().filter(|_| wants_checkpoint) {
            let note = view.checkpoint_note.clone();
            return Ok(CopySource {
                parts: last.parts.clone(),
                what: SourceKind::LastCheckpoint,
                note,
            });
        }
        if !self.is_output || (self.is_default && wants_checkpoint) {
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
        if self.is_default && view.result_state == ResultState::Absent {
            let failure =
                ClientError::new(FaultCode::NotFound, format!("{name} has no results to copy"));
            let lost = view.gaps.first().map(|gap| gap.message.as_str());
            return Err(failure.with_hint(lost.unwrap_or("it has left no new or changed file")));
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
        mode: UnpackMode,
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
        Ok(unpack(&parts.folders, selection, &directory, name, mode).await?)
    }
}

fn no_outputs(job: &str) -> ClientError {
    ClientError::new(FaultCode::NotFound, format!("{job} has no outputs to copy"))
        .with_hint("name them in `spec.outputs`, or with `job run --outputs`")
}

fn overlaps(one: &str, other: &str) -> bool {
    is_within(one, other) || is_within(other, one)
}
