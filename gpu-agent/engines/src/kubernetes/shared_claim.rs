//! What `--shared-claim` changes in the Job of a request, and the Job that delivers from the claim.
//!
//! Each request has a folder of the claim. A container with a job's image mounts only that folder,
//! and the input cache of its account.

use std::fs;
use std::path::Path;
use std::time::Duration;

use gpu_agent_attempts::cache::input_cache::options::InputCacheOptions;

use k8s_openapi::api::batch::v1::Job;
use serde_json::{Value, json};
use specs::job::pod::{PodOptions, PodSource};
use specs::unit::GpuCount;
use specs::wire::engine::{AllocationShape, DeliveryOrder, RequestOrder};

use super::defaults::push;
use super::options::KubernetesOptions;
use super::passed;
use crate::delivery::DeliveryOptions;

/// Selects the deliveries of one engine.
pub(super) const DELIVERY_LABEL: &str = "spillway/delivery";
/// Follows the name of the request's Job.
pub(super) const DELIVERY_SUFFIX: &str = "-d";
const VOLUME: &str = "spillway-shared";
const REQUEST_FOLDER: &str = "/.spillway/shared";
const NODE_STEM: &str = "/.spillway/shared/node";
const CACHE_FOLDER: &str = "/.spillway/inputs";
/// Where the container that installs the agent has the whole claim.
const WHOLE_CLAIM: &str = "/.spillway/claim";
/// A younger empty folder may be that of a container that is starting.
const EMPTY_AGE_MIN: Duration = Duration::from_secs(300);
/// After this many failures of a delivery, the engine creates its Job again.
const RESTARTS_MAX: u32 = 6;

/// True if a job asks for the claim, which has the files of all others.
pub(super) fn is_named(claim: &str, order: &RequestOrder) -> bool {
    let mut volumes = order.pod.iter().flat_map(|pod| &pod.options.volumes);
    let mut passed =
        order.pod.iter().flat_map(|pod| passed::object_names(&pod.options, PodSource::Claim));
    passed.any(|name| name == claim)
        || volumes.any(|volume| volume.source == PodSource::Claim && volume.object == claim)
}

/// True if a container of a template mounts the whole claim.
pub(super) fn is_exposed(claim: &str, template: &Job) -> bool {
    let Some(pod) = template.spec.as_ref().and_then(|spec| spec.template.spec.as_ref()) else {
        return false;
    };
    let mounts = pod.containers.iter().flat_map(|it| it.volume_mounts.iter().flatten());
    let whole = mounts.filter(|mount| mount.sub_path.as_deref().is_none_or(str::is_empty));
    let names: Vec<&String> = whole.map(|mount| &mount.name).collect();
    let mounted = pod.volumes.iter().flatten().filter(|volume| names.contains(&&volume.name));
    mounted.filter_map(|it| it.persistent_volume_claim.as_ref()).any(|it| it.claim_name == claim)
}

/// Puts the agent's directory into `folder`. The last init container installs the agent.
pub(super) fn mount(pod: &mut Value, claim: &str, folder: &str) {
    let volume = json!({ "name": VOLUME, "persistentVolumeClaim": { "claimName": claim } });
    push(&mut pod["volumes"], volume);
    let main = &mut pod["containers"][0];
    let own = json!({ "name": VOLUME, "mountPath": REQUEST_FOLDER, "subPath": folder });
    push(&mut main["volumeMounts"], own);
    push(&mut main["command"], json!(format!("--shared-stem={NODE_STEM}")));
    if let Some(installer) = pod["initContainers"].as_array_mut().and_then(|all| all.last_mut()) {
        push(&mut installer["volumeMounts"], json!({ "name": VOLUME, "mountPath": WHOLE_CLAIM }));
    }
}

/// Gives the pod the input cache of its account. A pod whose account is unknown gets none.
pub(super) fn mount_input_cache(pod: &mut Value, bytes_max: Option<u64>, order: &RequestOrder) {
    let Some(bytes_max) = bytes_max else { return };
    let Some(owner) = order.owner.as_ref().filter(|it| !it.account.is_empty()) else { return };
    // The name of an account has slashes, and can be longer than that of a folder.
    let folder = format!("inputs.{}.{}", owner.home, blake3::hash(owner.account.as_bytes()));
    let main = &mut pod["containers"][0];
    let own = json!({ "name": VOLUME, "mountPath": CACHE_FOLDER, "subPath": folder });
    push(&mut main["volumeMounts"], own);
    for argument in InputCacheOptions::arguments(Path::new(CACHE_FOLDER), bytes_max) {
        push(&mut main["command"], json!(argument));
    }
}

/// Removes the folders of earlier requests. A pod cannot remove its own, which is a mount point.
pub(super) fn remove_empty_folders() {
    for entry in fs::read_dir(WHOLE_CLAIM).into_iter().flatten().flatten() {
        let modified = entry.metadata().and_then(|metadata| metadata.modified());
        let is_old = modified.is_ok_and(|at| at.elapsed().is_ok_and(|age| age >= EMPTY_AGE_MIN));
        if is_old && entry.file_name().to_string_lossy().starts_with("spillway-") {
            // This fails for a folder with files.
            let _ = fs::remove_dir(entry.path());
        }
    }
}

/// A delivery has one pod without GPUs, and none of the job's volumes and variables.
pub(super) fn order_of_delivery(order: &RequestOrder) -> RequestOrder {
    let shape = AllocationShape { nodes: 1, gpus_per_node: GpuCount::ZERO, ..order.shape };
    let mut order = RequestOrder { shape, ..order.clone() };
    if let Some(pod) = &mut order.pod {
        let passed = passed::only_user(&pod.options.passed_value());
        pod.options = PodOptions { passed, ..PodOptions::default() };
    }
    order
}

/// Turns the Job of a request into that of its delivery, which has the same user.
pub(super) fn make_delivery(job: &mut Value, options: &KubernetesOptions, order: DeliveryOrder) {
    let name = job["metadata"]["name"].as_str().unwrap_or_default();
    job["metadata"]["name"] = json!(format!("{name}{DELIVERY_SUFFIX}"));
    job["spec"]["backoffLimit"] = json!(RESTARTS_MAX);
    let pod = &mut job["spec"]["template"]["spec"];
    let mut main = pod["containers"][0].take();
    // Otherwise only the job's image knows the user.
    if [&main, &*pod].iter().any(|it| !it["securityContext"]["runAsUser"].is_null()) {
        main["image"] = json!(options.agent_image);
    }
    // A LimitRange may forbid limits above the requests.
    let amounts = json!({ "cpu": "1", "memory": "1Gi" });
    let resources = json!({ "requests": amounts, "limits": amounts });
    let delivery =
        DeliveryOptions { stem: NODE_STEM.into(), order: Some(order), is_child: false, uid: None };
    let mounts = main["volumeMounts"].as_array().into_iter().flatten();
    let own = mounts
        .filter(|it| it["mountPath"].as_str().is_some_and(|path| NODE_STEM.starts_with(path)));
    let mounts: Vec<&Value> = own.collect();
    if let Some(volumes) = pod["volumes"].as_array_mut() {
        volumes.retain(|volume| mounts.iter().any(|mount| mount["name"] == volume["name"]));
    }
    pod["containers"] = json!([{
        "name": "delivery",
        "image": main["image"],
        "imagePullPolicy": main["imagePullPolicy"],
        "command": [main["command"][0]],
        "args": delivery.arguments(),
        "env": [{ "name": "NVIDIA_VISIBLE_DEVICES", "value": "void" }],
        "resources": resources,
        "securityContext": main["securityContext"],
        "volumeMounts": mounts,
    }]);
    let mut installer = pod["initContainers"].as_array_mut().and_then(Vec::pop).unwrap_or_default();
    installer["resources"] = resources;
    pod["initContainers"] = json!([installer]);
    pod["resourceClaims"] = Value::Null;
    pod["restartPolicy"] = json!("OnFailure");
    // The template may select machines whose taint admits only pods with GPUs.
    push(&mut pod["tolerations"], json!({ "key": options.gpu_resource, "operator": "Exists" }));
}
