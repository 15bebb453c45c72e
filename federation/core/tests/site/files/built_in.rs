//! Built-in stores: standby, and their move to another controller.

use federation_core::{
    AddController, Command, EnrolStore, RemoveController, RemoveStore, Reply, StoreRemoval,
    sole_files, takes_new_files,
};
use specs::fault::FaultCode;
use specs::id::{ControllerId, KeyId};
use specs::unit::Millis;
use specs::wire::client::{ResultState, StoreOwner};

use super::lab::{refusal, site_without_store, store_report, upload};
use crate::common::Site;

fn enrol(site: &mut Site, controller: u64, key: u128) -> Reply {
    let owner = Some(StoreOwner { controller: ControllerId(controller), directory: "/c".into() });
    site.apply(Command::EnrolStore(EnrolStore {
        name: "s1".parse().unwrap(),
        key: KeyId(key),
        owner,
    }))
}

/// The store `s1` is built into the first controller.
fn founded() -> Site {
    let mut site = site_without_store("berlin");
    assert_eq!(enrol(&mut site, 1, 1), Reply::Done);
    site.report_store("s1", &store_report());
    site
}

fn add_controller(site: &mut Site, name: &str, replaces: Option<ControllerId>) {
    let command =
        AddController { request: name.parse().unwrap(), address: format!("{name}:1"), replaces };
    assert!(matches!(site.apply(Command::AddController(command)), Reply::Controller(_)));
}

#[test]
fn a_built_in_store_takes_no_new_files_while_a_separate_store_stays() {
    let mut site = founded();
    let built_in = "s1".parse().unwrap();
    assert!(takes_new_files(&site.state, &built_in));
    site.start_store("s2", 2);
    site.advance(Millis(6_000));
    site.poll();
    site.report_store("s1", &store_report());
    let writable = site.leader.writable_stores(&site.state);
    assert_eq!(
        Vec::from_iter(writable.iter().map(|it| it.name.as_str())),
        ["s2"],
        "even if it is down"
    );
    let step = StoreRemoval::Drain;
    site.apply(Command::RemoveStore(RemoveStore { name: "s2".parse().unwrap(), step }));
    assert!(takes_new_files(&site.state, &built_in));
}

#[test]
fn only_the_replacement_of_its_controller_takes_over_a_store_and_the_old_key_is_revoked() {
    let mut site = founded();
    site.upload(&upload(1, 100));
    add_controller(&mut site, "second", None);
    assert_eq!(refusal(enrol(&mut site, 2, 2)), FaultCode::Conflict);
    assert_eq!(refusal(enrol(&mut site, 1, 2)), FaultCode::Conflict, "its disk may be unmounted");
    add_controller(&mut site, "third", Some(ControllerId(1)));
    assert_eq!(enrol(&mut site, 3, 3), Reply::Done);
    assert_eq!(site.state.folders.len(), 1);
    assert_eq!(refusal(enrol(&mut site, 1, 1)), FaultCode::Forbidden);
}

#[test]
fn results_in_the_store_of_a_removed_controller_are_listed_and_lost_until_it_runs_again() {
    let mut site = founded();
    site.upload(&upload(1, 100));
    site.produce_result(1, 2);
    add_controller(&mut site, "second", None);
    site.apply(Command::RemoveController(RemoveController { id: ControllerId(1) }));
    site.advance(Millis(6_000));
    site.poll();
    assert_eq!(site.files_of(1).result_state, ResultState::Lost);
    let [results, uploads] =
        sole_files(&site.state, &"s1".parse().unwrap()).entries.try_into().unwrap();
    assert!(results.starts_with("results of ") && results.ends_with(": 100 B"), "{results}");
    assert_eq!(uploads, "uploads of the account ada: 100 B");
    site.report_store("s1", &store_report());
    assert_eq!(site.files_of(1).result_state, ResultState::AtHome);
}
