//! The JSON form of an audit entry, for `audit ls -o json` and for the copies.

use serde_json::{Map, Value, json};
use specs::wire::client::{Actor, AuditEntry, AuditObject};

#[must_use]
pub fn audit_json(entry: &AuditEntry) -> Value {
    let mut json = actor_json(&entry.actor);
    json["number"] = entry.number.into();
    json["time_ms"] = entry.at.0.into();
    json["revision"] = entry.revision.0.into();
    json["verb"] = entry.verb.as_str().into();
    json["outcome"] = entry.outcome.as_str().into();
    json["count"] = (u64::from(entry.repeats) + 1).into();
    json["gateway"] = entry.gateway.as_ref().map(actor_json).into();
    json["objects"] = entry.objects.iter().map(object_json).collect();
    json
}

fn actor_json(actor: &Actor) -> Value {
    let key = actor.key.map(|key| key.to_string());
    json!({ "user": actor.name, "key": key, "address": actor.address })
}

fn object_json(object: &AuditObject) -> Value {
    let mut before = Map::new();
    let mut after = Map::new();
    for value in &object.values {
        before.insert(value.name.clone(), value.before.clone().into());
        after.insert(value.name.clone(), value.after.clone().into());
    }
    let refusal = Some(&object.refusal).filter(|code| !code.is_empty());
    json!({ "name": object.name, "before": before, "after": after, "refusal": refusal })
}
