//! Brings a document into the form that the other steps expect.

use serde_json::Value;

use crate::findings::Findings;

/// The boolean fields of workloads and pods. Anywhere else, `yes` and `no` stay texts.
const BOOLEAN_FIELDS: &str = "allowPrivilegeEscalation automountServiceAccountToken \
    enableDNSHostnames enableServiceLinks hostIPC hostNetwork hostPID hostUsers manualSelector \
    optional privileged publishNotReadyAddresses readOnly readOnlyRootFilesystem runAsNonRoot \
    runLauncherAsWorker setHostnameAsFQDN shareProcessNamespace standalone stdin stdinOnce suspend tty";
/// The mappings whose keys are chosen by the user.
const FREE_MAPPINGS: [&str; 6] =
    ["annotations", "labels", "matchLabels", "nodeSelector", "selector", "volumeAttributes"];
/// The fields of a Pod that are set after its creation, and that concern only that run.
const LATER_FIELDS: [&str; 2] = ["nodeName", "ephemeralContainers"];

pub(super) fn document(document: &mut Value, findings: &mut Findings) {
    let is_exported =
        document["metadata"]["uid"].is_string() || document["status"]["phase"].is_string();
    let is_exported_pod = is_exported && document["kind"] == "Pod";
    let Some(spec) = document.get_mut("spec") else { return };
    read_booleans(spec);
    let Some(fields) = spec.as_object_mut().filter(|_| is_exported_pod) else { return };
    for key in LATER_FIELDS {
        if fields.remove(key).is_some() {
            findings.ignore_as(key);
        }
    }
}

/// Converts the booleans of YAML 1.1, which `kubectl` reads.
fn read_booleans(value: &mut Value) {
    value.as_array_mut().into_iter().flatten().for_each(read_booleans);
    for (key, value) in value.as_object_mut().into_iter().flatten() {
        if BOOLEAN_FIELDS.split(' ').any(|field| field == key) {
            match value.as_str().unwrap_or_default().to_ascii_lowercase().as_str() {
                "y" | "yes" | "on" => *value = true.into(),
                "n" | "no" | "off" => *value = false.into(),
                _ => {}
            }
        } else if !FREE_MAPPINGS.contains(&key.as_str()) {
            read_booleans(value);
        }
    }
}
