//! The receiver's check of a job's policy, and the restrictions that a job inherits from its inputs.

use federation_core::{Command, SetDataSet, check_home, check_write, inherit_residency};
use specs::fault::FaultCode;
use specs::id::Country;
use specs::job::{DataNeed, JobSpec};
use specs::signals::DataSet;
use specs::wire::store::WriteRequest;

use super::lab::{code, reading, site, store_of, trainer, upload, user, write_of};

fn countries(names: &[&str]) -> Vec<Country> {
    names.iter().map(|name| name.parse().unwrap()).collect()
}

fn restricted(mut spec: JobSpec, names: &[&str]) -> JobSpec {
    spec.placement.residency = countries(names);
    spec
}

fn write_for(spec: JobSpec) -> WriteRequest {
    WriteRequest { placement: Some(spec.placement), ..write_of(&upload(1, 100)) }
}

#[test]
fn a_host_refuses_inputs_whose_policy_forbids_it_or_is_missing() {
    let mut host = site("giga");
    host.join("berlin");
    let sender = store_of("berlin");
    let allowed = write_for(restricted(trainer(1), &["EU"]));
    assert_eq!(check_write(&host.state, &sender, &allowed), Ok(None));
    let mut elsewhere = trainer(1);
    elsewhere.placement.sites = vec!["third".parse().unwrap()];
    for write in [
        write_for(restricted(trainer(1), &["US"])),
        write_for(elsewhere),
        WriteRequest { placement: None, ..allowed },
    ] {
        assert_eq!(code(check_write(&host.state, &sender, &write)), FaultCode::Forbidden);
    }
}

#[test]
fn a_host_takes_inputs_only_from_their_home() {
    let mut host = site("giga");
    host.join("berlin");
    host.join("third");
    let relayed = check_write(&host.state, &store_of("third"), &write_for(trainer(1)));
    assert_eq!(code(relayed), FaultCode::Forbidden);
}

#[test]
fn a_home_in_a_forbidden_country_takes_neither_the_job_nor_its_upload() {
    let home = site("berlin");
    let spec = restricted(trainer(1), &["US"]);
    assert_eq!(code(check_home(&home.state, &spec)), FaultCode::Forbidden);
    assert_eq!(
        code(check_write(&home.state, &user("ada"), &write_for(spec))),
        FaultCode::Forbidden
    );
}

#[test]
fn a_job_may_run_only_in_the_countries_that_all_its_inputs_allow() {
    let state = site("berlin").state;
    let mut reader = reading(1);
    assert!(inherit_residency(&state, &restricted(trainer(1), &["EU"]), &mut reader));
    assert_eq!(reader.placement.residency, countries(&["EU"]));
    assert!(inherit_residency(&state, &restricted(trainer(1), &["DE", "US"]), &mut reader));
    assert_eq!(reader.placement.residency, countries(&["DE"]));
    assert!(!inherit_residency(&state, &restricted(trainer(1), &["FR"]), &mut reader));
}

#[test]
fn the_restrictions_of_a_data_set_pass_along_a_chain_of_jobs() {
    let mut home = site("berlin");
    let sites = vec!["berlin".parse().unwrap()];
    let set = DataSet {
        bytes: 0,
        held: true,
        countries: countries(&["DE"]),
        sites: sites.clone(),
        account: None,
    };
    home.apply(Command::SetDataSet(SetDataSet { name: "patients".parse().unwrap(), set }));
    let data = vec![DataNeed { name: "patients".parse().unwrap(), bytes: 0 }];
    let first = JobSpec { data, ..trainer(1) };
    let mut second = reading(1);
    let mut third = reading(2);
    assert!(inherit_residency(&home.state, &first, &mut second));
    assert!(inherit_residency(&home.state, &second, &mut third));
    assert_eq!(third.placement.residency, countries(&["DE"]));
    assert_eq!(third.placement.sites, sites);
}
