//! A pool with at most one connection for each address, expected identity and class, dialed on
//! demand.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use fabric_core::backoff::Backoff;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use specs::unit::{Instant, Millis};
use specs::wire::method::Method;
use tokio::sync::oneshot;

use crate::connection::{CallError, CallOptions, Connection};
use crate::endpoint::{ConnectError, Endpoint};
use crate::reach::{ATTEMPT_GAP, Unreached};
pub use crate::settings::{BULK, SESSIONS};
use crate::verify::Expect;

/// Class of connections for everything that has no class of its own.
pub const CONTROL: &str = "control";
/// The class for Raft traffic, which must not queue behind other traffic.
pub const RAFT: &str = "raft";
/// The class for long polls, so that they cannot block other calls.
pub const WAITS: &str = "waits";

/// The class for connectivity probes.
pub const PROBE: &str = "probe";
/// The class for an agent's connections at a large site. They have few keep-alives, and the agent
/// sends heartbeats on the one that it uses.
pub const SPARSE: &str = "sparse";

/// The class for a request that one controller forwards to another.
#[must_use]
pub fn class_of(method: Method) -> &'static str {
    let waits =
        [Method::FilesList, Method::JobWait, Method::JobLogs, Method::NodeLogs, Method::PeerLogs];
    let is_large = [
        Method::PeerOutput,
        Method::OutputKeep,
        Method::OutputRead,
        Method::OutputList,
        Method::OutputFetch,
        Method::HistoryKeep,
        Method::AuditFetch,
        Method::UsageFetch,
        Method::PeerBatches,
    ];
    match () {
        () if waits.contains(&method) => WAITS,
        () if is_large.contains(&method) => BULK,
        () => CONTROL,
    }
}

/// After a failed dial, calls fail at once for a moment: a dead peer must not cost each of them
/// the span of a handshake.
const REDIAL: Backoff = Backoff { base: Millis(100), cap: Millis(2_000) };
/// Peers that are remembered; above it those without a connection are forgotten.
const PEERS_MAX: usize = 4_096;

type PoolKey = (String, Expect, &'static str);

/// Shared connections of one endpoint. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Pool {
    endpoint: Endpoint,
    peers: Arc<Mutex<BTreeMap<PoolKey, Arc<Peer>>>>,
}

#[derive(Debug, Default)]
struct Peer {
    /// Held while dialing, so that concurrent callers share one dial.
    state: tokio::sync::Mutex<PoolState>,
    live: Mutex<Option<Connection>>,
}

#[derive(Debug, Default)]
struct PoolState {
    failures: u32,
    last: Option<(Unreached, Instant)>,
}

impl Peer {
    fn live(&self) -> Option<Connection> {
        let live = self.live.lock();
        live.as_ref().filter(|connection| !connection.is_closed()).cloned()
    }

    fn keep(&self, connection: Option<Connection>) -> Option<Connection> {
        std::mem::replace(&mut *self.live.lock(), connection)
    }
}

impl Pool {
    #[must_use]
    pub fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, peers: Arc::default() }
    }

    #[must_use]
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// The connection to the expected identity at an address in the form of [`Endpoint::reach`];
    /// dials if there is none. The dial continues if the caller is cancelled, because the next call
    /// needs it.
    ///
    /// # Errors
    /// As [`Endpoint::reach`], without dialing again if a dial failed a moment ago.
    pub async fn get(
        &self,
        address: &str,
        expect: &Expect,
        class: &'static str,
    ) -> Result<Connection, Unreached> {
        let peer = self.peer((address.to_owned(), expect.clone(), class));
        if let Some(connection) = peer.live() {
            return Ok(connection);
        }
        let (done, dialed) = oneshot::channel();
        let pool = self.clone();
        let name = address.to_owned();
        let expect = expect.clone();
        self.endpoint.env().spawn(async move {
            // The caller may have been cancelled.
            let _ = done.send(pool.dial(&peer, &name, &expect, class).await);
        });
        dialed.await.unwrap_or_else(|_| {
            let name = address.to_owned();
            let error = ConnectError::Stopped;
            Err(Unreached { name, address: None, error })
        })
    }

    /// As [`Pool::get`], at whichever of several addresses answers first; each is tried a little after
    /// the one before. Connections to `avoid` do not count. Also returns the address.
    ///
    /// # Errors
    /// Why each address was not reached.
    pub async fn get_any(
        &self,
        addresses: &[String],
        expect: &Expect,
        class: &'static str,
        avoid: &[u64],
    ) -> Result<(String, Connection), Vec<Unreached>> {
        let mut dials = FuturesUnordered::new();
        for (nth, address) in (0..).zip(addresses) {
            dials.push(async move {
                if nth > 0 {
                    self.endpoint.env().sleep(ATTEMPT_GAP.times(nth)).await;
                }
                let dialed = self.get(address, expect, class).await;
                dialed.map(|connection| (address.clone(), connection))
            });
        }
        let mut failed = Vec::new();
        while let Some(outcome) = dials.next().await {
            match outcome {
                Ok((_, connection)) if avoid.contains(&connection.id()) => {}
                Ok(found) => return Ok(found),
                Err(unreached) => failed.push(unreached),
            }
        }
        Err(failed)
    }

    async fn dial(
        &self,
        peer: &Peer,
        name: &str,
        expect: &Expect,
        class: &'static str,
    ) -> Result<Connection, Unreached> {
        let mut state = peer.state.lock().await;
        if let Some(connection) = peer.live() {
            return Ok(connection);
        }
        let env = self.endpoint.env();
        if let Some((error, retry_at)) = &state.last
            && env.clock.now() < *retry_at
        {
            return Err(error.clone());
        }
        match self.endpoint.reach(name, expect, class).await {
            Ok(connection) => {
                *state = PoolState::default();
                peer.keep(Some(connection.clone()));
                Ok(connection)
            }
            Err(error) => {
                let wait = REDIAL.delay(state.failures, env.random_u64());
                state.failures = state.failures.saturating_add(1);
                state.last = Some((error.clone(), env.clock.now().after(wait)));
                Err(error)
            }
        }
    }

    /// Calls the expected identity at `host:port`.
    ///
    /// # Errors
    /// As [`Connection::call_with`]; a peer that cannot be dialed is unreachable.
    pub async fn call(
        &self,
        address: &str,
        expect: &Expect,
        class: &'static str,
        method: Method,
        body: impl Into<Bytes>,
        options: CallOptions,
    ) -> Result<Bytes, CallError> {
        let connection = self.get(address, expect, class).await?;
        connection.call_with(method, body, options).await
    }

    /// Closes the connections to an address and forgets it.
    pub fn forget(&self, address: &str, reason: &str) {
        let mut peers = self.peers.lock();
        peers.retain(|(at, _, _), peer| {
            if at != address {
                return true;
            }
            if let Some(connection) = peer.keep(None) {
                connection.close(reason);
            }
            false
        });
    }

    fn peer(&self, key: PoolKey) -> Arc<Peer> {
        let mut peers = self.peers.lock();
        if peers.len() >= PEERS_MAX && !peers.contains_key(&key) {
            peers.retain(|_, peer| peer.live().is_some());
        }
        peers.entry(key).or_default().clone()
    }
}

impl From<Unreached> for CallError {
    fn from(unreached: Unreached) -> Self {
        if let ConnectError::Fault(fault) = unreached.error {
            return Self::Fault(fault);
        }
        Self::Unreachable(unreached.to_string())
    }
}
