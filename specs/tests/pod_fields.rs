//! The table of pod fields, and its reference page.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Write;

use serde_json::{Value, json};
use specs::job::pod::fields::{
    FieldGroup, FieldRow, FieldShape, Fragment, JOB_CONTAINER, PERMISSIONS, POD, RowFate, split,
};
use specs::unit::GpuCount;

const INTRODUCTION: &str = "# Pod fields

This page is generated from the table that clients, controllers and engines use. It covers
Kubernetes 1.34. The first matching row applies, and a field without a row is refused. A null or an
empty value counts as absent.

| fate | meaning |
| --- | --- |
| translated | The field becomes a [setting of the job](../use/kubernetes.md), which can run at every site. |
| passed | The field is [added to the pod](../operate/kubernetes.md#pod-fields). The job runs only on a Kubernetes engine of its home. |
| ignored | The field has no effect, and a note names it. |
| refused | The job is not accepted, unless the row names a [permission](../operate/kubernetes.md#pod-fields) that the engine has. |
";

fn groups() -> Vec<&'static FieldGroup> {
    let mut found: Vec<&FieldGroup> = Vec::new();
    let mut pending = VecDeque::from([&POD, &JOB_CONTAINER]);
    while let Some(group) = pending.pop_front() {
        if found.iter().all(|known| known.title != group.title) {
            found.push(group);
            pending.extend(group.base.into_iter().chain(group.rows.iter().filter_map(parts)));
        }
    }
    found
}

fn parts(row: &FieldRow) -> Option<&'static FieldGroup> {
    if let FieldShape::Fields(group) = row.shape { Some(group) } else { None }
}

fn link(group: &FieldGroup) -> String {
    let anchor = group.title.to_lowercase().replace(' ', "-").replace('\'', "");
    format!("[{}](#{anchor})", group.title)
}

fn line(row: &FieldRow) -> String {
    let fate = match row.fate {
        RowFate::Translated => "translated".into(),
        RowFate::Passed => "passed".into(),
        RowFate::Companion if parts(row).is_some() => "that of its fields".into(),
        RowFate::Companion => "passed only with other fields".into(),
        RowFate::Ignored => "ignored".into(),
        RowFate::Implied => "ignored without a note".into(),
        RowFate::NeedsPermission(name) => format!("refused without `{name}`"),
        RowFate::Refused => "refused".to_owned(),
    };
    let lists = [row.names, row.values].into_iter().filter(|list| !list.is_empty());
    let lists: Vec<String> = lists.map(|list| format!("`{}`", list.replace(' ', "`, `"))).collect();
    let note = (!row.note.is_empty()).then(|| row.note.to_owned());
    let remarks: Vec<String> = parts(row).map(link).into_iter().chain(note).collect();
    format!("| {} | {fate} | {} |\n", lists.join(" with "), remarks.join("; "))
}

#[test]
fn the_manual_has_the_table() {
    let mut made = INTRODUCTION.to_owned();
    for group in groups() {
        write!(made, "\n## {}\n\n| field | fate | details |\n| --- | --- | --- |\n", group.title)
            .unwrap();
        made.extend(group.rows.iter().map(line));
        made.extend(group.base.map(|base| format!("| any other | | {} |\n", link(base))));
    }
    crate::manual::check_generated("pod-fields.md", &made);
}

#[test]
fn each_permission_is_used_and_explained() {
    let mut used = BTreeSet::new();
    for row in groups().into_iter().flat_map(|group| group.rows) {
        if let RowFate::NeedsPermission(name) = row.fate {
            assert!(include_str!("../manual/operate/kubernetes.md").contains(&format!("`{name}`")));
            used.insert(name);
        }
    }
    assert_eq!(used, PERMISSIONS.into());
}

fn obstacles(fragment: &Value) -> String {
    Fragment::parse(&fragment.to_string(), GpuCount(1)).obstacles(&[]).join("; ")
}

#[test]
fn the_defaults_of_an_exported_pod_are_not_passed() {
    let token = json!({ "sources": [{ "serviceAccountToken": { "path": "token" } }] });
    let mount = json!({ "name": "kube-api-access-x", "mountPath": "/token" });
    let pod = json!({
        "dnsPolicy": "ClusterFirst", "hostNetwork": false, "priority": 0, "securityContext": {},
        "schedulerName": "default-scheduler", "automountServiceAccountToken": false,
        "containers": [{ "securityContext": { "privileged": false }, "volumeMounts": [mount] }],
        "volumes": [{ "name": "kube-api-access-x", "projected": token }],
    });
    let split = split(&pod, 0);
    assert_eq!(split.fields, []);
    assert_eq!(split.passed, None);
}

#[test]
fn a_fragment_has_only_the_volumes_that_containers_share() {
    let shared = json!({ "name": "shared", "mountPath": "/a" });
    let sidecar = json!({ "name": "s", "image": "i", "args": [""], "volumeMounts": [shared] });
    let main =
        json!({ "image": "i", "volumeMounts": [{ "name": "own", "mountPath": "/b" }, shared] });
    let volumes = ["own", "shared"].map(|name| json!({ "name": name, "emptyDir": {} }));
    let passed =
        split(&json!({ "containers": [sidecar, main], "volumes": volumes }), 1).passed.unwrap();
    assert_eq!(passed["containers"], json!([{ "volumeMounts": [shared] }, sidecar]));
    assert_eq!(passed["volumes"], json!([{ "name": "shared" }]));
    assert_eq!(obstacles(&passed), "");
}

#[test]
fn added_containers_get_no_further_rights() {
    for (field, value, reason) in [
        ("securityContext", json!({ "privileged": true }), "fields privileged"),
        ("securityContext", json!({ "Privileged": true }), "did you mean `privileged`"),
        ("securityContext", json!({ "capabilities": { "add": ["KILL", "BPF"] } }), "add[1]` needs"),
        ("securityContext", json!({ "seccompProfile": { "type": "Unconfined" } }), "needs"),
        ("securityContext", json!([{ "privileged": true }]), "must be a mapping"),
        ("ports", json!([{ "hostPort": 80 }]), "fields hostPort"),
        ("livenessProbe", json!({ "tcpSocket": { "host": "a.test" } }), "its own pod"),
        ("env", json!([{ "name": "NVIDIA_VISIBLE_DEVICES" }]), "request GPUs"),
        ("resources", json!({ "limits": { "nvidia.com/gpu": 2 } }), "GPUs"),
        ("resources", json!({ "limits": { "nvidia.com/a100": 1 } }), "request GPUs"),
        ("volumeMounts", json!([{ "name": "spillway-agent", "mountPath": "/a" }]), "names none"),
        ("volumeMounts", json!([{ "mountPath": "//./.spillway/lib" }]), "is not a path"),
    ] {
        let container = json!({ "name": "c", "image": "i", field: value });
        for pod in
            [json!({ "initContainers": [container] }), json!({ "containers": [{}, container] })]
        {
            assert!(obstacles(&pod).contains(reason), "{pod}: {}", obstacles(&pod));
        }
    }
}

#[test]
fn a_fragment_cannot_have_translated_or_ignored_fields() {
    let main = json!({ "command": ["sh"], "resources": { "limits": { "nvidia.com/gpu": 8 } } });
    let pod =
        json!({ "containers": [main], "tolerations": [{ "operator": "Exists" }], "priority": 9 });
    assert_eq!(obstacles(&pod).matches("cannot be passed").count(), 4);
    assert_eq!(obstacles(&json!([pod])), "`passed` must be a mapping");
}
