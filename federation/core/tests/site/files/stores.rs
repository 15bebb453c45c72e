//! The removal of stores, lost folders, and what `job why` says without a store.

use federation_core::{
    Command, EnrolStore, RemoveStore, Reply, StoreRemoval, WriteOrigin, check_home,
};
use specs::fault::FaultCode;
use specs::id::KeyId;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{JobState, ResultState};
use specs::wire::store::{InventoryPage, StoreReport};

use super::lab::{
    code, refusal, site, site_without_store, starting_in, store_report, trainer, upload, write_of,
};
use crate::common::{Site, gang};

/// Returns true if `s1` is gone after the step.
fn remove(site: &mut Site, step: StoreRemoval) -> bool {
    let name = "s1".parse().unwrap();
    site.apply(Command::RemoveStore(RemoveStore { name, step }));
    site.state.stores.keys().all(|name| name.as_str() != "s1")
}

/// Why a job with files does not spill from a busy Berlin to the host.
fn constraint_at_host(mut host: Site) -> String {
    let mut home = site("berlin");
    home.join("giga");
    host.join("berlin");
    home.run(1, gang(2, 8));
    let mut spec = trainer(1);
    spec.placement.spill = true;
    home.submit(2, spec);
    host.report_to(&mut home);
    home.poll();
    home.constraint_at(2, "giga")
}

#[test]
fn a_store_is_removed_only_after_its_sole_folders_have_moved() {
    let mut site = site("berlin");
    site.start_store("s2", 2);
    let folder = upload(1, 100);
    site.upload(&folder);
    assert!(!remove(&mut site, StoreRemoval::Drain));
    assert!(!remove(&mut site, StoreRemoval::Complete));
    let moves = site.report_store("s1", &store_report()).transfers;
    assert_eq!(Vec::from_iter(moves.iter().map(|it| &it.folder)), [&folder]);
    assert_eq!(moves[0].to.as_str(), "berlin");
    assert_eq!(site.record("s2", WriteOrigin::Copy, write_of(&folder)), Reply::Done);
    assert!(remove(&mut site, StoreRemoval::Complete));
    assert_eq!(site.state.folders.get(&folder.id).unwrap().stores, ["s2".parse().unwrap()]);
}

#[test]
fn a_store_whose_removal_is_undone_moves_nothing() {
    let mut site = site("berlin");
    site.upload(&upload(1, 100));
    remove(&mut site, StoreRemoval::Drain);
    remove(&mut site, StoreRemoval::Undo);
    assert_eq!(site.report_store("s1", &store_report()).transfers, []);
}

#[test]
fn a_forced_removal_loses_results_and_refuses_the_jobs_that_lack_their_uploads() {
    let mut site = site("berlin");
    site.produce_result(1, 1);
    site.upload(&upload(2, 100));
    site.submit(2, starting_in(&upload(2, 100)));
    assert!(remove(&mut site, StoreRemoval::Force));
    site.advance(Millis(1_000));
    site.poll();
    assert_eq!(site.files_of(1).result_state, ResultState::Gone);
    assert_eq!(site.state_of(2), JobState::Refused);
}

#[test]
fn the_key_of_a_removed_store_is_not_enrolled_again() {
    let mut site = site("berlin");
    assert!(remove(&mut site, StoreRemoval::Complete));
    let again = EnrolStore { name: "s9".parse().unwrap(), key: KeyId(1), owner: None };
    assert_eq!(refusal(site.apply(Command::EnrolStore(again))), FaultCode::Forbidden);
}

#[test]
fn an_inventory_loses_only_the_folders_that_were_recorded_before_it_was_read() {
    let mut site = site("berlin");
    site.upload(&upload(1, 100));
    let as_of = site.state.revision;
    site.upload(&upload(2, 100));
    let page = InventoryPage { after: None, is_last: true, folders: Vec::new(), as_of };
    site.report_store("s1", &StoreReport { page: Some(page), ..store_report() });
    assert_eq!(Vec::from_iter(site.state.folders.keys()), [&upload(2, 100).id]);
}

#[test]
fn a_site_without_a_store_takes_no_job_with_files() {
    let site = site_without_store("berlin");
    assert_eq!(code(check_home(&site.state, &trainer(1))), FaultCode::Conflict);
}

#[test]
fn a_job_waits_while_the_store_with_its_files_is_down_and_why_says_so() {
    let mut site = site("berlin");
    site.upload(&upload(1, 100));
    site.submit(1, starting_in(&upload(1, 100)));
    site.advance(Millis(6_000));
    site.poll();
    assert_eq!(site.constraint_at(1, "berlin"), "has no store that is up");
    site.start_store("s2", 2);
    site.poll();
    assert_eq!(site.constraint_at(1, "berlin"), "the store that has the job's files is down");
    site.report_store("s1", &store_report());
    site.poll();
    assert_eq!(site.holding([1]), [1]);
}

#[test]
fn why_names_a_peer_without_a_store() {
    let constraint = constraint_at_host(site_without_store("giga"));
    assert_eq!(constraint, "has no store that is up, so it takes no job with files");
}

#[test]
fn why_names_a_peer_of_an_earlier_release() {
    let mut host = Site::builder("giga").version(ClusterVersion::RECALLS).build();
    host.start_agent("g1", 8);
    let constraint = constraint_at_host(host);
    assert_eq!(constraint, "is of an earlier release, which takes no job with files");
}
