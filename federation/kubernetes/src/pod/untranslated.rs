//! Applies the table of pod fields to what the other steps have not translated.

use serde_json::Value;
use specs::job::pod::INDEX_VARIABLE;
use specs::job::pod::fields::{FieldFate, FieldGroup, JOB_CONTAINER, POD, PodField, split};
use specs::jobfile::Step;

use crate::field::{Field, Location, placeholder, value_at};
use crate::findings::Findings;
use crate::template::{Pod, Template};

/// The fields in which a text such as `${NAME}` may be meant for a program.
const FREE_TEXTS: [&str; 5] = ["args", "command", "value", "httpGet", "volumeAttributes"];
/// The fields of a workload that are often written into its pod template.
const WORKLOAD_FIELDS: [&str; 5] =
    ["backoffLimit", "completions", "parallelism", "replicas", "ttlSecondsAfterFinished"];

pub(super) fn read(pod: &Pod<'_>, template: &mut Template, findings: &mut Findings) {
    check_identity(pod, findings);
    check_hooks(pod, findings);
    let mut rest = pod.spec.value.clone();
    for location in &findings.handled {
        remove(&mut rest, pod, location);
    }
    let containers = pod.spec.get("containers").items();
    let main = containers.iter().position(|it| it.location == pod.container.location);
    let split = split(&rest, main.unwrap_or(0));
    template.options.passed = split.passed;
    template.options.nvidia_runtime = split.uses_nvidia_runtime.then_some(true);
    for PodField { path, fate } in split.fields {
        let field = pod.spec.follow(path.steps());
        match fate {
            FieldFate::Passed => pass(&field, None, findings),
            FieldFate::NeedsPermission(name) => pass(&field, Some(name), findings),
            FieldFate::Ignored => findings.ignore_as(last_key(path.steps())),
            FieldFate::Refused(reason) => match right_place(path.steps()) {
                Some(hint) => findings.misplaced(&field, hint),
                None => findings.error(&field, reason, ""),
            },
        }
    }
}

/// Passed containers and volumes see the name and the labels of the engine's own pod.
fn check_identity(pod: &Pod<'_>, findings: &mut Findings) {
    for field in pod.spec.get("volumes").leaves() {
        if field.key() == "fieldPath" && field.as_str().contains("job-completion-index") {
            let hint = "read the variable `JOB_COMPLETION_INDEX` instead";
            findings.error(&field, "cannot provide the completion index in a volume", hint);
        }
    }
    let passed = pod.other_containers.iter().filter(|it| !findings.handled.contains(&it.location));
    let fields: Vec<Field<'_>> = passed.flat_map(Field::leaves).collect();
    for field in fields {
        let text = field.as_str();
        let names_index = text.contains(INDEX_VARIABLE) || text.contains("job-completion-index");
        if pod.context.workload.get("kind").as_str() == "JobSet" && names_index {
            let reason = "uses the completion index, which only a JobSet's main container gets";
            findings.error(&field, reason, "move this step to the command of that container");
        } else if (!names_index || pod.context.workload.kind() == "Pod")
            && field.key() == "fieldPath"
            && (text == "metadata.name" || text.contains('['))
        {
            findings.warn(
                &field,
                "refers to the engine's pod, which has another name and other labels",
                "",
            );
        }
    }
}

/// The agent sets the variables and the directory only for the job's command.
fn check_hooks(pod: &Pod<'_>, findings: &mut Findings) {
    if ["env", "envFrom", "workingDir"].iter().all(|key| pod.container.get(key).is_empty()) {
        return;
    }
    for action in ["livenessProbe", "startupProbe", "lifecycle.postStart", "lifecycle.preStop"] {
        let field = pod.container.at(action);
        if field.get("exec").exists() && !findings.handled.contains(&field.location) {
            let reason = "runs without the container's `env` and `workingDir`";
            findings.warn(&field, reason, "write values and absolute paths into its command");
        }
    }
}

/// Sets a field to null in a copy of the pod's `spec`, so that lists keep their indexes.
fn remove(copy: &mut Value, pod: &Pod<'_>, location: &Location) {
    let Some(steps) = location.steps_from(&pod.spec.location) else { return };
    if let Some(found) = value_at(copy, steps) {
        *found = Value::Null;
    }
}

fn pass(field: &Field<'_>, permission: Option<&str>, findings: &mut Findings) {
    findings.keep_home(field, permission);
    refuse_placeholders(field, findings);
}

/// Kubernetes would refuse such a value only when the job is about to start.
fn refuse_placeholders(field: &Field<'_>, findings: &mut Findings) {
    if FREE_TEXTS.contains(&field.key()) {
        return;
    }
    if placeholder(field.as_str()).is_some() {
        findings.error(field, "has a placeholder", "");
    }
    for part in [field.items(), field.entries()].concat() {
        refuse_placeholders(&part, findings);
    }
}

fn last_key(steps: &[Step]) -> &str {
    let key = steps.iter().rev().find_map(|step| match step {
        Step::Key(key) => Some(key.as_str()),
        Step::Index(_) => None,
    });
    key.unwrap_or_default()
}

/// The hint for a field that is indented too far, or not far enough.
fn right_place(steps: &[Step]) -> Option<&'static str> {
    match steps {
        [Step::Key(key)] if WORKLOAD_FIELDS.contains(&key.as_str()) => {
            Some("it is a field of the workload, beside `template`")
        }
        [Step::Key(key)] if has_row(&JOB_CONTAINER, key) && !has_row(&POD, key) => {
            Some("it is a field of a container, beside `image`")
        }
        [Step::Key(list), Step::Index(_), Step::Key(key)]
            if list == "containers" && has_row(&POD, key) && !has_row(&JOB_CONTAINER, key) =>
        {
            Some("it is a field of the pod, beside `containers`")
        }
        _ => None,
    }
}

fn has_row(group: &FieldGroup, key: &str) -> bool {
    group.rows_of(key).next().is_some()
}
