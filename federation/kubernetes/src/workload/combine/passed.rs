//! Unites the passed fields of two roles. A field that only one of them sets applies to both,
//! unless it runs a program.

use serde_json::{Value, json};
use specs::jobfile::kubernetes_quantity;

use super::amounts;
use super::difference::FieldPair;
use crate::findings::Findings;
use crate::template::Template;

/// These fields of a container would run in pods for which they were not written.
const HOOKS: [&str; 3] = ["lifecycle", "livenessProbe", "startupProbe"];
/// The first of these keys that an item of a list has identifies it.
const ITEM_KEYS: [&str; 4] = ["mountPath", "devicePath", "name", "ip"];

pub(super) fn unite(
    first: &Template,
    workers: &mut Template,
    pods: &FieldPair<'_>,
    containers: &FieldPair<'_>,
    findings: &mut Findings,
) {
    let Some(mut other) = fragment(first, workers) else { return };
    let mut own = fragment(workers, first).unwrap_or_default();
    let mut other_container = take_container(&mut other);
    let mut own_container = take_container(&mut own);
    for key in ["initContainers", "containers"] {
        require_equal(key, &mut other, &own, pods, findings);
    }
    for key in HOOKS {
        require_equal(key, &mut other_container, &own_container, containers, findings);
    }
    if own_container["name"].is_string() {
        take(&mut other_container, "name");
    }
    for fields in [pods.get("securityContext"), containers.get("securityContext")] {
        if fields.first.value != fields.workers.value {
            findings.note("each pod gets the `securityContext` of both roles");
        }
    }
    merge(&other_container, &mut own_container, containers, findings);
    merge(&other, &mut own, pods, findings);
    if let Some(Value::Array(all)) = own.get_mut("containers") {
        all.insert(0, own_container);
    }
    workers.options.passed = Some(own);
}

/// The role's passed fields with a list of containers; none if neither role passes any.
fn fragment(role: &Template, other: &Template) -> Option<Value> {
    role.options.passed.as_ref().or(other.options.passed.as_ref())?;
    let fields = role.options.passed.as_ref().and_then(Value::as_object);
    let mut fields = fields.cloned().unwrap_or_default();
    fields.entry("containers").or_insert_with(|| json!([]));
    Some(Value::Object(fields))
}

/// Removes the job's container, which is the first.
fn take_container(pod: &mut Value) -> Value {
    match pod.get_mut("containers") {
        Some(Value::Array(all)) if !all.is_empty() => all.remove(0),
        _ => json!({}),
    }
}

fn take(object: &mut Value, key: &str) -> Value {
    object.as_object_mut().and_then(|fields| fields.remove(key)).unwrap_or_default()
}

fn require_equal(
    key: &str,
    other: &mut Value,
    own: &Value,
    fields: &FieldPair<'_>,
    findings: &mut Findings,
) {
    if take(other, key) != own[key] {
        fields.get(key).refuse(findings);
    }
}

fn merge(other: &Value, own: &mut Value, fields: &FieldPair<'_>, findings: &mut Findings) {
    if other == own || other.is_null() {
        return;
    }
    if own.is_null() {
        own.clone_from(other);
    } else if let Value::Object(entries) = other
        && let Value::Object(own) = own
    {
        for (key, value) in entries {
            let own = own.entry(key).or_insert(Value::Null);
            if matches!(fields.first.key(), "limits" | "requests") {
                keep_larger(value, own, findings);
            } else {
                merge(value, own, &fields.get(key), findings);
            }
        }
    } else if let Value::Array(items) = other
        && let Value::Array(own) = own
    {
        for item in items {
            add_item(item, own, fields, findings);
        }
    } else {
        fields.refuse(findings);
    }
}

fn add_item(item: &Value, list: &mut Vec<Value>, lists: &FieldPair<'_>, findings: &mut Findings) {
    if list.contains(item) {
        return;
    }
    let key = ITEM_KEYS.into_iter().find(|key| !item[key].is_null());
    match key.filter(|key| list.iter().any(|own| own[key] == item[key])) {
        Some(key) => lists.item(key, &item[key]).refuse(findings),
        None => list.push(item.clone()),
    }
}

fn keep_larger(other: &Value, own: &mut Value, findings: &mut Findings) {
    findings.note(amounts::NOTE);
    if quantity(other) > quantity(own) {
        own.clone_from(other);
    }
}

fn quantity(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| kubernetes_quantity(value.as_str()?, 1))
}
