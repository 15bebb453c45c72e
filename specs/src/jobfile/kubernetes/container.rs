//! Converts the container of a Job: its command, resources, variables and volumes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::manifest::{Amounts, Container, Pod, Variable, Variables, Volume, VolumeMount};
use super::{POD, quantity};
use crate::job::pod::{INDEX_VARIABLE, escape_references};
use crate::jobfile::error::{JobFileError, Path};
use crate::jobfile::pod::{RawPod, RawPodVariable, RawPodVolume};
use crate::jobfile::raw::{OneOrMany, RawRun, RawSpec};
use crate::jobfile::value::shown;

const MEBIBYTE: u64 = 1 << 20;
/// The label and the annotation with the index of a pod.
const INDEX_KEY: &str = "['batch.kubernetes.io/job-completion-index']";

pub(super) fn path() -> Path {
    Path::of(POD).key("containers").index(0)
}

pub(super) fn to_spec(pod: &Pod, is_indexed: bool) -> Result<RawSpec, JobFileError> {
    let [container] = pod.containers.as_slice() else {
        let path = Path::of(POD).key("containers");
        return Err(JobFileError::new(path, "must have exactly one container"));
    };
    let program = container.command.clone().unwrap_or_default();
    let words = [program.as_slice(), container.args.as_deref().unwrap_or_default()].concat();
    let mut options = RawPod {
        indexed: Some(is_indexed),
        keep_entry_point: Some(program.is_empty() && !words.is_empty()),
        env: Vec::new(),
        volumes: volumes(pod, container)?,
        ..RawPod::default()
    };
    let run = RawRun {
        image: Some(container.image.clone()),
        command: (!words.is_empty()).then_some(OneOrMany::Many(words)),
        env: variables(container, &mut options.env)?,
        workdir: container.working_dir.clone().unwrap_or_default(),
        ..RawRun::default()
    };
    let has_objects = options.options()?.first_object().is_some();
    let mut spec = RawSpec { run, kubernetes: Some(options), ..RawSpec::default() };
    spec.placement.spill = has_objects.then_some(false);
    let resources = &mut spec.resources;
    resources.gpus.count = Some(amount(container, "nvidia.com/gpu", |it| &it.gpu, 1)?.unwrap_or(0));
    resources.cpus = amount(container, "cpu", |it| &it.cpu, 1)?;
    resources.memory = amount(container, "memory", |it| &it.memory, MEBIBYTE)?.map(mebibytes);
    Ok(spec)
}

fn mebibytes(mib: u64) -> String {
    format!("{mib}Mi")
}

/// The limit, or else the request. Zero counts as absent.
fn amount(
    container: &Container,
    name: &str,
    field: fn(&Amounts) -> &Option<String>,
    unit: u64,
) -> Result<Option<u64>, JobFileError> {
    let resources = &container.resources;
    for (group, amounts) in [("limits", &resources.limits), ("requests", &resources.requests)] {
        let Some(text) = field(amounts) else { continue };
        let units = units(text, unit, path().key("resources").key(group).key(name))?;
        return Ok(Some(units).filter(|units| *units > 0));
    }
    Ok(None)
}

fn units(text: &str, unit: u64, path: Path) -> Result<u64, JobFileError> {
    quantity::in_units(text, unit).ok_or_else(|| {
        JobFileError::new(path, format!("`{}` is not a quantity", shown(text)))
            .with_hint("write it as `2`, `500m` or `16Gi`")
    })
}

/// Returns the variables whose values are known now, and adds the others to `on_node`.
fn variables(
    container: &Container,
    on_node: &mut Vec<RawPodVariable>,
) -> Result<BTreeMap<String, String>, JobFileError> {
    on_node.extend(container.env_from.iter().flatten().map(all_keys));
    let all = container.env.as_deref().unwrap_or_default();
    let mut known = BTreeMap::new();
    // Kubernetes leaves a reference to a later variable as it is.
    let mut later: BTreeSet<&str> = all.iter().map(|it| it.name.as_str()).collect();
    later.insert(INDEX_VARIABLE);
    for (nth, variable) in all.iter().enumerate() {
        let name = &variable.name;
        let text = variable.value.as_deref().unwrap_or_default();
        let is_plain = !text.contains("$(") && !text.contains("$$");
        let converted = match referenced(variable, path().key("env").index(nth))? {
            None if is_plain => None,
            None => Some(with_value(name, escape_references(text, |it| later.contains(it)))),
            referenced => referenced,
        };
        later.remove(name.as_str());
        let Some(converted) = converted else {
            known.insert(name.clone(), text.into());
            continue;
        };
        // It may refer to its own earlier value, as in `$(PATH):/opt/bin`.
        on_node.extend(known.remove(name).map(|earlier| with_value(name, earlier)));
        on_node.push(converted);
    }
    Ok(known)
}

fn with_value(name: &str, value: String) -> RawPodVariable {
    RawPodVariable { name: Some(name.into()), value: Some(value), ..RawPodVariable::default() }
}

fn all_keys(from: &Variables) -> RawPodVariable {
    let object = from.secret_ref.as_ref().or(from.config_map_ref.as_ref());
    RawPodVariable {
        name: from.prefix.clone(),
        secret: from.secret_ref.as_ref().map(|it| it.name.clone()),
        config_map: from.config_map_ref.as_ref().map(|it| it.name.clone()),
        optional: object.and_then(|it| it.optional),
        ..RawPodVariable::default()
    }
}

/// None for a variable without `valueFrom`.
fn referenced(variable: &Variable, path: Path) -> Result<Option<RawPodVariable>, JobFileError> {
    let from = &variable.value_from;
    if let Some(field) = &from.field_ref {
        if !field.field_path.ends_with(INDEX_KEY) {
            let path = path.key("valueFrom").key("fieldRef");
            return Err(JobFileError::new(path, "is supported only for the completion index")
                .with_hint(
                    "use `SPILLWAY_JOB_ID`, `SPILLWAY_NODE` or `MASTER_ADDR` in the command",
                ));
        }
        return Ok(Some(with_value(&variable.name, format!("$({INDEX_VARIABLE})"))));
    }
    let object = from.secret_key_ref.as_ref().or(from.config_map_key_ref.as_ref());
    Ok(object.map(|object| RawPodVariable {
        name: Some(variable.name.clone()),
        value: None,
        secret: from.secret_key_ref.as_ref().map(|it| it.name.clone()),
        config_map: from.config_map_key_ref.as_ref().map(|it| it.name.clone()),
        key: Some(object.key.clone()),
        optional: object.optional,
    }))
}

fn volumes(pod: &Pod, container: &Container) -> Result<Vec<RawPodVolume>, JobFileError> {
    let declared = pod.volumes.as_deref().unwrap_or_default();
    let mut empty_dirs = BTreeSet::new();
    let mut volumes = Vec::new();
    for (nth, mount) in container.volume_mounts.iter().flatten().enumerate() {
        let path = path().key("volumeMounts").index(nth).key("name");
        let Some(position) = declared.iter().position(|volume| volume.name == mount.name) else {
            return Err(JobFileError::new(path, "names none of the pod's `volumes`"));
        };
        let volume =
            mounted(&declared[position], mount, Path::of(POD).key("volumes").index(position))?;
        let is_empty_dir =
            [&volume.claim, &volume.secret, &volume.config_map].iter().all(|it| it.is_none());
        if is_empty_dir && !empty_dirs.insert((position, &mount.sub_path)) {
            return Err(JobFileError::new(path, "mounts an `emptyDir` a second time")
                .with_hint("give each path a volume of its own"));
        }
        volumes.push(volume);
    }
    Ok(volumes)
}

fn mounted(volume: &Volume, mount: &VolumeMount, path: Path) -> Result<RawPodVolume, JobFileError> {
    let claim = volume.persistent_volume_claim.as_ref();
    let files = volume.secret.as_ref().or(volume.config_map.as_ref());
    let items = files.and_then(|it| it.items.as_ref()).into_iter().flatten();
    let size = volume.empty_dir.size_limit.as_deref();
    let size = size.map(|text| units(text, MEBIBYTE, path.key("emptyDir").key("sizeLimit")));
    Ok(RawPodVolume {
        path: mount.mount_path.clone(),
        claim: claim.map(|it| it.claim_name.clone()),
        secret: volume.secret.as_ref().map(|it| it.name.clone()),
        config_map: volume.config_map.as_ref().map(|it| it.name.clone()),
        sub_path: mount.sub_path.clone(),
        read_only: mount.read_only.max(claim.and_then(|it| it.read_only)),
        optional: files.and_then(|it| it.optional),
        mode: files.and_then(|it| it.default_mode),
        items: items.map(|item| (item.path.clone(), item.key.clone())).collect(),
        memory: Some(volume.empty_dir.medium.as_deref() == Some("Memory")),
        size: size.transpose()?.filter(|mib| *mib > 0).map(mebibytes),
        ..RawPodVolume::default()
    })
}
