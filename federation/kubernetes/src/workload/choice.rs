//! Chooses the workload among the documents of a file.

use specs::jobfile::closest;

use crate::field::Field;
use crate::findings::Findings;

const SUPPORTED: &str = "Spillway runs a Job, Pod, PyTorchJob, MPIJob or JobSet";
/// These kinds start pods, as do all whose names end with `Job`.
const OTHER_WORKLOADS: &[&str] = &[
    "AppWrapper",
    "DaemonSet",
    "Deployment",
    "LeaderWorkerSet",
    "RayCluster",
    "RayService",
    "ReplicaSet",
    "ReplicationController",
    "SparkApplication",
    "StatefulSet",
    "Workflow",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkloadKind {
    Job,
    Pod,
    PyTorchJob,
    MpiJob,
    JobSet,
}

impl WorkloadKind {
    pub(super) fn of(document: &Field<'_>) -> Option<Self> {
        let kind = Self::named(document.kind())?;
        kind.versions().contains(&document.get("apiVersion").as_str()).then_some(kind)
    }

    fn named(name: &str) -> Option<Self> {
        match name {
            "Job" => Some(Self::Job),
            "Pod" => Some(Self::Pod),
            "PyTorchJob" => Some(Self::PyTorchJob),
            "MPIJob" => Some(Self::MpiJob),
            "JobSet" => Some(Self::JobSet),
            _ => None,
        }
    }

    /// The newest version is the first.
    fn versions(self) -> &'static [&'static str] {
        match self {
            Self::Job => &["batch/v1"],
            Self::Pod => &["v1"],
            Self::PyTorchJob => &[
                "kubeflow.org/v1",
                "kubeflow.org/v1beta2",
                "kubeflow.org/v1beta1",
                "kubeflow.org/v1alpha2",
            ],
            Self::MpiJob => &[
                "kubeflow.org/v2beta1",
                "kubeflow.org/v1",
                "kubeflow.org/v1alpha2",
                "kubeflow.org/v1alpha1",
            ],
            Self::JobSet => &["jobset.x-k8s.io/v1alpha2"],
        }
    }
}

/// Returns the first supported workload. Reports a file that has none, or several.
pub(crate) fn choose<'a>(documents: &[Field<'a>], findings: &mut Findings) -> Option<Field<'a>> {
    let workloads = documents.iter().filter(|it| starts_pods(it) && !has_owner(it, documents));
    let workloads: Vec<&Field<'a>> = workloads.collect();
    let chosen = workloads.iter().copied().find(|it| WorkloadKind::of(it).is_some());
    if workloads.is_empty() {
        let kind = documents.first()?.get("kind");
        let close =
            closest(kind.as_str(), ["Job", "Pod", "PyTorchJob", "MPIJob", "JobSet"].into_iter());
        let hint = close.map_or_else(|| SUPPORTED.into(), |it| format!("did you mean `{it}`?"));
        findings.error(&kind, "the file has no workload", hint);
    }
    for workload in workloads {
        findings.use_document(workload);
        match chosen {
            None => refuse_kind(workload, findings),
            Some(chosen) if chosen.location == workload.location => {}
            Some(chosen) => report_second(workload, chosen, findings),
        }
    }
    chosen.cloned()
}

fn starts_pods(document: &Field<'_>) -> bool {
    let kind = document.kind();
    WorkloadKind::named(kind).is_some() || kind.ends_with("Job") || OTHER_WORKLOADS.contains(&kind)
}

/// True for the pods in the output of `kubectl get jobs,pods`.
fn has_owner(document: &Field<'_>, documents: &[Field<'_>]) -> bool {
    document.at("metadata.ownerReferences").items().iter().any(|owner| {
        let name = owner.get("name").as_str();
        owner.kind() != document.kind()
            && documents.iter().any(|it| it.kind() == owner.kind() && it.object_name() == name)
    })
}

fn report_second(second: &Field<'_>, chosen: &Field<'_>, findings: &mut Findings) {
    let field = second.get("kind");
    if WorkloadKind::of(second).is_some() {
        let reason = format!("{} is a further workload, after {}", title(second), title(chosen));
        findings.error(&field, reason, "put each workload into a file of its own");
        return;
    }
    let hint = format!("if {} needs it, start it with `kubectl`", title(chosen));
    findings.warn(&field, format!("{} is not started", title(second)), hint);
}

fn title(document: &Field<'_>) -> String {
    let kind = document.kind().escape_debug();
    match document.object_name() {
        "" => format!("the {kind}"),
        name => format!("the {kind} `{}`", name.escape_debug()),
    }
}

fn refuse_kind(document: &Field<'_>, findings: &mut Findings) {
    let name = document.kind();
    let version = document.get("apiVersion");
    if version.as_str().contains("volcano") {
        let hint = "write its tasks as a PyTorchJob or an MPIJob";
        return findings.error(&version, "Volcano's Job is not supported", hint);
    }
    if let Some(kind) = WorkloadKind::named(name) {
        let reason = format!("the kind {name} is supported only as `{}`", kind.versions()[0]);
        findings.error(&version, reason, "");
        return;
    }
    let hint = match name {
        "TrainJob" => {
            "its pods are defined by a runtime in the cluster; write it as a PyTorchJob or a JobSet"
        }
        "CronJob" => "write its `jobTemplate` as a Job, and submit that from your own timer",
        "Deployment" | "ReplicaSet" | "StatefulSet" => {
            "to run its pods as a job, put its `template` into a Job"
        }
        _ => SUPPORTED,
    };
    findings.error(
        &document.get("kind"),
        format!("{} is not supported", name.escape_debug()),
        hint,
    );
}
