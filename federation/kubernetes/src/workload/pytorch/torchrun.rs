//! `nprocPerNode` and `elasticPolicy`, as the variables from which `torchrun` takes its defaults.

use std::collections::BTreeMap;

use specs::jobfile::{RawPodGang, RawPodVariable};

use crate::field::Field;
use crate::findings::Findings;
use crate::template::Template;

const ELASTIC_KEYS: &[&str] = &[
    "maxReplicas",
    "maxRestarts",
    "metrics",
    "minReplicas",
    "nProcPerNode",
    "rdzvBackend",
    "rdzvConf",
    "rdzvHost",
    "rdzvId",
    "rdzvPort",
    "standalone",
];
const PROCESSES: &str = "PET_NPROC_PER_NODE";
const ENDPOINT: &str = "PET_RDZV_ENDPOINT";
/// The operator's default port.
const PORT_DEFAULT: u64 = 23_456;

#[derive(Debug, Default)]
pub(super) struct TorchrunSettings {
    variables: BTreeMap<String, String>,
    /// It may refer to the job's port, which is known only on the node.
    endpoint: Option<String>,
}

pub(super) fn read(
    spec: &Field<'_>,
    gang: &mut RawPodGang,
    findings: &mut Findings,
) -> TorchrunSettings {
    let mut settings = TorchrunSettings::default();
    let count = processes(&spec.get("nprocPerNode"), findings);
    gang.processes_per_node = count.as_ref().and_then(|text| text.parse().ok());
    settings.set(PROCESSES, count);
    let policy = spec.get("elasticPolicy");
    if policy.exists() {
        findings.only(&policy, ELASTIC_KEYS);
        findings.ignore(&policy.get("metrics"));
        if findings.boolean(&policy.get("standalone")) == Some(true) {
            findings.ignore(&policy.get("standalone"));
        }
        settings.set(PROCESSES, processes(&policy.get("nProcPerNode"), findings));
        settings.set("PET_MAX_RESTARTS", findings.number(&policy.get("maxRestarts")));
        settings.set("PET_RDZV_ID", findings.text(&policy.get("rdzvId")));
        settings.read_rendezvous(spec, gang, findings);
    }
    settings
}

/// The number of nodes. An autoscaler would raise too few replicas to `minReplicas`.
pub(super) fn fixed_size(spec: &Field<'_>, replicas: u64, findings: &mut Findings) -> u64 {
    let least = findings.number(&spec.at("elasticPolicy.minReplicas"));
    let most = findings.number(&spec.at("elasticPolicy.maxReplicas"));
    if least.is_some() && most.is_some() && least > most {
        findings.error(&spec.at("elasticPolicy.minReplicas"), "is more than `maxReplicas`", "");
    }
    if least.into_iter().chain(most).any(|bound| bound != replicas) {
        findings.note(
            "the elastic job has a fixed size, which `--nodes` sets, unless you pass `--min-nodes`",
        );
    }
    replicas.max(least.unwrap_or(0))
}

impl TorchrunSettings {
    /// Replaces the container's variables of the same names, as the operator does.
    pub(super) fn add_to(&self, template: &mut Template) {
        template.spec.run.env.extend(self.variables.clone());
        if self.endpoint.is_some() {
            template.spec.run.env.remove(ENDPOINT);
            let name = Some(ENDPOINT.into());
            let value = self.endpoint.clone();
            template.options.env.push(RawPodVariable { name, value, ..RawPodVariable::default() });
        }
    }

    fn set(&mut self, name: &str, value: Option<impl ToString>) {
        self.variables.extend(value.map(|value| (name.into(), value.to_string())));
    }

    /// A gang of fixed size needs no server, which would exist only in the file's own cluster.
    fn read_rendezvous(&mut self, spec: &Field<'_>, gang: &RawPodGang, findings: &mut Findings) {
        let policy = spec.get("elasticPolicy");
        let backend = findings.text(&policy.get("rdzvBackend")).unwrap_or("c10d");
        let host = findings.text(&policy.get("rdzvHost"));
        let port = findings.number(&policy.get("rdzvPort"));
        let options = rendezvous_options(&policy.get("rdzvConf"), findings);
        let first = gang.first_host.clone().unwrap_or_else(|| format!("{}0", gang.host_prefix));
        self.endpoint = Some(format!("{first}:$(MASTER_PORT)"));
        let uses_etcd = backend.starts_with("etcd");
        if uses_etcd && !spec.get("pytorchReplicaSpecs").value.to_string().contains("etcd") {
            findings.note("the pods meet at the first of them, by `c10d`, and need no etcd");
            self.set("PET_RDZV_BACKEND", Some("c10d"));
            return;
        }
        self.set("PET_RDZV_BACKEND", Some(backend));
        self.set("PET_RDZV_CONF", options);
        if uses_etcd {
            self.endpoint =
                Some(format!("{}:{}", host.unwrap_or(&first), port.unwrap_or(PORT_DEFAULT)));
            let reason = "the pods name etcd themselves, so it must be reachable where they run";
            findings.warn(&policy.get("rdzvBackend"), reason, "use `c10d`, or pass `--no-spill`");
            return;
        }
        findings.ignore(&policy.get("rdzvHost"));
        findings.ignore(&policy.get("rdzvPort"));
    }
}

/// Returns none for one process per GPU, which is the default on every node.
fn processes(field: &Field<'_>, findings: &mut Findings) -> Option<String> {
    let number = field.value.as_number().map(ToString::to_string);
    let text = number.or_else(|| findings.text(field).map(String::from))?;
    if text == "cpu" || text.parse::<u32>().is_ok_and(|count| count > 0) {
        return Some(text);
    }
    if !matches!(text.as_str(), "auto" | "gpu") {
        findings.error(field, "must be `auto`, `cpu`, `gpu` or a number from 1", "");
    }
    None
}

fn rendezvous_options(list: &Field<'_>, findings: &mut Findings) -> Option<String> {
    let mut options = Vec::new();
    for item in findings.list(list) {
        findings.only(&item, &["key", "value"]);
        let key = findings.required_text(&item.get("key")).unwrap_or_default();
        let value = findings.text(&item.get("value")).unwrap_or_default();
        options.push(format!("{key}={value}"));
    }
    (!options.is_empty()).then(|| options.join(","))
}
