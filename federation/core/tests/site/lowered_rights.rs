//! Rights that were lowered after a backup, and the merge of their list into the older state.

use federation_core::{
    AddUser, KeyHolder, MergeRevocations, NewToken, Principal, RecordKey, UpdateUser,
    adopt_authority, authenticate, list_update,
};
use specs::id::{AccountId, KeyId};
use specs::wire::client::{AccountList, KeyKind, UserRights, UserRole, UserSet};
use specs::wire::revocation::{LoweredUser, RevocationEntry, Revoked};
use specs::wire::rotation::KeyChain;

use super::*;

const TOKEN: KeyId = KeyId(1);

fn accounts(names: &[&str]) -> Vec<AccountId> {
    names.iter().map(|name| name.parse().unwrap()).collect()
}

/// A site with the user `ada`, and a reusable token of hers that may be limited to a role.
fn site_with(role: UserRole, names: &[&str], limit: Option<UserRole>) -> Site {
    let mut site = builder("berlin").version(ClusterVersion::USERS).build();
    let rights = UserRights {
        role,
        accounts: accounts(names),
        expires_at: None,
        accepts_unknown_keys: false,
    };
    let token = NewToken {
        key: TOKEN,
        public_key: Blob::default(),
        expires_at: Timestamp(u64::MAX),
        is_reusable: true,
        role: limit,
    };
    let add = AddUser {
        user: "ada".parse().unwrap(),
        rights,
        open_id: None,
        token,
        at: AT,
        unix_name: None,
    };
    assert_eq!(site.apply(Command::AddUser(add)), Reply::Done);
    site
}

fn set(site: &mut Site, role: Option<UserRole>, names: &[&str]) {
    let change = UserSet {
        role,
        accounts: Some(AccountList { accounts: accounts(names) }),
        ..UserSet::unchanged("ada".parse().unwrap())
    };
    assert_eq!(site.apply(Command::UpdateUser(UpdateUser { change })), Reply::Done);
}

/// The merge of the list that the site would have after this change.
fn lost_change(site: &Site, role: UserRole, names: &[&str]) -> Command {
    let mut lost = site.clone();
    set(&mut lost, Some(role), names);
    let list = list_update(&lost.state, None).expect("the change is an entry of the list");
    let merge = MergeRevocations {
        number: list.number,
        digest: list.digest,
        entries: list.entries,
        at: AT,
    };
    Command::MergeRevocations(merge)
}

fn principal(site: &Site) -> Option<Principal> {
    authenticate(&site.state, TOKEN, AT).ok()
}

#[test]
fn a_user_without_common_rights_expires_in_a_merge() {
    let mut gateway = site_with(UserRole::Gateway, &[], None);
    gateway.apply(lost_change(&gateway, UserRole::Viewer, &[]));
    assert_eq!(principal(&gateway), None);

    let mut viewer = site_with(UserRole::Viewer, &["acme"], None);
    viewer.apply(lost_change(&viewer, UserRole::Viewer, &["bolt"]));
    assert_eq!(principal(&viewer), None);
}

#[test]
fn a_merge_gives_a_limited_token_no_other_account() {
    let mut site = site_with(UserRole::Operator, &["acme"], Some(UserRole::Submitter));
    site.apply(lost_change(&site, UserRole::Submitter, &["bolt"]));
    assert_eq!(principal(&site), None);
}

#[test]
fn an_account_that_only_a_limited_token_loses_stays_lost() {
    let mut site = site_with(UserRole::Operator, &["acme"], Some(UserRole::Submitter));
    site.apply(lost_change(&site, UserRole::Admin, &["bolt"]));
    assert_eq!(principal(&site), None);
}

#[test]
fn only_a_later_role_supersedes_a_lowered_role() {
    let mut site = site_with(UserRole::Admin, &["acme"], None);
    let merge = lost_change(&site, UserRole::Viewer, &["acme"]);
    let mut confirmed = site.clone();

    set(&mut site, None, &["acme", "bolt"]);
    site.apply(merge.clone());
    assert_eq!(principal(&site).unwrap().role, UserRole::Viewer);

    set(&mut confirmed, Some(UserRole::Admin), &["acme"]);
    confirmed.apply(merge);
    assert_eq!(principal(&confirmed).unwrap().role, UserRole::Admin);
}

#[test]
fn a_list_with_the_highest_number_does_not_stop_later_lists() {
    let mut site = site_with(UserRole::Admin, &["acme"], None);
    let forged = MergeRevocations { number: u64::MAX, digest: 7, entries: Vec::new(), at: AT };
    site.apply(Command::MergeRevocations(forged));
    let merged = site.state.access.list_number;
    set(&mut site, Some(UserRole::Operator), &["acme"]);
    assert!(site.state.access.list_number > merged);
}

#[test]
fn a_rotation_revokes_a_directory_key_that_was_demoted() {
    let mut site = builder("berlin").version(ClusterVersion::KEY_ROTATION).build();
    let key = KeyId(5);
    let holder = KeyHolder::User("admin".parse().unwrap());
    site.apply(Command::RecordKey(RecordKey { holder, key, kind: KeyKind::Directory, at: AT }));
    let rights = UserRights {
        role: UserRole::Operator,
        accounts: Vec::new(),
        expires_at: None,
        accepts_unknown_keys: false,
    };
    let subject = Revoked::Rights(LoweredUser { user: "admin".parse().unwrap(), rights });
    let entries = vec![RevocationEntry { revision: Revision(500), subject, call: None }];
    site.apply(Command::MergeRevocations(MergeRevocations {
        number: 1,
        digest: 1,
        entries,
        at: AT,
    }));
    assert_eq!(authenticate(&site.state, key, AT).unwrap().role, UserRole::Operator);

    adopt_authority(&mut site.state, &KeyChain::default(), &[Blob(vec![1])]);
    assert!(site.state.is_revoked(key));
}
