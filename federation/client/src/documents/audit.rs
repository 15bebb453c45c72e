//! Entries of the audit log, and the results of its verification.

use serde_json::{Map, Value, json};
use specs::id::ControllerId;
use specs::unit::Timestamp;
use specs::wire::client::Actor;
use specs::wire::client::{
    AuditDefect, AuditDefectKind, AuditEntry, AuditObject, AuditVerified, OUTCOME_DONE,
    OUTCOME_UNCHANGED,
};

use super::{CellStyle, Item, Listed};
use crate::display::moment;
use crate::{ClientError, ClientResult};

/// How many objects a row of the table shows.
const OBJECTS_SHOWN: usize = 2;

impl Listed for AuditEntry {
    const KIND: &'static str = "AuditEntry";
    const HEADERS: &'static [&'static str] =
        &["ENTRY", "TIME", "USER", "FROM", "VERB", "OUTCOME", "OBJECTS"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let gateway = self.gateway.as_ref().map(|gateway| format!(" via {}", gateway.name));
        let is_accepted = [OUTCOME_DONE, OUTCOME_UNCHANGED].contains(&self.outcome.as_str());
        let times =
            if self.repeats > 0 { format!(" ({} times)", self.repeats + 1) } else { String::new() };
        let mut objects: Vec<String> =
            self.objects.iter().take(OBJECTS_SHOWN).map(describe).collect();
        if self.objects.len() > OBJECTS_SHOWN {
            objects.push(format!("and {} more", self.objects.len() - OBJECTS_SHOWN));
        }
        vec![
            Item::of(self.number),
            Item::of(moment(self.at)),
            Item::of(self.actor.name.clone() + &gateway.unwrap_or_default()),
            Item::maybe(Some(&self.actor.address).filter(|address| !address.is_empty())),
            Item::of(&self.verb),
            Item::with(
                if is_accepted { CellStyle::Plain } else { CellStyle::Bad },
                self.outcome.clone() + &times,
            ),
            Item::of(objects.join("; ")),
        ]
    }

    fn name(&self) -> String {
        self.number.to_string()
    }

    fn json(&self) -> Value {
        audit_json(self)
    }
}

/// `user/ada role=viewer->operator`. Only JSON has the attributes of a key and the keys of a name.
fn describe(object: &AuditObject) -> String {
    let mut words = vec![object.name.clone()];
    let is_key = object.name.starts_with("key/")
        && object.values.iter().all(|value| value.name != "endpoint");
    for value in object.values.iter().filter(|value| !is_key && value.name != "keys") {
        let after = value.after.as_deref().unwrap_or("-");
        words.push(match &value.before {
            Some(before) => format!("{}={before}->{after}", value.name),
            None => format!("{}={after}", value.name),
        });
    }
    words.join(" ")
}

/// The result of verifying one controller's copy.
pub struct VerifiedCopy {
    pub controller: ControllerId,
    /// The last answer, with the defects of all answers.
    pub outcome: ClientResult<AuditVerified>,
}

impl Listed for VerifiedCopy {
    const KIND: &'static str = "AuditVerification";
    const HEADERS: &'static [&'static str] = &["CONTROLLER", "FIRST", "LAST", "RESULT"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let verified = self.outcome.as_ref().ok();
        let result = match &self.outcome {
            Ok(verified) if verified.defects.is_empty() => Item::with(CellStyle::Good, "intact"),
            Ok(verified) => {
                let defects: Vec<String> = verified.defects.iter().map(describe_defect).collect();
                Item::with(CellStyle::Bad, defects.join("; "))
            }
            Err(failure) => {
                Item::with(CellStyle::Busy, format!("not verified: {}", failure.message()))
            }
        };
        vec![
            Item::of(self.controller),
            Item::maybe(verified.map(|verified| verified.first)),
            Item::maybe(verified.map(|verified| verified.reached.number)),
            result,
        ]
    }

    fn name(&self) -> String {
        self.controller.to_string()
    }

    fn json(&self) -> Value {
        let verified = self.outcome.as_ref().ok();
        let defects = verified.iter().flat_map(|verified| &verified.defects);
        let defects: Vec<Value> = defects
            .map(|it| json!({ "first": it.first, "last": it.last, "kind": it.kind.as_str() }))
            .collect();
        json!({
            "controller": self.controller.to_string(),
            "intact": verified.map(|verified| verified.defects.is_empty()),
            "first": verified.map(|verified| verified.first),
            "last": verified.map(|verified| verified.reached.number),
            "defects": defects,
            "error": self.outcome.as_ref().err().map(ClientError::message),
        })
    }
}

fn describe_defect(defect: &AuditDefect) -> String {
    let AuditDefect { first, last, kind } = defect;
    let entries =
        if first == last { format!("entry {first}") } else { format!("entries {first} to {last}") };
    match kind {
        AuditDefectKind::Altered => format!("{entries} altered"),
        AuditDefectKind::Missing => format!("{entries} missing"),
        AuditDefectKind::CutOff => format!("{entries} cut off at the end"),
    }
}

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
