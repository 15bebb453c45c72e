//! Ended jobs leave the state and stay on the disk of every member.

use federation_raft::{ArchiveView, RaftConfig};
use federation_state::command::{AdmitJobs, ArchiveJobs, CancelJob, Command};
use federation_state::state::Job;
use specs::id::JobId;
use specs::job::packed::PackedSpec;
use specs::job::{JobSpec, PlacementSpec};
use specs::unit::Timestamp;

use crate::cluster::Cluster;

const JOBS: u128 = 300;
const AT_ONCE: u128 = 20;

fn snapshots_often(config: &mut RaftConfig) {
    config.snapshot_entries = 40;
    config.kept_entries = 5;
    config.segment_bytes = 64 << 10;
}

fn spec() -> JobSpec {
    JobSpec {
        priority: 0,
        array: u32::try_from(AT_ONCE).unwrap(),
        placement: PlacementSpec { sites: Vec::new(), residency: Vec::new(), spill: false },
        ..JobSpec::named(&"job".parse().unwrap())
    }
}

/// Admits, ends and archives jobs.
fn archive(cluster: &Cluster, from: u128, to: u128) {
    for first in (from..to).step_by(usize::try_from(AT_ONCE).unwrap()) {
        let jobs: Vec<JobId> = (first..first + AT_ONCE).map(JobId).collect();
        let at = Timestamp(1);
        let request: specs::id::RequestId = format!("request-{first}").parse().unwrap();
        cluster.propose(&Command::AdmitJobs(AdmitJobs {
            request: request.clone(),
            jobs: jobs.clone(),
            spec: PackedSpec::from(&spec()),
            submitter: "ada".to_owned(),
            at,
        }));
        for &job in &jobs {
            cluster.propose(&Command::CancelJob(CancelJob { job, at }));
        }
        let requests = vec![request];
        cluster.propose(&Command::ArchiveJobs(ArchiveJobs { jobs, requests: Vec::new() }));
        cluster.propose(&Command::ArchiveJobs(ArchiveJobs { jobs: Vec::new(), requests }));
    }
}

fn complete(cluster: &Cluster, id: u64, jobs: u128) {
    let archived = u64::try_from(jobs).unwrap();
    let whole = ArchiveView { archived, missing: 0, dropped: 0, is_full: false };
    cluster
        .until("a whole archive", |cluster| (cluster.group(id).archive() == whole).then_some(()));
    let found =
        cluster.on(id, |group| async move { group.archived_before(u64::MAX, 10_000).await });
    let found: Vec<Job> = found.unwrap().into_iter().map(|(_, job)| job).collect();
    let ids: Vec<u128> = found.iter().map(|job| job.id.0).collect();
    assert_eq!(ids, (1..=jobs).rev().collect::<Vec<_>>(), "member {id}");
    assert!(found.iter().all(Job::has_ended));
}

#[test]
fn jobs_dropped_by_the_others_are_not_missing() {
    let mut cluster = Cluster::founded(3, snapshots_often);
    cluster.converge();
    cluster.kill(3);
    archive(&cluster, 1, JOBS / 3);
    // Each start begins a file, and whole files are dropped.
    for id in 1..=2 {
        complete(&cluster, id, JOBS / 3);
        cluster.kill(id);
        cluster.start(id);
        cluster.leader();
    }
    archive(&cluster, JOBS / 3 + 1, JOBS);
    let archived = u64::try_from(JOBS).unwrap();
    let dropped = u64::try_from(JOBS / 3).unwrap();
    let view = ArchiveView { archived, missing: 0, dropped, is_full: false };
    let bounded = |cluster: &Cluster, id: u64| (cluster.group(id).archive() == view).then_some(());
    for id in 1..=2 {
        cluster.group(id).keep_archive_to(1);
        cluster.until("an archive within its bound", |cluster| bounded(cluster, id));
    }
    cluster.start(3);
    cluster.converge();
    cluster.until("what is left of the archive", |cluster| bounded(cluster, 3));
    let found = cluster.on(3, |group| async move { group.archived_before(u64::MAX, 10_000).await });
    assert_eq!(found.unwrap().len() as u64, archived - dropped);
}

#[test]
fn a_member_fetches_missed_archived_jobs_from_the_others() {
    let mut cluster = Cluster::founded(3, snapshots_often);
    archive(&cluster, 1, JOBS / 3);
    let leader = cluster.leader();
    let behind = (1..=3).find(|id| *id != leader).unwrap();
    cluster.converge();
    let had = cluster.group(behind).metrics().last_log;
    cluster.kill(behind);
    archive(&cluster, JOBS / 3 + 1, JOBS);
    cluster.until("a purged log", |cluster| {
        (cluster.group(cluster.leader()).metrics().purged > had).then_some(())
    });
    cluster.start(behind);
    let state = cluster.converge();
    assert!(state.jobs.is_empty() && state.requests.is_empty());
    assert!(cluster.group(behind).metrics().snapshot > had);
    for id in 1..=3 {
        complete(&cluster, id, JOBS);
    }
    // And from their own disks again.
    for id in 1..=3 {
        cluster.kill(id);
    }
    for id in 1..=3 {
        cluster.start(id);
    }
    cluster.converge();
    for id in 1..=3 {
        complete(&cluster, id, JOBS);
    }
    let found = cluster.on(1, |group| async move { group.archived_job(JobId(7)).await }).unwrap();
    assert_eq!(found.map(|job| job.id), Some(JobId(7)));
    let none = cluster.on(1, |group| async move { group.archived_job(JobId(7_777)).await });
    assert_eq!(none.unwrap(), None);
}
