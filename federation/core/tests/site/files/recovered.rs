//! The results of attempts that a restored site does not know.

use federation_core::{
    Command, EvictFolders, FolderCaller, MergeRevocations, Principal, Reply, RestorePlan,
    SetStorageLimit, SpaceShortage, WriteKind, check_list, list_update, restore, select_evictions,
};
use specs::id::{Epoch, Revision};
use specs::job::{JobSpec, OnPartition};
use specs::unit::Timestamp;
use specs::usage::DAY;
use specs::version::ClusterVersion;
use specs::wire::client::UserRole;
use specs::wire::parts::{Part, PartKind};
use specs::wire::store::WriteRequest;

use super::lab::{part, site_of_version, store_report, trainer, upload};
use super::restore::{record_again, restore_site};
use crate::common::Site;

/// It has a user of the account `ada`.
fn site() -> Site {
    let mut site = site_of_version("berlin", ClusterVersion::TENANT_SEPARATION);
    site.start_store("s1", 1_000);
    site.add_user(1, UserRole::Submitter, &["ada"]);
    site
}

fn result(job: u128) -> Part {
    Part { has_exited: true, ..part(PartKind::Result, job, 0, 1) }
}

#[test]
fn only_an_administrator_reads_them_and_they_stay_for_thirty_days() {
    let mut site = site();
    let tenant = site.principal(1).unwrap();
    restore_site(&mut site);
    assert_eq!(record_again(&mut site, &result(7)), Reply::Done);
    let id = result(7).folder.unwrap().id;
    let admin = Principal { role: UserRole::Admin, ..tenant.clone() };
    let allowed =
        [tenant, admin].map(|it| check_list(&site.state, &FolderCaller::User(it), &id).is_ok());
    assert_eq!(allowed, [false, true]);
    for (days, kept) in [(29, 1), (31, 0)] {
        let at = site.wall().after(DAY.times(days));
        site.apply(Command::EvictFolders(EvictFolders { folders: vec![id.clone()], at }));
        assert_eq!([site.state.folders.len(), site.state.recovered.len()], [kept; 2]);
    }
}

#[test]
fn the_result_of_a_requeued_job_outlasts_its_next_checkpoint() {
    let mut site = site();
    site.run(1, trainer(1));
    restore_site(&mut site);
    for part in [result(1), part(PartKind::Checkpoint, 1, 0, 2)] {
        assert_eq!(record_again(&mut site, &part), Reply::Done);
    }
    assert_eq!(site.state.folders.len(), 2);
    assert_eq!(site.files_of(1).results, []);
}

#[test]
fn a_purge_since_the_backup_deletes_them_once_its_list_arrives() {
    let mut lost = site();
    let mut site = lost.clone();
    lost.purge("ada", Revision(0));
    restore_site(&mut site);
    assert_eq!(record_again(&mut site, &result(7)), Reply::Done);
    let list = list_update(&lost.state, None).unwrap();
    let merge = MergeRevocations {
        number: list.number,
        digest: list.digest,
        entries: list.entries,
        at: site.wall(),
    };
    site.apply(Command::MergeRevocations(merge));
    record_again(&mut site, &result(8));
    assert!(site.state.folders.is_empty());
}

#[test]
fn a_late_store_brings_nothing_of_a_purged_account_back() {
    let mut site = site();
    site.produce_result(5, 1);
    assert_eq!(site.purge("ada", Revision(0)), Reply::Done);
    restore_site(&mut site);
    let kept = [4, 5, 6].map(|job| record_again(&mut site, &result(job)) == Reply::Done);
    assert_eq!(kept, [false, false, true], "only the last job is newer than the purge");
    assert_eq!(site.purge("ada", Revision(0)), Reply::Done);
    record_again(&mut site, &result(6));
    assert!(site.state.folders.is_empty() && site.state.recovered.is_empty());
}

#[test]
fn nodes_deliver_them_for_a_week() {
    let mut site = site();
    restore_site(&mut site);
    assert_eq!(site.send(&result(7)), Reply::Done);
    site.advance(DAY.times(8));
    assert_ne!(site.send(&result(8)), Reply::Done);
}

#[test]
fn stores_notice_a_second_restore_within_a_minute() {
    let [first, second] = [600_000, 601_000].map(|at| {
        let mut site = site();
        let plan = RestorePlan {
            at: Timestamp(at),
            address: "berlin:1".into(),
            request: "restore".parse().unwrap(),
        };
        site.state = restore(&site.state, &plan).0;
        site.report_store("s1", &store_report()).era
    });
    assert_ne!(first, second);
}

#[test]
fn a_job_that_the_restore_has_ended_as_lost_keeps_its_late_result() {
    let mut site = site();
    site.run(1, JobSpec { on_partition: OnPartition::Wait, ..trainer(1) });
    restore_site(&mut site);
    assert_eq!(site.send(&result(1)), Reply::Done);
    assert_eq!(site.state.recovered.len(), 1);
}

#[test]
fn results_of_unknown_attempts_yield_their_quota_only_to_the_accounts_files() {
    let mut site = site();
    site.run(1, trainer(1));
    let account = "ada".parse().unwrap();
    site.apply(Command::SetStorageLimit(SetStorageLimit { account, max_bytes: Some(300) }));
    restore_site(&mut site);
    let known = part(PartKind::Result, 1, 0, 2);
    let known = Part { has_exited: true, ..known };
    for part in [&result(7), &Part { epoch: Epoch(2), ..result(1) }, &known] {
        assert_eq!(site.send(part), Reply::Done);
    }
    let store = "s1".parse().unwrap();
    let own = upload(9, 200);
    let at = site.wall();
    let file = SpaceShortage { store: &store, bytes: 0, folder: Some(&own), kind: WriteKind::File };
    let folders = select_evictions(&site.state, file, at).unwrap();
    let unverified = WriteKind::of(&site.state, &WriteRequest::of_part(result(8)), &[]);
    for kind in [unverified, WriteKind::Log, WriteKind::SecondCopy] {
        let shortage = SpaceShortage { bytes: 1, folder: None, kind, ..file };
        assert!(select_evictions(&site.state, shortage, at).is_err(), "{kind:?}");
    }
    site.apply(Command::EvictFolders(EvictFolders { folders, at }));
    assert_eq!(Vec::from_iter(site.state.folders.keys()), [&known.folder.unwrap().id]);
}
