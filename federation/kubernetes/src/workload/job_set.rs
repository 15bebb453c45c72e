//! A JobSet with one group of workers. The pods of all its Jobs become one gang.

use specs::job::RETRIES_MAX;
use specs::jobfile::RawPodGang;
use specs::wire::agent::Cause;

use super::job::{JobSettings, positive};
use super::limits::Retries;
use super::pods;
use super::services::{GangServices, PodLabels};
use crate::field::Field;
use crate::findings::Findings;
use crate::template::{PodContext, Template};

const KEYS: &[&str] = &[
    "coordinator",
    "failurePolicy",
    "managedBy",
    "network",
    "replicatedJobs",
    "startupPolicy",
    "successPolicy",
    "suspend",
    "ttlSecondsAfterFinished",
    "volumeClaimPolicies",
];
const RULE_KEYS: &[&str] = &[
    "action",
    "name",
    "onJobFailureMessagePatterns",
    "onJobFailureReasons",
    "targetReplicatedJobs",
];
const ACTIONS: &[&str] = &["FailJobSet", "RestartJobSet", "RestartJobSetAndIgnoreMaxRestarts"];

/// An item of `replicatedJobs`.
#[derive(Debug)]
struct JobGroup<'a> {
    name: &'a str,
    replicas: u64,
    job: JobSettings<'a>,
}

pub(super) fn read(context: &PodContext<'_>, findings: &mut Findings) -> Option<Template> {
    let spec = context.workload.get("spec");
    findings.only(&spec, KEYS);
    for key in ["ttlSecondsAfterFinished", "managedBy"] {
        findings.ignore(&spec.get(key));
    }
    findings.only(&spec.get("startupPolicy"), &["startupPolicyOrder"]);
    let claims = spec.get("volumeClaimPolicies");
    if !claims.is_empty() {
        findings.error(
            &claims,
            "Spillway creates no claims",
            "name an existing claim in `volumes`",
        );
    }
    let mut group = JobGroup::read(&spec.get("replicatedJobs"), findings)?;
    if spec.get("replicatedJobs").items().len() == 1 {
        group.check_coordinator(&spec.get("coordinator"), findings);
    }
    group.check_success_policy(&spec.get("successPolicy"), findings);
    group.add_restarts(&spec.get("failurePolicy"), findings);
    let gang = group.gang(context, findings);
    let job = &group.job;
    if !job.is_simultaneous() {
        let parallelism = job.field.get("parallelism");
        if group.replicas > 1 {
            findings.error(&parallelism, "must equal `completions` with several `replicas`", "");
        }
        job.report_independent_pods(&parallelism, findings);
        return Some(job.to_array(context, findings));
    }
    let mut template = job.to_gang(context, findings);
    if group.replicas > 1 && template.spec.run.ends_with.is_some() {
        findings.error(&job.field.get("successPolicy"), "is supported only with `replicas: 1`", "");
    }
    template.spec.replicas.nodes = Some(job.completions.saturating_mul(group.replicas));
    template.options.gang = Some(gang);
    template.set_origin("spec.kubernetes.gang", &spec);
    Some(template)
}

impl<'a> JobGroup<'a> {
    fn read(list: &Field<'a>, findings: &mut Findings) -> Option<Self> {
        let groups = findings.list(list);
        let Some(field) = groups.first() else {
            findings.error(list, "needs one group of workers", "");
            return None;
        };
        if let Some(second) = groups.get(1) {
            let reason =
                format!("the JobSet has {} groups, and only one is supported", groups.len());
            findings.error(
                second,
                reason,
                "write a leader with workers as a PyTorchJob or an MPIJob",
            );
        }
        findings.only(field, &["groupName", "name", "replicas", "template"]);
        findings.only(&field.get("template"), &["metadata", "spec"]);
        findings.ignore(&field.at("template.metadata.annotations"));
        Some(Self {
            name: findings.required_text(&field.get("name")).unwrap_or_default(),
            replicas: positive(&field.get("replicas"), findings).unwrap_or(1),
            job: JobSettings::read(field.at("template.spec"), "Indexed", findings),
        })
    }

    fn gang(&self, context: &PodContext<'_>, findings: &mut Findings) -> RawPodGang {
        let network = context.workload.at("spec.network");
        findings.only(&network, &["enableDNSHostnames", "publishNotReadyAddresses", "subdomain"]);
        let has_own_service = findings.boolean(&network.get("enableDNSHostnames")) != Some(false);
        let subdomain = if has_own_service {
            network.get("subdomain")
        } else {
            self.job.field.at("template.spec.subdomain")
        };
        let subdomain = findings.text(&subdomain).filter(|name| !name.is_empty());
        let stem = pods::host_stem(&context.workload);
        let mut gang = pods::gang(context, &format!("-{}-", self.name));
        gang.subdomain = Some(subdomain.unwrap_or(&stem).into());
        // A single Job has no fixed size here, so that `--nodes` can change it.
        if self.replicas == 1 {
            gang.host_prefix.push_str("0-");
        } else {
            gang.pods_per_job = self.job.completions.try_into().ok();
        }
        let services = GangServices::find(context, &self.labels(&stem, 0), &self.labels(&stem, 1));
        services.add_to(&mut gang, findings);
        gang
    }

    fn labels(&self, job_set: &str, rank: u64) -> PodLabels {
        let job_index = rank / self.job.completions;
        PodLabels::of(&self.job.field.get("template"))
            .in_job(&format!("{job_set}-{}-{job_index}", self.name), rank % self.job.completions)
            .with(&["jobset.sigs.k8s.io/jobset-name"], job_set)
            .with(&["jobset.sigs.k8s.io/replicatedjob-name"], self.name)
            .with(&["jobset.sigs.k8s.io/job-index"], &job_index.to_string())
    }

    fn check_coordinator(&self, coordinator: &Field<'_>, findings: &mut Findings) {
        findings.only(coordinator, &["replicatedJob", "jobIndex", "podIndex"]);
        findings.one_of(&coordinator.get("replicatedJob"), &[self.name]);
        for (key, count) in [("jobIndex", self.replicas), ("podIndex", self.job.completions)] {
            if findings.number(&coordinator.get(key)).is_some_and(|index| index >= count) {
                findings.error(&coordinator.get(key), format!("must be less than {count}"), "");
            }
        }
    }

    fn check_success_policy(&self, policy: &Field<'_>, findings: &mut Findings) {
        findings.only(policy, &["operator", "targetReplicatedJobs"]);
        let operator = policy.get("operator");
        if findings.one_of(&operator, &["All", "Any"]) == Some("Any") && self.replicas > 1 {
            findings.error(&operator, "a gang succeeds only when all its Jobs have", "write `All`");
        }
    }

    /// Each restart of the JobSet gives its Jobs their retries again.
    fn add_restarts(&mut self, policy: &Field<'_>, findings: &mut Findings) {
        findings.only(policy, &["maxRestarts", "restartStrategy", "rules"]);
        let restarts_max = findings.number(&policy.get("maxRestarts")).unwrap_or(0);
        let rules = findings.list(&policy.get("rules"));
        for rule in &rules {
            findings.only(rule, RULE_KEYS);
            findings.one_of(&rule.get("action"), ACTIONS);
            findings.ignore(&rule.get("onJobFailureMessagePatterns"));
        }
        let after_exit = self.retries_after(Cause::Exit, &rules, restarts_max);
        let after_loss = self.retries_after(Cause::Node, &rules, restarts_max);
        self.job.retries = if after_exit == 0 && after_loss > 0 {
            Retries::after_losses(after_loss)
        } else {
            Retries::up_to(after_exit)
        };
    }

    fn retries_after(&self, cause: Cause, rules: &[Field<'_>], restarts_max: u64) -> u64 {
        let is_counted = self.job.retries.causes.contains(&cause);
        let reason = if is_counted { "BackoffLimitExceeded" } else { "PodFailurePolicy" };
        let rule = rules.iter().find(|rule| {
            let reasons = rule.get("onJobFailureReasons").items();
            rule.get("onJobFailureMessagePatterns").is_empty()
                && (reasons.is_empty() || reasons.iter().any(|it| it.as_str() == reason))
        });
        let restarts = match rule.map(|rule| rule.get("action").as_str()) {
            Some("FailJobSet") => 0,
            Some("RestartJobSetAndIgnoreMaxRestarts") => RETRIES_MAX.into(),
            _ => restarts_max,
        };
        let attempts = if is_counted { self.job.retries.count.saturating_add(1) } else { 1 };
        attempts.saturating_mul(restarts.saturating_add(1)) - 1
    }
}
