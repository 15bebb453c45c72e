use super::*;
use crate::job::JobSpec;
use crate::job::pod::PodSource;
use crate::unit::{GpuCount, Millis};
use crate::wire::agent::Cause;

/// `settings` is on line 5, `pod` on line 8 and `container` on line 11.
fn text(settings: &str, pod: &str, container: &str) -> String {
    format!(
        "apiVersion: batch/v1\nkind: Job\nmetadata: {{generateName: train-, namespace: ml}}\nspec:\n  \
         {settings}\n  template:\n    spec:\n      {pod}\n      containers:\n      - image: busybox\n        \
         {container}\n"
    )
}

fn job(settings: &str, pod: &str, container: &str) -> Result<JobSpec, JobFileError> {
    crate::jobfile::read(&text(settings, pod, container), Format::Yaml, "job.yaml")
}

#[test]
fn a_job_has_the_defaults_of_kubernetes() {
    let spec = job("", "restartPolicy: Never", "").unwrap();
    assert_eq!(spec.name(), "train");
    assert_eq!([spec.array, spec.retries, spec.gpus_per_node.0], [1, 6, 0]);
    assert_eq!(spec.grace, Millis(30_000));
    assert!(spec.retries_on(Cause::Exit) && spec.command.is_empty());
    let ignored = ignored_fields(&text("", "restartPolicy: Never", ""), Format::Yaml);
    assert_eq!(ignored, ["namespace", "restartPolicy"]);
}

#[test]
fn completions_and_parallelism_make_an_array() {
    for (settings, expected) in [
        ("completions: 5", [5, 1]),
        ("parallelism: 3", [3, 0]),
        ("completions: 5\n  parallelism: 2", [5, 2]),
    ] {
        let spec = job(settings, "", "").unwrap();
        assert_eq!([spec.array, spec.array_running_max], expected);
    }
}

#[test]
fn limits_come_before_requests_and_the_product_is_the_model() {
    let resources =
        "resources: {limits: {nvidia.com/gpu: 2, memory: 1G}, requests: {cpu: 1.5, memory: 1Mi}}";
    let spec = job("", "nodeSelector: {nvidia.com/gpu.product: NVIDIA-H100-80GB-HBM3}", resources)
        .unwrap();
    assert_eq!(spec.gpus_per_node, GpuCount(2));
    assert_eq!([spec.needs.cpu_milli, spec.needs.memory_mib], [2_000, 954]);
    assert!(spec.gpu_classes.iter().any(|class| class.as_str().starts_with("h100")));
}

#[test]
fn a_product_label_matches_its_short_name() {
    for (product, class) in
        [("NVIDIA-A40", "a40"), ("Tesla-T4-SHARED", "t4"), ("NVIDIA-H100-80GB-HBM3-SHARED", "h100")]
    {
        let selector = format!("nodeSelector: {{nvidia.com/gpu.product: {product}}}");
        let spec = job("", &selector, "resources: {limits: {nvidia.com/gpu: 1}}").unwrap();
        assert!(spec.gpu_classes.iter().any(|it| it.as_str() == class), "{product}");
    }
}

#[test]
fn only_earlier_variables_are_referenced() {
    let env = "env: [{name: A, value: a}, {name: B, value: '$(A) $(C)'}, {name: C, value: c}]";
    let spec = job("", "", env).unwrap();
    assert_eq!(spec.env.keys().collect::<Vec<_>>(), ["A", "C"]);
    assert_eq!(spec.pod.unwrap().variables[0].value, "$(A) $$(C)");
}

#[test]
fn a_job_with_an_object_of_a_namespace_stays_at_home() {
    let volumes = "volumes: [{name: keys, secret: {secretName: db, defaultMode: 0400}}]";
    let spec = job("", volumes, "volumeMounts: [{name: keys, mountPath: /keys}]").unwrap();
    assert!(!spec.placement.spill);
    let pod = spec.pod.unwrap();
    assert_eq!((pod.volumes[0].source, pod.volumes[0].mode), (PodSource::Secret, Some(0o400)));
    assert_eq!(pod.first_object().unwrap(), "`volumes[].secret` (db)");
}

#[test]
fn an_error_names_the_field_and_its_line() {
    for (settings, pod, container, field, line) in [
        ("suspend: true", "", "", "spec.suspend", 5),
        ("completions: 0", "", "", "spec.completions", 5),
        ("", "initContainers: []", "", "initContainers", 8),
        ("", "volumes: [{name: a, hostPath: {path: /}}]", "", "volumes[0].hostPath", 8),
        ("", "nodeSelector: {zone: a}", "", "nodeSelector.zone", 8),
        ("", "terminationGracePeriodSeconds: 601", "", "terminationGracePeriodSeconds", 8),
        ("", "", "securityContext: {privileged: true}", "containers[0].securityContext", 11),
        ("", "", "resources: {limits: {memory: 1GB}}", "limits.memory", 11),
        ("", "", "env: [{name: RANK, value: '0'}]", "containers[0].env", 11),
        ("", "", "volumeMounts: [{name: a, mountPath: /a}]", "volumeMounts[0].name", 11),
    ] {
        let error = job(settings, pod, container).unwrap_err();
        assert!(error.path().to_string().ends_with(field), "{error}");
        assert_eq!(error.place().map(|place| place.line), Some(line), "{error}");
    }
}
