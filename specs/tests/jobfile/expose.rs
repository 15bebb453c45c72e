//! `spec.expose`.

use specs::job::JobClass;
use specs::wire::agent::Cause;

use super::{assert_error, with};

#[test]
fn an_exposed_job_spills_and_returns_after_a_recall_or_a_crash() {
    let spec = with("  expose: {name: chat}").unwrap();
    assert_eq!(spec.class, JobClass::Service);
    assert!(spec.placement.spill && spec.is_preemptible());
    assert!(spec.retries_on(Cause::Exit) && spec.retries_on(Cause::Node));
}

#[test]
fn written_fields_of_an_exposed_job_keep_their_meaning() {
    for field in ["class: service", "preemptible: false"] {
        assert!(!with(&format!("  expose: {{name: a}}\n  {field}")).unwrap().is_preemptible());
    }
    for field in ["class: training", "retry: {on: [node]}"] {
        let spec = with(&format!("  expose: {{name: a}}\n  {field}")).unwrap();
        assert!(!spec.retries_on(Cause::Exit));
    }
}

#[test]
fn an_invalid_endpoint_is_refused_at_its_field() {
    assert_error(with("  expose: {name: '80'}"), "spec.expose.name", "'80'", "not a port");
    assert_error(with("  expose: {name: My_Chat}"), "spec.expose.name", "My", "try `my-chat`");
    assert_error(with("  expose: {name: a, ready: up}"), "spec.expose.ready", "up", "`/health`");
}
