use serde_json::{Value, json};
use specs::job::JobSpec;
use specs::job::pod::fields::REQUIRED;
use specs::job::pod::resources::PodAmounts;

use crate::testing::job;

const ONE_GPU: &str = "resources: {limits: {nvidia.com/gpu: 1}}";

fn spec_of(pod: &str, container: &str) -> JobSpec {
    let reading = job("", pod, container);
    reading.spec.unwrap_or_else(|| panic!("{pod} {container}: {:?}", reading.errors))
}

fn classes(spec: &JobSpec) -> String {
    spec.gpu_classes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

fn passed(spec: &JobSpec) -> Value {
    serde_json::from_str(&spec.pod.as_ref().unwrap().passed).unwrap_or_default()
}

/// Each term is a list of `KEY=VALUE` with blanks between them.
fn affinity(terms: &[&str]) -> Value {
    let terms = terms.iter().map(|term| {
        let labels = term.split(' ').map(|label| label.split_once('=').unwrap());
        let all = labels.map(|(key, it)| json!({ "key": key, "operator": "In", "values": [it] }));
        json!({ "matchExpressions": all.collect::<Value>() })
    });
    json!({ "nodeAffinity": { REQUIRED: { "nodeSelectorTerms": terms.collect::<Value>() } } })
}

#[test]
fn a_site_counts_the_limit_or_else_the_request() {
    let container = "resources: {requests: {cpu: 0.5, memory: 1Gi, ephemeral-storage: 1Gi}}";
    let spec = spec_of("resources: {limits: {memory: 2Gi}}", container);
    assert_eq!([spec.needs.cpu_milli, spec.needs.memory_mib, spec.disk_mib], [1_000, 2_048, 0]);
    let own = spec.pod_resources().unwrap();
    assert_eq!(own.requests, PodAmounts { cpu_milli: 500, memory_mib: 1_024, disk_mib: 1_024 });
    assert_eq!(own.limits, PodAmounts { cpu_milli: 0, memory_mib: 2_048, disk_mib: 0 });
}

#[test]
fn the_defaults_of_a_job_without_gpus_are_requests() {
    let own = spec_of("", "").pod_resources().unwrap();
    assert_eq!([own.requests.memory_mib, own.limits.memory_mib], [1_024, 0]);
}

#[test]
fn other_names_of_gpus_give_a_count_and_a_class() {
    for (limits, count, class, is_share) in [
        ("nvidia.com/a100: 2", 2, "a100", false),
        ("nvidia.com/rtxa6000: 1", 1, "rtx-a6000", false),
        ("nvidia.com/GA100_A100_PCIE_80GB: 1", 1, "a100-80gb", false),
        ("nvidia.com/TU104GL_Tesla_T4: 1", 1, "t4", false),
        ("alpha.kubernetes.io/nvidia-gpu: 4, amd.com/gpu: 0", 4, "", false),
        ("nvidia.com/gpu.shared: 1", 1, "", true),
        ("nvidia.com/mig-1g.10gb: 2", 2, "", true),
        ("nvidia.com/gpu: 2, nvidia.com/gpumem: 3000", 2, "", true),
        ("aliyun.com/gpu-mem: 8", 1, "", true),
        ("tencent.com/vcuda-core: 200", 2, "", false),
        ("nvidia.com/gpu: 1, nvidia.com/mlnxnics: 8, nvidia.com/rdma-vf: 8", 1, "", false),
    ] {
        let reading = job("", "", &format!("resources: {{limits: {{{limits}}}}}"));
        let spec = reading.spec.expect(limits);
        assert_eq!((spec.gpus_per_node.0, classes(&spec).as_str()), (count, class), "{limits}");
        assert_eq!(reading.notes.iter().any(|it| it.contains("whole")), is_share, "{limits}");
    }
}

#[test]
fn labels_of_gpus_select_a_class_at_any_site() {
    for (labels, class) in [
        ("nvidia.com/gpu.product: NVIDIA-A40", "nvidia-a40 a40"),
        ("cloud.google.com/gke-accelerator: nvidia-tesla-t4", "t4"),
        ("cloud.google.com/gke-accelerator: nvidia-h100-mega-80gb", "h100-80gb h100"),
        ("karpenter.k8s.aws/instance-gpu-name: a10g", "a10g"),
        ("gpu.nvidia.com/class: A100_NVLINK_80GB, accelerator: a100", "a100-80gb"),
        ("aliyun.accelerator/nvidia_name: Tesla-V100-SXM2-32GB", "v100-32gb"),
        ("node.kubernetes.io/instance-type: ml.p5en.48xlarge", "h200"),
        ("node.kubernetes.io/instance-type: BM.GPU.GB200-v3.4", "gb200"),
        ("node.kubernetes.io/instance-type: Standard_NC4as_T4_v3", "t4"),
        ("node.kubernetes.io/instance-type: gpu-l40s-a", "l40s"),
        ("kubernetes.io/os: linux, nvidia.com/gpu.present: 'true', accelerator: nvidia", ""),
    ] {
        let spec = spec_of(&format!("nodeSelector: {{{labels}}}"), ONE_GPU);
        assert_eq!((classes(&spec).as_str(), passed(&spec)), (class, Value::Null), "{labels}");
    }
}

#[test]
fn other_labels_are_passed() {
    let labels = json!({ "accelerator": "fast", "node.kubernetes.io/instance-type": "t4g.large" });
    let spec = spec_of(&format!("nodeSelector: {labels}"), ONE_GPU);
    assert_eq!((classes(&spec).as_str(), &passed(&spec)["nodeSelector"]), ("", &labels));
}

#[test]
fn the_terms_of_an_affinity_stay_alternatives() {
    let mixed = ["gpu=l4 zone=a", "gpu=t4 zone=b"];
    for (terms, class, rest) in [
        (["gpu=l4", "gpu=t4"], "l4 t4", Value::Null),
        (["gpu=true", "zone=a"], "", Value::Null),
        (["gpu=l4 zone=a", "gpu=t4 zone=a"], "l4 t4", affinity(&["zone=a", "zone=a"])),
        (["gpu=l4", "zone=a"], "", affinity(&["gpu=l4", "zone=a"])),
        (mixed, "l4 t4", affinity(&mixed)),
    ] {
        let spec = spec_of(&format!("affinity: {}", affinity(&terms)), ONE_GPU);
        assert_eq!((classes(&spec).as_str(), &passed(&spec)["affinity"]), (class, &rest));
    }
}

#[test]
fn no_rule_about_other_pods_is_passed() {
    let term =
        json!({ "topologyKey": "zone", "labelSelector": { "matchLabels": { "app": "db" } } });
    let near = job("", &format!("affinity: {{podAffinity: {{{REQUIRED}: [{term}]}}}}"), "");
    assert!(near.errors[0].reason().contains("another workload"));
    let apart = job("", &format!("affinity: {{podAntiAffinity: {{{REQUIRED}: [{term}]}}}}"), "");
    assert!(apart.warnings[0].reason().contains("is ignored"));
    assert_eq!(passed(&apart.spec.unwrap()), Value::Null);
}

#[test]
fn impossible_gpus_are_refused() {
    for (pod, limits, reason) in [
        ("", "google.com/tpu: 4", "another vendor"),
        ("", "nvidia.com/gpu: 1, nvidia.com/widget: 1", "not a known GPU"),
        ("nodeSelector: {accelerator: l4}", "nvidia.com/l40: 1", "exclude"),
    ] {
        let errors = job("", pod, &format!("resources: {{limits: {{{limits}}}}}")).errors;
        assert!(errors.len() == 1 && errors[0].reason().contains(reason), "{errors:?}");
    }
}
