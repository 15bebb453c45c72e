//! What a PyTorchJob and an MPIJob have in common: roles and a run policy.

use super::limits::{Retries, read_deadline};
use crate::field::Field;
use crate::findings::Findings;
use crate::template::Template;

/// `runPolicy` and its fields, which older versions have directly in `spec`.
pub(super) const POLICY_KEYS: &[&str] = &[
    "runPolicy",
    "activeDeadlineSeconds",
    "backoffLimit",
    "cleanPodPolicy",
    "managedBy",
    "schedulingPolicy",
    "suspend",
    "ttlSecondsAfterFinished",
];

/// The pods of a master, a launcher or the workers.
#[derive(Debug, Clone)]
pub(super) struct Role<'a> {
    pub(super) replicas: u64,
    pub(super) restart_policy: Option<&'a str>,
    pub(super) field: Field<'a>,
    pub(super) template: Field<'a>,
}

impl<'a> Role<'a> {
    /// Returns none for an absent field.
    pub(super) fn read(field: &Field<'a>, findings: &mut Findings) -> Option<Self> {
        findings.only(field, &["replicas", "restartPolicy", "template"]);
        let policies = ["Always", "OnFailure", "Never", "ExitCode"];
        field.exists().then(|| Self {
            replicas: findings.number(&field.get("replicas")).unwrap_or(1),
            restart_policy: findings.one_of(&field.get("restartPolicy"), &policies),
            field: field.clone(),
            template: field.get("template"),
        })
    }
}

/// Sets the retries and the time limit.
pub(super) fn run_policy(
    spec: &Field<'_>,
    default_retries: u64,
    template: &mut Template,
    findings: &mut Findings,
) {
    findings.only(&spec.get("runPolicy"), &POLICY_KEYS[1..]);
    for key in ["ttlSecondsAfterFinished", "schedulingPolicy", "managedBy"] {
        findings.ignore(&policy_field(spec, key));
    }
    let cleaning = policy_field(spec, "cleanPodPolicy");
    if findings.text(&cleaning).is_some_and(|it| !["", "All", "None", "Running"].contains(&it)) {
        findings.warn(&cleaning, "is not `All`, `None` or `Running`, and has no effect", "");
    }
    let limit = findings.number(&policy_field(spec, "backoffLimit"));
    Retries::up_to(limit.unwrap_or(default_retries)).apply(template);
    read_deadline(&policy_field(spec, "activeDeadlineSeconds"), template, findings);
}

pub(super) fn policy_field<'a>(spec: &Field<'a>, key: &str) -> Field<'a> {
    let field = spec.get("runPolicy").get(key);
    if field.exists() { field } else { spec.get(key) }
}
