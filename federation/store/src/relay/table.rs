//! The sessions that a store relays, and the limits for their streams.

use std::collections::BTreeMap;
use std::sync::Arc;

use fabric_quic::connection::Connection;
use fabric_quic::identity::Identity;
use fabric_quic::settings::SESSION_STREAMS_MAX;
use parking_lot::Mutex;
use specs::fault::{Fault, FaultCode};
use specs::id::LeaseId;
use specs::wire::method::Method;
use specs::wire::session::{Session, SessionKind, SessionQuery};
use tokio::sync::{OnceCell, SetOnce};

use crate::link::caller_of;

/// The most streams of one user. A peer's store may have half of all streams.
const USER_STREAMS_MAX: u32 = 512;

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
        let is_store = matches!(connection.peer(), Identity::Store { .. });
        let own = entries.values().filter(|it| it.session.query.caller.identity == caller.identity);
        let own_max = if is_store { SESSION_STREAMS_MAX / 2 } else { USER_STREAMS_MAX };
        check_limit(own, own_max, if is_store { "for one peer" } else { "for one user" })?;
        check_limit(entries.values(), SESSION_STREAMS_MAX, "in total")?;
        let entry = entries.entry(key.clone()).or_insert_with(|| {
            let address = connection.remote_address().ip().to_string();
            let query = SessionQuery { caller, address, session: session.clone() };
            let session =
                RelayedSession { query, next_hop: OnceCell::new(), revocation: SetOnce::new() };
            TableEntry { session: Arc::new(session), streams: 0 }
        });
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

fn check_limit<'a>(
    entries: impl Iterator<Item = &'a TableEntry>,
    max: u32,
    scope: &str,
) -> Result<(), Fault> {
    if entries.map(|entry| entry.streams).sum::<u32>() < max {
        return Ok(());
    }
    let message = format!("a store relays at most {max} commands and connections {scope}");
    Err(Fault::new(FaultCode::Unplaceable, message).with_hint("close some, and try again"))
}
