//! The part `options` of a submission. It stands for the flags and the process of `job run`.

use std::collections::BTreeMap;
use std::path::Path;

use federation_client::jobs::source::{ClientSettings, Overrides, ScriptCaller};
use jiff::tz::{Offset, TimeZone};
use schemars::JsonSchema;
use serde::Deserialize;
use specs::job::JobSpec;
use specs::job::buckets::is_url;
use specs::job::files::normalize;
use specs::jobfile::{self, JobFileError, OneOrMany, RawExpose, RawInput, RawJobFile, RawOutputs};

use crate::error::{ApiError, ApiResult};

pub(super) const HOW_TO_SEND: &str = "curl -F job=@train.yaml -F upload=@code.tar.gz URL";

/// Settings that override the submitted file.
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct SubmitOptions {
    /// The arguments of a script.
    pub(super) args: Vec<String>,
    /// Variables, as `--env`.
    env: BTreeMap<String, String>,
    /// An absolute directory on the nodes, as `--workdir`.
    workdir: Option<String>,
    /// The paths to keep when the job ends, as `--outputs`: `PATH` or `PATH=s3://BUCKET/KEY`.
    outputs: Vec<String>,
    /// The account to charge, as `--account`.
    account: Option<String>,
    /// The events at which the caller gets a message, as `--notify`.
    notify: Vec<String>,
    /// The name of the endpoint that the job serves, as `--expose`.
    expose: Option<String>,
    /// The path that shows whether its server is ready, as `--ready`.
    ready: Option<String>,
    caller: ScriptCaller,
    /// The caller's time zone in seconds east of UTC, for `#SBATCH --begin`.
    utc_offset_seconds: i32,
}

/// All that a request adds to its file.
pub(crate) struct RequestSettings {
    options: SubmitOptions,
    offset: Offset,
    has_archive: bool,
}

impl SubmitOptions {
    pub(super) fn parse(json: &[u8]) -> ApiResult<Self> {
        serde_json::from_slice(json).map_err(|error| {
            ApiError::invalid(format!("cannot read the part `options`: {error}"))
                .with_hint(r#"it is a JSON object, such as {"args": ["--epochs", "3"]}"#)
        })
    }
}

impl RequestSettings {
    pub(crate) fn new(options: SubmitOptions, has_archive: bool) -> ApiResult<Self> {
        let directories =
            [("workdir", &options.workdir), ("caller.directory", &options.caller.directory)];
        for (name, directory) in directories {
            if directory.as_ref().is_some_and(|path| !path.starts_with('/')) {
                return Err(ApiError::invalid(format!("`{name}` is not an absolute path"))
                    .with_hint("name a directory that the nodes have, such as `/shared/project`"));
            }
        }
        if has_archive && options.workdir.is_some() {
            return Err(ApiError::invalid("a job with an archive cannot have a `workdir`")
                .with_hint("remove one of them; the job starts in a copy of the archive"));
        }
        let offset = Offset::from_seconds(options.utc_offset_seconds)
            .map_err(|_| ApiError::invalid("`utc_offset_seconds` is more than a day"))?;
        Ok(Self { options, offset, has_archive })
    }
}

impl ClientSettings for RequestSettings {
    fn convert_file(&self, mut file: RawJobFile) -> Result<JobSpec, JobFileError> {
        let SubmitOptions { env, workdir, outputs, account, notify, .. } = &self.options;
        file.spec.run.env.extend(env.clone());
        if let Some(workdir) = workdir {
            file.spec.run.workdir.clone_from(workdir);
        }
        if !outputs.is_empty() {
            file.spec.outputs = Some(RawOutputs::from_flags(outputs));
        }
        if account.is_some() {
            file.spec.account.clone_from(account);
        }
        if !notify.is_empty() {
            file.spec.notify = Some(OneOrMany::Many(notify.clone()));
        }
        let SubmitOptions { expose, ready, .. } = &self.options;
        RawExpose::set(&mut file.spec.expose, expose.as_deref(), ready.as_deref());
        confine_inputs(&mut file, self.has_archive)?;
        JobSpec::try_from(file)
    }

    fn caller(&self, _script: &Path) -> Result<ScriptCaller, String> {
        let caller = self.options.caller.clone();
        let directory = caller.directory.or_else(|| self.options.workdir.clone());
        Ok(ScriptCaller { directory: directory.filter(|_| !self.has_archive), ..caller })
    }

    fn time_zone(&self) -> TimeZone {
        TimeZone::fixed(self.offset)
    }
}

impl Overrides for RequestSettings {
    fn keeps_files(&self) -> bool {
        self.has_archive || !self.options.outputs.is_empty()
    }

    fn convert(&self, mut file: RawJobFile) -> Result<JobSpec, JobFileError> {
        if self.has_archive && !file.spec.run.workdir.is_empty() {
            let reason = "with an upload, the script cannot name its own working directory";
            return Err(JobFileError::new(jobfile::Path::of("spec.run.workdir"), reason)
                .with_hint("remove `#SBATCH --chdir`; the job starts in the uploaded folder"));
        }
        // A batch script that brings no files depends on those of its site.
        if !self.has_archive {
            file.spec.placement.spill = Some(false);
        }
        self.convert_file(file)
    }

    fn flag_for(&self, path: &jobfile::Path) -> Option<String> {
        let SubmitOptions { env, workdir, outputs, account, notify, .. } = &self.options;
        if let Some(name) = env.keys().find(|it| *path == jobfile::Path::of("spec.run.env").key(it))
        {
            return Some(format!("`env.{name}`"));
        }
        let option = match path.to_string().split('[').next()? {
            "spec.run.workdir" if workdir.is_some() => "workdir",
            "spec.outputs" if !outputs.is_empty() => "outputs",
            "spec.account" if account.is_some() => "account",
            "spec.expose.name" if self.options.expose.is_some() => "expose",
            "spec.expose.ready" if self.options.ready.is_some() => "ready",
            "spec.notify" if !notify.is_empty() => "notify",
            _ => return None,
        };
        Some(format!("`{option}`"))
    }
}

/// Confines the inputs to the archive. It becomes the work folder, unless an input already does.
fn confine_inputs(file: &mut RawJobFile, has_archive: bool) -> Result<(), JobFileError> {
    let mut has_work_folder = false;
    for (index, input) in file.spec.inputs.iter().enumerate().filter(|(_, it)| it.job.is_none()) {
        if is_url(&input.from) {
            continue;
        }
        let field = jobfile::Path::of("spec.inputs").index(index).key("from");
        let Ok(from) = normalize(&input.from) else {
            return Err(JobFileError::new(field, "it is not a path inside the archive")
                .with_hint("paths are relative to the top of the archive, and have no `..`"));
        };
        if !has_archive {
            return Err(JobFileError::new(field, "the request has no archive with this path")
                .with_hint(format!("send one: {HOW_TO_SEND}")));
        }
        let to = input.to.as_deref().map_or(Ok(from), normalize);
        has_work_folder |= to.is_ok_and(|to| to.is_empty());
    }
    if has_archive && !has_work_folder {
        file.spec.run.workdir.clear();
        file.spec.inputs.push(RawInput { job: None, from: ".".into(), to: Some(".".into()) });
    }
    Ok(())
}
