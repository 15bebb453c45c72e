//! Several providers, each with its own mappings and limits.

use federation_core::Reply;
use specs::fault::FaultCode;
use specs::wire::client::{SsoChange, SsoProvider, UserRole};

use super::lab::{Lab, accounts, ada, mapping, provider, refused};

fn campus() -> SsoProvider {
    SsoProvider {
        name: "campus".into(),
        issuer: "https://campus.example".into(),
        accounts: accounts(&["uni"]),
        ..provider()
    }
}

fn map_staff(lab: &mut Lab, role: UserRole, names: &[&str]) -> Reply {
    let mut change = mapping("staff", role, names);
    change.mapping.as_mut().unwrap().provider = "campus".into();
    lab.change(change)
}

fn two_providers() -> Lab {
    let mut lab = Lab::current();
    lab.set_provider(campus());
    assert_eq!(map_staff(&mut lab, UserRole::Submitter, &["uni/optics"]), Reply::Done);
    lab
}

#[test]
fn the_same_subject_and_group_at_two_providers_share_nothing() {
    let mut lab = two_providers();
    let mut claims = ada();
    let employee = lab.sign_in(&claims);
    claims.identity.issuer = campus().issuer;
    let student = lab.sign_in(&claims);
    assert_eq!(lab.rights(&student), "submitter uni/optics");
    let provider_name = "campus".into();
    lab.change(SsoChange { removes_provider: true, provider_name, ..SsoChange::default() });
    assert!(lab.user("ada-2").is_suspended);
    assert_eq!(lab.rights(&employee), "submitter acme");
    assert_eq!(refused(map_staff(&mut lab, UserRole::Viewer, &[])), FaultCode::Conflict);
}

#[test]
fn no_mapping_exceeds_the_limits_of_its_provider() {
    let mut lab = two_providers();
    let before = lab.site.state.sso.clone();
    refused(map_staff(&mut lab, UserRole::Submitter, &["uni", "acme"]));
    refused(map_staff(&mut lab, UserRole::Operator, &["uni"]));
    refused(map_staff(&mut lab, UserRole::Viewer, &[]));
    for provider in [
        SsoProvider { role_max: Some(UserRole::Viewer), ..campus() },
        SsoProvider { accounts: accounts(&["uni/math"]), ..campus() },
        SsoProvider { name: "twin".into(), ..campus() },
    ] {
        refused(lab.change(SsoChange { provider: Some(provider), ..SsoChange::default() }));
    }
    assert_eq!(lab.site.state.sso, before);
}
