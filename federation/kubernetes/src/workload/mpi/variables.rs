//! Gives the launcher and the workers one environment. The ranks on the first node inherit that of
//! `mpirun`, so separate environments would make them differ from the other ranks.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use specs::jobfile::RawPodVariable;

use super::{commands, containers};
use crate::findings::Findings;
use crate::template::Template;
use crate::workload::combine::RolePod;

/// A launcher sets these to hide the GPUs from itself.
const GPU_VARIABLES: [&str; 3] =
    ["CUDA_VISIBLE_DEVICES", "NVIDIA_DRIVER_CAPABILITIES", "NVIDIA_VISIBLE_DEVICES"];

pub(super) fn remove_gpu_choice(launcher: &mut Template) {
    for name in GPU_VARIABLES {
        remove(name, launcher);
    }
}

pub(super) fn unite(launcher: &RolePod<'_>, workers: &mut Template, findings: &mut Findings) {
    let container = &launcher.pod.container;
    let words = containers::words(container);
    let of_workers = definitions(workers);
    for (name, definition) in definitions(&launcher.template) {
        let Some(other) = of_workers.get(&name) else {
            findings.note("the ranks also get the launcher's variables");
            continue;
        };
        if *other == definition {
            continue;
        }
        remove(&name, workers);
        if !commands::exports(&words, &name) {
            let mut items = container.get("env").items().into_iter();
            let item = items.rfind(|item| item.get("name").as_str() == name);
            let reason = format!(
                "`{name}` has another value in the workers, whose variables the launcher shares"
            );
            let hint = "give both roles the same value, or remove one";
            findings.error(item.as_ref().unwrap_or(container), reason, hint);
        }
    }
    workers.spec.run.env.extend(launcher.template.spec.run.env.clone());
    let present: Vec<Value> = workers.options.env.iter().map(source).collect();
    let added = launcher.template.options.env.iter().filter(|it| !present.contains(&source(it)));
    workers.options.env.extend(added.cloned());
}

/// What defines each variable, in a form that can be compared.
fn definitions(template: &Template) -> BTreeMap<String, Vec<Value>> {
    let known = template.spec.run.env.iter();
    let mut all: BTreeMap<_, _> = known.map(|(name, it)| (name.clone(), vec![json!(it)])).collect();
    for variable in &template.options.env {
        let Some(name) = single_name(variable) else { continue };
        let definition = variable.value.as_ref().map_or_else(|| source(variable), |it| json!(it));
        all.entry(name.into()).or_default().push(definition);
    }
    all
}

fn source(variable: &RawPodVariable) -> Value {
    json!([variable.name, variable.value, variable.secret, variable.config_map, variable.key])
}

/// Returns none for all keys of an object.
fn single_name(variable: &RawPodVariable) -> Option<&str> {
    variable.name.as_deref().filter(|_| variable.value.is_some() || variable.key.is_some())
}

fn remove(name: &str, template: &mut Template) {
    template.spec.run.env.remove(name);
    template.options.env.retain(|variable| single_name(variable) != Some(name));
}
