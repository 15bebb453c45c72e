//! The site's settings, and what launches carry of them.

use federation_core::{AddUser, NewToken};
use federation_core::{Audited, JournalRecords, RecordIsolation, apply_with_journals};
use specs::codec::{Blob, Message};
use specs::id::{Incarnation, KeyId};
use specs::site::{IsolationPolicy, UidRange};
use specs::unit::Timestamp;
use specs::wire::client::{Actor, AuditEntry, UserRights, UserRole};
use specs::wire::method::Method;

use super::*;

/// The default user, the id and the submitter in the launch of a new job.
fn launch_of(site: &mut Site) -> (String, u32, String) {
    let orders = report(site, "n1", Some(complete()), Vec::new());
    let launch = orders.leases[0].launch.clone().unwrap();
    (launch.run_as, launch.pool_uid, launch.submitter)
}

#[test]
fn upgraded_site_runs_jobs_as_agent_until_the_operator_changes_it() {
    let mut site = site_at("berlin", ClusterVersion::USERS);
    add_node(&mut site, "n1", Some(complete()));
    site.submit(1, job("acme", 1, 1));
    site.poll();
    assert_eq!(launch_of(&mut site), (String::new(), 0, "ada".into()));
    site.raise_to(ClusterVersion::ISOLATION);
    assert_eq!(site.state.isolation(), &IsolationPolicy::UNSET);
    assert_eq!(launch_of(&mut site), ("agent".into(), UidRange::DEFAULT.first, "ada".into()));
    set_policy(&mut site, RunAs::User("lab".into()), GuestPolicy::Any);
    assert_eq!(launch_of(&mut site).0, "user:lab");
}

#[test]
fn nothing_is_stored_below_the_version() {
    let mut site = site_at("berlin", ClusterVersion::USERS);
    add_node(&mut site, "n1", Some(complete()));
    site.submit(1, job("acme", 1, 1));
    site.poll();
    let change = IsolationChange { run_as: Some(RunAs::Pool), ..Default::default() };
    assert!(matches!(set(&mut site, change), Reply::NoOp(_)));
    assert_eq!(site.state.site.as_ref().unwrap().isolation, None);
    assert!(site.state.nodes.values().all(|node| node.isolation.is_none()));
    assert!(site.state.identities.is_empty() && site.state.spent_uids.ranges.is_empty());
    assert_eq!(uid_of(&site, 1), 0);
}

#[test]
fn log_refuses_a_range_with_system_ids() {
    let mut site = new_site("berlin");
    let uids = Some(UidRange { first: 0, last: 5_000 });
    let change = IsolationChange { run_as: Some(RunAs::Pool), uids, ..Default::default() };
    assert!(matches!(set(&mut site, change), Reply::Refused(_)));
    assert_eq!(site.state.isolation(), &IsolationPolicy::UNSET);
}

pub(super) fn add_user(site: &mut Site, name: &str, role: UserRole, account: &str) {
    let accounts = vec![account.parse().unwrap()];
    let rights = UserRights { role, accounts, expires_at: None, accepts_unknown_keys: false };
    let token = NewToken {
        key: KeyId(1),
        public_key: Blob(vec![7]),
        expires_at: Timestamp(u64::MAX),
        is_reusable: true,
        role: None,
    };
    let user = name.parse().unwrap();
    let command = AddUser { user, rights, open_id: None, token, at: site.wall(), unix_name: None };
    assert_eq!(site.apply(Command::AddUser(command)), Reply::Done);
}

#[test]
fn audit_entry_names_the_changed_settings() {
    let mut site = new_site("berlin");
    add_user(&mut site, "root", UserRole::Admin, "acme");
    let change = IsolationChange { run_as: Some(RunAs::Pool), ..Default::default() };
    let envelope = Audited {
        actor: Actor { name: "root".into(), key: Some(KeyId(1)), address: "192.0.2.7".into() },
        gateway: None,
        method: Method::SiteSet,
        at: site.wall(),
        commands: vec![Command::SetIsolation(SetIsolation { change })],
        objects: Vec::new(),
        attempt: None,
    };
    let mut records = JournalRecords::default();
    apply_with_journals(&mut site.state, &Command::Audited(envelope), &mut records);
    let entry = AuditEntry::decode(&records.audit[0].bytes).unwrap();
    let [value] = &entry.objects[0].values[..] else { panic!("{entry:?}") };
    assert_eq!(value.name, "run_as");
    assert_eq!((value.before.as_deref(), value.after.as_deref()), (Some("agent"), Some("pool")));
}

#[test]
fn commands_keep_their_bytes() {
    let change = IsolationChange { run_as: Some(RunAs::Pool), ..Default::default() };
    let set = Command::SetIsolation(SetIsolation { change });
    assert_eq!(set.encode(), b"\xaa\x07\x08\x0a\x06\x0a\x04pool");
    let node = "n1".parse().unwrap();
    let isolation = Some(NodeIsolation::default());
    let record =
        Command::RecordIsolation(RecordIsolation { node, incarnation: Incarnation(3), isolation });
    assert_eq!(record.encode(), b"\xb2\x07\x08\x0a\x02n1\x10\x03\x1a\x00");
    assert_eq!([set.since(), record.since()], [ClusterVersion::ISOLATION; 2]);
}
