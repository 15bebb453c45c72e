//! Adds what the launcher needs to the workers' pod.

use serde_json::Value;

use super::{commands, containers, variables};
use crate::field::Field;
use crate::findings::Findings;
use crate::pod;
use crate::template::{PodContext, Template};
use crate::workload::combine::{self, RolePod};
use crate::workload::pods;

/// These fields only choose a machine for the launcher's own pod.
const PLACEMENT_KEYS: [&str; 4] =
    ["affinity", "nodeName", "nodeSelector", "topologySpreadConstraints"];

/// Returns the pod of all nodes, with the launcher's directory and use of the entry point.
pub(super) fn read(
    field: &Field<'_>,
    context: &PodContext<'_>,
    runs_ranks: bool,
    workers: Option<RolePod<'_>>,
    findings: &mut Findings,
) -> Template {
    let value = if runs_ranks { field.value.clone() } else { without_placement(field, findings) };
    let field = Field { value: &value, location: field.location.clone() };
    let pod = pod::parts(&field, context);
    containers::ignore_sshd_probes(&pod.container, findings);
    containers::review_init_containers(&pod, workers.as_ref().map(|it| &it.pod), findings);
    if !runs_ranks {
        findings.mark_handled(&pod.container.get("resources"));
    }
    let mut launcher = RolePod { template: pods::read(&field, context, findings), pod };
    let Some(mut workers) = workers else { return launcher.template };
    if !runs_ranks {
        adopt_resources(&mut launcher, &workers.template, findings);
        adopt_image(&mut launcher, &workers.template, findings);
        variables::remove_gpu_choice(&mut launcher.template);
    }
    containers::share(&mut launcher.template, &mut workers.template);
    let mut template = combine::unite(&launcher, workers, findings);
    variables::unite(&launcher, &mut template, findings);
    let own = launcher.template;
    template.spec.run.workdir = own.spec.run.workdir;
    template.options.keep_entry_point = own.options.keep_entry_point;
    template.origins.extend(own.origins.into_iter().filter(|(path, _)| {
        ["spec.run.command", "spec.run.workdir", "spec.run.env."]
            .iter()
            .any(|it| path.starts_with(it))
    }));
    template
}

fn without_placement(template: &Field<'_>, findings: &mut Findings) -> Value {
    let mut copy = template.value.clone();
    for key in PLACEMENT_KEYS {
        let Some(Value::Object(spec)) = copy.get_mut("spec") else { break };
        if spec.remove(key).is_some() {
            findings.ignore_as(&format!("Launcher.{key}"));
        }
    }
    copy
}

fn adopt_resources(launcher: &mut RolePod<'_>, workers: &Template, findings: &mut Findings) {
    if !launcher.pod.container.get("resources").is_empty() {
        findings.note("the launcher shares the resources of the first worker");
    }
    launcher.template.spec.resources = workers.spec.resources.clone();
    launcher.template.options.resources.clone_from(&workers.options.resources);
}

/// The workers' image has MPI too. It need not have any other program of the launcher's image.
fn adopt_image(launcher: &mut RolePod<'_>, workers: &Template, findings: &mut Findings) {
    let container = &launcher.pod.container;
    let image = &mut launcher.template.spec.run.image;
    let Some(other) = workers.spec.run.image.as_ref().filter(|it| Some(*it) != image.as_ref())
    else {
        return;
    };
    if container.get("command").is_empty()
        || !commands::calls_launcher(&containers::words(container))
    {
        return;
    }
    let reason = "is not used, because the launcher runs in the workers' image";
    findings.warn(&container.get("image"), reason, "that image must have what its command needs");
    *image = Some(other.clone());
}
