//! Reads pod affinities and spread constraints.
//!
//! An engine applies these rules only among the pods of one gang. A rule about other pods would let
//! a tenant find the machines of other tenants, or keep those tenants off a machine.

use serde_json::Value;
use specs::job::pod::fields::REQUIRED;

use crate::field::Field;
use crate::findings::Findings;
use crate::template::Pod;

/// The controllers of workloads label their pods under these prefixes.
const GENERATED: [&str; 6] = [
    "job-name",
    "controller-uid",
    "batch.kubernetes.io/",
    "training.kubeflow.org/",
    "jobset.sigs.k8s.io/",
    "mpi-job-",
];

/// The labels that the pods of a workload have in Kubernetes.
struct OwnLabels<'a> {
    workload_name: &'a str,
    /// Each role has one mapping.
    written: Vec<&'a Value>,
}

pub(super) fn read(pod: &Pod<'_>, findings: &mut Findings) {
    let own = OwnLabels::of(pod);
    let affinity = pod.spec.at("affinity.podAffinity");
    let anti_affinity = pod.spec.at("affinity.podAntiAffinity");
    let mut rules = anti_affinity.get(REQUIRED).items();
    for term in affinity.get(REQUIRED).items() {
        if own.are_selected_by(&term) {
            rules.push(term);
            continue;
        }
        let reason =
            "requires a place near the pods of another workload, which a job cannot select";
        findings.error(&term, reason, "select their nodes with `nodeSelector`, or remove it");
        findings.mark_handled(&term);
    }
    for constraint in pod.spec.get("topologySpreadConstraints").items() {
        if constraint.get("whenUnsatisfiable").as_str() != "ScheduleAnyway" {
            rules.push(constraint);
            continue;
        }
        findings.ignore_as("preferred topologySpreadConstraints");
        findings.mark_handled(&constraint);
    }
    for rule in rules.iter().filter(|it| pod.context.gang.is_none() || !own.are_selected_by(it)) {
        let reason = "is ignored, because such a rule applies only among the pods of one gang";
        findings.warn(rule, reason, "to keep other GPU jobs off a node, request all of its GPUs");
        findings.mark_handled(rule);
    }
}

impl<'a> OwnLabels<'a> {
    fn of(pod: &Pod<'a>) -> Self {
        let workload = &pod.context.workload;
        let roles = workload.get("spec").entries().into_iter().flat_map(|it| it.entries());
        let labels = roles.map(|role| role.at("template.metadata.labels")).filter(Field::exists);
        let written = labels.chain([pod.metadata.get("labels")]).map(|it| it.value).collect();
        Self { workload_name: workload.object_name(), written }
    }

    fn are_selected_by(&self, rule: &Field<'_>) -> bool {
        let selector = rule.get("labelSelector");
        selector.exists() && self.written.iter().any(|labels| self.match_all(labels, &selector))
    }

    fn match_all(&self, labels: &Value, selector: &Field<'_>) -> bool {
        let equal = selector.get("matchLabels").entries();
        let expressions = selector.get("matchExpressions").items();
        equal.iter().all(|label| self.has(labels, label.key(), label.as_str()))
            && expressions.iter().all(|expression| self.match_one(labels, expression))
    }

    fn match_one(&self, labels: &Value, expression: &Field<'_>) -> bool {
        let key = expression.get("key").as_str();
        let values = expression.get("values").items();
        let has_value = values.iter().any(|value| self.has(labels, key, value.as_str()));
        let has_key = !labels[key].is_null() || is_generated(key);
        match expression.get("operator").as_str() {
            "In" => has_value,
            "NotIn" => !has_value,
            "Exists" => has_key,
            "DoesNotExist" => !has_key,
            _ => false,
        }
    }

    fn has(&self, labels: &Value, key: &str, value: &str) -> bool {
        if labels[key] == value {
            return true;
        }
        // The Jobs of a JobSet have its name as their prefix.
        let name = key.rsplit('/').next().unwrap_or(key);
        let names_workload = ["job-name", "jobset-name", "mpi-job-name"].contains(&name);
        is_generated(key) && (!names_workload || value.starts_with(self.workload_name))
    }
}

fn is_generated(key: &str) -> bool {
    GENERATED.iter().any(|prefix| key.starts_with(prefix))
}
