//! Reads the names, labels and annotations of a workload and of its pod templates.

use std::collections::BTreeMap;

use crate::field::Field;
use crate::findings::Findings;

/// All but the first five are set by Kubernetes, or concern only the life of the object.
const FIELDS: [&str; 15] = [
    "name",
    "generateName",
    "namespace",
    "labels",
    "annotations",
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "finalizers",
    "generation",
    "managedFields",
    "ownerReferences",
    "resourceVersion",
    "selfLink",
    "uid",
];
/// The labels that Kubernetes adds to a Job and its pods, with and without [`BATCH_PREFIX`].
const GENERATED_LABELS: [&str; 3] = ["controller-uid", "job-name", "job-completion-index"];
const BATCH_PREFIX: &str = "batch.kubernetes.io/";
/// The beginnings of annotations for which an add-on changes the pod, and what the pod gets.
const ACTIVE_ANNOTATIONS: [(&str, &str); 8] = [
    ("k8s.v1.cni.cncf.io/networks", "further network interfaces"),
    ("networking.gke.io/interfaces", "further network interfaces"),
    ("devices.gke.io/", "devices"),
    ("gke-gcsfuse/volumes", "the container that mounts buckets"),
    ("vault.hashicorp.com/agent-inject-secret", "files with secrets"),
    ("iam.amazonaws.com/role", "a cloud role"),
    ("gpu-fraction", "a part of a GPU"),
    ("gpu-memory", "a part of a GPU"),
];

/// The job's name; empty if the workload has none.
pub(crate) fn name(workload: &Field<'_>) -> String {
    name_field(workload).as_str().trim_end_matches(['-', '.']).into()
}

pub(crate) fn name_field<'a>(workload: &Field<'a>) -> Field<'a> {
    let name = workload.at("metadata.name");
    let prefix = workload.at("metadata.generateName");
    if name.is_empty() && !prefix.is_empty() { prefix } else { name }
}

/// Checks a `metadata`, and returns the labels that its author has set.
pub(crate) fn read(metadata: &Field<'_>, findings: &mut Findings) -> BTreeMap<String, String> {
    findings.only(metadata, &FIELDS);
    findings.ignore(&metadata.get("namespace"));
    findings.ignore(&metadata.get("annotations"));
    for annotation in metadata.get("annotations").entries() {
        let active = ACTIVE_ANNOTATIONS.iter().find(|(key, _)| annotation.key().starts_with(key));
        if let Some((_, effect)) = active {
            let hint = "the operator of an engine can add it to the engine's template";
            findings.warn(
                &annotation,
                format!("is ignored, so it does not provide {effect}"),
                hint,
            );
        }
    }
    let mut labels = findings.mapping(&metadata.get("labels"));
    if labels.iter().any(|label| label.key().trim_start_matches(BATCH_PREFIX) == "controller-uid") {
        labels.retain(|label| {
            !GENERATED_LABELS.contains(&label.key().trim_start_matches(BATCH_PREFIX))
        });
    }
    labels
        .iter()
        .map(|it| (it.key().into(), findings.text(it).unwrap_or_default().into()))
        .collect()
}
