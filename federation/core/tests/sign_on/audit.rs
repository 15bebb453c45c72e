//! The envelopes of single sign-on: their check in `apply`, and their audit entries.

use federation_core::{
    Audited, Command, EndSession, JournalRecords, SetSso, SignIn, apply_with_journals,
};
use specs::codec::Message;
use specs::id::KeyId;
use specs::wire::client::{Actor, AuditEntry, UserRole};
use specs::wire::method::Method;

use super::lab::{Lab, ada, mapping};
use crate::common::AT;

pub(super) fn actor(name: &str, key: KeyId) -> Actor {
    Actor { name: name.into(), key: Some(key), address: "192.0.2.7".into() }
}

pub(super) fn envelope(actor: Actor, method: Method, command: Command) -> Audited {
    Audited {
        actor,
        gateway: None,
        method,
        at: AT,
        commands: vec![command],
        objects: Vec::new(),
        attempt: None,
    }
}

fn through(gateway: Option<KeyId>, command: &SignIn) -> Audited {
    let person = actor(command.user.as_str(), command.token.key);
    let direct = envelope(person, Method::SsoSignIn, Command::SignIn(command.clone()));
    Audited { gateway: gateway.map(|key| actor("web", key)), ..direct }
}

pub(super) fn audit(lab: &mut Lab, envelope: Audited) -> AuditEntry {
    let mut records = JournalRecords::default();
    apply_with_journals(&mut lab.site.state, &Command::Audited(envelope), &mut records);
    assert_eq!(records.audit.len(), 1);
    AuditEntry::decode(&records.audit[0].bytes).unwrap()
}

/// The changed attributes, as in `user/ada role: - > viewer`.
fn changes(entry: &AuditEntry) -> Vec<String> {
    let mut lines = Vec::new();
    for object in &entry.objects {
        for value in &object.values {
            let before = value.before.as_deref().unwrap_or("-");
            let after = value.after.as_deref().unwrap_or("-");
            lines.push(format!("{} {}: {before} > {after}", object.name, value.name));
        }
    }
    lines
}

#[test]
fn the_entry_of_a_sign_in_names_the_gateway_the_key_and_the_changed_rights() {
    let mut lab = Lab::new();
    let gateway = Some(lab.add_user("web", UserRole::Gateway, &[]));
    let first = lab.plan(&ada()).unwrap();
    let entry = audit(&mut lab, through(gateway, &first));
    assert_eq!([&entry.verb, &entry.outcome, &entry.actor.name], ["sso.sign-in", "done", "ada"]);
    assert_eq!(entry.gateway.as_ref().unwrap().key, gateway);
    assert!(entry.objects.iter().any(|it| it.name == format!("key/{}", first.token.key)));
    assert!(changes(&entry).contains(&"user/ada role: - > submitter".into()), "{entry:?}");
    assert_eq!(audit(&mut lab, through(gateway, &first)).outcome, "unchanged");

    lab.map("staff", UserRole::Viewer, &["acme"]);
    let second = lab.plan(&ada()).unwrap();
    let mut changed = changes(&audit(&mut lab, through(gateway, &second)));
    changed.retain(|line| line.starts_with("user/"));
    assert_eq!(changed, ["user/ada role: submitter > viewer"]);
}

#[test]
fn a_sign_in_needs_a_gateway_that_the_site_still_has() {
    let mut lab = Lab::new();
    let admin = lab.add_user("root", UserRole::Admin, &[]);
    let removed = lab.add_user("web", UserRole::Gateway, &[]);
    let command = lab.plan(&ada()).unwrap();
    lab.remove_user("web");
    assert_eq!(audit(&mut lab, through(Some(removed), &command)).outcome, "token-invalid");
    assert_eq!(audit(&mut lab, through(Some(admin), &command)).outcome, "forbidden");
    assert_eq!(audit(&mut lab, through(None, &command)).outcome, "token-invalid");
    assert_eq!(lab.key_count("ada"), 0);
}

#[test]
fn only_an_admin_changes_a_mapping_and_the_entry_has_both_values() {
    let mut lab = Lab::new();
    let admin = actor("root", lab.add_user("root", UserRole::Admin, &[]));
    let operator = actor("otto", lab.add_user("otto", UserRole::Operator, &[]));
    let command = Command::SetSso(SetSso {
        change: mapping("staff", UserRole::Admin, &["acme"]),
        at: lab.site.wall(),
    });
    let refused = audit(&mut lab, envelope(operator, Method::SsoSet, command.clone()));
    assert_eq!(refused.outcome, "forbidden");
    let entry = audit(&mut lab, envelope(admin, Method::SsoSet, command));
    assert_eq!(changes(&entry), ["sso group.staff.role: submitter > admin"]);
}

#[test]
fn the_entry_of_a_sign_out_names_the_session() {
    let mut lab = Lab::new();
    let key = lab.sign_in(&ada()).token.key;
    let command = Command::EndSession(EndSession { key });
    let entry = audit(&mut lab, envelope(actor("ada", key), Method::SsoSignOut, command));
    assert_eq!([&entry.verb, &entry.outcome], ["sso.sign-out", "done"]);
    assert_eq!(entry.objects[0].name, format!("key/{key}"));
}
