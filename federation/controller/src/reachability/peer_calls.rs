//! Calls to peers. They go over any connection with one of the peer's controllers, whoever dialed it: it
//! finds its leader by itself. If this controller has no connection, a fellow controller may.
//!
//! ```text
//!   the way that worked last ──silence──▶ other connections, and a new one ──silence──▶ each fellow
//! ```
//!
//! All calls to peers are idempotent: several ways may carry the same one, and the first answer counts.
//! New connections are made beside the calls, never before one that has a way.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use fabric_quic::connection::{CallError, CallOptions, Connection};
use fabric_quic::pool::{CONTROL, WAITS, class_of};
use fabric_quic::search::Pace;
use fabric_quic::verify::Expect;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, SiteId};
use specs::unit::{Instant, Millis};
use specs::wire::method::Method;
use tokio::sync::Notify;

use crate::backup::recovery_notice::PeerRecovery;
use crate::locks::lock;
use crate::reachability::controller_calls::{PassOn, fellows, pass_on};
use crate::reachability::peer_link_faults::{FaultStep, LinkFaults};
use crate::shared::Shared;

/// How long one controller may take to answer a call that does not wait for news.
const ANSWER_MAX: Millis = Millis(2_000);
/// The shortest silence after which others are asked too: sites may be far apart.
const PATIENCE_MIN: Millis = Millis(500);
/// The same for output, which takes its time on a slow path; to ask twice makes that worse.
const BULK_PATIENCE: Millis = Millis(4_000);
/// How long output may take to come.
const BULK_MAX: Millis = Millis(25_000);
/// While calls have another way, a connection of this controller's own is tried for so often.
const DIAL_GAP: Millis = Millis(10_000);
/// How long a fellow controller that has no connection looks for one.
const DIAL_FOR_FELLOW: Millis = Millis(1_500);

/// This controller's memory of a peer while it runs.
#[derive(Default)]
pub(crate) struct PeerLine {
    /// Wakes the loop that asks the peer.
    pub(crate) bell: Notify,
    pub(crate) faults: LinkFaults,
    pub(crate) recovery: PeerRecovery,
    memory: Mutex<PeerMemory>,
}

#[derive(Debug, Default)]
struct PeerMemory {
    pace: Pace,
    /// The connection that answered last.
    favourite: Option<u64>,
    /// The address at which a connection came up last.
    address: Option<String>,
    /// The fellow controller through which the peer was reached last, if no connection did.
    detour: Option<ControllerId>,
    /// When a connection of a class was last tried for beside the calls.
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

/// A connection as far as the choice looks at it.
#[derive(Debug, Clone, Copy)]
struct PeerWay {
    id: u64,
    /// It was made for calls of this class, so that it waits behind no others.
    is_fit: bool,
}

impl PeerWay {
    fn of(connection: &Connection, class: &str) -> Self {
        let is_fit = (connection.class() == WAITS) == (class == WAITS);
        Self { id: connection.id(), is_fit }
    }
}

impl PeerMemory {
    /// Routes in groups: each group is tried after a silence of those before it.
    fn routes(&self, ways: &[PeerWay], fellows: &[ControllerId]) -> [Vec<Route>; 3] {
        let mut ways = ways.to_vec();
        ways.sort_by_key(|way| (way.is_fit, Some(way.id) == self.favourite, way.id));
        let detour = self.detour.filter(|id| fellows.contains(id));
        let first = match ways.pop() {
            Some(way) => Some(Route::Over(way.id)),
            None => detour.map(Route::Through),
        };
        let others = |route: &Route| Some(*route) != first;
        let mut direct: Vec<Route> = ways.iter().map(|way| Route::Over(way.id)).collect();
        direct.push(Route::Dial);
        let through = fellows.iter().copied().map(Route::Through).filter(others).collect();
        [first.into_iter().collect(), direct, through]
    }

    /// True if a connection of a class is to be tried for now.
    fn is_dial_due(&mut self, now: Instant, class: &'static str) -> bool {
        let last = self.dialed_at.get(class);
        let is_due = last.is_none_or(|last| now.since(*last) >= DIAL_GAP);
        if is_due {
            self.dialed_at.insert(class, now);
        }
        is_due
    }
}

/// Calls a peer. `wait` is how long it may hold the answer back.
pub(crate) async fn call_peer(
    shared: &Shared,
    peer: &SiteId,
    method: Method,
    body: Vec<u8>,
    wait: Millis,
) -> Result<Bytes, Fault> {
    let call = Call::new(shared, peer, method, body.into(), wait)?;
    let answer = call.make(&fellows(shared)).await;
    let clock = &shared.env.clock;
    match &answer {
        Err(fault) if !is_final(fault) => {
            let why = fault.message.clone();
            call.line.faults.fail(peer, (clock.now(), clock.wall()), FaultStep::Call, why);
        }
        Ok(_) | Err(_) => call.line.faults.work(peer, clock.now(), FaultStep::Call),
    }
    answer
}

/// As [`call_peer`], for a fellow controller and without the help of another.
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
        let dialed = shared.env.timeout(DIAL_FOR_FELLOW, call.dial(&[])).await;
        let late = |_| Err(unreachable(format!("this controller has no connection to {peer}")));
        dialed.unwrap_or_else(late).map_err(CallError::into_fault)?;
    }
    call.make(&[]).await
}

/// Makes the connections that the other side may need and cannot make: a site behind a gateway is reached
/// over its own alone.
pub(crate) fn keep_linked(shared: &Arc<Shared>, peer: &SiteId) {
    let held = shared.connected.peers.list(peer);
    let line = shared.peer_line(peer);
    for class in [CONTROL, WAITS] {
        let has_one = held.iter().any(|it| PeerWay::of(it, class).is_fit);
        if !has_one && lock(&line.memory).is_dial_due(shared.env.clock.now(), class) {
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
    let line = shared.peer_line(peer);
    let mut addresses = record.addresses.clone();
    let last = lock(&line.memory).address.clone();
    // The one that worked last goes first; the others stay in their order.
    addresses.sort_by_key(|address| Some(address) != last.as_ref());
    let expect = Expect::Controller { site: peer.clone() };
    let clock = &shared.env.clock;
    match shared.pool.get_any(&addresses, &expect, class, avoid).await {
        Ok((address, connection)) => {
            line.faults.work(peer, clock.now(), FaultStep::Dial);
            lock(&line.memory).address = Some(address);
            Ok(connection)
        }
        Err(failed) if failed.is_empty() => {
            Err(unreachable(format!("no other controller of {peer} is known")))
        }
        Err(failed) => {
            let why: Vec<String> = failed.iter().map(ToString::to_string).collect();
            let why = why.join("; ");
            line.faults.fail(peer, (clock.now(), clock.wall()), FaultStep::Dial, why.clone());
            Err(unreachable(why))
        }
    }
}

fn unreachable(why: String) -> CallError {
    CallError::Unreachable(why)
}

fn is_exchange(method: Method) -> bool {
    method == Method::PeerReport || method == Method::PeerNudge
}

/// True if every controller of the peer would say the same.
fn is_final(fault: &Fault) -> bool {
    !fault.code.is_retryable() && fault.code != FaultCode::Unimplemented
}

/// One call, on all of its ways.
struct Call<'a> {
    shared: &'a Shared,
    peer: &'a SiteId,
    line: Arc<PeerLine>,
    method: Method,
    body: Bytes,
    wait: Millis,
    /// The connections that were up when it began.
    held: Vec<Connection>,
}

/// The result of one way.
struct WayResult {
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
        let line = shared.peer_line(peer);
        let held = shared.connected.peers.list(peer);
        Ok(Self { shared, peer, line, method, body, wait, held })
    }

    async fn make(&self, fellows: &[(ControllerId, String)]) -> Result<Bytes, Fault> {
        let clock = &self.shared.env.clock;
        let ids: Vec<ControllerId> = fellows.iter().map(|(id, _)| *id).collect();
        let class = class_of(self.method);
        let ways: Vec<PeerWay> = self.held.iter().map(|it| PeerWay::of(it, class)).collect();
        let (groups, patience) = {
            let memory = lock(&self.line.memory);
            let is_bulk = [Method::PeerLogs, Method::PeerOutput].contains(&self.method);
            let least = if is_bulk { BULK_PATIENCE } else { PATIENCE_MIN };
            (memory.routes(&ways, &ids), memory.pace.patience().max(least))
        };
        let mut groups = groups.into_iter().filter(|group| !group.is_empty()).peekable();
        let mut calls = FuturesUnordered::new();
        let mut last = None;
        let mut next_at = clock.now();
        loop {
            while calls.is_empty() || clock.now() >= next_at {
                let Some(group) = groups.next() else { break };
                // A controller that has the question may rightly wait before it answers; a dial has
                // nothing.
                let is_asked = group.iter().any(|route| *route != Route::Dial);
                let wait = if is_asked { self.wait } else { Millis::ZERO };
                calls.extend(group.into_iter().map(|route| self.take(route, fellows)));
                next_at = clock.now().after(patience.plus(wait));
            }
            let has_more = groups.peek().is_some();
            tokio::select! {
                taken = calls.next() => match taken {
                    None => {
                        let none = || Fault::new(FaultCode::Unreachable, "no way is known");
                        return Err(last.unwrap_or_else(none));
                    }
                    Some(WayResult { outcome: Ok(answer), route, over, span }) => {
                        self.settle(route, over, span);
                        return Ok(answer);
                    }
                    Some(WayResult { outcome: Err(CallError::Fault(fault)), .. })
                        if is_final(&fault) =>
                    {
                        return Err(fault);
                    }
                    // An error on a way of this controller's own explains more.
                    Some(WayResult { outcome: Err(error), route, .. }) => {
                        if last.is_none() || !matches!(route, Route::Through(_)) {
                            last = Some(error.into_fault());
                        }
                    }
                },
                () = self.shared.env.sleep(next_at.since(clock.now()).max(Millis(1))), if has_more => {}
            }
        }
    }

    async fn take(&self, route: Route, fellows: &[(ControllerId, String)]) -> WayResult {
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
                let address = fellows.iter().find(|it| it.0 == id).map_or("", |it| &it.1);
                (None, pass_on(self.shared, (id, address), &message, self.span()).await)
            }
        };
        WayResult { route, over, span: clock.now().since(begun), outcome }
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
        let mut memory = lock(&self.line.memory);
        match route {
            Route::Over(_) | Route::Dial => (memory.favourite, memory.detour) = (over, None),
            Route::Through(id) => memory.detour = Some(id),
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

    fn ways(ways: &[(u64, bool)]) -> Vec<PeerWay> {
        ways.iter().map(|(id, is_fit)| PeerWay { id: *id, is_fit: *is_fit }).collect()
    }

    #[test]
    fn calls_go_over_what_is_up_whoever_dialed_and_a_new_connection_is_no_condition() {
        let memory = PeerMemory { favourite: Some(7), ..PeerMemory::default() };
        let up = ways(&[(6, true), (7, true), (8, true), (9, false)]);
        let [first, direct, through] = memory.routes(&up, &[ONE]);
        assert_eq!(first, [Over(7)], "the one that answered last");
        assert_eq!(direct, [Over(9), Over(6), Over(8), Dial]);
        assert_eq!(through, [Through(ONE)]);
        // Output does not go where reports do, if there is another connection.
        let [first, ..] = PeerMemory::default().routes(&ways(&[(3, true), (4, false)]), &[]);
        assert_eq!(first, [Over(3)]);
    }

    #[test]
    fn without_a_connection_the_fellow_that_helped_last_goes_before_a_dial() {
        let mut memory = PeerMemory::default();
        let expected = [vec![], vec![Dial], vec![Through(ONE), Through(TWO)]];
        assert_eq!(memory.routes(&[], &[ONE, TWO]), expected);
        memory.detour = Some(TWO);
        let expected = [vec![Through(TWO)], vec![Dial], vec![Through(ONE)]];
        assert_eq!(memory.routes(&[], &[ONE, TWO]), expected);
        assert_eq!(memory.routes(&[], &[ONE])[0], [], "it is no member any more");
    }

    #[test]
    fn a_connection_beside_the_calls_is_tried_for_now_and_then() {
        let mut memory = PeerMemory::default();
        let now = Instant(50_000);
        assert!(memory.is_dial_due(now, CONTROL) && memory.is_dial_due(now, WAITS));
        assert!(!memory.is_dial_due(now.after(Millis(9_999)), CONTROL));
        assert!(memory.is_dial_due(now.after(DIAL_GAP), CONTROL));
    }
}
