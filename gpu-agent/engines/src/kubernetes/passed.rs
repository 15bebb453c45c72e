//! Adds the fields that a job passes to its pod. They add to the operator's template, and replace
//! nothing in it.

mod merging;
mod scheduling;
mod security;
mod volumes;

use k8s_openapi::api::core::v1::PodSpec;
use serde_json::{Value, json};
use specs::job::pod::fields::{Fragment, amount_of};
use specs::job::pod::passed::{CONTAINER_LISTS, GPU_RESOURCE, items, references};
use specs::job::pod::{PodOptions, PodSource};
use specs::wire::engine::{PodRequest, RequestOrder};

use super::defaults::{push, set_default};
use super::options::KubernetesOptions;
use super::template::{quote_quantities, unknown_field};
use merging::{add, remove};
pub(super) use security::only_user;

pub(super) struct PassedFields<'a> {
    pub options: &'a KubernetesOptions,
    pub order: &'a RequestOrder,
    pub request: &'a PodRequest,
    /// The pod's `spec` in the operator's template.
    pub template: &'a Value,
    /// The label selector for the pods of this request.
    pub own_pods: Value,
}

impl PassedFields<'_> {
    /// The last init container of `pod` installs the agent, and stays the last.
    ///
    /// # Errors
    /// Why the job cannot have these fields here.
    pub(super) fn add_to(&self, pod: &mut Value) -> Result<(), String> {
        if self.request.options.passed.is_empty() {
            return Ok(());
        }
        let mut fragment = self.checked_fragment()?;
        set_default(&mut fragment["containers"], json!([{}]));
        security::confine(&mut fragment, self.template, self.options.shared_claim.is_some())?;
        security::check_name_resolution(&fragment, self.template)?;
        security::set_token(&mut fragment, self.template, pod)?;
        scheduling::confine(&mut fragment, &self.own_pods, pod);
        super::config_maps::redirect(&mut fragment, self.order);
        volumes::fit(&mut fragment, &self.request.options, pod)?;
        let main = pod["containers"][0].clone();
        volumes::name_job_container(&mut fragment, &main["name"]);

        let installer = pod["initContainers"].as_array_mut().and_then(Vec::pop);
        for container in items(&remove(&mut fragment, "initContainers")) {
            let mut container = self.completed(container, &main)?;
            inherit_resources(&mut container, &main);
            push(&mut pod["initContainers"], container);
        }
        push(&mut pod["initContainers"], installer.unwrap_or_default());
        let containers = remove(&mut fragment, "containers");
        for container in items(&containers).iter().skip(1) {
            push(&mut pod["containers"], self.completed(container, &main)?);
        }
        let own = without_set_resources(&containers[0], &main);
        add(&mut pod["containers"][0], &own, "containers[0]")?;
        add(pod, &fragment, "")
    }

    /// The controller has made the same check, but perhaps against earlier flags of this engine.
    fn checked_fragment(&self) -> Result<Value, String> {
        if self.order.user.is_none() {
            return Err("a guest cannot pass pod fields".into());
        }
        let fragment =
            Fragment::parse(&self.request.options.passed, self.order.shape.gpus_per_node);
        let obstacles = fragment.obstacles(&self.options.allowed_pod_fields);
        if !obstacles.is_empty() {
            return Err(obstacles.join("; "));
        }
        let mut value = fragment.value;
        let gpu_resource = &self.options.gpu_resource;
        for list in CONTAINER_LISTS.into_iter().filter(|_| gpu_resource != GPU_RESOURCE) {
            if items(&value[list]).iter().any(|it| amount_of(it, gpu_resource, 1) > 0) {
                return Err(format!("request GPUs as `{GPU_RESOURCE}`, not as `{gpu_resource}`"));
            }
        }
        quote_quantities(&mut value);
        let understood = serde_json::from_value::<PodSpec>(value.clone())
            .and_then(serde_json::to_value)
            .map_err(|error| format!("a passed pod field is invalid: {error}"))?;
        match unknown_field(&value, &understood) {
            Some(path) => Err(format!("`{}` is not a known field", path.trim_start_matches('.'))),
            None => Ok(value),
        }
    }

    /// An added container has no GPUs but those that it requests, and pulls as the job's does.
    fn completed(&self, passed: &Value, main: &Value) -> Result<Value, String> {
        let mut container = json!({
            "securityContext": security::inherited(main),
            "imagePullPolicy": main["imagePullPolicy"],
            "terminationMessagePolicy": "FallbackToLogsOnError",
        });
        add(&mut container, passed, passed["name"].as_str().unwrap_or_default())?;
        let gpus = amount_of(passed, GPU_RESOURCE, 1);
        if gpus == 0 {
            push(
                &mut container["env"],
                json!({ "name": "NVIDIA_VISIBLE_DEVICES", "value": "void" }),
            );
            return Ok(container);
        }
        for group in ["limits", "requests"] {
            let amounts = &mut container["resources"][group];
            remove(amounts, GPU_RESOURCE);
            amounts[&self.options.gpu_resource] = json!(gpus.to_string());
        }
        Ok(container)
    }
}

/// The names of the objects of one kind that a request's passed fields refer to.
pub(super) fn object_names(options: &PodOptions, source: PodSource) -> Vec<String> {
    let all = references(&options.passed_value());
    all.into_iter().filter(|it| it.source == source).map(|it| it.name).collect()
}

/// A quota may demand amounts. Those of the job cost nothing while its container waits.
fn inherit_resources(container: &mut Value, main: &Value) {
    for resource in ["cpu", "memory"] {
        if container["restartPolicy"] == "Always" || amount_of(container, resource, 1) > 0 {
            continue;
        }
        for group in ["limits", "requests"] {
            if let Some(amount) = main["resources"][group].get(resource) {
                container["resources"][group][resource] = amount.clone();
            }
        }
    }
}

/// The operator's amount of a device applies instead of the job's.
fn without_set_resources(passed: &Value, main: &Value) -> Value {
    let mut container = passed.clone();
    for group in ["/resources/limits", "/resources/requests"] {
        if let Some(amounts) = container.pointer_mut(group).and_then(Value::as_object_mut) {
            amounts.retain(|name, _| main["resources"]["limits"][name].is_null());
        }
    }
    container
}

#[cfg(test)]
mod tests;
