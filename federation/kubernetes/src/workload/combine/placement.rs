//! Chooses the machines and the GPU models for two roles that select different ones.

use serde_json::{Map, Value, json};
use specs::job::pod::fields::{FieldFate, Fragment, REQUIRED};
use specs::jobfile::OneOrMany;
use specs::unit::GpuCount;

use super::difference::FieldPair;
use crate::field::Field;
use crate::findings::Findings;
use crate::template::Template;

const KEYS: [&str; 3] = ["nodeSelector", "affinity", "topologySpreadConstraints"];

/// Leaves the fields that select machines in only one of the two templates.
pub(super) fn unite(
    first: &mut Template,
    workers: &mut Template,
    pods: &FieldPair<'_>,
    findings: &mut Findings,
) {
    let differs = KEYS.iter().any(|key| pods.first.value[key] != pods.workers.value[key]);
    if has_gpus(first) && !has_gpus(workers) {
        workers.spec.resources.gpus.model = first.spec.resources.gpus.model.take();
        remove(workers, &pods.workers, findings);
        if differs {
            findings.note("all pods run on the machines that the first pod selects");
        }
        return;
    }
    let are_alike = has_gpus(first) == has_gpus(workers);
    if are_alike {
        unite_models(first, workers, findings);
    }
    if differs && are_alike && allow_both(first, workers) {
        findings.note("each pod may run on the machines that either role selects");
    } else if differs {
        findings.note("all pods run on the machines that the workers select");
    }
    remove(first, &pods.first, findings);
}

fn has_gpus(template: &Template) -> bool {
    template.spec.resources.gpus.count != Some(0)
}

fn unite_models(first: &Template, workers: &mut Template, findings: &mut Findings) {
    let Some(OneOrMany::Many(wanted)) = &first.spec.resources.gpus.model else { return };
    match &mut workers.spec.resources.gpus.model {
        Some(OneOrMany::Many(models)) if models.iter().any(|model| wanted.contains(model)) => {
            models.retain(|model| wanted.contains(model));
        }
        Some(_) => findings.note("the first pod gets the workers' GPU model"),
        unset @ None => *unset = Some(OneOrMany::Many(wanted.clone())),
    }
}

/// Adds the first pod's machines to those of the workers, which may have no room for another pod.
/// Returns false unless the two select different machines.
fn allow_both(first: &Template, workers: &mut Template) -> bool {
    let Some(pod) = &mut workers.options.passed else { return false };
    let own = terms(pod);
    let other = first.options.passed.as_ref().map(terms).unwrap_or_default();
    if own.is_empty() || other.is_empty() || own == other {
        return false;
    }
    let Some(fields) = pod.as_object_mut() else { return false };
    fields.remove("nodeSelector");
    let node_affinity = child(fields, "affinity").and_then(|it| child(it, "nodeAffinity"));
    let Some(node_affinity) = node_affinity else { return false };
    let both = [own, other].concat();
    node_affinity.insert(REQUIRED.into(), json!({ "nodeSelectorTerms": both }));
    true
}

fn child<'a>(fields: &'a mut Map<String, Value>, key: &str) -> Option<&'a mut Map<String, Value>> {
    fields.entry(key).or_insert_with(|| json!({})).as_object_mut()
}

/// The alternatives that a pod's node selector and its required affinity allow together.
fn terms(pod: &Value) -> Vec<Value> {
    let required = &pod["affinity"]["nodeAffinity"][REQUIRED]["nodeSelectorTerms"];
    let mut terms = required.as_array().cloned().unwrap_or_default();
    for (key, value) in pod["nodeSelector"].as_object().into_iter().flatten() {
        if terms.is_empty() {
            terms.push(json!({}));
        }
        for term in terms.iter_mut().filter_map(Value::as_object_mut) {
            if let Value::Array(all) = term.entry("matchExpressions").or_insert_with(|| json!([])) {
                all.push(json!({ "key": key, "operator": "In", "values": [value] }));
            }
        }
    }
    terms
}

/// Removes a role's selection, so that it does not keep the job at its home.
fn remove(template: &mut Template, pod: &Field<'_>, findings: &mut Findings) {
    let Some(Value::Object(passed)) = &mut template.options.passed else { return };
    for key in KEYS {
        passed.remove(key);
        let removed = pod.get(key).location;
        findings.home_fields.retain(|field| field.location.steps_from(&removed).is_none());
    }
    template.options.passed.take_if(|passed| {
        let fields = Fragment::parse(&passed.to_string(), GpuCount(u32::MAX)).fields;
        fields.iter().all(|field| matches!(field.fate, FieldFate::Ignored))
    });
}
