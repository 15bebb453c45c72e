use specs::job::JobFeature;
use specs::version::ClusterVersion;

use crate::reading::ManifestReading;
use crate::testing::job;

fn with_source(source: &str) -> ManifestReading {
    let resources = "resources: {requests: {cpu: 1.5}, limits: {memory: 1Gi}}";
    let container = format!("{resources}\n        env: [{{name: A, valueFrom: {source}}}]");
    job("completionMode: Indexed\n  completions: 2", "", &container)
}

#[test]
fn values_that_the_file_determines_are_plain_variables() {
    for [source, value] in [
        ["{fieldRef: {fieldPath: metadata.namespace}}", "ml"],
        ["{fieldRef: {fieldPath: \"metadata.labels['job-name']\"}}", "train"],
        ["{fieldRef: {fieldPath: \"metadata.labels['other']\"}}", ""],
        ["{resourceFieldRef: {resource: limits.cpu}}", "2"],
        ["{resourceFieldRef: {resource: requests.cpu, divisor: 1m}}", "1500"],
        ["{resourceFieldRef: {resource: requests.memory, divisor: '0'}}", "1073741824"],
    ] {
        assert_eq!(with_source(source).spec.unwrap().env["A"], value, "{source}");
    }
}

#[test]
fn only_the_index_runs_on_agents_of_earlier_releases() {
    let path = "metadata.labels['batch.kubernetes.io/job-completion-index']";
    let index = with_source(&format!("{{fieldRef: {{fieldPath: \"{path}\"}}}}"));
    assert!(index.spec.unwrap().since() < ClusterVersion::WORKLOADS);
    let address = with_source("{fieldRef: {fieldPath: status.podIP}}");
    for reading in [address, job("", "", "env: [{name: RANK, value: '1'}]")] {
        assert!(reading.spec.unwrap().features().any(|it| it == JobFeature::PodIdentity));
    }
}

#[test]
fn a_reference_without_a_value_is_refused() {
    for source in [
        "{fieldRef: {fieldPath: status.phase}}",
        "{resourceFieldRef: {resource: limits.ephemeral-storage}}",
        "{resourceFieldRef: {resource: limits.cpu, containerName: other}}",
    ] {
        assert_eq!(with_source(source).errors.len(), 1, "{source}");
    }
}

#[test]
fn a_host_name_cannot_add_a_line_to_the_hosts_file() {
    assert_eq!(job("", r#"hostname: "a\nb""#, "").errors.len(), 1);
}

#[test]
fn a_wait_for_dns_causes_a_warning() {
    let settings = "completionMode: Indexed\n  completions: 2\n  parallelism: 2";
    let reading = job(settings, "subdomain: pods", "args: ['until nslookup a; do :; done']");
    assert!(format!("{:?}", reading.warnings).contains("getent hosts"));
}

#[test]
fn an_element_finds_its_index_in_its_host_name() {
    let reading = job("completionMode: Indexed\n  completions: 2", "", "args: ['${HOSTNAME##*-}']");
    let spec = reading.spec.unwrap();
    assert!(spec.since() < ClusterVersion::WORKLOADS);
    assert_eq!(spec.pod.unwrap().variables[0].value, "train-$(JOB_COMPLETION_INDEX)");
}
