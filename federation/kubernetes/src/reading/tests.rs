use serde_json::{Value, json};
use specs::job::JobSpec;
use specs::job::pod::PodSource;
use specs::unit::Millis;
use specs::wire::agent::Cause;

use super::ManifestReading;
use crate::file::is_manifest;
use crate::testing::{job, job_text, read};

fn accepted(reading: &ManifestReading) -> &JobSpec {
    reading.spec.as_ref().unwrap_or_else(|| panic!("{:#?}", reading.errors))
}

fn error_lines(reading: &ManifestReading) -> Vec<usize> {
    reading.errors.iter().map(|error| error.place().unwrap().line).collect()
}

fn pod() -> Value {
    let container = json!({"name": "main", "image": "busybox", "command": ["true"]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {"containers": [container]}})
}

#[test]
fn a_job_has_the_defaults_of_kubernetes() {
    let reading = job("", "restartPolicy: Never", "");
    let spec = accepted(&reading);
    assert_eq!(spec.name(), "train");
    assert_eq!([spec.array, spec.retries, spec.gpus_per_node.0], [1, 6, 0]);
    assert_eq!(spec.grace, Millis(30_000));
    assert!(spec.retries_on(Cause::Exit) && spec.command.is_empty());
    assert_eq!(reading.ignored, ["namespace", "restartPolicy"]);
}

#[test]
fn completions_and_parallelism_make_an_array() {
    for (settings, expected) in [
        ("completions: 5", [5, 1]),
        ("parallelism: 3.0", [3, 0]),
        ("completions: 5\n  parallelism: 2", [5, 2]),
    ] {
        let spec = job(settings, "", "").spec.unwrap();
        assert_eq!([spec.array, spec.array_running_max], expected);
    }
}

#[test]
fn only_earlier_variables_are_referenced() {
    let env = "env: [{name: A, value: a}, {name: B, value: '$(A) $(C)'}, {name: C, value: c}]";
    let spec = job("", "", env).spec.unwrap();
    assert_eq!(spec.env.keys().collect::<Vec<_>>(), ["A", "C"]);
    assert_eq!(spec.pod.unwrap().variables[0].value, "$(A) $$(C)");

    let repeated = job("", "", &env.replace('C', "A")).spec.unwrap().pod.unwrap();
    let values: Vec<&str> = repeated.variables.iter().map(|it| it.value.as_str()).collect();
    assert_eq!(values, ["a", "$(A) $(A)", "c"]);
}

#[test]
fn a_job_with_an_object_of_a_namespace_stays_at_home() {
    let volumes = "volumes: [{name: keys, configMap: {name: db, defaultMode: 0400}}]";
    let reading = job("", volumes, "volumeMounts: [{name: keys, mountPath: /keys, readOnly: yes}]");
    assert!(!accepted(&reading).placement.spill);
    assert_eq!(reading.home_fields[0].line, 8);
    let volume = &accepted(&reading).pod.as_ref().unwrap().volumes[0];
    assert_eq!(
        (volume.source, volume.mode, volume.is_read_only),
        (PodSource::ConfigMap, Some(0o400), true)
    );
}

#[test]
fn an_error_names_the_field_and_its_line() {
    for (settings, pod, container, part, line) in [
        ("completions: 0", "", "", "spec.completions", 5),
        ("completions: ${COUNT}", "", "", "placeholder `${COUNT}`", 5),
        ("completions: {{ .Values.count }}", "", "", "helm template", 5),
        ("", "terminationGracePeriodSeconds: 601", "", "terminationGracePeriodSeconds`", 8),
        ("", "workingDir: /a", "", "a field of a container", 8),
        ("", "resourceClaims: [{name: gpu}]", "", "DRA", 8),
        ("", "initContainers: [{name: a, image: <image>}]", "", "placeholder `<image>`", 8),
        (
            "completionMode: Indexed",
            "volumes: [{name: a, downwardAPI: {items: [{fieldRef: {fieldPath: job-completion-index}}]}}]",
            "",
            "completion index in a volume",
            8,
        ),
        ("backoffLimit: -1", "", "", "not negative", 5),
        ("", "", "image: $IMAGE", "or pass `--image`", 11),
        ("", "", "\nkind: ConfigMap", "put `---`", 12),
        ("", "", "comand: [a]", "did you mean `command`?", 11),
        ("", "", "workingDir: 1", "in quotes", 11),
        ("", "", "resources: {limits: {memory: 1GB}}", "limits.memory", 11),
        ("", "", "env: [{name: SPILLWAY_NODE, value: a}]", "containers[0].env[0]", 11),
        ("", "", "volumeMounts: [{name: a, mountPath: /a}]", "volumeMounts[0].name", 11),
        ("", "", "\n---\nargs: [a]", "needs an `apiVersion`", 13),
    ] {
        let reading = job(settings, pod, container);
        assert_eq!(error_lines(&reading), [line], "{part}: {:#?}", reading.errors);
        assert!(reading.errors[0].to_string().contains(part), "{}", reading.errors[0]);
    }
}

#[test]
fn all_obstacles_are_listed_at_once() {
    let container = "workingDir: here\n        securityContext: {privileged: true}";
    let text = job_text("colour: red", "terminationGracePeriodSeconds: 601", container);
    let reading = read(&text.replace("train-", "<name>").replace("busybox", "$IMAGE"));
    assert_eq!(error_lines(&reading), [3, 5, 8, 10, 11]);
    assert_eq!(reading.home_fields[0].permission.as_deref(), Some("privileged"));
    assert_eq!(reading.home_fields[0].line, 12);
}

#[test]
fn a_flag_can_replace_an_invalid_value_and_is_blamed_for_its_own() {
    let text = job_text("", "", "").replace("busybox", "$IMAGE");
    for (image, is_valid) in [("busybox", true), ("busy box", false)] {
        let reading = super::read(&text, "job.yaml", |mut file| {
            file.spec.run.image = Some(image.into());
            file.try_into()
        });
        assert_eq!(reading.errors, []);
        assert_eq!([reading.spec.is_some(), reading.flag_error.is_none()], [is_valid; 2]);
    }
}

#[test]
fn all_forms_of_a_file_give_the_same_job() {
    let pod = pod();
    let other = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "ml"}});
    let list = json!({"apiVersion": "v1", "kind": "List", "items": [other, pod]});
    let expected = read(&pod.to_string());
    for text in [
        format!("\u{feff}---\r\n# none\r\n---\r\n{other}\r\n---\r\n\u{feff}{pod}\r\n---\r\n"),
        format!("{list:#}").replace("  ", "\t"),
    ] {
        let reading = read(&text);
        assert!(is_manifest(&text));
        assert_eq!(accepted(&reading), accepted(&expected));
        assert!(reading.notes.iter().any(|note| note.ends_with(": Namespace ml")));
    }
}

#[test]
fn job_files_and_scripts_are_not_manifests() {
    assert!(is_manifest("apiVersion: apps/v1\nkind: Deployment\nspec: [\n"));
    assert!(!is_manifest("apiVersion: spillway/v1\nkind: Job\nspec: [\n"));
    assert!(!is_manifest("apiVersion: v1\nkind: Job\nspec: {run: {command: a}}\n"));
    assert!(!is_manifest(&format!("#!/bin/sh\ncat <<END\n---\n{}\n---\nEND\n", pod())));
}

#[test]
fn the_later_of_two_keys_counts_as_in_kubectl() {
    let env = "env: [&a {name: A, value: on}, {<<: *a, name: B}, {value: x, <<: *a, name: C}]";
    let reading = job("completions: 2\n  completions: 3", "", env);
    assert_eq!(accepted(&reading).array, 3);
    assert_eq!(accepted(&reading).env.values().collect::<Vec<_>>(), ["on"; 3]);
    assert_eq!(reading.warnings.len(), 2);
}

#[test]
fn only_a_node_name_that_its_author_wrote_keeps_a_pod_at_home() {
    let mut pod = pod();
    pod["spec"]["nodeName"] = "node1".into();
    assert_eq!(read(&pod.to_string()).home_fields.len(), 1);
    pod["status"] = json!({"phase": "Succeeded"});
    pod["metadata"]["labels"] = json!({"controller-uid": "1", "job-name": "a", "team": "b"});
    let reading = read(&pod.to_string());
    assert_eq!(reading.home_fields, []);
    assert_eq!(accepted(&reading).labels.keys().collect::<Vec<_>>(), ["team"]);
}

#[test]
fn the_container_with_gpus_is_the_job() {
    let second =
        "name: a\n      - {name: b, image: trainer, resources: {limits: {nvidia.com/gpu: 1}}}";
    let reading = job("", "", second);
    assert_eq!(accepted(&reading).container.as_ref().unwrap().image, "trainer");
    assert_eq!(reading.home_fields[0].path, "spec.template.spec.containers[0]");
}

#[test]
fn no_message_has_a_value_of_a_secret() {
    for value in ["12e45678", "'12e45678", "*12e45678", "a: 12e45678", "!!int 12e45678"] {
        let secret = format!("{{stringData: {{key: {value}}}, apiVersion: v1, kind: Secret}}");
        let workload = "{apiVersion: v1, kind: Pod}";
        let reading =
            read(&format!("{{apiVersion: v1, kind: List, items: [{secret}, {workload}]}}"));
        assert!(!reading.errors.is_empty());
        assert!(!format!("{reading:?}").contains("45678"), "{reading:?}");
    }
}

#[test]
fn a_mistake_with_only_one_meaning_is_a_warning() {
    let container = "command: &a [é, 1e-4, 3.10, 007, True]\n        args: *a";
    let reading = job("restartPolicy: Never", "imagePullPolicy: Always", container);
    assert_eq!(accepted(&reading).command, ["é", "1e-4", "3.10", "007", "True"].repeat(2));
    assert_eq!(reading.warnings.len(), 10);
}

#[test]
fn a_small_file_cannot_expand_without_bounds() {
    let long = "x".repeat(20_000);
    let map = format!(
        "\n---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: a}}, data: {{A: {long}}}}}"
    );
    for (container, part) in [
        (format!("? {long}\n        : [a]"), "exceed 1024 bytes"),
        (format!("args: [&a {long}{}]", ", *a".repeat(200)), "there are more than"),
        (format!("envFrom: [{}]{map}", "{configMapRef: {name: a}},".repeat(30)), "too large"),
    ] {
        assert!(job("", "", &container).errors[0].reason().contains(part), "{part}");
    }
}

#[test]
fn an_amount_that_cannot_be_meant_causes_a_warning() {
    for (amounts, part) in [
        ("limits: {nvidia.com/gpu: 0.5}", "rounded up"),
        ("limits: {nvidia.com/gpu: 1}, requests: {nvidia.com/gpu: 2}", "differs"),
        ("limits: {memory: 512m}", "less than 1 MiB"),
    ] {
        let reading = job("", "", &format!("resources: {{{amounts}}}"));
        assert!(reading.warnings[0].reason().contains(part), "{amounts}");
    }
}
