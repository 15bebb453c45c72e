//! What a pod knows of itself: its host name, and the fields that its variables refer to.

mod identity;
pub(crate) mod ports;
#[cfg(test)]
mod tests;

use specs::job::pod::INDEX_VARIABLE;
use specs::job::pod::gang::{GangKind, POD_ADDRESS, POD_MACHINE, POD_MACHINE_ADDRESS, POD_UID};
use specs::jobfile::{RawPodVariable, kubernetes_quantity};

use crate::field::Field;
use crate::findings::Findings;
use crate::template::{Pod, Template};
use identity::reference;
pub(crate) use identity::{host_stem, namespace};

const INDEX_KEY: &str = "batch.kubernetes.io/job-completion-index";
const RESOURCES: [&str; 6] = [
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.ephemeral-storage",
];

/// Reads `hostname`, `subdomain` and `setHostnameAsFQDN`.
pub(crate) fn read_host(pod: &Pod<'_>, template: &mut Template, findings: &mut Findings) {
    let hostname = pod.spec.get("hostname");
    let subdomain = pod.spec.get("subdomain");
    findings.text(&hostname);
    findings.text(&subdomain);
    if pod.context.gang.is_some() || pod.context.is_indexed {
        findings.ignore(&hostname);
    }
    let is_qualified = findings.boolean(&pod.spec.get("setHostnameAsFQDN")) == Some(true);
    let named = [&hostname, &subdomain].into_iter().find(|field| !field.is_empty());
    template
        .set_origin("spec.kubernetes.host", named.unwrap_or(&pod.context.workload.get("metadata")));
    // Other Jobs keep the names of their nodes, so that earlier releases still run them.
    if is_qualified || named.is_some() || pod.context.workload.kind() == "Pod" {
        template.options.host = Some(identity::host(pod));
    }
    warn_of_lookups(pod, findings);
    warn_of_field_files(pod, findings);
    if pod.context.is_indexed && pod.context.gang.is_none() && template.options.host.is_none() {
        name_element(pod, template, findings);
    }
}

/// An element of an array keeps its node's name, which resolves on agents of all releases. Only a
/// script that takes its index from `HOSTNAME` gets the pod's name there.
fn name_element(pod: &Pod<'_>, template: &mut Template, findings: &mut Findings) {
    let scripts = pod.context.documents.iter().map(|it| it.value["data"].to_string());
    let text: String = scripts.chain([pod.container.value.to_string()]).collect();
    if text.contains("${HOSTNAME#") {
        let name = Some("HOSTNAME".into());
        let value = Some(format!("{}-$({INDEX_VARIABLE})", identity::job_name(pod)));
        template.options.env.insert(0, RawPodVariable { name, value, ..RawPodVariable::default() });
    } else if text.to_ascii_lowercase().contains("hostname") {
        let reason = "uses its host name, which is that of its node and lacks its index";
        let hint = "for the name that Kubernetes gives, add `setHostnameAsFQDN: true` to the pod";
        findings.warn(&pod.container, reason, hint);
    }
}

fn warn_of_field_files(pod: &Pod<'_>, findings: &mut Findings) {
    for volume in pod.spec.get("volumes").items() {
        let has_metadata = volume.value.to_string().contains(r#""fieldPath":"metadata."#);
        if has_metadata && !volume.get("name").as_str().starts_with("kube-api-access-") {
            let reason = "shows the name, labels and annotations of the engine's pod";
            findings.warn(&volume, reason, "a variable with a `fieldRef` has the file's values");
        }
    }
}

/// A loop that waits for a name in DNS would never end. The reader of an MPIJob removes such loops.
fn warn_of_lookups(pod: &Pod<'_>, findings: &mut Findings) {
    if pod.context.gang.is_none_or(|kind| kind == GangKind::Mpi) {
        return;
    }
    if mentions(&pod.container, &["nslookup ", "dig +"]) {
        let reason = "queries DNS, but the pods' names are only in `/etc/hosts`";
        findings.warn(&pod.container, reason, "use `getent hosts`");
    }
    let lookups = ["nslookup ", "dig +", "getent ", "ping -"];
    for container in pod.other_containers.iter().filter(|it| mentions(it, &lookups)) {
        if findings.handled.contains(&container.location) {
            continue;
        }
        let reason = "cannot resolve the names of the gang's pods";
        findings.warn(container, reason, "if it waits for one, remove it: all pods start together");
    }
}

fn mentions(container: &Field<'_>, words: &[&str]) -> bool {
    let command = format!("{} {}", container.value["command"], container.value["args"]);
    words.iter().any(|word| command.contains(word))
}

/// The value of a `fieldRef` or a `resourceFieldRef`, as a text with references.
pub(crate) fn field_reference(
    value_from: &Field<'_>,
    pod: &Pod<'_>,
    template: &mut Template,
    findings: &mut Findings,
) -> Option<String> {
    let selector = value_from.get("fieldRef");
    if !selector.exists() {
        return resource_value(&value_from.get("resourceFieldRef"), pod, findings);
    }
    findings.only(&selector, &["apiVersion", "fieldPath"]);
    let path = selector.get("fieldPath");
    let Some(value) = field_value(findings.required_text(&path)?, pod) else {
        let hint = "use one such as `metadata.name`, `metadata.labels['KEY']` or `status.podIP`";
        findings.error(&path, "is not a field that a variable can refer to", hint);
        return None;
    };
    if value.contains("$(SPILLWAY_") {
        template.options.host = Some(identity::host(pod));
    }
    Some(value)
}

fn field_value(path: &str, pod: &Pod<'_>) -> Option<String> {
    match path {
        "metadata.name" => Some(identity::pod_name(pod)),
        "metadata.namespace" => Some(namespace(&pod.context.workload, pod.context.documents)),
        "metadata.uid" => Some(reference(POD_UID)),
        "spec.nodeName" => Some(reference(POD_MACHINE)),
        "spec.serviceAccountName" => {
            Some(pod.spec.value["serviceAccountName"].as_str().unwrap_or("default").into())
        }
        "status.podIP" | "status.podIPs" => Some(reference(POD_ADDRESS)),
        "status.hostIP" | "status.hostIPs" => Some(reference(POD_MACHINE_ADDRESS)),
        _ => metadata_value(path, pod),
    }
}

/// A label or an annotation that the pod lacks is empty.
fn metadata_value(path: &str, pod: &Pod<'_>) -> Option<String> {
    let (group, key) = path.strip_prefix("metadata.")?.strip_suffix("']")?.split_once("['")?;
    if !["labels", "annotations"].contains(&group) {
        return None;
    }
    if key == INDEX_KEY && pod.context.is_indexed {
        return Some(reference(INDEX_VARIABLE));
    }
    let own = pod.metadata.get(group).get(key).as_str().replace('$', "$$");
    Some(identity::added_label(key, pod).unwrap_or(own))
}

/// Kubernetes reports the machine's capacity for a missing limit. Here the request stands in.
fn resource_value(selector: &Field<'_>, pod: &Pod<'_>, findings: &mut Findings) -> Option<String> {
    findings.only(selector, &["containerName", "divisor", "resource"]);
    let resource = selector.get("resource");
    findings.required_text(&resource)?;
    let (group, name) = findings.one_of(&resource, &RESOURCES)?.split_once('.')?;
    let named = selector.get("containerName");
    let mut containers = [&pod.container].into_iter().chain(&pod.other_containers);
    let Some(container) =
        containers.find(|it| named.is_empty() || it.value["name"] == *named.value)
    else {
        findings.error(&named, "names none of the pod's containers", "");
        return None;
    };
    let amounts =
        [group, "limits", "requests"].map(|it| container.get("resources").get(it).get(name));
    let amount = amounts.iter().find_map(thousandths);
    if amount.is_none() && group == "limits" {
        let hint = format!("add `resources.limits.{name}`");
        findings.error(&resource, "refers to a limit that the container lacks", hint);
        return None;
    }
    let divisor = selector.get("divisor");
    findings.quantity(&divisor, 1);
    let divisor = thousandths(&divisor).filter(|it| *it > 0).unwrap_or(1_000);
    Some(amount.unwrap_or(0).div_ceil(divisor).to_string())
}

fn thousandths(quantity: &Field<'_>) -> Option<u64> {
    let text = quantity.value.as_str().map_or_else(|| quantity.value.to_string(), String::from);
    if let Some(milli) = text.strip_suffix('m') {
        return kubernetes_quantity(milli, 1);
    }
    kubernetes_quantity(&format!("{text}k"), 1)
        .or_else(|| kubernetes_quantity(&text, 1)?.checked_mul(1_000))
}
