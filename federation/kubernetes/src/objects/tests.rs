use specs::codec::Message;
use specs::job::packed::PackedSpec;
use specs::version::ClusterVersion;
use specs::wire::engine::PodRequest;

use crate::ManifestReading;

const DOCUMENTS: &str = "
apiVersion: v1
kind: ConfigMap
metadata: {name: code}
data: {A: 'x$(B)', run.sh: the-content}
---
apiVersion: v1
kind: Secret
metadata: {name: db}
stringData: {password: the-password}
";

fn read(volumes: &str, container: &str) -> ManifestReading {
    crate::testing::read(&format!(
        "apiVersion: batch/v1
kind: Job
metadata: {{name: a}}
spec:
  template:
    spec:
      volumes: [{volumes}]
      containers: [{{name: a, image: busybox, command: [env], {container}}}]
---{DOCUMENTS}"
    ))
}

fn has_content(message: &impl Message) -> bool {
    String::from_utf8_lossy(&message.encode()).contains("the-content")
}

#[test]
fn a_mounted_config_map_travels_outside_of_outlines_and_requests() {
    let volume = "{name: v, configMap: {name: code, defaultMode: 0755}}";
    let spec = read(volume, "volumeMounts: [{name: v, mountPath: /code}]").spec.unwrap();
    assert!(spec.placement.spill && has_content(&spec));
    assert!(!has_content(&*PackedSpec::from(&spec).outline()));
    assert!(!has_content(&PodRequest::of(&spec)));
    assert_eq!(spec.pod.unwrap().volumes[0].mode, Some(0o755));
}

#[test]
fn the_values_of_a_config_map_are_plain_variables() {
    let spec = read("", "envFrom: [{prefix: P_, configMapRef: {name: code}}]").spec.unwrap();
    assert_eq!(spec.env["P_A"], "x$(B)");
    assert!(spec.placement.spill && spec.since() < ClusterVersion::WORKLOADS);
}

#[test]
fn a_secret_of_the_file_is_not_sent() {
    let reading = read("", "envFrom: [{secretRef: {name: db}}]");
    assert!(!format!("{reading:?}").contains("the-password"));
    assert!(reading.notes.concat().contains("federation secret set db.KEY"));
    let spec = reading.spec.unwrap();
    assert!(!spec.placement.spill && spec.spills_with_secrets());
    assert!(spec.since() < ClusterVersion::WORKLOADS);
}

#[test]
fn each_wrong_key_mode_and_path_is_reported() {
    let volume = "{name: v, configMap: {name: code, items: [{key: B, path: ../b, mode: 755}]}}";
    let mounts = "volumeMounts: [{name: v, mountPath: /proc/a}, {name: w, mountPath: /w}]";
    let errors = read(volume, mounts).errors;
    assert_eq!(errors.len(), 5, "{errors:?}");
}
