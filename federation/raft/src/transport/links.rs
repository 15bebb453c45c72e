//! The addresses of the other members, and the connections to them.
//!
//! The connections of a killed process stay open until their idle timeout. A leader must reach a
//! restarted member sooner than that: when a member has not answered for a while, all connections
//! to it are closed and dialed again.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::connection::{CallOptions, Connection};
use fabric_quic::env::Env;
use fabric_quic::pool::Pool;
use fabric_quic::verify::Expect;
use parking_lot::Mutex;
use specs::id::{ControllerId, SiteId};
use specs::unit::{Instant, Millis};
use specs::wire::method::Method;
use tokio::sync::oneshot;

use crate::config::ElectionTimeout;

/// The other members of the group. Clones share them.
#[derive(Clone)]
pub(crate) struct Links {
    env: Env,
    site: SiteId,
    pool: Pool,
    /// Connections are closed when calls have failed for this long without an answer. A member that
    /// is only slow answers within two election timeouts.
    silence_max: Millis,
    members: Arc<Mutex<BTreeMap<u64, MemberLink>>>,
}

#[derive(Default)]
struct MemberLink {
    address: String,
    live: BTreeMap<&'static str, Connection>,
    /// The time of the first failed call since the last answer.
    silent_since: Option<Instant>,
}

impl MemberLink {
    fn close(&mut self, reason: &str) {
        for connection in std::mem::take(&mut self.live).values() {
            connection.close(reason);
        }
        self.silent_since = None;
    }
}

impl Links {
    pub(crate) fn new(env: Env, site: SiteId, pool: Pool, timeout: ElectionTimeout) -> Self {
        Self { env, site, pool, silence_max: timeout.longest().times(2), members: Arc::default() }
    }

    pub(crate) fn env(&self) -> &Env {
        &self.env
    }

    /// Records a member's address.
    pub(crate) fn learn(&self, id: u64, address: &str) {
        let mut members = self.members.lock();
        let link = members.entry(id).or_default();
        if link.address != address {
            link.close("the member has moved");
            address.clone_into(&mut link.address);
        }
    }

    /// Records that a member has answered.
    pub(crate) fn heard(&self, id: u64) {
        if let Some(link) = self.members.lock().get_mut(&id) {
            link.silent_since = None;
        }
    }

    /// Records that a member has not answered.
    pub(crate) fn missed(&self, id: u64) {
        let now = self.env.clock.now();
        let mut members = self.members.lock();
        let link = members.entry(id).or_default();
        if now >= link.silent_since.get_or_insert(now).after(self.silence_max) {
            link.close("the member does not answer");
        }
    }

    /// Calls a member over the connection of `class`.
    pub(crate) async fn call(
        &self,
        id: u64,
        class: &'static str,
        method: Method,
        body: Vec<u8>,
        span: Millis,
    ) -> Result<Bytes, String> {
        let connection = self.connection(id, class).await?;
        let options = CallOptions { deadline: Some(span), ..CallOptions::default() };
        let called = connection.call_with(method, body, options).await;
        called.map_err(|error| error.to_string())
    }

    /// The connection of `class` to a member. The dial continues if the caller times out: a
    /// heartbeat's timeout may be shorter than a handshake.
    pub(crate) async fn connection(
        &self,
        id: u64,
        class: &'static str,
    ) -> Result<Connection, String> {
        let address = {
            let members = self.members.lock();
            let link = members.get(&id).ok_or("the member has no address")?;
            if let Some(connection) = link.live.get(class).filter(|it| !it.is_closed()) {
                return Ok(connection.clone());
            }
            link.address.clone()
        };
        let (done, dialed) = oneshot::channel();
        let links = self.clone();
        self.env.spawn(async move {
            let outcome = links.dial(id, class, &address).await;
            // The receiver is gone if the caller has timed out.
            let _ = done.send(outcome);
        });
        dialed.await.map_err(|_| "the dial was given up")?
    }

    async fn dial(
        &self,
        id: u64,
        class: &'static str,
        address: &str,
    ) -> Result<Connection, String> {
        let expect = Expect::Member { site: self.site.clone(), id: ControllerId(id) };
        let dialed = self.pool.get(address, &expect, class).await;
        let connection = dialed.map_err(|unreached| unreached.to_string())?;
        self.keep(id, class, address, &connection);
        Ok(connection)
    }

    fn keep(&self, id: u64, class: &'static str, address: &str, connection: &Connection) {
        let mut members = self.members.lock();
        let link = members.entry(id).or_default();
        if link.address == address {
            link.live.insert(class, connection.clone());
        }
    }
}
