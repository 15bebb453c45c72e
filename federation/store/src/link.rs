//! A store's connections: to the controllers of its site, and to other stores.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use fabric_files::protocol::connect_for;
use fabric_quic::connection::Connection;
use fabric_quic::identity::Role;
use fabric_quic::pki::Credentials;
use fabric_quic::pool::{BULK, Pool, SESSIONS};
use federation_client::Client;
use parking_lot::Mutex;
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::wire::method::Rpc;
use specs::wire::parts::StoreAddress;
use specs::wire::store::{StoreCaller, StoreOrders};

pub(crate) struct Link {
    pool: Pool,
    site: SiteId,
    client: Mutex<Client>,
    /// A machine may not reach the address that its own controller advertises.
    own_controller: Option<SocketAddr>,
    /// The stores of each peer, and the other stores of this site.
    stores: Mutex<BTreeMap<SiteId, Vec<StoreAddress>>>,
    /// Open connections with other stores, whichever side has dialed, and those of agents for
    /// sessions.
    connections: Mutex<BTreeMap<u64, Connection>>,
}

specs::collections!(Link: stores.lock(), connections.lock());

impl Link {
    pub(crate) fn new(client: Client, own_controller: Option<SocketAddr>) -> Self {
        Self {
            pool: client.pool(),
            site: client.site().clone(),
            client: Mutex::new(client),
            own_controller,
            stores: Mutex::default(),
            connections: Mutex::default(),
        }
    }

    pub(crate) fn pool(&self) -> &Pool {
        &self.pool
    }

    pub(crate) fn controllers(&self) -> Vec<String> {
        self.client.lock().servers()
    }

    /// Calls any controller, which forwards the request to the leader.
    pub(crate) async fn call_leader<R: Rpc>(
        &self,
        rpc: R,
        request: &R::Request,
    ) -> Result<R::Answer, Fault> {
        let mut client = self.client.lock().clone();
        let answer = client.call_once(rpc, request).await;
        self.client.lock().adopt_connection(&client);
        answer
    }

    /// The next call presents the renewed certificate.
    pub(crate) fn handle_renewal(&self, credentials: Credentials) {
        self.client.lock().handle_renewal(credentials);
    }

    /// Adopts the site's controllers, peers and stores.
    pub(crate) fn follow(&self, orders: &StoreOrders) {
        if !orders.controllers.is_empty() {
            let servers = own_first(self.own_controller, &orders.controllers);
            self.client.lock().set_servers(servers);
        }
        let trust = self.pool.endpoint().trust();
        for site in trust.sites() {
            if site != self.site && orders.peers.iter().all(|peer| peer.site != site) {
                trust.distrust(&site);
            }
        }
        for peer in &orders.peers {
            if let Some(chain) = &peer.chain {
                trust.trust_chain(&peer.site, chain);
            }
        }
        for peer in
            orders.peers.iter().filter(|it| trust.authority(&it.site).as_ref() != Some(&it.ca.0))
        {
            if let Err(refusal) = trust.trust(&peer.site, &peer.ca.0) {
                tracing::warn!(
                    peer = %peer.site, %refusal,
                    "cannot load a peer's CA certificate; file transfers with that peer may fail"
                );
            }
        }
        let peers = orders.peers.iter().map(|peer| (peer.site.clone(), peer.stores.clone()));
        *self.stores.lock() = peers.chain([(self.site.clone(), orders.siblings.clone())]).collect();
        let connections: Vec<Connection> = self.connections.lock().values().cloned().collect();
        for connection in connections {
            // This also ends open sessions, which make no further request.
            let _ = self.check_name(&connection);
        }
    }

    /// None if the site is not a peer, or before the first orders.
    pub(crate) fn stores_of(&self, site: &SiteId) -> Option<Vec<StoreAddress>> {
        self.stores.lock().get(site).cloned()
    }

    /// The stores of peers are authorised by name. So a store's connection from before a rotation
    /// is closed, unless its site lists the key.
    pub(crate) fn check_name(&self, connection: &Connection) -> Result<(), Fault> {
        if connection.peer().role() != Role::Store {
            return Ok(());
        }
        let key = caller_of(connection)?.key;
        let stores = connection.peer().site().and_then(|site| self.stores_of(site));
        if stores.iter().flatten().any(|store| store.key == key)
            || !connection.is_under_replaced_key(self.pool.endpoint().trust())
        {
            return Ok(());
        }
        let message = "the caller's site has replaced its key";
        connection.close(message);
        Err(Fault::new(FaultCode::Unreachable, message))
    }

    pub(crate) fn peers(&self) -> Vec<SiteId> {
        self.stores.lock().keys().filter(|site| **site != self.site).cloned().collect()
    }

    pub(crate) fn handle_connected(&self, connection: &Connection) {
        let role = connection.peer().role();
        if role == Role::Store || (role == Role::Agent && connection.class() == SESSIONS) {
            self.connections.lock().insert(connection.id(), connection.clone());
        }
    }

    pub(crate) fn handle_disconnected(&self, connection: &Connection) {
        self.connections.lock().remove(&connection.id());
    }

    /// The connection for files.
    pub(crate) async fn connect(
        &self,
        site: &SiteId,
        store: &StoreAddress,
    ) -> Result<Connection, Fault> {
        self.connect_for(site, store, BULK).await
    }

    /// The newest open connection of that class with the store, or else a new one.
    pub(crate) async fn connect_for(
        &self,
        site: &SiteId,
        store: &StoreAddress,
        class: &'static str,
    ) -> Result<Connection, Fault> {
        let open = self.find(|connection| {
            connection.peer().site() == Some(site)
                && connection.peer_key().is_some_and(|key| key.id == store.key)
                && connection.class() == class
        });
        match open {
            Some(connection) => Ok(connection),
            None => connect_for(&self.pool, site, store, class).await,
        }
    }

    /// The newest open connection that matches.
    pub(crate) fn find(&self, matches: impl Fn(&Connection) -> bool) -> Option<Connection> {
        self.connections.lock().values().rfind(|it| !it.is_closed() && matches(it)).cloned()
    }
}

pub(crate) fn own_first(own: Option<SocketAddr>, advertised: &[String]) -> Vec<String> {
    let own = own.map(|address| address.to_string());
    let others = advertised.iter().filter(|address| Some(*address) != own.as_ref());
    own.iter().chain(others).cloned().collect()
}

pub(crate) fn caller_of(connection: &Connection) -> Result<StoreCaller, Fault> {
    let key = connection
        .peer_key()
        .ok_or_else(|| Fault::new(FaultCode::Forbidden, "the caller has no certificate"))?;
    Ok(StoreCaller { identity: connection.peer().to_string(), key: key.id })
}
