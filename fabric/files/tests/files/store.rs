//! A store in memory that checks nothing, so that a test can serve any bytes as a folder.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use fabric_files::directory::Directory;
use fabric_files::fetch::Stores;
use fabric_files::manifest::Manifest;
use fabric_files::pack::PackedFolder;
use fabric_files::protocol::{
    BlockPut, BlockRequest, FolderOffer, FolderOpened, MissingBlocks, WriteBegun, connect,
};
use fabric_files::select::{OnConflict, PartListing, Selection};
use fabric_files::send::{Delivery, Progress};
use fabric_files::unpack::{UnpackMode, unpack};
use fabric_quic::endpoint::{Endpoint, EndpointConfig};
use fabric_quic::env::{BoxFuture, Env};
use fabric_quic::identity::Identity;
use fabric_quic::pki::{Authority, Credentials};
use fabric_quic::pool::Pool;
use fabric_quic::service::{NoService, Request, Service};
use fabric_quic::trust::TrustStore;
use specs::codec::{Blob, Message};
use specs::fault::Fault;
use specs::job::files::Folder;
use specs::unit::Millis;
use specs::wire::method::Method;
use specs::wire::parts::StoreAddress;
use specs::wire::store::WriteRequest;
use tokio::sync::watch;

use crate::support::owner;

/// The one folder of a store.
#[derive(Default)]
pub(crate) struct StoredFolder {
    pub(crate) manifest: Vec<u8>,
    /// Encoded, by position.
    pub(crate) blocks: BTreeMap<u32, Vec<u8>>,
    pub(crate) block_reads: usize,
}

#[derive(Default)]
struct MemoryService(Mutex<StoredFolder>);

pub(crate) struct TestStore {
    _endpoint: Endpoint,
    service: Arc<MemoryService>,
    pub(crate) address: StoreAddress,
    pub(crate) stores: Stores,
}

impl TestStore {
    pub(crate) fn start() -> Self {
        let env = Env::system();
        let site = owner().home;
        let authority = Authority::create(&env, &site).unwrap();
        let name = "s1".parse().unwrap();
        let store = Identity::Store { site: site.clone(), name };
        let credentials = authority.credentials(&env, &store).unwrap();
        let key = credentials.key_id(&env);
        let service = Arc::new(MemoryService::default());
        let endpoint = bind(&authority, credentials, service.clone());
        let address = StoreAddress {
            name: "s1".parse().unwrap(),
            address: endpoint.local_address().to_string(),
            key,
            shared_dir: String::new(),
            is_read_only: false,
            guest_bytes_max: None,
        };
        let user = Identity::User { site: site.clone(), user: "ada".parse().unwrap() };
        let credentials = authority.credentials(&env, &user).unwrap();
        let stores = Stores {
            pool: Pool::new(bind(&authority, credentials, Arc::new(NoService))),
            site,
            addresses: watch::channel(vec![address.clone()]).1,
            patience: Millis::ZERO,
            reads_in_place: false,
            read_order: Arc::default(),
            activity: Arc::default(),
        };
        Self { _endpoint: endpoint, service, address, stores }
    }

    pub(crate) fn folder(&self) -> MutexGuard<'_, StoredFolder> {
        self.service.0.lock().unwrap()
    }

    /// Returns the bytes that were sent.
    pub(crate) async fn upload(&self, packed: PackedFolder) -> Result<u64, Fault> {
        let connection = connect(&self.stores.pool, &self.stores.site, &self.address).await?;
        let folder = Some(packed.folder(owner()));
        let write = WriteRequest { folder, part: None, placement: None, import: None };
        let progress = Progress::default();
        let delivery =
            Delivery { write: &write, source: Some(Arc::new(packed)), progress: &progress };
        delivery.send(&connection).await?;
        assert_eq!(progress.missing(), 0);
        Ok(progress.sent())
    }

    pub(crate) async fn download(
        &self,
        folder: &Folder,
        route: Route,
        directory: &Directory,
        mode: UnpackMode,
    ) -> Result<(), Fault> {
        let remote = self.stores.open(folder).await?;
        let listing = PartListing { node: None, entries: &remote.entries };
        let selection = Selection::of(&[listing], route.from.as_bytes(), OnConflict::Fail)?;
        unpack(&[remote], selection, directory, route.to.as_bytes(), mode).await?;
        Ok(())
    }
}

/// A path in a stored folder, and its path in the destination.
#[derive(Clone, Copy)]
pub(crate) struct Route {
    pub(crate) from: &'static str,
    pub(crate) to: &'static str,
}

pub(crate) const WHOLE: Route = Route { from: "", to: "" };

fn bind(authority: &Authority, credentials: Credentials, service: Arc<dyn Service>) -> Endpoint {
    let trust = Arc::new(TrustStore::new());
    trust.trust(authority.site(), authority.certificate()).unwrap();
    let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let config = EndpointConfig { listen, credentials: Some(credentials), trust };
    Endpoint::bind(&Env::system(), config, service).unwrap()
}

impl Service for MemoryService {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Bytes, Fault>> {
        let answer = self.0.lock().unwrap().answer(request.method, &request.body);
        Box::pin(std::future::ready(Ok(answer.into())))
    }
}

impl StoredFolder {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other methods have empty answers")]
    fn answer(&mut self, method: Method, body: &[u8]) -> Vec<u8> {
        match method {
            Method::FolderBegin => WriteBegun { session: 1, needs_content: true }.encode(),
            Method::FolderOffer => {
                self.manifest = FolderOffer::decode(body).unwrap().manifest.0;
                let count = Manifest::decode(&self.manifest).unwrap().blocks().count();
                let positions = (0..).take(count).filter(|it| !self.blocks.contains_key(it));
                MissingBlocks { positions: positions.collect(), window_bytes: None }.encode()
            }
            Method::BlockPut => {
                let put = BlockPut::decode(body).unwrap();
                self.blocks.insert(put.position, put.encoded.0);
                Vec::new()
            }
            Method::FolderOpen => {
                FolderOpened { session: 1, manifest: Blob(self.manifest.clone()) }.encode()
            }
            Method::BlockGet => {
                self.block_reads += 1;
                self.blocks[&BlockRequest::decode(body).unwrap().position].clone()
            }
            _ => Vec::new(),
        }
    }
}
