//! A PyTorchJob. Its master, or else its first worker, becomes the first node of a gang.

mod torchrun;

use specs::jobfile::{RawPodGang, RawSpec};

use super::combine::{self, RolePod};
use super::kubeflow::{self, POLICY_KEYS, Role};
use super::limits::{RETRIES_DEFAULT, Retries};
use super::services::{GangServices, PodLabels};
use super::{pods, waits};
use crate::field::Field;
use crate::findings::Findings;
use crate::pod;
use crate::template::{PodContext, Template};

const KEYS: &[&str] = &["pytorchReplicaSpecs", "nprocPerNode", "elasticPolicy"];
const ROLES: &[&str] = &["Master", "Worker"];

pub(super) fn read(context: &PodContext<'_>, findings: &mut Findings) -> Option<Template> {
    let spec = context.workload.get("spec");
    findings.only(&spec, &[KEYS, POLICY_KEYS].concat());
    let roles = read_roles(&spec.get("pytorchReplicaSpecs"), findings);
    let first = roles.first()?;
    let last = roles.last()?;
    let mut gang = gang(context, first, last, findings);
    let settings = torchrun::read(&spec, &mut gang, findings);
    let mut role_pods = roles.iter().map(|role| {
        waits::skip(&role.template, &context.workload, findings);
        let mut template = pods::read(&role.template, context, findings);
        settings.add_to(&mut template);
        template.options.gang = Some(gang.clone());
        RolePod { pod: pod::parts(&role.template, context), template }
    });
    let first_pod = role_pods.next()?;
    let mut template = match role_pods.next() {
        Some(workers) => with_master(&first_pod, workers, findings),
        None => first_pod.template,
    };
    let replicas = roles.iter().map(|role| role.replicas).fold(0, u64::saturating_add);
    template.spec.replicas.nodes = Some(torchrun::fixed_size(&spec, replicas, findings));
    template.set_origin("spec.replicas.nodes", &last.field.get("replicas"));
    template.set_origin("spec.kubernetes.gang", &first.field);
    kubeflow::run_policy(&spec, RETRIES_DEFAULT, &mut template, findings);
    for role in &roles {
        read_restart_policy(role, &mut template, findings);
    }
    // By default, the operator lets the workers finish after the master has succeeded.
    let cleaning = kubeflow::policy_field(&spec, "cleanPodPolicy").as_str();
    if is_master(first) && matches!(cleaning, "All" | "Running") {
        template.spec.run.ends_with = Some("first".into());
    }
    Some(template)
}

/// Returns the roles that have pods, with the master first. The operator accepts names in any case.
fn read_roles<'a>(specs: &Field<'a>, findings: &mut Findings) -> Vec<Role<'a>> {
    let mut entries = findings.mapping(specs);
    let mut roles = Vec::new();
    for name in ROLES {
        let position = entries.iter().position(|it| it.key().eq_ignore_ascii_case(name));
        let role = position.and_then(|nth| Role::read(&entries.remove(nth), findings));
        roles.extend(role.filter(|role| role.replicas > 0));
    }
    for entry in &entries {
        findings.unknown(entry, ROLES);
    }
    match roles.first() {
        None => {
            findings.error(specs, "needs a `Master` or a `Worker` with at least one replica", "")
        }
        Some(role) if is_master(role) && role.replicas > 1 => {
            findings.error(&role.field.get("replicas"), "must be 1", "add the others to `Worker`");
        }
        Some(_) => {}
    }
    roles
}

fn is_master(role: &Role<'_>) -> bool {
    role.field.key().eq_ignore_ascii_case("Master")
}

fn gang(
    context: &PodContext<'_>,
    first: &Role<'_>,
    last: &Role<'_>,
    findings: &mut Findings,
) -> RawPodGang {
    let stem = pods::host_stem(&context.workload);
    let mut gang = pods::gang(context, "-worker-");
    gang.first_host = is_master(first).then(|| format!("{stem}-master-0"));
    let second = if is_master(last) { PodLabels::default() } else { labels(last, &stem, "1") };
    GangServices::find(context, &labels(first, &stem, "0"), &second).add_to(&mut gang, findings);
    gang
}

fn labels(role: &Role<'_>, job: &str, index: &str) -> PodLabels {
    let name = role.field.key().to_ascii_lowercase();
    PodLabels::of(&role.template)
        .with(&["training.kubeflow.org/job-name", "pytorch-job-name", "job-name"], job)
        .with(&["training.kubeflow.org/replica-type", "pytorch-replica-type"], &name)
        .with(&["training.kubeflow.org/job-role", "job-role"], &name)
        .with(&["training.kubeflow.org/replica-index", "pytorch-replica-index"], index)
}

fn with_master(master: &RolePod<'_>, workers: RolePod<'_>, findings: &mut Findings) -> Template {
    let variables = workers.pod.container.get("env");
    let mut template = combine::unite(master, workers, findings);
    let mut spec = whole_spec(&template);
    if let Err(reason) = spec.set_first_node(&whole_spec(&master.template)) {
        findings.error(&master.pod.container.get("env"), &reason, "");
        findings.error(&variables, reason, "");
    }
    template.options = spec.kubernetes.take().unwrap_or_default();
    template.spec = spec;
    template
}

fn whole_spec(template: &Template) -> RawSpec {
    RawSpec { kubernetes: Some(template.options.clone()), ..template.spec.clone() }
}

/// A retry restarts all roles, so each of them can forbid it.
fn read_restart_policy(role: &Role<'_>, template: &mut Template, findings: &mut Findings) {
    match role.restart_policy {
        Some("Never") => {}
        Some("ExitCode") => {
            let reason = "retries do not tell exit codes apart, so no failed command is retried";
            let hint = "write `OnFailure` to retry after every exit code";
            findings.warn(&role.field.get("restartPolicy"), reason, hint);
        }
        Some("Always") => {
            return findings.note("a pod that has succeeded is not restarted, despite `Always`");
        }
        _ => return,
    }
    Retries::after_losses(template.spec.retry.max.unwrap_or_default()).apply(template);
}
