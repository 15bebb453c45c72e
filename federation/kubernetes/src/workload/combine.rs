//! Combines the pods of two roles, because all nodes of a gang have the same image, resources and
//! volumes.

mod amounts;
mod difference;
mod passed;
mod placement;

use specs::jobfile::{RawPodVolume, parse_mib, parse_span};

use crate::field::Field;
use crate::findings::Findings;
use crate::template::{Pod, Template};
use difference::FieldPair;

/// The reason of the errors that `--image` resolves.
pub(super) const IMAGES_DIFFER: &str = "differs between the roles, and a gang has one image";
/// The default of Kubernetes for the files of a Secret or a ConfigMap.
const MODE_DEFAULT: u32 = 0o644;

/// The pod template of a role, before and after it is read.
#[derive(Debug)]
pub(super) struct RolePod<'a> {
    pub(super) pod: Pod<'a>,
    pub(super) template: Template,
}

/// Returns a pod that serves both roles. It has the workers' command, variables and directory.
pub(super) fn unite(
    first: &RolePod<'_>,
    workers: RolePod<'_>,
    findings: &mut Findings,
) -> Template {
    let RolePod { pod, mut template } = workers;
    let pods = FieldPair { first: first.pod.spec.clone(), workers: pod.spec };
    let containers = FieldPair { first: first.pod.container.clone(), workers: pod.container };
    let mut first = first.template.clone();
    let images = [&first.spec.run.image, &template.spec.run.image];
    if matches!(images, [Some(one), Some(other)] if one != other) {
        for container in [&containers.first, &containers.workers] {
            findings.error(&container.get("image"), IMAGES_DIFFER, "choose one with `--image`");
        }
    }
    placement::unite(&mut first, &mut template, &pods, findings);
    amounts::unite(&first, &mut template, findings);
    passed::unite(&first, &mut template, &pods, &containers, findings);
    note_own_mounts(&containers.first, &containers.workers, findings);
    note_own_mounts(&containers.workers, &containers.first, findings);
    for volume in first.options.volumes {
        add_volume(volume, &mut template.options.volumes, &containers, findings);
    }
    let options = &mut template.options;
    options.config_maps.extend(first.options.config_maps);
    options.nvidia_runtime = options.nvidia_runtime.max(first.options.nvidia_runtime);
    options.host = options.host.take().or(first.options.host);
    let time = &mut template.spec.time;
    time.grace =
        time.grace.take().into_iter().chain(first.spec.time.grace).max_by_key(|it| parse_span(it));
    time.limit =
        time.limit.take().into_iter().chain(first.spec.time.limit).min_by_key(|it| parse_span(it));
    template.labels.retain(|key, value| first.labels.get(key).is_none_or(|other| other == value));
    template
}

/// In the other role, such a mount hides what the image has at its path.
fn note_own_mounts(container: &Field<'_>, other: &Field<'_>, findings: &mut Findings) {
    for mount in container.get("volumeMounts").items() {
        let path = mount.get("mountPath").as_str();
        if !path.starts_with("/dev/") && !mount_at(other, path).value.is_object() {
            findings.note(format!("both roles get the mount at `{}`", path.escape_debug()));
        }
    }
}

fn add_volume(
    mut volume: RawPodVolume,
    volumes: &mut Vec<RawPodVolume>,
    containers: &FieldPair<'_>,
    findings: &mut Findings,
) {
    let mounts = FieldPair {
        first: mount_at(&containers.first, &volume.path),
        workers: mount_at(&containers.workers, &volume.path),
    };
    let Some(shared) = volumes.iter_mut().find(|it| is_same_path(&it.path, &volume.path)) else {
        if volume.claim.is_some() {
            let hint = "the claim must allow that, as `ReadWriteMany` does";
            findings.warn(&mounts.first, "is mounted in the workers too", hint);
        }
        // The workers may use this name for another volume.
        if volumes.iter().any(|it| it.name == volume.name && !has_same_source(it, &volume)) {
            volume.name = volume.name.map(|name| format!("{name}-first"));
        }
        volumes.push(volume);
        return;
    };
    let has_same_files = shared.sub_path == volume.sub_path && shared.items == volume.items;
    if !has_same_source(shared, &volume) || !has_same_files {
        mounts.refuse(findings);
    }
    if (shared.read_only == Some(true)) != (volume.read_only == Some(true)) {
        findings.note(format!("`{}` is writable in all pods", volume.path));
        shared.read_only = None;
    }
    shared.optional = shared.optional.min(volume.optional);
    shared.memory = shared.memory.max(volume.memory);
    if shared.mode != volume.mode {
        shared.mode =
            Some(shared.mode.unwrap_or(MODE_DEFAULT) | volume.mode.unwrap_or(MODE_DEFAULT));
    }
    shared.item_modes.extend(volume.item_modes);
    let sizes = [shared.size.take(), volume.size].into_iter();
    shared.size =
        sizes.max_by_key(|it| it.as_deref().and_then(parse_mib).unwrap_or(u64::MAX)).flatten();
}

fn has_same_source(one: &RawPodVolume, other: &RawPodVolume) -> bool {
    one.claim == other.claim && one.secret == other.secret && one.config_map == other.config_map
}

fn is_same_path(one: &str, other: &str) -> bool {
    one.trim_end_matches('/') == other.trim_end_matches('/')
}

fn mount_at<'a>(container: &Field<'a>, path: &str) -> Field<'a> {
    let mounts = container.get("volumeMounts");
    let mut items = mounts.items().into_iter();
    items.find(|mount| is_same_path(mount.get("mountPath").as_str(), path)).unwrap_or(mounts)
}
