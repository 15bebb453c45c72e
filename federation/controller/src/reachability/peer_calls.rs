//! Calls to peers. A call may use any connection with any controller of the peer, regardless of
//! which side dialed: that controller forwards it to its leader. If this controller has no
//! connection, another controller of this site may have one.
//!
//! ```text
//!   last working route ──timeout──▶ other connections, and a new one ──timeout──▶ each relay
//! ```
//!
//! All calls to peers are idempotent: several routes may carry the same call, and the first answer
//! counts. Connections are dialed in the background; a call that has a route does not wait for one.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::connection::{CallError, CallOptions, Connection};
use fabric_quic::endpoint::ConnectError;
use fabric_quic::pool::{CONTROL, WAITS, class_of};
use fabric_quic::search::Pace;
use fabric_quic::short_report::LastExchange;
use fabric_quic::verify::Expect;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, SiteId};
use specs::unit::{Instant, Millis};
use specs::wire::method::Method;
use tokio::sync::Notify;

use crate::backup::recovery_notice::PeerRecovery;
use crate::reachability::controller_calls::{OtherController, PassOn, other_controllers, relay};
use crate::reachability::peer_link_faults::{FaultStep, LinkFaults};
use crate::shared::Shared;

/// The timeout of a call that is not a long poll.
const ANSWER_MAX: Millis = Millis(2_000);
/// The minimum delay before further routes are tried: sites may be far apart.
const PATIENCE_MIN: Millis = Millis(500);
/// The same delay for task output, which is slow on a slow path. A duplicate call makes that worse.
const BULK_PATIENCE: Millis = Millis(4_000);
/// The timeout of a call that carries task output.
const BULK_MAX: Millis = Millis(25_000);
/// The interval of background dials while calls have another route.
const DIAL_GAP: Millis = Millis(10_000);
/// How long a relaying controller without a connection tries to dial one.
const RELAY_DIAL_TIMEOUT: Millis = Millis(1_500);

/// This controller's in-memory record of a peer.
#[derive(Default)]
pub(crate) struct PeerLink {
    /// Wakes the loop that reports to the peer.
    pub(crate) wakeup: Notify,
    pub(crate) faults: LinkFaults,
    pub(crate) recovery: PeerRecovery,
    /// As a home: the last short report of the peer, with its orders.
    pub(crate) exchange: Mutex<LastExchange>,
    memory: Mutex<PeerMemory>,
}

#[derive(Debug, Default)]
struct PeerMemory {
    pace: Pace,
    /// The connection that answered last.
    favourite: Option<u64>,
    /// The address of the last successful dial.
    address: Option<String>,
    /// The controller that relayed the last call, if no connection of this one carried it.
    last_relay: Option<ControllerId>,
    /// The time of the last background dial, by connection class.
    dialed_at: BTreeMap<&'static str, Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Route {
    /// Over a connection that is up, by its id.
    Over(u64),
    /// Over a new one.
    Dial,
    Through(ControllerId),
}

/// The properties of a connection that the choice of a route depends on.
#[derive(Debug, Clone, Copy)]
struct PeerConnection {
    id: u64,
    /// The connection is dedicated to this class of calls, so they do not queue behind others.
    is_fit: bool,
}

impl PeerConnection {
    fn of(connection: &Connection, class: &str) -> Self {
        let is_fit = (connection.class() == WAITS) == (class == WAITS);
        Self { id: connection.id(), is_fit }
    }
}

impl PeerMemory {
    /// The routes in groups. A group is tried if the previous groups have not answered in time.
    fn routes(&self, connections: &[PeerConnection], relays: &[ControllerId]) -> [Vec<Route>; 3] {
        let mut connections = connections.to_vec();
        connections.sort_by_key(|connection| {
            (connection.is_fit, Some(connection.id) == self.favourite, connection.id)
        });
        let last_relay = self.last_relay.filter(|id| relays.contains(id));
        let first = match connections.pop() {
            Some(connection) => Some(Route::Over(connection.id)),
            None => last_relay.map(Route::Through),
        };
        let mut direct: Vec<Route> =
            connections.iter().map(|connection| Route::Over(connection.id)).collect();
        direct.push(Route::Dial);
        let through = relays
            .iter()
            .copied()
            .map(Route::Through)
            .filter(|route| Some(*route) != first)
            .collect();
        [first.into_iter().collect(), direct, through]
    }

    /// True if a background dial for `class` is due. Records the dial in that case.
    fn is_dial_due(&mut self, now: Instant, class: &'static str) -> bool {
        let last = self.dialed_at.get(class);
        let is_due = last.is_none_or(|last| now.since(*last) >= DIAL_GAP);
        if is_due {
            self.dialed_at.insert(class, now);
        }
        is_due
    }
}

/// Calls a peer. `wait` is how long the peer may delay its answer.
pub(crate) async fn call_peer(
    shared: &Shared,
    peer: &SiteId,
    method: Method,
    body: Vec<u8>,
    wait: Millis,
) -> Result<Bytes, Fault> {
    let call = Call::new(shared, peer, method, body.into(), wait)?;
    let answer = call.make(&other_controllers(shared)).await;
    // A home may refuse these over a sound link: it is busy, or of an earlier release.
    let refusable =
        [Method::PeerOutput, Method::PeerLogStatus, Method::PeerJobCall, Method::PeerCacheCheck];
    if refusable.contains(&method) {
        return answer;
    }
    let clock = &shared.env.clock;
    match &answer {
        // A peer of an earlier release lacks the method, although its link works.
        Err(_) if method == Method::PeerBatches => {}
        Err(fault) if !is_final(fault) => {
            let why = fault.message.clone();
            call.link.faults.fail(peer, clock.now(), clock.wall(), FaultStep::Call, why);
        }
        Ok(_) | Err(_) => call.link.faults.recover(peer, clock.now(), FaultStep::Call),
    }
    answer
}

/// Like [`call_peer`], but on behalf of another controller and without a further relay.
pub(crate) async fn call_directly(
    shared: &Shared,
    peer: &SiteId,
    method: Method,
    body: Bytes,
    span: Millis,
) -> Result<Bytes, Fault> {
    let wait = if is_exchange(method) { Millis::ZERO } else { span };
    let call = Call::new(shared, peer, method, body, wait)?;
    if shared.connected.peers.get(peer).is_none() {
        let dialed = shared.env.timeout(RELAY_DIAL_TIMEOUT, call.dial(&[])).await;
        let message = format!("this controller has no connection to {peer}");
        dialed.unwrap_or_else(|_| Err(unreachable(message))).map_err(CallError::into_fault)?;
    }
    call.make(&[]).await
}

/// Dials the connections that the peer may need but cannot dial: a site behind a gateway is
/// reachable only over its outgoing connections.
pub(crate) fn keep_linked(shared: &Arc<Shared>, peer: &SiteId) {
    let held = shared.connected.peers.list(peer);
    let link = shared.peer_link(peer);
    for class in [CONTROL, WAITS] {
        let has_one = held.iter().any(|it| PeerConnection::of(it, class).is_fit);
        if !has_one && link.memory.lock().is_dial_due(shared.env.clock.now(), class) {
            let task = shared.clone();
            let peer = peer.clone();
            shared.env.spawn(async move {
                let _ = connect(&task, &peer, class, &[]).await;
            });
        }
    }
}

/// A new connection to any controller of a peer.
pub(crate) async fn connect(
    shared: &Shared,
    peer: &SiteId,
    class: &'static str,
    avoid: &[u64],
) -> Result<Connection, CallError> {
    let state = shared.group.state();
    let Some(record) = state.peers.get(peer) else {
        return Err(unreachable(format!("site {peer} is not joined")));
    };
    let link = shared.peer_link(peer);
    let mut addresses = record.addresses.clone();
    let last = link.memory.lock().address.clone();
    // Try the last working address first; the others stay in order.
    addresses.sort_by_key(|address| Some(address) != last.as_ref());
    let expect = Expect::Controller { site: peer.clone() };
    let clock = &shared.env.clock;
    match shared.pool.get_any(&addresses, &expect, class, avoid).await {
        Ok((address, connection)) => {
            link.faults.recover(peer, clock.now(), FaultStep::Dial);
            link.faults.set_refused(false);
            link.memory.lock().address = Some(address);
            Ok(connection)
        }
        Err(failed) if failed.is_empty() => {
            Err(unreachable(format!("no other controller of {peer} is known")))
        }
        Err(failed) => {
            let mut errors = failed.iter().map(|it| &it.error);
            link.faults.set_refused(errors.any(|it| matches!(it, ConnectError::Rejected(_))));
            let why: Vec<String> = failed.iter().map(ToString::to_string).collect();
            let why = why.join("; ");
            link.faults.fail(peer, clock.now(), clock.wall(), FaultStep::Dial, why.clone());
            Err(unreachable(why))
        }
    }
}

fn unreachable(why: String) -> CallError {
    CallError::Unreachable(why)
}

fn is_exchange(method: Method) -> bool {
    [Method::PeerReport, Method::PeerShortReport, Method::PeerNudge].contains(&method)
}

/// True if every controller of the peer would return the same fault.
fn is_final(fault: &Fault) -> bool {
    !fault.code.is_retryable() && fault.code != FaultCode::Unimplemented
}

/// One call, over all of its routes.
struct Call<'a> {
    shared: &'a Shared,
    peer: &'a SiteId,
    link: Arc<PeerLink>,
    method: Method,
    body: Bytes,
    wait: Millis,
    /// The connections that were open when the call began.
    held: Vec<Connection>,
}

/// The result of one route.
struct RouteResult {
    route: Route,
    /// The connection, if it was one of this controller's.
    over: Option<u64>,
    span: Millis,
    outcome: Result<Bytes, CallError>,
}

impl<'a> Call<'a> {
    fn new(
        shared: &'a Shared,
        peer: &'a SiteId,
        method: Method,
        body: Bytes,
        wait: Millis,
    ) -> Result<Self, Fault> {
        if !shared.group.state().peers.contains(peer) {
            return Err(Fault::new(FaultCode::NotFound, format!("site {peer} is not joined")));
        }
        let link = shared.peer_link(peer);
        let held = shared.connected.peers.list(peer);
        Ok(Self { shared, peer, link, method, body, wait, held })
    }

    async fn make(&self, relays: &[OtherController]) -> Result<Bytes, Fault> {
        let clock = &self.shared.env.clock;
        let ids: Vec<ControllerId> = relays.iter().map(|relay| relay.id).collect();
        let class = class_of(self.method);
        let connections: Vec<PeerConnection> =
            self.held.iter().map(|it| PeerConnection::of(it, class)).collect();
        let (groups, patience) = {
            let memory = self.link.memory.lock();
            let is_bulk =
                [Method::PeerLogs, Method::PeerOutput, Method::PeerBatches].contains(&self.method);
            let least = if is_bulk { BULK_PATIENCE } else { PATIENCE_MIN };
            (memory.routes(&connections, &ids), memory.pace.patience().max(least))
        };
        let mut groups = groups.into_iter().filter(|group| !group.is_empty()).peekable();
        let mut calls = FuturesUnordered::new();
        let mut last = None;
        let mut next_at = clock.now();
        loop {
            while calls.is_empty() || clock.now() >= next_at {
                let Some(group) = groups.next() else { break };
                // A controller that has received the request may delay its answer by `wait`. A dial
                // alone may not.
                let is_asked = group.iter().any(|route| *route != Route::Dial);
                let wait = if is_asked { self.wait } else { Millis::ZERO };
                calls.extend(group.into_iter().map(|route| self.take(route, relays)));
                next_at = clock.now().after(patience.plus(wait));
            }
            let has_more = groups.peek().is_some();
            let delay = next_at.since(clock.now()).max(Millis(1));
            tokio::select! {
                taken = calls.next() => match taken {
                    None => {
                        let no_route = Fault::new(FaultCode::Unreachable, "no way is known");
                        return Err(last.unwrap_or(no_route));
                    }
                    Some(RouteResult { outcome: Ok(answer), route, over, span }) => {
                        self.settle(route, over, span);
                        return Ok(answer);
                    }
                    Some(RouteResult { outcome: Err(CallError::Fault(fault)), .. })
                        if is_final(&fault) =>
                    {
                        return Err(fault);
                    }
                    // The error of a direct route is more informative than that of a relay.
                    Some(RouteResult { outcome: Err(error), route, .. }) => {
                        if last.is_none() || !matches!(route, Route::Through(_)) {
                            last = Some(error.into_fault());
                        }
                    }
                },
                () = self.shared.env.sleep(delay), if has_more => {}
            }
        }
    }

    async fn take(&self, route: Route, relays: &[OtherController]) -> RouteResult {
        let clock = &self.shared.env.clock;
        let begun = clock.now();
        let (over, outcome) = match route {
            Route::Over(id) => match self.held.iter().find(|it| it.id() == id) {
                Some(connection) => (Some(id), self.ask(connection).await),
                None => (None, Err(unreachable("the connection is gone".into()))),
            },
            Route::Dial => {
                let held: Vec<u64> = self.held.iter().map(Connection::id).collect();
                match self.dial(&held).await {
                    Ok(connection) => (Some(connection.id()), self.ask(&connection).await),
                    Err(error) => (None, Err(error)),
                }
            }
            Route::Through(id) => {
                let method = self.method;
                let peer = Some(self.peer.clone());
                let message = PassOn { method, body: Blob(self.body.to_vec()), node: None, peer };
                let through = relays
                    .iter()
                    .find(|relay| relay.id == id)
                    .expect("routes are made of the same relays");
                (None, relay(self.shared, through, &message, self.span()).await)
            }
        };
        RouteResult { route, over, span: clock.now().since(begun), outcome }
    }

    async fn dial(&self, avoid: &[u64]) -> Result<Connection, CallError> {
        connect(self.shared, self.peer, class_of(self.method), avoid).await
    }

    fn span(&self) -> Millis {
        if is_exchange(self.method) { ANSWER_MAX } else { self.wait.plus(BULK_MAX) }
    }

    async fn ask(&self, connection: &Connection) -> Result<Bytes, CallError> {
        let options = CallOptions { deadline: Some(self.span()), ..CallOptions::default() };
        connection.call_with(self.method, self.body.clone(), options).await
    }

    fn settle(&self, route: Route, over: Option<u64>, span: Millis) {
        let mut memory = self.link.memory.lock();
        match route {
            Route::Over(_) | Route::Dial => (memory.favourite, memory.last_relay) = (over, None),
            Route::Through(id) => memory.last_relay = Some(id),
        }
        if is_exchange(self.method) && matches!(route, Route::Over(_)) {
            memory.pace.hear(span);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use Route::{Dial, Over, Through};

    const ONE: ControllerId = ControllerId(1);
    const TWO: ControllerId = ControllerId(2);

    fn connections(connections: &[(u64, bool)]) -> Vec<PeerConnection> {
        connections.iter().map(|(id, is_fit)| PeerConnection { id: *id, is_fit: *is_fit }).collect()
    }

    #[test]
    fn open_connections_are_tried_before_a_dial() {
        let memory = PeerMemory { favourite: Some(7), ..PeerMemory::default() };
        let up = connections(&[(6, true), (7, true), (8, true), (9, false)]);
        let [first, direct, through] = memory.routes(&up, &[ONE]);
        assert_eq!(first, [Over(7)], "the one that answered last");
        assert_eq!(direct, [Over(9), Over(6), Over(8), Dial]);
        assert_eq!(through, [Through(ONE)]);
        // Task output does not share a connection with reports if there is another.
        let [first, ..] = PeerMemory::default().routes(&connections(&[(3, true), (4, false)]), &[]);
        assert_eq!(first, [Over(3)]);
    }

    #[test]
    fn without_a_connection_the_last_relay_is_tried_before_a_dial() {
        let mut memory = PeerMemory::default();
        let expected = [vec![], vec![Dial], vec![Through(ONE), Through(TWO)]];
        assert_eq!(memory.routes(&[], &[ONE, TWO]), expected);
        memory.last_relay = Some(TWO);
        let expected = [vec![Through(TWO)], vec![Dial], vec![Through(ONE)]];
        assert_eq!(memory.routes(&[], &[ONE, TWO]), expected);
        assert_eq!(memory.routes(&[], &[ONE])[0], [], "it is no member any more");
    }

    #[test]
    fn background_dials_are_rate_limited() {
        let mut memory = PeerMemory::default();
        let now = Instant(50_000);
        assert!(memory.is_dial_due(now, CONTROL) && memory.is_dial_due(now, WAITS));
        assert!(!memory.is_dial_due(now.after(Millis(9_999)), CONTROL));
        assert!(memory.is_dial_due(now.after(DIAL_GAP), CONTROL));
    }
}
