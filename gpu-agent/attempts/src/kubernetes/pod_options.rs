//! Prepares the launch of a Kubernetes Job, and any launch in a pod.

use std::path::Path;
use std::sync::Arc;
use std::{env, fs};

use specs::job::container::ARRAY_INDEX_VARIABLE;
use specs::job::pod::INDEX_VARIABLE;
use specs::job::{JobFeature, JobSpec};
use specs::wire::agent::Launch;

/// A pod has the variables of `envFrom` with this prefix, which its agent removes for the tasks. A
/// key such as `NVIDIA_VISIBLE_DEVICES` would otherwise give the pod the GPUs of other jobs.
pub const KEY_PREFIX: &str = "SPILLWAY_KEY_";

/// Gives the first node of a gang its own command and directory.
pub fn apply_role(launch: &mut Launch) {
    if launch.spec.pod.is_none() {
        return;
    }
    let spec = Arc::make_mut(&mut launch.spec);
    let Some(pod) = &mut spec.pod else { return };
    let first = pod.gang.as_ref().and_then(|gang| gang.first.as_ref());
    let Some(first) = first.filter(|_| launch.node_rank == 0) else { return };
    spec.command.clone_from(&first.command);
    spec.workdir.clone_from(&first.workdir);
    pod.keeps_entry_point = first.keeps_entry_point;
}

/// False for the variables of a pod that are meant for its agent.
pub(crate) fn is_for_tasks(name: &str) -> bool {
    !name.starts_with("SPILLWAY_") && name != INDEX_VARIABLE
}

/// The pod is the job's container, so the job runs as one without an image.
pub fn remove_container(launch: &mut Launch) {
    let repeated = launch.spec.repeated_element();
    launch.array_index = repeated.unwrap_or(launch.array_index);
    let spec = Arc::make_mut(&mut launch.spec);
    spec.workdir = workdir(spec);
    if !spec.workdir.is_empty() {
        // The supervisor reports a directory that is missing.
        let _ = fs::create_dir_all(&spec.workdir);
    }
    spec.env.remove(ARRAY_INDEX_VARIABLE);
    spec.container = None;
    spec.set_account_secrets(Vec::new());
    spec.config_maps.clear();
    spec.pod = None;
    spec.needs.0.attributes.retain(|name, _| JobFeature::of_attribute(name).is_none());
    spec.require_features();
}

/// The agent has started in the image's directory. Empty for the work folder.
fn workdir(spec: &JobSpec) -> String {
    if !spec.workdir.is_empty() || spec.files.is_some() {
        return spec.workdir.clone();
    }
    let own = env::current_dir().ok().filter(|path| spec.pod.is_some() || path != Path::new("/"));
    own.unwrap_or_default().to_string_lossy().into_owned()
}
