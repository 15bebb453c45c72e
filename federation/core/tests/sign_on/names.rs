//! A sign-in gives no name and no Unix name to a second person.

use federation_core::VerifiedClaims;
use specs::id::UnixName;
use specs::wire::client::{SsoProvider, UserSet};

use super::lab::{Lab, person, provider, unchanged};

/// The name and the Unix name of a person who signs in.
fn names(lab: &mut Lab, subject: &str, name: &str) -> String {
    let user = lab.sign_in(&person(subject, name, &["staff"])).user;
    let unix_name = lab.user(user.as_str()).unix_name.as_ref();
    format!("{user} {}", unix_name.map_or(user.as_str(), UnixName::as_str))
}

fn trusting(mut lab: Lab) -> Lab {
    lab.set_provider(SsoProvider { trusts_names: true, ..provider() });
    lab
}

#[test]
fn the_names_of_a_removed_user_return_only_to_the_same_person() {
    let mut lab = Lab::current();
    assert_eq!(names(&mut lab, "1", "ada"), "ada sso-ada");
    lab.remove_user("ada");
    assert_eq!(names(&mut lab, "2", "ada"), "ada-2 sso-ada-2");
    assert_eq!(names(&mut lab, "1", "ada"), "ada sso-ada");
}

#[test]
fn a_removal_before_the_upgrade_counts() {
    let mut lab = trusting(Lab::new());
    assert_eq!(names(&mut lab, "1", "J_Doe"), "j-doe J_Doe");
    lab.remove_user("j-doe");
    lab.upgrade();
    assert_eq!(names(&mut lab, "2", "J_Doe"), "j-doe-2 sso-j-doe-2");
}

#[test]
fn a_trusted_name_is_not_the_present_or_former_unix_name_of_another_person() {
    let mut lab = trusting(Lab::current());
    assert_eq!(names(&mut lab, "1", "ada"), "ada ada");
    assert_eq!(names(&mut lab, "2", "ADA"), "ada-2 sso-ada-2");
    lab.set_user(UserSet { unix_name: "sso-ada-3".parse().ok(), ..unchanged("ada") });
    assert_eq!(names(&mut lab, "3", "ada"), "ada-4 sso-ada-4");
}

#[test]
fn a_transliteration_names_the_user_but_selects_no_unix_user() {
    let mut lab = trusting(Lab::current());
    lab.sign_in(&VerifiedClaims {
        ascii_name: "mueller".into(),
        full_name: "Eva\u{1b} Müller".into(),
        ..person("1", "müller", &["staff"])
    });
    assert_eq!(names(&mut lab, "1", "müller"), "mueller sso-mueller");
    assert_eq!(lab.user("mueller").profile.as_ref().unwrap().full_name, "Eva Müller");
}
