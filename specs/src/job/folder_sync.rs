//! The jobs that keep the submission folder of a batch script in step with the script's copy of it.
//! They are ordinary jobs without GPUs at the script's home, because only a node there has the
//! folder and the user's rights, and the submitter may be gone.
//!
//! The command that ends the script records that its write-back is due, so a new leader proposes it
//! too. Dependent jobs wait for the write-back's id, which follows from the script's.
//!
//! ```text
//!   dependencies hold ─▶ collect ─▶ script, at any site ─▶ write back ─▶ dependent jobs
//! ```

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use super::batch_script::{BatchScript, OutputNames};
use super::cluster_options::ClusterOptions;
use super::files::{FileSpec, JobInput, SourceJob, Upload, normalize};
use super::{JobSpec, LaunchOptions};
use crate::codec::OrDefault;
use crate::id::{JobId, JobName};
use crate::unit::{GpuCount, Timestamp};

/// The name under which the agent's program does the work of these jobs.
pub const PROGRAM: &str = "spillway-sync";
/// The output of a collection with the files that have changed since the upload.
pub const COLLECTED_FOLDER: &str = "spillway-collected";
/// The output of a collection with its time, in the unit of [`Upload::listed_at`].
pub const COLLECTED_AT_FILE: &str = "collected-at";
/// The input of a write-back with the script's results.
pub const RESULTS_FOLDER: &str = "results";
/// The input of a write-back with the files that the script has started with.
pub const INPUTS_FOLDER: &str = "inputs";
/// Begins the name of a file that a write-back has not completed.
pub const TEMPORARY_PREFIX: &str = ".spillway-write-back-";
const CPU_MILLI: u32 = 1_000;
const MEMORY_MIB: u32 = 1_024;
const RETRIES: u32 = 10;
/// What a write-back needs on its node's disk besides twice the size of its inputs.
const DISK_MARGIN_MIB: u64 = 1_024;
/// The position of the version in a UUID.
const UUID_VERSION_SHIFT: u32 = 76;

crate::enumeration! {
    pub enum FolderSync {
        /// Reads the files that have changed in the folder while the script has waited.
        1 => Collect = "collect",
        /// Writes the script's results into the folder.
        2 => WriteBack = "write-back",
    }
}

/// The ended script whose results are written back.
#[derive(Debug, Clone, Copy)]
pub struct EndedScript<'a> {
    pub id: JobId,
    /// The job's position in its array.
    pub element: u32,
    pub result_bytes: u64,
    /// What the script's node has left out of the results.
    pub result_note: &'a str,
}

impl FolderSync {
    /// The id of this job of a script. It has another UUID version than any stamped id. The function
    /// is its own inverse.
    #[must_use]
    pub fn job_of(self, script: JobId) -> JobId {
        JobId(script.0 ^ (u128::from(self.number()) << UUID_VERSION_SHIFT))
    }
}

impl JobInput {
    fn of_job(job: JobId, from: &str, to: &str) -> Self {
        let sources = vec![SourceJob { job, array_index: None }];
        Self { job: job.to_string(), from: from.into(), to: to.into(), sources }
    }

    fn is_collection(&self) -> bool {
        self.from == COLLECTED_FOLDER && self.to.is_empty()
    }
}

impl FileSpec {
    /// The job that has collected the changed files for this one.
    #[must_use]
    pub fn collector(&self) -> Option<JobId> {
        Some(self.job_inputs.iter().find(|input| input.is_collection())?.sources.first()?.job)
    }

    /// Puts the files that `collector` has collected over all other inputs.
    pub fn set_collector(&mut self, collector: Option<JobId>) {
        self.job_inputs.retain(|input| !input.is_collection());
        self.job_inputs.extend(collector.map(|job| JobInput::of_job(job, COLLECTED_FOLDER, "")));
    }

    fn work_folder_upload(&self) -> Option<&Upload> {
        self.uploads.iter().find(|upload| upload.to.is_empty())
    }
}

impl JobSpec {
    /// True for a batch script whose results return to its submission folder.
    #[must_use]
    pub fn writes_back(&self) -> bool {
        self.script.as_ref().is_some_and(|script| script.writes_back)
    }

    /// The path at which a batch script also finds its work folder.
    #[must_use]
    pub fn upload_path(&self) -> Option<&str> {
        let path = self.script.as_ref().map(|script| script.upload_path.as_str());
        path.filter(|path| !path.is_empty() && self.workdir.is_empty())
    }

    /// True for the jobs of this module.
    #[must_use]
    pub fn syncs_folder(&self) -> bool {
        self.files.as_ref().is_some_and(|files| files.syncs_folder)
    }

    /// The collection for this script. None for any other job. It includes what has changed since
    /// `chain_start`, because the upload lacks the files of running jobs that Git ignores.
    #[must_use]
    pub fn collection(&self, chain_start: Timestamp) -> Option<Self> {
        let outputs = vec![COLLECTED_FOLDER.into(), COLLECTED_AT_FILE.into()];
        let files = FileSpec { outputs, ..FileSpec::default() };
        let mut spec = self.sync_job(FolderSync::Collect, 0, files)?;
        spec.disk_mib = self.disk_mib;
        spec.command.push(chain_start.0.to_string());
        Some(spec)
    }

    /// The write-back for this script. None for any other job.
    #[must_use]
    pub fn write_back(&self, ended: EndedScript<'_>) -> Option<Self> {
        let script = self.script.as_deref()?;
        let files = write_back_inputs(self.files.as_deref()?, ended.id);
        let bytes = files.uploaded().map(|folder| folder.bytes).sum::<u64>() + ended.result_bytes;
        let mut spec = self.sync_job(FolderSync::WriteBack, ended.element, files)?;
        spec.disk_mib = u32::try_from(2 * (bytes >> 20) + DISK_MARGIN_MIB).unwrap_or(u32::MAX);
        let number = script.number(ended.element).to_string();
        let note = ended.result_note.replace('\0', "");
        spec.command.extend([number, self.message_file(script, ended.element), note]);
        Some(spec)
    }

    fn sync_job(&self, kind: FolderSync, element: u32, files: FileSpec) -> Option<Self> {
        let script = self.script.as_deref().filter(|script| script.writes_back)?;
        let listed_at = self.files.as_ref()?.work_folder_upload()?.listed_at;
        let name = JobName::new(&format!("{kind}-{}", script.number(element))).ok()?;
        let launcher = format!("exec \"$SPILLWAY_RSH\" --as={PROGRAM} \"$@\"");
        let words = ["/bin/sh", "-c", &launcher, PROGRAM, kind.as_str(), &listed_at.to_string()];
        // A Slurm cluster may require an account, and refuse jobs without GPUs in the partition.
        let account = self.cluster.as_ref().map(|options| options.account.clone());
        let cluster = ClusterOptions { account: account.unwrap_or_default(), ..Default::default() };
        let mut spec = Self {
            priority: self.priority,
            gpus_per_node: GpuCount(0),
            command: words.map(String::from).to_vec(),
            workdir: script.upload_path.clone(),
            retries: RETRIES,
            account: self.account.clone(),
            // Only such a job finds the agent's program.
            launch: OrDefault(LaunchOptions { starts_on_first: true, ..LaunchOptions::default() }),
            files: Some(Box::new(FileSpec { syncs_folder: true, ..files })),
            cluster: (!cluster.is_empty()).then(|| Box::new(cluster)),
            ..Self::named(&name)
        };
        spec.placement.spill = false;
        spec.needs.0.cpu_milli = CPU_MILLI;
        spec.needs.0.memory_mib = MEMORY_MIB;
        spec.require_features();
        Some(spec)
    }

    /// The file in which the script's user looks for errors; empty if it is not in the work folder.
    fn message_file(&self, script: &BatchScript, element: u32) -> String {
        let files = &self.output_files;
        let pattern = if files.stderr.is_empty() { &files.stdout } else { &files.stderr };
        let names = OutputNames { spec: self, script, element, node: "", user: "" };
        normalize(&names.expand(pattern)).unwrap_or_default()
    }
}

fn write_back_inputs(of_script: &FileSpec, script: JobId) -> FileSpec {
    let mut job_inputs = vec![JobInput::of_job(script, "", RESULTS_FOLDER)];
    let collector = of_script.collector();
    job_inputs.extend(collector.map(|it| JobInput::of_job(it, COLLECTED_AT_FILE, "")));
    job_inputs.extend(collector.map(|it| JobInput::of_job(it, COLLECTED_FOLDER, COLLECTED_FOLDER)));
    let upload = of_script.work_folder_upload().cloned();
    let uploads =
        Vec::from_iter(upload.map(|upload| Upload { to: INPUTS_FOLDER.into(), ..upload }));
    FileSpec { uploads, job_inputs, keeps_no_outputs: true, ..FileSpec::default() }
}
