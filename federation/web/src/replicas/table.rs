//! The endpoints that requests have used recently.

use std::collections::BTreeMap;
use std::sync::Arc;

use federation_client::Client;
use parking_lot::Mutex;
use specs::id::EndpointLabel;
use specs::wire::endpoint::AppsAddress;

use super::endpoint::{ReplicaFilter, ServedEndpoint};
use super::replica::ReplicaSlot;
use super::site_client::SiteClient;

/// Reaches the replicas of endpoints as a client's user. Clones share their sessions.
#[derive(Clone)]
pub struct ReplicaTable {
    site: SiteClient,
    /// Present for a gateway.
    apps: Option<AppsAddress>,
    endpoints: Arc<Mutex<BTreeMap<EndpointLabel, Arc<ServedEndpoint>>>>,
}

specs::collections!(ReplicaTable: endpoints.lock());

impl ReplicaTable {
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self::sharing(Arc::new(Mutex::new(client)), None)
    }

    pub(crate) fn sharing(client: Arc<Mutex<Client>>, apps: Option<AppsAddress>) -> Self {
        Self { site: SiteClient::new(client), apps, endpoints: Arc::default() }
    }

    /// The ready replica with the fewest open requests, or the reason why there is none. `url` is
    /// the endpoint's address at another gateway, and counts only if this is none.
    pub(crate) async fn choose(
        &self,
        label: &EndpointLabel,
        url: &str,
        filter: &dyn ReplicaFilter,
    ) -> Result<ReplicaSlot, String> {
        self.endpoint(label, url).choose(filter).await
    }

    fn endpoint(&self, label: &EndpointLabel, url: &str) -> Arc<ServedEndpoint> {
        let mut endpoints = self.endpoints.lock();
        if let Some(endpoint) = endpoints.get(label) {
            return endpoint.clone();
        }
        let origin = self.apps.as_ref().map_or_else(|| url.to_owned(), |apps| apps.url(label));
        let endpoint = Arc::new(ServedEndpoint::new(&self.site, label, origin));
        endpoints.insert(label.clone(), endpoint.clone());
        self.site.env.spawn(self.clone().follow(label.clone(), endpoint.clone()));
        endpoint
    }

    async fn follow(self, label: EndpointLabel, endpoint: Arc<ServedEndpoint>) {
        loop {
            endpoint.refresh().await;
            let mut endpoints = self.endpoints.lock();
            // The table and this task hold it, and so does each request that waits.
            if Arc::strong_count(&endpoint) == 2 && endpoint.is_unused() {
                endpoints.remove(&label);
                return;
            }
        }
    }
}
