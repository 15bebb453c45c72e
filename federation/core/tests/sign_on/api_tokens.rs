//! The tokens that users create for themselves.

use federation_core::{
    AddUserToken, Audited, Command, CreateApiToken, Reply, RevokeUserKey, SetTokenLimit,
    api_token_views, authenticate,
};
use specs::fault::FaultCode;
use specs::id::{CallId, KeyId};
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::{AccountList, Actor, ApiTokenOptions, UserRole, UserSet};
use specs::wire::method::Method;

use super::lab::{Lab, ada, refused, unchanged};

pub(super) const DAY: Millis = Millis(86_400_000);

pub(super) fn upgraded_lab() -> Lab {
    let mut lab = Lab::new();
    lab.site.raise_to(ClusterVersion::KEY_ROTATION);
    lab
}

pub(super) fn role_of(lab: &Lab, key: KeyId) -> Result<UserRole, FaultCode> {
    authenticate(&lab.site.state, key, lab.site.wall()).map(|it| it.role).map_err(|it| it.code)
}

pub(super) fn send(lab: &mut Lab, key: KeyId, method: Method, command: Command) -> Reply {
    let request = Audited {
        actor: Actor { key: Some(key), ..Actor::default() },
        gateway: None,
        method,
        at: lab.site.wall(),
        commands: vec![command],
        objects: Vec::new(),
        attempt: None,
    };
    let reply = lab.site.apply(Command::Audited(request));
    if let Reply::Each(mut each) = reply { each.remove(0).reply } else { reply }
}

fn creation(lab: &mut Lab, creator: KeyId, options: ApiTokenOptions) -> CreateApiToken {
    let token = lab.token(Timestamp(0));
    CreateApiToken {
        creator,
        key: token.key,
        public_key: token.public_key,
        options,
        at: lab.site.wall(),
    }
}

fn commit(lab: &mut Lab, sender: KeyId, command: &CreateApiToken) -> Reply {
    send(lab, sender, Method::ApiTokenCreate, Command::CreateApiToken(command.clone()))
}

pub(super) fn create(
    lab: &mut Lab,
    creator: KeyId,
    options: ApiTokenOptions,
) -> Result<KeyId, FaultCode> {
    let command = creation(lab, creator, options);
    let reply = commit(lab, creator, &command);
    if reply == Reply::Done { Ok(command.key) } else { Err(refused(reply)) }
}

pub(super) fn revoke(lab: &mut Lab, sender: KeyId, user: &str, key: KeyId) -> Reply {
    let command = RevokeUserKey { user: user.parse().unwrap(), key, call: Some(CallId(key.0)) };
    send(lab, sender, Method::ApiTokenRevoke, Command::RevokeUserKey(command))
}

fn set_limit(lab: &mut Lab, days: u64) {
    let limit = SetTokenLimit { ttl_max: DAY.times(days), at: lab.site.wall() };
    assert_eq!(lab.site.apply(Command::SetTokenLimit(limit)), Reply::Done);
}

pub(super) fn days(count: u64) -> ApiTokenOptions {
    ApiTokenOptions { ttl: Some(DAY.times(count)), ..ApiTokenOptions::default() }
}

fn with_role(role: UserRole) -> ApiTokenOptions {
    ApiTokenOptions { role: Some(role), ..days(1) }
}

fn named(name: &str) -> ApiTokenOptions {
    ApiTokenOptions { name: name.into(), ..days(1) }
}

#[test]
fn a_token_has_at_most_the_role_of_its_creator_and_of_its_user() {
    let lab = &mut upgraded_lab();
    let first = lab.add_user("bob", UserRole::Operator, &["acme"]);
    for role in [UserRole::Admin, UserRole::Gateway] {
        assert_eq!(create(lab, first, with_role(role)), Err(FaultCode::Forbidden));
    }
    let viewer = create(lab, first, with_role(UserRole::Viewer)).unwrap();
    assert_eq!(create(lab, viewer, with_role(UserRole::Submitter)), Err(FaultCode::Forbidden));
    let child = create(lab, viewer, days(1)).unwrap();
    assert_eq!(role_of(lab, child), Ok(UserRole::Viewer));
    let borrowed = creation(lab, first, days(1));
    assert_eq!(refused(commit(lab, viewer, &borrowed)), FaultCode::Forbidden);

    let full = create(lab, first, days(1)).unwrap();
    lab.set_user(UserSet { role: Some(UserRole::Submitter), ..unchanged("bob") });
    assert_eq!(role_of(lab, full), Ok(UserRole::Submitter));
    lab.set_user(UserSet { role: Some(UserRole::Admin), ..unchanged("bob") });
    assert_eq!(role_of(lab, full), Ok(UserRole::Operator));
}

#[test]
fn a_submitter_token_without_accounts_creates_no_viewer_of_all_accounts() {
    let lab = &mut upgraded_lab();
    let first = lab.add_user("bob", UserRole::Operator, &["acme"]);
    let submitter = create(lab, first, with_role(UserRole::Submitter)).unwrap();
    lab.set_user(UserSet {
        accounts: Some(AccountList { accounts: Vec::new() }),
        ..unchanged("bob")
    });
    assert_eq!(create(lab, submitter, with_role(UserRole::Viewer)), Err(FaultCode::Forbidden));
}

#[test]
fn a_token_outlives_a_session_but_not_the_token_that_created_it() {
    let lab = &mut upgraded_lab();
    let session = lab.sign_in(&ada());
    for count in [0, 91] {
        assert_eq!(create(lab, session.token.key, days(count)), Err(FaultCode::InvalidArgument));
    }
    let parent = create(lab, session.token.key, days(2)).unwrap();
    lab.end(&session);
    lab.site.advance(DAY);
    let child = create(lab, parent, days(90)).unwrap();
    lab.site.advance(DAY);
    assert_eq!(role_of(lab, child), Err(FaultCode::TokenExpired));
    let views = api_token_views(&lab.site.state, &session.user, lab.site.wall()).tokens;
    let listed: Vec<_> = views.iter().map(|it| (it.id, it.has_expired)).collect();
    assert_eq!(listed, [(child, true), (parent, true)]);
}

#[test]
fn an_own_token_of_an_admin_does_not_renew_itself() {
    let lab = &mut upgraded_lab();
    let first = lab.add_user("root", UserRole::Admin, &[]);
    let own = create(lab, first, days(1)).unwrap();
    let token = lab.token(Timestamp(u64::MAX));
    let add = Command::AddUserToken(AddUserToken {
        user: "root".parse().unwrap(),
        token,
        at: lab.site.wall(),
    });
    assert_eq!(refused(send(lab, own, Method::UserToken, add.clone())), FaultCode::Forbidden);
    assert_eq!(send(lab, first, Method::UserToken, add), Reply::Done);
}

#[test]
fn tokens_end_with_the_groups_on_which_their_creator_depends() {
    let lab = &mut upgraded_lab();
    lab.map("staff", UserRole::Admin, &[]);
    let session = lab.sign_in(&ada()).token.key;
    let token = lab.token(Timestamp(u64::MAX));
    let issued = token.key;
    let add = AddUserToken { user: "admin".parse().unwrap(), token, at: lab.site.wall() };
    assert_eq!(send(lab, session, Method::UserToken, Command::AddUserToken(add)), Reply::Done);
    let created = [session, issued].map(|creator| create(lab, creator, days(1)).unwrap());
    lab.unmap("staff");
    assert_eq!(created.map(|key| role_of(lab, key).is_ok()), [false, false]);
}

#[test]
fn a_lower_limit_shortens_existing_tokens_permanently() {
    let lab = &mut upgraded_lab();
    let issued = lab.add_user("bob", UserRole::Viewer, &[]);
    let parent = create(lab, issued, days(90)).unwrap();
    lab.site.advance(DAY);
    let child = create(lab, parent, days(60)).unwrap();
    let sibling = create(lab, issued, days(60)).unwrap();
    set_limit(lab, 2);
    set_limit(lab, 90);
    assert_eq!(role_of(lab, child), Ok(UserRole::Viewer));
    lab.site.advance(DAY);
    assert_eq!([parent, child, sibling].map(|key| role_of(lab, key).is_ok()), [false, false, true]);
    set_limit(lab, 0);
    assert_eq!(role_of(lab, sibling), Err(FaultCode::TokenExpired));
    assert_eq!(create(lab, issued, days(1)), Err(FaultCode::Forbidden));
    assert_eq!(role_of(lab, issued), Ok(UserRole::Viewer));
}

#[test]
fn a_revocation_includes_descendants_and_survives_repeated_requests() {
    let lab = &mut upgraded_lab();
    let first = lab.add_user("bob", UserRole::Viewer, &[]);
    let parent = creation(lab, first, named("ci"));
    assert_eq!(commit(lab, first, &parent), Reply::Done);
    assert!(matches!(commit(lab, first, &parent), Reply::NoOp(_)));
    let child = create(lab, parent.key, days(1)).unwrap();
    let grandchild = create(lab, child, days(1)).unwrap();
    let sibling = create(lab, first, days(1)).unwrap();
    assert_eq!(revoke(lab, first, "bob", parent.key), Reply::Done);
    assert!(matches!(revoke(lab, first, "bob", parent.key), Reply::NoOp(_)));
    let revoked =
        [parent.key, child, grandchild, sibling].map(|key| lab.site.state.is_revoked(key));
    assert_eq!(revoked, [true, true, true, false]);
    assert_eq!(refused(commit(lab, first, &parent)), FaultCode::TokenInvalid);
}

#[test]
fn a_user_revokes_only_its_own_tokens_up_to_its_role() {
    let lab = &mut upgraded_lab();
    let session = lab.sign_in(&ada()).token.key;
    let bob = lab.add_user("bob", UserRole::Operator, &["acme"]);
    let submitter = create(lab, session, days(1)).unwrap();
    let viewer = create(lab, session, with_role(UserRole::Viewer)).unwrap();
    assert_eq!(refused(revoke(lab, bob, "ada", viewer)), FaultCode::NotFound);
    assert_eq!(refused(revoke(lab, submitter, "ada", session)), FaultCode::NotFound);
    assert_eq!(refused(revoke(lab, viewer, "ada", submitter)), FaultCode::Forbidden);
    assert_eq!(revoke(lab, viewer, "ada", viewer), Reply::Done);
}

#[test]
fn a_name_is_plain_and_unique_among_valid_tokens() {
    let lab = &mut upgraded_lab();
    let first = lab.add_user("bob", UserRole::Viewer, &[]);
    for name in ["a b", "..", "-x", "key_1", "<b>", &"n".repeat(64)] {
        assert_eq!(create(lab, first, named(name)), Err(FaultCode::InvalidArgument), "{name}");
    }
    create(lab, first, named("ci")).unwrap();
    assert_eq!(create(lab, first, named("ci")), Err(FaultCode::Conflict));
    lab.site.advance(DAY);
    create(lab, first, named("ci")).unwrap();
}

#[test]
fn valid_tokens_and_creations_are_limited() {
    let lab = &mut upgraded_lab();
    let first = lab.add_user("bob", UserRole::Viewer, &[]);
    for _ in 0..4 {
        let keys: Vec<KeyId> = (0..50).map(|_| create(lab, first, days(1)).unwrap()).collect();
        assert_eq!(create(lab, first, days(1)), Err(FaultCode::Conflict));
        for key in keys {
            assert_eq!(revoke(lab, first, "bob", key), Reply::Done);
        }
    }
    lab.site.advance(DAY.times(29));
    assert_eq!(create(lab, first, days(1)), Err(FaultCode::Conflict));
    lab.site.advance(DAY);
    create(lab, first, days(1)).unwrap();
    assert_eq!(lab.user("bob").token_creations.len(), 1);
}
