//! Relays the streams of sessions: from a user or from the store of a job's home, to an agent or to
//! the store of the job's host. It reads only the first frame of a stream.

mod limits;
mod table;

use std::sync::Arc;

use fabric_quic::connection::Connection;
use fabric_quic::lane::session_stream::{FRAME_BYTES_MAX, lost, unopened};
use fabric_quic::lane::{Lane, LaneError, LaneReceiver, LaneSender};
use fabric_quic::pool::SESSIONS;
use futures::future::{join, join_all, select_ok};
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::{LeaseId, SiteId};
use specs::unit::Millis;
use specs::wire::method::{Method, rpc};
use specs::wire::session::{
    OpenSessions, SessionKind, SessionQuery, SessionRoute, StreamFrame, StreamRequest,
};

use crate::store::Store;
use table::{NextHop, RelayTable, RelayedSession};

/// How long a stream's first frame may take.
const REQUEST_SPAN: Millis = Millis(30_000);
const CHECK_INTERVAL: Millis = Millis(1_000);
/// Without a leader for this long, sessions are closed: a revocation could not reach them.
const UNCHECKED_MAX: Millis = Millis(300_000);

pub(crate) struct Relay {
    store: Arc<Store>,
    table: RelayTable,
}

specs::collections!(Relay: table);

impl Relay {
    pub(crate) fn new(store: Arc<Store>) -> Self {
        Self { store, table: RelayTable::default() }
    }

    /// Serves one stream. It always ends with a fault, which the user ignores after the node's last
    /// frame.
    pub(crate) async fn serve(&self, connection: &Connection, lane: Lane) {
        let (sender, mut receiver) = lane.split();
        let first = self.store.env.timeout(REQUEST_SPAN, receiver.recv()).await.ok().flatten();
        let Some(request) = first.and_then(|it| StreamRequest::decode(&it).ok()) else { return };
        // A gateway's connection carries the streams of all tenants.
        if request.session.kind == SessionKind::Serve {
            connection.widen_for_sessions();
        }
        // The stream counts against the limits until its queue is written.
        let admitted = self.table.admit(connection, &request.session);
        let fault = match &admitted {
            Ok(slot) => tokio::select! {
                biased;
                fault = slot.session.revoked() => fault,
                fault = self.relay(&slot.session, request, &sender, receiver) => fault,
            },
            Err(fault) => fault.clone(),
        };
        let _ = sender.try_send(StreamFrame::Failed(fault).encode().into());
        sender.flush().await;
    }

    /// Never returns.
    pub(crate) async fn run(&self) {
        join(self.check_sessions(), self.dial_peers()).await;
    }

    async fn relay(
        &self,
        session: &RelayedSession,
        request: StreamRequest,
        to_caller: &LaneSender,
        from_caller: LaneReceiver,
    ) -> Fault {
        let hop = session.next_hop.get_or_try_init(|| Box::pin(self.route(&session.query))).await;
        let hop = match hop {
            Ok(hop) => hop,
            Err(fault) => return fault,
        };
        let (to_hop, from_hop) = match hop.connection.open_lane(hop.method).await {
            Ok(lane) => lane.split(),
            Err(error) => return unopened(&hop.name, error),
        };
        let _ = to_hop.send(StreamRequest { lease: hop.lease, ..request }.encode()).await;
        let copied = tokio::select! {
            copied = copy(from_caller, &to_hop) => copied,
            copied = copy(from_hop, to_caller) => copied,
        };
        copied.err().unwrap_or_else(|| lost(&hop.name))
    }

    /// Has the leader authorize and audit the session.
    async fn route(&self, query: &SessionQuery) -> Result<NextHop, Fault> {
        let link = &self.store.link;
        let route = match link.call_leader(rpc::StoreSession, query).await.map_err(unsent)? {
            SessionRoute::Peer(host) => return self.store_of(&host).await,
            SessionRoute::Node(route) => route,
        };
        let name = format!("the agent of node {}", route.node);
        let connection = link.find(|it| it.fingerprint() == *route.connection.0);
        let connection = connection.ok_or_else(|| unsent(lost(&name)))?;
        Ok(NextHop { name, connection, method: Method::SessionEnter, lease: route.lease })
    }

    async fn store_of(&self, host: &SiteId) -> Result<NextHop, Fault> {
        let link = &self.store.link;
        let stores = link.stores_of(host).unwrap_or_default();
        if stores.is_empty() {
            let message =
                format!("sessions pass through a store, and {host} has no store that is up");
            return Err(Fault::new(FaultCode::Unreachable, message).with_hint(format!(
                "an admin of {host} starts one with `federation store serve`"
            )));
        }
        let dials = stores.iter().map(|store| Box::pin(link.connect_for(host, store, SESSIONS)));
        let (connection, _) = select_ok(dials).await.map_err(|fault| Fault {
            message: format!("cannot reach {host}: {}", fault.message),
            ..fault
        })?;
        let name = format!("the store of {host}");
        Ok(NextHop { name, connection, method: Method::SessionOpen, lease: LeaseId(0) })
    }

    /// Closes the sessions whose users have lost their right.
    async fn check_sessions(&self) {
        let mut checked_at = self.store.now();
        loop {
            self.store.env.sleep(CHECK_INTERVAL).await;
            let open = self.table.established();
            if open.is_empty() || self.check(&open).await.is_ok() {
                checked_at = self.store.now();
            } else if self.store.now().since(checked_at) >= UNCHECKED_MAX {
                let fault = lost(&format!("the controllers of {}", self.store.site));
                open.iter().for_each(|session| session.revoke(fault.clone()));
            }
        }
    }

    async fn check(&self, open: &[Arc<RelayedSession>]) -> Result<(), Fault> {
        let request = OpenSessions { sessions: open.iter().map(|it| it.query.clone()).collect() };
        for revoked in self.store.link.call_leader(rpc::StoreSessionCheck, &request).await?.sessions
        {
            if let Some(session) = open.get(revoked.position as usize) {
                session.revoke(revoked.reason);
            }
        }
        Ok(())
    }

    /// Keeps the connections open that a peer needs if it cannot dial this store.
    async fn dial_peers(&self) {
        let link = &self.store.link;
        loop {
            let dials = link.peers().into_iter().map(|peer| async move {
                let stores = link.stores_of(&peer).unwrap_or_default();
                join_all(stores.iter().map(|store| link.connect_for(&peer, store, SESSIONS))).await
            });
            join_all(dials).await;
            self.store.env.sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Never waits for the receiver: a stream that keeps to its window fits into the queue.
async fn copy(mut from: LaneReceiver, to: &LaneSender) -> Result<(), Fault> {
    while let Some(frame) = from.recv().await {
        // The other direction of a closed lane may still have frames.
        if frame.len() > FRAME_BYTES_MAX || to.try_send(frame) == Err(LaneError::Full) {
            return Err(Fault::new(FaultCode::Internal, "the stream has exceeded its window"));
        }
    }
    Ok(())
}

/// A user does not retry after `outcome-unknown`, but no command can have started yet.
fn unsent(fault: Fault) -> Fault {
    if fault.code == FaultCode::OutcomeUnknown {
        return Fault { code: FaultCode::Unreachable, ..fault };
    }
    fault
}
