//! Converts a job to a job file that `federation job run` would parse as the same job.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use specs::gpu::BurnInTier;
use specs::job::expose::ExposeSpec;
use specs::job::pod::gang::{PodGang, PodHost};
use specs::job::pod::resources::PodAmounts;
use specs::job::pod::{PodOptions, PodSource, PodVariable};
use specs::job::progress::ProgressPolicy;
use specs::job::script_resources::ScriptResources;
use specs::job::secrets::SecretUse;
use specs::job::{
    JobFeature, JobSpec, LimitSignal, NodeRequirements, RETRY_CAUSES, ResumePolicy, SIGNALS,
    TopologyLevel, bit_of,
};
use specs::jobfile::{API_VERSION, KIND, RawConfigMap};
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::Cause;

use super::job_files;
use crate::display::{self, moment};

/// Whether the values of environment variables are shown. They may be secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnvValues {
    Shown,
    /// Replaced by null.
    Hidden,
}

/// The script of a command of the form `/bin/sh -c SCRIPT`.
pub fn script(spec: &JobSpec) -> Option<&str> {
    match spec.command.as_slice() {
        [shell, flag, script]
            if shell == "/bin/sh" && flag == "-c" && !script.trim().is_empty() =>
        {
            Some(script)
        }
        _ => None,
    }
}

fn signal(signal: LimitSignal) -> Value {
    let name = SIGNALS.iter().find(|(_, number)| *number == signal.number).map(|it| it.0);
    json!({ "name": name, "before": span(signal.before) })
}

fn expose(expose: &ExposeSpec) -> Value {
    let personal = expose.is_personal.then_some(true);
    json!({
        "name": expose.name.as_str(),
        "ready": non_empty(&expose.ready),
        "personal": personal,
        "localHost": expose.wants_local_host.then_some(true),
        "ownLogin": expose.has_own_login.then_some(true),
    })
}

fn resume(resume: ResumePolicy) -> Value {
    json!({ "scope": resume.scope(), "minRun": span(resume.min_run) })
}

/// A span in the notation of job files: `1h30m`.
pub fn span(span: Millis) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s"), (1, "ms")];
    let mut left = span.0;
    let mut text = String::new();
    for (unit, name) in units {
        if left >= unit {
            text += &format!("{}{name}", left / unit);
            left %= unit;
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}

/// An amount of memory in the notation of job files: `64Gi`.
pub fn mebibytes(mib: u64) -> String {
    let units = [(1 << 20, "Ti"), (1 << 10, "Gi")];
    let whole = units.into_iter().find(|(unit, _)| mib.is_multiple_of(*unit));
    let (unit, name) = whole.unwrap_or((1, "Mi"));
    format!("{}{name}", mib / unit)
}

/// The causes to which retries are limited. Empty for the default set.
pub fn retry_causes(spec: &JobSpec) -> Vec<&'static str> {
    let causes = RETRY_CAUSES.into_iter().filter(|cause| spec.retry_on & bit_of(*cause) != 0);
    causes.map(Cause::as_str).collect()
}

fn non_zero(number: u32) -> Option<u32> {
    (number > 0).then_some(number)
}

fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

fn pruned(mut value: Value) -> Value {
    prune(&mut value);
    value
}

/// Removes nulls, empty objects and empty arrays.
fn prune(value: &mut Value) {
    let Value::Object(fields) = value else { return };
    fields.values_mut().for_each(prune);
    fields.retain(|_, value| match value {
        Value::Null => false,
        Value::Object(fields) => !fields.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => true,
    });
}

/// The job file as a JSON tree. Every value that the job determines is written out.
pub fn as_file(spec: &JobSpec, values: EnvValues) -> Value {
    let needs: &NodeRequirements = &spec.needs;
    let (within, by) = spec.deadline.map_or((None, None), |deadline| match deadline.by {
        Timestamp::ZERO => (Some(span(deadline.within)), None),
        by => (None, Some(moment(by))),
    });
    let data = spec.data.iter().map(|it| {
        let size = (it.bytes > 0).then(|| mebibytes(it.bytes >> 20));
        let to = job_files::mount_of(spec, &it.name).map(|mount| &mount.to);
        pruned(json!({ "name": it.name.as_str(), "to": to, "size": size }))
    });
    let mut file = json!({
        "apiVersion": API_VERSION,
        "kind": KIND,
        "metadata": { "name": spec.name(), "labels": spec.labels },
        "spec": {
            "class": spec.class.as_str(),
            "priority": spec.priority,
            "account": spec.account.as_ref().map(ToString::to_string),
            "preemptible": spec.preemptible,
            "resume": spec.resume.map(resume),
            "after": display::texts(&spec.after.all),
            "reservation": spec.reservation.as_ref().map(ToString::to_string),
            "notify": display::texts(&spec.notify_events()),
            "replicas": replicas(spec, (!spec.launch.spawns_ranks).then_some(spec.tasks_per_node)),
            "resources": node_resources(spec),
            "array": {
                "count": (spec.array > 1).then_some(spec.array),
                "maxRunning": non_zero(spec.array_running_max),
            },
            "time": {
                "limit": Some(spec.time_limit).filter(|it| *it > Millis::ZERO).map(span),
                "grace": span(spec.grace),
                "signal": spec.signal.map(signal),
                "restartAfter": spec.restart_after.map(span),
                "finishWithin": within,
                "finishBy": by,
            },
            "retry": { "max": spec.retries, "on": retry_causes(spec) },
            "progress": spec.progress.map(progress),
            "network": spec.launch.has_host_network.then_some("host"),
            "expose": spec.expose.as_deref().map(expose),
            "onPartition": spec.on_partition.as_str(),
            "placement": placement(spec),
            "health": needs.proof.as_ref().map(|it| json!({
                "tier": Some(it.tier).filter(|tier| *tier != BurnInTier::T2 || it.age_max == Millis::ZERO)
                    .map(BurnInTier::as_str),
                "maxAge": Some(it.age_max).filter(|age| *age > Millis::ZERO).map(span),
            })),
            "data": data.collect::<Vec<_>>(),
            "secrets": secrets(spec),
            "slurm": slurm(spec),
            "kubernetes": spec.pod.as_deref().map(kubernetes),
        },
    });
    prune(&mut file);
    file["spec"]["run"] = run(spec, values);
    if values == EnvValues::Hidden && file.pointer("/spec/kubernetes/gang").is_some() {
        hide_gang_values(&mut file["spec"]["kubernetes"]);
    }
    add_config_maps(&mut file["spec"], spec, values);
    if let Some(files) = &spec.files {
        job_files::export(files, &mut file["spec"]);
    }
    file
}

/// The file has the requested size, whatever the size of the latest attempt.
fn replicas(spec: &JobSpec, tasks_per_node: Option<u32>) -> Value {
    if spec.has_auto_nodes {
        return json!({});
    }
    pruned(json!({
        "nodes": spec.max_nodes(),
        "min": spec.elastic.map(|size| size.min),
        "step": spec.elastic.map(|size| size.step),
        "tasksPerNode": tasks_per_node,
    }))
}

fn node_resources(spec: &JobSpec) -> Value {
    let needs = &spec.needs;
    json!({
        "gpus": {
            "bind": spec.binds_gpus().then_some("task"),
            "count": (needs.gpu_milli == 0 && !spec.has_auto_nodes).then_some(spec.gpus_per_node.0),
            "total": spec.has_auto_nodes.then_some(spec.gpus().0),
            "milli": non_zero(needs.gpu_milli),
            "model": display::texts(&spec.gpu_classes),
        },
        "cpus": non_zero(needs.cpu_milli / 1_000),
        "memory": non_zero(needs.memory_mib).map(|mib| mebibytes(mib.into())),
        "disk": non_zero(spec.disk_mib).map(|mib| mebibytes(mib.into())),
    })
}

fn secret(SecretUse { name, variable, file }: &SecretUse) -> Value {
    if file.is_none() && variable.as_deref() == Some(name.as_str()) {
        return name.as_str().into();
    }
    pruned(json!({ "name": name.as_str(), "env": variable, "file": file }))
}

fn progress(policy: ProgressPolicy) -> Value {
    json!({
        "within": span(policy.within),
        "startWithin": (policy.start_within != policy.within).then(|| span(policy.start_within)),
        "ignoreOutput": policy.ignores_output.then_some(true),
    })
}

/// Like [`as_file`], for a file that may be edited. `tasksPerNode: 1` is omitted for a job with at
/// most one GPU: it has no effect there, but would have one if the number of GPUs were raised.
pub fn editable_file(spec: &JobSpec, values: EnvValues) -> Value {
    let mut file = as_file(spec, values);
    if spec.tasks_per_node == 1 && spec.gpus_per_node.0 <= 1 {
        file["spec"]["replicas"] = replicas(spec, None);
    }
    file
}

/// The job file as YAML. If the values of the environment are hidden, a comment lists the names.
pub fn job_file_text(spec: &JobSpec, values: EnvValues) -> String {
    if values == EnvValues::Shown || spec.env.is_empty() {
        return yaml(&editable_file(spec, values));
    }
    let mut text =
        "# These variables of spec.run.env are missing; `job show --env` includes them:\n"
            .to_owned();
    for name in spec.env.keys() {
        text.push_str(&format!("# {}\n", scalar(name)));
    }
    let spec = JobSpec { env: BTreeMap::new(), ..spec.clone() };
    text + &yaml(&editable_file(&spec, values))
}

fn run(spec: &JobSpec, values: EnvValues) -> Value {
    // Written as a single string, a script with a `#!` line would be run by that interpreter.
    let script = script(spec).filter(|script| !names_other_interpreter(script));
    let command = script.map_or_else(|| json!(spec.command), |script| json!(script));
    let env = spec.env.iter().map(|(name, value)| {
        let value = if values == EnvValues::Shown { json!(value) } else { Value::Null };
        (name.clone(), value)
    });
    let mut run = Map::new();
    if let Some(container) = &spec.container {
        run.insert("image".to_owned(), json!(container.image));
        if !container.mounts.is_empty() {
            run.insert("mounts".to_owned(), json!(container.mounts));
        }
        if container.keeps_user {
            run.insert("user".to_owned(), json!("self"));
        }
    }
    if let Some(setup) = &spec.setup {
        let command = setup.script().map_or_else(|| json!(setup.command), |script| json!(script));
        run.insert("setup".to_owned(), command);
    }
    if !spec.command.is_empty() || spec.container.is_none() {
        run.insert("command".to_owned(), command);
    }
    if !spec.env.is_empty() {
        run.insert("env".to_owned(), Value::Object(env.collect()));
    }
    if !spec.shell_credentials.is_empty() {
        run.insert("shellCredentials".to_owned(), json!(spec.shell_credentials));
    }
    if !spec.workdir.is_empty() {
        run.insert("workdir".to_owned(), json!(spec.workdir));
    }
    for (name, pattern) in
        [("stdout", &spec.output_files.stdout), ("stderr", &spec.output_files.stderr)]
    {
        if !pattern.is_empty() {
            run.insert(name.to_owned(), json!(pattern));
        }
    }
    if spec.launch.starts_on_first {
        run.insert("startsOn".to_owned(), json!("first"));
    }
    if spec.launch.ends_with_first {
        run.insert("endsWith".to_owned(), json!("first"));
    }
    Value::Object(run)
}

fn names_other_interpreter(script: &str) -> bool {
    let interpreter = script.lines().next().and_then(|line| line.strip_prefix("#!"));
    interpreter.is_some_and(|words| !["", "/bin/sh"].contains(&words.trim()))
}

fn placement(spec: &JobSpec) -> Value {
    let placement = &spec.placement;
    let needs = &spec.needs;
    let group = needs.together.as_ref().map(|it| it.group_nodes).filter(|nodes| *nodes > 0);
    json!({
        "sites": display::texts(&placement.sites),
        "dataResidency": display::texts(&placement.residency),
        "spill": (!placement.spill && !spec.spills_with_secrets()).then_some(false),
        "attributes": own_attributes(spec),
        "exclude": display::texts(&spec.excluded_nodes),
        "maxPrice": spec.price_max.map(display::euros),
        "arch": needs.platform.as_ref().map(|need| &need.architectures),
        "cuda": needs.platform.as_ref().and_then(|need| need.cuda_min).map(|it| it.to_string()),
        "exclusive": needs.exclusive.then_some(true),
        "fill": needs.spread.then_some("spread"),
        "topology": {
            "sameDomain": topology_rule(needs, TopologyLevel::Domain),
            "sameRack": topology_rule(needs, TopologyLevel::Rack),
            "sameHall": topology_rule(needs, TopologyLevel::Hall),
            "groupSize": group,
        },
    })
}

fn slurm(spec: &JobSpec) -> Value {
    let options = spec.cluster.clone().unwrap_or_default();
    let script = spec.script.as_ref().map(|script| {
        json!({
            // Never absent, so that the object is not empty.
            "jobName": script.name(spec),
            "submitDir": non_empty(&script.submit_dir),
            "uploadPath": non_empty(&script.upload_path),
            "writeBack": script.writes_back.then_some(true),
            "ntasks": non_zero(script.tasks),
            "ntasksPerNode": non_zero(script.tasks_per_node),
            "cpusPerTask": non_zero(script.cpus_per_task),
            "array": non_empty(&script.array_indexes),
            "element": script.repeated,
            "append": script.appends.then_some(true),
            "signalScript": script.signals_script.then_some(true),
            "singleton": script.start.is_singleton.then_some(true),
            "hold": script.start.is_held.then_some(true),
            "beginAt": Some(script.start.begin_at).filter(|at| at.0 > 0).map(moment),
            "beginAfter": Some(script.start.begin_after).filter(|delay| delay.0 > 0).map(span),
            "path": non_empty(&script.path),
            "comment": non_empty(&script.comment),
            "resources": script.resources.map(script_resources),
        })
    });
    json!({
        "partition": non_empty(&options.partition),
        "account": non_empty(&options.account),
        "qos": non_empty(&options.qos),
        "constraint": non_empty(&options.constraint),
        "options": Some(&options.passed).filter(|passed| !passed.is_empty()),
        "script": script,
    })
}

fn script_resources(resources: ScriptResources) -> Value {
    json!({
        "minNodes": non_zero(resources.nodes_min),
        "maxNodes": non_zero(resources.nodes_max),
        "gpus": non_zero(resources.gpus),
        "gpusPerNode": non_zero(resources.gpus_per_node),
        "gpusPerTask": non_zero(resources.gpus_per_task),
        "ntasksPerGpu": non_zero(resources.tasks_per_gpu),
        "cpusPerGpu": non_zero(resources.cpus_per_gpu),
        "minCpus": non_zero(resources.cpus_min),
        "memory": non_zero(resources.memory_mib).map(|mib| mebibytes(mib.into())),
        "memoryPerCpu": non_zero(resources.memory_per_cpu_mib).map(|mib| mebibytes(mib.into())),
        "memoryPerGpu": non_zero(resources.memory_per_gpu_mib).map(|mib| mebibytes(mib.into())),
        "allMemory": resources.takes_all_memory.then_some(true),
        "overcommit": resources.overcommits.then_some(true),
        // This key is always present, because an empty object is removed.
        "exclusive": resources.is_exclusive,
    })
}

fn pod_amounts(amounts: PodAmounts) -> Value {
    json!({
        "cpuMilli": non_zero(amounts.cpu_milli),
        "memory": non_zero(amounts.memory_mib).map(|mib| mebibytes(mib.into())),
        "disk": non_zero(amounts.disk_mib).map(|mib| mebibytes(mib.into())),
    })
}

fn kubernetes(pod: &PodOptions) -> Value {
    let variables = pod.variables.iter().map(pod_variable);
    let volumes = pod.volumes.iter().map(|it| {
        let modes = it.items.iter().filter_map(|item| Some((&item.path, item.mode?)));
        let items: BTreeMap<_, _> = it.items.iter().map(|item| (&item.path, &item.key)).collect();
        let field = if it.source.is_object() { it.source.as_str() } else { "claim" };
        pruned(json!({
            "path": it.path,
            field: non_empty(&it.object),
            "memory": (it.source == PodSource::Memory).then_some(true),
            "size": non_zero(it.size_mib).map(|mib| mebibytes(mib.into())),
            "subPath": non_empty(&it.sub_path),
            "readOnly": it.is_read_only.then_some(true),
            "optional": it.is_optional.then_some(true),
            "mode": it.mode,
            "items": items,
            "itemModes": modes.collect::<BTreeMap<_, _>>(),
            "name": non_empty(&it.name),
        }))
    });
    json!({
        // Never absent, so that the object is not empty.
        "indexed": pod.is_indexed,
        "keepEntryPoint": pod.keeps_entry_point.then_some(true),
        "mpi": pod.mpi.as_ref().map(|mpi| json!({
            "implementation": mpi.implementation.as_str(),
            "slots": mpi.slots,
            "workerSetup": mpi.worker_setup,
        })),
        "resources": {
            "requests": pod.resources.map(|it| pod_amounts(it.requests)),
            "limits": pod.resources.map(|it| pod_amounts(it.limits)),
        },
        "env": variables.collect::<Vec<_>>(),
        "volumes": volumes.collect::<Vec<_>>(),
        "nvidiaRuntime": pod.uses_nvidia_runtime.then_some(true),
        "gang": pod.gang.as_ref().map(pod_gang),
        "host": pod.host.as_ref().map(pod_host),
        "passed": serde_json::from_str::<Value>(&pod.passed).ok(),
    })
}

fn pod_variable(variable: &PodVariable) -> Value {
    let field = if variable.source.is_object() { variable.source.as_str() } else { "value" };
    pruned(json!({
        "name": non_empty(&variable.name),
        field: variable.value,
        "key": non_empty(&variable.key),
        "optional": variable.is_optional.then_some(true),
    }))
}

fn pod_gang(gang: &PodGang) -> Value {
    let first = gang.first.as_ref().map(|first| {
        let env = first.variables.iter().map(pod_variable);
        json!({
            "command": first.command,
            "keepEntryPoint": first.keeps_entry_point,
            "env": env.collect::<Vec<_>>(),
            "workdir": non_empty(&first.workdir),
        })
    });
    json!({
        "kind": gang.kind.as_str(),
        "firstHost": non_empty(&gang.first_host),
        "hostPrefix": gang.host_prefix,
        "subdomain": non_empty(&gang.subdomain),
        "namespace": non_empty(&gang.namespace),
        "podsPerJob": non_zero(gang.pods_per_job),
        "firstServices": gang.first_services,
        "processesPerNode": non_zero(gang.processes_per_node),
        "fixedPorts": gang.has_fixed_ports.then_some(true),
        "first": first,
    })
}

fn hide_gang_values(pod: &mut Value) {
    for path in ["/env", "/gang/first/env"] {
        let variables = pod.pointer_mut(path).and_then(Value::as_array_mut).into_iter().flatten();
        variables.filter_map(|it| it.get_mut("value")).for_each(|value| *value = Value::Null);
    }
}

fn pod_host(host: &PodHost) -> Value {
    json!({
        "name": non_empty(&host.name),
        "subdomain": non_empty(&host.subdomain),
        "namespace": non_empty(&host.namespace),
        "qualified": host.is_qualified,
    })
}

/// Leaves out the keys of Kubernetes Secrets, which the site adds at each submission.
fn secrets(spec: &JobSpec) -> Vec<Value> {
    let named = spec.secrets.all.iter().filter(|it| it.variable.is_some() || it.file.is_some());
    named.map(secret).collect()
}

/// A hidden ConfigMap is a text, so that the file cannot run with empty files.
fn add_config_maps(file: &mut Value, spec: &JobSpec, values: EnvValues) {
    for map in &spec.config_maps {
        let RawConfigMap { data, binary_data } = map.into();
        file["kubernetes"]["configMaps"][&map.name] = match values {
            EnvValues::Shown => json!({ "data": data, "binaryData": binary_data }),
            EnvValues::Hidden => json!("hidden; `job show --env` includes it"),
        };
    }
}

fn topology_rule(needs: &NodeRequirements, level: TopologyLevel) -> Option<&'static str> {
    let together = needs.together.as_ref().filter(|together| together.level == level)?;
    Some(if together.required { "require" } else { "prefer" })
}

/// The attributes that the job file names, without those that stand for the job's features.
pub fn own_attributes(spec: &JobSpec) -> BTreeMap<&str, &str> {
    let features: Vec<String> = spec.features().map(JobFeature::attribute).collect();
    let attributes = spec.needs.attributes.iter().filter(|(name, _)| !features.contains(name));
    attributes.map(|(name, value)| (name.as_str(), value.as_str())).collect()
}

/// Renders a JSON tree as YAML.
pub fn yaml(value: &Value) -> String {
    let mut text = String::new();
    put(value, 0, &mut text);
    text
}

fn put(value: &Value, indent: usize, text: &mut String) {
    let Value::Object(fields) = value else { return };
    for (name, value) in fields {
        text.push_str(&" ".repeat(indent));
        text.push_str(&scalar(name));
        text.push(':');
        match value {
            Value::Object(fields) if !fields.is_empty() => {
                text.push('\n');
                put(value, indent + 2, text);
            }
            Value::String(string) => put_string(string, indent + 2, text),
            Value::Array(items) if items.iter().any(|it| it.as_str().is_some_and(is_block)) => {
                text.push('\n');
                for item in items.iter().filter_map(Value::as_str) {
                    text.push_str(&format!("{}-", " ".repeat(indent + 2)));
                    put_string(item, indent + 4, text);
                }
            }
            // JSON is YAML.
            Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::Array(_)
            | Value::Object(_) => text.push_str(&format!(" {value}\n")),
        }
    }
}

fn put_string(string: &str, indent: usize, text: &mut String) {
    if !is_block(string) {
        text.push_str(&format!(" {}\n", scalar(string)));
        return;
    }
    text.push_str(if string.ends_with('\n') { " |\n" } else { " |-\n" });
    for line in string.lines() {
        let blanks = if line.is_empty() { 0 } else { indent };
        text.push_str(&format!("{}{line}\n", " ".repeat(blanks)));
    }
}

/// True if the text survives a round trip as a YAML block scalar.
fn is_block(text: &str) -> bool {
    text.trim_end_matches('\n').contains('\n')
        && !text.starts_with([' ', '\n', '\t'])
        && !text.ends_with("\n\n")
        && text.lines().all(|line| line.is_empty() || !line.trim().is_empty())
        && text.chars().all(is_allowed_in_block)
}

fn is_allowed_in_block(c: char) -> bool {
    matches!(c, '\n' | '\t')
        || !(c.is_control() || matches!(c, '\u{feff}' | '\u{2028}' | '\u{2029}'))
}

/// A YAML scalar: plain if it can only be parsed as this string, otherwise quoted.
fn scalar(text: &str) -> String {
    let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_' || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '/' | '.'));
    let others = ["true", "false", "yes", "no", "on", "off", "null", "y", "n"];
    if is_word && !others.contains(&text.to_ascii_lowercase().as_str()) {
        return text.to_owned();
    }
    Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use specs::jobfile::{Format, read};

    use super::*;

    /// Checks the round trip. The printed file always has a priority, even if the original had
    /// none.
    fn again(spec: &JobSpec) {
        let spec = &JobSpec { is_priority_default: false, ..spec.clone() };
        let tree = as_file(spec, EnvValues::Shown);
        for text in [yaml(&tree), tree.to_string()] {
            let found = read(&text, Format::Yaml, "again.yaml");
            assert_eq!(found.as_ref(), Ok(spec), "{text}");
        }
    }

    #[test]
    fn a_shrunk_job_is_exported_at_its_full_size() {
        let text = "{apiVersion: spillway/v1, kind: Job, metadata: {name: a}, spec: {priority: 1, \
            replicas: {nodes: 8, min: 2, step: 3}, checkpoint: {path: c}, run: {command: [a]}}}";
        let spec = read(text, Format::Yaml, "a.yaml").unwrap();
        again(&spec);
        let exported = job_file_text(&spec.with_nodes(5), EnvValues::Shown);
        assert_eq!(read(&exported, Format::Yaml, "a.yaml"), Ok(spec));
    }

    #[test]
    fn every_example_round_trips() {
        let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../specs/examples");
        let mut read_back = 0;
        let trainers = fs::read_dir(examples.join("trainers")).unwrap();
        let entries = fs::read_dir(examples).unwrap().chain(trainers);
        for path in entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_file()) {
            let name = path.to_string_lossy().into_owned();
            let text = fs::read_to_string(&path).unwrap();
            // Scenario files of `simulate` are not job files.
            if let Ok(spec) = read(&text, Format::of(&name), &name) {
                again(&spec);
                read_back += 1;
            }
        }
        assert!(read_back >= 8, "{read_back}");
    }

    #[test]
    fn every_string_round_trips() {
        let text = "apiVersion: spillway/v1\nkind: Job\nmetadata: {name: a}\n\
                    spec: {run: {command: [x]}, time: {restartAfter: 30s, finishBy: '2026-12-24T05:00:00Z'}, \
                    health: {maxAge: 24h}, retry: {on: [exit, node]}, array: {count: 3, maxRunning: 2}}";
        let mut spec = read(text, Format::Yaml, "a.yaml").unwrap();
        again(&spec);
        let words = [
            "a\nb",
            "#!/bin/bash\nb",
            "a\nb\n",
            "a\nb\n\n",
            "  a\nb",
            "\na",
            "a\r\nb",
            "a\n\n  b",
            "a\n \nb",
            "no",
            "1",
            "1e3",
            "~",
            "a: b",
            "- a",
            "# a\nb",
            "\"a\" 'b'",
            "\u{85}x\ny",
            "\u{2028}\nä",
            "a\tb\nc\t",
            "0x1f",
            "a #b",
            "{{x}}",
            "%a",
            "@a",
            "\\n",
            "",
        ];
        for word in words {
            spec.env = [("WORD".to_owned(), word.to_owned())].into();
            let script = ["/bin/sh", "-c", word].map(ToOwned::to_owned).to_vec();
            spec.command = if word.trim().is_empty() { vec![word.to_owned()] } else { script };
            if spec.check().is_ok() {
                again(&spec);
            }
            spec.command = ["x", word, "a\nb"].map(ToOwned::to_owned).to_vec();
            again(&spec);
        }
    }

    #[test]
    fn hidden_values_are_null() {
        let text = "apiVersion: spillway/v1\nkind: Job\nmetadata: {name: a}\n\
                    spec: {run: {command: [x], env: {TOKEN: secret}}}";
        let spec = read(text, Format::Yaml, "a.yaml").unwrap();
        let file = as_file(&spec, EnvValues::Hidden);
        assert_eq!(file["spec"]["run"]["env"], json!({ "TOKEN": null }));
        assert!(!file.to_string().contains("secret"));
    }
}
