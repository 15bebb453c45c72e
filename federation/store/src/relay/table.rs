//! The sessions that a store relays.

use std::collections::BTreeMap;
use std::sync::Arc;

use fabric_quic::connection::Connection;
use fabric_quic::identity::Identity;
use parking_lot::Mutex;
use specs::fault::{Fault, FaultCode};
use specs::id::{LeaseId, SiteId};
use specs::wire::method::Method;
use specs::wire::session::{Session, SessionKind, SessionQuery};
use tokio::sync::{OnceCell, SetOnce};

use super::limits::{StreamGroup, check_limits};
use crate::link::caller_of;

#[derive(Default)]
pub(super) struct RelayTable(Mutex<BTreeMap<SessionKey, TableEntry>>);

specs::collections!(RelayTable: 0.lock());

/// A session is valid only on the connection on which it was authorized.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SessionKey {
    connection: u64,
    session: Session,
}

struct TableEntry {
    session: Arc<RelayedSession>,
    /// Invariant: not zero.
    streams: u32,
}

pub(super) struct RelayedSession {
    pub(super) query: SessionQuery,
    /// The site of the caller, if that is a store.
    peer: Option<SiteId>,
    /// Set once the leader has admitted the session. Further streams need no leader.
    pub(super) next_hop: OnceCell<NextHop>,
    revocation: SetOnce<Fault>,
}

pub(super) struct NextHop {
    /// For messages.
    pub(super) name: String,
    pub(super) connection: Connection,
    pub(super) method: Method,
    /// Zero if the hop is a store.
    pub(super) lease: LeaseId,
}

/// One stream's place in the table. A session ends with its last stream.
pub(super) struct StreamSlot<'a> {
    table: &'a RelayTable,
    key: SessionKey,
    pub(super) session: Arc<RelayedSession>,
}

impl RelayTable {
    pub(super) fn admit(
        &self,
        connection: &Connection,
        session: &Session,
    ) -> Result<StreamSlot<'_>, Fault> {
        let caller = caller_of(connection)?;
        let key = SessionKey { connection: connection.id(), session: session.clone() };
        let mut entries = self.0.lock();
        // Each command needs an audit entry.
        if session.kind == SessionKind::Exec && entries.contains_key(&key) {
            return Err(Fault::new(FaultCode::Busy, "the session has a command already"));
        }
        let relayed = entries.get(&key).map(|entry| entry.session.clone()).unwrap_or_else(|| {
            let address = connection.remote_address().ip().to_string();
            let query = SessionQuery { caller, address, session: session.clone() };
            Arc::new(RelayedSession {
                query,
                peer: store_site(connection),
                next_hop: OnceCell::new(),
                revocation: SetOnce::new(),
            })
        });
        let open = entries.values().map(|entry| entry.session.group(entry.streams));
        check_limits(&relayed.group(1), open)?;
        let entry =
            entries.entry(key.clone()).or_insert(TableEntry { session: relayed, streams: 0 });
        entry.streams += 1;
        Ok(StreamSlot { table: self, key, session: entry.session.clone() })
    }

    /// The sessions that the leader has admitted.
    pub(super) fn established(&self) -> Vec<Arc<RelayedSession>> {
        let entries = self.0.lock();
        let sessions = entries.values().map(|entry| &entry.session);
        sessions.filter(|session| session.next_hop.initialized()).cloned().collect()
    }
}

impl RelayedSession {
    fn group(&self, streams: u32) -> StreamGroup<'_> {
        let session = &self.query.session;
        StreamGroup {
            caller: &self.query.caller.identity,
            peer: self.peer.as_ref(),
            tenant: session.tenant.as_ref().filter(|_| session.kind == SessionKind::Serve),
            is_admitted: self.next_hop.initialized(),
            streams,
        }
    }

    /// Closes the session's streams. The first reason counts.
    pub(super) fn revoke(&self, reason: Fault) {
        let _ = self.revocation.set(reason);
    }

    pub(super) async fn revoked(&self) -> Fault {
        self.revocation.wait().await.clone()
    }
}

impl Drop for StreamSlot<'_> {
    fn drop(&mut self) {
        let mut entries = self.table.0.lock();
        let Some(entry) = entries.get_mut(&self.key) else { return };
        entry.streams -= 1;
        if entry.streams == 0 {
            entries.remove(&self.key);
        }
    }
}

fn store_site(connection: &Connection) -> Option<SiteId> {
    let Identity::Store { site, .. } = connection.peer() else { return None };
    Some(site.clone())
}
