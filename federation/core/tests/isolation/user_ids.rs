//! The Unix user ids of accounts: one for each, stable, and never allocated again.

use std::collections::BTreeSet;

use federation_core::{
    RecoverFromRollback, RemoveAccount, RemoveQuota, RestorePlan, guest_uid_views,
    isolation_settings, quota_views, restore,
};
use specs::id::Revision;
use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{Ending, Outcome};
use specs::wire::client::UserRole;

use super::settings::add_user;
use super::*;

const MINUTE: u64 = 60_000;

/// The id that `account ls` shows.
fn listed_uid(site: &Site, account: &str) -> u32 {
    let views = quota_views(&site.state, site.wall());
    views.iter().find(|view| view.account.as_str() == account).unwrap().pool_uid
}

fn create(site: &mut Site, account: &str) -> u32 {
    site.set_quota(account, None, 0, 999);
    listed_uid(site, account)
}

fn purge(site: &mut Site, account: &str) {
    let account = account.parse().unwrap();
    assert_eq!(
        site.apply(Command::RemoveAccount(RemoveAccount { account, listed_in: Revision(0) })),
        Reply::Done
    );
}

/// Runs a job to its end, and returns its id.
fn run(site: &mut Site, id: u128, account: &str) -> u32 {
    site.submit(id, job(account, 1, 1));
    site.poll();
    let uid = uid_of(site, id);
    site.finish(id);
    uid
}

fn run_guest(home: &mut Site, host: &mut Site, id: u128, spec: JobSpec) -> u32 {
    home.submit(id, spec);
    exchange(home, host);
    let uid = uid_of(host, id);
    host.finish_guest(id);
    exchange(home, host);
    uid
}

fn with_node(name: &str) -> Site {
    let mut site = new_site(name);
    site.add_node("n1", "b200", 8);
    site
}

fn restored(backup: &Site, minute: u64) -> Site {
    let address = "berlin:1".into();
    let plan =
        RestorePlan { at: Timestamp(minute * MINUTE), address, request: "again".parse().unwrap() };
    let mut site = backup.clone();
    site.state = restore(&backup.state, &plan).0;
    site
}

#[test]
fn each_exact_account_has_one_id_for_all_jobs_and_attempts() {
    let mut site = with_node("berlin");
    let acme = listed_uid(&site, "acme");
    assert_eq!(run(&mut site, 1, "acme"), acme);
    let vision = run(&mut site, 2, "acme/vision");
    assert_eq!((vision, listed_uid(&site, "acme/vision")), (acme + 1, acme + 1));
    site.submit(3, job("acme/vision", 1, 1));
    site.poll();
    site.end(3, Millis(5), &Outcome::of(Ending::Lost, "gone"));
    site.advance(Millis(1_000));
    site.poll();
    assert_eq!(uid_of(&site, 3), vision);
}

#[test]
fn subaccount_of_a_new_user_has_its_id_before_the_first_job() {
    let mut site = with_node("berlin");
    add_user(&mut site, "bob", UserRole::Submitter, "acme/bob");
    let listed = listed_uid(&site, "acme/bob");
    assert_ne!(listed, 0);
    assert_eq!(run(&mut site, 1, "acme/bob"), listed);
}

#[test]
fn name_of_a_purged_account_gets_another_id() {
    let mut site = with_node("berlin");
    let neighbour = create(&mut site, "acme-labs");
    let before = [run(&mut site, 1, "acme"), run(&mut site, 2, "acme/vision")];
    site.apply(Command::RemoveQuota(RemoveQuota { account: "acme".parse().unwrap() }));
    assert_eq!(create(&mut site, "acme"), before[0], "only its limits were removed");
    purge(&mut site, "acme");
    let after = [create(&mut site, "acme"), run(&mut site, 3, "acme/vision")];
    assert!(after.iter().all(|uid| *uid != 0 && !before.contains(uid)), "{before:?} {after:?}");
    assert_eq!(listed_uid(&site, "acme-labs"), neighbour);
}

#[test]
fn range_that_is_changed_back_continues_where_it_was() {
    let mut site = with_node("berlin");
    let acme = listed_uid(&site, "acme");
    set_range(&mut site, "5000-5999");
    assert_eq!(create(&mut site, "a"), 5_000);
    purge(&mut site, "a");
    set_range(&mut site, "7000-7999");
    assert_eq!(create(&mut site, "b"), 7_000);
    set_range(&mut site, "5000-5999");
    assert_eq!(create(&mut site, "c"), 5_001);
    assert_eq!(run(&mut site, 1, "acme"), acme);
}

#[test]
fn used_up_range_gives_no_id_until_it_is_extended() {
    let mut site = with_node("berlin");
    set_range(&mut site, "5000-5000");
    assert_eq!([create(&mut site, "a"), create(&mut site, "b")], [5_000, 0]);
    assert_eq!(run(&mut site, 1, "b"), 0);
    assert!(isolation_settings(&site.state).is_range_used_up);
    set_range(&mut site, "5000-5009");
    assert_eq!(listed_uid(&site, "b"), 5_001);
}

#[test]
fn subaccounts_that_only_jobs_name_are_limited() {
    let mut site = with_node("berlin");
    for nth in 1..4_096 {
        let account = format!("acme/a{nth}").parse().unwrap();
        let set = federation_core::SetQuota { account, limit: None, weight: 0 };
        federation_core::apply(&mut site.state, &Command::SetQuota(set));
    }
    assert_eq!(run(&mut site, 1, "acme/further"), 0);
    assert_ne!(create(&mut site, "acme/further"), 0);
}

#[test]
fn restore_skips_the_ids_of_the_lost_log() {
    let backup = with_node("berlin");
    let mut lost = backup.clone();
    let mut taken: BTreeSet<u32> = (0..20).map(|n| create(&mut lost, &format!("a{n}"))).collect();
    set_range(&mut lost, "5000-5999");
    taken.insert(create(&mut lost, "b"));
    for minute in [30_000_000, 30_000_030] {
        let mut site = restored(&backup, minute);
        assert_eq!(listed_uid(&site, "acme"), listed_uid(&backup, "acme"));
        for nth in 0..20 {
            assert!(taken.insert(create(&mut site, &format!("c{nth}"))), "minute {minute}");
        }
    }
    let mut site = restored(&backup, 30_000_060);
    set_range(&mut site, "5000-5999");
    assert!((5_001..6_000).contains(&create(&mut site, "d")));
}

#[test]
fn restore_from_before_the_upgrade_skips_ids_at_the_upgrade() {
    let backup = site_at("berlin", ClusterVersion::USERS);
    let mut lost = backup.clone();
    lost.raise_to(ClusterVersion::ISOLATION);
    let mut site = restored(&backup, 30_000_000);
    assert!(site.state.spent_uids.ranges.is_empty());
    site.raise_to(ClusterVersion::ISOLATION);
    assert!(create(&mut site, "b") > create(&mut lost, "a") + 1_000);
}

#[test]
fn rollback_recovery_skips_ids() {
    let mut site = with_node("berlin");
    let lost = create(&mut site.clone(), "a");
    let noticed_in = site.state.revision;
    let recover = RecoverFromRollback {
        noticed_in,
        known: noticed_in.0 + 9,
        at: site.wall(),
        epochs_follow_clock: false,
    };
    assert_eq!(site.apply(Command::RecoverFromRollback(recover)), Reply::Done);
    assert!(create(&mut site, "b") > lost + 1_000);
}

#[test]
fn guests_have_ids_by_home_and_account() {
    let mut giga = with_node("giga");
    let mut uids = BTreeSet::from([listed_uid(&giga, "acme")]);
    for (first, name) in [(10, "berlin"), (20, "paris")] {
        let mut home = new_site(name);
        join(&mut home, &mut giga);
        let acme = run_guest(&mut home, &mut giga, first, job("acme", 1, 1));
        assert_eq!(run_guest(&mut home, &mut giga, first + 1, job("acme", 1, 1)), acme);
        let own = run_guest(&mut home, &mut giga, first + 2, crate::common::gang(1, 1));
        assert!(uids.insert(acme) && uids.insert(own));
    }
    let views = guest_uid_views(&giga.state);
    let names: Vec<String> = views.iter().map(|it| format!("{} {}", it.home, it.account)).collect();
    assert_eq!(names, ["berlin acme", "berlin ada", "paris acme", "paris ada"]);
}

#[test]
fn guest_keeps_its_id_across_the_upgrade_of_its_home_but_not_across_a_purge() {
    let mut berlin = site_at("berlin", ClusterVersion::USERS);
    let mut giga = with_node("giga");
    join(&mut berlin, &mut giga);
    let first = run_guest(&mut berlin, &mut giga, 1, job("acme", 1, 1));
    berlin.raise_to(ClusterVersion::ISOLATION);
    assert_eq!(run_guest(&mut berlin, &mut giga, 2, job("acme", 1, 1)), first);
    purge(&mut berlin, "acme");
    create(&mut berlin, "acme");
    let second = run_guest(&mut berlin, &mut giga, 3, job("acme", 1, 1));
    let views = guest_uid_views(&giga.state);
    let listed: Vec<(u32, bool)> = views.iter().map(|it| (it.pool_uid, it.is_replaced)).collect();
    assert_eq!(listed, [(first, true), (second, false)]);
    assert_ne!(first, second);
}

#[test]
fn running_guests_get_ids_when_their_host_is_upgraded() {
    let mut berlin = new_site("berlin");
    let mut giga = site_at("giga", ClusterVersion::USERS);
    giga.add_node("g1", "b200", 8);
    join(&mut berlin, &mut giga);
    berlin.submit(1, job("acme", 1, 1));
    berlin.submit(2, crate::common::gang(1, 1));
    exchange(&mut berlin, &mut giga);
    giga.raise_to(ClusterVersion::ISOLATION);
    let uids = BTreeSet::from([0, listed_uid(&giga, "acme"), uid_of(&giga, 1), uid_of(&giga, 2)]);
    assert_eq!(uids.len(), 4);
}

#[test]
fn one_peer_gets_a_tenth_of_the_range() {
    let mut berlin = new_site("berlin");
    let mut giga = with_node("giga");
    set_range(&mut giga, "5000-5019");
    join(&mut berlin, &mut giga);
    let uids = [(1, "acme/a"), (2, "acme/b"), (3, "acme/c"), (4, "acme/a")]
        .map(|(id, account)| run_guest(&mut berlin, &mut giga, id, job(account, 1, 1)));
    assert_eq!(uids, [5_000, 5_001, 0, 5_000]);
    assert_eq!(create(&mut giga, "own"), 5_002);
}
