//! Rights that come from groups end with them.

use federation_core::{
    AcceptNode, AddUserToken, AttemptKey, Command, IssueToken, LimitToGroups, MergeRevocations,
    Reply, State, TokenKind, UpdateUser, authenticate, list_update, loss_remark,
    principal_of_attempt, sign_in_warning,
};
use specs::codec::Blob;
use specs::id::{Epoch, Incarnation, JobId, KeyId, TokenId};
use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{SsoChange, SsoProvider, UserRole, UserSet};
use specs::wire::method::Method;

use super::audit::{actor, audit, envelope};
use super::lab::{Lab, ada, ada_in, mapping, person, provider, unchanged};
use crate::common::gang;

const DAY: Millis = Millis(86_400_000);
const NEVER: Timestamp = Timestamp(u64::MAX);

fn token_command(lab: &mut Lab, name: &str) -> AddUserToken {
    AddUserToken { user: name.parse().unwrap(), token: lab.token(NEVER), at: lab.site.wall() }
}

/// Signs ada in, and returns a token of hers.
fn member(lab: &mut Lab, groups: &[&str]) -> KeyId {
    lab.sign_in(&ada_in(groups));
    let command = token_command(lab, "ada");
    assert_eq!(lab.site.apply(Command::AddUserToken(command.clone())), Reply::Done);
    command.token.key
}

fn works(lab: &Lab, key: KeyId) -> bool {
    authenticate(&lab.site.state, key, lab.site.wall()).is_ok()
}

fn refuse_ada(lab: &mut Lab) -> Reply {
    let limit = LimitToGroups { claims: ada_in(&[]), user: "ada".parse().unwrap() };
    lab.site.apply(Command::LimitToGroups(limit))
}

fn require_sign_in(lab: &mut Lab, days: u64) {
    lab.change(SsoChange { sign_in_within: Some(DAY.times(days)), ..SsoChange::default() });
}

fn pass(lab: &mut Lab, days: u64) {
    lab.site.now += DAY.times(days).0;
}

fn warning(lab: &Lab) -> Option<String> {
    sign_in_warning(&lab.site.state, &"ada".parse().unwrap(), lab.site.wall())
}

/// The outcome of an admin's request.
fn send(lab: &mut Lab, key: KeyId, command: Command) -> String {
    audit(lab, envelope(actor("ada", key), Method::UserSet, command)).outcome
}

#[test]
fn a_refused_sign_in_stops_all_keys_and_a_return_revives_no_session() {
    let mut lab = Lab::current();
    let token = member(&mut lab, &["staff"]);
    let session = lab.sign_in(&ada()).token.key;
    assert_eq!(refuse_ada(&mut lab), Reply::Done);
    assert!(matches!(refuse_ada(&mut lab), Reply::NoOp(_)));
    assert!(!works(&lab, token) && !works(&lab, session));
    assert_eq!(State::decode(&lab.site.state.encode()).unwrap(), lab.site.state);
    lab.sign_in(&ada());
    assert!(works(&lab, token) && !works(&lab, session));
}

#[test]
fn settings_take_rights_at_once_also_from_users_of_an_earlier_version() {
    let moved = SsoProvider { issuer: "https://other.example".into(), ..provider() };
    let other_claim = SsoProvider { groups_claim: "roles".into(), ..provider() };
    for change in [
        SsoChange { unmapped_group: Some("staff".into()), ..SsoChange::default() },
        SsoChange { removes_provider: true, ..SsoChange::default() },
        SsoChange { provider: Some(moved), ..SsoChange::default() },
        SsoChange { provider: Some(other_claim), ..SsoChange::default() },
        mapping("staff", UserRole::Submitter, &["bolt"]),
    ] {
        for mut lab in [Lab::new(), Lab::current()] {
            let token = member(&mut lab, &["staff"]);
            lab.upgrade();
            lab.map("others", UserRole::Submitter, &["acme"]);
            lab.map("guests", UserRole::Viewer, &["demo"]);
            lab.unmap("guests");
            assert!(works(&lab, token));
            let before = lab.site.state.clone();
            lab.change(change.clone());
            assert!(loss_remark(&before, &lab.site.state).unwrap().contains("ada"));
            lab.change(mapping("staff", UserRole::Submitter, &["acme"]));
            assert!(!works(&lab, token), "{change:?}");
        }
    }
}

#[test]
fn a_mapping_lowers_rights_at_once_and_raises_them_only_at_a_sign_in() {
    let mut lab = Lab::current();
    lab.map("ops", UserRole::Admin, &["ops"]);
    let session = lab.sign_in(&ada_in(&["ops", "staff"]));
    lab.unmap("ops");
    assert_eq!(lab.rights(&session), "submitter acme");
    lab.map("staff", UserRole::Operator, &["acme", "bolt"]);
    assert_eq!(lab.rights(&session), "submitter acme");
    lab.sign_in(&ada());
    assert_eq!(lab.rights(&session), "operator acme bolt");
}

#[test]
fn the_loss_of_an_operator_s_last_account_widens_no_token() {
    let mut lab = Lab::current();
    lab.map("ops", UserRole::Operator, &["ops"]);
    lab.sign_in(&ada_in(&["ops"]));
    let mut command = token_command(&mut lab, "ada");
    command.token.role = Some(UserRole::Viewer);
    assert_eq!(lab.site.apply(Command::AddUserToken(command.clone())), Reply::Done);
    lab.map("ops", UserRole::Operator, &["bolt"]);
    assert!(!works(&lab, command.token.key));
}

#[test]
fn a_new_site_warns_and_then_ends_rights_after_30_days() {
    let mut lab = Lab::current();
    let token = member(&mut lab, &["staff"]);
    pass(&mut lab, 22);
    assert_eq!(warning(&lab), None);
    pass(&mut lab, 5);
    assert!(warning(&lab).unwrap().contains("in 3 days") && works(&lab, token));
    pass(&mut lab, 3);
    assert!(!works(&lab, token));
    require_sign_in(&mut lab, 0);
    assert!(!works(&lab, token));
    lab.sign_in(&ada());
    pass(&mut lab, 400);
    assert!(works(&lab, token));
}

#[test]
fn an_existing_site_opts_in_and_its_users_get_the_whole_time() {
    let mut lab = Lab::new();
    let token = member(&mut lab, &["staff"]);
    lab.upgrade();
    lab.set_provider(SsoProvider { trusts_names: true, ..provider() });
    pass(&mut lab, 400);
    require_sign_in(&mut lab, 10);
    pass(&mut lab, 9);
    require_sign_in(&mut lab, 10);
    assert!(works(&lab, token) && warning(&lab).is_some());
    pass(&mut lab, 1);
    assert!(!works(&lab, token));
}

#[test]
fn rights_that_an_admin_has_set_are_exempt_until_they_follow_groups_again() {
    let mut lab = Lab::current();
    let token = member(&mut lab, &["staff"]);
    lab.set_user(UserSet { role: Some(UserRole::Operator), ..unchanged("ada") });
    refuse_ada(&mut lab);
    lab.map("staff", UserRole::Viewer, &["bolt"]);
    pass(&mut lab, 400);
    assert!(works(&lab, token));
    lab.set_user(UserSet { follows_groups: true, ..unchanged("ada") });
    assert!(!works(&lab, token));
    let session = lab.sign_in(&ada());
    assert_eq!(lab.rights(&session), "viewer bolt");
}

#[test]
fn the_last_admin_loses_its_role_too() {
    let mut lab = Lab::new();
    lab.map("ops", UserRole::Admin, &[]);
    let session = lab.sign_in(&ada_in(&["ops"]));
    lab.remove_user("admin");
    lab.upgrade();
    lab.sign_in(&ada());
    assert_eq!(lab.rights(&session), "submitter acme");
}

#[test]
fn an_admin_from_groups_escapes_neither_by_its_role_nor_by_its_identity() {
    let mut lab = Lab::current();
    lab.map("ops", UserRole::Admin, &[]);
    let own = member(&mut lab, &["ops"]);
    let change = UserSet { role: Some(UserRole::Admin), ..unchanged("ada") };
    assert_eq!(send(&mut lab, own, Command::UpdateUser(UpdateUser { change })), "forbidden");
    lab.link("ada", &person("unused", "", &[]));
    assert!(!works(&lab, own));
}

#[test]
fn the_privileged_tokens_that_an_admin_has_issued_end_with_its_groups() {
    let mut lab = Lab::current();
    lab.map("ops", UserRole::Admin, &[]);
    lab.add_user("root", UserRole::Admin, &[]);
    lab.add_user("web", UserRole::Gateway, &[]);
    let own = member(&mut lab, &["ops"]);
    let issued = ["root", "web"].map(|name| token_command(&mut lab, name));
    for command in &issued {
        send(&mut lab, own, Command::AddUserToken(command.clone()));
        assert!(works(&lab, command.token.key));
    }
    let token = TokenId(1);
    let enrol = IssueToken {
        token,
        kind: TokenKind::Enrol,
        key: Blob(vec![1]),
        bound: String::new(),
        expires_at: NEVER,
    };
    send(&mut lab, issued[0].token.key, Command::IssueToken(enrol));
    lab.sign_in(&ada());
    assert!(!works(&lab, issued[0].token.key));
    lab.set_user(UserSet { role: Some(UserRole::Viewer), ..unchanged("root") });
    assert_eq!(issued.map(|it| works(&lab, it.token.key)), [false, true]);
    let accept = AcceptNode {
        token,
        node: "n0".parse().unwrap(),
        digest: Blob(vec![2]),
        at: lab.site.wall(),
        before: Incarnation(0),
    };
    let reply = lab.site.apply(Command::AcceptNode(accept));
    assert!(matches!(reply, Reply::Refused(fault) if fault.message.contains("issued by ada")));
}

#[test]
fn a_running_job_keeps_its_calls_whichever_right_ends() {
    for change in [
        SsoChange { removes_provider: true, ..SsoChange::default() },
        mapping("staff", UserRole::Viewer, &["acme"]),
        mapping("staff", UserRole::Submitter, &["acme/other"]),
    ] {
        let mut lab = Lab::current();
        lab.sign_in(&ada());
        lab.site.add_node("n0", "b200", 8);
        lab.site.submit(1, JobSpec { account: "acme".parse().ok(), ..gang(1, 8) });
        lab.site.poll();
        lab.site.start(1);
        lab.change(change);
        let caller = AttemptKey { job: JobId(1), epoch: Epoch(1) };
        let principal = principal_of_attempt(&lab.site.state, &caller, lab.site.wall()).unwrap();
        assert!(principal.authorize(Method::JobCancel).is_ok());
        assert!(principal.attempt.unwrap().is_of_former_member);
    }
}

#[test]
fn a_restored_site_learns_of_a_suspension_and_a_sign_in_lifts_it() {
    let mut lab = Lab::current();
    let token = member(&mut lab, &["staff"]);
    let mut restored = lab.clone();
    refuse_ada(&mut lab);
    let list = list_update(&lab.site.state, None).unwrap();
    let at = lab.site.wall();
    let merge =
        MergeRevocations { number: list.number, digest: list.digest, entries: list.entries, at };
    restored.site.apply(Command::MergeRevocations(merge));
    assert!(!works(&restored, token));
    restored.sign_in(&ada());
    assert!(works(&restored, token));
}
