//! Reads a job from a job file, a Kubernetes file, a script or a batch script.
//!
//! A server reads the files of other users here. Unless its settings allow it, this module therefore
//! takes nothing from its own process: no variable, directory, file or time zone.

mod manifests;
mod plain_secrets;
mod process;
mod programs;
mod warnings;

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::path::Path;

use federation_slurm::script::{self, BatchJob, NoOverrides, Submission};
pub use federation_slurm::script::{
    Directives, Overrides, Problem, ResourceOverrides, Script, has_directives, job_name, quoted,
};
use jiff::tz::TimeZone;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use specs::job::JobSpec;
use specs::jobfile::{self, API_VERSION, Format, JobFileError, KIND, RawJobFile};
use specs::unit::Timestamp;

use super::flags::{FlagLayers, LocalAccess, ScriptFlags};
pub use manifests::{ManifestErrors, with_notes};
pub use plain_secrets::plain_secrets;
pub use warnings::binding_note;

/// A file as its user has sent it.
#[derive(Debug)]
pub struct JobSource<'a> {
    /// The name in messages. Its extension selects TOML.
    pub name: &'a str,
    /// The last component names a script and its job. The file is not opened.
    pub path: &'a Path,
    pub text: &'a str,
    pub arguments: Vec<String>,
}

/// What `sbatch` takes from the process that calls it. It applies only to a batch script.
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ScriptCaller {
    /// The absolute current directory, which the nodes must have.
    pub directory: Option<String>,
    /// The variables that the job inherits, as far as `#SBATCH --export` allows.
    pub environment: BTreeMap<String, String>,
    /// The script's absolute path, for `scontrol show job`.
    pub path: String,
    /// The value of `SLURM_SUBMIT_HOST`.
    pub host: String,
}

/// A client's own settings. Those of [`Overrides`] apply to batch scripts.
pub trait ClientSettings: Overrides {
    /// Applies the settings to a file that is not a batch script.
    fn convert_file(&self, file: RawJobFile) -> Result<JobSpec, JobFileError>;

    /// Adds inherited variables to a job that is not from a batch script.
    fn export(&self, _spec: &mut JobSpec) -> Result<(), Problem> {
        Ok(())
    }

    /// The error says why the caller cannot be described.
    fn caller(&self, script: &Path) -> Result<ScriptCaller, String>;

    /// The zone of the times in directives.
    fn time_zone(&self) -> TimeZone;

    /// What the `#SPILLWAY` lines of a script may read.
    fn local_access(&self) -> LocalAccess {
        LocalAccess::Refused
    }
}

/// A valid job, and what its user should know.
#[derive(Debug)]
pub struct JobReading {
    pub spec: JobSpec,
    /// Names what has no effect; usually empty.
    pub remark: String,
    pub warnings: Vec<Problem>,
    /// For a Kubernetes file: how it was read, and what keeps its job from spilling.
    pub notes: Vec<Problem>,
    /// A script has `#SPILLWAY --yes`.
    pub allows_large_upload: bool,
}

#[derive(Debug)]
pub enum ReadError {
    JobFile(JobFileError),
    Manifest(ManifestErrors),
    /// All errors of a script; at least one.
    Script(Vec<Problem>),
    /// The mistake is in the client's settings, which the message names.
    Settings(Problem),
}

/// Decides what kind of file `source` is, and reads it.
pub fn read(
    source: JobSource<'_>,
    settings: &impl ClientSettings,
    now: Timestamp,
) -> Result<JobReading, ReadError> {
    let JobSource { name, path, text, arguments } = source;
    if !is_script(text, name) {
        if !arguments.is_empty() {
            let message = format!("{name} is not a script, so it takes no arguments");
            return Err(invalid_setting(message, "a script begins with `#!`"));
        }
        return read_job_file(text, name, settings);
    }
    let script = Script::new(path, text, arguments).map_err(|it| ReadError::Script(vec![it]))?;
    if !has_directives(text) {
        return read_command(&job_name(&script.file_name), &script.command(), settings);
    }
    let caller = settings.caller(path).map_err(|why| invalid_setting(why, ""))?;
    let now = jiff::Timestamp::from_millisecond(now.0.cast_signed()).unwrap_or_default();
    let submission = Submission {
        script: &script,
        path: &caller.path,
        options: &[],
        environment: &caller.environment,
        directory: caller.directory.as_deref(),
        host: &caller.host,
        now: now.to_zoned_datetime(settings.time_zone()),
        check_command: federation_slurm::commands::check,
    };
    let flags = ScriptFlags::read(&script.text, &caller.environment, settings.local_access())
        .map_err(ReadError::Script)?;
    let layers = FlagLayers { script: &flags, client: settings };
    let BatchJob { spec, ignored, warnings, .. } =
        script::read_with(&submission, &layers).map_err(ReadError::Script)?;
    Ok(JobReading { allows_large_upload: flags.yes, ..reading(spec, remark(&ignored), warnings) })
}

/// Reads the script of `sbatch` on a user's machine, and stores its flags in `flags`.
///
/// # Errors
/// All errors of the script.
pub fn read_for_sbatch(
    submission: &Submission<'_>,
    flags: &mut ScriptFlags,
) -> Result<BatchJob, Vec<Problem>> {
    *flags =
        ScriptFlags::read(&submission.script.text, submission.environment, LocalAccess::Allowed)?;
    flags.yield_to(submission.options);
    script::read_with_flags(submission, &FlagLayers { script: flags, client: &NoOverrides })
}

/// True if `text` is a script. A Kubernetes file may begin with `#!` too.
pub fn is_script(text: &str, name: &str) -> bool {
    script::is_script(text, name) && !federation_kubernetes::is_manifest(text)
}

/// Reads a job file or a Kubernetes file.
pub fn read_job_file(
    text: &str,
    name: &str,
    settings: &impl ClientSettings,
) -> Result<JobReading, ReadError> {
    if federation_kubernetes::is_manifest(text) {
        return read_manifest(text, name, settings);
    }
    let format = Format::of(name);
    let converted = jobfile::read_job(text, format, name, |file| settings.convert_file(file));
    let spec = complete(converted, settings)?;
    let warnings = jobfile::warnings(text, format, name);
    Ok(reading(spec, String::new(), warnings.iter().map(manifests::to_problem).collect()))
}

fn read_manifest(
    text: &str,
    name: &str,
    settings: &impl ClientSettings,
) -> Result<JobReading, ReadError> {
    let mut found = federation_kubernetes::read(text, name, |file| settings.convert_file(file));
    let mut notes: Vec<Problem> = found.home_fields.iter().map(manifests::to_note).collect();
    if found.errors.len() == 1 && notes.is_empty() {
        return Err(ReadError::JobFile(found.errors.remove(0)));
    }
    let converted = found.flag_error.map(Err).or(found.spec.map(Ok));
    let Some(converted) = converted.filter(|_| found.errors.is_empty()) else {
        return Err(ReadError::Manifest(ManifestErrors { errors: found.errors, notes }));
    };
    let spec = complete(converted, settings)?;
    let general = found.notes.into_iter();
    notes.extend(general.map(|message| Problem { line: None, message, hint: String::new() }));
    let warnings = found.warnings.iter().map(manifests::to_problem).collect();
    Ok(JobReading { notes, ..reading(spec, remark(&found.ignored), warnings) })
}

/// The job that runs `command`.
pub fn read_command(
    job_name: &str,
    command: &[String],
    settings: &impl ClientSettings,
) -> Result<JobReading, ReadError> {
    let tree = json!({
        "apiVersion": API_VERSION,
        "kind": KIND,
        "metadata": { "name": job_name },
        "spec": { "run": { "command": command } },
    });
    let file = serde_json::from_value(tree).expect("the tree has a fixed form");
    Ok(reading(to_spec(file, settings)?, String::new(), Vec::new()))
}

/// The job that a parsed job file and the settings describe.
pub fn to_spec(file: RawJobFile, settings: &impl ClientSettings) -> Result<JobSpec, ReadError> {
    complete(settings.convert_file(file), settings)
}

/// Adds the inherited variables, or reports an error under the setting that has caused it.
fn complete(
    converted: Result<JobSpec, JobFileError>,
    settings: &impl ClientSettings,
) -> Result<JobSpec, ReadError> {
    let mut spec = converted.map_err(|error| match settings.flag_for(error.path()) {
        Some(flag) => invalid_setting(format!("{flag}: {}", error.reason()), error.hint()),
        None => ReadError::JobFile(error),
    })?;
    settings.export(&mut spec).map_err(ReadError::Settings)?;
    script::preserve_environment(&mut spec);
    Ok(spec)
}

/// Adds the warnings about the job to those about its text.
fn reading(spec: JobSpec, remark: String, mut warnings: Vec<Problem>) -> JobReading {
    warnings.extend(plain_secrets(&spec));
    warnings.extend(warnings::of_commands(&spec));
    let unassigned = spec.placement.residency.iter().filter_map(|country| country.warning());
    warnings.extend(unassigned.map(|message| Problem {
        line: None,
        message,
        hint: "correct the job's data residency".into(),
    }));
    JobReading { spec, remark, warnings, notes: Vec::new(), allows_large_upload: false }
}

fn remark(ignored: &[impl Borrow<str>]) -> String {
    if ignored.is_empty() { String::new() } else { format!("ignored: {}", ignored.join(", ")) }
}

fn invalid_setting(message: String, hint: &str) -> ReadError {
    ReadError::Settings(Problem { line: None, message, hint: hint.to_owned() })
}
