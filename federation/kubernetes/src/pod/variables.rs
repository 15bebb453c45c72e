//! Reads `envFrom` and `env` of the job's container.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use specs::job::pod::{INDEX_VARIABLE, escape_references, expand};
use specs::jobfile::{ENV_RESERVED, RawPodVariable};

use crate::field::Field;
use crate::findings::Findings;
use crate::template::{Pod, Template};
use crate::{gang, objects};

const SOURCES: [&str; 4] = ["configMapKeyRef", "secretKeyRef", "fieldRef", "resourceFieldRef"];

/// Most bytes of all variables while they are read. Many references to one ConfigMap could
/// otherwise fill the memory before the job's own limit is checked.
const READ_BYTES_MAX: usize = 1 << 19;

pub(super) fn read(pod: &Pod<'_>, template: &mut Template, findings: &mut Findings) {
    match read_all(pod, template, findings) {
        Some(all) => distribute(all, template),
        None => findings.error(
            &pod.container.get("env"),
            "the variables are too large",
            "mount long values as files",
        ),
    }
}

/// Returns none if the variables exceed [`READ_BYTES_MAX`].
fn read_all(
    pod: &Pod<'_>,
    template: &mut Template,
    findings: &mut Findings,
) -> Option<Vec<RawPodVariable>> {
    let mut all = Vec::new();
    let mut room = READ_BYTES_MAX;
    for item in findings.list(&pod.container.get("envFrom")) {
        for variable in objects::env_from(&item, pod, findings) {
            room = room.checked_sub(size(&variable))?;
            template.set_origin(&format!("spec.run.env.{}", name_of(&variable)), &item);
            all.push(variable);
        }
    }
    let items = findings.list(&pod.container.get("env"));
    // Kubernetes leaves a reference to a later variable as it is.
    let mut later: BTreeSet<&str> = items.iter().map(|item| item.get("name").as_str()).collect();
    later.insert(INDEX_VARIABLE);
    for variable in all.iter().filter(|variable| !is_whole_object(variable)) {
        later.remove(name_of(variable));
    }
    for item in &items {
        if let Some(variable) = read_item(item, &later, pod, template, findings) {
            room = room.checked_sub(size(&variable))?;
            all.push(variable);
        }
        later.remove(item.get("name").as_str());
    }
    Some(all)
}

fn size(variable: &RawPodVariable) -> usize {
    name_of(variable).len() + variable.value.as_ref().map_or(0, String::len)
}

fn read_item(
    item: &Field<'_>,
    later: &BTreeSet<&str>,
    pod: &Pod<'_>,
    template: &mut Template,
    findings: &mut Findings,
) -> Option<RawPodVariable> {
    if !item.value.is_object() {
        findings.error(item, "is not a mapping", "write it as `{name: NAME, value: VALUE}`");
        return None;
    }
    findings.only(item, &["name", "value", "valueFrom"]);
    let name = findings.required_text(&item.get("name"))?;
    template.set_origin(&format!("spec.run.env.{name}"), &item.get("name"));
    let value = item.get("value");
    let from = item.get("valueFrom");
    findings.only(&from, &SOURCES);
    let Some(source) = SOURCES.iter().rfind(|key| from.get(key).exists()) else {
        let text = findings.text(&value).unwrap_or_default();
        if text.contains("${") && !text.contains(char::is_whitespace) {
            let hint = "replace it first, or write `$(NAME)` for an earlier variable of `env`";
            findings.warn(
                &value,
                "has `${…}`, which neither Kubernetes nor Spillway expands",
                hint,
            );
        }
        if let Some(unset) = references(text).iter().find(|it| later.contains(it.as_str())) {
            let reason = format!("`$({})` stays as it is, as in Kubernetes", unset.escape_debug());
            findings.warn(
                &value,
                reason,
                "define that variable earlier in `env`, or use it in the command",
            );
        }
        return Some(with_value(name, escape_references(text, |it| later.contains(it))));
    };
    if !value.is_empty() {
        findings.warn(&value, "has no effect beside `valueFrom`", "remove one of them");
    }
    if source.ends_with("KeyRef") {
        return objects::key_reference(name, &from, pod, findings);
    }
    Some(with_value(name, gang::field_reference(&from, pod, template, findings)?))
}

/// Puts the variables whose values are known into `spec.run.env`. The node determines the others, in
/// their order.
fn distribute(all: Vec<RawPodVariable>, template: &mut Template) {
    let ordered = order_dependent(&all);
    for variable in all {
        let name = name_of(&variable);
        let is_for_node = ordered.contains(name) || ENV_RESERVED.contains(&name);
        match literal(&variable).filter(|_| !is_for_node) {
            Some(text) => {
                template.spec.run.env.insert(name.into(), text);
            }
            None => template.options.env.push(variable),
        }
    }
}

/// The names that may have several values in turn, where more than a last literal one matters.
fn order_dependent(all: &[RawPodVariable]) -> BTreeSet<String> {
    let mut ordered = BTreeSet::new();
    let mut referenced = BTreeSet::new();
    // Each name maps to whether a later object may define it too.
    let mut defined: BTreeMap<&str, bool> = BTreeMap::new();
    let last_object = all.iter().rposition(is_whole_object).unwrap_or(0);
    for (nth, variable) in all.iter().enumerate().filter(|(_, it)| !is_whole_object(it)) {
        let name = name_of(variable);
        referenced.extend(references(variable.value.as_deref().unwrap_or_default()));
        let is_repeated = defined.insert(name, nth < last_object).is_some();
        if is_repeated && (referenced.contains(name) || literal(variable).is_none()) {
            ordered.insert(name.to_owned());
        }
    }
    ordered
        .extend(defined.into_iter().filter(|(_, is_open)| *is_open).map(|(name, _)| name.into()));
    ordered
}

fn literal(variable: &RawPodVariable) -> Option<String> {
    let text = variable.value.as_deref()?;
    references(text).is_empty().then(|| expand(text, |_| None))
}

fn references(text: &str) -> Vec<String> {
    let names = RefCell::new(Vec::new());
    expand(text, |name| {
        names.borrow_mut().push(name.to_owned());
        None
    });
    names.into_inner()
}

/// True for all keys of a Secret, or of a ConfigMap that is not in the file.
fn is_whole_object(variable: &RawPodVariable) -> bool {
    variable.value.is_none() && variable.key.is_none()
}

fn name_of(variable: &RawPodVariable) -> &str {
    variable.name.as_deref().unwrap_or_default()
}

fn with_value(name: &str, value: String) -> RawPodVariable {
    RawPodVariable { name: Some(name.into()), value: Some(value), ..RawPodVariable::default() }
}
