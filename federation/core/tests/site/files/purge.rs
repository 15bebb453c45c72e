//! Purges of accounts, and the next accounts of the same names.

use federation_core::{
    AddUser, CancelJob, Command, MergeRevocations, NewToken, Principal, RemoveAccount, Reply,
    SetDataSet, authenticate, check_not_revived, default_data_owner, list_update, rehearse_purge,
};
use specs::codec::{Blob, Message};
use specs::fault::FaultCode;
use specs::id::{AccountId, JobId, KeyId, RequestId, Revision};
use specs::job::{DataNeed, JobSpec};
use specs::signals::DataSet;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::client::{UserRights, UserRole};

use super::lab::{code, reading, refusal, site_of_version, upload};
use crate::common::{Site, job};

fn account(name: &str) -> AccountId {
    name.parse().unwrap()
}

fn site() -> Site {
    let mut site = site_of_version("berlin", ClusterVersion::TENANTS);
    site.start_store("s1", 100);
    site
}

impl Site {
    /// Adds a user with a token that is limited to the role viewer.
    pub(super) fn add_user(&mut self, key: u128, role: UserRole, accounts: &[&str]) {
        let accounts = accounts.iter().copied().map(account).collect();
        let add = AddUser {
            user: format!("user-{key}").parse().unwrap(),
            rights: UserRights { role, accounts, expires_at: None, accepts_unknown_keys: false },
            open_id: None,
            token: NewToken {
                key: KeyId(key),
                public_key: Blob::default(),
                expires_at: Timestamp(u64::MAX),
                is_reusable: true,
                role: Some(UserRole::Viewer),
            },
            at: self.wall(),
            unix_name: None,
        };
        assert_eq!(self.apply(Command::AddUser(add)), Reply::Done);
    }

    pub(super) fn principal(&self, key: u128) -> Option<Principal> {
        authenticate(&self.state, KeyId(key), self.wall()).ok()
    }

    fn visible_jobs(&self, key: u128) -> Vec<u128> {
        let principal = self.principal(key).unwrap();
        let jobs = self.state.jobs.values().filter(|job| principal.sees(&self.state, job));
        jobs.map(|job| job.id.0).collect()
    }

    fn add_ended_job(&mut self, id: u128, account: &str) {
        assert!(matches!(self.submit(id, job(account, 1, 1)), Reply::Jobs { .. }));
        self.apply(Command::CancelJob(CancelJob { job: JobId(id), at: self.wall() }));
    }

    fn add_data_set(&mut self, name: &str) -> Option<AccountId> {
        let name = name.parse().unwrap();
        let account = default_data_owner(&self.state, &name);
        let set = DataSet {
            bytes: 1,
            held: true,
            countries: vec![],
            sites: vec![],
            account: account.clone(),
        };
        self.apply(Command::SetDataSet(SetDataSet { name, set }));
        account
    }

    pub(super) fn purge(&mut self, name: &str, listed_in: Revision) -> Reply {
        self.apply(Command::RemoveAccount(RemoveAccount { account: account(name), listed_in }))
    }
}

#[test]
fn the_next_account_of_a_name_sees_only_its_own_jobs() {
    let mut site = site();
    site.add_user(1, UserRole::Submitter, &["lab"]);
    for (id, name) in [(1, "lab/vision"), (2, "lab/vision/ada"), (3, "lab/vision-2")] {
        site.add_ended_job(id, name);
    }
    site.add_user(2, UserRole::Submitter, &["lab/vision"]);
    assert_eq!(site.visible_jobs(2), [1, 2], "jobs may be older than the identity");
    assert_eq!(site.purge("lab/vision", Revision(0)), Reply::Done);
    let requests: Vec<&str> = site.state.requests.keys().map(RequestId::as_str).collect();
    assert_eq!(requests, ["request-3"]);
    site.add_user(3, UserRole::Submitter, &["lab/vision"]);
    site.add_ended_job(4, "lab/vision/ada");
    assert_eq!([site.visible_jobs(1), site.visible_jobs(3)], [vec![3, 4], vec![4]]);
}

#[test]
fn a_purge_by_an_earlier_release_hides_its_jobs_too() {
    let mut site = site_of_version("berlin", ClusterVersion::FILES);
    site.set_quota("vision", None, 0, 8);
    site.add_ended_job(1, "vision");
    assert_eq!(site.purge("vision", Revision(0)), Reply::Done);
    site.add_user(1, UserRole::Submitter, &["vision"]);
    site.add_ended_job(2, "vision");
    assert_eq!(site.visible_jobs(1), [2]);
    assert_eq!(code(rehearse_purge(&site.state, &account("vision"))), FaultCode::Conflict);
}

#[test]
fn no_user_or_token_keeps_the_account_or_gains_another() {
    let mut site = site();
    site.add_user(1, UserRole::Viewer, &["vision"]);
    site.add_user(2, UserRole::Submitter, &["vision/ada"]);
    site.add_user(3, UserRole::Operator, &["vision"]);
    site.add_user(4, UserRole::Submitter, &["vision", "visionary"]);
    let listed = rehearse_purge(&site.state, &account("vision")).unwrap();
    assert_eq!((listed.removed_users.len(), listed.changed_users.len()), (2, 2));
    assert_eq!(site.purge("vision", listed.revision), Reply::Done);
    assert_eq!([1, 2, 3].map(|key| site.principal(key)), [None, None, None]);
    assert_eq!(site.principal(4).unwrap().accounts, [account("visionary")]);
}

#[test]
fn a_purge_deletes_only_the_files_that_were_listed_and_only_once() {
    let mut site = site();
    site.set_quota("ada", None, 0, 8);
    let empty = site.state.revision;
    site.upload(&upload(1, 100));
    assert_eq!(refusal(site.purge("ada", empty)), FaultCode::Conflict);
    let listed = rehearse_purge(&site.state, &account("ada")).unwrap();
    assert_eq!((listed.files.len(), listed.stored_bytes), (1, 100));
    assert_eq!(site.purge("ada", listed.revision), Reply::Done);
    site.set_quota("ada", None, 0, 8);
    assert!(matches!(site.purge("ada", listed.revision), Reply::NoOp(_)));
    assert!(site.state.folders.is_empty() && site.state.quotas.contains(&account("ada")));
}

#[test]
fn a_purge_waits_for_jobs_that_read_its_results_or_data_sets() {
    let data = vec![DataNeed { name: "ada/scans".parse().unwrap(), bytes: 0 }];
    for reader in [reading(1), JobSpec { data, ..job("bolt", 1, 1) }] {
        let mut site = site();
        site.set_quota("bolt", None, 0, 8);
        site.produce_result(1, 1);
        site.add_data_set("ada/scans");
        site.submit(2, JobSpec { account: Some(account("bolt")), ..reader });
        assert_eq!(refusal(site.purge("ada", Revision(0))), FaultCode::Conflict);
        site.apply(Command::CancelJob(CancelJob { job: JobId(2), at: site.wall() }));
        assert_eq!(site.purge("ada", Revision(0)), Reply::Done);
        assert!(site.state.data_sets.is_empty());
    }
}

#[test]
fn an_account_that_a_restore_brings_back_gets_no_users() {
    let mut site = site();
    site.add_user(1, UserRole::Submitter, &["vision"]);
    let mut restored = site.clone();
    site.purge("vision", Revision(0));
    let list = list_update(&site.state, None).unwrap();
    let merge = MergeRevocations {
        number: list.number,
        digest: list.digest,
        entries: list.entries,
        at: site.wall(),
    };
    restored.apply(Command::MergeRevocations(merge));
    assert_eq!(restored.principal(1), None);
    let wanted = [account("vision/ada")];
    assert_eq!(code(check_not_revived(&restored.state, &wanted)), FaultCode::Conflict);
    assert_eq!(restored.purge("vision", Revision(0)), Reply::Done);
    restored.set_quota("vision", None, 0, 8);
    assert_eq!(check_not_revived(&restored.state, &wanted), Ok(()));
}

#[test]
fn a_new_data_set_belongs_to_its_account_and_peers_get_no_name() {
    let mut site = site();
    assert_eq!(site.add_data_set("lab/older"), None);
    site.add_user(1, UserRole::Submitter, &["lab/vision"]);
    assert_eq!(site.add_data_set("lab/older"), None, "a known one stays public");
    assert_eq!(site.add_data_set("lab/secret"), Some(account("lab")));
    assert_eq!(site.add_data_set("lab/vision/2026/secret"), Some(account("lab/vision")));
    site.join("giga");
    let now = site.instant();
    let report = site.leader.ask_peer(now, &site.state, &"giga".parse().unwrap()).unwrap();
    let text = String::from_utf8_lossy(&report.encode()).into_owned();
    assert!(text.contains("lab/older") && !text.contains("secret"), "{text}");
}
