//! `spec.replicas.min` and `spec.replicas.step`.

use specs::job::JobSpec;
use specs::job::elastic::ElasticSize;
use specs::job::packed::PackedSpec;
use specs::jobfile::JobFileError;

use super::{assert_error, with};

const CHECKPOINT: &str = "checkpoint: {path: ckpt}";
const GROUPS: &str =
    "resume: {scope: site}\n  placement: {topology: {sameDomain: require, groupSize: 4}}";

fn gang(replicas: &str, more: &str) -> Result<JobSpec, JobFileError> {
    with(&format!("  replicas: {{nodes: 16, {replicas}}}\n  {more}"))
}

#[test]
fn an_elastic_job_with_a_checkpoint_resumes_at_any_site() {
    let spec = gang("min: 8, step: 4", CHECKPOINT).unwrap();
    assert_eq!(spec.elastic, Some(ElasticSize { max: 16, min: 8, step: 4 }));
    assert_eq!(PackedSpec::from(&spec).elastic(), spec.elastic);
    assert!(spec.resume.unwrap().at_any_site);
    assert!(spec.with_nodes(12).check().is_ok());
    assert!(spec.with_nodes(10).check().is_err());
}

#[test]
fn the_default_step_is_one_group() {
    assert_eq!(gang("min: 8", CHECKPOINT).unwrap().elastic.unwrap().step, 1);
    assert_eq!(gang("min: 8", GROUPS).unwrap().elastic.unwrap().step, 4);
}

#[test]
fn a_minimum_of_all_nodes_is_a_fixed_size() {
    assert_eq!(gang("min: 16, step: 4", CHECKPOINT).unwrap(), gang("", CHECKPOINT).unwrap());
}

#[test]
fn an_elastic_gang_keeps_the_host_network_on_one_node() {
    let spec = gang("min: 1", CHECKPOINT).unwrap().with_nodes(1);
    assert!(spec.uses_host_network());
    assert!(PackedSpec::from(&spec).has_host_network());
}

#[test]
fn impossible_sizes_are_refused() {
    let own = "checkpoint: {path: ckpt, sharded: true, restore: own}";
    for (replicas, more, field, reason) in [
        ("min: 0", CHECKPOINT, "min", "between 1 and"),
        ("min: 17", CHECKPOINT, "min", "between 1 and"),
        ("step: 2", CHECKPOINT, "step", "needs `min`"),
        ("min: 8, step: 0", CHECKPOINT, "step", "do not lead from 8 to 16"),
        ("min: 8, step: 3", CHECKPOINT, "step", "do not lead from 8 to 16"),
        ("min: 8, step: 2", GROUPS, "step", "groups of 4"),
        ("min: 6", GROUPS, "min", "groups of 4"),
        ("min: 8", "", "min", "can resume"),
        ("min: 8", own, "min", "`restore: own`"),
        ("min: 8", "preemptible: false", "min", "preemptible"),
    ] {
        assert_error(gang(replicas, more), &format!("spec.replicas.{field}"), "", reason);
    }
}
