//! The ConfigMaps, Secrets and claims among the documents of a file.

use specs::job::pod::PodSource;
use specs::job::pod::objects::is_key;
use specs::job::pod::passed::references;
use specs::jobfile::{RawConfigMap, closest};

use crate::field::Field;
use crate::findings::Findings;
use crate::template::{Pod, Template};

/// Returns none if the file has no such ConfigMap.
pub(super) fn config_map(
    name: &str,
    pod: &Pod<'_>,
    findings: &mut Findings,
) -> Option<RawConfigMap> {
    let document = find("ConfigMap", name, pod)?;
    // Only the first use reports the document's problems.
    if findings.used_documents.contains(&document.location.document) {
        return Some(read_config_map(document, &mut Findings::default()));
    }
    findings.use_document(document);
    Some(read_config_map(document, findings))
}

/// Adds a ConfigMap of the file to the job, if there is one of that name.
pub(super) fn carry(name: &str, pod: &Pod<'_>, template: &mut Template, findings: &mut Findings) {
    let Some(document) = find("ConfigMap", name, pod) else { return };
    if !template.options.config_maps.contains_key(name) {
        let map = config_map(name, pod, findings).unwrap_or_default();
        template.options.config_maps.insert(name.into(), map);
        template.set_origin("spec.kubernetes.configMaps", &document.at("metadata.name"));
    }
}

pub(super) fn report_missing_key(key: &Field<'_>, map: &RawConfigMap, findings: &mut Findings) {
    if map.binary_data.contains_key(key.as_str()) {
        findings.error(key, "is in `binaryData`, which variables cannot use", "mount it as a file");
        return;
    }
    let close = closest(key.as_str(), map.data.keys().map(String::as_str));
    let hint = close.map(|close| format!("did you mean `{close}`?"));
    findings.error(key, "is not a key of the ConfigMap in this file", hint.unwrap_or_default());
}

/// Says what to do about the Secrets and claims of the file that the pod names.
pub(super) fn note_uncreated(pod: &Pod<'_>, findings: &mut Findings) {
    for reference in references(pod.spec.value) {
        let kind = match reference.source {
            PodSource::Secret => "Secret",
            PodSource::Claim => "PersistentVolumeClaim",
            PodSource::ConfigMap | PodSource::Inline | PodSource::Memory => continue,
        };
        let Some(document) = find(kind, &reference.name, pod) else { continue };
        findings.use_document(document);
        let name = reference.name.escape_debug();
        findings.note(if reference.source == PodSource::Claim {
            format!("the {kind} {name} is not created: it must exist in the engine's namespace")
        } else {
            format!(
                "the values of the Secret {name} are not sent: store each key with `federation \
                 secret set {name}.KEY`, or create the Secret in the engine's namespace"
            )
        });
    }
}

/// As with `kubectl apply`, the last document counts, and none of another namespace.
fn find<'a>(kind: &str, name: &str, pod: &Pod<'a>) -> Option<&'a Field<'a>> {
    let own = pod.context.workload.at("metadata.namespace").as_str();
    let all = pod.context.documents.iter();
    let mut named = all.filter(|it| it.kind() == kind && it.object_name() == name);
    named.rfind(|it| own.is_empty() || ["", own].contains(&it.at("metadata.namespace").as_str()))
}

fn read_config_map(document: &Field<'_>, findings: &mut Findings) -> RawConfigMap {
    findings.only(document, &["apiVersion", "kind", "metadata", "data", "binaryData", "immutable"]);
    let mut map = RawConfigMap::default();
    for entry in entries(&document.get("data"), findings) {
        map.data.insert(entry.key().into(), findings.text(&entry).unwrap_or_default().into());
    }
    for entry in entries(&document.get("binaryData"), findings) {
        let text = findings.text(&entry).unwrap_or_default();
        if RawConfigMap::decode(text).is_none() {
            findings.error(&entry, "is not base64", "put text under `data`");
        } else if map.data.contains_key(entry.key()) {
            findings.error(&entry, "is also a key of `data`", "");
        } else {
            map.binary_data.insert(entry.key().into(), text.into());
        }
    }
    map
}

/// The entries that have valid keys.
fn entries<'a>(data: &Field<'a>, findings: &mut Findings) -> Vec<Field<'a>> {
    let mut entries = findings.mapping(data);
    for entry in entries.extract_if(.., |entry| !is_key(entry.key())) {
        findings.error(&entry, "is not a valid key", "use letters, digits, `-`, `_` and `.`");
    }
    entries
}
