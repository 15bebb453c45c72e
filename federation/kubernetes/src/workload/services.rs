//! The Services of a file by which the pods of a gang find each other.

use std::collections::BTreeMap;

use specs::jobfile::RawPodGang;

use crate::field::Field;
use crate::findings::Findings;
use crate::template::PodContext;

/// The labels of one pod, with those that its controller adds.
#[derive(Debug, Clone, Default)]
pub(super) struct PodLabels(BTreeMap<String, String>);

/// The Services that select the first pod of a workload.
#[derive(Debug, Default)]
pub(super) struct GangServices<'a> {
    /// These are headless, and also select the other pods.
    of_all: Vec<Field<'a>>,
    of_first: Vec<Field<'a>>,
}

impl PodLabels {
    pub(super) fn of(template: &Field<'_>) -> Self {
        let labels = template.at("metadata.labels").entries();
        Self(labels.iter().map(|label| (label.key().into(), label.as_str().into())).collect())
    }

    pub(super) fn with(mut self, keys: &[&str], value: &str) -> Self {
        self.0.extend(keys.iter().map(|key| ((*key).into(), value.into())));
        self
    }

    /// Adds the labels of a pod of an Indexed Job.
    pub(super) fn in_job(self, name: &str, index: u64) -> Self {
        self.with(&["job-name", "batch.kubernetes.io/job-name"], name)
            .with(&["batch.kubernetes.io/job-completion-index"], &index.to_string())
    }

    fn is_selected_by(&self, service: &Field<'_>) -> bool {
        let selector = service.at("spec.selector").entries();
        !selector.is_empty()
            && selector.iter().all(|it| self.0.get(it.key()).is_some_and(|own| own == it.as_str()))
    }
}

impl<'a> GangServices<'a> {
    pub(super) fn find(context: &PodContext<'a>, first: &PodLabels, second: &PodLabels) -> Self {
        let mut found = Self::default();
        let services = context.documents.iter().filter(|it| it.kind() == "Service");
        for service in services.filter(|it| first.is_selected_by(it)) {
            if !second.is_selected_by(service) {
                found.of_first.push(service.clone());
            } else if is_headless(service) {
                found.of_all.push(service.clone());
            }
        }
        found
    }

    pub(super) fn any(&self) -> Option<&Field<'a>> {
        self.of_all.first().or(self.of_first.first())
    }

    pub(super) fn headless_name(&self) -> Option<&'a str> {
        self.of_all.first().map(Field::object_name)
    }

    /// Adds their names to a gang whose subdomain is already set.
    pub(super) fn add_to(&self, gang: &mut RawPodGang, findings: &mut Findings) {
        for service in &self.of_all {
            findings.use_document(service);
            if gang.subdomain.as_deref() != Some(service.object_name()) {
                let reason = "is not the pods' `subdomain`, so this name does not resolve";
                findings.warn(&service.at("metadata.name"), reason, "use the pods' host names");
            }
        }
        for service in &self.of_first {
            findings.use_document(service);
            gang.first_services.push(service.object_name().into());
            if !is_headless(service) {
                report_forwarded_ports(service, findings);
            }
        }
    }
}

fn is_headless(service: &Field<'_>) -> bool {
    service.at("spec.clusterIP").as_str() == "None"
}

fn report_forwarded_ports(service: &Field<'_>, findings: &mut Findings) {
    for port in service.at("spec.ports").items() {
        let target = port.get("targetPort");
        if target.value.is_number() && target.value != port.get("port").value {
            let reason =
                "has no effect, because the Service's name leads directly to the first pod";
            findings.warn(&target, reason, "connect to the target port");
        }
    }
    if matches!(service.at("spec.type").as_str(), "NodePort" | "LoadBalancer") {
        findings.warn(&service.at("spec.type"), "exposes no port", "use `job port-forward`");
    }
}
