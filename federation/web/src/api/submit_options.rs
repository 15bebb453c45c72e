//! The part `options` of a submission. It stands for the flags and the process of `job run`.

use std::collections::BTreeMap;
use std::path::Path;

use federation_client::jobs::flags::{add_secret, data_entry};
use federation_client::jobs::source::{
    ClientSettings, Directives, Overrides, ResourceOverrides, ScriptCaller,
};
use jiff::tz::{Offset, TimeZone};
use schemars::JsonSchema;
use serde::Deserialize;
use specs::job::JobSpec;
use specs::job::buckets::is_url;
use specs::job::files::{Upload, normalize};
use specs::jobfile::{
    self, JobFileError, OneOrMany, RawExpose, RawInput, RawJobFile, RawOutputs, RawSpec,
    parse_span, typed_span,
};

use super::amounts::with_point;
use crate::error::{ApiError, ApiResult};

pub(super) const HOW_TO_SEND: &str = "curl -F job=@train.yaml -F upload=@code.tar.gz URL";

/// Settings that override the submitted file. With `from_job`, an empty text or list removes one.
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct SubmitOptions {
    /// A command for `/bin/sh`, or the text of a script, in place of the part `job`.
    pub(super) command: Option<String>,
    /// An earlier job, whose settings and uploads apply unless the request changes them.
    pub(super) from_job: Option<String>,
    /// The arguments of a script.
    pub(super) args: Option<Vec<String>>,
    /// The job's name, as `--name`.
    name: Option<String>,
    /// The GPUs of all nodes together, as `--gpus`.
    gpus: Option<u64>,
    /// The time limit, such as `2h`, as `--time`.
    time: Option<String>,
    /// The container image, as `--image`.
    image: Option<String>,
    /// The name under which the job's `MASTER_PORT` is published, as `--expose`.
    expose: Option<String>,
    /// The path that answers once the exposed server is ready, as `--ready`.
    ready: Option<String>,
    /// As `--expose-local-host`.
    expose_local_host: Option<bool>,
    /// As `--expose-own-login`.
    expose_own_login: Option<bool>,
    /// False keeps the job at this site, as `--no-spill`.
    spill: Option<bool>,
    /// The most euros for a GPU-hour at a peer, as `--max-price`.
    max_price: Option<String>,
    /// The GPU models that the job accepts, as `--model`.
    models: Option<Vec<String>>,
    /// The folder from which the job continues after an interruption, as `--checkpoint`.
    checkpoint: Option<String>,
    /// The secrets that become variables, as `--secret`.
    secrets: Option<Vec<String>>,
    /// Data sets as `ACCOUNT/NAME:PATH`, as `--data`.
    data: Option<Vec<String>>,
    /// In a dry run: the size of an archive that the submission will have, in place of `upload`.
    pub(super) upload_bytes: Option<u64>,
    /// If a zip file has only one folder, the job starts beside that folder, and not in it.
    pub(super) keep_top_folder: bool,
    /// Variables, as `--env`. Null removes one.
    env: BTreeMap<String, Option<String>>,
    /// An absolute directory on the nodes, as `--workdir`.
    workdir: Option<String>,
    /// The paths to keep when the job ends, as `--outputs`: `PATH` or `PATH=s3://BUCKET/KEY`.
    outputs: Option<Vec<String>>,
    /// The account to charge, as `--account`.
    account: Option<String>,
    /// The events at which the caller gets a message, as `--notify`.
    notify: Option<Vec<String>>,
    caller: ScriptCaller,
    /// The caller's time zone in seconds east of UTC, for `#SBATCH --begin`.
    utc_offset_seconds: i32,
}

/// All that a request adds to its file.
pub(crate) struct RequestSettings {
    pub(super) options: SubmitOptions,
    offset: Offset,
    pub(super) has_archive: bool,
    /// The uploads of the earlier job.
    pub(super) stored: Vec<Upload>,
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
    pub(crate) fn new(mut options: SubmitOptions, has_archive: bool) -> ApiResult<Self> {
        if options.from_job.is_none() {
            options.outputs.take_if(|list| list.is_empty());
            options.notify.take_if(|list| list.is_empty());
        }
        options.time = options.time.as_deref().map(typed_span);
        let workdir =
            options.workdir.clone().filter(|it| !it.is_empty() || options.from_job.is_none());
        let directories = [("workdir", &workdir), ("caller.directory", &options.caller.directory)];
        for (name, directory) in directories {
            if directory.as_ref().is_some_and(|path| !path.starts_with('/')) {
                return Err(ApiError::invalid(format!("`{name}` is not an absolute path"))
                    .with_hint("name a directory that the nodes have, such as `/shared/project`"));
            }
        }
        if has_archive && workdir.is_some() {
            return Err(ApiError::invalid("a job with an archive cannot have a `workdir`")
                .with_hint("remove one of them; the job starts in a copy of the archive"));
        }
        let offset = Offset::from_seconds(options.utc_offset_seconds)
            .map_err(|_| ApiError::invalid("`utc_offset_seconds` is more than a day"))?;
        Ok(Self { options, offset, has_archive, stored: Vec::new() })
    }

    fn set_gpus(&self, spec: &mut RawSpec) -> Result<(), JobFileError> {
        let Some(total) = self.options.gpus else { return Ok(()) };
        if spec.slurm.script.as_ref().is_some_and(|script| script.resources.is_some()) {
            return self.resources().apply(spec);
        }
        if spec.resources.gpus.total.is_some() {
            spec.resources.gpus.total = Some(total);
            return Ok(());
        }
        let nodes = spec.replicas.nodes.unwrap_or(1).max(1);
        if !total.is_multiple_of(nodes) {
            let reason = format!("a total of {total} cannot be divided evenly among {nodes} nodes");
            return Err(JobFileError::new(jobfile::Path::of("spec.resources.gpus.count"), reason)
                .with_hint(format!("ask for a multiple of {nodes}")));
        }
        spec.resources.gpus.count = Some(total / nodes);
        spec.resources.gpus.milli = None;
        Ok(())
    }

    fn set_expose(&self, spec: &mut RawSpec) {
        let SubmitOptions { expose, ready, .. } = &self.options;
        RawExpose::set(&mut spec.expose, expose.as_deref(), ready.as_deref());
        let SubmitOptions { expose_local_host, expose_own_login, .. } = self.options;
        RawExpose::set_headers(&mut spec.expose, expose_local_host, expose_own_login);
        spec.expose.take_if(|_| expose.as_deref() == Some(""));
        if let Some(expose) = &mut spec.expose {
            set_text(&mut expose.ready, ready.as_deref());
        }
    }

    fn set_spilling(&self, spec: &mut RawSpec) -> Result<(), JobFileError> {
        let SubmitOptions { spill, max_price, models, checkpoint, secrets, data, .. } =
            &self.options;
        spec.placement.spill = spill.or(spec.placement.spill);
        set_text(&mut spec.placement.max_price, max_price.as_deref().map(with_point).as_deref());
        if let Some(models) = models {
            spec.resources.gpus.model =
                (!models.is_empty()).then(|| OneOrMany::Many(models.clone()));
        }
        if let Some(path) = checkpoint {
            spec.checkpoint.get_or_insert_default().path.clone_from(path);
            spec.checkpoint.take_if(|_| path.is_empty());
        }
        if let Some(data) = data {
            spec.data = data.iter().map(|text| data_entry(text)).collect();
        }
        let Some(names) = secrets else { return Ok(()) };
        // An earlier job keeps the variable or the file in which it had a secret.
        spec.secrets.retain(|secret| names.contains(&secret.expanded().name));
        for name in names {
            if spec.secrets.iter().all(|secret| secret.expanded().name != *name) {
                add_secret(spec, name)?;
            }
        }
        Ok(())
    }

    /// The stored uploads that stay. A new archive replaces the work folder and all that came from
    /// an archive. The command line records absolute paths.
    fn kept_uploads(&self, inputs: &mut Vec<RawInput>) -> Vec<&Upload> {
        if !self.has_archive {
            return self.stored.iter().collect();
        }
        let kept = Vec::from_iter(self.stored.iter().filter(|it| it.from.starts_with('/')));
        inputs.retain(|input| {
            input.to.as_deref() != Some(".") || kept.iter().all(|it| it.from != input.from)
        });
        kept
    }
}

impl ClientSettings for RequestSettings {
    fn convert_file(&self, mut file: RawJobFile) -> Result<JobSpec, JobFileError> {
        let options = &self.options;
        if let Some(name) = &options.name {
            file.metadata.name.clone_from(name);
            file.spec.slurm.script.iter_mut().for_each(|it| it.job_name = Some(name.clone()));
        }
        let spec = &mut file.spec;
        for (name, value) in &options.env {
            spec.run.env.remove(name);
            spec.run.env.extend(value.clone().map(|value| (name.clone(), value)));
        }
        if let Some(workdir) = &options.workdir {
            spec.run.workdir.clone_from(workdir);
        }
        if let Some(outputs) = &options.outputs {
            spec.outputs = (!outputs.is_empty()).then(|| RawOutputs::from_flags(outputs));
        }
        if let Some(notify) = &options.notify {
            spec.notify = (!notify.is_empty()).then(|| OneOrMany::Many(notify.clone()));
        }
        set_text(&mut spec.account, options.account.as_deref());
        set_text(&mut spec.time.limit, options.time.as_deref());
        set_text(&mut spec.run.image, options.image.as_deref());
        self.set_gpus(spec)?;
        self.set_expose(spec);
        self.set_spilling(spec)?;
        if self.has_archive && options.from_job.is_some() && !spec.run.workdir.is_empty() {
            let reason = "a job with an archive cannot have a working directory";
            return Err(JobFileError::new(jobfile::Path::of("spec.run.workdir"), reason)
                .with_hint("remove one of them; the job starts in a copy of the archive"));
        }
        // An archive replaces the folder that an earlier job has uploaded.
        for script in spec.slurm.script.iter_mut().filter(|_| self.has_archive) {
            script.upload_path = None;
            script.write_back = None;
        }
        let kept = self.kept_uploads(&mut spec.inputs);
        confine_inputs(&mut file, self.has_archive, &kept)?;
        let mut spec = JobSpec::try_from(file)?;
        for upload in spec.files.iter_mut().flat_map(|files| &mut files.uploads) {
            if let Some(stored) = kept.iter().find(|stored| stored.from == upload.from) {
                upload.folder.clone_from(&stored.folder);
                upload.file_name.clone_from(&stored.file_name);
                upload.listed_at = stored.listed_at;
            }
        }
        Ok(spec)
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
    fn directives(&self, directives: &mut Directives) {
        if let Some(name) = &self.options.name {
            directives.set("job-name", name.clone());
        }
        if let Some(limit) = self.options.time.as_deref().and_then(parse_span) {
            directives.set("time", format!("0:{}", limit.0 / 1_000));
        }
    }

    fn resources(&self) -> ResourceOverrides {
        ResourceOverrides { gpus: self.options.gpus, ..ResourceOverrides::default() }
    }

    fn keeps_files(&self) -> bool {
        let SubmitOptions { outputs, checkpoint, data, .. } = &self.options;
        self.has_archive || outputs.is_some() || checkpoint.is_some() || data.is_some()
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
            "spec.outputs" if outputs.is_some() => "outputs",
            "spec.account" if account.is_some() => "account",
            "spec.notify" if notify.is_some() => "notify",
            "metadata.name" if self.options.name.is_some() => "name",
            "spec.resources.gpus.count" if self.options.gpus.is_some() => "gpus",
            "spec.time.limit" if self.options.time.is_some() => "time",
            "spec.run.image" if self.options.image.is_some() => "image",
            "spec.expose" | "spec.expose.name" if self.options.expose.is_some() => "expose",
            "spec.expose.ready" if self.options.ready.is_some() => "ready",
            "spec.placement.maxPrice" if self.options.max_price.is_some() => "max_price",
            "spec.resources.gpus.model" if self.options.models.is_some() => "models",
            "spec.checkpoint.path" if self.options.checkpoint.is_some() => "checkpoint",
            "spec.secrets" if self.options.secrets.is_some() => "secrets",
            "spec.data" if self.options.data.is_some() => "data",
            _ => return None,
        };
        Some(format!("`{option}`"))
    }
}

fn set_text(field: &mut Option<String>, option: Option<&str>) {
    if let Some(text) = option {
        *field = (!text.is_empty()).then(|| text.to_owned());
    }
}

/// Confines the inputs to the archive. It becomes the work folder, unless an input already does.
fn confine_inputs(
    file: &mut RawJobFile,
    has_archive: bool,
    kept: &[&Upload],
) -> Result<(), JobFileError> {
    let mut has_work_folder = false;
    for (index, input) in file.spec.inputs.iter().enumerate().filter(|(_, it)| it.job.is_none()) {
        if is_url(&input.from) || kept.iter().any(|stored| stored.from == input.from) {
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
