//! Imports from buckets and exports to them. The tests take the part of the stores.

mod access;
mod exports;
mod imports;

use federation_core::{
    ChangeExports, Command, CredentialKey, EvictFolders, Reply, SealedSecret, SetSecret,
    WriteOrigin,
};
use specs::codec::Blob;
use specs::id::JobId;
use specs::job::JobSpec;
use specs::job::buckets::{BucketInput, BucketOutput};
use specs::job::files::Folder;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::bucket::{
    BucketFailure, BucketOrder, BucketOutcome, BucketProgress, BucketServer, BucketStatus,
    ImportedFiles,
};
use specs::wire::client::{BucketEndpoint, BucketKeyNames, BucketTaskView, EndpointAdd};
use specs::wire::parts::PartKind;
use specs::wire::store::{StoreReport, WriteRequest};

use super::lab::{part, site_of_version, store_report, trainer, write_of};
use crate::common::Site;

/// A site with the store `s1`, an endpoint in Germany for all buckets, and the keys of `ada`.
fn site() -> Site {
    site_at(ClusterVersion::DATA)
}

fn site_at(version: ClusterVersion) -> Site {
    let mut site = site_of_version("berlin", version);
    site.start_store("s1", 1);
    set_endpoint(&mut site, endpoint("lake", "DE", "*"));
    set_secret(&mut site, "ada", "ID");
    set_secret(&mut site, "ada", "KEY");
    site
}

fn endpoint(name: &str, country: &str, buckets: &str) -> BucketEndpoint {
    let url = format!("https://{name}.example");
    BucketEndpoint {
        name: name.parse().unwrap(),
        server: BucketServer {
            url,
            region: "eu".into(),
            ca: String::new(),
            is_virtual_hosted: false,
        },
        country: country.parse().unwrap(),
        buckets: vec![buckets.into()],
        keys: Some(BucketKeyNames {
            access_key_id: "ID".parse().unwrap(),
            secret_access_key: "KEY".parse().unwrap(),
            session_token: Some("TOKEN".parse().unwrap()),
        }),
    }
}

fn set_endpoint(site: &mut Site, endpoint: BucketEndpoint) -> Reply {
    site.apply(Command::AddEndpoint(EndpointAdd { endpoint, replaces: true }))
}

/// The sealed value is the account's name.
fn set_secret(site: &mut Site, account: &str, name: &str) {
    let key = CredentialKey { account: account.parse().unwrap(), name: name.into() };
    let sealed = Blob(account.into());
    let value = SealedSecret { sealed, bytes: 1, is_binary: false, updated_at: site.wall() };
    site.apply(Command::SetSecret(SetSecret { key, value: Some(value), sharing: None }));
}

fn importing(url: &str) -> JobSpec {
    let mut spec = trainer(1);
    let import = BucketInput { from: url.parse().unwrap(), to: "data".into() };
    spec.files.as_mut().unwrap().imports.push(import);
    spec
}

fn exporting(nodes: u32) -> JobSpec {
    let mut spec = trainer(nodes);
    let export = BucketOutput { from: "results".into(), to: "s3://out/model".parse().unwrap() };
    spec.files.as_mut().unwrap().exports.push(export);
    spec
}

/// Runs a job on one node until its result is stored.
fn produce(site: &mut Site, id: u128, spec: JobSpec) -> Folder {
    site.run(id, spec);
    site.finish(id);
    let mut result = part(PartKind::Result, id, 0, 1);
    result.node = site.state.jobs.get(&JobId(id)).unwrap().attempts[0].nodes[0].clone();
    assert_eq!(site.send(&result), Reply::Done);
    result.folder.unwrap()
}

fn orders(site: &mut Site) -> Vec<BucketOrder> {
    site.report_store("s1", &store_report()).buckets
}

fn only_order(site: &mut Site) -> BucketOrder {
    let [order] = orders(site).try_into().unwrap();
    order
}

fn pass(site: &mut Site, seconds: u64) {
    site.advance(Millis(seconds * 1_000));
    site.poll();
}

fn report(site: &mut Site, order: &BucketOrder, outcome: BucketOutcome) {
    let status =
        BucketStatus { id: order.id, progress: BucketProgress::default(), outcome: Some(outcome) };
    site.report_store("s1", &StoreReport { buckets: vec![status], ..store_report() });
}

fn import_write(order: &BucketOrder, folder: &Folder) -> WriteRequest {
    WriteRequest { import: Some(order.id), ..write_of(folder) }
}

fn done(folders: &[Folder]) -> BucketOutcome {
    BucketOutcome::Done(ImportedFiles { folders: folders.to_vec(), file_name: String::new() })
}

/// The store's only try records the folders and succeeds.
fn complete(site: &mut Site, folders: &[Folder]) {
    let order = only_order(site);
    for folder in folders {
        assert_eq!(
            site.record("s1", WriteOrigin::Upload, import_write(&order, folder)),
            Reply::Done
        );
    }
    report(site, &order, done(folders));
}

fn fail(site: &mut Site, is_permanent: bool) {
    let order = only_order(site);
    report(
        site,
        &order,
        BucketOutcome::Failed(BucketFailure { message: "no".into(), is_permanent }),
    );
}

fn task_of(site: &Site, id: u128) -> BucketTaskView {
    site.files_of(id).buckets.remove(0)
}

fn repetition(site: &Site, id: u128) -> ChangeExports {
    ChangeExports {
        admission: task_of(site, id).id.admission,
        jobs: vec![JobId(id)],
        cancels: false,
        force: false,
        requester: "ada".into(),
        at: site.wall(),
    }
}

fn survives_eviction(site: &mut Site, folder: &Folder) -> bool {
    let folders = vec![folder.id.clone()];
    site.apply(Command::EvictFolders(EvictFolders { folders, at: Timestamp(u64::MAX) }));
    site.state.folders.contains(&folder.id)
}
