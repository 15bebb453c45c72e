//! Submits a changed copy of a job. The request has only the changes, so a setting that a form
//! cannot show is kept.

use std::collections::{BTreeMap, BTreeSet};

use axum::response::Response;
use federation_client::Client;
use federation_client::display::texts;
use federation_client::documents::job_file::{self, EnvValues, editable_file, job_file_text};
use federation_client::documents::job_files::mount_of;
use federation_client::documents::to_json;
use federation_client::jobs::rerun::{self, RerunStart, without_defaults};
use federation_client::jobs::show::{self, Extent, ShownJobs};
use federation_client::jobs::source::{self, JobReading, ResourceOverrides, Script, quoted};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use specs::job::JobSpec;
use specs::job::files::shown;
use specs::jobfile::RawJobFile;
use specs::unit::{MicroEuro, Millis, Timestamp};

use super::job_text::JobText;
use super::submit_options::{RequestSettings, SubmitOptions};
use crate::error::{ApiError, ApiResult};
use crate::request::ApiRequest;
use crate::response;

/// A job in the terms of a submission's `options`. An empty text stands for an absent setting.
#[derive(Serialize, JsonSchema)]
pub(crate) struct JobFormDocument {
    /// The command or the script. Null if only the job file can express it.
    command: Option<String>,
    /// The file name of a script.
    script: String,
    args: Vec<String>,
    name: String,
    /// Null for a share of a GPU.
    gpus: Option<u64>,
    time: String,
    image: String,
    expose: String,
    ready: String,
    expose_local_host: bool,
    expose_own_login: bool,
    spill: bool,
    max_price: String,
    models: Vec<String>,
    checkpoint: String,
    secrets: Vec<String>,
    data: Vec<String>,
    env: BTreeMap<String, String>,
    workdir: String,
    outputs: Vec<String>,
    account: String,
    notify: Vec<String>,
    /// The number of jobs that a submission creates.
    jobs: usize,
    has_checkpoint: bool,
    /// The totals of the uploads that the new job uses again.
    uploaded_files: u64,
    uploaded_bytes: u64,
    /// All settings, as YAML.
    job_file: String,
}

pub(super) struct EarlierJob {
    text: String,
    shown: ShownJobs,
    /// Without what belongs to one submission.
    pub(super) spec: JobSpec,
}

pub(crate) async fn form(request: &mut ApiRequest) -> ApiResult<Response> {
    let text = request.parameters.required("job")?;
    let earlier = EarlierJob::read(&mut request.session.client, text).await?;
    Ok(response::document("JobForm", to_json(earlier.document()), None))
}

impl EarlierJob {
    pub(super) async fn read(client: &mut Client, text: String) -> ApiResult<Box<Self>> {
        let shown = show::read(client, &text, EnvValues::Shown, Extent::All).await?;
        if shown.spec.launch.is_interactive {
            return Err(ApiError::invalid(format!("`{text}` is an interactive job"))
                .with_hint("use `federation job rerun` in a terminal"));
        }
        if shown.spec.expose.as_ref().is_some_and(|expose| expose.is_personal) {
            return Err(ApiError::invalid(format!("`{text}` is a notebook"))
                .with_hint("start it again as a notebook, so that its folder returns"));
        }
        let mut spec = without_defaults(&shown.spec);
        rerun::clear_start(&mut spec);
        Ok(Box::new(Self { text, shown, spec }))
    }

    /// Adds what a job file cannot express, and selects the element of an array.
    pub(super) async fn complete(
        &self,
        client: &mut Client,
        mut spec: JobSpec,
    ) -> ApiResult<JobSpec> {
        for mount in spec.files.iter_mut().flat_map(|files| &mut files.data) {
            mount.version = mount_of(&self.spec, &mount.name).and_then(|it| it.version.clone());
        }
        self.check_uploads(client, &spec).await?;
        let requested = spec.script.clone();
        let plan = rerun::plan(client, &self.text, &self.shown, spec, RerunStart::Beginning);
        let mut jobs = Box::pin(plan).await?.jobs;
        let mut job = jobs.pop().filter(|_| jobs.is_empty()).ok_or_else(|| {
            ApiError::invalid(format!("`{}` names a part of an array", self.text))
                .with_hint("name one element, or the whole array")
        })?;
        if let Some((script, requested)) = job.spec.script.as_mut().zip(requested) {
            script.start = requested.start;
        }
        Ok(job.spec)
    }

    /// Refuses a copy that would use a deleted upload, which a dry run does not notice otherwise.
    async fn check_uploads(&self, client: &mut Client, copy: &JobSpec) -> ApiResult<()> {
        let uploads = copy.files.iter().flat_map(|files| &files.uploads);
        let reused = Vec::from_iter(uploads.flat_map(|upload| &upload.folder));
        if reused.is_empty() {
            return Ok(());
        }
        // If the site cannot say, the submission decides.
        let views = federation_client::jobs::files::read(client, &self.text).await.ok();
        let Some(view) = views.as_ref().and_then(|views| views.jobs.first()) else { return Ok(()) };
        if reused.into_iter().all(|folder| view.uploads.contains(folder)) {
            return Ok(());
        }
        Err(ApiError::invalid("the uploaded files of the earlier job are no longer stored")
            .with_hint("send the files again"))
    }

    fn document(&self) -> JobFormDocument {
        let spec = &self.spec;
        let file = editable_file(spec, EnvValues::Shown);
        let program = program_of(spec);
        let script = program.clone().filter(|program| !program.is_command);
        let files = spec.files.as_deref().cloned().unwrap_or_default();
        let folders = files.uploads.iter().flat_map(|upload| &upload.folder);
        let outputs = files.outputs.iter().map(|path| {
            let export = files.exports.iter().find(|export| export.from == *path);
            let target = export.map(|export| format!("={}", export.to)).unwrap_or_default();
            format!("{}{target}", shown(path))
        });
        let gpus = u64::from(spec.gpus().0);
        let time = Some(spec.time_limit).filter(|limit| *limit > Millis::ZERO);
        JobFormDocument {
            command: program.map(|program| program.text),
            script: script.as_ref().map(|script| script.name.clone()).unwrap_or_default(),
            args: script.map(|script| script.arguments).unwrap_or_default(),
            name: spec.name().to_owned(),
            gpus: (spec.needs.gpu_milli == 0).then_some(gpus),
            time: time.map(job_file::span).unwrap_or_default(),
            image: text_at(&file, "/spec/run/image"),
            expose: text_at(&file, "/spec/expose/name"),
            ready: text_at(&file, "/spec/expose/ready"),
            expose_local_host: spec.expose.iter().any(|it| it.wants_local_host),
            expose_own_login: spec.expose.iter().any(|it| it.has_own_login),
            spill: spec.placement.spill,
            max_price: spec.price_max.map(MicroEuro::to_price_text).unwrap_or_default(),
            models: names_at(&file, "/spec/resources/gpus/model"),
            checkpoint: text_at(&file, "/spec/checkpoint/path"),
            secrets: names_at(&file, "/spec/secrets"),
            data: names_at(&file, "/spec/data"),
            env: spec.env.clone(),
            workdir: spec.workdir.clone(),
            outputs: outputs.collect(),
            account: text_at(&file, "/spec/account"),
            notify: texts(&spec.notify_events()),
            jobs: self.shown.views.jobs.len(),
            has_checkpoint: files.checkpoint.is_some(),
            uploaded_files: folders.clone().map(|folder| folder.files).sum(),
            uploaded_bytes: folders.map(|folder| folder.bytes).sum(),
            job_file: job_file_text(spec, EnvValues::Shown),
        }
    }
}

/// Applies the settings, and a changed command or script, to the earlier job. A job file replaces
/// all of it.
pub(super) fn read_changed(
    earlier: &JobSpec,
    text: Option<JobText>,
    settings: &RequestSettings,
    now: Timestamp,
) -> ApiResult<JobReading> {
    if let Some(file) = text.as_ref().filter(|text| !text.is_program()) {
        return file.read(settings, now);
    }
    let mut tree = editable_file(earlier, EnvValues::Shown);
    let mut changed = Vec::new();
    let mut warnings = Vec::new();
    let mut remarks = Vec::new();
    if text.is_some() || settings.options.args.is_some() {
        let old = program_of(earlier).ok_or_else(|| {
            ApiError::invalid("only a job file can change the command of this job")
        })?;
        let mut new = text.unwrap_or_else(|| old.clone());
        new.arguments = settings.options.args.clone().unwrap_or_else(|| old.arguments.clone());
        let has_files = settings.has_archive || earlier.files.is_some();
        let plain = RequestSettings::new(SubmitOptions::default(), has_files)?;
        let after = new.read(&plain, now)?;
        let before = old.read(&plain, now)?.spec;
        changed = apply_program(&mut tree, earlier, &before, &after.spec);
        warnings = after.warnings;
        remarks.extend(Some(after.remark).filter(|remark| !remark.is_empty()));
    }
    let mut file: RawJobFile = serde_json::from_value(tree).map_err(|error| {
        ApiError::invalid(format!("the script does not fit the job's other settings: {error}"))
            .with_hint("submit it as a new job")
    })?;
    file.spec
        .priority
        .take_if(|it| earlier.is_priority_default && *it == u64::from(earlier.priority));
    if !changed.is_empty() {
        ResourceOverrides::default().apply(&mut file.spec)?;
        remarks.push(format!("the changed script also changes {}", changed.join(", ")));
    }
    let spec = source::to_spec(file, settings).map_err(|it| ApiError::of_reading(it, "job"))?;
    Ok(JobReading {
        spec,
        remark: remarks.join("; "),
        warnings,
        notes: Vec::new(),
        allows_large_upload: false,
    })
}

/// The command of a Kubernetes job may be the arguments of an entry point, or one of several.
fn program_of(spec: &JobSpec) -> Option<JobText> {
    if spec.pod.is_some() || spec.command.is_empty() {
        return None;
    }
    if let Some(Script { file_name, text, arguments }) = Script::from_command(&spec.command) {
        return Some(JobText { name: file_name, text, arguments, is_command: false });
    }
    let words: Vec<String> = spec.command.iter().map(|word| quoted(word)).collect();
    let text = job_file::script(spec).map_or_else(|| words.join(" "), str::to_owned);
    Some(JobText { name: "job".into(), text, arguments: Vec::new(), is_command: true })
}

/// `before` and `after` are the jobs that the two texts describe alone. Returns the other fields
/// that their difference changes.
fn apply_program(
    tree: &mut Value,
    earlier: &JobSpec,
    before: &JobSpec,
    after: &JobSpec,
) -> Vec<String> {
    let mut command = after.command.clone();
    let mut changed = Vec::new();
    let mut old = editable_file(&without_defaults(before), EnvValues::Shown);
    let mut new = editable_file(&without_defaults(after), EnvValues::Shown);
    old["spec"]["run"]["command"].take();
    new["spec"]["run"]["command"].take();
    merge(&mut tree["spec"], &old["spec"], &new["spec"], "spec", &mut changed);
    if before.script.is_some() && after.script.is_some() {
        merge(&mut tree["metadata"], &old["metadata"], &new["metadata"], "metadata", &mut changed);
    }
    // Options of `sbatch`, such as a container or an input, are part of the words before the script.
    let own = launcher(earlier);
    if launcher(before) == launcher(after) {
        command.splice(..launcher(after).len(), own.iter().cloned());
    } else if own != launcher(before) {
        changed.push("the options with which the script was started".into());
    }
    tree["spec"]["run"]["command"] = command.into();
    changed
}

/// The words before a script's name, text and arguments.
fn launcher(spec: &JobSpec) -> &[String] {
    let Some(script) = Script::from_command(&spec.command) else { return &[] };
    &spec.command[..spec.command.len() - script.arguments.len() - 2]
}

/// Repeats in `target` each difference between `old` and `new`.
fn merge(target: &mut Value, old: &Value, new: &Value, path: &str, changed: &mut Vec<String>) {
    if old == new || target == new {
        return;
    }
    // A job with any part of this object would remain a batch script.
    let is_whole = path == "spec.slurm.script" && new.is_null();
    let Some(fields) = target.as_object_mut().filter(|_| !is_whole) else {
        target.clone_from(new);
        changed.push(format!("`{path}`"));
        return;
    };
    let objects = [old, new].into_iter().filter_map(Value::as_object);
    for key in objects.flat_map(|object| object.keys()).collect::<BTreeSet<_>>() {
        let field = fields.entry(key.clone()).or_insert(Value::Null);
        merge(field, &old[key], &new[key], &format!("{path}.{key}"), changed);
    }
    fields.retain(|_, value| !value.is_null());
    if fields.is_empty() {
        target.take();
    }
}

fn text_at(file: &Value, pointer: &str) -> String {
    file.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned()
}

/// The entries of a field that has one or many. An entry with a path is written as `NAME:PATH`.
fn names_at(file: &Value, pointer: &str) -> Vec<String> {
    let Some(value) = file.pointer(pointer) else { return Vec::new() };
    let entries = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let names = entries.iter().filter_map(|entry| {
        let name = entry.as_str().or(entry["name"].as_str())?;
        Some(entry["to"].as_str().map_or_else(|| name.to_owned(), |to| format!("{name}:{to}")))
    });
    names.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(options: &str) -> RequestSettings {
        RequestSettings::new(SubmitOptions::parse(options.as_bytes()).unwrap(), false).unwrap()
    }

    fn script(text: &str) -> JobText {
        JobText {
            name: "a.sbatch".into(),
            text: text.into(),
            arguments: vec!["x".into()],
            is_command: false,
        }
    }

    #[test]
    fn a_changed_directive_applies_and_the_earlier_options_stay() {
        let now = Timestamp(0);
        let options = settings(r#"{"gpus": 2, "env": {"A": "1"}, "name": "own"}"#);
        let old = script("#SBATCH --time=5 --gpus=1\r\necho old\r\n");
        let new = script("#SBATCH --time=9 --gpus=1\necho new\n");
        let earlier = old.read(&options, now).unwrap().spec;
        assert_eq!(read_changed(&earlier, None, &settings("{}"), now).unwrap().spec, earlier);
        let changed = read_changed(&earlier, Some(new.clone()), &settings("{}"), now).unwrap();
        assert_eq!(changed.spec, new.read(&options, now).unwrap().spec);
        assert!(changed.remark.contains("`spec.time.limit`"), "{}", changed.remark);
    }
}
