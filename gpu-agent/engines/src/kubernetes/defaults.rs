//! The settings that a pod gets unless its template or its job has others.

use serde_json::{Value, json};
use specs::job::pod::mpi::MPI_FOLDER;

/// The user `nobody`.
pub(super) const NOBODY: u32 = 65_534;
const ISTIO_SIDECAR: &str = "sidecar.istio.io/inject";
/// Autoscalers would evict a training job to pack machines, and NCCL hangs behind a mesh's proxy.
const ANNOTATIONS: [(&str, &str); 3] = [
    ("cluster-autoscaler.kubernetes.io/safe-to-evict", "false"),
    ("karpenter.sh/do-not-disrupt", "true"),
    ("linkerd.io/inject", "disabled"),
];
const SHARED_MEMORY: &str = "/dev/shm";
const SHARED_MEMORY_VOLUME: &str = "spillway-shm";

pub(super) fn set_default(field: &mut Value, value: impl Into<Value>) {
    if field.is_null() {
        *field = value.into();
    }
}

pub(super) fn annotate(metadata: &mut Value) {
    for (name, value) in ANNOTATIONS {
        set_default(&mut metadata["annotations"][name], value);
    }
    set_default(&mut metadata["labels"]["istio.io/dataplane-mode"], "none");
    if metadata["labels"][ISTIO_SIDECAR].is_null()
        && metadata["annotations"][ISTIO_SIDECAR].is_null()
    {
        metadata["labels"][ISTIO_SIDECAR] = json!("false");
        metadata["annotations"][ISTIO_SIDECAR] = json!("false");
    }
}

/// The runtime's `/dev/shm` has 64 MiB. This one is bounded by the pod's memory.
pub(super) fn add_shared_memory(pod: &mut Value) {
    let mounts = pod["containers"][0]["volumeMounts"].as_array().into_iter().flatten();
    let mut paths = mounts.filter_map(|mount| mount["mountPath"].as_str());
    if paths.any(|path| path.trim_end_matches('/') == SHARED_MEMORY) || pod["hostIPC"] == true {
        return;
    }
    let mount = json!({ "name": SHARED_MEMORY_VOLUME, "mountPath": SHARED_MEMORY });
    push(&mut pod["containers"][0]["volumeMounts"], mount);
    let volume = json!({ "name": SHARED_MEMORY_VOLUME, "emptyDir": { "medium": "Memory" } });
    push(&mut pod["volumes"], volume);
}

/// The agent writes the host file of an MPIJob, also without root or with a read-only root.
pub(super) fn add_mpi_folder(pod: &mut Value) {
    let name = "spillway-mpi";
    push(
        &mut pod["containers"][0]["volumeMounts"],
        json!({ "name": name, "mountPath": MPI_FOLDER }),
    );
    push(&mut pod["volumes"], json!({ "name": name, "emptyDir": {} }));
}

/// Lets the pods of a gang resolve each other's host names below `domain`, which is that of
/// `service`.
pub(super) fn add_subdomain(pod: &mut Value, service: &str, domain: &str) {
    // The whole name would exceed the kernel's limit for a host name.
    if pod["subdomain"].is_null() && pod["setHostnameAsFQDN"] != true {
        pod["subdomain"] = json!(service);
        push(&mut pod["dnsConfig"]["searches"], json!(domain));
    }
}

pub(super) fn add_variable(container: &mut Value, variable: Value) {
    if !container["env"].as_array().into_iter().flatten().any(|it| it["name"] == variable["name"]) {
        push(&mut container["env"], variable);
    }
}

/// Adds what the Pod Security Standard `restricted` demands.
pub(super) fn restrict(pod: &mut Value) {
    let contexts = [&pod["securityContext"], &pod["containers"][0]["securityContext"]];
    // Most images run as root. A template with `runAsNonRoot` relies on the image's user.
    if contexts.iter().all(|it| it["runAsUser"].is_null() && it["runAsNonRoot"].is_null()) {
        pod["securityContext"]["runAsUser"] = json!(NOBODY);
        add_variable(&mut pod["containers"][0], json!({ "name": "HOME", "value": "/tmp" }));
    }
    set_default(&mut pod["securityContext"]["runAsNonRoot"], true);
    set_default(&mut pod["securityContext"]["seccompProfile"]["type"], "RuntimeDefault");
    for list in ["initContainers", "containers"] {
        for container in pod[list].as_array_mut().into_iter().flatten() {
            let context = &mut container["securityContext"];
            set_default(&mut context["allowPrivilegeEscalation"], false);
            set_default(&mut context["capabilities"]["drop"], json!(["ALL"]));
        }
    }
}

pub(super) fn push(list: &mut Value, item: Value) {
    match list.as_array_mut() {
        Some(items) => items.push(item),
        None => *list = json!([item]),
    }
}
