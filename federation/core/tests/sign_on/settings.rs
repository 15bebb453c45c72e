//! The provider and the mappings: their changes, purges, and their bytes in a snapshot.

use federation_core::{Command, EndSession, MergeRevocations, Reply, SetSso, State, list_update};
use specs::codec::{Blob, Message};
use specs::fault::FaultCode;
use specs::id::CallId;
use specs::version::ClusterVersion;
use specs::wire::client::{SsoChange, SsoProvider, UserRole};

use super::lab::{Lab, ada, ada_in, mapping, provider, refused};

specs::message! {
    /// The field that single sign-on adds to the state.
    pub struct StateAddition {
        150 => sso: Option<Blob>,
    }

    pub struct UserAddition {
        8 => follows_groups: Option<bool>,
    }

    pub struct KeyAddition {
        9 => sign_in: Option<CallId>,
    }
}

/// The fields of single sign-on that occur in the encoding of the state.
fn encoded_additions(state: &State) -> Vec<&'static str> {
    let mut found = Vec::new();
    found.extend(StateAddition::decode(&state.encode()).unwrap().sso.map(|_| "sso"));
    for user in state.users.values() {
        let addition = UserAddition::decode(&user.encode()).unwrap();
        found.extend(addition.follows_groups.map(|_| "follows_groups"));
    }
    for key in state.keys.values() {
        found.extend(KeyAddition::decode(&key.encode()).unwrap().sign_in.map(|_| "sign_in"));
    }
    found
}

fn groups(lab: &Lab) -> Vec<&str> {
    lab.site.state.sso.mappings.iter().map(|it| it.group.as_str()).collect()
}

fn removal() -> SsoChange {
    SsoChange { removes_provider: true, ..SsoChange::default() }
}

#[test]
fn each_group_has_one_mapping_and_they_are_in_order() {
    let mut lab = Lab::new();
    lab.map("zoo", UserRole::Viewer, &[]);
    lab.map("board", UserRole::Viewer, &[]);
    lab.map("staff", UserRole::Admin, &[]);
    assert_eq!(groups(&lab), ["board", "staff", "zoo"]);
    assert!(matches!(lab.change(mapping("staff", UserRole::Admin, &[])), Reply::NoOp(_)));
    lab.unmap("staff");
    assert_eq!(groups(&lab), ["board", "zoo"]);
}

#[test]
fn an_invalid_mapping_changes_no_setting() {
    let mut lab = Lab::new();
    let before = lab.site.state.sso.clone();
    for change in [
        mapping("", UserRole::Viewer, &[]),
        mapping(&"g".repeat(513), UserRole::Viewer, &[]),
        mapping("staff", UserRole::Gateway, &[]),
        mapping("staff", UserRole::Submitter, &[]),
    ] {
        let reply = lab.change(SsoChange { removes_provider: true, ..change });
        assert_eq!(refused(reply), FaultCode::InvalidArgument);
        assert_eq!(lab.site.state.sso, before);
    }
}

#[test]
fn a_sign_in_gets_the_rights_of_the_mappings_at_its_place_in_the_log() {
    let mut lab = Lab::new();
    let first = lab.plan(&ada()).unwrap();
    let second = lab.plan(&ada()).unwrap();
    lab.map("staff", UserRole::Viewer, &["bolt"]);
    assert_eq!(lab.commit(&first), Reply::Done);
    assert_eq!(lab.rights(&first), "viewer bolt");
    lab.unmap("staff");
    assert_eq!(lab.refusal(&second), FaultCode::Forbidden);
}

#[test]
fn a_sign_in_is_refused_if_the_provider_has_changed_meanwhile() {
    let mut lab = Lab::new();
    let late = lab.plan(&ada()).unwrap();
    lab.set_provider(SsoProvider { issuer: "https://other.example".into(), ..provider() });
    assert_eq!(lab.refusal(&late), FaultCode::TokenInvalid);
    lab.set_provider(SsoProvider { client_id: "other".into(), ..provider() });
    assert_eq!(lab.refusal(&late), FaultCode::TokenInvalid);
    assert_eq!(lab.change(removal()), Reply::Done);
    assert_eq!(lab.refusal(&late), FaultCode::Conflict);
}

#[test]
fn a_purge_takes_its_account_from_the_mappings_and_widens_none() {
    let mut lab = Lab::new();
    lab.map("auditors", UserRole::Viewer, &["acme/vision"]);
    lab.map("board", UserRole::Viewer, &[]);
    lab.map("makers", UserRole::Submitter, &["acme", "acme-labs"]);
    lab.map("ops", UserRole::Operator, &["acme"]);
    let session = lab.sign_in(&ada());
    let late = lab.plan(&ada()).unwrap();
    assert_eq!(lab.purge("acme"), Reply::Done);
    assert_eq!(groups(&lab), ["board", "makers", "ops"]);
    assert_eq!(lab.principal(&session), Err(FaultCode::TokenInvalid));
    assert_eq!(lab.refusal(&late), FaultCode::Forbidden);

    let session = lab.sign_in(&ada_in(&["makers", "ops"]));
    assert_eq!(lab.rights(&session), "operator acme-labs");
    assert!(!lab.site.state.quotas.contains(&"acme".parse().unwrap()));
}

#[test]
fn a_mapping_from_a_backup_gives_no_user_an_account_that_was_purged_since() {
    let mut lab = Lab::new();
    lab.sign_in(&ada());
    let mut restored = lab.clone();
    lab.purge("acme");
    let list = list_update(&lab.site.state, None).unwrap();
    let merge = MergeRevocations {
        number: list.number,
        digest: list.digest,
        entries: list.entries,
        at: lab.site.wall(),
    };
    restored.site.apply(Command::MergeRevocations(merge));
    assert_eq!(restored.plan(&ada()).unwrap_err().code, FaultCode::Conflict);
}

#[test]
fn an_account_that_only_a_mapping_names_is_purged() {
    let mut lab = Lab::new();
    assert_eq!(lab.purge("acme"), Reply::Done);
    assert!(groups(&lab).is_empty());
    assert!(matches!(lab.purge("acme"), Reply::NoOp(_)));
}

#[test]
fn the_commands_need_the_version_of_single_sign_on() {
    let sign_in = Lab::new().plan(&ada()).unwrap();
    let commands = [
        Command::SetSso(SetSso { change: removal(), at: sign_in.at }),
        Command::EndSession(EndSession { key: sign_in.token.key }),
        Command::SignIn(sign_in),
    ];
    assert_eq!(commands.map(|command| command.since()), [ClusterVersion::SIGN_ON; 3]);
}

#[test]
fn a_snapshot_holds_the_settings_the_users_and_the_sessions() {
    let mut lab = Lab::new();
    let ended = lab.sign_in(&ada());
    let session = lab.sign_in(&ada());
    lab.end(&ended);
    let decoded = State::decode(&lab.site.state.encode()).unwrap();
    assert_eq!(decoded, lab.site.state);

    lab.site.state = decoded;
    assert!(matches!(lab.commit(&session), Reply::NoOp(_)));
    assert_eq!(lab.principal(&ended), Err(FaultCode::TokenExpired));
    assert_eq!(lab.rights(&session), "submitter acme");
}

#[test]
fn a_state_without_single_sign_on_encodes_none_of_its_fields() {
    let mut lab = Lab::without_sign_on(ClusterVersion::SIGN_ON);
    lab.add_user("bob", UserRole::Submitter, &["bolt"]);
    lab.add_user("eva", UserRole::Submitter, &["core"]);
    assert_eq!(lab.purge("core"), Reply::Done);
    assert_eq!(encoded_additions(&lab.site.state), [""; 0]);

    lab.set_provider(provider());
    lab.map("staff", UserRole::Viewer, &[]);
    lab.sign_in(&ada());
    assert_eq!(encoded_additions(&lab.site.state), ["sso", "follows_groups", "sign_in"]);
}
