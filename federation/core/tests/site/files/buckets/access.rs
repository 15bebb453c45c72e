//! Endpoints, keys, residency, and the separation of tenants.

use federation_core::{OpenImport, RemoveAccount, RemoveSecret, check_buckets, check_write};
use specs::fault::FaultCode;
use specs::id::Revision;
use specs::wire::client::{BucketTaskState, ImportStart};

use super::super::lab::{code, refusal, store_of, upload, user};
use super::*;

fn push(site: &mut Site, account: &str, url: &str) -> Reply {
    let import = ImportStart {
        url: url.parse().unwrap(),
        account: account.parse().unwrap(),
        data_set: format!("{account}/set").parse().unwrap(),
    };
    site.apply(Command::OpenImport(OpenImport { import, requester: "ada".into() }))
}

#[test]
fn the_most_specific_endpoint_serves_a_bucket() {
    let mut site = site();
    set_endpoint(&mut site, endpoint("exact", "DE", "acme"));
    set_endpoint(&mut site, endpoint("prefix", "DE", "acme*"));
    assert_eq!(refusal(set_endpoint(&mut site, endpoint("twin", "DE", "*"))), FaultCode::Conflict);
    for url in ["s3://acme", "s3://acme-1", "s3://other"] {
        push(&mut site, "ada", url);
    }
    let servers = Vec::from_iter(orders(&mut site).into_iter().map(|order| order.server.url));
    assert_eq!(servers, ["exact", "prefix", "lake"].map(|it| format!("https://{it}.example")));
}

#[test]
fn the_keys_of_two_accounts_are_never_combined() {
    let mut site = site();
    set_secret(&mut site, "ada", "TOKEN");
    set_secret(&mut site, "ada/lab", "ID");
    for account in ["bob", "ada/lab"] {
        assert_eq!(refusal(push(&mut site, account, "s3://data")), FaultCode::NotFound);
    }
    set_secret(&mut site, "ada/lab", "KEY");
    push(&mut site, "ada/lab/x", "s3://data");
    let keys = only_order(&mut site).keys.unwrap();
    assert_eq!((keys.secret_access_key.sealed.0, keys.session_token), ("ada/lab".into(), None));
}

#[test]
fn a_removed_key_stops_the_try_until_it_is_set_again() {
    let mut site = site();
    site.submit(1, importing("s3://data"));
    let first = only_order(&mut site);
    let key = CredentialKey { account: "ada".parse().unwrap(), name: "KEY".into() };
    site.apply(Command::RemoveSecret(RemoveSecret { key }));
    assert_eq!(orders(&mut site), []);
    pass(&mut site, 1);
    assert_eq!(task_of(&site, 1).note, "the account ada has no secret KEY");
    set_secret(&mut site, "ada", "KEY");
    pass(&mut site, 1);
    assert_ne!(only_order(&mut site).id, first.id);
}

#[test]
fn residency_is_checked_at_submission_and_during_the_export() {
    let mut site = site();
    let mut spec = exporting(1);
    spec.placement.residency = vec!["EU".parse().unwrap()];
    assert_eq!(check_buckets(&site.state, &spec, "ada"), Ok(()));
    produce(&mut site, 1, spec.clone());
    only_order(&mut site);
    set_endpoint(&mut site, endpoint("ohio", "US", "out"));
    assert_eq!(code(check_buckets(&site.state, &spec, "ada")), FaultCode::Forbidden);
    assert_eq!(orders(&mut site), []);
    assert_eq!(task_of(&site, 1).state, BucketTaskState::Failed);
}

#[test]
fn only_an_own_store_imports_and_only_for_the_importing_account() {
    let mut site = site();
    push(&mut site, "ada", "s3://data");
    let order = only_order(&mut site);
    let mut folder = upload(1, 100);
    let write = import_write(&order, &folder);
    assert!(check_write(&site.state, &store_of("berlin"), &write).is_ok());
    for caller in [user("ada"), store_of("giga")] {
        assert_eq!(code(check_write(&site.state, &caller, &write)), FaultCode::Forbidden);
    }
    folder.id.account = "bob".parse().unwrap();
    let reply = site.record("s1", WriteOrigin::Upload, import_write(&order, &folder));
    assert_eq!(refusal(reply), FaultCode::Forbidden);
}

#[test]
fn many_subaccounts_leave_a_slot_for_another_tenant() {
    let mut site = site();
    set_endpoint(&mut site, BucketEndpoint { keys: None, ..endpoint("lake", "DE", "*") });
    for number in 0..30 {
        push(&mut site, &format!("ada/{number}"), "s3://data");
    }
    assert_eq!(orders(&mut site).len(), 8);
    push(&mut site, "bob", "s3://data");
    assert_eq!(orders(&mut site)[8].account.as_str(), "bob");
}

#[test]
fn a_push_without_a_client_is_abandoned_and_forgotten() {
    let mut site = site();
    push(&mut site, "ada", "s3://data");
    for _ in 0..5 {
        let id = only_order(&mut site).id.task;
        let now = site.instant();
        site.leader.handle_import_query(now, id);
        pass(&mut site, 20);
    }
    for seconds in [60, 600, 1] {
        pass(&mut site, seconds);
    }
    assert!(site.state.open_bucket_tasks.is_empty() && site.state.ended_bucket_tasks.is_empty());
}

#[test]
fn an_import_writes_nothing_after_the_purge_of_its_account() {
    let mut site = site();
    push(&mut site, "ada", "s3://data");
    let write = import_write(&only_order(&mut site), &upload(1, 100));
    let purge = RemoveAccount { account: "ada".parse().unwrap(), listed_in: Revision(0) };
    assert_eq!(site.apply(Command::RemoveAccount(purge)), Reply::Done);
    assert_eq!(refusal(site.record("s1", WriteOrigin::Upload, write)), FaultCode::Conflict);
}
