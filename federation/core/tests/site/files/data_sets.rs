//! Pushed data sets: their readers, their space and their rules.

use federation_core::{
    BeginDataPush, CancelJob, Command, CommitDataPush, EvictFolders, Reply, SetDataSet,
    SetStorageLimit, State, WriteOrigin, check_hosted_copies, check_read, inherit_residency,
};
use specs::codec::Message;
use specs::fault::FaultCode;
use specs::id::{JobId, Revision};
use specs::job::data_sets::{DataMount, DataVersion};
use specs::job::files::{FileSpec, Folder};
use specs::job::{DataNeed, JobSpec};
use specs::signals::DataSet;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::cached_copies::HostedCopies;
use specs::wire::client::{DataChange, DataDelete, DataPush, DataResidency};

use super::lab::{code, refusal, site_of_version, starting_in, upload, user, write_of};
use crate::common::{Site, gang};

const NAME: &str = "ada/scans";
const HOUR: Millis = Millis(3_600_000);

/// Its store has 1,000 bytes.
fn site() -> Site {
    let mut site = site_of_version("berlin", ClusterVersion::DATA);
    site.start_store("s1", 100);
    site
}

fn request(name: &str, folder: &Folder) -> DataPush {
    DataPush { name: name.parse().unwrap(), folders: vec![folder.clone()], residency: None }
}

fn begin(site: &mut Site, name: &str, folder: &Folder) -> Reply {
    site.apply(Command::BeginDataPush(BeginDataPush {
        push: request(name, folder),
        at: site.wall(),
    }))
}

fn commit(site: &mut Site, name: &str, folder: &Folder) -> Reply {
    site.apply(Command::CommitDataPush(CommitDataPush {
        push: request(name, folder),
        at: site.wall(),
    }))
}

fn push(site: &mut Site, name: &str, folder: &Folder) {
    assert_eq!(begin(site, name, folder), Reply::Done);
    site.upload(folder);
    assert_eq!(commit(site, name, folder), Reply::Done);
}

fn no_change() -> DataChange {
    DataChange {
        name: NAME.parse().unwrap(),
        residency: None,
        added_readers: vec![],
        removed_readers: vec![],
    }
}

fn remove(site: &mut Site, name: &str) {
    let delete = DataDelete { name: name.parse().unwrap(), force: false };
    assert_eq!(site.apply(Command::DeleteData(delete)), Reply::Done);
}

/// Binds the name to Germany, as an operator.
fn register(site: &mut Site, name: &str, account: &str) {
    let countries = vec!["DE".parse().unwrap()];
    let account = Some(account.parse().unwrap());
    let set = DataSet { bytes: 0, held: false, countries, sites: vec![], account };
    site.apply(Command::SetDataSet(SetDataSet { name: name.parse().unwrap(), set }));
}

fn mounting(name: &str, folder: &Folder) -> JobSpec {
    let version = Some(DataVersion { number: 1, folders: vec![folder.clone()] });
    let mount = DataMount { name: name.parse().unwrap(), to: "data".into(), version };
    let data = vec![DataNeed { name: mount.name.clone(), bytes: 0 }];
    let files = Some(Box::new(FileSpec { data: vec![mount], ..FileSpec::default() }));
    let mut spec = JobSpec { data, files, ..gang(1, 1) };
    spec.require_features();
    spec
}

fn upload_of_bob(digest: u8, bytes: u64) -> Folder {
    let mut folder = upload(digest, bytes);
    folder.id.account = "bob".parse().unwrap();
    folder
}

fn stored(site: &Site) -> Vec<u8> {
    site.state.folders.keys().map(|id| id.digest.0[0]).collect()
}

fn may_stay_at(site: &Site, peer: &str, folder: &Folder) -> bool {
    let copies = HostedCopies { folders: vec![folder.id.clone()], ..HostedCopies::default() };
    check_hosted_copies(&site.state, &peer.parse().unwrap(), &copies).folders.is_empty()
}

fn evict_all(site: &mut Site) {
    let folders = site.state.folders.keys().cloned().collect();
    site.apply(Command::EvictFolders(EvictFolders { folders, at: site.wall() }));
}

#[test]
fn an_account_that_knows_the_digest_cannot_read_mount_upload_or_push_the_folder() {
    let mut site = site();
    let secret = upload_of_bob(1, 10);
    push(&mut site, "bob/secret", &secret);
    push(&mut site, NAME, &upload(2, 10));
    assert_eq!(code(check_read(&site.state, &user("ada"), &secret.id)), FaultCode::Forbidden);
    assert_eq!(refusal(site.submit(1, mounting("bob/secret", &secret))), FaultCode::Forbidden);
    assert_eq!(refusal(site.submit(2, mounting(NAME, &secret))), FaultCode::NotFound);
    assert_eq!(refusal(site.submit(3, starting_in(&secret))), FaultCode::InvalidArgument);
    assert_eq!(refusal(commit(&mut site, NAME, &secret)), FaultCode::InvalidArgument);
    assert_eq!(refusal(commit(&mut site, NAME, &upload(1, 10))), FaultCode::Conflict);
}

#[test]
fn a_reader_gets_only_the_shared_folders_and_the_next_account_of_its_name_gets_none() {
    let mut site = site();
    push(&mut site, NAME, &upload(1, 10));
    site.upload(&upload(2, 10));
    let added_readers = vec!["bob".parse().unwrap()];
    site.apply(Command::ChangeData(DataChange { added_readers, ..no_change() }));
    assert_eq!(check_read(&site.state, &user("bob"), &upload(1, 10).id), Ok(()));
    assert!(check_read(&site.state, &user("bob"), &upload(2, 10).id).is_err());
    assert_eq!(site.purge("bob", Revision(0)), Reply::Done);
    assert!(check_read(&site.state, &user("bob"), &upload(1, 10).id).is_err());
    assert_eq!(site.purge("ada", Revision(0)), Reply::Done);
    assert!(site.state.pushed_sets.is_empty() && site.state.folders.is_empty());
}

#[test]
fn only_current_mounted_and_incoming_versions_are_protected() {
    let mut site = site();
    push(&mut site, NAME, &upload(1, 10));
    assert!(matches!(site.submit(1, mounting(NAME, &upload(1, 10))), Reply::Jobs { .. }));
    for digest in 2..=13 {
        push(&mut site, NAME, &upload(digest, 10));
    }
    assert_eq!(stored(&site), [1, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13]);
    begin(&mut site, NAME, &upload(14, 10));
    site.upload(&upload(14, 10));
    site.advance(HOUR);
    evict_all(&mut site);
    assert_eq!(stored(&site), [1, 13, 14]);
    site.advance(Millis(24 * HOUR.0));
    evict_all(&mut site);
    assert_eq!(stored(&site), [1, 13]);
}

#[test]
fn a_removal_keeps_the_folders_of_other_data_sets_and_of_active_jobs() {
    let mut site = site();
    for digest in 1..=3 {
        push(&mut site, NAME, &upload(digest, 10));
    }
    push(&mut site, "ada/copy", &upload(1, 10));
    site.submit(1, starting_in(&upload(2, 10)));
    remove(&mut site, NAME);
    assert_eq!(stored(&site), [1, 2]);
}

#[test]
fn the_quota_exempts_one_further_version_and_no_other_data_set() {
    let mut site = site();
    let limit = SetStorageLimit { account: "ada".parse().unwrap(), max_bytes: Some(100) };
    site.apply(Command::SetStorageLimit(limit));
    push(&mut site, NAME, &upload(1, 80));
    site.submit(1, mounting(NAME, &upload(1, 80)));
    push(&mut site, NAME, &upload(2, 80));
    site.upload(&upload(3, 20));
    assert_eq!(refusal(commit(&mut site, "ada/old", &upload(1, 80))), FaultCode::Conflict);
    begin(&mut site, NAME, &upload(4, 80));
    let third = site.record("s1", WriteOrigin::Upload, write_of(&upload(4, 80)));
    assert_eq!(refusal(third), FaultCode::DiskFull);
}

#[test]
fn data_sets_leave_room_for_other_tenants_and_for_jobs() {
    let mut site = site();
    push(&mut site, NAME, &upload(1, 500));
    assert_eq!(refusal(begin(&mut site, "ada/more", &upload(2, 1))), FaultCode::Conflict);
    assert_eq!(refusal(begin(&mut site, "bob/set", &upload_of_bob(3, 251))), FaultCode::Conflict);
    push(&mut site, "bob/set", &upload_of_bob(3, 250));
}

#[test]
fn a_tenant_cannot_fill_the_table() {
    let mut site = site();
    push(&mut site, NAME, &upload(1, 10));
    let mut agreed = (*site.state).clone();
    let set = agreed.pushed_sets.values().next().unwrap().clone();
    for number in 1..2_048 {
        agreed.pushed_sets.insert(format!("ada/set-{number}").parse().unwrap(), set.clone());
    }
    site.state = State::decode(&agreed.encode()).unwrap();
    assert_eq!(refusal(begin(&mut site, "ada/more", &upload(1, 10))), FaultCode::Conflict);
    assert_eq!(begin(&mut site, "bob/set", &upload_of_bob(1, 10)), Reply::Done);
}

#[test]
fn the_rules_of_owner_and_operator_bind_old_versions_and_outlive_the_removal() {
    let mut site = site();
    let old = upload(1, 10);
    push(&mut site, NAME, &old);
    push(&mut site, NAME, &upload(2, 10));
    let [de, fr, us] = ["DE", "FR", "US"].map(|name| name.parse().unwrap());
    let residency = Some(DataResidency { countries: vec![de, us], sites: vec![] });
    site.apply(Command::ChangeData(DataChange { residency, ..no_change() }));
    let set =
        DataSet { bytes: 0, held: false, countries: vec![de, fr], sites: vec![], account: None };
    site.apply(Command::SetDataSet(SetDataSet { name: NAME.parse().unwrap(), set }));
    for (peer, country) in [("bonn", "DE"), ("paris", "FR"), ("ohio", "US")] {
        site.join_in(peer, country);
        assert_eq!(may_stay_at(&site, peer, &old), country == "DE");
    }
    remove(&mut site, NAME);
    assert!(!may_stay_at(&site, "bonn", &old));
    let mut reader = gang(1, 1);
    assert!(inherit_residency(&site.state, &mounting(NAME, &old), &mut reader));
    assert_eq!(reader.placement.residency, [de]);
}

#[test]
fn the_results_of_a_reader_stay_bound_after_the_purge_of_the_owner() {
    let mut site = site();
    let folder = upload_of_bob(1, 10);
    push(&mut site, "bob/set", &folder);
    site.apply(Command::ChangeData(DataChange {
        name: "bob/set".parse().unwrap(),
        residency: Some(DataResidency {
            countries: vec![],
            sites: vec!["berlin".parse().unwrap()],
        }),
        added_readers: vec!["ada".parse().unwrap()],
        removed_readers: vec![],
    }));
    register(&mut site, "bob/set", "bob");
    site.submit(1, mounting("bob/set", &folder));
    assert_eq!(refusal(site.purge("bob", Revision(0))), FaultCode::Conflict);
    site.apply(Command::CancelJob(CancelJob { job: JobId(1), at: site.wall() }));
    assert_eq!(site.purge("bob", Revision(0)), Reply::Done);
    let mut reader = gang(1, 1);
    assert!(inherit_residency(&site.state, &mounting("bob/set", &folder), &mut reader));
    assert_eq!(reader.placement.sites.len(), 1);
    assert_eq!(reader.placement.residency.len(), 1);
    assert_eq!(refusal(begin(&mut site, "bob/set", &folder)), FaultCode::Conflict);
}

#[test]
fn a_purge_keeps_the_entry_of_another_account_with_the_same_name() {
    let mut site = site();
    push(&mut site, NAME, &upload(1, 10));
    register(&mut site, NAME, "bob");
    assert_eq!(site.purge("ada", Revision(0)), Reply::Done);
    assert!(site.state.pushed_sets.is_empty());
    assert_eq!(site.state.data_sets.len(), 1);
}
