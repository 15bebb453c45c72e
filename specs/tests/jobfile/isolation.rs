//! The secrets and the network of a job.

use super::with;

#[test]
fn secrets_are_names_or_tables() {
    let spec = with("  secrets: [A, {name: b-key, env: B}, {name: c, file: c.json}]").unwrap();
    let variables = spec.secrets.all.iter().map(|it| it.variable.as_deref());
    assert!(variables.eq([Some("A"), Some("B"), None]));
    for (list, message) in [
        ("[b-key]", "not a variable name"),
        ("[RANK]", "set by Spillway"),
        ("[A, A]", "two entries"),
        ("[{name: a, file: ../b}]", "not a plain file name"),
        ("[{name: a, value: b}]", "not a known field"),
    ] {
        let error = with(&format!("  secrets: {list}")).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn only_a_job_on_one_node_chooses_its_network() {
    assert!(!with("  network: private").unwrap().uses_host_network());
    assert!(with("  network: host").unwrap().uses_host_network());
    let error = with("  network: private\n  replicas: {nodes: 2}").unwrap_err();
    assert_eq!(error.path().to_string(), "spec.network");
}
