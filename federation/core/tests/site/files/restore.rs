//! After a restore, stores record what they hold, and the newest complete checkpoint counts.

use federation_core::{Leader, Reply, RestorePlan, WriteOrigin, reign, restore};
use specs::id::{Epoch, Revision};
use specs::unit::Timestamp;
use specs::usage::DAY;
use specs::wire::client::ResultState;
use specs::wire::parts::{Part, PartKind};
use specs::wire::store::{InventoryPage, StoreReport, WriteRequest};

use super::lab::{part, site, store_report, trainer, upload};
use crate::common::Site;

pub(super) fn restore_site(site: &mut Site) {
    let request = "restore".parse().unwrap();
    let plan = RestorePlan { at: Timestamp(600_000), address: "berlin:1".into(), request };
    site.state = restore(&site.state, &plan).0;
}

pub(super) fn record_again(site: &mut Site, part: &Part) -> Reply {
    site.record("s1", WriteOrigin::Restore, WriteRequest::of_part(part.clone()))
}

fn checkpoint(epoch: u32, digest: u8) -> Part {
    Part { epoch: Epoch(epoch), ..part(PartKind::Checkpoint, 1, 0, digest) }
}

fn shard(step: u8, rank: u8) -> Part {
    let part = part(PartKind::Checkpoint, 1, u32::from(rank), 2 * step + rank);
    Part { label: step.to_string(), ..part }
}

#[test]
fn the_newest_checkpoint_counts_in_whichever_order_they_are_recorded() {
    // The later attempt ran on a node whose clock is behind.
    let held = [checkpoint(1, 8), checkpoint(2, 2), checkpoint(2, 3)];
    for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0], [1, 0, 2]] {
        let mut site = site("berlin");
        site.run(1, trainer(1));
        assert_eq!(site.send(&checkpoint(1, 7)), Reply::Done);
        restore_site(&mut site);
        for position in order {
            record_again(&mut site, &held[position]);
        }
        let stored = Vec::from_iter(site.state.folders.keys());
        assert_eq!(stored, [&held[2].folder.as_ref().unwrap().id], "{order:?}");
        assert_eq!(site.files_of(1).checkpoints[0].epoch, Epoch(2));
    }
}

#[test]
fn a_newer_checkpoint_that_lacks_a_shard_does_not_count() {
    let mut site = site("berlin");
    site.run(1, trainer(2));
    restore_site(&mut site);
    for part in [shard(3, 0), shard(2, 1), shard(1, 0), shard(2, 0), shard(1, 1)] {
        record_again(&mut site, &part);
    }
    let checkpoints = site.files_of(1).checkpoints;
    assert_eq!(Vec::from_iter(checkpoints.iter().map(|it| it.label.as_str())), ["2"]);
    assert_eq!(checkpoints[0].parts.len(), 2);
}

#[test]
fn labels_that_only_some_nodes_send_are_shown() {
    let mut site = site("berlin");
    site.run(1, trainer(2));
    site.send(&shard(1, 0));
    assert_eq!(site.files_of(1).checkpoint_note, "");
    site.send(&shard(2, 0));
    assert_eq!(site.files_of(1).checkpoint_note, "only 1 of 2 nodes have sent the label `1`");
    site.send(&shard(2, 1));
    assert_eq!(site.files_of(1).checkpoint_note, "");
}

#[test]
fn a_result_that_arrived_after_the_backup_is_recorded_again() {
    let mut site = site("berlin");
    site.run(1, trainer(1));
    site.finish(1);
    restore_site(&mut site);
    assert_eq!(site.files_of(1).result_state, ResultState::InTransit);
    assert_eq!(record_again(&mut site, &part(PartKind::Result, 1, 0, 1)), Reply::Done);
    assert_eq!(site.files_of(1).result_state, ResultState::AtHome);
}

#[test]
fn a_store_deletes_nothing_until_it_has_recorded_its_folders_for_the_restored_site() {
    let mut site = site("berlin");
    restore_site(&mut site);
    let folders = vec![upload(1, 100).id];
    let as_of = site.state.revision;
    let page = InventoryPage { after: None, is_last: true, folders: folders.clone(), as_of };
    let report = StoreReport { page: Some(page), ..store_report() };
    let orders = site.report_store("s1", &report);
    assert_eq!(orders.delete, []);
    assert_eq!(site.report_store("s1", &StoreReport { era: orders.era, ..report }).delete, folders);
}

/// True if the store has to delete a folder that the log lacks.
fn deletes_unknown_folder(site: &mut Site) -> bool {
    let folders = vec![upload(1, 100).id];
    let page = InventoryPage { after: None, is_last: true, folders, as_of: Revision(1) };
    !site.report_store("s1", &StoreReport { page: Some(page), ..store_report() }).delete.is_empty()
}

#[test]
fn stores_keep_unknown_folders_while_a_node_may_still_prove_a_rollback() {
    let mut site = site("berlin");
    let leader = Leader::new(site.instant(), reign(&site.state, 2));
    site.leader = leader.watching_for_rollback(&site.state);
    let mut silent = site.clone();
    for node in ["n1", "n2"] {
        assert!(!deletes_unknown_folder(&mut site));
        let report = site.next_report(node, 1, 8, Vec::new());
        site.deliver(&report);
    }
    assert!(deletes_unknown_folder(&mut site));
    silent.advance(DAY);
    assert!(deletes_unknown_folder(&mut silent));
}
