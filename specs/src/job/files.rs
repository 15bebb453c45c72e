//! The files that travel with a job: its inputs, its outputs and its checkpoints.
//! `specs/decisions/files.md` describes the protocol.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use super::buckets::{BucketInput, BucketOutput};
use super::checkpoint_logs;
use super::data_sets::DataMount;
use crate::codec::{DecodeError, Reader, Value, Wire, put_delimited};
use crate::fault::{Fault, FaultCode};
use crate::id::{AccountId, JobId, SiteId};

/// Most entries of `spec.inputs`, and of `spec.outputs`.
pub const PATHS_MAX: usize = 64;
/// Most jobs whose results one job reads, elements of arrays included.
pub const SOURCE_JOBS_MAX: usize = 1_000;
/// Longest path inside a folder, in bytes.
pub const PATH_BYTES_MAX: usize = 4_000;
/// Most checkpoints that are retained for one job.
pub const KEEP_MAX: u32 = 100;
/// The `keep` of a job file that has none.
pub const KEEP_DEFAULT: u32 = 1;
/// The path of the work folder in every isolated attempt.
pub const WORK_FOLDER: &str = "/run/spillway/work";
/// Names what an upload or a collection leaves out, in the syntax of `.gitignore`.
pub const IGNORE_FILE: &str = ".spillwayignore";
/// The files that PyTorch, DeepSpeed and Megatron write on the first node, and read on all nodes.
pub const COMMON_NAMES: [&str; 3] = [".metadata", "latest", "latest_checkpointed_iteration.txt"];

/// A BLAKE3 digest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Digest(pub [u8; 32]);

crate::message! {
    /// Identifies a stored folder. Folders share content only if all fields but the digest are
    /// equal, so a digest gives no access to the files of another account or job.
    #[derive(PartialOrd, Ord)]
    pub struct FolderId {
        1 => home: SiteId,
        2 => account: AccountId,
        /// The job that wrote it; none for an upload.
        3 => job: Option<JobId>,
        /// The digest of its manifest.
        4 => digest: Digest,
    }

    /// A folder with its size.
    pub struct Folder {
        1 => id: FolderId,
        2 => bytes: u64,
        /// Regular files and symbolic links.
        3 => files: u64,
    }

    /// An input from the submitter's machine.
    pub struct Upload {
        /// As the submitter wrote it. Only the submitting command reads it.
        1 => from: String,
        /// The path in the work folder; empty for the work folder itself.
        2 => to: String,
        /// None until it is uploaded. A site admits no such job.
        3 => folder: Option<Folder>,
        /// The only entry of the folder if `from` is a file; otherwise empty.
        4 => file_name: String,
        /// When it was listed, by the clock of its file system, in nanoseconds since 1970. Zero
        /// unless results are written back to it.
        2000 => listed_at: u64,
    }

    /// An input from the results of another job.
    pub struct JobInput {
        /// An id or a name.
        1 => job: String,
        2 => from: String,
        3 => to: String,
        /// What `job` refers to. The home resolves it once, at admission.
        4 => sources: Vec<SourceJob>,
    }

    #[derive(Copy)]
    pub struct SourceJob {
        1 => job: JobId,
        /// Present if several elements of an array are read. Each gets a folder of this name.
        2 => array_index: Option<u32>,
    }

    #[derive(Default)]
    pub struct CheckpointSpec {
        1 => path: String,
        /// The number of complete checkpoints that the home retains.
        2 => keep: u32,
        /// Each node has a part of a checkpoint. Otherwise one node has all of it.
        3 => is_sharded: bool,
        /// Patterns of further [logs](checkpoint_logs).
        4 => logs: Vec<String>,
        /// Present for `restore: own`. Otherwise every node restores all shards.
        360 => own_restore: Option<OwnRestore>,
        /// The next attempt does not get the job's outputs.
        2000 => omits_outputs: bool,
    }

    /// Each node restores the shard of its rank, and the common files of the first shard.
    #[derive(Default)]
    pub struct OwnRestore {
        /// Patterns of common files besides [`COMMON_NAMES`], with the syntax of those of logs.
        1 => common: Vec<String>,
    }

    /// Paths are relative to the work folder, in the form that [`normalize`] returns.
    #[derive(Default)]
    pub struct FileSpec {
        1 => uploads: Vec<Upload>,
        2 => job_inputs: Vec<JobInput>,
        3 => outputs: Vec<String>,
        4 => checkpoint: Option<CheckpointSpec>,
        /// For each element of the array, the ended job whose last checkpoint it starts from. Empty
        /// unless it comes from `job rerun --resume`.
        200 => continues: Vec<JobId>,
        900 => data: Vec<DataMount>,
        1010 => imports: Vec<BucketInput>,
        1011 => exports: Vec<BucketOutput>,
        /// Without named outputs, the job has no default results either.
        2000 => keeps_no_outputs: bool,
        /// The number of the checkpoint that it continues from; zero for the last one.
        2001 => from_checkpoint: u64,
        /// It is a job of [`super::folder_sync`]. It has a working directory besides its work folder,
        /// and also starts with incomplete results.
        2002 => syncs_folder: bool,
    }
}

/// A field of a job file that breaks a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileSpecError {
    pub path: &'static str,
    pub reason: String,
}

impl JobInput {
    /// Checks the input against the files of the job that it names.
    ///
    /// # Errors
    /// That job does not send the path home.
    pub fn check_source(&self, source: Option<&FileSpec>) -> Result<(), Fault> {
        let mut outputs = source.into_iter().flat_map(|files| &files.outputs);
        if outputs.any(|it| is_within(&self.from, it) || is_within(it, &self.from)) {
            return Ok(());
        }
        let from = shown(&self.from);
        let message = format!("spec.inputs: `{from}` is not in the outputs of `{}`", self.job);
        Err(Fault::new(FaultCode::InvalidArgument, message)
            .with_hint("name the path in that job's `spec.outputs`"))
    }
}

impl OwnRestore {
    /// True if every node gets the first node's file at `path`, relative to the work folder.
    #[must_use]
    pub fn is_common(&self, path: &[u8]) -> bool {
        checkpoint_logs::matches(path, &COMMON_NAMES, &self.common)
    }
}

impl FileSpec {
    /// True for `checkpoint.restore: own`.
    #[must_use]
    pub fn restores_own(&self) -> bool {
        self.checkpoint.as_ref().is_some_and(|checkpoint| checkpoint.own_restore.is_some())
    }

    /// True if the job sends files home.
    #[must_use]
    pub fn sends_files(&self) -> bool {
        !self.outputs.is_empty() || self.checkpoint.is_some()
    }

    /// The job's own patterns of logs.
    #[must_use]
    pub fn log_patterns(&self) -> &[String] {
        self.checkpoint.as_ref().map_or(&[], |checkpoint| &checkpoint.logs)
    }

    /// The jobs whose results it reads.
    pub fn source_jobs(&self) -> impl Iterator<Item = JobId> {
        self.job_inputs.iter().flat_map(|input| &input.sources).map(|source| source.job)
    }

    /// True if the job reads from a bucket or writes to one.
    #[must_use]
    pub fn uses_buckets(&self) -> bool {
        !self.imports.is_empty() || !self.exports.is_empty()
    }

    /// Directs the exports to the prefixes of one element of an array.
    pub fn export_as_element(&mut self, index: u32) {
        self.exports.iter_mut().for_each(|export| export.to = export.to.of_element(index));
    }

    /// The folders that were uploaded.
    pub fn uploaded(&self) -> impl Iterator<Item = &Folder> {
        self.uploads.iter().filter_map(|upload| upload.folder.as_ref())
    }

    /// Checks the rules that the types do not enforce.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn check(&self) -> Result<(), FileSpecError> {
        self.check_inputs().map_err(|reason| FileSpecError { path: "spec.inputs", reason })?;
        self.check_outputs().map_err(|reason| FileSpecError { path: "spec.outputs", reason })?;
        self.check_mounts().map_err(|reason| FileSpecError { path: "spec.data", reason })?;
        let Some(checkpoint) = &self.checkpoint else { return Ok(()) };
        if !(1..=KEEP_MAX).contains(&checkpoint.keep) {
            let reason = format!("{} is not between 1 and {KEEP_MAX}", checkpoint.keep);
            return Err(FileSpecError { path: "spec.checkpoint.keep", reason });
        }
        checkpoint_logs::check(&checkpoint.logs)
            .map_err(|reason| FileSpecError { path: "spec.checkpoint.logs", reason })?;
        if let Some(own) = &checkpoint.own_restore {
            if !checkpoint.is_sharded {
                let reason = "`own` needs `sharded: true` (--checkpoint-sharded)".into();
                return Err(FileSpecError { path: "spec.checkpoint.restore", reason });
            }
            checkpoint_logs::check(&own.common)
                .map_err(|reason| FileSpecError { path: "spec.checkpoint.common", reason })?;
        }
        let path = "spec.checkpoint.path";
        if checkpoint.path.is_empty() {
            let reason = "is the whole work folder; name a file or a folder in it".into();
            return Err(FileSpecError { path, reason });
        }
        check_normal(&checkpoint.path).map_err(|reason| FileSpecError { path, reason })
    }

    fn check_inputs(&self) -> Result<(), String> {
        let count = self.uploads.len() + self.job_inputs.len() + self.imports.len();
        if count > PATHS_MAX {
            return Err(format!("{count} entries are more than {PATHS_MAX}"));
        }
        if self.source_jobs().count().max(self.continues.len()) > SOURCE_JOBS_MAX {
            return Err(format!("names more than {SOURCE_JOBS_MAX} jobs"));
        }
        for upload in &self.uploads {
            if upload.from.is_empty() || upload.from.len() > PATH_BYTES_MAX {
                return Err(format!("`from` has 1 to {PATH_BYTES_MAX} bytes"));
            }
            check_normal(&upload.to)?;
            check_normal(&upload.file_name)?;
        }
        for input in &self.job_inputs {
            check_normal(&input.from)?;
            check_normal(&input.to)?;
        }
        for import in &self.imports {
            import.from.check()?;
            check_normal(&import.to)?;
        }
        let uploaded = self.uploads.iter().map(|upload| &upload.to);
        let imported = self.imports.iter().map(|import| &import.to);
        let targets: Vec<&String> =
            uploaded.chain(imported).chain(self.job_inputs.iter().map(|it| &it.to)).collect();
        for (position, to) in targets.iter().enumerate() {
            if !to.is_empty() && targets[..position].contains(to) {
                return Err(format!("two inputs go to `{to}`"));
            }
        }
        Ok(())
    }

    fn check_mounts(&self) -> Result<(), String> {
        for (position, DataMount { name, to, .. }) in self.data.iter().enumerate() {
            check_normal(to)?;
            if to.is_empty() {
                return Err(format!("{name} needs a folder of its own, such as `data`"));
            }
            for other in &self.data[..position] {
                if other.name == *name {
                    return Err(format!("`{name}` is named twice"));
                }
                if is_within(to, &other.to) || is_within(&other.to, to) {
                    return Err(format!("`{}` and `{to}` overlap", other.to));
                }
            }
            if let Some(path) = self.written_paths().find(|path| is_within(path, to)) {
                return Err(format!(
                    "{name} is read-only at `{to}`, so `{path}` cannot be an input, an output or \
                     the checkpoint"
                ));
            }
        }
        Ok(())
    }

    fn written_paths(&self) -> impl Iterator<Item = &String> {
        let uploads = self.uploads.iter().map(|upload| &upload.to);
        let inputs = uploads.chain(self.job_inputs.iter().map(|input| &input.to));
        let inputs = inputs.chain(self.imports.iter().map(|import| &import.to));
        inputs.chain(&self.outputs).chain(self.checkpoint.iter().map(|it| &it.path))
    }

    fn check_outputs(&self) -> Result<(), String> {
        if self.outputs.len() > PATHS_MAX {
            return Err(format!("{} entries are more than {PATHS_MAX}", self.outputs.len()));
        }
        for (position, output) in self.outputs.iter().enumerate() {
            check_normal(output)?;
            let mut earlier = self.outputs[..position].iter();
            if let Some(other) = earlier.find(|it| is_within(output, it) || is_within(it, output)) {
                return Err(format!("`{}` and `{}` overlap", shown(other), shown(output)));
            }
        }
        self.check_exports()
    }

    fn check_exports(&self) -> Result<(), String> {
        for (position, BucketOutput { from, to }) in self.exports.iter().enumerate() {
            to.check()?;
            let earlier = &self.exports[..position];
            if !self.outputs.contains(from) || earlier.iter().any(|other| other.from == *from) {
                return Err(format!("`{}` is not an output, or is exported twice", shown(from)));
            }
            for other in earlier.iter().map(|it| &it.to).filter(|it| it.bucket == to.bucket) {
                if is_within(to.path(), other.path()) || is_within(other.path(), to.path()) {
                    return Err(format!(
                        "`{other}` and `{to}` overlap; give each output its own key"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// A relative path without `.`, empty components and a final slash. The folder itself is empty.
///
/// # Errors
/// The path is absolute or too long, or contains `..` or a control character.
pub fn normalize(path: &str) -> Result<String, String> {
    if path.len() > PATH_BYTES_MAX {
        return Err(format!("a path has at most {PATH_BYTES_MAX} bytes"));
    }
    if path.chars().any(char::is_control) {
        return Err(format!("`{}` contains a control character", path.escape_debug()));
    }
    if path.starts_with('/') || path.split('/').any(|name| name == "..") {
        return Err(format!("`{path}` is not a path inside the job's work folder"));
    }
    let names: Vec<&str> = path.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    Ok(names.join("/"))
}

fn check_normal(path: &str) -> Result<(), String> {
    if normalize(path)? == path { Ok(()) } else { Err(format!("`{path}` is not in normal form")) }
}

/// True if `path` is `folder` or lies below it. Both are in normal form.
#[must_use]
pub fn is_within(path: &str, folder: &str) -> bool {
    let rest = path.strip_prefix(folder);
    folder.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// A path in normal form, as a job file has it.
#[must_use]
pub fn shown(path: &str) -> &str {
    if path.is_empty() { "." } else { path }
}

/// A number of bytes for people: `512 B`, `1.5 GiB`.
#[must_use]
pub fn size_text(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let Some((shift, unit)) = units.into_iter().find(|(shift, _)| bytes >> shift > 0) else {
        return format!("{bytes} B");
    };
    let tenths = (u128::from(bytes) * 10 + (1 << (shift - 1))) >> shift;
    format!("{}.{} {unit}", tenths / 10, tenths % 10)
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Value for Digest {
    const WIRE: Wire = Wire::Bytes;
    fn put(&self, out: &mut Vec<u8>) {
        put_delimited(&self.0, out);
    }
    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.bytes()?.try_into().map(Self).map_err(|_| DecodeError::Invalid("digest"))
    }
}
