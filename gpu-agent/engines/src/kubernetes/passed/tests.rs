//! The merge of passed fields with a template, and the table against the types of the API.

use k8s_openapi::api::core::v1;
use serde::de::value::Error;
use serde::de::{DeserializeOwned, Deserializer, Visitor};
use specs::codec::OrDefault;
use specs::id::NodeRequestId;
use specs::job::JobSpec;
use specs::job::pod::fields::{FieldShape, POD, REQUIRED};
use specs::unit::{GpuCount, Millis};
use specs::wire::engine::AllocationShape;

use super::*;

fn merged_for(user: Option<String>, template: &str, passed: &str) -> Result<Value, String> {
    let [template, passed] =
        [template, passed].map(|it| serde_saphyr::from_str::<Value>(&format!("{{{it}}}")).unwrap());
    let mut request = PodRequest::of(&JobSpec::sample());
    request.options.passed = passed.to_string();
    let shape = AllocationShape {
        nodes: 1,
        gpus_per_node: GpuCount(2),
        cpu_milli: 0,
        memory_mib: 0,
        time_limit: Millis::ZERO,
        is_exclusive: false,
        deferred: OrDefault::default(),
        disk_mib: 0,
    };
    let order = RequestOrder {
        request: NodeRequestId(7),
        shape,
        user,
        options: None,
        burn_in: None,
        token: None,
        pod: None,
        owner: None,
        avoided: Vec::new(),
        delivery: None,
    };
    let options = &KubernetesOptions {
        gpu_resource: "a.test/card".into(),
        allowed_pod_fields: vec!["devices".into()],
        ..KubernetesOptions::default()
    };
    let mut pod = template.clone();
    set_default(&mut pod["containers"], json!([{}]));
    push(&mut pod["initContainers"], json!({ "name": "installer" }));
    let own_pods = json!("own");
    PassedFields { options, order: &order, request: &request, template: &template, own_pods }
        .add_to(&mut pod)?;
    Ok(pod)
}

fn merged(template: &str, passed: &str) -> Result<Value, String> {
    merged_for(Some("ada".into()), template, passed)
}

#[test]
fn the_engine_refuses_guests_and_missing_permissions() {
    assert!(merged_for(None, "", "nodeSelector: {a: b}").unwrap_err().contains("guest"));
    assert!(merged("", "hostPID: true").unwrap_err().contains("--allow-pod-fields hostPID"));
    let gpus = "containers: [{resources: {limits: {a.test/card: 8}}}]";
    assert!(merged("", gpus).unwrap_err().contains("request GPUs"));
}

#[test]
fn a_job_cannot_weaken_the_template() {
    let template = "nodeSelector: {pool: a}, securityContext: {runAsUser: 7, runAsNonRoot: true}, \
        containers: [{securityContext: {capabilities: {drop: [ALL]}}, \
        volumeMounts: [{name: v, mountPath: /v}]}, {name: proxy}]";
    for passed in [
        "hostAliases: [{ip: 127.0.0.9, hostnames: [a.test]}]",
        "nodeSelector: {pool: b}",
        "securityContext: {runAsUser: 0}",
        "securityContext: {supplementalGroups: [0]}",
        "containers: [{securityContext: {runAsNonRoot: false}}]",
        "containers: [{securityContext: {capabilities: {add: [SETUID]}}}]",
        "initContainers: [{name: a, image: a, securityContext: {runAsUser: 0}}]",
        "volumes: [{name: v}], containers: [{volumeMounts: [{name: v, mountPath: /v/}]}]",
    ] {
        assert!(merged(template, passed).unwrap_err().contains("template"), "{passed}");
    }
    let pod = merged(template, "nodeSelector: {zone: z}, securityContext: {runAsUser: 7}").unwrap();
    assert_eq!(pod["nodeSelector"], json!({ "pool": "a", "zone": "z" }));
}

#[test]
fn a_node_must_match_both_affinities() {
    let [own, passed] = ["a", "b"].map(|key| {
        let terms = format!("nodeSelectorTerms: [{{matchExpressions: [{{key: {key}}}]}}]");
        format!("affinity: {{nodeAffinity: {{{REQUIRED}: {{{terms}}}}}}}")
    });
    let required = &merged(&own, &passed).unwrap()["affinity"]["nodeAffinity"][REQUIRED];
    let both = json!([{ "matchExpressions": [{ "key": "a" }, { "key": "b" }] }]);
    assert_eq!(required["nodeSelectorTerms"], both);
}

#[test]
fn an_added_container_gets_only_restrictions_and_requested_gpus() {
    let template = "containers: [{securityContext: {privileged: true, runAsUser: 7}}]";
    let passed = "initContainers: [{name: a, image: a}, \
        {name: b, image: a, resources: {limits: {nvidia.com/gpu: 2}}}]";
    let added = &merged(template, passed).unwrap()["initContainers"];
    assert_eq!(added[0]["securityContext"]["privileged"], Value::Null);
    assert_eq!(added[0]["securityContext"]["runAsUser"], 7);
    assert_eq!(added[0]["env"][0]["value"], "void");
    assert_eq!(added[1]["resources"]["limits"], json!({ "a.test/card": "2" }));
    assert_eq!(added[2]["name"], "installer");
}

/// Its error has the names of a struct's fields.
struct FieldNames;

impl<'de> Deserializer<'de> for FieldNames {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        panic!("the type is no struct")
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Error> {
        Err(serde::de::Error::custom(fields.join(" ")))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

fn assert_rows<T: DeserializeOwned>(path: &str) {
    let mut group = &POD;
    for step in path.split_terminator('.') {
        let FieldShape::Fields(inner) = group.rows_of(step).next().unwrap().shape else {
            panic!("`{path}` has no fields")
        };
        group = inner;
    }
    for name in T::deserialize(FieldNames).err().unwrap().to_string().split(' ') {
        assert!(group.rows_of(name).any(|row| row.values.is_empty()), "`{path}.{name}` has no row");
    }
}

#[test]
fn the_table_has_a_row_for_each_field_of_the_api() {
    assert_rows::<PodSpec>("");
    assert_rows::<v1::PodSecurityContext>("securityContext");
    assert_rows::<v1::Container>("containers");
    assert_rows::<v1::SecurityContext>("containers.securityContext");
    assert_rows::<v1::Lifecycle>("containers.lifecycle");
    assert_rows::<v1::LifecycleHandler>("containers.lifecycle.preStop");
    assert_rows::<v1::Probe>("containers.livenessProbe");
    assert_rows::<v1::HTTPGetAction>("containers.livenessProbe.httpGet");
    assert_rows::<v1::ContainerPort>("containers.ports");
    assert_rows::<v1::EnvVarSource>("containers.env.valueFrom");
    assert_rows::<v1::VolumeMount>("containers.volumeMounts");
    assert_rows::<v1::Volume>("volumes");
    assert_rows::<v1::SecretVolumeSource>("volumes.secret");
    assert_rows::<v1::DownwardAPIVolumeFile>("volumes.downwardAPI.items");
    assert_rows::<v1::VolumeProjection>("volumes.projected.sources");
    assert_rows::<v1::PersistentVolumeClaimSpec>("volumes.ephemeral.volumeClaimTemplate.spec");
    assert_rows::<v1::TopologySpreadConstraint>("topologySpreadConstraints");
    assert_rows::<v1::PodAffinityTerm>(&format!("affinity.podAffinity.{REQUIRED}"));
}
