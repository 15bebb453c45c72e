//! Starts an enrolled store, and renews its certificate.

use std::net::SocketAddr;
use std::sync::Arc;

use fabric_daemon::collection_gauge;
use fabric_quic::endpoint::{BindError, Endpoint, EndpointConfig};
use fabric_quic::env::Env;
use fabric_quic::pki::Credentials;
use fabric_quic::renew::{ask_late, is_due};
use fabric_quic::trust::TrustStore;
use federation_client::Client;
use parking_lot::Mutex;
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::unit::Millis;
use tokio::sync::Notify;

use crate::buckets::BucketTries;
use crate::catalog::Catalog;
use crate::disk::StoreDirectory;
use crate::forwarder::Forwarder;
use crate::link::{Link, own_first};
use crate::relay::Relay;
use crate::reporter::Reporter;
use crate::service::StoreService;
use crate::sessions::Sessions;
use crate::space::SpaceLimits;
use crate::store::repair::RepairQueue;
use crate::store::{Store, cache_check, scrub};
use crate::transfers::Transfers;

/// The port of a store without `--listen`, unless it is in use.
pub const PORT_DEFAULT: u16 = 7180;
/// After a start nothing is deleted for this long. The last process may have a record in flight.
const SETTLE_SPAN: Millis = Millis(15_000);
/// Containers on one machine share it. Clones of one disk do not.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const RENEWAL_INTERVAL: Millis = Millis(60_000);
const ENROLMENT_PAUSE: Millis = Millis(2_000);

#[derive(Debug, Clone)]
pub struct StoreOptions {
    pub limits: SpaceLimits,
    pub listen: Option<SocketAddr>,
    pub metrics: Option<SocketAddr>,
    /// The `host:port` at which others reach the store.
    pub advertise: Option<String>,
    /// Nodes that mount the directory at the same path may read it in place.
    pub is_shared: bool,
    /// For a built-in store: the local address of its controller, which also enrols it.
    pub own_controller: Option<SocketAddr>,
}

/// Runs the store until `shutdown` completes. `on_ready` receives its address once the site has
/// answered. `enrol` is called while the site does not know the store, as after a restore.
///
/// # Errors
/// The store cannot start, or it was removed from its site.
pub async fn serve(
    env: &Env,
    directory: Arc<StoreDirectory>,
    options: &StoreOptions,
    on_ready: impl Fn(SocketAddr),
    enrol: impl AsyncFn() -> Result<(), Fault>,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Fault> {
    let not_enrolled = Fault::new(FaultCode::Internal, "the store is not enrolled");
    let credentials = directory.credentials(env).ok_or(not_enrolled.clone())?;
    let site = credentials.identity().site().cloned().ok_or(not_enrolled.clone())?;
    let controllers = directory.settings()?.ok_or(not_enrolled.clone())?.controllers;
    let now = env.clock.now();
    let catalog = Catalog::load(directory.clone(), now, now.after(SETTLE_SPAN))?;
    let service = Arc::new(StoreService::default());
    let endpoint = bind(env, &site, &credentials, options.listen, &service)?;
    let servers = own_first(options.own_controller, &controllers);
    let client = Client::over(env, endpoint.clone(), site.clone(), credentials.clone(), servers);
    let store = Arc::new(Store {
        env: env.clone(),
        link: Link::new(client, options.own_controller),
        site,
        limits: options.limits,
        directory: directory.clone(),
        catalog: Mutex::new(catalog),
        record_writer: Mutex::default(),
        recording: Mutex::default(),
        repairs: RepairQueue::default(),
        offer_turn: tokio::sync::Mutex::default(),
        has_failed_disk: false.into(),
        report_due: Notify::new(),
    });
    let shared_dir = options.is_shared.then(|| directory.path().display().to_string());
    let reporter = Reporter {
        forwarder: Forwarder::load(store.clone())?,
        transfers: Arc::new(Transfers::new(store.clone())),
        buckets: Arc::new(BucketTries::new(store.clone(), &credentials)),
        sessions: Arc::new(Sessions::default()),
        address: advertised(options, endpoint.local_address()),
        boot_id: std::fs::read_to_string(BOOT_ID).unwrap_or_default().trim().to_owned(),
        shared_dir: shared_dir.unwrap_or_default(),
        store: store.clone(),
    };
    store.catalog().count_guest_inputs(&store.site);
    let relay = Arc::new(Relay::new(store.clone()));
    serve_metrics(options, reporter.clone(), relay.clone()).await?;
    let Reporter { forwarder, sessions, .. } = reporter.clone();
    service.open(store.clone(), forwarder, sessions, relay.clone());
    let reporting = async {
        loop {
            let settings = directory.settings()?.ok_or(not_enrolled.clone())?;
            let fault = reporter.run(settings, || on_ready(endpoint.local_address())).await;
            if fault.code != FaultCode::NotFound || options.own_controller.is_some() {
                return Err(fault);
            }
            if let Err(fault) = enrol().await {
                warn_of_enrolment(&fault);
            }
            env.sleep(ENROLMENT_PAUSE).await;
        }
    };
    let outcome = tokio::select! {
        outcome = Box::pin(reporting) => outcome,
        () = Box::pin(reporter.transfers.hold_loop()) => Ok(()),
        () = Box::pin(renew_when_due(&store)) => Ok(()),
        () = Box::pin(reporter.transfers.gaps.run(&store)) => Ok(()),
        () = Box::pin(cache_check::run(&store)) => Ok(()),
        () = Box::pin(scrub::run(&store)) => Ok(()),
        () = Box::pin(relay.run()) => Ok(()),
        () = shutdown => Ok(()),
    };
    endpoint.shutdown("the store stops").await;
    outcome
}

fn warn_of_enrolment(fault: &Fault) {
    tracing::warn!(
        %fault,
        "the site does not know this store, and enrolling again failed; its files are \
         unavailable until a retry succeeds"
    );
}

async fn serve_metrics(
    options: &StoreOptions,
    reporter: Reporter,
    relay: Arc<Relay>,
) -> Result<(), Fault> {
    let Some(address) = options.metrics else { return Ok(()) };
    let env = reporter.store.env.clone();
    let serving = collection_gauge::serve(&env, address, move |gauge| {
        gauge.measure("store", &reporter.store);
        gauge.measure("store.forwarder", &reporter.forwarder);
        gauge.measure("store.transfers", &reporter.transfers);
        gauge.measure("store.buckets", &reporter.buckets);
        gauge.measure("store.sessions", &reporter.sessions);
        gauge.measure("store.relay", &relay);
    });
    serving.await.map_err(|fault| match options.own_controller {
        Some(_) => fault.with_hint("change `store_metrics` in controller.toml"),
        None => fault,
    })
}

fn bind(
    env: &Env,
    site: &SiteId,
    credentials: &Credentials,
    listen: Option<SocketAddr>,
    service: &Arc<StoreService>,
) -> Result<Endpoint, Fault> {
    let trust = Arc::new(TrustStore::new());
    trust
        .trust(site, credentials.ca())
        .map_err(|it| Fault::new(FaultCode::Internal, it.to_string()))?;
    let config = EndpointConfig {
        listen: listen.unwrap_or(SocketAddr::from(([0; 4], PORT_DEFAULT))),
        credentials: Some(credentials.clone()),
        trust,
    };
    let bound = match Endpoint::bind(env, config.clone(), service.clone()) {
        Err(BindError::InUse { .. }) if listen.is_none() => {
            let listen = SocketAddr::from(([0; 4], 0));
            Endpoint::bind(env, EndpointConfig { listen, ..config }, service.clone())
        }
        bound => bound,
    };
    bound.map_err(|error| {
        Fault::new(FaultCode::Conflict, error.to_string()).with_hint(
            "choose another --listen; for a built-in store, `store_listen` in controller.toml",
        )
    })
}

fn advertised(options: &StoreOptions, local: SocketAddr) -> String {
    match &options.advertise {
        Some(address) => address.clone(),
        None if local.ip().is_unspecified() => format!(":{}", local.port()),
        None => local.to_string(),
    }
}

/// Never returns.
async fn renew_when_due(store: &Store) {
    loop {
        if let Some(credentials) = store.link.pool().endpoint().credentials()
            && is_due(credentials.not_after(), store.env.clock.wall())
            && let Err(fault) = renew(store, &credentials).await
        {
            tracing::warn!(
                %fault,
                "cannot renew the store's certificate; connections will fail if it expires before \
                 a retry succeeds"
            );
        }
        store.env.sleep(RENEWAL_INTERVAL).await;
    }
}

async fn renew(store: &Store, credentials: &Credentials) -> Result<(), Fault> {
    let renewed = ask_late(&store.env, credentials, &store.link.controllers()).await?;
    let endpoint = store.link.pool().endpoint();
    endpoint
        .set_credentials(&renewed)
        .map_err(|it| Fault::new(FaultCode::Internal, it.to_string()))?;
    store.link.handle_renewal(renewed.clone());
    store.directory.save_certificate(&renewed)?;
    tracing::info!("the certificate is renewed");
    Ok(())
}
