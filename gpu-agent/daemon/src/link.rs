//! The link to the controllers: an open connection to each of them, and one report in flight. A
//! report is sent to the last known leader, and to the other controllers if that one is silent.
//!
//! At a large site, an agent starts with the one connection that its report needs, and opens the
//! others later.
//!
//! Every response lists the addresses of the site's controllers. An address that is no longer
//! listed stays in use while it works and for some time afterwards, because an operator may have
//! configured it.

pub(crate) mod cache_check;
pub(crate) mod certificate_renewal;
pub(crate) mod connect;
pub(crate) mod enrol;
pub(crate) mod job_calls;
pub(crate) mod node_rename;
pub(crate) mod revocations;
pub(crate) mod service;
pub(crate) mod spread;

use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::connection::{CallError, Connection};
use fabric_quic::delta::{DeltaError, DigestedMessage};
use fabric_quic::endpoint::Endpoint;
use fabric_quic::identity::Identity;
use fabric_quic::pool::{CONTROL, SPARSE};
use fabric_quic::reach::Unreached;
use fabric_quic::search::{Ask, Pace, Search, Way};
use fabric_quic::settings::KEEP_ALIVE_SPAN;
use fabric_quic::short_report::LastExchange;
use fabric_quic::verify::Expect;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use gpu_agent_machine::error;
use parking_lot::Mutex;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, SiteId};
use specs::site::each_address;
use specs::unit::{Instant, Millis};
use specs::wire::agent::{NodeRelay, UnreachedController};
use specs::wire::join::ADDRESSES_MAX;
use specs::wire::method::Method;
use tokio::sync::{Notify, mpsc, oneshot};

use spread::Spread;

/// The time limit of a report, over all controllers that it is sent to.
pub(crate) const REPORT_DEADLINE: Millis = Millis(2_000);
/// The same at a large site, where a report may include a handshake and wait behind many others.
const LARGE_SITE_DEADLINE: Millis = Millis(5_000);
/// At a large site, how long one controller may be silent before the others are asked.
const LARGE_SITE_PATIENCE: Millis = Millis(2_000);
/// At a large site, followers relay a report only after this many have failed. A leader that is only
/// busy then receives no copies.
const FAILURES_BEFORE_RELAY: u32 = 2;
/// At a large site, one in this many failing reports goes to the others although its controller is alive.
const ASK_OTHERS_EVERY: u32 = 3;
/// A dial in the background waits at most this many times for a busy leader.
const DIAL_PAUSES_MAX: u32 = 10;
/// A leader that takes longer for an answer counts as busy.
const BUSY_ANSWER_SPAN: Millis = Millis(75);
/// A connection that lasted this long resets the backoff.
const GOOD_SPAN: Millis = Millis(5_000);
/// Consecutive unanswered reports after which a connection counts as dead. The transport detects a
/// restart of the other end by itself, unless the network path hides it.
const SILENCE_MAX: u32 = 2;
/// An address that the site does not list is dropped after this long without a connection.
const FORGET_SPAN: Millis = Millis(3_600_000);
/// The most addresses in use: the site's current ones, and as many former ones.
const SLOTS_MAX: usize = 2 * ADDRESSES_MAX;

/// Connections to the controllers of a site. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Link {
    endpoint: Endpoint,
    expect: Expect,
    state: Arc<Mutex<State>>,
    /// Notified when a report should follow, because a connection was established or all are lost.
    connected: Arc<Notify>,
}

#[derive(Default)]
struct State {
    controllers: Vec<Controller>,
    /// The index of the controller that receives the next report.
    current: usize,
    pace: Pace,
    spread: Spread,
    /// As in the last orders.
    postpones_dials: bool,
    /// Consecutive reports that brought no orders.
    failures: u32,
    /// When the last answered report was sent, and how long its answer took.
    reported_at: Instant,
    answer_span: Millis,
    exchange: LastExchange,
}

struct Controller {
    /// `host:port`.
    address: String,
    /// The controller that was last seen at this address.
    id: Option<ControllerId>,
    connection: Option<Connection>,
    silence: u32,
    /// When the connection was lost.
    lost_at: Instant,
    /// No longer dialed. The entry stays, because reports in flight refer to entries by index.
    is_forgotten: bool,
    /// False if its release does not serve short reports.
    takes_short_reports: bool,
    /// Ends the pause before the next dial.
    dial_now: Arc<Notify>,
    /// The reports that wait for a dial. The senders are dropped when it ends.
    waiting: Vec<oneshot::Sender<()>>,
}

/// At a large site, the connection to the only controller that has been asked. If it acknowledges
/// packets, it is slow rather than gone, and asking the others would add to its load.
struct WatchedConnection {
    index: usize,
    connection: Connection,
    frames_before: u64,
}

impl WatchedConnection {
    fn has_packets(&self) -> bool {
        self.connection.frames_received() > self.frames_before && !self.connection.is_closed()
    }
}

/// A report on its way to one controller.
struct ReportCall<'a> {
    ask: Ask,
    report: &'a DigestedMessage,
    /// The site's authority when the report was made. The report is void under a successor.
    ca: &'a [u8],
    unreached: Vec<UnreachedController>,
    until: Instant,
}

/// One controller's answer, and how long it took.
struct ControllerAnswer {
    ask: Ask,
    span: Millis,
    outcome: Result<Bytes, CallError>,
}

impl Link {
    /// Starts to connect to all addresses, unless the site is large.
    pub(crate) fn open(
        endpoint: Endpoint,
        site: &SiteId,
        addresses: &[String],
        spread: Spread,
        connected: Arc<Notify>,
    ) -> Self {
        let link = Self {
            endpoint,
            expect: Expect::Controller { site: site.clone() },
            state: Arc::new(Mutex::new(State { spread, ..State::default() })),
            connected,
        };
        for address in addresses {
            link.add(address);
        }
        link.endpoint.env().spawn(link.clone().send_heartbeats());
        link
    }

    /// Shows the leader of a large site that this agent runs between its reports.
    async fn send_heartbeats(self) {
        let env = self.endpoint.env();
        let mut sent_at = env.clock.now();
        loop {
            let remaining = sent_at.after(KEEP_ALIVE_SPAN).since(env.clock.now());
            env.sleep(spread::align_heartbeat(env.clock.wall(), remaining)).await;
            let reported_at = self.with(|state| state.reported_at);
            if reported_at > sent_at {
                sent_at = reported_at;
                continue;
            }
            sent_at = env.clock.now();
            if let Some(connection) = self.with(|state| state.connection(state.current)) {
                connection.send_heartbeat();
            }
        }
    }

    /// Follows the site's orders. Returns true if the spread has changed.
    pub(crate) fn set_spread(&self, spread: Spread) -> bool {
        self.with(|state| std::mem::replace(&mut state.spread, spread) != spread)
    }

    pub(crate) fn postpone_dials(&self, is_postponed: bool) {
        self.with(|state| state.postpones_dials = is_postponed);
    }

    /// At a large site, the pause after a failed report.
    pub(crate) fn retry_delay(&self, fault: &Fault) -> Option<Millis> {
        let random = self.endpoint.env().random_u64();
        self.with(|state| {
            state
                .spread
                .is_large_site()
                .then(|| state.spread.retry_delay(fault, state.failures, random))
        })
    }

    pub(crate) fn open_connections(&self) -> usize {
        self.with(|state| state.controllers.iter().filter(|it| it.connection.is_some()).count())
    }

    /// Any open connection.
    pub(crate) fn any(&self) -> Option<Connection> {
        self.nth(0)
    }

    /// One of the open connections; consecutive numbers rotate through them.
    pub(crate) fn nth(&self, number: u32) -> Option<Connection> {
        let all = self.with(|state| state.open_connections());
        let nth = usize::try_from(number).unwrap_or_default().checked_rem(all.len())?;
        all.into_iter().nth(nth)
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.with(|state| state.known().map(|controller| controller.address.clone()).collect())
    }

    /// How many addresses are known.
    pub(crate) fn len(&self) -> usize {
        self.with(|state| state.controllers.len())
    }

    /// Updates the addresses from the site's list. Returns all addresses that are worth storing.
    pub(crate) fn update_addresses(&self, listed: &[String]) -> Vec<String> {
        let now = self.endpoint.env().clock.now();
        let (known, unlisted) = self.with(|state| state.update_addresses(now, listed));
        for address in listed.iter().filter(|address| !known.contains(address)) {
            self.add(address);
        }
        listed.iter().chain(&unlisted).take(SLOTS_MAX).cloned().collect()
    }

    /// Connects to controllers that dialed this agent, which they do after their address changed.
    pub(crate) async fn connect_to_callers(self, mut callers: mpsc::UnboundedReceiver<String>) {
        while let Some(address) = callers.recv().await {
            let leader = Leader { id: None, addresses: vec![address] };
            self.index_of(&leader);
        }
    }

    /// Sends a report to the last known leader, and to the other controllers if it is silent.
    ///
    /// # Errors
    /// A fault that is not retryable, or no orders in time.
    pub(crate) async fn send_report(&self, report: Vec<u8>) -> Result<Bytes, Fault> {
        let env = self.endpoint.env();
        let report = DigestedMessage::new(&report);
        let ca = &self.authority();
        let until = env.clock.now().after(self.with(|state| state.deadline()));
        let mut search = self.with(|state| state.search());
        let mut last = error::not_connected();
        let mut calls = FuturesUnordered::new();
        let mut watched: Option<WatchedConnection> = None;
        loop {
            let now = env.clock.now();
            let is_received = watched.as_ref().is_some_and(WatchedConnection::has_packets);
            // The only connected controller has acknowledged nothing, so it cannot name a leader.
            let is_cut_off = watched.is_some() && self.open_connections() <= 1;
            while !is_received && let Some(ask) = search.poll_ask(now) {
                if ask.way == Way::Through && !self.with(|state| state.may_relay()) {
                    continue;
                }
                watched = self.with(|state| state.watch(ask.server)).filter(|_| calls.is_empty());
                let may_dial = is_cut_off
                    || search.is_named_leader(ask.server)
                    || self.with(|state| state.needs_more_connections(&last));
                if !may_dial && self.with(|state| state.connection(ask.server)).is_none() {
                    search.handle_skipped(ask.server);
                    continue;
                }
                let unreached = self.with(|state| state.unreached(&search, now));
                calls.push(self.call(ReportCall { ask, report: &report, ca, unreached, until }));
            }
            let wake_at = search.poll_timeout(now).unwrap_or(until).min(until);
            if now >= until || (calls.is_empty() && wake_at == until) {
                break;
            }
            tokio::select! {
                Some(ControllerAnswer { ask, span, outcome }) = calls.next() => {
                    let now = env.clock.now();
                    let is_alive = watched.take().is_some_and(|it| it.has_packets());
                    match outcome {
                        Ok(answer) => {
                            self.settle(&search, now, Some((ask, span)));
                            return Ok(answer);
                        }
                        Err(error) if (is_alive && is_overload(&error)) || self.with(|state| state.waits_for(&error)) => {
                            return Err(self.give_up(ask.server, error.into_fault()));
                        }
                        Err(error) => last = self.handle_error(&mut search, now, ask, error)?,
                    }
                }
                () = env.sleep(wake_at.since(now)) => {}
            }
        }
        if let Some(watched) = watched.filter(WatchedConnection::has_packets) {
            let fault = Fault::new(FaultCode::Timeout, "the leader is overloaded");
            return Err(self.give_up(watched.index, fault));
        }
        self.settle(&search, env.clock.now(), None);
        Err(last)
    }

    fn authority(&self) -> Vec<u8> {
        self.endpoint.credentials().map(|own| own.newest_ca().to_vec()).unwrap_or_default()
    }

    /// Ends a report that an overloaded controller has received. Its connection stays, and carries
    /// the heartbeats and the next report.
    fn give_up(&self, index: usize, fault: Fault) -> Fault {
        self.with(|state| {
            state.current = index;
            state.failures = state.failures.saturating_add(1);
        });
        fault
    }

    /// Sends the report to one controller, after a dial if it needs one.
    async fn call(&self, call: ReportCall<'_>) -> ControllerAnswer {
        let ReportCall { ask, report, ca, unreached, until } = call;
        if let Some(dialed) = self.with(|state| state.request_dial(ask.server)) {
            let _ = dialed.await;
        }
        let connection = self.with(|state| state.connection(ask.server));
        let Some(connection) = connection.filter(|_| self.authority() == ca) else {
            let lost = CallError::Unreachable("no controller is connected".into());
            return ControllerAnswer { ask, span: Millis::ZERO, outcome: Err(lost) };
        };
        let clock = &self.endpoint.env().clock;
        let begun = clock.now();
        let outcome = match ask.way {
            Way::Direct => self.call_directly(ask.server, &connection, report, until).await,
            Way::Through => {
                let relay = NodeRelay { report: Blob(report.as_ref().to_vec()), unreached };
                connection.call(Method::NodeRelay, relay.encode(), Some(until.since(begun))).await
            }
        };
        ControllerAnswer { ask, span: clock.now().since(begun), outcome }
    }

    /// Sends a short report, or the whole one to a controller of an earlier release.
    async fn call_directly(
        &self,
        index: usize,
        connection: &Connection,
        report: &DigestedMessage,
        until: Instant,
    ) -> Result<Bytes, CallError> {
        if self.with(|state| state.controllers[index].takes_short_reports) {
            match self.call_short(index, connection, report, until).await {
                Err(CallError::Fault(fault)) if fault.code == FaultCode::Unimplemented => {
                    self.with(|state| state.controllers[index].takes_short_reports = false);
                }
                outcome => return outcome,
            }
        }
        let body = Bytes::from_owner(report.clone());
        connection.call(Method::NodeReport, body, Some(self.time_until(until))).await
    }

    async fn call_short(
        &self,
        index: usize,
        connection: &Connection,
        report: &DigestedMessage,
        until: Instant,
    ) -> Result<Bytes, CallError> {
        let mut exchange = self.with(|state| state.exchange.clone());
        let mut orders = Err(DeltaError::UnknownBase);
        // The second request has no base.
        for _ in 0..2 {
            let request = exchange.request(report);
            let span = Some(self.time_until(until));
            let response = connection.call(Method::NodeShortReport, request, span).await?;
            // Only a leader responds. It expects heartbeats, even if its orders never arrive.
            self.with(|state| state.current = index);
            orders = exchange.handle_response(report, &response);
            if !matches!(orders, Err(DeltaError::UnknownBase)) {
                break;
            }
        }
        self.with(|state| state.exchange = exchange);
        Ok(Bytes::from_owner(orders.map_err(Fault::from)?))
    }

    /// At least a millisecond, because zero means a method's default deadline.
    fn time_until(&self, until: Instant) -> Millis {
        until.since(self.endpoint.env().clock.now()).max(Millis(1))
    }

    /// Records one controller's refusal or silence, and returns it as a fault.
    ///
    /// # Errors
    /// A fault that ends the search.
    fn handle_error(
        &self,
        search: &mut Search,
        now: Instant,
        ask: Ask,
        error: CallError,
    ) -> Result<Fault, Fault> {
        let has_answered = matches!(error, CallError::Fault(_));
        let fault = error.into_fault();
        if !has_answered {
            search.handle_lost(ask.server);
            return Ok(fault);
        }
        self.with(|state| state.controllers[ask.server].silence = 0);
        if fault.code == FaultCode::Unimplemented && ask.way == Way::Through {
            search.handle_unable(now, ask.server);
        } else if fault.code.is_retryable() {
            let leader = leader_of(&fault).and_then(|leader| self.index_of(&leader));
            search.grow(self.len());
            search.handle_refusal(now, ask.server, leader);
        } else {
            // Another controller may have newer state, so the next report starts there.
            self.with(|state| state.turn(ask.server));
            return Err(fault);
        }
        Ok(fault)
    }

    /// Records which controller answered a search, and closes connections that were silent too
    /// often.
    fn settle(&self, search: &Search, now: Instant, answered: Option<(Ask, Millis)>) {
        let dead = self.with(|state| state.settle(search, now, answered));
        for connection in dead {
            connection.close("no answer came for too long");
        }
    }

    /// The index of the leader. Connects to it if its address is unknown.
    fn index_of(&self, leader: &Leader) -> Option<usize> {
        let known = self.with(|state| state.index_of(leader));
        if known.is_none()
            && self.with(|state| state.known().count()) < SLOTS_MAX
            && let Some(address) = leader.addresses.first()
        {
            tracing::info!(address, "a controller is at an address that was not known here");
            return Some(self.add(address));
        }
        known
    }

    fn add(&self, address: &str) -> usize {
        let now = self.endpoint.env().clock.now();
        let index = self.with(|state| state.add(now, address));
        let link = self.clone();
        let address = address.to_owned();
        self.endpoint.env().spawn(async move { link.maintain(index, &address).await });
        index
    }

    /// Maintains a connection for as long as the address is known.
    async fn maintain(&self, index: usize, address: &str) {
        let env = self.endpoint.env();
        let mut was_refused = false;
        let mut attempt = 0;
        if self.with(|state| state.spread.is_large_site()) {
            self.pause_dialing(index, attempt).await;
        }
        while !self.with(|state| state.controllers[index].is_forgotten) {
            let class =
                if self.with(|state| state.spread.is_large_site()) { SPARSE } else { CONTROL };
            let reached = Box::pin(self.endpoint.reach(address, &self.expect, class)).await;
            if self.with(|state| state.handle_dial(index, reached.as_ref().ok())) {
                self.connected.notify_one();
            }
            let is_refused = reached.as_ref().is_err_and(Unreached::is_refusal);
            let is_newly_refused = is_refused && !was_refused;
            was_refused = is_refused;
            match reached {
                Ok(connection) => {
                    tracing::info!(address, "connected to a controller");
                    let since = env.clock.now();
                    let reason = connection.closed().await;
                    self.with(|state| {
                        let controller = &mut state.controllers[index];
                        controller.connection = None;
                        controller.lost_at = env.clock.now();
                    });
                    tracing::info!(address, reason, "lost a controller");
                    self.probe_connection();
                    env.spawn(self.clone().report_if_cut_off());
                    if env.clock.now().since(since) >= GOOD_SPAN {
                        attempt = 0;
                    }
                }
                Err(why) if attempt == 0 || is_newly_refused => tracing::warn!(
                    address, %why,
                    "cannot connect to a controller; reports cannot use it until a retry succeeds"
                ),
                Err(why) => tracing::debug!(address, %why, "cannot connect"),
            }
            self.pause_dialing(index, attempt).await;
            attempt = attempt.saturating_add(1);
        }
    }

    /// Makes another restarted controller reset its connection now, which probes the next one. A report
    /// would otherwise fail on them instead of dialing.
    fn probe_connection(&self) {
        if let Some(connection) = self.any() {
            connection.send_probe();
        }
    }

    /// At a large site only a report dials at once, and the next one may be far off.
    async fn report_if_cut_off(self) {
        let env = self.endpoint.env();
        if !self.with(|state| state.is_newly_cut_off()) {
            return;
        }
        env.sleep(self.with(|state| state.spread.reconnect_delay(env.random_u64()))).await;
        if self.with(|state| state.is_newly_cut_off()) {
            self.connected.notify_one();
        }
    }

    /// Waits for the next dial in the background, or until a report needs the controller.
    async fn pause_dialing(&self, index: usize, attempt: u32) {
        let env = self.endpoint.env();
        let delay = self.with(|state| state.spread.dial_delay(attempt, env.random_u64()));
        let dial_now = self.with(|state| state.controllers[index].dial_now.clone());
        let is_requested = async {
            while self.with(|state| state.controllers[index].waiting.is_empty()) {
                dial_now.notified().await;
            }
        };
        let mut is_requested = std::pin::pin!(is_requested);
        for _ in 0..DIAL_PAUSES_MAX {
            let is_requested = env.timeout(delay, &mut is_requested).await.is_ok();
            if is_requested || !self.with(|state| state.is_leader_busy()) {
                return;
            }
        }
    }

    fn with<T>(&self, access: impl FnOnce(&mut State) -> T) -> T {
        access(&mut self.state.lock())
    }
}

impl State {
    fn search(&self) -> Search {
        let is_large = self.spread.is_large_site();
        let patience = if is_large { LARGE_SITE_PATIENCE } else { self.pace.patience() };
        Search::new(self.controllers.len(), self.current, patience)
    }

    fn deadline(&self) -> Millis {
        if self.spread.is_large_site() { LARGE_SITE_DEADLINE } else { REPORT_DEADLINE }
    }

    /// True if a large site has no time for connections that are not needed yet.
    fn is_leader_busy(&self) -> bool {
        self.spread.is_large_site()
            && (self.postpones_dials || self.failures > 0 || self.answer_span > BUSY_ANSWER_SPAN)
    }

    /// True at a large site if no connection is open, and no report dials or waits for its retry.
    fn is_newly_cut_off(&self) -> bool {
        self.spread.is_large_site()
            && self.failures == 0
            && self.controllers.iter().all(|it| it.connection.is_none() && it.waiting.is_empty())
    }

    /// After repeated failures the others are asked too: the controller may be deposed and stuck.
    fn is_patient(&self) -> bool {
        self.spread.is_large_site() && self.failures % ASK_OTHERS_EVERY != ASK_OTHERS_EVERY - 1
    }

    /// True if no controller is connected, or the connected ones keep failing. They may be cut off
    /// from the leader. A busy one gets more time, because all agents meet it after a restart.
    fn needs_more_connections(&self, last: &Fault) -> bool {
        let may_recover = last.code == FaultCode::Busy && self.failures < ASK_OTHERS_EVERY;
        self.open_connections().is_empty() || !(self.is_patient() || may_recover)
    }

    /// True if the leader has named a time to return, or the only connected controller is starting,
    /// overloaded or without a leader. Asking it again at once would prolong that.
    fn waits_for(&self, error: &CallError) -> bool {
        let CallError::Fault(fault) = error else { return false };
        if fault.retry_after().is_some() && self.is_patient() {
            return true;
        }
        matches!(fault.code, FaultCode::Busy | FaultCode::NotLeader)
            && leader_of(fault).is_none()
            && self.is_patient()
            && self.open_connections().len() == 1
    }

    fn watch(&self, index: usize) -> Option<WatchedConnection> {
        let connection = self.connection(index).filter(|_| self.is_patient())?;
        Some(WatchedConnection { index, frames_before: connection.frames_received(), connection })
    }

    fn may_relay(&self) -> bool {
        !self.spread.is_large_site() || self.failures >= FAILURES_BEFORE_RELAY
    }

    /// At a large site, dials a controller that is not connected. The result completes with the dial.
    fn request_dial(&mut self, index: usize) -> Option<oneshot::Receiver<()>> {
        if !self.spread.is_large_site() || self.connection(index).is_some() {
            return None;
        }
        let controller = self.controllers.get_mut(index).filter(|it| !it.is_forgotten)?;
        let (sender, receiver) = oneshot::channel();
        controller.waiting.push(sender);
        controller.dial_now.notify_one();
        Some(receiver)
    }

    /// Records the result of a dial. Returns true if a report should follow.
    fn handle_dial(&mut self, index: usize, connection: Option<&Connection>) -> bool {
        let was_cut_off = self.open_connections().is_empty();
        let controller = &mut self.controllers[index];
        let is_awaited = std::mem::take(&mut controller.waiting).iter().any(|it| !it.is_closed());
        let Some(connection) = connection else { return false };
        controller.id = id_of(connection);
        controller.connection = Some(connection.clone());
        controller.silence = 0;
        controller.takes_short_reports = true;
        // A leader stores the last exchange with its connection.
        if was_cut_off {
            self.exchange = LastExchange::default();
        }
        !self.spread.is_large_site() || (was_cut_off && !is_awaited)
    }

    fn add(&mut self, now: Instant, address: &str) -> usize {
        let controller = Controller {
            address: address.to_owned(),
            id: None,
            connection: None,
            silence: 0,
            lost_at: now,
            is_forgotten: false,
            takes_short_reports: true,
            dial_now: Arc::default(),
            waiting: Vec::new(),
        };
        self.controllers.push(controller);
        self.controllers.len() - 1
    }

    fn known(&self) -> impl Iterator<Item = &Controller> {
        self.controllers.iter().filter(|controller| !controller.is_forgotten)
    }

    fn open_connections(&self) -> Vec<Connection> {
        (0..self.controllers.len()).filter_map(|index| self.connection(index)).collect()
    }

    fn index_of(&self, leader: &Leader) -> Option<usize> {
        let same_id = self.known().filter(|known| known.id.is_some() && known.id == leader.id);
        let found = same_id
            .max_by_key(|known| known.connection.is_some())
            .or_else(|| self.known().find(|known| leader.addresses.contains(&known.address)))?;
        self.controllers.iter().position(|known| std::ptr::eq(known, found))
    }

    /// Drops addresses that the site does not list and that have not worked for long. Returns the
    /// remaining addresses, and the unlisted ones among them.
    fn update_addresses(&mut self, now: Instant, listed: &[String]) -> (Vec<String>, Vec<String>) {
        for controller in &mut self.controllers {
            let is_old = now.since(controller.lost_at) >= FORGET_SPAN;
            let is_of_use = listed.contains(&controller.address) || controller.connection.is_some();
            controller.is_forgotten |= is_old && !is_of_use;
        }
        let known: Vec<String> =
            self.known().map(|controller| controller.address.clone()).collect();
        let others = known.iter().filter(|address| !listed.contains(address)).cloned().collect();
        (known, others)
    }

    fn connection(&self, index: usize) -> Option<Connection> {
        let connection = self.controllers.get(index)?.connection.as_ref()?;
        Some(connection).filter(|it| !it.is_closed()).cloned()
    }

    fn unreached(&self, search: &Search, now: Instant) -> Vec<UnreachedController> {
        let mut unreached = Vec::new();
        for (index, silence) in search.unreached(now) {
            let Some(controller) = self.controllers.get(index) else { continue };
            let address = controller.address.clone();
            unreached.push(UnreachedController { address, silence, controller: controller.id });
        }
        unreached
    }

    /// Directs the next report to the next controller.
    fn turn(&mut self, from: usize) {
        self.current = (from + 1) % self.controllers.len().max(1);
    }

    /// Returns the connections to close.
    fn settle(
        &mut self,
        search: &Search,
        now: Instant,
        answered: Option<(Ask, Millis)>,
    ) -> Vec<Connection> {
        self.failures = if answered.is_some() { 0 } else { self.failures.saturating_add(1) };
        let mut dead = Vec::new();
        for (index, _) in search.unreached(now) {
            let Some(controller) = self.controllers.get_mut(index) else { continue };
            controller.silence += 1;
            if controller.silence > SILENCE_MAX {
                dead.extend(controller.connection.clone());
            }
        }
        if let Some((Ask { server, way }, span)) = answered {
            self.current = server;
            self.reported_at = Instant(now.0.saturating_sub(span.0));
            self.answer_span = span;
            self.controllers[server].silence = 0;
            if way == Way::Direct {
                self.pace.hear(span);
            }
        }
        dead
    }
}

fn is_overload(error: &CallError) -> bool {
    match error {
        CallError::Fault(fault) => matches!(fault.code, FaultCode::Busy | FaultCode::Timeout),
        CallError::Unknown(_) => true,
        CallError::Unreachable(_) => false,
    }
}

fn id_of(connection: &Connection) -> Option<ControllerId> {
    match connection.peer() {
        Identity::Controller { id, .. } => Some(*id),
        Identity::Agent { .. }
        | Identity::Store { .. }
        | Identity::User { .. }
        | Identity::Anonymous => None,
    }
}

/// A controller that another one names as the leader.
#[derive(Debug, PartialEq, Eq)]
struct Leader {
    /// Earlier releases do not send it.
    id: Option<ControllerId>,
    addresses: Vec<String>,
}

fn leader_of(fault: &Fault) -> Option<Leader> {
    let redirect = fault.redirect()?;
    let addresses: Vec<String> = each_address(&redirect.addresses).map(str::to_owned).collect();
    (!addresses.is_empty()).then_some(Leader { id: redirect.id, addresses })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlisted_address_expires_after_a_while() {
        let mut state = State::default();
        let listed = ["new:1".to_owned()];
        state.add(Instant(0), "old:1");
        state.add(Instant(0), "new:1");
        let (known, others) = state.update_addresses(Instant(5_000), &listed);
        assert_eq!((known.len(), others), (2, vec!["old:1".to_owned()]));
        let (known, others) = state.update_addresses(Instant(0).after(FORGET_SPAN), &listed);
        assert_eq!((known, others), (listed.to_vec(), vec![]));
    }

    #[test]
    fn leader_is_matched_by_id_or_address() {
        let mut state = State::default();
        state.add(Instant(0), "c1:1");
        state.add(Instant(0), "inside:1");
        state.controllers[1].id = Some(ControllerId(2));
        let named = |id, address: &str| Leader { id, addresses: vec![address.to_owned()] };
        assert_eq!(state.index_of(&named(Some(ControllerId(2)), "outside:1")), Some(1));
        assert_eq!(state.index_of(&named(None, "c1:1")), Some(0));
        assert_eq!(state.index_of(&named(Some(ControllerId(3)), "c3:1")), None);
    }

    #[test]
    fn not_leader_hint_names_the_leader() {
        let fault = |hint: &str| Fault::new(FaultCode::NotLeader, "").with_hint(hint);
        let leader = |id: Option<u64>, addresses: &[&str]| {
            let addresses = addresses.iter().map(|it| (*it).to_owned()).collect();
            Some(Leader { id: id.map(ControllerId), addresses })
        };
        let reworded = fault("").with_redirect(ControllerId(2), "a:1".into()).with_hint("try c2");
        assert_eq!(leader_of(&reworded), leader(Some(2), &["a:1"]));
        let old = leader_of(&fault("leader=10.0.0.1:7000"));
        assert_eq!(old, leader(None, &["10.0.0.1:7000"]));
        let two = leader_of(&fault("leader=c2:7000,gw:7000 controller=c2"));
        assert_eq!(two, leader(Some(2), &["c2:7000", "gw:7000"]));
        assert_eq!(leader_of(&fault("leader=")), None);
        assert_eq!(leader_of(&fault("")), None);
        assert_eq!(leader_of(&Fault::new(FaultCode::Busy, "").with_hint("leader=a:1")), None);
    }
}
