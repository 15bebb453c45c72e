use serde_json::{Value, json};
use specs::job::JobSpec;
use specs::job::pod::gang::PodGang;
use specs::jobfile::RawSpec;
use specs::unit::Millis;
use specs::wire::agent::Cause;

use crate::ManifestReading;

fn with(mut object: Value, fields: &Value) -> Value {
    object.as_object_mut().unwrap().extend(fields.as_object().cloned().unwrap_or_default());
    object
}

fn template(pod: &Value, container: &Value) -> Value {
    let resources = json!({ "limits": { "nvidia.com/gpu": 1 } });
    let usual = json!({ "name": "pytorch", "image": "torch", "command": ["train"], "resources": resources });
    json!({ "spec": with(json!({ "containers": [with(usual, container)] }), pod) })
}

fn plain() -> Value {
    template(&Value::Null, &Value::Null)
}

fn document(version: &str, kind: &str, spec: &Value) -> Value {
    json!({ "apiVersion": version, "kind": kind, "metadata": { "name": "train" }, "spec": spec })
}

fn job(settings: &Value) -> Value {
    document("batch/v1", "Job", &with(json!({ "template": plain() }), settings))
}

fn indexed(settings: &Value) -> Value {
    job(&with(json!({ "completionMode": "Indexed", "completions": 2, "parallelism": 2 }), settings))
}

fn pytorch(master: &Value, worker: &Value) -> Value {
    let roles = json!({ "Master": { "template": master }, "Worker": { "replicas": 2, "template": worker } });
    document("kubeflow.org/v1", "PyTorchJob", &json!({ "pytorchReplicaSpecs": roles }))
}

fn job_set(replicas: u32, settings: &Value) -> Value {
    let job = json!({ "completions": 2, "parallelism": 2, "backoffLimit": 0, "template": plain() });
    let groups = json!([{ "name": "w", "replicas": replicas, "template": { "spec": job } }]);
    document(
        "jobset.x-k8s.io/v1alpha2",
        "JobSet",
        &with(json!({ "replicatedJobs": groups }), settings),
    )
}

fn read_with(documents: &[Value], flags: impl Fn(&mut RawSpec)) -> ManifestReading {
    let texts: Vec<String> = documents.iter().map(|it| format!("{it:#}\n")).collect();
    crate::read(&texts.join("---\n"), "train.yaml", |mut file| {
        flags(&mut file.spec);
        file.try_into()
    })
}

fn read(documents: &[Value]) -> ManifestReading {
    read_with(documents, |_| {})
}

fn spec(documents: &[Value]) -> JobSpec {
    let reading = read(documents);
    assert_eq!(reading.errors, []);
    reading.spec.unwrap()
}

fn gang(spec: &JobSpec) -> &PodGang {
    spec.pod.as_ref().unwrap().gang.as_ref().unwrap()
}

fn error_paths(documents: &[Value]) -> Vec<String> {
    read(documents).errors.iter().map(|error| error.path().to_string()).collect()
}

#[test]
fn a_file_needs_exactly_one_supported_workload() {
    let train_job = document("trainer.kubeflow.org/v1alpha1", "TrainJob", &json!({}));
    assert!(read(&[train_job]).errors[0].hint().contains("PyTorchJob"));
    let mut pod = document("v1", "Pod", &plain()["spec"]);
    assert_eq!(error_paths(&[job(&Value::Null), pod.clone()]), ["kind"]);
    pod["metadata"]["ownerReferences"] = json!([{ "kind": "Job", "name": "train" }]);
    assert_eq!(spec(&[pod, job(&json!({ "completions": 3 }))]).array, 3);
    let reading = read(&[document("apps/v1", "Deployment", &json!({})), job(&Value::Null)]);
    assert!(reading.spec.is_some() && reading.warnings[0].reason().contains("is not started"));
}

#[test]
fn an_indexed_job_is_a_gang_only_if_its_pods_have_names_and_run_at_once() {
    let service = json!({ "clusterIP": "None", "selector": { "job-name": "train" } });
    let service = document("v1", "Service", &service);
    let named = json!({ "template": template(&json!({ "subdomain": "elsewhere" }), &Value::Null) });
    for (documents, nodes) in [
        (vec![indexed(&Value::Null)], 1),
        (vec![indexed(&named)], 2),
        (vec![service.clone(), indexed(&Value::Null)], 2),
        (vec![service, indexed(&json!({ "parallelism": 1 }))], 1),
    ] {
        let spec = spec(&documents);
        assert_eq!([spec.nodes, spec.array], [nodes, 2 / nodes]);
    }
}

#[test]
fn only_the_first_index_can_decide_success() {
    let [first, second] = ["0", "1"].map(|index| {
        indexed(&json!({ "successPolicy": { "rules": [{ "succeededIndexes": index }] } }))
    });
    assert!(spec(&[first]).ends_with_first());
    assert_eq!(error_paths(&[second]), ["spec.successPolicy.rules[0]"]);
}

#[test]
fn a_failure_policy_can_limit_retries_to_lost_nodes() {
    for (limit, rule) in [
        (0, json!({ "action": "Ignore", "onPodConditions": [{ "type": "DisruptionTarget" }] })),
        (6, json!({ "action": "FailJob", "onExitCodes": { "operator": "In", "values": [42] } })),
    ] {
        let spec = spec(&[job(
            &json!({ "backoffLimit": limit, "podFailurePolicy": { "rules": [rule] } }),
        )]);
        assert!(spec.retries == 6 && spec.retries_on(Cause::Node) && !spec.retries_on(Cause::Exit));
    }
}

#[test]
fn the_shortest_time_limit_applies_and_only_that_of_a_pod_is_retried() {
    let pod = template(&json!({ "activeDeadlineSeconds": 90 }), &Value::Null);
    let mut job = job(&json!({ "suspend": true, "template": pod }));
    assert!(spec(&[job.clone()]).retries_on(Cause::TimeLimit));
    job["metadata"]["labels"] = json!({ "kueue.x-k8s.io/max-exec-time-seconds": "60" });
    let spec = spec(&[job]);
    assert!(spec.time_limit == Millis(60_000) && !spec.retries_on(Cause::TimeLimit));
}

#[test]
fn the_jobs_of_a_job_set_are_one_gang_with_its_restarts() {
    let both = spec(&[job_set(2, &json!({ "failurePolicy": { "maxRestarts": 3 } }))]);
    assert_eq!([both.nodes, both.retries], [4, 3]);
    assert_eq!(gang(&both).host_name(2), "train-w-1-0");
    let policy = json!({ "maxRestarts": 3, "rules": [{ "action": "FailJobSet" }] });
    let single = spec(&[job_set(1, &json!({ "failurePolicy": policy }))]);
    assert_eq!(single.retries, 0);
    assert_eq!(gang(&single).host_name(1), "train-w-0-1");
}

#[test]
fn a_master_keeps_its_command_and_gets_the_machines_of_the_workers() {
    let container = json!({ "command": ["lead"], "resources": { "limits": { "memory": "8Gi" } } });
    let master = template(&json!({ "nodeSelector": { "pool": "cpu" } }), &container);
    let limits = json!({ "resources": { "limits": { "memory": "2Gi", "nvidia.com/gpu": 4 } } });
    let spec = spec(&[pytorch(&master, &template(&Value::Null, &limits))]);
    assert_eq!([spec.nodes, spec.gpus_per_node.0, spec.needs.memory_mib], [3, 4, 8_192]);
    assert_eq!(gang(&spec).first.as_ref().unwrap().command, ["lead"]);
    assert!(spec.command == ["train"] && spec.placement.spill);
}

#[test]
fn roles_with_gpus_may_use_the_machines_of_both() {
    let [master, worker] =
        ["a", "b"].map(|pool| template(&json!({ "nodeSelector": { "pool": pool } }), &Value::Null));
    let passed = spec(&[pytorch(&master, &worker)]).pod.unwrap().passed;
    assert!(passed.contains(r#"["a"]"#) && passed.contains(r#"["b"]"#), "{passed}");
}

#[test]
fn a_difference_that_changes_a_result_is_refused_in_both_roles() {
    let [master, worker] = [1, 2].map(|nth| {
        let name = format!("n{nth}");
        let pod = json!({
            "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": name } }],
            "initContainers": [{ "name": "prepare", "image": name }],
            "securityContext": { "runAsUser": nth },
        });
        template(
            &pod,
            &json!({ "image": name, "volumeMounts": [{ "name": "data", "mountPath": "/data" }] }),
        )
    });
    let paths = error_paths(&[pytorch(&master, &worker)]);
    for field in ["image", "volumeMounts[0]", "initContainers", "runAsUser"] {
        assert_eq!(paths.iter().filter(|path| path.ends_with(field)).count(), 2, "{paths:?}");
    }
}

#[test]
fn more_nodes_multiply_the_work_only_with_a_note() {
    for (workload, array, jobs, note) in [
        (indexed(&Value::Null), None, 1, "one gang"),
        (indexed(&Value::Null), Some(2), 2, "2 jobs"),
        (job(&json!({ "parallelism": 3 })), None, 3, "3 jobs"),
        (pytorch(&plain(), &plain()), None, 1, "from 3 to 2"),
        (job_set(1, &Value::Null), Some(4), 4, "4 times"),
    ] {
        let reading = read_with(&[workload], |spec| {
            spec.replicas.nodes = Some(2);
            spec.array.count = array.or(spec.array.count);
        });
        assert!(reading.notes.iter().any(|it| it.contains(note)), "{reading:?}");
        assert_eq!(reading.spec.map(|spec| [spec.nodes, spec.array]), Some([2, jobs]));
    }
}

#[test]
fn flags_cannot_split_a_pod_or_a_job_of_a_job_set() {
    let documents = [job_set(2, &Value::Null)];
    assert!(read_with(&documents, |spec| spec.replicas.nodes = Some(3)).flag_error.is_some());
    assert!(
        read_with(&documents, |spec| spec.replicas.tasks_per_node = Some(2)).flag_error.is_some()
    );
}

#[test]
fn a_flag_replaces_the_images_of_both_roles() {
    let documents = [pytorch(&template(&Value::Null, &json!({ "image": "other" })), &plain())];
    assert!(read_with(&documents, |spec| spec.run.image = Some("torch".into())).spec.is_some());
}

#[test]
fn an_init_container_that_waits_for_a_file_or_a_server_runs() {
    for condition in ["[ -f /data/train-master-0 ]", "nc -z train-master-0 1 && nc -z redis 1"] {
        let script = format!("until {condition}; do sleep 1; done");
        let wait = json!({ "name": "wait", "image": "busybox", "command": ["sh", "-c", script] });
        let role = template(&json!({ "initContainers": [wait] }), &Value::Null);
        assert!(spec(&[pytorch(&role, &role)]).passed_fields().contains(condition));
    }
}

#[test]
fn an_init_container_that_waits_for_the_master_does_not_run() {
    let script = "until nslookup train-master-0; do echo waiting; sleep 2; done";
    let wait = json!({ "name": "wait", "image": "busybox", "command": ["sh", "-c", script] });
    let worker = template(&json!({ "initContainers": [wait] }), &Value::Null);
    assert!(spec(&[pytorch(&plain(), &worker)]).placement.spill);
}
