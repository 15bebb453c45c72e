//! The folder of a notebook passes from each of its jobs to the next.

use federation_core::{
    ArchiveJobs, CancelJobs, Command, DeleteJobFiles, EvictFolders, FolderCaller, Principal, Reply,
    SetStorageLimit, check_read,
};
use specs::fault::FaultCode;
use specs::id::{JobId, Revision};
use specs::job::JobSpec;
use specs::job::expose::ExposeSpec;
use specs::job::files::Folder;
use specs::job::notebook::NOTEBOOK_FOLDER;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::JobState;
use specs::wire::notebook::NotebookRemoval;
use specs::wire::parts::{Part, PartKind};

use super::lab::{code, part, reading, refusal, site_of_version, trainer, user};
use crate::common::Site;

fn notebook() -> JobSpec {
    let expose = ExposeSpec { is_personal: true, ..ExposeSpec::named("lab".parse().unwrap()) };
    let mut spec = JobSpec { expose: Some(Box::new(expose)), ..trainer(1) };
    let files = spec.files.as_mut().unwrap();
    files.outputs.clear();
    files.checkpoint.as_mut().unwrap().path = NOTEBOOK_FOLDER.into();
    spec.require_features();
    spec
}

/// Job 1 is a running notebook.
fn site() -> Site {
    let mut site = site_of_version("berlin", ClusterVersion::ENDPOINTS);
    site.start_store("s1", 1);
    site.run(1, notebook());
    site
}

fn send(site: &mut Site, mut part: Part) {
    part.node = site.state.jobs.get(&part.job).unwrap().attempts[0].nodes[0].clone();
    assert_eq!(site.send(&part), Reply::Done);
}

fn save(site: &mut Site, job: u128, digest: u8) -> Folder {
    let part = part(PartKind::Checkpoint, job, 0, digest);
    send(site, part.clone());
    part.folder.unwrap()
}

fn send_end(site: &mut Site, job: u128) {
    send(site, Part { folder: None, ..part(PartKind::End, job, 0, 0) });
}

fn stop(site: &mut Site, job: u128) {
    site.finish(job);
    send_end(site, job);
}

/// Lets the leader end the waits that are over, and place their jobs.
fn plan(site: &mut Site) {
    for _ in 0..3 {
        site.advance(Millis(300));
        site.poll();
    }
}

fn cancel(site: &mut Site, job: u128) {
    site.apply(Command::CancelJobs(CancelJobs { jobs: vec![JobId(job)], at: site.wall() }));
}

fn archive(site: &mut Site, job: u128) -> Reply {
    site.apply(Command::ArchiveJobs(ArchiveJobs { jobs: vec![JobId(job)], requests: Vec::new() }))
}

fn evict(site: &mut Site, folder: &Folder, at: Timestamp) {
    site.apply(Command::EvictFolders(EvictFolders { folders: vec![folder.id.clone()], at }));
}

/// The checkpoint in the only lease.
fn restored(site: &Site) -> Vec<Folder> {
    site.state.leases.values().next().unwrap().files.as_ref().unwrap().checkpoint.clone()
}

#[test]
fn a_second_start_is_refused_until_a_cancel_and_then_waits_for_the_last_save() {
    let mut site = site();
    assert_eq!(refusal(site.submit(2, notebook())), FaultCode::Conflict);
    cancel(&mut site, 1);
    assert!(matches!(site.submit(2, notebook()), Reply::Jobs { .. }));
    site.poll();
    site.finish(1);
    plan(&mut site);
    assert_eq!(site.state_of(2), JobState::Queued);
    assert_ne!(archive(&mut site, 1), Reply::Done);
    let last = save(&mut site, 1, 7);
    send_end(&mut site, 1);
    plan(&mut site);
    assert_eq!(restored(&site), [last]);
}

#[test]
fn the_folder_outlives_the_archive_evictions_and_starts_without_a_save() {
    let mut site = site();
    let folder = save(&mut site, 1, 7);
    stop(&mut site, 1);
    site.submit(2, notebook());
    cancel(&mut site, 2);
    site.run(3, notebook());
    stop(&mut site, 3);
    for job in 1..=3 {
        assert_eq!(archive(&mut site, job) == Reply::Done, job != 1);
    }
    evict(&mut site, &folder, Timestamp(u64::MAX));
    site.run(4, notebook());
    assert_eq!(restored(&site), [folder]);
}

#[test]
fn a_late_save_is_kept_but_replaces_no_later_work() {
    let mut site = site();
    stop(&mut site, 1);
    site.run(2, notebook());
    let current = save(&mut site, 2, 7);
    let late = save(&mut site, 1, 8);
    stop(&mut site, 2);
    site.run(3, notebook());
    assert_eq!(restored(&site), [current]);
    save(&mut site, 3, 9);
    let now = site.wall();
    evict(&mut site, &late, now);
    assert!(site.state.folders.contains(&late.id));
}

#[test]
fn a_folder_that_fills_the_storage_limit_can_be_replaced() {
    let mut site = site();
    let limit = SetStorageLimit { account: "ada".parse().unwrap(), max_bytes: Some(100) };
    site.apply(Command::SetStorageLimit(limit));
    save(&mut site, 1, 7);
    save(&mut site, 1, 8);
    let mut larger = part(PartKind::Checkpoint, 1, 0, 9);
    larger.folder.as_mut().unwrap().bytes = 101;
    assert_eq!(refusal(site.send(&larger)), FaultCode::DiskFull);
}

#[test]
fn colleagues_namesakes_and_other_jobs_cannot_read_the_folder() {
    let mut site = site();
    let folder = save(&mut site, 1, 7);
    cancel(&mut site, 1);
    stop(&mut site, 1);
    assert_eq!(check_read(&site.state, &user("ada"), &folder.id), Ok(()));
    let FolderCaller::User(ada) = user("ada") else { panic!("the caller is no user") };
    let colleague = Principal { user: "bob".parse().unwrap(), ..ada.clone() };
    let namesake = Principal { created: Revision(99), ..ada };
    for caller in [colleague, namesake].map(FolderCaller::User) {
        assert_eq!(code(check_read(&site.state, &caller, &folder.id)), FaultCode::Forbidden);
    }
    let mut resumed = trainer(1);
    resumed.files.as_mut().unwrap().continues.push(JobId(1));
    assert_eq!(refusal(site.submit(2, resumed)), FaultCode::Forbidden);
    let mut reader = reading(1);
    reader.files.as_mut().unwrap().job_inputs[0].from = NOTEBOOK_FOLDER.into();
    assert_eq!(refusal(site.submit(3, reader)), FaultCode::NotFound);
}

#[test]
fn only_the_removal_of_a_stopped_notebook_deletes_its_saves() {
    let mut site = site();
    for job in 1..=3 {
        save(&mut site, job, 7);
        stop(&mut site, job);
        site.run(job + 1, notebook());
    }
    assert_eq!(site.state.folders.len(), 2);
    let removal = Command::DeleteNotebook(NotebookRemoval { job: JobId(3) });
    assert_eq!(refusal(site.apply(removal.clone())), FaultCode::Conflict);
    stop(&mut site, 4);
    let of_job = DeleteJobFiles { jobs: vec![JobId(3)], uploads: Vec::new() };
    assert_eq!(refusal(site.apply(Command::DeleteJobFiles(of_job))), FaultCode::Conflict);
    assert_eq!(site.apply(removal), Reply::Done);
    site.run(5, notebook());
    assert!(site.state.folders.is_empty() && restored(&site).is_empty());
}
