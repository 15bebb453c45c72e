//! The table of versioned job fields, checked against the golden spec, which sets every field.

use std::env;

use specs::codec::Message;
use specs::fault::FaultCode;
use specs::job::versioned::{FieldKind, VERSIONED_FIELDS};
use specs::job::{JobFeature, JobSpec};
use specs::unit::GpuCount;
use specs::version::ClusterVersion;

use super::{keep, kept, values};

/// Each line has a site version, and the size in bytes of the golden spec at that version.
const FILE: &str = "job_versions.txt";

fn stored_at(version: ClusterVersion) -> JobSpec {
    let mut spec = JobSpec::clone(&values::spec());
    spec.cut_to(version);
    spec
}

fn size_at(version: u32) -> String {
    stored_at(ClusterVersion(version)).encode().len().to_string()
}

/// A field without a row survives `cut_to`, at any depth, and so changes the size.
#[test]
fn an_existing_site_version_stores_no_new_job_field() {
    let mut lines = kept(FILE);
    for (version, size) in &lines {
        assert_eq!(
            size_at(version.parse().unwrap()),
            *size,
            "version {version}: a new field needs a row with a new version in VERSIONED_FIELDS"
        );
    }
    let newest = VERSIONED_FIELDS.last().unwrap().since.0;
    for version in (1..=newest).skip(lines.len()) {
        assert!(env::var_os("UPDATE").is_some(), "{FILE} lacks {version}: run with UPDATE=1");
        lines.push((version.to_string(), size_at(version)));
        keep(FILE, &lines);
    }
}

#[test]
fn each_row_detects_the_field_that_it_resets() {
    for field in VERSIONED_FIELDS {
        assert!(!(field.is_set)(&JobSpec::sample()), "{}", field.name);
        let before = stored_at(field.since);
        let mut after = before.clone();
        (field.reset)(&mut after);
        let is_cleared = (field.is_set)(&before) && !(field.is_set)(&after);
        assert_eq!(is_cleared, before != after, "{}", field.name);
    }
}

#[test]
fn a_spec_that_is_cut_to_a_version_is_admitted_at_that_version() {
    for field in VERSIONED_FIELDS.iter().filter(|field| field.kind != FieldKind::Optional) {
        assert_eq!(stored_at(field.since).since(), field.since, "{}", field.name);
    }
    assert_eq!(stored_at(ClusterVersion::FIRST).since(), ClusterVersion::FIRST);
}

#[test]
fn the_table_is_sorted_and_has_one_row_for_each_feature() {
    assert!(VERSIONED_FIELDS.is_sorted_by_key(|field| field.since));
    for feature in JobFeature::ALL {
        let rows = VERSIONED_FIELDS.iter().filter(|it| it.kind == FieldKind::Feature(*feature));
        assert_eq!(rows.count(), 1, "{feature}");
    }
}

#[test]
fn an_optional_field_needs_no_site_version() {
    let mut spec = JobSpec::named(&"Llama_FT".parse().unwrap());
    spec.launch.0.spawns_ranks = true;
    assert_eq!(spec.since(), ClusterVersion::FIRST);
}

#[test]
fn a_job_without_gpus_keeps_its_feature_when_it_is_cut() {
    let mut spec = JobSpec { gpus_per_node: GpuCount::ZERO, ..JobSpec::sample() };
    spec.cut_to(ClusterVersion::USERS);
    assert!(spec.features().eq([JobFeature::NoGpus]));
}

#[test]
fn a_refusal_names_the_newest_field_of_the_job() {
    let spec = JobSpec { preemptible: Some(true), retry_on: 2, ..JobSpec::sample() };
    let field = spec.newest_field().unwrap();
    assert_eq!(ClusterVersion::ENDINGS.require(field.since, field.name), Ok(()));
    let fault = ClusterVersion::FIRST.require(field.since, field.name).unwrap_err();
    assert_eq!(fault.code, FaultCode::Conflict);
    assert_eq!(fault.message, "`spec.retry.on` needs site version 9, but the site is at version 1");
}
