//! A job waits for its imports, and keeps them.

use federation_core::{AdmitDependentJobs, AdmitJobs, CancelJobs, PackedSpec, ResolvedDependency};
use specs::fault::FaultCode;
use specs::job::dependency::Condition;
use specs::wire::client::JobState;

use super::super::lab::{refusal, upload};
use super::super::restore::restore_site;
use super::*;

fn admission(site: &Site, ids: &[u128], spec: &JobSpec) -> AdmitJobs {
    AdmitJobs {
        request: format!("jobs-{}", ids[0]).parse().unwrap(),
        jobs: ids.iter().copied().map(JobId).collect(),
        spec: PackedSpec::from(spec),
        submitter: "ada".into(),
        at: site.wall(),
    }
}

fn submit_after(site: &mut Site, id: u128, spec: &JobSpec, awaited: &[u128]) {
    let awaited = Vec::from_iter(awaited.iter().filter_map(|id| site.state.jobs.get(&JobId(*id))));
    let after = vec![ResolvedDependency::for_spec(spec, Condition::Ok, &awaited)];
    let admit = admission(site, &[id], spec);
    site.apply(Command::AdmitDependentJobs(AdmitDependentJobs { admit, after }));
}

fn cancel(site: &mut Site, id: u128) {
    site.apply(Command::CancelJobs(CancelJobs { jobs: vec![JobId(id)], at: site.wall() }));
    pass(site, 1);
}

#[test]
fn an_array_shares_one_import_and_holds_no_gpus_meanwhile() {
    let mut site = site();
    let spec = JobSpec { array: 3, ..importing("s3://data") };
    site.apply(Command::AdmitJobs(admission(&site, &[1, 2, 3], &spec)));
    only_order(&mut site);
    cancel(&mut site, 1);
    assert!(site.state.leases.is_empty());
    assert_eq!(site.constraint_at(2, "berlin"), "the import of s3://data/ is running");
    let folders = [upload(1, 100), upload(2, 100)];
    complete(&mut site, &folders);
    pass(&mut site, 1);
    pass(&mut site, 1);
    assert_eq!(site.holding(1..=3), [2, 3]);
    for lease in site.state.leases.values() {
        assert!(lease.files.as_ref().unwrap().folders().eq(&folders));
    }
    assert!(survives_eviction(&mut site, &folders[0]));
}

#[test]
fn a_cancelled_job_releases_its_import() {
    let mut site = site();
    site.submit(1, importing("s3://data"));
    let folder = upload(1, 100);
    let write = import_write(&only_order(&mut site), &folder);
    site.record("s1", WriteOrigin::Upload, write);
    assert!(survives_eviction(&mut site, &folder));
    cancel(&mut site, 1);
    assert_eq!(orders(&mut site), []);
    assert!(!survives_eviction(&mut site, &folder));
}

#[test]
fn the_job_ends_after_the_last_try() {
    let mut site = site();
    site.submit(1, importing("s3://data"));
    for _ in 0..20 {
        fail(&mut site, false);
        assert_eq!(orders(&mut site), []);
        pass(&mut site, 300);
    }
    assert_eq!(site.state_of(1), JobState::Refused);
}

#[test]
fn the_try_of_a_silent_store_moves_and_its_late_result_is_ignored() {
    let mut site = site();
    site.submit(1, importing("s3://data"));
    let late = only_order(&mut site);
    site.start_store("s2", 2);
    pass(&mut site, 30);
    pass(&mut site, 1);
    assert_eq!(site.report_store("s2", &store_report()).buckets.len(), 1);
    let reply = site.record("s1", WriteOrigin::Upload, import_write(&late, &upload(1, 100)));
    assert_eq!(refusal(reply), FaultCode::Conflict);
    report(&mut site, &late, done(&[]));
    assert!(task_of(&site, 1).state.is_open());
}

#[test]
fn a_store_of_an_earlier_release_gets_no_keys() {
    let mut site = site();
    site.submit(1, importing("s3://data"));
    let old = StoreReport { serves_buckets: false, ..store_report() };
    assert_eq!(site.report_store("s1", &old).buckets, []);
    assert!(site.constraint_at(1, "berlin").contains("supports buckets"));
}

#[test]
fn a_restored_site_accepts_no_folder_that_its_log_lacks() {
    let mut site = site();
    site.submit(1, importing("s3://data"));
    let order = only_order(&mut site);
    restore_site(&mut site);
    report(&mut site, &order, done(&[upload(1, 100)]));
    assert_eq!(task_of(&site, 1).failures, 1);
    assert!(site.state.file_waits.contains(&JobId(1)));
}

#[test]
fn an_import_waits_for_the_export_of_an_indirect_dependency() {
    let mut site = site();
    site.run(1, exporting(1));
    submit_after(&mut site, 2, &trainer(1), &[1]);
    submit_after(&mut site, 3, &importing("s3://out/model/weights"), &[2]);
    assert_eq!(orders(&mut site), []);
    site.finish(1);
    site.poll();
    site.start(2);
    site.finish(2);
    assert_eq!(orders(&mut site), []);
    site.send(&part(PartKind::Result, 1, 0, 1));
    complete(&mut site, &[]);
    assert_eq!(only_order(&mut site).key, "model/weights");
}

#[test]
fn a_failed_export_ends_only_the_dependents_that_read_it() {
    let mut site = site();
    produce(&mut site, 1, exporting(1));
    fail(&mut site, true);
    submit_after(&mut site, 2, &importing("s3://out"), &[1]);
    submit_after(&mut site, 3, &importing("s3://out/model-2"), &[1]);
    assert_eq!(only_order(&mut site).key, "model-2");
    pass(&mut site, 1);
    assert_eq!(site.state_of(2), JobState::Refused);
}

#[test]
fn an_import_waits_for_the_exports_of_all_ended_jobs_of_a_dependency() {
    let mut site = site();
    produce(&mut site, 1, exporting(1));
    produce(&mut site, 2, trainer(1));
    submit_after(&mut site, 3, &importing("s3://out/model"), &[1, 2]);
    assert!(only_order(&mut site).export.is_some());
}

#[test]
fn a_later_export_of_another_dependency_replaces_a_failed_one() {
    let mut site = site();
    produce(&mut site, 1, exporting(1));
    fail(&mut site, true);
    pass(&mut site, 1);
    produce(&mut site, 2, exporting(1));
    complete(&mut site, &[]);
    submit_after(&mut site, 3, &importing("s3://out/model"), &[1, 2]);
    assert_eq!(only_order(&mut site).export, None);
}

#[test]
fn an_import_that_advances_keeps_its_tries() {
    let mut site = site();
    site.submit(1, importing("s3://data"));
    for done_bytes in 1..30 {
        let failure = BucketFailure { message: "cut".into(), is_permanent: false };
        let status = BucketStatus {
            id: only_order(&mut site).id,
            progress: BucketProgress { done_bytes, ..BucketProgress::default() },
            outcome: Some(BucketOutcome::Failed(failure)),
        };
        site.report_store("s1", &StoreReport { buckets: vec![status], ..store_report() });
        pass(&mut site, 1);
    }
    assert_eq!(task_of(&site, 1).failures, 1);
}
