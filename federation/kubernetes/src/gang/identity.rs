//! The names and labels that a workload's controller would give a pod, as texts with references.

use specs::job::pod::gang::{
    GangKind, POD_HOST, POD_INDEX, POD_JOB_INDEX, POD_RESTARTS, POD_SUFFIX,
};
use specs::jobfile::{RawPodHost, Step};

use crate::field::Field;
use crate::template::Pod;

/// A file for `kubectl -n` has its namespace only in the domain names of its pods.
pub(crate) fn namespace(workload: &Field<'_>, documents: &[Field<'_>]) -> String {
    let own = workload.at("metadata.namespace").as_str();
    if !own.is_empty() && own.chars().all(is_name_character) {
        return own.into();
    }
    let text: String = documents.iter().map(|it| it.value.to_string()).collect();
    let stem = format!("{}-", host_stem(workload));
    let names = text.split(|c| !is_name_character(c)).filter(|word| word.starts_with(&stem));
    let mut domains = names.filter_map(|name| name.rsplit_once(".svc")?.0.rsplit_once('.'));
    domains.next().map_or("default", |(_, namespace)| namespace).into()
}

pub(super) fn reference(variable: &str) -> String {
    format!("$({variable})")
}

pub(super) fn host(pod: &Pod<'_>) -> RawPodHost {
    let qualified = pod.spec.value["setHostnameAsFQDN"].as_bool();
    if pod.context.gang.is_some() {
        return RawPodHost { qualified, ..RawPodHost::default() };
    }
    let name = match pod.spec.get("hostname").as_str() {
        _ if pod.context.is_indexed => format!("{}-$({POD_INDEX})", job_name(pod)),
        "" => pod_name(pod),
        own => own.into(),
    };
    RawPodHost {
        name: Some(name),
        subdomain: Some(pod.spec.get("subdomain").as_str().into()),
        namespace: Some(namespace(&pod.context.workload, pod.context.documents)),
        qualified,
    }
}

pub(super) fn pod_name(pod: &Pod<'_>) -> String {
    let workload = &pod.context.workload;
    match pod.context.gang {
        Some(GangKind::PyTorch | GangKind::Mpi) => reference(POD_HOST),
        Some(GangKind::Indexed) => format!("$({POD_HOST})-$({POD_SUFFIX})"),
        None if pod.context.is_indexed => {
            format!("{}-$({POD_INDEX})-$({POD_SUFFIX})", job_name(pod))
        }
        None if workload.kind() == "Pod" && !workload.object_name().is_empty() => job_name(pod),
        None => format!("{}-$({POD_SUFFIX})", job_name(pod)),
    }
}

/// The value of a label or an annotation that a controller adds.
pub(super) fn added_label(key: &str, pod: &Pod<'_>) -> Option<String> {
    let (domain, name) = key.split_once('/').unwrap_or(("", key));
    match [pod.context.workload.kind(), domain] {
        ["Job" | "JobSet", "" | "batch.kubernetes.io"] => match name {
            "job-name" => Some(job_name(pod)),
            "controller-uid" => Some(reference("SPILLWAY_JOB_ID")),
            _ => None,
        },
        ["JobSet", "jobset.sigs.k8s.io"] => job_set_label(name, pod),
        ["PyTorchJob" | "MPIJob", "training.kubeflow.org"] => kubeflow_label(name, pod),
        _ => None,
    }
}

fn job_set_label(name: &str, pod: &Pod<'_>) -> Option<String> {
    let workload = &pod.context.workload;
    let group = replicated_job(pod)?;
    match name {
        "jobset-name" => Some(host_stem(workload)),
        "jobset-uid" => Some(reference("SPILLWAY_JOB_ID")),
        "replicatedjob-name" => Some(group.get("name").as_str().into()),
        "replicatedjob-replicas" | "global-replicas" | "group-replicas" => {
            Some(group.value["replicas"].as_u64().unwrap_or(1).to_string())
        }
        "job-index" | "job-global-index" | "job-group-index" => Some(reference(POD_JOB_INDEX)),
        "restart-attempt" => Some(reference(POD_RESTARTS)),
        "coordinator" => coordinator(workload),
        _ => None,
    }
}

fn coordinator(workload: &Field<'_>) -> Option<String> {
    let coordinator = workload.at("spec.coordinator").value;
    let name = host_stem(workload);
    let group = coordinator["replicatedJob"].as_str()?;
    let job = coordinator["jobIndex"].as_u64().unwrap_or(0);
    let pod = coordinator["podIndex"].as_u64().unwrap_or(0);
    let subdomain = workload.at("spec.network.subdomain").value.as_str().unwrap_or(&name);
    Some(format!("{name}-{group}-{job}-{pod}.{subdomain}"))
}

fn kubeflow_label(name: &str, pod: &Pod<'_>) -> Option<String> {
    let workload = &pod.context.workload;
    let [_, _, Step::Key(role), ..] = pod.spec.location.steps_from(&workload.location)? else {
        return None;
    };
    let is_mpi = workload.kind() == "MPIJob";
    match name {
        "job-name" => Some(host_stem(workload)),
        "replica-index" => Some(reference(POD_INDEX)),
        "replica-type" => Some(role.to_lowercase()),
        "job-role" => Some(role.to_lowercase()).filter(|role| is_mpi || role == "master"),
        "operator-name" => {
            Some(if is_mpi { "mpi-operator" } else { "pytorchjob-controller" }.into())
        }
        _ => None,
    }
}

/// The name of the Job that would own the pod.
pub(super) fn job_name(pod: &Pod<'_>) -> String {
    let name = host_stem(&pod.context.workload);
    let Some(group) = replicated_job(pod) else { return name };
    let index = if pod.context.gang.is_some() { reference(POD_JOB_INDEX) } else { "0".into() };
    format!("{name}-{}-{index}", group.get("name").as_str())
}

fn replicated_job<'a>(pod: &Pod<'a>) -> Option<Field<'a>> {
    let mut groups = pod.context.workload.at("spec.replicatedJobs").items().into_iter();
    groups.find(|group| pod.spec.location.steps_from(&group.location).is_some())
}

/// The workload's name as the first part of a host name.
pub(crate) fn host_stem(workload: &Field<'_>) -> String {
    crate::metadata::name(workload).to_lowercase().replace(|c| !is_name_character(c), "-")
}

fn is_name_character(character: char) -> bool {
    matches!(character, 'a'..='z' | '0'..='9' | '-' | '.')
}
