//! Second copies: where they go, when they are replaced, and what gives way for space.

use federation_core::{
    Command, DropCopies, LoseFolders, RemoveStore, SpaceShortage, StoreRemoval, WriteKind,
    WriteOrigin, last_live_copies, select_dropped_copies, select_evictions,
};
use specs::id::JobId;
use specs::job::files::{Folder, FolderId};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{Ending, Outcome};
use specs::wire::parts::{Part, PartKind};
use specs::wire::store::{CopyState, StoreReport, TransferStatus, WriteRequest};

use super::lab::{part, site_of_version, store_report, trainer, upload, write_of};
use crate::common::Site;

const BOTH: [&str; 2] = ["s1", "s2"];
const ALL: [&str; 3] = ["s1", "s2", "s3"];

fn site_with(stores: &[&str]) -> Site {
    let mut site = site_of_version("berlin", ClusterVersion::COPIES);
    for (key, name) in (1..).zip(stores) {
        site.start_store(name, key);
    }
    settle(&mut site, stores);
    site
}

/// `s3` is on another machine than the others.
fn report_of(name: &str) -> StoreReport {
    StoreReport { boot_id: (name == "s3").to_string(), ..store_report() }
}

/// The stores report and follow their orders.
fn settle(site: &mut Site, stores: &[&str]) {
    for name in stores.repeat(4) {
        for order in site.report_store(name, &report_of(name)).transfers {
            site.record(order.store.unwrap().as_str(), WriteOrigin::Copy, write_of(&order.folder));
        }
    }
}

fn holders<'a>(site: &'a Site, folder: &Folder) -> Vec<&'a str> {
    site.state.folders.get(&folder.id).unwrap().stores.iter().map(|it| it.as_str()).collect()
}

fn copy_state(site: &mut Site, folder: &Folder) -> CopyState {
    site.leader.handle_copy_query(site.instant(), &site.state, &folder.id)
}

fn saved_steps(site: &Site) -> Vec<u64> {
    site.files_of(1).checkpoints.iter().map(|it| it.saved_at.0).collect()
}

/// Job 1 has a checkpoint with two copies, and a later one in `s1`.
fn between_copies() -> Site {
    let mut site = site_with(&BOTH);
    site.run(1, trainer(1));
    site.send(&part(PartKind::Checkpoint, 1, 0, 1));
    settle(&mut site, &BOTH);
    site.send(&part(PartKind::Checkpoint, 1, 0, 2));
    site
}

fn dropped_for(site: &Site, folder: &Folder) -> Vec<FolderId> {
    let store = &"s2".parse().unwrap();
    let keepers = site.leader.keepers_beside(&site.state, store);
    let kind = WriteKind::of(&site.state, &write_of(folder), &keepers);
    let shortage = SpaceShortage { store, bytes: folder.bytes, folder: Some(folder), kind };
    let dropped = select_dropped_copies(&site.state, shortage, &keepers, site.wall());
    dropped.map(|it| it.folders).unwrap_or_default()
}

#[test]
fn a_joining_store_gets_the_second_copies_and_one_on_another_machine_takes_them_over() {
    let mut site = site_with(&["s1"]);
    let folder = upload(1, 100);
    site.upload(&folder);
    settle(&mut site, &["s1"]);
    assert_eq!(copy_state(&mut site, &folder), CopyState::Complete);
    site.start_store("s2", 2);
    settle(&mut site, &BOTH);
    assert_eq!(holders(&site, &folder), BOTH);
    site.start_store("s3", 3);
    settle(&mut site, &ALL);
    assert_eq!(holders(&site, &folder), ["s1", "s3"]);
}

#[test]
fn the_copies_of_a_silent_store_are_replaced_after_a_node_lease_and_trimmed_when_it_returns() {
    let mut site = site_with(&ALL);
    let folder = upload(1, 100);
    site.upload(&folder);
    settle(&mut site, &ALL);
    site.advance(Millis(6_000));
    settle(&mut site, &BOTH);
    assert_eq!(holders(&site, &folder), ["s1", "s3"]);
    site.advance(site.state.terms().node_lease);
    settle(&mut site, &BOTH);
    assert_eq!(holders(&site, &folder), ["s1", "s3", "s2"]);
    settle(&mut site, &ALL);
    assert_eq!(holders(&site, &folder), ["s1", "s3"]);
}

#[test]
fn a_sender_waits_only_for_a_copy_that_is_being_made() {
    let mut site = site_with(&BOTH);
    let folder = upload(1, 100);
    assert_eq!(copy_state(&mut site, &folder), CopyState::Missing);
    site.upload(&folder);
    assert_eq!(copy_state(&mut site, &folder), CopyState::Copying);
    site.advance(Millis(6_000));
    settle(&mut site, &["s1"]);
    assert_eq!(copy_state(&mut site, &folder), CopyState::Single);
    site.advance(Millis(6_000));
    settle(&mut site, &["s2"]);
    assert_eq!(copy_state(&mut site, &folder), CopyState::Missing);
    settle(&mut site, &BOTH);
    assert_eq!(copy_state(&mut site, &folder), CopyState::Complete);
}

#[test]
fn a_copy_that_does_not_fit_holds_up_neither_its_sender_nor_smaller_copies() {
    let mut site = site_with(&BOTH);
    let large = upload(1, 900);
    site.upload(&large);
    site.report_store("s1", &report_of("s1"));
    let refused = TransferStatus {
        folder: large.id.clone(),
        to: large.id.home.clone(),
        is_done: false,
        missing_bytes: 900,
        bytes_per_second: 0,
        obstacle: "it is full".into(),
        waits_for_space: true,
    };
    site.advance(Millis(100));
    site.report_store("s1", &StoreReport { transfers: vec![refused], ..report_of("s1") });
    assert_eq!(copy_state(&mut site, &large), CopyState::Complete);
    site.upload(&upload(2, 100));
    settle(&mut site, &BOTH);
    assert_eq!(holders(&site, &upload(2, 100)), BOTH);
    assert_eq!(holders(&site, &large), ["s1"]);
    for _ in 0..11 {
        site.advance(Millis(1_000));
        settle(&mut site, &BOTH);
    }
    assert_eq!(holders(&site, &large), BOTH);
}

#[test]
fn a_second_copy_gives_way_to_a_new_file_but_not_to_another_second_copy() {
    let mut site = site_with(&BOTH);
    let result = site.produce_result(1, 1);
    settle(&mut site, &BOTH);
    assert_eq!(dropped_for(&site, &upload(2, 101)), [], "it would not be enough");
    assert_eq!(dropped_for(&site, &upload(2, 100)), [result.id]);
    site.upload(&upload(2, 100));
    assert_eq!(dropped_for(&site, &upload(2, 100)), []);
}

#[test]
fn two_full_stores_do_not_both_drop_their_copy() {
    let mut site = site_with(&BOTH);
    let result = site.produce_result(1, 1);
    settle(&mut site, &BOTH);
    for [store, keeper] in [["s1", "s2"], ["s2", "s1"]] {
        site.apply(Command::DropCopies(DropCopies {
            store: store.parse().unwrap(),
            folders: vec![result.id.clone()],
            keepers: vec![keeper.parse().unwrap()],
        }));
    }
    assert_eq!(holders(&site, &result), ["s2"]);
}

#[test]
fn a_copy_in_a_store_that_is_down_lets_no_other_copy_go() {
    let mut site = site_with(&BOTH);
    site.produce_result(1, 1);
    settle(&mut site, &BOTH);
    site.advance(Millis(6_000));
    settle(&mut site, &["s2"]);
    site.poll();
    assert_eq!(dropped_for(&site, &upload(2, 100)), []);
    let name = "s2".parse().unwrap();
    let keepers = site.leader.keepers_beside(&site.state, &name);
    assert_eq!(last_live_copies(&site.state, &keepers, &name).folders, 1);
}

#[test]
fn the_previous_checkpoint_stays_until_a_later_one_has_two_copies_unless_its_space_is_needed() {
    let mut site = between_copies();
    site.send(&part(PartKind::Checkpoint, 1, 0, 3));
    assert_eq!(saved_steps(&site), [1, 3]);
    let shortage = SpaceShortage {
        store: &"s1".parse().unwrap(),
        bytes: 100,
        folder: None,
        kind: WriteKind::File,
    };
    let evicted = select_evictions(&site.state, shortage, site.wall()).unwrap();
    assert_eq!(evicted, [part(PartKind::Checkpoint, 1, 0, 1).folder.unwrap().id]);
    assert!(
        select_evictions(&site.state, SpaceShortage { bytes: 101, ..shortage }, site.wall())
            .is_err()
    );
    settle(&mut site, &BOTH);
    assert_eq!(saved_steps(&site), [3]);
    assert_eq!(site.state.folders.len(), 1);
}

#[test]
fn a_job_whose_last_checkpoint_is_in_a_lost_store_starts_from_the_previous_one_and_is_told() {
    let mut site = between_copies();
    site.end(1, Millis(6_000), &Outcome::of(Ending::Lost, ""));
    site.advance(site.state.terms().node_lease.plus(Millis(10_000)));
    settle(&mut site, &["s2"]);
    assert_eq!(saved_steps(&site), [1]);
    assert_eq!(site.files_of(1).lost_checkpoint.unwrap().saved_at.0, 2);
    site.poll();
    let lease = site.state.leases.values().find(|lease| lease.job == JobId(1)).unwrap();
    assert!(lease.files.as_ref().unwrap().loss_notice.ends_with("from an earlier checkpoint"));
}

#[test]
fn a_checkpoint_that_its_node_sends_again_is_not_lost() {
    let mut site = between_copies();
    let name = "s1".parse().unwrap();
    site.apply(Command::RemoveStore(RemoveStore { name, step: StoreRemoval::Force }));
    assert!(site.files_of(1).lost_checkpoint.is_some());
    site.start_store("s1", 9);
    site.send(&part(PartKind::Checkpoint, 1, 0, 2));
    assert_eq!(site.files_of(1).lost_checkpoint, None);
    assert_eq!(saved_steps(&site), [1, 2]);
}

#[test]
fn a_checkpoint_that_is_sent_again_does_not_count_as_copied() {
    let mut site = between_copies();
    site.record(
        "s2",
        WriteOrigin::Attempt,
        WriteRequest::of_part(part(PartKind::Checkpoint, 1, 0, 2)),
    );
    assert_eq!(saved_steps(&site), [1, 2]);
}

#[test]
fn only_the_lost_shard_of_a_checkpoint_has_to_be_sent_again() {
    let mut site = site_with(&BOTH);
    site.run(1, trainer(2));
    let shards = [0, 1].map(|rank: u8| Part {
        label: "9".into(),
        ..part(PartKind::Checkpoint, 1, rank.into(), rank + 1)
    });
    for shard in &shards {
        site.send(shard);
    }
    let folders = vec![shards[1].folder.clone().unwrap().id];
    site.apply(Command::LoseFolders(LoseFolders {
        store: "s1".parse().unwrap(),
        folders,
        as_of: site.state.revision,
    }));
    assert!(saved_steps(&site).is_empty());
    site.send(&shards[1]);
    assert_eq!(saved_steps(&site), [2]);
}

#[test]
fn the_backlog_of_one_store_does_not_delay_the_copies_of_another() {
    let mut site = site_with(&BOTH);
    (0..100).for_each(|digest| site.upload(&upload(digest, 1)));
    site.record("s2", WriteOrigin::Upload, write_of(&upload(200, 1)));
    assert_eq!(site.report_store("s2", &store_report()).transfers.len(), 1);
}
