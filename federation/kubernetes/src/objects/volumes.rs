//! Translates the mounts of the job's container. The table of pod fields handles other volumes.

use specs::job::pod::PodSource;
use specs::job::pod::fields::is_translated_volume;
use specs::job::pod::objects::{MODE_DEFAULT, is_inner_path, is_key};
use specs::job::pod::passed::references;
use specs::jobfile::{RawConfigMap, RawPodVolume};

use super::documents;
use crate::field::Field;
use crate::findings::Findings;
use crate::template::{Pod, Template};

const MEBIBYTE: u64 = 1 << 20;
const MODE_MAX: u32 = 0o777;
const SOURCES: [&str; 4] = ["persistentVolumeClaim", "secret", "configMap", "emptyDir"];
const MOUNT_FIELDS: [&str; 7] = [
    "name",
    "mountPath",
    "subPath",
    "subPathExpr",
    "readOnly",
    "mountPropagation",
    "recursiveReadOnly",
];

/// Adds the mounts, and the ConfigMaps of the file that volumes or passed containers use.
pub(crate) fn read_volumes(pod: &Pod<'_>, template: &mut Template, findings: &mut Findings) {
    documents::note_uncreated(pod, findings);
    let mounts = findings.list(&pod.container.get("volumeMounts"));
    let mut names = Vec::new();
    for volume in pod.spec.get("volumes").items() {
        let name = volume.get("name").as_str();
        let is_plain = lacks_huge_pages(&volume, pod);
        if is_plain {
            findings.mark_handled(&volume);
            findings.ignore(&volume.at("emptyDir.medium"));
        }
        let is_translated = is_plain || is_translated_volume(volume.value);
        if is_translated && names.contains(&name) {
            findings.error(&volume.get("name"), "is used twice", "");
            continue;
        }
        names.push(name);
        let own: Vec<&Field<'_>> =
            mounts.iter().filter(|it| it.get("name").as_str() == name).collect();
        let mut others = pod.other_containers.iter().flat_map(|it| it.get("volumeMounts").items());
        if !own.is_empty() || others.any(|mount| mount.get("name").as_str() == name) {
            carry_all(&volume, pod, template, findings);
        }
        if is_translated && !own.is_empty() {
            add_mounts(&volume, &own, template, findings);
        }
    }
    for name in mounts.iter().map(|mount| mount.get("name")) {
        if !names.contains(&name.as_str()) {
            findings.error(&name, "names none of the pod's `volumes`", "");
        }
    }
    for container in &pod.other_containers {
        carry_all(container, pod, template, findings);
    }
}

/// True for a volume of huge pages in a pod that requests none.
fn lacks_huge_pages(volume: &Field<'_>, pod: &Pod<'_>) -> bool {
    let limits = pod.container.at("resources.limits").entries();
    volume.at("emptyDir.medium").as_str().starts_with("HugePages")
        && pod.other_containers.is_empty()
        && !limits.iter().any(|limit| limit.key().starts_with("hugepages-"))
}

fn carry_all(field: &Field<'_>, pod: &Pod<'_>, template: &mut Template, findings: &mut Findings) {
    for object in references(field.value).iter().filter(|it| it.source == PodSource::ConfigMap) {
        documents::carry(&object.name, pod, template, findings);
    }
}

fn add_mounts(
    volume: &Field<'_>,
    mounts: &[&Field<'_>],
    template: &mut Template,
    findings: &mut Findings,
) {
    let Some(mut source) = read_source(volume, template, findings) else { return };
    source.name.take_if(|_| mounts.len() == 1);
    for mount in mounts {
        let Some(mounted) = read_mount(mount, &source, findings) else { continue };
        let map = source.config_map.as_ref().and_then(|it| template.options.config_maps.get(it));
        if source.items.is_empty() && source.optional != Some(true) {
            check_key(&mount.get("subPath"), map, findings);
        }
        match mounted.check(&template.options.volumes) {
            Ok(()) => template.options.volumes.push(mounted),
            Err(reason) => findings.error(mount, reason, ""),
        }
    }
}

fn read_mount(
    mount: &Field<'_>,
    source: &RawPodVolume,
    findings: &mut Findings,
) -> Option<RawPodVolume> {
    findings.only(mount, &MOUNT_FIELDS);
    if !mount.get("subPathExpr").is_empty() {
        findings.error(&mount.get("subPathExpr"), "is not supported", "use `subPath`");
    }
    let propagation = mount.get("mountPropagation");
    if findings.one_of(&propagation, &["None", "HostToContainer"]).is_some_and(|it| it != "None") {
        findings.ignore(&propagation);
    }
    findings.one_of(&mount.get("recursiveReadOnly"), &["Disabled", "IfPossible"]);
    let sub_path = sub_path(&mount.get("subPath"), source, findings);
    let read_only = findings.boolean(&mount.get("readOnly")).max(source.read_only);
    let path = findings.required_text(&mount.get("mountPath"))?;
    // The kubelet resolves a relative path against the root.
    let path = if path.starts_with('/') { path.into() } else { format!("/{path}") };
    Some(RawPodVolume { path, sub_path, read_only, ..source.clone() })
}

/// A volume without the settings of a mount. One without a source is an empty directory.
fn read_source(
    volume: &Field<'_>,
    template: &Template,
    findings: &mut Findings,
) -> Option<RawPodVolume> {
    let mut sources = SOURCES.iter().map(|key| volume.get(key)).filter(Field::exists);
    let source = sources.next().unwrap_or_else(|| volume.get("emptyDir"));
    if let Some(second) = sources.find(|other| !other.is_empty()) {
        findings.error(&second, format!("cannot be combined with `{}`", source.key()), "");
    }
    let mut raw = RawPodVolume::default();
    match source.key() {
        "persistentVolumeClaim" => {
            findings.only(&source, &["claimName", "readOnly"]);
            findings.keep_home(&source, None);
            raw.read_only = findings.boolean(&source.get("readOnly"));
            raw.claim = Some(findings.required_text(&source.get("claimName"))?.into());
        }
        "secret" => {
            let name = if source.get("name").exists() { "name" } else { "secretName" };
            findings.keep_home_for_secret(&source);
            raw = read_files(&source, name, None, findings);
            raw.secret = Some(findings.required_text(&source.get(name))?.into());
        }
        "configMap" => {
            let map = template.options.config_maps.get(source.get("name").as_str());
            if map.is_none() {
                findings.keep_home(&source, None);
            }
            raw = read_files(&source, "name", map, findings);
            raw.config_map = Some(findings.required_text(&source.get("name"))?.into());
        }
        _ => {
            findings.only(&source, &["medium", "sizeLimit"]);
            let mib = findings.quantity(&source.get("sizeLimit"), MEBIBYTE);
            raw.size = mib.filter(|mib| *mib > 0).map(|mib| format!("{mib}Mi"));
            raw.memory = Some(findings.text(&source.get("medium")) == Some("Memory"));
            raw.name = Some(volume.get("name").as_str().into());
        }
    }
    Some(raw)
}

/// Reads what Secrets and ConfigMaps have in common. `map` is the ConfigMap, if the file has it.
fn read_files(
    source: &Field<'_>,
    name_key: &str,
    map: Option<&RawConfigMap>,
    findings: &mut Findings,
) -> RawPodVolume {
    findings.only(source, &[name_key, "optional", "defaultMode", "items"]);
    let mut raw = RawPodVolume {
        optional: findings.boolean(&source.get("optional")),
        mode: mode(&source.get("defaultMode"), findings).filter(|mode| *mode != MODE_DEFAULT),
        ..RawPodVolume::default()
    };
    for item in findings.list(&source.get("items")) {
        findings.only(&item, &["key", "path", "mode"]);
        check_key(&item.get("key"), map.filter(|_| raw.optional != Some(true)), findings);
        let key = findings.required_text(&item.get("key"));
        let mode = mode(&item.get("mode"), findings);
        let path = item.get("path");
        let path = findings.required_text(&path).and_then(|_| inner_path(&path, findings));
        let Some((key, path)) = key.zip(path) else { continue };
        raw.item_modes.extend(mode.map(|mode| (path.clone(), mode)));
        raw.items.insert(path, key.into());
    }
    raw
}

fn check_key(field: &Field<'_>, map: Option<&RawConfigMap>, findings: &mut Findings) {
    let key = field.as_str();
    let Some(map) = map.filter(|_| is_key(key)) else { return };
    if !map.data.contains_key(key) && !map.binary_data.contains_key(key) {
        documents::report_missing_key(field, map, findings);
    }
}

fn mode(field: &Field<'_>, findings: &mut Findings) -> Option<u32> {
    let mode = u32::try_from(findings.number(field)?).ok().filter(|mode| *mode <= MODE_MAX);
    if mode.is_none() {
        findings.error(field, "is not a mode from 0 to 0777", "an octal number begins with 0");
    }
    mode
}

/// Any path can name a part of an empty directory, so such a path is kept inside its volume.
fn sub_path(field: &Field<'_>, source: &RawPodVolume, findings: &mut Findings) -> Option<String> {
    let objects = [&source.claim, &source.secret, &source.config_map];
    if is_inner_path(field.as_str()) || objects.iter().any(|object| object.is_some()) {
        return inner_path(field, findings);
    }
    findings.warn(field, "is invalid in Kubernetes", "use a relative path without `..`");
    Some(field.as_str().replace(['/', '.'], "_"))
}

fn inner_path(field: &Field<'_>, findings: &mut Findings) -> Option<String> {
    let path = findings.text(field)?;
    if !is_inner_path(path) {
        findings.error(field, "leads out of its volume", "use a relative path without `..`");
        return None;
    }
    Some(path.into())
}
