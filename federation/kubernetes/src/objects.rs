//! Reads the volumes of a pod, and its references to ConfigMaps and Secrets.

mod documents;
#[cfg(test)]
mod tests;
mod volumes;

use specs::jobfile::RawPodVariable;

use crate::field::Field;
use crate::findings::Findings;
use crate::template::Pod;
pub(crate) use volumes::read_volumes;

/// Reads an item of `envFrom`. The keys of a ConfigMap of the file become values.
pub(crate) fn env_from(
    item: &Field<'_>,
    pod: &Pod<'_>,
    findings: &mut Findings,
) -> Vec<RawPodVariable> {
    findings.only(item, &["prefix", "configMapRef", "secretRef"]);
    let prefix = findings.text(&item.get("prefix"));
    let Some(source) = one_source(item, ["configMapRef", "secretRef"], findings) else {
        return Vec::new();
    };
    findings.only(&source, &["name", "optional"]);
    let Some(variable) = reference(&source, findings) else { return Vec::new() };
    let name = variable.config_map.as_deref();
    let Some(map) = name.and_then(|name| documents::config_map(name, pod, findings)) else {
        keep_home(&source, findings);
        return vec![RawPodVariable { name: prefix.map(String::from), ..variable }];
    };
    let prefix = prefix.unwrap_or_default();
    map.data.iter().map(|(key, text)| literal(&format!("{prefix}{key}"), text)).collect()
}

/// Reads a `configMapKeyRef` or a `secretKeyRef`. Returns none if the variable stays unset.
pub(crate) fn key_reference(
    name: &str,
    value_from: &Field<'_>,
    pod: &Pod<'_>,
    findings: &mut Findings,
) -> Option<RawPodVariable> {
    let source = one_source(value_from, ["configMapKeyRef", "secretKeyRef"], findings)?;
    findings.only(&source, &["name", "key", "optional"]);
    let variable = reference(&source, findings);
    let key = findings.required_text(&source.get("key"))?;
    let variable = variable?;
    let object = variable.config_map.as_deref();
    let Some(map) = object.and_then(|object| documents::config_map(object, pod, findings)) else {
        keep_home(&source, findings);
        return Some(RawPodVariable { name: Some(name.into()), key: Some(key.into()), ..variable });
    };
    if !map.data.contains_key(key) && variable.optional != Some(true) {
        documents::report_missing_key(&source.get("key"), &map, findings);
    }
    Some(literal(name, map.data.get(key)?))
}

fn one_source<'a>(
    parent: &Field<'a>,
    keys: [&str; 2],
    findings: &mut Findings,
) -> Option<Field<'a>> {
    let [first, second] = keys.map(|key| parent.get(key));
    if first.exists() == second.exists() {
        findings.error(parent, format!("needs exactly one of `{}`", keys.join("` and `")), "");
        return None;
    }
    Some(if first.exists() { first } else { second })
}

/// A variable without its name and its key.
fn reference(source: &Field<'_>, findings: &mut Findings) -> Option<RawPodVariable> {
    let optional = findings.boolean(&source.get("optional"));
    let object = findings.required_text(&source.get("name"))?;
    Some(RawPodVariable {
        secret: is_secret(source).then(|| object.into()),
        config_map: (!is_secret(source)).then(|| object.into()),
        optional,
        ..RawPodVariable::default()
    })
}

fn is_secret(source: &Field<'_>) -> bool {
    source.key().starts_with("secret")
}

fn keep_home(source: &Field<'_>, findings: &mut Findings) {
    if is_secret(source) {
        findings.keep_home_for_secret(source);
    } else {
        findings.keep_home(source, None);
    }
}

/// Kubernetes expands no references in the values of a ConfigMap.
fn literal(name: &str, text: &str) -> RawPodVariable {
    let value = Some(text.replace('$', "$$"));
    RawPodVariable { name: Some(name.into()), value, ..RawPodVariable::default() }
}
