//! Lookups in the JSON of a pod's `spec`, or of its passed fields.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde_json::Value;

use super::{PodOptions, PodSource};

/// The keys of a pod's lists of containers.
pub const CONTAINER_LISTS: [&str; 2] = ["initContainers", "containers"];
/// The name of GPUs among the resources of a passed container.
pub const GPU_RESOURCE: &str = "nvidia.com/gpu";

/// The name of a claim, a Secret or a ConfigMap in a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectReference {
    pub source: PodSource,
    pub name: String,
    /// The JSON pointer to the name.
    pub pointer: String,
}

impl PodOptions {
    /// The passed fields, unchecked; null if there are none.
    #[must_use]
    pub fn passed_value(&self) -> Value {
        serde_json::from_str(&self.passed).unwrap_or_default()
    }
}

/// The items of a list; none for any other value.
#[must_use]
pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// The containers of a fragment besides that of the job.
pub fn added_containers(fragment: &Value) -> impl Iterator<Item = &Value> {
    items(&fragment["initContainers"]).iter().chain(items(&fragment["containers"]).iter().skip(1))
}

/// All references of a pod to the objects of its namespace.
#[must_use]
pub fn references(pod: &Value) -> Vec<ObjectReference> {
    let mut found = Vec::new();
    add_references(pod, "", &mut found);
    found
}

fn add_references(value: &Value, pointer: &str, found: &mut Vec<ObjectReference>) {
    for (nth, item) in items(value).iter().enumerate() {
        add_references(item, &format!("{pointer}/{nth}"), found);
    }
    for (key, field) in value.as_object().into_iter().flatten() {
        let pointer = format!("{pointer}/{key}");
        let source = match key.as_str() {
            "persistentVolumeClaim" => PodSource::Claim,
            "configMap" | "configMapRef" | "configMapKeyRef" => PodSource::ConfigMap,
            "secret" | "secretRef" | "secretKeyRef" | "nodePublishSecretRef" => PodSource::Secret,
            // Some CSI drivers read a Secret that an attribute names.
            "volumeAttributes" if field["secretName"].is_string() => PodSource::Secret,
            _ => {
                add_references(field, &pointer, found);
                continue;
            }
        };
        for key in ["name", "secretName", "claimName"] {
            let Some(name) = field[key].as_str() else { continue };
            let pointer = format!("{pointer}/{key}");
            found.push(ObjectReference { source, name: name.into(), pointer });
        }
    }
}
