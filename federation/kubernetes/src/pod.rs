//! Reads one pod template.

use crate::field::Field;
use crate::findings::Findings;
use crate::template::{Pod, PodContext, Template};

/// Finds the parts of a Pod or of a pod template, and chooses the job's container.
pub(crate) fn parts<'a>(template: &Field<'a>, context: &PodContext<'a>) -> Pod<'a> {
    let spec = template.get("spec");
    let containers = spec.get("containers");
    Pod {
        context: context.clone(),
        metadata: template.get("metadata"),
        container: containers.items().into_iter().next().unwrap_or(containers),
        other_containers: spec.get("initContainers").items(),
        spec,
    }
}

/// Reads a Pod or a pod template: the field that has `metadata` and `spec`.
pub(crate) fn read<'a>(
    template: &Field<'a>,
    context: &PodContext<'a>,
    findings: &mut Findings,
) -> Template {
    let pod = parts(template, context);
    let mut template = Template::default();
    template.spec.run.image = findings.required_text(&pod.container.get("image")).map(String::from);
    template
}
