//! The segments of logs: their limit, their copies, and their rank among other files.

use federation_core::{
    ArchiveJobs, Command, EvictFolders, LogKey, LoseFolders, Reply, SetStorageLimit, SpaceShortage,
    StoredStream, WriteKind, WriteOrigin, check_read, check_write, log_status, select_evictions,
};
use specs::fault::FaultCode;
use specs::id::{Epoch, JobId};
use specs::job::files::Folder;
use specs::version::ClusterVersion;
use specs::wire::output::{
    LOG_BYTES_MAX, LogRange, LogSegment, LogStatus, LogStatusQuery, SEGMENT_BYTES_MAX,
};
use specs::wire::parts::{Part, PartKind};
use specs::wire::store::{CopyState, WriteRequest};

use super::lab::{code, part, refusal, site_of_version, store_of, trainer, user, write_of};
use crate::common::Site;

/// Job 1 runs on that many nodes.
fn site(nodes: u32) -> Site {
    let mut site = site_of_version("berlin", ClusterVersion::COPIES);
    site.start_store("s1", 1);
    site.run(1, trainer(nodes));
    site
}

fn segment(rank: u32, digest: u8, offset: u64, bytes: u64) -> Part {
    let mut part = part(PartKind::Log, 1, rank, digest);
    part.folder.as_mut().unwrap().bytes = bytes;
    let ranges = vec![LogRange { stream: 0, offset, bytes }];
    Part { segment: Some(LogSegment { position: offset, ranges }), ..part }
}

fn send(site: &mut Site, part: Part) -> Folder {
    assert_eq!(site.send(&part), Reply::Done);
    part.folder.unwrap()
}

fn status(site: &Site) -> LogStatus {
    let Part { home, job, epoch, node, .. } = segment(0, 0, 0, 1);
    let query = LogStatusQuery { home, job, epoch, node };
    log_status(&site.state, &query.home, &query, |_| CopyState::Copying).unwrap()
}

fn is_stored(site: &Site, rank: u32, offset: u64) -> bool {
    let stream = StoredStream::of(&site.state, LogKey { job: JobId(1), epoch: Epoch(1), rank }, 0);
    stream.and_then(|it| it.locate(offset, &[])).is_some_and(|it| it.offset == offset)
}

fn evict(site: &mut Site, folder: Folder) {
    site.apply(Command::EvictFolders(EvictFolders { folders: vec![folder.id], at: site.wall() }));
}

#[test]
fn beyond_the_limit_only_the_longest_log_loses_its_middle() {
    let mut site = site(2);
    send(&mut site, segment(1, 255, 0, 10));
    for number in 0..200 {
        send(
            &mut site,
            segment(0, number, u64::from(number) * SEGMENT_BYTES_MAX, SEGMENT_BYTES_MAX),
        );
    }
    let kept: Vec<u64> =
        (0..200).filter(|it| is_stored(&site, 0, it * SEGMENT_BYTES_MAX)).collect();
    assert_eq!(kept, (0..16).chain(153..200).collect::<Vec<_>>());
    assert!(is_stored(&site, 1, 0));
    assert!(site.state.folders.values().map(|it| it.bytes).sum::<u64>() <= LOG_BYTES_MAX);
}

#[test]
fn a_merged_segment_replaces_others_once_it_has_as_many_copies() {
    let mut site = site(1);
    site.start_store("s2", 2);
    let copied = send(&mut site, segment(0, 1, 0, 10));
    site.record("s2", WriteOrigin::Copy, write_of(&copied));
    send(&mut site, segment(0, 3, 10, 5));
    let merged = send(&mut site, segment(0, 2, 0, 20));
    assert!(site.state.folders.len() == 2 && status(&site).awaits_copies);
    site.record("s2", WriteOrigin::Copy, write_of(&merged));
    assert!(site.state.folders.len() == 1 && !status(&site).awaits_copies);
}

#[test]
fn a_node_is_asked_for_lost_segments_but_not_for_evicted_ones() {
    let mut site = site(1);
    let first = segment(0, 1, 0, 10);
    let folders = vec![send(&mut site, first.clone()).id];
    let second = send(&mut site, segment(0, 2, 10, 10));
    let as_of = site.state.revision;
    site.apply(Command::LoseFolders(LoseFolders { store: "s1".parse().unwrap(), folders, as_of }));
    evict(&mut site, second);
    assert_eq!(status(&site).lost, first.segment.as_slice());
    send(&mut site, first);
    assert_eq!(status(&site).lost, []);
    assert_eq!(status(&site).last_ranges[0].end(), 20);
}

#[test]
fn a_log_counts_against_the_quota_and_yields_to_checkpoints() {
    let mut site = site(1);
    let limit = SetStorageLimit { account: "ada".parse().unwrap(), max_bytes: Some(250) };
    site.apply(Command::SetStorageLimit(limit));
    send(&mut site, part(PartKind::Checkpoint, 1, 0, 9));
    let log = send(&mut site, segment(0, 1, 0, 100));
    let next = segment(0, 2, 100, 100);
    assert_eq!(refusal(site.send(&next)), FaultCode::DiskFull);
    let shortage = SpaceShortage {
        store: &"s1".parse().unwrap(),
        bytes: 0,
        folder: next.folder.as_ref(),
        kind: WriteKind::File,
    };
    assert_eq!(select_evictions(&site.state, shortage, site.wall()), Ok(vec![log.id.clone()]));
    site.finish(1);
    assert_eq!(select_evictions(&site.state, shortage, site.wall()), Ok(vec![log.id]));
    assert_eq!(
        code(select_evictions(
            &site.state,
            SpaceShortage { kind: WriteKind::Log, ..shortage },
            site.wall()
        )),
        FaultCode::DiskFull
    );
}

#[test]
fn a_log_outlives_its_archived_job_until_it_is_evicted() {
    let mut site = site(1);
    let first = send(&mut site, segment(0, 1, 0, 10));
    site.finish(1);
    send(&mut site, part(PartKind::Result, 1, 0, 9));
    let archive = ArchiveJobs { jobs: vec![JobId(1)], requests: Vec::new() };
    assert_eq!(site.apply(Command::ArchiveJobs(archive)), Reply::Done);
    let late = send(&mut site, segment(0, 2, 10, 10));
    assert!(is_stored(&site, 0, 0) && is_stored(&site, 0, 10));
    evict(&mut site, first);
    evict(&mut site, late);
    assert!(site.state.logs.is_empty());
}

#[test]
fn only_its_node_writes_a_log_and_only_its_account_reads_it() {
    let mut site = site(1);
    let folder = send(&mut site, segment(0, 1, 0, 10));
    assert_eq!(check_read(&site.state, &user("ada"), &folder.id), Ok(()));
    assert_eq!(code(check_read(&site.state, &user("bob"), &folder.id)), FaultCode::Forbidden);
    assert_eq!(refusal(site.send(&segment(1, 2, 0, 10))), FaultCode::Conflict);
    let write = WriteRequest::of_part(segment(0, 2, 10, 10));
    assert_eq!(code(check_write(&site.state, &store_of("giga"), &write)), FaultCode::Conflict);
    let too_long = segment(0, 2, 10, SEGMENT_BYTES_MAX + 1);
    assert_eq!(refusal(site.send(&too_long)), FaultCode::InvalidArgument);
}
