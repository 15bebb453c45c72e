//! A host corrects its country.

use federation_core::{Command, Reply, SetCountry};
use specs::id::JobId;
use specs::job::JobSpec;
use specs::version::ClusterVersion;
use specs::wire::client::{AcceptPeerCountry, JobState};

use super::lab::{Lab, MINUTE, on_one_node, site};

fn bound_to(countries: &[&str]) -> JobSpec {
    let mut spec = JobSpec { retries: 1, ..on_one_node(1) };
    spec.placement.residency = countries.iter().map(|it| it.parse().unwrap()).collect();
    spec
}

/// The host has moved to Switzerland while job 1 allows only Germany, and job 2 both countries.
fn after_correction(home: ClusterVersion) -> Lab {
    let mut lab = Lab::with_homes(1, &["berlin"], home);
    lab.host.raise_to(ClusterVersion::V35);
    lab.start_guest(1, bound_to(&["DE"]));
    lab.start_guest(2, bound_to(&["CH", "DE"]));
    lab.host.apply(Command::SetCountry(SetCountry { country: "CH".parse().unwrap() }));
    lab.run(MINUTE);
    lab
}

fn accept(lab: &mut Lab, country: &str) -> Reply {
    let request = AcceptPeerCountry { peer: site("giga"), country: country.parse().unwrap() };
    lab.homes[0].apply(Command::AcceptCountry(request))
}

#[test]
fn guest_that_forbids_the_new_country_is_queued_again_also_at_an_older_home() {
    for version in [ClusterVersion::RECALLS, ClusterVersion::V35] {
        let lab = after_correction(version);
        assert_eq!(lab.running(&[1, 2]), [2]);
        assert_eq!(lab.homes[0].state_of(1), JobState::Queued);
        assert_eq!(lab.homes[0].state.jobs.get(&JobId(1)).unwrap().losses, 0);
    }
}

#[test]
fn new_country_attracts_no_job_until_it_is_accepted() {
    let mut lab = after_correction(ClusterVersion::V35);
    lab.homes[0].submit(3, bound_to(&["CH"]));
    assert!(matches!(accept(&mut lab, "FR"), Reply::Refused(_)));
    lab.run(MINUTE);
    assert_eq!(lab.running(&[1, 2, 3]), [2]);
    assert_eq!(accept(&mut lab, "CH"), Reply::Done);
    lab.run(MINUTE);
    assert_eq!(lab.running(&[1, 2, 3]), [2, 3]);
}
