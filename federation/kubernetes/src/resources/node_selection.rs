//! Reads `nodeSelector` and the node affinity.
//!
//! A node must match the whole selector, and all requirements of one term of the affinity.

use serde_json::Value;
use specs::job::pod::fields::REQUIRED;

use super::gpu_models::AllowedModels;
use super::gpus::note_share;
use super::node_labels::LabelMeaning;
use crate::field::Field;
use crate::findings::Findings;

/// One alternative of a required affinity.
#[derive(Default)]
struct SelectorTerm<'a> {
    models: AllowedModels,
    translated: Vec<Field<'a>>,
    /// The requirements that only the cluster can evaluate.
    local: Vec<&'a Value>,
}

pub(super) fn read(spec: &Field<'_>, models: &mut AllowedModels, findings: &mut Findings) {
    let affinity = spec.at("affinity.nodeAffinity");
    read_required(&affinity.get(REQUIRED).get("nodeSelectorTerms"), models, findings);
    for label in spec.get("nodeSelector").entries() {
        let Some(value) = label.value.as_str() else { continue };
        if let Some(allowed) = translate(label.key(), "In", &[value], findings) {
            models.require(&allowed, &label, findings);
            findings.mark_handled(&label);
        }
    }
}

fn read_required(list: &Field<'_>, models: &mut AllowedModels, findings: &mut Findings) {
    let terms: Vec<_> = list.items().iter().map(|term| read_term(term, findings)).collect();
    let Some((first, others)) = terms.split_first() else { return };
    let allowed = others.iter().fold(first.models.clone(), |all, term| all.union(&term.models));
    models.require(&allowed, list, findings);
    let always_holds =
        terms.iter().any(|term| term.local.is_empty() && matches!(term.models, AllowedModels::Any));
    if always_holds || terms.iter().all(|term| term.local.is_empty()) {
        return findings.mark_handled(list);
    }
    // Terms such as "A100 in zone a" and "H100 in zone b" keep their models.
    let has_models = terms.iter().any(|term| matches!(term.models, AllowedModels::Only(_)));
    if has_models && others.iter().any(|term| term.local != first.local) {
        return;
    }
    for field in terms.iter().flat_map(|term| &term.translated) {
        findings.mark_handled(field);
    }
}

fn read_term<'a>(field: &Field<'a>, findings: &mut Findings) -> SelectorTerm<'a> {
    let mut term = SelectorTerm::default();
    let expressions = field.get("matchExpressions").items();
    if expressions.is_empty() {
        if field.value.is_object() && field.entries().iter().all(Field::is_empty) {
            findings.error(field, "is empty, so it matches no node", "remove it");
        }
        term.local.push(field.value);
        return term;
    }
    let others = field.entries().into_iter().filter(|it| it.key() != "matchExpressions");
    term.local.extend(others.filter(|it| !it.is_empty()).map(|it| it.value));
    for expression in expressions {
        let values: Vec<&str> =
            expression.get("values").items().iter().map(Field::as_str).collect();
        let key = expression.get("key").as_str();
        let operator = expression.get("operator").as_str();
        let Some(allowed) = translate(key, operator, &values, findings) else {
            term.local.push(expression.value);
            continue;
        };
        findings.only(&expression, &["key", "operator", "values"]);
        findings.texts(&expression.get("values"));
        term.models = term.models.intersection(&allowed);
        term.translated.push(expression);
    }
    term
}

/// Returns none for a requirement that has to be passed.
fn translate(
    key: &str,
    operator: &str,
    values: &[&str],
    findings: &mut Findings,
) -> Option<AllowedModels> {
    match LabelMeaning::of(key, operator, values) {
        LabelMeaning::EveryGpuNode => Some(AllowedModels::Any),
        LabelMeaning::SharedGpus => {
            note_share(key, findings);
            Some(AllowedModels::Any)
        }
        LabelMeaning::Models(models) => {
            if values.iter().all(|value| value.contains("-MIG-") || value.ends_with("-SHARED")) {
                note_share(key, findings);
            }
            Some(AllowedModels::Only(models))
        }
        LabelMeaning::Local => None,
    }
}
