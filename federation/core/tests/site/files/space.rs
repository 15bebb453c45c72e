//! Eviction, full stores and the storage limits of accounts.

use federation_core::{
    Command, DeleteJobFiles, EvictFolders, Reply, SetStorageLimit, SpaceShortage, WriteKind,
    WriteOrigin, mark_full_stores, select_evictions, store_views,
};
use specs::fault::{Fault, FaultCode};
use specs::id::JobId;
use specs::job::files::{Folder, FolderId};
use specs::unit::Millis;
use specs::wire::client::ResultState;
use specs::wire::parts::PartKind;
use specs::wire::store::{StoreReport, StoreSpace};

use super::lab::{
    code, part, reading, refusal, site, starting_in, store_report, trainer, upload, write_of,
};
use crate::common::Site;

const HOUR: Millis = Millis(3_600_000);
const DAY: Millis = Millis(24 * HOUR.0);
const MIB: u64 = 1 << 20;

/// The folders that `s1` evicts if it lacks that many bytes for the folder.
fn evictions(site: &Site, bytes: u64, folder: Option<&Folder>) -> Result<Vec<FolderId>, Fault> {
    let store = &"s1".parse().unwrap();
    select_evictions(
        &site.state,
        SpaceShortage { store, bytes, folder, kind: WriteKind::File },
        site.wall(),
    )
}

fn evict(site: &mut Site, folder: &Folder) {
    let folders = vec![folder.id.clone()];
    site.apply(Command::EvictFolders(EvictFolders { folders, at: site.wall() }));
}

fn set_limit(site: &mut Site, account: &str, bytes: u64) {
    let limit = SetStorageLimit { account: account.parse().unwrap(), max_bytes: Some(bytes) };
    assert_eq!(site.apply(Command::SetStorageLimit(limit)), Reply::Done);
}

fn upload_of(account: &str, digest: u8, bytes: u64) -> Folder {
    let mut folder = upload(digest, bytes);
    folder.id.account = account.parse().unwrap();
    folder
}

/// True if `s1` is full after it has reported these figures, with a limit of 20 MiB.
fn is_full(site: &mut Site, used_bytes: u64, available: Option<u64>) -> bool {
    let space =
        available.map(|available_bytes| StoreSpace { available_bytes, ..StoreSpace::default() });
    let report = StoreReport { max_bytes: 20 * MIB, used_bytes, space, ..store_report() };
    site.report_store("s1", &report);
    let mut views = store_views(&site.state, &site.leader, site.instant());
    mark_full_stores(&site.state, &mut views, site.wall());
    views[0].is_full
}

#[test]
fn a_store_is_not_full_of_files_that_it_may_evict() {
    let mut site = site("berlin");
    let folder = upload(1, 192 * MIB / 10);
    let available = 20 * MIB - folder.bytes;
    let lacking = folder.bytes - available;
    site.upload(&folder);
    site.submit(1, starting_in(&folder));
    site.poll();
    site.advance(HOUR);
    assert!(is_full(&mut site, folder.bytes, Some(available)));
    assert_eq!(code(evictions(&site, lacking, None)), FaultCode::DiskFull);
    site.finish(1);
    assert!(!is_full(&mut site, folder.bytes, Some(available)));
    assert_eq!(evictions(&site, lacking, None), Ok(vec![folder.id]));
}

#[test]
fn a_store_is_full_below_a_tenth_of_its_limit_or_its_disk() {
    let mut site = site("berlin");
    assert!(!is_full(&mut site, 18 * MIB, Some(2 * MIB)));
    assert!(is_full(&mut site, 18 * MIB + 1, Some(2 * MIB - 1)));
    assert!(is_full(&mut site, 0, Some(0)), "other data fills the disk");
    // A store of an earlier release does not report its disk.
    assert!(!is_full(&mut site, 18 * MIB, None));
    assert!(is_full(&mut site, 19 * MIB, None));
}

#[test]
fn the_least_recently_used_folders_are_evicted_first_and_only_as_many_as_needed() {
    let mut site = site("berlin");
    for digest in [3, 1, 2, 3] {
        site.upload(&upload(digest, 100));
        site.advance(HOUR);
    }
    assert_eq!(evictions(&site, 0, None), Ok(Vec::new()));
    assert_eq!(evictions(&site, 100, None), Ok(vec![upload(1, 100).id]));
    assert_eq!(evictions(&site, 101, None), Ok(vec![upload(1, 100).id, upload(2, 100).id]));
}

#[test]
fn a_full_store_evicts_nothing_if_that_would_not_make_enough_room() {
    let mut site = site("berlin");
    site.upload(&upload(1, 100));
    site.start_store("s2", 2);
    site.record("s2", WriteOrigin::Upload, write_of(&upload(2, 500)));
    site.advance(HOUR);
    let fault = evictions(&site, 101, None).unwrap_err();
    assert_eq!(fault.code, FaultCode::DiskFull);
    assert_eq!(fault.message, "the store s1 is full: it lacks 101 B");
}

#[test]
fn an_upload_is_protected_until_its_job_can_have_been_submitted() {
    let mut site = site("berlin");
    site.upload(&upload(1, 100));
    assert_eq!(code(evictions(&site, 1, None)), FaultCode::DiskFull);
    site.advance(HOUR);
    assert_eq!(evictions(&site, 1, None), Ok(vec![upload(1, 100).id]));
}

#[test]
fn the_log_evicts_no_upload_of_a_waiting_or_running_job() {
    let mut site = site("berlin");
    let folder = upload(1, 100);
    site.upload(&folder);
    site.submit(1, starting_in(&folder));
    evict(&mut site, &folder);
    site.poll();
    site.advance(HOUR);
    evict(&mut site, &folder);
    assert!(site.state.folders.contains(&folder.id));
    site.finish(1);
    evict(&mut site, &folder);
    assert_eq!(refusal(site.submit(2, starting_in(&folder))), FaultCode::NotFound);
}

#[test]
fn a_checkpoint_is_protected_until_its_job_ends() {
    let mut site = site("berlin");
    site.run(1, trainer(1));
    let checkpoint = part(PartKind::Checkpoint, 1, 0, 1);
    assert_eq!(site.send(&checkpoint), Reply::Done);
    site.advance(HOUR);
    assert_eq!(code(evictions(&site, 1, None)), FaultCode::DiskFull);
    site.finish(1);
    assert_eq!(evictions(&site, 1, None), Ok(vec![checkpoint.folder.unwrap().id]));
}

#[test]
fn a_result_is_protected_for_30_days_after_its_arrival() {
    let mut site = site("berlin");
    let result = site.produce_result(1, 1);
    site.advance(Millis(30 * DAY.0 - 1));
    evict(&mut site, &result);
    assert_eq!(site.files_of(1).result_state, ResultState::AtHome);
    site.advance(Millis(1));
    evict(&mut site, &result);
    assert_eq!(site.files_of(1).result_state, ResultState::Gone);
}

#[test]
fn a_result_that_an_active_job_reads_is_neither_evicted_nor_deleted() {
    let mut site = site("berlin");
    site.produce_result(1, 1);
    site.submit(2, reading(1));
    site.advance(Millis(31 * DAY.0));
    assert_eq!(code(evictions(&site, 1, None)), FaultCode::DiskFull);
    let delete = DeleteJobFiles { jobs: vec![JobId(1)], uploads: Vec::new() };
    assert_eq!(refusal(site.apply(Command::DeleteJobFiles(delete))), FaultCode::Conflict);
}

#[test]
fn the_limit_of_an_account_counts_its_subaccounts_and_no_other_account() {
    let mut site = site("berlin");
    set_limit(&mut site, "ada", 150);
    site.upload(&upload_of("ada/vision", 1, 100));
    site.upload(&upload_of("bob", 2, 500));
    let over = write_of(&upload(3, 51));
    assert_eq!(refusal(site.record("s1", WriteOrigin::Upload, over)), FaultCode::DiskFull);
    site.upload(&upload(4, 50));
    // A folder that is stored already takes no further space.
    site.upload(&upload(4, 50));
}

#[test]
fn an_account_at_its_limit_evicts_only_its_own_folders() {
    let mut site = site("berlin");
    set_limit(&mut site, "ada", 150);
    site.upload(&upload_of("bob", 1, 500));
    site.advance(HOUR);
    site.upload(&upload(2, 100));
    site.advance(HOUR);
    assert_eq!(evictions(&site, 0, Some(&upload(3, 100))), Ok(vec![upload(2, 100).id]));
    let fault = evictions(&site, 0, Some(&upload(3, 151))).unwrap_err();
    assert_eq!(fault.message, "ada may store 150 B, and lacks 101 B");
}

#[test]
fn a_result_over_the_limit_of_its_account_is_accepted_once_there_is_room() {
    let mut site = site("berlin");
    set_limit(&mut site, "ada", 99);
    site.run(1, trainer(1));
    site.finish(1);
    let result = part(PartKind::Result, 1, 0, 1);
    assert_eq!(refusal(site.send(&result)), FaultCode::DiskFull);
    assert_eq!(site.files_of(1).result_state, ResultState::InTransit);
    set_limit(&mut site, "ada", 100);
    assert_eq!(site.send(&result), Reply::Done);
    assert_eq!(site.files_of(1).result_state, ResultState::AtHome);
}
