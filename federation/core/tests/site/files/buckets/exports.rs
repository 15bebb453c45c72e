//! An export follows complete results, and is retried.

use federation_core::{ArchiveJobs, DeleteJobFiles, LoseFolders};
use specs::fault::FaultCode;
use specs::id::Epoch;
use specs::wire::agent::{Ending, Outcome};
use specs::wire::client::{BucketTaskState, GapKind};
use specs::wire::parts::Part;

use super::super::dead_nodes::waits_after;
use super::super::lab::refusal;
use super::*;

#[test]
fn a_gang_is_exported_only_while_all_its_parts_are_stored() {
    let mut site = site();
    site.run(1, exporting(2));
    site.finish(1);
    for rank in 0..2 {
        assert_eq!(orders(&mut site), []);
        site.send(&part(PartKind::Result, 1, rank.into(), rank));
    }
    let parts = only_order(&mut site).export.unwrap().parts;
    let folders = vec![parts[1].folder.id.clone()];
    let as_of = site.state.revision;
    site.apply(Command::LoseFolders(LoseFolders { store: "s1".parse().unwrap(), folders, as_of }));
    for _ in 0..3 {
        assert_eq!(orders(&mut site), []);
        pass(&mut site, 1);
    }
    assert_eq!(task_of(&site, 1).state, BucketTaskState::Failed);
}

#[test]
fn a_failed_job_is_exported_only_by_force() {
    let mut site = site();
    site.run(1, exporting(1));
    site.end(1, Millis(10), &Outcome { exit_code: 3, ..Outcome::of(Ending::Exited, "") });
    site.send(&part(PartKind::Result, 1, 0, 1));
    site.apply(Command::ChangeExports(repetition(&site, 1)));
    assert_eq!(orders(&mut site), []);
    site.apply(Command::ChangeExports(ChangeExports { force: true, ..repetition(&site, 1) }));
    assert_eq!(only_order(&mut site).export.unwrap().from, "results");
}

#[test]
fn an_export_with_lost_files_gets_its_marker_only_by_force() {
    let mut site = site_at(ClusterVersion::V35);
    site.run(1, exporting(1));
    site.end(1, Millis(1_000), &Outcome::of(Ending::Lost, ""));
    waits_after(&mut site, 20);
    site.start(1);
    site.finish(1);
    site.send(&Part { epoch: Epoch(2), has_restored: true, ..part(PartKind::Result, 1, 0, 1) });
    waits_after(&mut site, 5);
    assert!(site.files_of(1).gaps[0].is(GapKind::LostFiles));
    assert!(only_order(&mut site).is_incomplete);
    complete(&mut site, &[]);
    site.apply(Command::ChangeExports(ChangeExports { force: true, ..repetition(&site, 1) }));
    assert!(!only_order(&mut site).is_incomplete);
}

#[test]
fn a_failed_export_is_a_gap() {
    let mut site = site_at(ClusterVersion::V35);
    produce(&mut site, 1, exporting(1));
    assert_eq!(site.files_of(1).gaps, []);
    fail(&mut site, true);
    assert!(site.files_of(1).gaps[0].is(GapKind::FailedExport));
}

#[test]
fn an_open_export_outlives_its_job_and_protects_the_results() {
    let mut site = site();
    let folder = produce(&mut site, 1, exporting(1));
    fail(&mut site, false);
    let archive = ArchiveJobs { jobs: vec![JobId(1)], requests: Vec::new() };
    assert_eq!(site.apply(Command::ArchiveJobs(archive)), Reply::Done);
    assert!(survives_eviction(&mut site, &folder));
    let delete = DeleteJobFiles { jobs: vec![JobId(1)], uploads: Vec::new() };
    assert_eq!(refusal(site.apply(Command::DeleteJobFiles(delete))), FaultCode::Conflict);
    pass(&mut site, 1);
    complete(&mut site, &[]);
    assert!(!survives_eviction(&mut site, &folder));
    pass(&mut site, 1);
    assert!(site.state.ended_bucket_tasks.is_empty());
}

#[test]
fn exports_to_one_place_run_in_the_order_in_which_they_were_opened() {
    let mut site = site();
    for job in 1..=3 {
        produce(&mut site, job, exporting(1));
    }
    fail(&mut site, false);
    site.apply(Command::ChangeExports(ChangeExports { cancels: true, ..repetition(&site, 2) }));
    assert_eq!(orders(&mut site), []);
    assert!(task_of(&site, 3).note.contains(&format!("--cancel {}", JobId(1))));
    for job in [2, 1] {
        site.apply(Command::ChangeExports(repetition(&site, job)));
    }
    for job in [1, 3, 2] {
        complete(&mut site, &[]);
        assert_eq!(task_of(&site, job).state, BucketTaskState::Done);
    }
}
