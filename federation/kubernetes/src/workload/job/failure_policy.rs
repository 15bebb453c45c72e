//! The retries of a Job. Spillway's retries do not tell exit codes apart, so a rule for some codes
//! is approximated by fewer retries.

use serde_json::json;
use specs::wire::agent::Cause;

use crate::field::Field;
use crate::findings::Findings;
use crate::workload::limits::{RETRIES_DEFAULT, Retries};

pub(super) fn retries(job: &Field<'_>, findings: &mut Findings) -> Retries {
    let limits = ["backoffLimit", "backoffLimitPerIndex"].map(|key| findings.number(&job.get(key)));
    let mut retries = Retries::up_to(limits.into_iter().flatten().min().unwrap_or(RETRIES_DEFAULT));
    let policy = job.get("podFailurePolicy");
    findings.only(&policy, &["rules"]);
    let mut on_disruption = None;
    for rule in findings.list(&policy.get("rules")) {
        findings.only(&rule, &["name", "action", "onExitCodes", "onPodConditions"]);
        let action =
            findings.one_of(&rule.get("action"), &["FailJob", "FailIndex", "Ignore", "Count"]);
        let action = action.unwrap_or("Count");
        read_exit_codes(&rule.get("onExitCodes"), action, &mut retries, findings);
        if names_disruption(&rule.get("onPodConditions"), findings) {
            on_disruption.get_or_insert(action);
        }
    }
    match on_disruption {
        // A job without any retry would not survive an eviction.
        Some("Ignore") if retries.count == 0 => return Retries::after_losses(RETRIES_DEFAULT),
        Some("FailJob" | "FailIndex") => retries.causes.retain(|cause| *cause == Cause::Exit),
        _ => {}
    }
    retries
}

fn read_exit_codes(
    codes: &Field<'_>,
    action: &str,
    retries: &mut Retries,
    findings: &mut Findings,
) {
    findings.only(codes, &["containerName", "operator", "values"]);
    let operator = findings.one_of(&codes.get("operator"), &["In", "NotIn"]);
    if codes.is_empty() || action == "Count" {
        return;
    }
    if action == "Ignore" {
        findings.warn(codes, "these exit codes count towards `backoffLimit` like all others", "");
        return;
    }
    retries.causes.retain(|cause| *cause != Cause::Exit);
    let covers_all = operator == Some("NotIn") && *codes.get("values").value == json!([0]);
    if !covers_all && retries.count > 0 {
        let reason = "retries do not tell exit codes apart, so no failed command is retried";
        findings.warn(codes, reason, "remove the rule to retry after every exit code");
    }
}

fn names_disruption(conditions: &Field<'_>, findings: &mut Findings) -> bool {
    let mut is_named = false;
    for condition in findings.list(conditions) {
        findings.only(&condition, &["type", "status"]);
        let is_true = matches!(condition.get("status").as_str(), "" | "True");
        if is_true && condition.get("type").as_str() == "DisruptionTarget" {
            is_named = true;
        } else {
            findings.ignore(conditions);
        }
    }
    is_named
}
