//! The objects that a Job owns besides its pods. Kubernetes deletes them with the Job.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Pod, PodSpec, Secret, Service, ServiceSpec};
use k8s_openapi::api::networking::v1::{
    NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPeer, NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::api::ObjectMeta;
use kube::{Resource, ResourceExt};
use specs::job::pod::{PodOptions, PodSource};

use super::manifest::{REQUEST_LABEL, TOKEN_KEY};
use super::pod::SECRET_PREFIX;
use super::tenants::TENANT_LABEL;

/// Returns true if a job refers to a Secret that may have an enrolment token.
pub(super) fn names_token(options: &PodOptions) -> bool {
    let volumes = options.volumes.iter().filter(|it| it.source == PodSource::Secret);
    let variables = options.variables.iter().filter(|it| it.source == PodSource::Secret);
    let passed = super::passed::object_names(options, PodSource::Secret);
    let of_account = options.objects.account_secrets.iter().map(|secret| &secret.name);
    let names = volumes.map(|it| &it.object).chain(variables.map(|it| &it.value)).chain(&passed);
    names.chain(of_account).any(|name| name.starts_with(SECRET_PREFIX))
}

/// Returns none if the Job itself has the token.
pub(super) fn secret(job: &Job, token: &str) -> Option<Secret> {
    let containers = pod_spec(job)?.containers.iter();
    let variables = containers.flat_map(|container| container.env.iter().flatten());
    let mut sources = variables.filter_map(|it| it.value_from.as_ref()?.secret_key_ref.as_ref());
    let name = sources.find(|source| source.name.starts_with(SECRET_PREFIX))?.name.clone();
    Some(Secret {
        metadata: ObjectMeta { name: Some(name), ..metadata(job) },
        immutable: Some(true),
        string_data: Some([(TOKEN_KEY.into(), token.into())].into()),
        ..Secret::default()
    })
}

/// The headless Service that gives the pods of a gang their DNS names.
pub(super) fn service(job: &Job) -> Option<Service> {
    let name = pod_spec(job)?.subdomain.clone().filter(|name| *name == job.name_any())?;
    let spec = ServiceSpec {
        cluster_ip: Some("None".into()),
        publish_not_ready_addresses: Some(true),
        selector: Some([(REQUEST_LABEL.into(), name)].into()),
        ..ServiceSpec::default()
    };
    Some(Service { metadata: metadata(job), spec: Some(spec), status: None })
}

/// The policy that admits only connections from the same tenant to the Job's pods.
pub(super) fn network_policy(job: &Job) -> Option<NetworkPolicy> {
    let pod_selector = Some(same_label(job, TENANT_LABEL)?);
    let tenant = NetworkPolicyPeer { pod_selector, ..NetworkPolicyPeer::default() };
    let spec = NetworkPolicySpec {
        pod_selector: Some(same_label(job, REQUEST_LABEL)?),
        policy_types: Some(vec!["Ingress".into()]),
        ingress: Some(vec![NetworkPolicyIngressRule { from: Some(vec![tenant]), ports: None }]),
        egress: None,
    };
    Some(NetworkPolicy { metadata: metadata(job), spec: Some(spec) })
}

/// A pod like those of the Job, for a dry run.
pub(super) fn trial_pod(job: &Job) -> Box<Pod> {
    let template = job.spec.as_ref().and_then(|spec| spec.template.metadata.clone());
    let metadata = ObjectMeta {
        name: Some(format!("{}-trial", job.name_any())),
        owner_references: metadata(job).owner_references,
        ..template.unwrap_or_default()
    };
    Box::new(Pod { metadata, spec: pod_spec(job).cloned(), status: None })
}

fn pod_spec(job: &Job) -> Option<&PodSpec> {
    job.spec.as_ref()?.template.spec.as_ref()
}

pub(super) fn metadata(job: &Job) -> ObjectMeta {
    ObjectMeta {
        name: job.metadata.name.clone(),
        labels: job.metadata.labels.clone(),
        owner_references: job.owner_ref(&()).map(|owner| vec![owner]),
        ..ObjectMeta::default()
    }
}

fn same_label(job: &Job, name: &str) -> Option<LabelSelector> {
    let labels = [(name.into(), job.labels().get(name)?.clone())];
    Some(LabelSelector { match_labels: Some(labels.into()), match_expressions: None })
}
