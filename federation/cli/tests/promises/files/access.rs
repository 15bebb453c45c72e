//! A store checks its callers, also those that skip their own checks.

use std::net::Ipv4Addr;
use std::sync::Arc;

use fabric_files::directory::Directory;
use fabric_files::pack::PackedFolder;
use fabric_files::protocol::{FolderOpened, call};
use fabric_files::scan::Scan;
use fabric_files::send::{Delivery, Progress};
use fabric_quic::connection::Connection;
use fabric_quic::endpoint::{Endpoint, EndpointConfig};
use fabric_quic::env::Env;
use fabric_quic::pki::Credentials;
use fabric_quic::service::NoService;
use fabric_quic::trust::TrustStore;
use fabric_quic::verify::Expect;
use specs::fault::{Fault, FaultCode};
use specs::job::JobSpec;
use specs::job::files::{Digest, Folder, FolderId};
use specs::wire::method::Method;
use specs::wire::store::WriteRequest;

use super::{contains, folder_with, start_store, submit};
use crate::promises::harness::cluster::{PATIENCE, Site, SitePlan, World};
use crate::promises::harness::process::await_some;

const SECRET: &str = "the-records-of-patients";

/// Calls the only store of a site with the key of the store in the directory `caller`.
fn call_as<T>(
    caller: &str,
    site: &Site<'_>,
    request: impl AsyncFn(&Connection) -> Result<T, Fault>,
) -> Result<T, Fault> {
    let env = Env::system();
    let store = &site.list(&["store", "ls"])[0];
    let name = store["name"].as_str().unwrap();
    let address = store["address"].as_str().unwrap().parse().unwrap();
    let authority = Credentials::load(&env, &site.world.path(name), "store").unwrap();
    let trust = Arc::new(TrustStore::new());
    trust.trust(&site.name().parse().unwrap(), authority.ca()).unwrap();
    let credentials = Some(Credentials::load(&env, &site.world.path(caller), "store").unwrap());
    let config = EndpointConfig { listen: (Ipv4Addr::LOCALHOST, 0).into(), credentials, trust };
    let expect = Expect::Store { site: site.name().parse().unwrap(), name: name.parse().unwrap() };
    federation_controller::runtime().unwrap().block_on(async {
        let endpoint = Endpoint::bind(&env, config, Arc::new(NoService)).unwrap();
        let connection = endpoint.connect(address, expect).await;
        request(&connection.map_err(|it| Fault::new(FaultCode::Unreachable, it.to_string()))?).await
    })
}

/// The first answer that is final.
fn refusal<T>(ask: impl Fn() -> Result<T, Fault>) -> Fault {
    await_some("the store refuses", PATIENCE, || match ask() {
        Ok(_) => panic!("the store has accepted the request"),
        Err(fault) => Some(fault).filter(|fault| !fault.code.is_retryable()),
    })
}

fn upload_owner() -> FolderId {
    FolderId {
        home: "berlin".parse().unwrap(),
        account: "admin".parse().unwrap(),
        job: None,
        digest: Digest::default(),
    }
}

/// A write of the folder for a job that is restricted to Germany.
fn restricted_write(folder: Folder) -> WriteRequest {
    let mut placement = JobSpec::sample().placement;
    placement.residency = vec!["DE".parse().unwrap()];
    WriteRequest { folder: Some(folder), part: None, placement: Some(placement), import: None }
}

#[test]
fn stores_refuse_a_sender_that_ignores_the_residency_and_a_peer_that_knows_a_digest() {
    let world = World::new();
    let home = world.site(SitePlan { extra: &["--country=DE"], ..SitePlan::small("berlin") });
    let extra = &["--lend=all=64", "--country=US"];
    let host = world.site(SitePlan { extra, ..SitePlan::small("ohio") });
    home.joins(&host);
    let _stores = [start_store(&home, "s1", "1Gi"), start_store(&host, "s2", "1Gi")];
    let directory = Directory::open(&folder_with(&world, "src", &[["data", SECRET]])).unwrap();
    submit(&home, "train", "true", "inputs: [{from: src}], placement: {dataResidency: [DE]}");
    let mut entries = Scan::of_roots(&directory, &[String::new()]).unwrap().into_entries();
    entries.iter_mut().for_each(|entry| entry.modified = 0);
    let packed = Arc::new(PackedFolder::of(&directory, &entries).unwrap());
    let folder = packed.folder(upload_owner());

    let write = restricted_write(folder.clone());
    let progress = Progress::default();
    let delivery = Delivery { write: &write, source: Some(packed), progress: &progress };
    let fault = refusal(|| call_as("s1", &host, async |it| delivery.send(it).await));
    assert_eq!(fault.message, "the job's data residency forbids US");
    assert_eq!(progress.sent(), 0);
    assert!(contains(&world.path("s1"), SECRET) && !contains(&world.path("s2"), SECRET));

    let fault = refusal(|| {
        call_as("s2", &home, async |it| {
            call::<FolderOpened>(it, Method::FolderOpen, &folder.id).await
        })
    });
    assert_eq!(fault.code, FaultCode::Forbidden, "{fault}");
}

#[test]
fn store_refuses_a_block_that_has_changed_and_the_sender_names_the_file() {
    let world = World::new();
    let home = world.site(SitePlan { extra: &["--country=DE"], ..SitePlan::small("berlin") });
    let extra = &["--lend=all=64", "--country=DE"];
    let host = world.site(SitePlan { extra, ..SitePlan::small("giga") });
    home.joins(&host);
    let _stores = [start_store(&home, "s1", "1Gi"), start_store(&host, "s2", "1Gi")];
    let source = folder_with(&world, "src", &[["data", &SECRET.to_uppercase()]]);
    let directory = Directory::open(&source).unwrap();
    let entries = Scan::of_roots(&directory, &[String::new()]).unwrap().into_entries();
    let packed = Arc::new(PackedFolder::of(&directory, &entries).unwrap());
    let write = restricted_write(packed.folder(upload_owner()));
    folder_with(&world, "src", &[["data", SECRET]]);

    let delivery = Delivery { write: &write, source: Some(packed), progress: &Progress::default() };
    let fault = refusal(|| call_as("s1", &host, async |it| delivery.send(it).await));
    assert_eq!(fault.message, "`data` or a file after it has changed while it was read");
    assert!(!contains(&world.path("s2"), SECRET));
}
