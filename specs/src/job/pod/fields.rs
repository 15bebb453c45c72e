//! The fate of each field of a pod: translated, passed, ignored or refused.
//!
//! The reader of manifests calls [`split`]. The controller and the engine parse a [`Fragment`].
//! The table may change between releases, so nothing that applies a log entry may use it.

mod relations;
mod row;
mod table;
mod walk;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde_json::{Value, json};

use super::passed::{CONTAINER_LISTS, GPU_RESOURCE, added_containers, items};
use super::{INDEX_VARIABLE, PodOptions};
use crate::jobfile::Path;
use crate::unit::GpuCount;
pub use relations::amount_of;
pub use row::{FieldGroup, FieldRow, FieldShape, RowFate};
pub use table::{JOB_CONTAINER, PERMISSIONS, POD, PREFERRED, REQUIRED};
use walk::TableWalk;
pub use walk::{FieldFate, PodField};

/// Kubernetes adds a volume with this prefix to each pod, for the token of its service account.
const TOKEN_VOLUME_PREFIX: &str = "kube-api-access-";

/// The fields of a pod's `spec` that are not translated.
#[derive(Debug, Clone)]
pub struct SplitPod {
    /// None if no field keeps the job at its home.
    pub passed: Option<Value>,
    pub uses_nvidia_runtime: bool,
    pub fields: Vec<PodField>,
}

/// The passed fields of a job, after a walk through the table.
#[derive(Debug, Clone)]
pub struct Fragment {
    /// It may reach a pod only if [`Self::obstacles`] is empty.
    pub value: Value,
    pub fields: Vec<PodField>,
}

/// Applies the table to a pod's `spec`, in which `main` is the index of the job's container. A
/// null counts as absent, also in a list.
#[must_use]
pub fn split(pod: &Value, main: usize) -> SplitPod {
    let mut pod = pod.clone();
    remove_translated_volumes(&mut pod, main);
    for list in CONTAINER_LISTS {
        items_mut(&mut pod, list).for_each(resolve_ports);
    }
    let mut walk = TableWalk { is_fragment: false, fields: Vec::new() };
    let passed = walk.pod(&pod, main);
    relations::check(&pod, main, &mut walk);
    let mut fates = walk.fields.iter().map(|field| &field.fate);
    let is_needed = fates.any(|it| matches!(it, FieldFate::Passed | FieldFate::NeedsPermission(_)));
    SplitPod {
        passed: is_needed.then_some(passed),
        uses_nvidia_runtime: pod["runtimeClassName"] == "nvidia",
        fields: walk.fields,
    }
}

/// True for a resource of the job's container that is not translated.
#[must_use]
pub fn is_passed_resource(name: &str) -> bool {
    table::JOB_AMOUNTS.rows_of(name).next().is_none_or(|row| row.fate != RowFate::Translated)
}

/// True if the job's own mounts of this volume are translated.
#[must_use]
pub fn is_translated_volume(volume: &Value) -> bool {
    let known = ["name", "emptyDir", "persistentVolumeClaim", "secret", "configMap"];
    let medium = volume["emptyDir"]["medium"].as_str().unwrap_or_default();
    let mut fields = volume.as_object().into_iter().flatten();
    fields.all(|(key, value)| value.is_null() || known.contains(&key.as_str()))
        && !medium.starts_with("HugePages")
}

impl Fragment {
    /// Reads the passed fields of a job that has `gpus` on each node.
    #[must_use]
    pub fn parse(text: &str, gpus: GpuCount) -> Self {
        if text.is_empty() {
            return Self { value: Value::Null, fields: Vec::new() };
        }
        let pod: Value = serde_json::from_str(text).unwrap_or_default();
        let mut walk = TableWalk { is_fragment: true, fields: Vec::new() };
        let value = walk.pod(&pod, 0);
        relations::check(&pod, 0, &mut walk);
        for (nth, container) in items(&pod["initContainers"]).iter().enumerate() {
            if amount_of(container, GPU_RESOURCE, 1) > u64::from(gpus.0) {
                let path = Path::of("initContainers").index(nth).key("resources");
                walk.refuse(&path, "requests more GPUs than the job has on a node");
            }
        }
        Self { value, fields: walk.fields }
    }

    /// One sentence for each field that an engine with these permissions refuses.
    #[must_use]
    pub fn obstacles(&self, allowed: &[String]) -> Vec<String> {
        let sentences = self.fields.iter().filter_map(|PodField { path, fate }| match fate {
            FieldFate::Refused(reason) if path.is_root() => Some(format!("`passed` {reason}")),
            FieldFate::Refused(reason) => Some(format!("`{path}` {reason}")),
            FieldFate::NeedsPermission(name) if !allowed.iter().any(|it| it == name) => {
                Some(format!("`{path}` needs `--allow-pod-fields {name}`"))
            }
            FieldFate::NeedsPermission(_) | FieldFate::Passed | FieldFate::Ignored => None,
        });
        sentences.collect()
    }
}

/// Gives the added containers the index of an array's element. Kubernetes would set it to 0,
/// because each element has a Job of its own.
pub fn set_index(options: &mut PodOptions, index: u32) {
    let mut fragment = options.passed_value();
    if !options.is_indexed || options.gang.is_some() || added_containers(&fragment).count() == 0 {
        return;
    }
    let index = index.to_string();
    for list in CONTAINER_LISTS {
        let added = items_mut(&mut fragment, list).skip(usize::from(list == "containers"));
        for container in added.filter(|container| container.is_object()) {
            let mut variables = items(&container["env"]).to_vec();
            for variable in &mut variables {
                let path = variable["valueFrom"]["fieldRef"]["fieldPath"].as_str();
                if path.is_some_and(|path| path.ends_with("/job-completion-index']")) {
                    *variable = json!({ "name": variable["name"], "value": index });
                }
            }
            if variables.iter().all(|variable| variable["name"] != INDEX_VARIABLE) {
                variables.push(json!({ "name": INDEX_VARIABLE, "value": index }));
            }
            container["env"] = variables.into();
        }
    }
    options.passed = fragment.to_string();
}

/// The items of the list at `key`; none if there is no such list.
pub fn items_mut<'a>(object: &'a mut Value, key: &str) -> core::slice::IterMut<'a, Value> {
    object.get_mut(key).and_then(Value::as_array_mut).map(|it| it.iter_mut()).unwrap_or_default()
}

/// A translated volume stays if another container uses it. The job's mounts of it stay too if it is
/// writable, so that both containers get the same volume.
fn remove_translated_volumes(pod: &mut Value, main: usize) {
    let mut shared = Vec::new();
    for list in CONTAINER_LISTS {
        for (nth, container) in items_mut(pod, list).enumerate() {
            let tokens = items_mut(container, "volumeMounts").filter(|it| is_token_volume(it));
            tokens.for_each(|mount| *mount = Value::Null);
            shared.extend(items(&container["volumeDevices"]).iter().map(|it| it["name"].clone()));
            if list != "containers" || nth != main {
                shared
                    .extend(items(&container["volumeMounts"]).iter().map(|it| it["name"].clone()));
            }
        }
    }
    let mut passed = Vec::new();
    for volume in items_mut(pod, "volumes") {
        let is_needed = !is_translated_volume(volume) || shared.contains(&volume["name"]);
        if !is_needed || is_token_volume(volume) {
            *volume = Value::Null;
        } else if volume["secret"].is_null() && volume["configMap"].is_null() {
            passed.push(volume["name"].clone());
        }
    }
    let Some(container) = items_mut(pod, "containers").nth(main) else { return };
    let translated =
        items_mut(container, "volumeMounts").filter(|it| !passed.contains(&it["name"]));
    translated.for_each(|mount| *mount = Value::Null);
}

fn is_token_volume(volume: &Value) -> bool {
    volume["name"].as_str().is_some_and(|name| name.starts_with(TOKEN_VOLUME_PREFIX))
}

/// A container's `ports` do not reach the pod, so its probes and hooks need their numbers.
fn resolve_ports(container: &mut Value) {
    let ports = items(&container["ports"]).to_vec();
    for action in ["livenessProbe", "startupProbe", "lifecycle/postStart", "lifecycle/preStop"] {
        for kind in ["httpGet", "tcpSocket"] {
            if let Some(port) = container.pointer_mut(&format!("/{action}/{kind}/port"))
                && let Some(named) = ports.iter().find(|named| named["name"] == *port)
            {
                *port = named["containerPort"].clone();
            }
        }
    }
}
