//! A command's access to the stores of its site. It never waits for a store in silence.

use std::convert::Infallible;
use std::sync::Arc;

use fabric_files::fetch::Stores;
use fabric_files::fetch::activity::Stall;
use specs::fault::FaultCode;
use specs::unit::Millis;
use specs::wire::client::{Empty, StoreViews};
use specs::wire::method::rpc;
use specs::wire::parts::StoreAddress;
use tokio::sync::watch;

use crate::{Client, ClientError, ClientResult, display};

/// How long a transfer may make no progress, unless `--timeout` is given.
pub(super) const STORE_PATIENCE: Millis = Millis(60_000);
/// A wait of this length is reported.
const QUIET_SPAN: Millis = Millis(5_000);
const SAMPLE_INTERVAL: Millis = Millis(1_000);

pub(super) struct StoreAccess {
    pub(super) stores: Stores,
    addresses: watch::Sender<Vec<StoreAddress>>,
    pub(super) client: Client,
    patience: Millis,
}

impl StoreAccess {
    /// The stores are tried in the order of `addresses`. Those that are down belong at the end.
    pub(super) fn new(
        client: &Client,
        addresses: Vec<StoreAddress>,
        timeout: Option<Millis>,
    ) -> Self {
        let addresses = watch::Sender::new(addresses);
        let stores = Stores {
            pool: client.pool(),
            site: client.site().clone(),
            addresses: addresses.subscribe(),
            // `run` ends the wait.
            patience: Millis(u64::MAX),
            reads_in_place: false,
            read_order: Arc::default(),
            activity: Arc::default(),
        };
        let patience = timeout.unwrap_or(STORE_PATIENCE);
        Self { stores, addresses, client: client.clone(), patience }
    }

    /// Runs work that uses [`StoreAccess::stores`]. Fails if a request makes no progress for too long.
    pub(super) async fn run<T>(
        &self,
        work: impl Future<Output = ClientResult<T>>,
    ) -> ClientResult<T> {
        tokio::select! {
            outcome = Box::pin(work) => outcome,
            failure = Box::pin(self.watch_progress()) => Err(failure),
        }
    }

    async fn watch_progress(&self) -> ClientError {
        let env = self.client.env();
        let mut progress_at = env.clock.now();
        let mut is_reported = false;
        let mut is_stalled = false;
        loop {
            let _ = env.timeout(SAMPLE_INTERVAL, self.refresh_addresses(is_stalled)).await;
            let stall = self.stores.activity.sample();
            is_stalled = stall.is_some();
            let Some(stall) = stall else {
                progress_at = env.clock.now();
                is_reported = false;
                continue;
            };
            let waited = env.clock.now().since(progress_at);
            if waited >= self.patience {
                let after = format!(" for {}", display::span(self.patience));
                let message = format!("no progress with {}", self.describe(&stall, &after));
                return ClientError::new(FaultCode::Unreachable, message).with_hint(
                    "see `federation store ls`, and check that its UDP port is open; a repeated \
                     command continues where it stopped",
                );
            }
            if waited >= QUIET_SPAN && !is_reported {
                self.client.note(&format!("waiting for {}", self.describe(&stall, "")));
                is_reported = true;
            }
        }
    }

    fn describe(&self, stall: &Stall, after: &str) -> String {
        let store = stall.store.as_ref();
        let store =
            store.map_or_else(|| format!("a store of {}", self.stores.site), |it| it.to_string());
        let why = stall.fault.as_ref().map_or("it does not answer", |fault| &fault.message);
        format!("{store}{after}: {why}")
    }

    /// A store may have returned at another address, or another may have started. Never completes.
    async fn refresh_addresses(&self, is_due: bool) -> Infallible {
        if is_due
            && let Ok(views) =
                self.client.clone().poll(rpc::StoreList, &Empty {}, Millis::ZERO).await
        {
            let StoreViews { mut stores, .. } = views;
            let known = self.addresses.borrow().clone();
            stores.retain(|view| view.is_up || known.iter().any(|it| it.name == view.store.name));
            stores.sort_by_key(|view| !view.is_up);
            self.addresses.send_replace(stores.into_iter().map(|view| view.store).collect());
        }
        std::future::pending().await
    }
}
