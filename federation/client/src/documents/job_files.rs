//! The files of a job in documents, details and exported job files.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use specs::id::{DataName, JobId, NodeId};
use specs::job::JobSpec;
use specs::job::data_sets::DataMount;
use specs::job::files::{FileSpec, WORK_FOLDER, shown, size_text};
use specs::unit::Timestamp;
use specs::wire::client::{
    CheckpointView, DiscardedCheckpoint, JobFilesView, JobView, ResultState,
};
use specs::wire::parts::NodeFolder;

use super::bucket::{BucketTransferDocument, task_row};
use super::{Item, Listed, each, to_json};
use crate::display::{after_colon, age, files_text, moment, moment_ms};

/// Most elements of an array that are named for one state.
const INDEXES_MAX: usize = 20;

/// Adds the fields to the `spec` of a job file.
pub(crate) fn export(files: &FileSpec, spec: &mut Value) {
    let uploads = files.uploads.iter().map(|it| json!({ "from": it.from, "to": shown(&it.to) }));
    let results = files.job_inputs.iter();
    let results =
        results.map(|it| json!({ "job": it.job, "from": shown(&it.from), "to": shown(&it.to) }));
    let imports = files.imports.iter();
    let imports = imports.map(|it| json!({ "from": it.from.to_string(), "to": shown(&it.to) }));
    let inputs: Vec<Value> = uploads.chain(imports).chain(results).collect();
    if !inputs.is_empty() {
        spec["inputs"] = inputs.into();
    }
    if !files.outputs.is_empty() || files.keeps_no_outputs {
        spec["outputs"] = files.outputs.iter().map(|path| output_entry(files, path)).collect();
    }
    if let Some(it) = &files.checkpoint {
        spec["checkpoint"] = json!({ "path": it.path, "keep": it.keep, "sharded": it.is_sharded });
        if !it.logs.is_empty() {
            spec["checkpoint"]["logs"] = it.logs.clone().into();
        }
        if it.omits_outputs {
            spec["checkpoint"]["outputs"] = false.into();
        }
        if let Some(own) = &it.own_restore {
            spec["checkpoint"]["restore"] = "own".into();
            spec["checkpoint"]["common"] = own.common.clone().into();
        }
    }
}

/// None for an entry of `spec.data` without `to`.
pub fn mount_of<'a>(spec: &'a JobSpec, name: &DataName) -> Option<&'a DataMount> {
    spec.files.as_ref()?.data.iter().find(|mount| mount.name == *name)
}

/// An entry of `spec.data`, such as `acme/corpus as data (version 2)`.
pub fn data_text(spec: &JobSpec, name: &DataName) -> String {
    let Some(mount) = mount_of(spec, name) else { return name.to_string() };
    let version = mount.version.as_ref().map(|it| format!(" (version {})", it.number));
    format!("{name} as {}{}", mount.to, version.unwrap_or_default())
}

fn output_entry(files: &FileSpec, path: &str) -> Value {
    match files.exports.iter().find(|export| export.from == path) {
        Some(export) => json!({ "from": shown(path), "to": export.to.to_string() }),
        None => shown(path).into(),
    }
}

fn output_text(files: &FileSpec, path: &str) -> String {
    match files.exports.iter().find(|export| export.from == path) {
        Some(export) => format!("{} to {}", shown(path), export.to),
        None => shown(path).into(),
    }
}

/// What the job file says.
pub fn spec_rows(files: &FileSpec) -> Vec<(&'static str, String)> {
    let uploads = files.uploads.iter().map(|it| format!("{} as {}", it.from, shown(&it.to)));
    let results = files.job_inputs.iter();
    let results = results.map(|it| format!("{}:{} as {}", it.job, shown(&it.from), shown(&it.to)));
    let imports = files.imports.iter().map(|it| format!("{} as {}", it.from, shown(&it.to)));
    let outputs: Vec<String> = files.outputs.iter().map(|path| output_text(files, path)).collect();
    let checkpoint = files.checkpoint.as_ref().map(|it| {
        let sharded = if it.is_sharded { ", sharded" } else { "" };
        let own = if it.own_restore.is_some() { ", restore own" } else { "" };
        let logs = if it.logs.is_empty() { "" } else { ", logs " };
        let omitted = if it.omits_outputs { ", without outputs" } else { "" };
        format!("{}, keep {}{sharded}{own}{omitted}{logs}{}", it.path, it.keep, it.logs.join(" "))
    });
    let continued = match files.continues.as_slice() {
        [] => String::new(),
        [job] => job.to_string(),
        [first, others @ ..] => format!("{first} and {} more", others.len()),
    };
    let rows = [
        ("Inputs", uploads.chain(imports).chain(results).collect::<Vec<_>>().join("\n")),
        ("Outputs", if files.keeps_no_outputs { "none".into() } else { outputs.join(", ") }),
        ("Checkpoint", checkpoint.unwrap_or_default()),
        ("Continues", continued),
    ];
    rows.into_iter().filter(|(_, text)| !text.is_empty()).collect()
}

/// Where the files of one job are.
pub fn state_rows(view: &JobFilesView) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    if !matches!(view.result_state, ResultState::Absent | ResultState::Expected) {
        let last = (!view.results.is_empty()).then(|| size(&view.results));
        let earlier =
            view.earlier.iter().map(|it| format!("of earlier attempts {}", size(&it.parts)));
        let sizes = Vec::from_iter(last.into_iter().chain(earlier)).join("; ");
        let size = if sizes.is_empty() { sizes } else { format!(" ({sizes})") };
        let state = view.result_state.as_str().replace('-', " ");
        rows.push(("Results", format!("{state}{size}{}", after_colon(&view.result_note))));
    }
    rows.extend(view.buckets.iter().map(task_row));
    if let Some(CheckpointView { epoch, label, saved_at, parts, note, .. }) =
        view.checkpoints.last()
    {
        let label = if label.is_empty() { String::new() } else { format!("`{label}`, ") };
        let text = format!("{label}{} of attempt {epoch} ({})", moment(*saved_at), size(parts));
        rows.push(("Last checkpoint", text));
        if !note.is_empty() {
            rows.push(("Not in checkpoint", note.clone()));
        }
    }
    if view.checkpoints.len() > 1 {
        rows.push(("Kept checkpoints", kept_text(view)));
    }
    if let Some(DiscardedCheckpoint { epoch, saved_at, reason }) = &view.lost_checkpoint {
        rows.push((
            "Checkpoint lost",
            format!("{} of attempt {epoch}: {reason}", moment(*saved_at)),
        ));
    }
    if !view.checkpoint_note.is_empty() {
        rows.push(("Checkpoint not stored", view.checkpoint_note.clone()));
    }
    if let Some(discard) = view.last_discard.as_ref().filter(|it| it.reason != view.checkpoint_note)
    {
        let DiscardedCheckpoint { epoch, saved_at, reason } = discard;
        let text = format!("{} of attempt {epoch}: {reason}", moment(*saved_at));
        rows.push(("Discarded earlier", text));
    }
    rows
}

/// The names and the times of the job's checkpoints, the oldest first.
pub(crate) fn kept_text(view: &JobFilesView) -> String {
    let kept = checkpoint_names(view).into_iter().zip(&view.checkpoints);
    Vec::from_iter(kept.map(|(name, it)| format!("{name} ({})", moment(it.saved_at)))).join(", ")
}

/// A sharded checkpoint has its label as its name, and any other has its number.
pub(crate) fn checkpoint_names(view: &JobFilesView) -> Vec<String> {
    let names = (1..).zip(&view.checkpoints).map(|(position, checkpoint)| {
        if checkpoint.label.is_empty() {
            return checkpoint.number.max(position).to_string();
        }
        checkpoint.label.clone()
    });
    names.collect()
}

/// A note for a job whose work folder had different paths. Checkpoints often record that path.
pub fn work_folder_row(job: &JobView) -> Option<(&'static str, String)> {
    let started: Vec<_> =
        job.attempts.iter().filter(|it| it.started_at != Timestamp::ZERO).collect();
    let mut pairs = started.iter().zip(started.iter().skip(1));
    let (before, after) =
        pairs.rfind(|(one, next)| one.has_own_work_folder || next.has_own_work_folder)?;
    let text = format!(
        "its path changed between attempts {} and {}, so absolute paths in checkpoints may be wrong; \
         it is {WORK_FOLDER} only where an up-to-date agent isolates the job",
        before.epoch, after.epoch
    );
    Some(("Work folder", text))
}

/// Counts the results of an array's elements, and names those that are not at home.
pub fn array_row<'a>(
    views: impl Iterator<Item = &'a JobFilesView>,
) -> Option<(&'static str, String)> {
    let mut by_state: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for view in views {
        if !matches!(view.result_state, ResultState::Absent | ResultState::Expected) {
            by_state
                .entry(view.result_state.as_str())
                .or_default()
                .push(view.array_index.to_string());
        }
    }
    let mut texts = Vec::new();
    for (state, indexes) in by_state {
        let mut text = format!("{} {}", indexes.len(), state.replace('-', " "));
        if state != ResultState::AtHome.as_str() && indexes.len() <= INDEXES_MAX {
            text += &format!(" [{}]", indexes.join(","));
        }
        texts.push(text);
    }
    (!texts.is_empty()).then(|| ("Results", texts.join("; ")))
}

document! {
    /// The state of a job's results and checkpoints.
    pub struct JobFilesDocument(view: &JobFilesView) {
        /// `absent`, `expected`, `in-transit`, `waits-for-space`, `at-home`, `lost` or `gone`.
        results: &'static str = view.result_state.as_str(),
        result_bytes: u64 = bytes(&view.results),
        /// The stored outputs of interrupted attempts.
        earlier_output_bytes: u64 = view.earlier.as_ref().map_or(0, |it| bytes(&it.parts)),
        /// What the results wait for, or what is missing from them.
        result_note: String = view.result_note.clone(),
        /// In the document of an array, the successful rerun that replaces this element.
        rerun: Option<String> = view.rerun.map(|job| job.to_string()),
        /// Complete checkpoints, the newest last.
        checkpoints: Vec<CheckpointDocument> = each(&view.checkpoints),
        /// Why the newest checkpoint was discarded or is not at home; usually empty.
        checkpoint_note: String = view.checkpoint_note.clone(),
        /// The last checkpoint that was discarded, even if a later one has arrived.
        last_discard: Option<DiscardDocument> = view.last_discard.as_ref().map(Into::into),
        /// A checkpoint that was the newest when its last copy was lost.
        lost_checkpoint: Option<DiscardDocument> = view.lost_checkpoint.as_ref().map(Into::into),
        imports: Vec<BucketTransferDocument> = view.imports().map(Into::into).collect(),
        /// Empty until the job has ended.
        exports: Vec<BucketTransferDocument> = view.exports().map(Into::into).collect(),
    }
}

document! {
    /// A complete checkpoint.
    pub struct CheckpointDocument(checkpoint: &CheckpointView) {
        /// The number of the attempt that saved it.
        epoch: u32 = checkpoint.epoch.0,
        label: String = checkpoint.label.clone(),
        /// Counts the job's checkpoints from 1; zero at a site of an earlier release.
        number: u64 = checkpoint.number,
        /// Milliseconds since 1970.
        saved_ms: Option<u64> = moment_ms(checkpoint.saved_at),
        bytes: u64 = bytes(&checkpoint.parts),
    }
}

document! {
    /// A checkpoint that was discarded.
    pub struct DiscardDocument(discard: &DiscardedCheckpoint) {
        /// The number of the attempt that saved it.
        epoch: u32 = discard.epoch.0,
        /// Milliseconds since 1970.
        saved_ms: Option<u64> = moment_ms(discard.saved_at),
        reason: String = discard.reason.clone(),
    }
}

fn bytes(parts: &[NodeFolder]) -> u64 {
    parts.iter().map(|part| part.folder.bytes).sum()
}

fn size(parts: &[NodeFolder]) -> String {
    let files = parts.iter().map(|part| part.folder.files).sum();
    format!("{}, {}", files_text(files), size_text(bytes(parts)))
}

/// A file, or a whole upload.
#[derive(Debug, Clone)]
pub struct StoredFile {
    pub job: JobId,
    pub name: String,
    pub kind: &'static str,
    pub path: String,
    pub bytes: u64,
    pub files: u64,
    pub node: Option<NodeId>,
    /// When a checkpoint was announced; zero otherwise.
    pub saved_at: Timestamp,
}

document! {
    /// A stored file of a job, or a whole upload.
    pub struct JobFileDocument(file: &StoredFile) {
        /// The job's id.
        job: String = file.job.to_string(),
        /// The job's name.
        name: String = file.name.clone(),
        /// `upload`, `checkpoint` or `result`.
        role: &'static str = file.kind,
        path: String = shown(&file.path).to_owned(),
        bytes: u64 = file.bytes,
        /// The number of files: 1, except for a whole upload.
        files: u64 = file.files,
        /// The node that wrote it.
        node: Option<String> = file.node.as_ref().map(ToString::to_string),
        /// When a checkpoint was announced, in milliseconds since 1970; null for other roles.
        saved_ms: Option<u64> = moment_ms(file.saved_at),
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
        to_json(JobFileDocument::from(self))
    }
}

/// A sentence about the results of a job.
pub(crate) fn results_text(view: &JobFilesView, name: &str) -> String {
    let state = match view.result_state {
        ResultState::Absent => "do not exist: it did not start, or was not running when it ended",
        ResultState::Expected => "do not exist yet: it is not running",
        ResultState::InTransit => "are in transit",
        ResultState::WaitsForSpace => "wait for space",
        ResultState::AtHome => "are at home",
        ResultState::Lost if view.results.is_empty() => "are lost",
        ResultState::Lost => "are partly lost",
        ResultState::Gone => "are gone",
    };
    format!("the results of {name} {state}{}", after_colon(&view.result_note))
}
