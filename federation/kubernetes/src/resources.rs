//! Reads what a pod needs of its node: amounts, GPUs, labels and neighbours.
//!
//! Each part marks the fields that it translates or ignores. The table decides about the rest.

mod amounts;
mod gpu_models;
mod gpus;
mod instance_types;
mod neighbours;
mod node_labels;
mod node_selection;
mod resource_names;

use specs::jobfile::OneOrMany;

use crate::field::Field;
use crate::findings::Findings;
use crate::template::{Pod, Template};

pub(crate) fn read(pod: &Pod<'_>, template: &mut Template, findings: &mut Findings) {
    let resources = pod.container.get("resources");
    findings.only(&resources, &["limits", "requests", "claims"]);
    template.set_origin("spec.resources", &resources);
    template.set_origin("spec.kubernetes.resources", &resources);
    template.set_origin("spec.resources.gpus.model", &pod.spec.get("nodeSelector"));
    amounts::read(pod, template, findings);
    neighbours::read(pod, findings);

    let mut gpus = gpus::read(&resources, findings);
    node_selection::read(&pod.spec, &mut gpus.models, findings);
    template.spec.resources.gpus.count = Some(gpus.count);
    if gpus.count > 0 {
        template.spec.resources.gpus.model = gpus.models.names(findings).map(OneOrMany::Many);
    }
}

pub(crate) fn has_gpus(container: &Field<'_>) -> bool {
    gpus::read(&container.get("resources"), &mut Findings::default()).count > 0
}

#[cfg(test)]
mod tests;
