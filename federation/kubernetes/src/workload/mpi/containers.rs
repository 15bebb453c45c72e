//! The init containers, further containers and probes of the two roles.

use serde_json::{Value, json};

use super::commands;
use crate::field::Field;
use crate::findings::Findings;
use crate::template::{Pod, Template};

/// The operator adds these volumes, with the host file and the keys.
const OPERATOR_VOLUMES: [&str; 3] = ["mpi-job-config", "mpi-job-kubectl", "ssh-auth"];
/// Each pod has its own copy of such a volume.
const PRIVATE_VOLUMES: [&str; 5] = ["configMap", "downwardAPI", "emptyDir", "projected", "secret"];

/// The `command` and the `args` of a container.
pub(crate) fn words(container: &Field<'_>) -> Vec<String> {
    let items = [container.get("command").items(), container.get("args").items()].concat();
    items.iter().map(|item| item.as_str().into()).collect()
}

/// Such a probe would never succeed.
pub(super) fn ignore_sshd_probes(container: &Field<'_>, findings: &mut Findings) {
    for key in ["livenessProbe", "readinessProbe", "startupProbe"] {
        let probe = container.get(key);
        let command = words(&probe.get("exec"));
        let names_sshd = command.iter().any(|word| word.contains("ssh"));
        if probe.get("tcpSocket").exists() || names_sshd || commands::probes_sshd(&command) {
            findings.ignore(&probe);
            findings.mark_handled(&probe);
        }
    }
}

/// An init container of the launcher would run in each worker's pod, before any worker runs.
pub(super) fn review_init_containers(
    launcher: &Pod<'_>,
    workers: Option<&Pod<'_>>,
    findings: &mut Findings,
) {
    let of_workers = workers.map(|pod| pod.spec.get("initContainers").items()).unwrap_or_default();
    for container in launcher.spec.get("initContainers").items() {
        let name = container.get("name").as_str();
        let mounts = container.get("volumeMounts").items();
        let twin = of_workers.iter().find(|other| other.get("name").as_str() == name);
        let hint = "move its work to the launcher's command";
        if commands::only_waits(&words(&container)) {
            findings.note(format!(
                "the launcher's init container `{name}` only waits, so it does not run"
            ));
        } else if needs_workers(&container) {
            findings.error(
                &container,
                "uses the workers or their host file before they exist",
                hint,
            );
        } else if workers.is_none() || twin.is_some_and(|twin| twin.value == container.value) {
            continue;
        } else if twin.is_some() {
            findings.error(
                &container,
                "differs from the workers' init container of that name",
                "rename it",
            );
        } else if mounts.iter().any(|mount| is_shared_and_writable(mount, launcher)) {
            findings.error(
                &container,
                "would write to a shared volume from each worker's pod",
                hint,
            );
        } else {
            findings.warn(
                &container,
                "runs in the pod of each worker",
                format!("if it must run once, {hint}"),
            );
            continue;
        }
        findings.mark_handled(&container);
    }
}

/// Gives both roles all init containers, and the launcher the workers' other containers and hooks.
pub(super) fn share(launcher: &mut Template, workers: &mut Template) {
    if launcher.options.passed.is_none() && workers.options.passed.is_none() {
        return;
    }
    let own = launcher.options.passed.get_or_insert_with(|| json!({}));
    let other = workers.options.passed.get_or_insert_with(|| json!({}));
    let mut all = items(&other["initContainers"]).to_vec();
    let added = items(&own["initContainers"]).iter();
    all.extend(added.filter(|it| !items(&other["initContainers"]).contains(it)).cloned());
    if !all.is_empty() {
        own["initContainers"] = json!(all);
        other["initContainers"] = json!(all);
    }
    let Some((main, further)) = items(&other["containers"]).split_first() else { return };
    let mut containers = items(&own["containers"]).to_vec();
    if containers.len() <= 1 {
        containers.resize(1, json!({}));
        containers.extend_from_slice(further);
    }
    for key in ["lifecycle", "livenessProbe", "startupProbe"] {
        if let Some(hook) = main.get(key)
            && let Value::Object(fields) = &mut containers[0]
        {
            fields.entry(key).or_insert_with(|| hook.clone());
        }
    }
    own["containers"] = json!(containers);
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn needs_workers(container: &Field<'_>) -> bool {
    let mounts = container.get("volumeMounts").items();
    mounts.iter().any(|mount| OPERATOR_VOLUMES.contains(&mount.get("name").as_str()))
        || words(container).iter().any(|word| word.contains("-worker-"))
}

fn is_shared_and_writable(mount: &Field<'_>, pod: &Pod<'_>) -> bool {
    let mut volumes = items(&pod.spec.value["volumes"]).iter();
    let volume = volumes.find(|volume| volume["name"] == mount.value["name"]);
    let is_shared =
        volume.is_some_and(|it| PRIVATE_VOLUMES.iter().all(|key| it.get(key).is_none()));
    is_shared && mount.value["readOnly"] != true
}
