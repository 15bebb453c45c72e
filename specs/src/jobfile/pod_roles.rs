//! Combines the specs of a master and of its workers.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::pod::RawPodVariable;
use super::pod::gang::RawPodRole;
use super::raw::{OneOrMany, RawSpec};

impl RawSpec {
    /// Gives the first node of this gang the command, the variables and the directory of `first`.
    /// Only the variables that both have stay in `run.env`, so that a flag overrides all nodes.
    ///
    /// # Errors
    /// The two take one variable from different objects.
    pub fn set_first_node(&mut self, first: &Self) -> Result<(), String> {
        let mut common = self.run.env.clone();
        common.retain(|name, value| first.run.env.get(name) == Some(value));
        let first = RawPodRole::of(first, &common);
        let worker = RawPodRole::of(self, &common);
        let mut from_objects = first.env.clone();
        from_objects.retain(|own| {
            own.value.is_none() && worker.env.iter().all(|it| it.convert() != own.convert())
        });
        for variable in from_objects.iter().filter(|it| it.key.is_some()) {
            if worker.env.iter().any(|it| it.key.is_some() && it.name == variable.name) {
                let name = variable.name.as_deref().unwrap_or_default();
                return Err(format!("`{name}` must come from the same object and key in all pods"));
            }
        }
        let is_different = first.convert().ok() != worker.convert().ok();
        self.run.env = common;
        let pod = self.kubernetes.get_or_insert_default();
        pod.env = [from_objects, worker.env].concat();
        pod.gang.get_or_insert_default().first = is_different.then_some(first);
        Ok(())
    }
}

impl RawPodRole {
    /// The variables in `common` are left out.
    fn of(spec: &RawSpec, common: &BTreeMap<String, String>) -> Self {
        let plain = spec.run.env.iter().filter(|(name, _)| !common.contains_key(*name));
        let plain = plain.map(|(name, value)| RawPodVariable {
            name: Some(name.clone()),
            value: Some(value.replace('$', "$$")),
            ..RawPodVariable::default()
        });
        let mut env: Vec<RawPodVariable> = variables(spec).cloned().collect();
        env.retain(|it| {
            takes_all_keys(it) || it.name.iter().all(|name| !spec.run.env.contains_key(name))
        });
        // Plain variables override `envFrom`, and the other variables may refer to them.
        let position = env.iter().rposition(takes_all_keys).map_or(0, |last| last + 1);
        env.splice(position..position, plain);
        let command = match &spec.run.command {
            Some(OneOrMany::Many(words)) => words.clone(),
            Some(OneOrMany::One(script)) => ["sh", "-c", script].map(String::from).into(),
            None => Vec::new(),
        };
        Self {
            command,
            keep_entry_point: spec.kubernetes.as_ref().and_then(|pod| pod.keep_entry_point),
            env,
            workdir: Some(spec.run.workdir.clone()),
        }
    }
}

fn variables(spec: &RawSpec) -> impl Iterator<Item = &RawPodVariable> {
    spec.kubernetes.iter().flat_map(|pod| &pod.env)
}

fn takes_all_keys(variable: &RawPodVariable) -> bool {
    variable.value.is_none() && variable.key.is_none()
}
