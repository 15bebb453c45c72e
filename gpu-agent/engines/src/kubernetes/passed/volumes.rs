//! Keeps the names in a job's passed fields apart from those of the template and of the engine.

use serde_json::{Value, json};
use specs::job::pod::PodOptions;
use specs::job::pod::fields::items_mut;
use specs::job::pod::objects::path_parts;
use specs::job::pod::passed::{CONTAINER_LISTS, added_containers, items};

/// Renames the passed volumes, and removes the translated mounts that passed ones replace.
///
/// # Errors
/// A passed mount would replace one of the template.
pub(super) fn fit(
    fragment: &mut Value,
    options: &PodOptions,
    pod: &mut Value,
) -> Result<(), String> {
    let names: Vec<Value> =
        items(&fragment["volumes"]).iter().map(|it| it["name"].clone()).collect();
    for volume in items_mut(fragment, "volumes") {
        rename(volume, &names);
        // The policy `Always` keeps a job from the cached images of others.
        if let Some(image) = volume.get_mut("image") {
            image["pullPolicy"] = pod["containers"][0]["imagePullPolicy"].clone();
        }
    }
    for list in CONTAINER_LISTS {
        for container in items_mut(fragment, list) {
            items_mut(container, "volumeMounts").for_each(|mount| rename(mount, &names));
            items_mut(container, "volumeDevices").for_each(|device| rename(device, &names));
        }
    }
    for passed in items(&fragment["containers"][0]["volumeMounts"]) {
        let path = passed["mountPath"].as_str().unwrap_or_default();
        let Some(mounts) = pod["containers"][0]["volumeMounts"].as_array_mut() else { break };
        let Some(nth) = mounts.iter().position(|mount| is_at(mount, path)) else { continue };
        if !options.volumes.iter().any(|volume| mounts[nth]["mountPath"] == volume.path) {
            return Err(format!("the engine's template already mounts a volume at `{path}`"));
        }
        // A pod with two volumes of one claim does not start.
        let name = mounts.remove(nth)["name"].take();
        if mounts.iter().all(|mount| mount["name"] != name)
            && let Some(volumes) = pod["volumes"].as_array_mut()
        {
            volumes.retain(|volume| volume["name"] != name);
        }
    }
    Ok(())
}

/// A `resourceFieldRef` has the name that the job's container had in its file.
pub(super) fn name_job_container(fragment: &mut Value, name: &Value) {
    let added: Vec<Value> = added_containers(fragment).map(|it| it["name"].clone()).collect();
    let mut pending = vec![fragment];
    while let Some(value) = pending.pop() {
        let named = value.pointer_mut("/resourceFieldRef/containerName");
        if let Some(named) = named.filter(|named| !added.contains(named)) {
            named.clone_from(name);
        }
        match value {
            Value::Array(list) => pending.extend(list),
            Value::Object(fields) => pending.extend(fields.values_mut()),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }
}

fn rename(item: &mut Value, names: &[Value]) {
    let nth = names.iter().position(|name| *name == item["name"]).unwrap_or(names.len());
    item["name"] = json!(format!("spillway-passed-{nth}"));
}

fn is_at(mount: &Value, path: &str) -> bool {
    mount["mountPath"].as_str().is_some_and(|own| path_parts(own).eq(path_parts(path)))
}
