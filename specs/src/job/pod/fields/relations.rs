//! The rules that relate the passed fields of a pod to each other.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::ToString;

use serde_json::Value;

use super::walk::TableWalk;
use crate::job::pod::AGENT_FOLDER;
use crate::job::pod::passed::{CONTAINER_LISTS, GPU_RESOURCE, items};
use crate::jobfile::{Path, kubernetes_quantity};

/// The engine's own volumes and containers have names with this prefix.
const RESERVED_PREFIX: &str = "spillway-";

pub(super) fn check(pod: &Value, main: usize, walk: &mut TableWalk) {
    let mut volumes = BTreeSet::new();
    for (nth, volume) in present(&pod["volumes"]) {
        check_name(volume, &Path::of("volumes").index(nth), &mut volumes, walk);
    }
    let mut names = BTreeSet::new();
    for list in CONTAINER_LISTS {
        for (nth, container) in present(&pod[list]) {
            let path = Path::of(list).index(nth);
            check_mounts(container, &path, &volumes, walk);
            let is_init = list == "initContainers";
            if is_init || nth != main {
                check_name(container, &path, &mut names, walk);
                check_added(container, &path, is_init, walk);
            }
        }
    }
}

/// The larger of a container's request and limit, in multiples of `unit`.
#[must_use]
pub fn amount_of(container: &Value, resource: &str, unit: u64) -> u64 {
    let amounts = ["limits", "requests"].into_iter().filter_map(|group| {
        let amount = &container["resources"][group][resource];
        let text = amount.as_str().map_or_else(|| amount.to_string(), Into::into);
        kubernetes_quantity(&text, unit)
    });
    amounts.max().unwrap_or_default()
}

fn present(list: &Value) -> impl Iterator<Item = (usize, &Value)> {
    items(list).iter().enumerate().filter(|(_, item)| item.is_object())
}

fn check_name<'a>(
    item: &'a Value,
    path: &Path,
    used: &mut BTreeSet<&'a str>,
    walk: &mut TableWalk,
) {
    let name = item["name"].as_str().unwrap_or_default();
    if name.is_empty() {
        walk.refuse(path, "needs a `name`");
    } else if !used.insert(name) {
        walk.refuse(&path.clone().key("name"), "is used twice");
    } else if name.starts_with(RESERVED_PREFIX) {
        walk.refuse(&path.clone().key("name"), format!("must not begin with `{RESERVED_PREFIX}`"));
    }
}

fn check_mounts(container: &Value, path: &Path, volumes: &BTreeSet<&str>, walk: &mut TableWalk) {
    for (list, target) in [("volumeMounts", "mountPath"), ("volumeDevices", "devicePath")] {
        for (nth, mount) in present(&container[list]) {
            let path = path.clone().key(list).index(nth);
            if !mount["name"].as_str().is_some_and(|name| volumes.contains(name)) {
                walk.refuse(&path.clone().key("name"), "names none of the pod's `volumes`");
            }
            if !mount[target].as_str().is_some_and(is_free_path) {
                walk.refuse(&path.key(target), "is not a path at which a volume can be mounted");
            }
        }
    }
}

fn is_free_path(path: &str) -> bool {
    let first = path.split('/').find(|step| !["", "."].contains(step));
    first.is_some_and(|first| !first.starts_with(AGENT_FOLDER.trim_start_matches('/')))
        && !path.split('/').any(|step| step == "..")
}

fn check_added(container: &Value, path: &Path, is_init: bool, walk: &mut TableWalk) {
    if container["image"].as_str().is_none_or(str::is_empty) {
        walk.refuse(path, "needs an `image`");
    }
    if amount_of(container, GPU_RESOURCE, 1) == 0 {
        return;
    }
    if !is_init || container["restartPolicy"] == "Always" {
        let reason = "requests GPUs, which only the job's container and init containers can use";
        walk.refuse(&path.clone().key("resources"), reason);
    } else if !items(&container["envFrom"]).is_empty() {
        let reason = "could select other GPUs than the job's: name each variable in `env`";
        walk.refuse(&path.clone().key("envFrom"), reason);
    }
}
