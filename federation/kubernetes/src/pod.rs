//! Reads one pod template.

mod untranslated;
mod variables;

use specs::jobfile::OneOrMany;

use crate::field::Field;
use crate::findings::Findings;
use crate::template::{Pod, PodContext, Template};
use crate::{gang, metadata, objects, resources};

/// The default of Kubernetes.
const GRACE_SECONDS: u64 = 30;
const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";
/// The fields of a job file, and the fields of the container from which they come.
const ORIGINS: [(&str, &str); 6] = [
    ("spec.resources", "resources"),
    ("spec.run.image", "image"),
    ("spec.run.workdir", "workingDir"),
    ("spec.run.env", "env"),
    ("spec.kubernetes.env", "env"),
    ("spec.kubernetes.volumes", "volumeMounts"),
];

/// Finds the parts of a Pod or of a pod template, and chooses the job's container.
pub(crate) fn parts<'a>(template: &Field<'a>, context: &PodContext<'a>) -> Pod<'a> {
    let metadata = template.get("metadata");
    let spec = template.get("spec");
    let mut containers = spec.get("containers").items();
    let main = position_of(context.container_name, &containers)
        .or_else(|| containers.iter().position(resources::has_gpus))
        .or_else(|| {
            position_of(metadata.get("annotations").get(DEFAULT_CONTAINER).as_str(), &containers)
        });
    let container = if containers.is_empty() {
        spec.get("containers")
    } else {
        containers.remove(main.unwrap_or(0))
    };
    let other_containers = [spec.get("initContainers").items(), containers].concat();
    Pod { context: context.clone(), metadata, spec, container, other_containers }
}

/// Reads a Pod or a pod template: the field that has `metadata` and `spec`.
pub(crate) fn read<'a>(
    field: &Field<'a>,
    context: &PodContext<'a>,
    findings: &mut Findings,
) -> Template {
    if !field.location.path.is_root() {
        findings.only(field, &["metadata", "spec"]);
    }
    let pod = parts(field, context);
    let mut template =
        Template { labels: metadata::read(&pod.metadata, findings), ..Template::default() };
    template.options.indexed = Some(context.is_indexed);
    template.set_origin("spec.kubernetes", &pod.spec);
    let grace = pod.spec.get("terminationGracePeriodSeconds");
    template.spec.time.grace =
        Some(format!("{}s", findings.number(&grace).unwrap_or(GRACE_SECONDS)));
    template.set_origin("spec.time.grace", &grace);

    let containers = pod.spec.get("containers");
    if containers.is_empty() {
        findings.error(&containers, "is missing", "a pod needs a container with an `image`");
    }
    if containers.value.is_array() && pod.container.value.is_object() {
        read_container(&pod, &mut template, findings);
    }
    if pod.spec.exists() {
        untranslated::read(&pod, &mut template, findings);
    }
    template
}

fn position_of(name: &str, containers: &[Field<'_>]) -> Option<usize> {
    containers.iter().position(|it| !name.is_empty() && it.get("name").as_str() == name)
}

fn read_container(pod: &Pod<'_>, template: &mut Template, findings: &mut Findings) {
    let container = &pod.container;
    for (job_path, key) in ORIGINS {
        template.set_origin(job_path, &container.get(key));
    }
    template.spec.run.image = findings.required_text(&container.get("image")).map(String::from);
    template.spec.run.workdir =
        findings.text(&container.get("workingDir")).unwrap_or_default().into();
    read_command(container, template, findings);
    resources::read(pod, template, findings);
    objects::read_volumes(pod, template, findings);
    gang::read_host(pod, template, findings);
    variables::read(pod, template, findings);
    if pod.spec.get("containers").items().len() > 1 {
        let reason = "is the job: its output is the job's log, and the other containers are stopped when it ends";
        findings.warn(container, reason, "let it wait for any work that they must finish");
    }
}

fn read_command(container: &Field<'_>, template: &mut Template, findings: &mut Findings) {
    let program = findings.texts(&container.get("command"));
    let arguments = findings.texts(&container.get("args"));
    let keeps_entry_point = program.is_empty() && !arguments.is_empty();
    let words = [program, arguments].concat();
    template.options.keep_entry_point = Some(keeps_entry_point);
    template.spec.run.command = (!words.is_empty()).then_some(OneOrMany::Many(words));
    template.set_origin(
        "spec.run.command",
        &container.get(if keeps_entry_point { "args" } else { "command" }),
    );
}
