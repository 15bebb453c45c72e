//! A `batch/v1` Job becomes an array, or one gang if its pods find each other by name.

mod failure_policy;

use specs::job::pod::gang::GangKind;
use specs::wire::agent::Cause;

use super::limits::{Retries, read_deadline};
use super::services::{GangServices, PodLabels};
use super::{pods, waits};
use crate::field::Field;
use crate::findings::Findings;
use crate::template::{PodContext, Template};

const KEYS: &[&str] = &[
    "activeDeadlineSeconds",
    "backoffLimit",
    "backoffLimitPerIndex",
    "completionMode",
    "completions",
    "managedBy",
    "manualSelector",
    "maxFailedIndexes",
    "parallelism",
    "podFailurePolicy",
    "podReplacementPolicy",
    "selector",
    "successPolicy",
    "suspend",
    "template",
    "ttlSecondsAfterFinished",
];
/// A container that has one of these words probably expects other pods.
const DISTRIBUTED_WORDS: &[&str] =
    &["nnodes", "node_rank", "node-rank", "machine_rank", "master_addr", "rdzv"];

/// The `spec` of a Job, alone or in a JobSet.
#[derive(Debug)]
pub(super) struct JobSettings<'a> {
    pub(super) field: Field<'a>,
    pub(super) completions: u64,
    pub(super) parallelism: u64,
    pub(super) is_indexed: bool,
    pub(super) retries: Retries,
}

pub(super) fn read(context: &PodContext<'_>, findings: &mut Findings) -> Template {
    let settings = JobSettings::read(context.workload.get("spec"), "NonIndexed", findings);
    let name = context.workload.object_name();
    let labels = PodLabels::of(&settings.field.get("template"));
    let first = labels.clone().in_job(name, 0);
    let services = GangServices::find(context, &first, &labels.in_job(name, 1));
    let subdomain = settings.field.at("template.spec.subdomain");
    let evidence = [subdomain.clone(), settings.field.get("successPolicy")];
    let evidence = evidence.into_iter().find(|field| !field.is_empty());
    let Some(evidence) = evidence.or_else(|| services.any().map(|it| it.get("kind"))) else {
        settings.suggest_gang(findings);
        return settings.to_array(context, findings);
    };
    if !settings.is_indexed || !settings.is_simultaneous() {
        settings.report_independent_pods(&evidence, findings);
        return settings.to_array(context, findings);
    }
    let mut gang = pods::gang(context, "-");
    let written = Some(subdomain.as_str()).filter(|name| !name.is_empty());
    gang.subdomain = written.or(services.headless_name()).map(String::from);
    services.add_to(&mut gang, findings);
    let mut template = settings.to_gang(context, findings);
    template.options.gang = Some(gang);
    template.set_origin("spec.kubernetes.gang", &evidence);
    template
}

impl<'a> JobSettings<'a> {
    pub(super) fn read(field: Field<'a>, default_mode: &str, findings: &mut Findings) -> Self {
        findings.only(&field, KEYS);
        for key in ["ttlSecondsAfterFinished", "managedBy"] {
            findings.ignore(&field.get(key));
        }
        // A retry always waits for the end of the attempt before it, which satisfies both.
        findings.one_of(&field.get("podReplacementPolicy"), &["TerminatingOrFailed", "Failed"]);
        if findings.boolean(&field.get("manualSelector")) == Some(true) {
            findings.ignore(&field.get("selector"));
        }
        let mode = findings.one_of(&field.get("completionMode"), &["Indexed", "NonIndexed"]);
        let parallelism = positive(&field.get("parallelism"), findings).unwrap_or(1);
        Self {
            // Without `completions`, each of the parallel pods runs once.
            completions: positive(&field.get("completions"), findings).unwrap_or(parallelism),
            parallelism,
            is_indexed: mode.unwrap_or(default_mode) == "Indexed",
            retries: failure_policy::retries(&field, findings),
            field,
        }
    }

    pub(super) fn is_simultaneous(&self) -> bool {
        self.parallelism >= self.completions
    }

    pub(super) fn to_array(&self, context: &PodContext<'a>, findings: &mut Findings) -> Template {
        let mut template = self.read_template(context, None, findings);
        template.spec.array.count = Some(self.completions);
        template.spec.array.max_running = (!self.is_simultaneous()).then_some(self.parallelism);
        template.set_origin("spec.array.count", &self.size_field());
        template.set_origin("spec.array.maxRunning", &self.field.get("parallelism"));
        let failures = self.field.get("maxFailedIndexes");
        if findings.number(&failures).is_some_and(|most| most < self.completions - 1) {
            findings.warn(&failures, "has no effect: failed elements do not stop the others", "");
        }
        let success = self.field.get("successPolicy");
        if !success.is_empty() && self.completions > 1 {
            let reason = "cannot end pods that run as independent jobs";
            findings.error(&success, reason, "remove it, or run all indexes at once");
        }
        template
    }

    /// The caller adds the host names.
    pub(super) fn to_gang(&self, context: &PodContext<'a>, findings: &mut Findings) -> Template {
        waits::skip(&self.field.get("template"), &context.workload, findings);
        let mut template = self.read_template(context, Some(GangKind::Indexed), findings);
        template.spec.replicas.nodes = Some(self.completions);
        template.set_origin("spec.replicas.nodes", &self.size_field());
        let failures = self.field.get("maxFailedIndexes");
        if findings.number(&failures).is_some_and(|most| most > 0) {
            findings.warn(&failures, "has no effect: one failed pod stops the whole gang", "");
        }
        if self.succeeds_with_first(findings) {
            template.spec.run.ends_with = Some("first".into());
        }
        template
    }

    pub(super) fn report_independent_pods(&self, evidence: &Field<'_>, findings: &mut Findings) {
        if self.completions > 1 {
            let reason = "the pods run as independent jobs, and cannot find each other by name";
            let hint =
                "for one gang, set `completionMode: Indexed`, and `parallelism` to `completions`";
            findings.warn(evidence, reason, hint);
        }
    }

    fn read_template(
        &self,
        context: &PodContext<'a>,
        gang: Option<GangKind>,
        findings: &mut Findings,
    ) -> Template {
        let context = PodContext { is_indexed: self.is_indexed, gang, ..context.clone() };
        let mut template = pods::read(&self.field.get("template"), &context, findings);
        let mut retries = self.retries.clone();
        // A Job replaces a pod that has reached the pod's own deadline.
        if template.spec.time.limit.is_some() && retries.causes.contains(&Cause::Exit) {
            retries.causes.push(Cause::TimeLimit);
        }
        retries.apply(&mut template);
        read_deadline(&self.field.get("activeDeadlineSeconds"), &mut template, findings);
        template
    }

    fn size_field(&self) -> Field<'a> {
        let completions = self.field.get("completions");
        if completions.exists() { completions } else { self.field.get("parallelism") }
    }

    fn succeeds_with_first(&self, findings: &mut Findings) -> bool {
        let policy = self.field.get("successPolicy");
        findings.only(&policy, &["rules"]);
        let mut has_leader = false;
        for rule in findings.list(&policy.get("rules")) {
            findings.only(&rule, &["succeededIndexes", "succeededCount"]);
            let indexes = findings.text(&rule.get("succeededIndexes"));
            let needs_all = match findings.number(&rule.get("succeededCount")) {
                Some(count) => count == self.completions,
                None => indexes == Some(&format!("0-{}", self.completions - 1)),
            };
            if indexes == Some("0") {
                has_leader = true;
            } else if !needs_all {
                let reason = "a gang succeeds with its first pod, or with all";
                findings.error(
                    &rule,
                    reason,
                    "write `succeededIndexes: \"0\"`, or remove the rule",
                );
            }
        }
        has_leader && self.completions > 1
    }

    fn suggest_gang(&self, findings: &mut Findings) {
        let text = self.field.at("template.spec.containers").value.to_string().to_ascii_lowercase();
        let is_distributed = DISTRIBUTED_WORDS.iter().any(|word| text.contains(word));
        if is_distributed && self.is_indexed && self.is_simultaneous() && self.completions > 1 {
            let reason = "without a `subdomain`, the pods run as independent jobs";
            let hint = format!("if they train together, pass `--nodes {}`", self.completions);
            findings.warn(&self.field.get("completionMode"), reason, hint);
        }
    }
}

/// Reports zero, and then treats the field as absent.
pub(super) fn positive(field: &Field<'_>, findings: &mut Findings) -> Option<u64> {
    let number = findings.number(field)?;
    if number == 0 {
        findings.error(field, "must be at least 1", "");
        return None;
    }
    Some(number)
}
