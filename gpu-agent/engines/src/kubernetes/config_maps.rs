//! The ConfigMaps of a job for its passed containers, which start before the agent has the job.
//!
//! Each becomes a Secret that the Job owns. The engine may create Secrets anyway, and no other job
//! may name one with this prefix.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::ObjectMeta;
use serde_json::{Value, json};
use specs::job::pod::PodSource;
use specs::job::pod::objects::ConfigMap;
use specs::job::pod::passed::{items, references};
use specs::wire::engine::RequestOrder;

use super::pod::SECRET_PREFIX;

/// True if the orders had no room for the contents.
pub(super) fn are_missing(order: &RequestOrder) -> bool {
    let mut pods = order.pod.iter();
    pods.any(|pod| !pod.options.objects.config_maps.is_empty() && pod.config_maps.is_empty())
}

pub(super) fn secrets(metadata: &ObjectMeta, order: &RequestOrder) -> Vec<Secret> {
    let mut secrets = Vec::new();
    for map in order.pod.iter().flat_map(|pod| &pod.config_maps) {
        let Some(name) = secret_name(order, &map.name) else { continue };
        secrets.extend(text_part(map).map(|text| secret(metadata, text_name(&name), &text)));
        secrets.push(secret(metadata, name, map));
    }
    secrets
}

/// Makes passed fields refer to the Secrets instead of the ConfigMaps.
pub(super) fn redirect(fragment: &mut Value, order: &RequestOrder) {
    for reference in references(fragment).iter().filter(|it| it.source == PodSource::ConfigMap) {
        let mut maps = order.pod.iter().flat_map(|pod| &pod.config_maps);
        let map = maps.find(|map| map.name == reference.name);
        if let Some((map, secret)) = map.zip(secret_name(order, &reference.name)) {
            redirect_one(fragment, &reference.pointer, map, &secret);
        }
    }
}

fn redirect_one(fragment: &mut Value, pointer: &str, map: &ConfigMap, secret: &str) -> Option<()> {
    let (parent, field) = pointer.strip_suffix("/name")?.rsplit_once('/')?;
    let is_volume = parent.rsplit_once('/')?.0 == "/volumes";
    let parent = fragment.pointer_mut(parent)?.as_object_mut()?;
    let mut source = parent.remove(field)?;
    source.as_object_mut()?.remove("name");
    let takes_text = field == "configMapRef" && text_part(map).is_some();
    let name = if takes_text { text_name(secret) } else { secret.to_owned() };
    source[if is_volume { "secretName" } else { "name" }] = json!(name);
    if source["optional"] == true {
        require_present_keys(&mut source, map);
    }
    parent.insert(field.replace("configMap", "secret"), source);
    Some(())
}

/// The Secret is created after the Job, and a pod would not wait for an optional one.
fn require_present_keys(source: &mut Value, map: &ConfigMap) {
    let listed = items(&source["items"]);
    if listed.is_empty() {
        source["optional"] = json!(lacks_key(source, map));
        return;
    }
    let present: Vec<Value> = listed.iter().filter(|it| !lacks_key(it, map)).cloned().collect();
    if !present.is_empty() {
        source["items"] = json!(present);
        source["optional"] = json!(false);
    }
}

fn lacks_key(selector: &Value, map: &ConfigMap) -> bool {
    selector["key"].as_str().is_some_and(|key| !map.data.contains_key(key))
}

fn secret(metadata: &ObjectMeta, name: String, map: &ConfigMap) -> Secret {
    let data = map.data.iter().map(|(key, value)| (key.clone(), ByteString(value.0.clone())));
    Secret {
        metadata: ObjectMeta { name: Some(name), ..metadata.clone() },
        immutable: Some(true),
        data: Some(data.collect()),
        ..Secret::default()
    }
}

/// `envFrom` skips the binary keys of a ConfigMap, but not those of a Secret. Returns none if all
/// keys are text.
fn text_part(map: &ConfigMap) -> Option<ConfigMap> {
    let mut text = map.clone();
    text.data.retain(|_, value| str::from_utf8(&value.0).is_ok() && !value.0.contains(&0));
    (text.data.len() < map.data.len()).then_some(text)
}

fn text_name(secret: &str) -> String {
    format!("{secret}-text")
}

/// Returns none for a ConfigMap of the namespace.
fn secret_name(order: &RequestOrder, config_map: &str) -> Option<String> {
    let names = &order.pod.as_ref()?.options.objects.config_maps;
    let nth = names.iter().position(|name| name == config_map)?;
    let job = order.owner.as_ref()?.job;
    Some(format!("{SECRET_PREFIX}{:032x}-{}-{nth}", job.0, order.request.0))
}
