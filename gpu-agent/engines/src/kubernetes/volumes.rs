//! The volumes of a job in its pod.
//!
//! The agent writes the ConfigMaps and Secrets that come with its job into one volume in memory,
//! whose entries are the job's mounts. The installer creates those entries, because the kubelet
//! would make each of them a directory.

use std::path::Path;
use std::{env, io};

use gpu_agent_attempts::kubernetes::pod_objects::{MountPoint, POD_FILES, POD_SECRETS};

use serde_json::{Value, json};
use specs::job::pod::passed::items;
use specs::job::pod::{PodOptions, PodSource, PodVolume};

use super::defaults::push;

const FILES_VOLUME: &str = "spillway-volumes";
/// The installer's variable with a line for each entry. That of a directory ends with a slash.
const ENTRIES_VARIABLE: &str = "SPILLWAY_VOLUME_ENTRIES";

/// The mounts of the job's container.
pub(super) fn mounts(options: &PodOptions) -> Vec<Value> {
    let mut mounts = Vec::new();
    for (nth, volume) in options.volumes.iter().enumerate() {
        let mut mount = json!({
            "name": volume_name(options.first_mount(nth)),
            "mountPath": volume.path,
            "subPath": volume.sub_path,
            "readOnly": volume.is_read_only,
        });
        if volume.is_written {
            mount["name"] = json!(FILES_VOLUME);
            mount["subPath"] = json!(nth.to_string());
        }
        mounts.push(mount);
    }
    for (nth, secret) in options.objects.account_secrets.iter().enumerate() {
        let path = format!("{POD_SECRETS}/{}", secret.name);
        mounts.push(json!({ "name": secret_volume_name(nth), "mountPath": path }));
    }
    mounts
}

pub(super) fn sources(options: &PodOptions) -> Vec<Value> {
    let all = options.volumes.iter().enumerate();
    let distinct = all.filter(|(nth, it)| !it.is_written && options.first_mount(*nth) == *nth);
    let mut volumes: Vec<Value> = distinct.map(|(nth, volume)| source(nth, volume)).collect();
    for (nth, secret) in options.objects.account_secrets.iter().enumerate() {
        let source = json!({ "secretName": secret.name, "optional": true });
        volumes.push(json!({ "name": secret_volume_name(nth), "secret": source }));
    }
    volumes
}

/// Adds the volume that the agent fills to a pod that has all its other mounts.
pub(super) fn add_files(pod: &mut Value, options: &PodOptions, installer_name: &str) {
    let mut targets = Vec::new();
    for mount in items(&pod["containers"][0]["volumeMounts"]) {
        let path = mount["mountPath"].as_str().unwrap_or_default();
        let own = options.volumes.iter().find(|volume| volume.path == path);
        let other = MountPoint { path: path.into(), is_file: false };
        targets.push(own.map_or(other, MountPoint::of_target));
    }
    let written = options.volumes.iter().enumerate().filter(|(_, volume)| volume.is_written);
    let points = written.flat_map(|(nth, volume)| MountPoint::of_volume(nth, volume, &targets));
    let lines: Vec<String> = points
        .map(|it| format!("{}{}", it.path.display(), if it.is_file { "" } else { "/" }))
        .collect();
    if lines.is_empty() {
        return;
    }
    let mount = json!({ "name": FILES_VOLUME, "mountPath": POD_FILES });
    push(&mut pod["volumes"], json!({ "name": FILES_VOLUME, "emptyDir": { "medium": "Memory" } }));
    push(&mut pod["containers"][0]["volumeMounts"], mount.clone());
    let mut containers = pod["initContainers"].as_array_mut().into_iter().flatten();
    let Some(installer) = containers.find(|it| it["name"] == installer_name) else { return };
    let entries = lines.join("\n").replace('$', "$$");
    push(&mut installer["volumeMounts"], mount);
    push(&mut installer["env"], json!({ "name": ENTRIES_VARIABLE, "value": entries }));
}

/// Runs in the installer. The job's container may have another user.
pub(super) fn create_entries() -> io::Result<()> {
    let entries = env::var(ENTRIES_VARIABLE).unwrap_or_default();
    entry_points(&entries).try_for_each(|point| point.create(Path::new(POD_FILES), 0o777))
}

/// A mount's path may have a line break, and the installer may see the files of other jobs.
fn entry_points(entries: &str) -> impl Iterator<Item = MountPoint> {
    let lines = entries.lines().filter(|line| specs::job::pod::objects::is_inner_path(line));
    lines.map(|line| MountPoint { path: line.into(), is_file: !line.ends_with('/') })
}

fn volume_name(nth: usize) -> String {
    format!("spillway-{nth}")
}

fn secret_volume_name(nth: usize) -> String {
    format!("spillway-secret-{nth}")
}

fn source(nth: usize, volume: &PodVolume) -> Value {
    let size = (volume.size_mib > 0).then(|| format!("{}Mi", volume.size_mib));
    let (field, source) = match volume.source {
        PodSource::Inline => ("emptyDir", json!({ "sizeLimit": size })),
        PodSource::Memory => ("emptyDir", json!({ "sizeLimit": size, "medium": "Memory" })),
        PodSource::Claim => ("persistentVolumeClaim", json!({ "claimName": volume.object })),
        PodSource::Secret => ("secret", files(volume, "secretName")),
        PodSource::ConfigMap => ("configMap", files(volume, "name")),
    };
    json!({ "name": volume_name(nth), field: source })
}

fn files(volume: &PodVolume, name_field: &str) -> Value {
    let items =
        volume.items.iter().map(|it| json!({ "key": it.key, "path": it.path, "mode": it.mode }));
    json!({
        name_field: volume.object,
        "optional": volume.is_optional,
        "defaultMode": volume.mode,
        "items": items.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_installer_creates_nothing_outside_of_its_volume() {
        let points: Vec<MountPoint> = entry_points("0/\n/.spillway/claim/a\n../claim/b").collect();
        assert_eq!(points, [MountPoint { path: "0".into(), is_file: false }]);
    }
}
