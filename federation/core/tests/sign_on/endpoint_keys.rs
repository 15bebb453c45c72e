//! The keys and passes of endpoints.

use federation_core::{
    AddEndpointKey, AdmitJobs, CancelJob, Command, MergeRevocations, Principal, RemoveEndpointKey,
    Reply, RestorePlan, ShareEndpoint, authenticate, endpoint_key_views, endpoint_visitor,
    list_update, restore,
};
use specs::fault::FaultCode;
use specs::id::{JobId, KeyId};
use specs::job::expose::{EndpointId, ExposeSpec};
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::{EndpointVisitor, PASS_SPAN, UserRole, UserSet};
use specs::wire::endpoint::Audience;
use specs::wire::method::Method;

use super::api_tokens::{DAY, create, days, revoke, send};
use super::lab::{Lab, ada, refused, unchanged};

/// A site, and the token of the submitter bob in the account acme.
fn lab_with_bob() -> (Lab, KeyId) {
    let mut lab = Lab::new();
    lab.site.raise_to(ClusterVersion::ENDPOINTS);
    let bob = lab.add_user("bob", UserRole::Submitter, &["acme"]);
    (lab, bob)
}

fn addition(lab: &mut Lab, creator: KeyId) -> AddEndpointKey {
    let endpoint =
        EndpointId { account: "acme".parse().unwrap(), name: "chat".parse().unwrap(), user: None };
    AddEndpointKey {
        creator,
        key: lab.token(Timestamp(0)).key,
        endpoint,
        is_pass: false,
        name: String::new(),
        ttl: None,
        at: lab.site.wall(),
    }
}

fn commit(lab: &mut Lab, command: &AddEndpointKey) -> Reply {
    send(lab, command.creator, Method::EndpointKeyAdd, Command::AddEndpointKey(command.clone()))
}

fn add_key(lab: &mut Lab, creator: KeyId) -> KeyId {
    let command = addition(lab, creator);
    assert_eq!(commit(lab, &command), Reply::Done);
    command.key
}

fn add_pass(lab: &mut Lab, creator: KeyId) -> KeyId {
    let command = AddEndpointKey { is_pass: true, ttl: Some(PASS_SPAN), ..addition(lab, creator) };
    let key = command.key;
    let reply = send(lab, creator, Method::ExposedSignIn, Command::AddEndpointKey(command));
    assert_eq!(reply, Reply::Done);
    key
}

fn remove(lab: &mut Lab, sender: KeyId, key: KeyId) -> Reply {
    send(
        lab,
        sender,
        Method::EndpointKeyRemove,
        Command::RemoveEndpointKey(RemoveEndpointKey { key }),
    )
}

fn visitor_after(lab: &Lab, key: KeyId, span: Millis) -> Option<EndpointVisitor> {
    let gateway = Principal {
        role: UserRole::Gateway,
        ..Principal::administrator("portal".parse().unwrap())
    };
    endpoint_visitor(&lab.site.state, &gateway, key, lab.site.wall().after(span))
}

fn enters(lab: &Lab, key: KeyId) -> bool {
    visitor_after(lab, key, Millis::ZERO).is_some()
}

#[test]
fn a_removed_key_is_revoked_and_cannot_be_added_again() {
    let (mut lab, bob) = lab_with_bob();
    let command = addition(&mut lab, bob);
    assert_eq!(commit(&mut lab, &command), Reply::Done);
    assert!(matches!(commit(&mut lab, &command), Reply::NoOp(_)));
    assert!(enters(&lab, command.key));
    assert!(authenticate(&lab.site.state, command.key, lab.site.wall()).is_err());
    assert_eq!(remove(&mut lab, bob, command.key), Reply::Done);
    assert!(lab.site.state.is_revoked(command.key) && !enters(&lab, command.key));
    assert_eq!(refused(commit(&mut lab, &command)), FaultCode::Conflict);
}

#[test]
fn another_account_neither_adds_nor_sees_nor_removes_a_key() {
    let (mut lab, bob) = lab_with_bob();
    let eve = lab.add_user("eve", UserRole::Submitter, &["rival"]);
    let key = add_key(&mut lab, bob);
    let foreign = addition(&mut lab, eve);
    assert_eq!(refused(commit(&mut lab, &foreign)), FaultCode::NotFound);
    assert_eq!(refused(remove(&mut lab, eve, key)), FaultCode::NotFound);
    assert!(matches!(remove(&mut lab, eve, bob), Reply::NoOp(_)));
    let at = lab.site.wall();
    let eve = authenticate(&lab.site.state, eve, at).unwrap();
    assert_eq!(endpoint_key_views(&lab.site.state, &eve, at).keys, []);
    assert_eq!(endpoint_visitor(&lab.site.state, &eve, key, at), None);
}

#[test]
fn a_key_follows_the_rights_of_its_user_and_never_passes_to_a_namesake() {
    let (mut lab, bob) = lab_with_bob();
    let key = add_key(&mut lab, bob);
    lab.set_user(UserSet { role: Some(UserRole::Viewer), ..unchanged("bob") });
    assert!(!enters(&lab, key));
    lab.set_user(UserSet { role: Some(UserRole::Submitter), ..unchanged("bob") });
    assert!(enters(&lab, key));
    lab.remove_user("bob");
    lab.add_user("bob", UserRole::Submitter, &["acme"]);
    assert!(lab.site.state.endpoint_keys.is_empty());
}

#[test]
fn only_the_key_of_an_admin_enters_all_replicas_and_a_purge_ends_it() {
    let (mut lab, bob) = lab_with_bob();
    let root = lab.add_user("root", UserRole::Admin, &[]);
    let keys = [add_key(&mut lab, root), add_pass(&mut lab, root), add_key(&mut lab, bob)];
    let reach = keys.map(|key| visitor_after(&lab, key, Millis::ZERO).unwrap().enters_all);
    assert_eq!(reach, [true, false, false]);
    assert_eq!(lab.purge("acme"), Reply::Done);
    assert!(lab.site.state.endpoint_keys.is_empty());
}

#[test]
fn a_key_ends_with_the_token_that_created_it() {
    let (mut lab, bob) = lab_with_bob();
    let token = create(&mut lab, bob, days(1)).unwrap();
    let key = add_key(&mut lab, token);
    assert!(enters(&lab, key));
    assert_eq!(visitor_after(&lab, key, DAY), None);
    assert_eq!(revoke(&mut lab, bob, "bob", token), Reply::Done);
    assert!(!enters(&lab, key));
}

#[test]
fn the_end_of_a_session_ends_its_passes_and_leaves_its_keys() {
    let (mut lab, _) = lab_with_bob();
    let session = lab.sign_in(&ada());
    let keys = [add_key(&mut lab, session.token.key), add_pass(&mut lab, session.token.key)];
    assert_eq!(keys.map(|key| enters(&lab, key)), [true, true]);
    assert_eq!(lab.end(&session), Reply::Done);
    assert_eq!(keys.map(|key| enters(&lab, key)), [true, false]);
}

#[test]
fn a_notebook_has_no_keys() {
    let (mut lab, bob) = lab_with_bob();
    let mut command = addition(&mut lab, bob);
    command.endpoint.user = "bob".parse().ok();
    assert_eq!(refused(commit(&mut lab, &command)), FaultCode::InvalidArgument);
}

#[test]
fn the_keys_and_passes_of_a_user_are_bounded() {
    let (mut lab, bob) = lab_with_bob();
    for _ in 0..100 {
        add_key(&mut lab, bob);
        let pass = add_pass(&mut lab, bob);
        assert!(enters(&lab, pass));
    }
    let further = addition(&mut lab, bob);
    assert_eq!(refused(commit(&mut lab, &further)), FaultCode::Conflict);
    assert_eq!(lab.site.state.endpoint_keys.len(), 164);
}

#[test]
fn a_restore_revives_neither_a_pass_nor_a_removed_key() {
    let (mut lab, bob) = lab_with_bob();
    let kept = add_key(&mut lab, bob);
    let removed = add_key(&mut lab, bob);
    add_pass(&mut lab, bob);
    let backup = lab.site.state.clone();
    assert_eq!(remove(&mut lab, bob, removed), Reply::Done);
    let list = list_update(&lab.site.state, None).unwrap();
    let at = lab.site.wall();
    let plan = RestorePlan { at, address: "berlin:1".into(), request: "restore".parse().unwrap() };
    lab.site.state = restore(&backup, &plan).0;
    assert!(!enters(&lab, removed));
    let merge =
        MergeRevocations { number: list.number, digest: list.digest, entries: list.entries, at };
    lab.site.apply(Command::MergeRevocations(merge));
    assert_eq!(Vec::from_iter(lab.site.state.endpoint_keys.keys().copied()), [kept]);
}

/// Submits a job of the user at the address `chat` of acme.
fn expose(lab: &mut Lab, id: u128, user: &str) {
    let mut spec = crate::common::job("acme", 1, 1);
    spec.expose = Some(Box::new(ExposeSpec::named("chat".parse().unwrap())));
    spec.require_features();
    let admission = AdmitJobs {
        request: format!("request-{id}").parse().unwrap(),
        submitter: user.into(),
        spec: (&spec).into(),
        jobs: vec![JobId(id)],
        at: lab.site.wall(),
    };
    lab.site.apply(Command::AdmitJobs(admission));
}

fn share(lab: &mut Lab, user: &str, has_account: bool, names: &[&str]) -> Reply {
    let endpoint = addition(lab, KeyId(0)).endpoint;
    let audience =
        Audience { has_account, users: names.iter().map(|it| it.parse().unwrap()).collect() };
    lab.site.apply(Command::ShareEndpoint(ShareEndpoint {
        endpoint,
        user: user.parse().unwrap(),
        audience,
    }))
}

fn reaches_bob(lab: &Lab, pass: KeyId) -> bool {
    visitor_after(lab, pass, Millis::ZERO)
        .is_some_and(|it| it.is_invited && it.user.as_str() == "bob")
}

fn cancel(lab: &mut Lab, id: u128) {
    let at = lab.site.wall();
    lab.site.apply(Command::CancelJob(CancelJob { job: JobId(id), at }));
}

fn lab_with_app() -> Lab {
    let (mut lab, _) = lab_with_bob();
    lab.site.raise_to(ClusterVersion::V35);
    expose(&mut lab, 1, "bob");
    lab
}

#[test]
fn a_share_admits_colleagues_and_no_other_tenant() {
    let mut lab = lab_with_app();
    let member = lab.add_user("ben", UserRole::Viewer, &["acme"]);
    let named = lab.add_user("kim", UserRole::Submitter, &["acme/sales"]);
    let rival = lab.add_user("eve", UserRole::Submitter, &["rival"]);
    assert_eq!(refused(share(&mut lab, "bob", false, &["eve"])), FaultCode::NotFound);
    assert_eq!(refused(share(&mut lab, "kim", true, &[])), FaultCode::NotFound);
    assert_eq!(share(&mut lab, "bob", true, &["kim"]), Reply::Done);
    let passes = [member, named].map(|creator| add_pass(&mut lab, creator));
    assert_eq!(passes.map(|pass| reaches_bob(&lab, pass)), [true, true]);
    let foreign = AddEndpointKey { is_pass: true, ..addition(&mut lab, rival) };
    assert_eq!(refused(commit(&mut lab, &foreign)), FaultCode::NotFound);
    share(&mut lab, "bob", true, &[]);
    assert_eq!(passes.map(|pass| enters(&lab, pass)), [true, false]);
    share(&mut lab, "bob", false, &[]);
    assert!(!enters(&lab, passes[0]));
}

#[test]
fn a_colleague_with_a_job_at_the_address_is_no_visitor_and_cannot_take_over_the_share() {
    let mut lab = lab_with_app();
    let ben = lab.add_user("ben", UserRole::Submitter, &["acme"]);
    share(&mut lab, "bob", true, &[]);
    let key = add_key(&mut lab, ben);
    let pass = add_pass(&mut lab, ben);
    assert!(reaches_bob(&lab, pass) && !reaches_bob(&lab, key));
    expose(&mut lab, 2, "ben");
    assert!(!enters(&lab, pass));
    assert_eq!(refused(share(&mut lab, "ben", true, &[])), FaultCode::Conflict);
}

#[test]
fn a_share_outlasts_an_update_but_not_the_last_job_or_a_restore() {
    let mut lab = lab_with_app();
    let ben = lab.add_user("ben", UserRole::Submitter, &["acme"]);
    share(&mut lab, "bob", true, &[]);
    let pass = add_pass(&mut lab, ben);
    let plan =
        RestorePlan { at: lab.site.wall(), address: "a:1".into(), request: "r".parse().unwrap() };
    assert!(restore(&lab.site.state, &plan).0.shares.is_empty());
    expose(&mut lab, 2, "bob");
    cancel(&mut lab, 1);
    assert!(reaches_bob(&lab, pass));
    cancel(&mut lab, 2);
    expose(&mut lab, 3, "bob");
    assert!(!reaches_bob(&lab, pass));
}
