//! Keeps a session to one attempt, probes it, and lets its requests end before it stops.

use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use fabric_quic::lane::session_stream::{SessionStream, StreamReceiver};
use parking_lot::Mutex;
use specs::fault::Fault;
use specs::id::{AccountId, JobId};
use specs::unit::{Instant, Millis};
use specs::wire::endpoint::EndpointReplica;
use specs::wire::session::{ReplicaNotice, StreamFrame};
use tokio::sync::{Notify, SetOnce};

use super::headers::ReplicaHeaders;
use super::health::{ProbeResult, ReplicaHealth};
use super::link::{ReplicaLink, SendResult};
use super::probe::{is_at_limit, probe};
use super::site_client::SiteClient;

/// The most open requests and WebSockets of one replica.
const REQUESTS_MAX: usize = 256;
const PROBE_INTERVAL: Millis = Millis(3_000);
/// The shortest pause between two probes, while requests wait for one.
const PROBE_PAUSE: Millis = Millis(200);
/// The same two for sessions. Each try may write an audit entry.
const RECONNECT_INTERVAL: Millis = Millis(10_000);
const RECONNECT_PAUSE: Millis = Millis(1_000);

pub(super) struct Replica {
    site: SiteClient,
    account: AccountId,
    origin: String,
    attempt: EndpointReplica,
    state: Mutex<ReplicaState>,
    /// Wakes the requests that wait at its endpoint.
    changed: Arc<Notify>,
    check_wanted: Notify,
    request_ended: Notify,
    unlisted: SetOnce<()>,
}

struct ReplicaState {
    link: Option<Arc<ReplicaLink>>,
    health: ReplicaHealth,
    /// The beginning of the check that has found `health`. `None` while a first result is due.
    checked_at: Option<Instant>,
    is_stopping: bool,
    requests: usize,
    web_sockets: usize,
    last_turn: u64,
}

/// The replica with the lowest one gets the next request.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReplicaLoad {
    is_slow: bool,
    open: usize,
    last_turn: u64,
}

/// Counts as an open request of a replica.
pub(crate) struct ReplicaSlot {
    replica: Arc<Replica>,
    link: Arc<ReplicaLink>,
    is_web_socket: bool,
}

impl Replica {
    pub(super) fn start(
        site: &SiteClient,
        account: &AccountId,
        origin: &str,
        attempt: &EndpointReplica,
        changed: &Arc<Notify>,
    ) -> Arc<Self> {
        let state = ReplicaState {
            link: None,
            health: ReplicaHealth::Unready("it has not been reached yet".into()),
            checked_at: None,
            is_stopping: false,
            requests: 0,
            web_sockets: 0,
            last_turn: 0,
        };
        let replica = Arc::new(Self {
            site: site.clone(),
            account: account.clone(),
            origin: origin.into(),
            attempt: attempt.clone(),
            state: Mutex::new(state),
            changed: changed.clone(),
            check_wanted: Notify::new(),
            request_ended: Notify::new(),
            unlisted: SetOnce::new(),
        });
        site.env.spawn(replica.clone().run());
        replica
    }

    pub(super) fn job(&self) -> JobId {
        self.attempt.job
    }

    /// `None` if it takes no request.
    pub(super) fn load(&self) -> Option<ReplicaLoad> {
        self.state.lock().load()
    }

    pub(super) fn reserve(self: &Arc<Self>, turn: u64) -> Option<ReplicaSlot> {
        let mut state = self.state.lock();
        state.load()?;
        let link = state.link.clone()?;
        state.requests += 1;
        state.last_turn = turn;
        Some(ReplicaSlot { replica: self.clone(), link, is_web_socket: false })
    }

    /// The reason why it takes no request. `None` if it is stopping.
    pub(super) fn obstacle(&self) -> Option<String> {
        let state = self.state.lock();
        let job = self.attempt.job;
        (!state.is_stopping).then(|| match state.health.obstacle() {
            Some(reason) => format!("{job} is not ready: {reason}"),
            None => format!("{job} has {REQUESTS_MAX} open requests"),
        })
    }

    /// Asks for a check, and returns true, if it may have become ready unnoticed before `moment`.
    pub(super) fn request_check(&self, moment: Instant) -> bool {
        let state = self.state.lock();
        let is_unready = state.health.obstacle().is_some() && !state.is_stopping;
        let is_due = is_unready && state.checked_at < Some(moment);
        if is_due {
            self.check_wanted.notify_one();
        }
        is_due
    }

    /// Closes the session once its requests have ended.
    pub(super) fn unlist(&self) {
        let _ = self.unlisted.set(());
    }

    async fn run(self: Arc<Self>) {
        // The node delays SIGTERM while this stream is open.
        let mut watch = None;
        tokio::select! {
            () = Box::pin(self.stay_connected(&mut watch)) => {}
            _ = self.unlisted.wait() => {}
        }
        self.state.lock().is_stopping = true;
        self.disconnect("it is stopping".into(), None);
        while self.has_requests() {
            self.request_ended.notified().await;
        }
        drop(watch);
    }

    /// Returns when the node announces a stop.
    async fn stay_connected(&self, watch: &mut Option<SessionStream>) {
        loop {
            let begun = self.site.env.clock.now();
            let Err(fault) = Box::pin(self.run_session(watch)).await else { return };
            *watch = None;
            if self.state.lock().link.is_some() {
                // Requests wait for the next session, which may pass through another store.
                self.disconnect(fault.message, None);
                let now = self.site.env.clock.now();
                self.site.env.sleep(begun.after(RECONNECT_PAUSE).since(now)).await;
            } else {
                self.disconnect(fault.message, Some(self.site.env.clock.now()));
                self.pause(RECONNECT_PAUSE, RECONNECT_INTERVAL).await;
            }
        }
    }

    async fn run_session(&self, watch: &mut Option<SessionStream>) -> Result<(), Fault> {
        let opened = self.site.serve(&self.attempt).await.map_err(|error| error.fault)?;
        let notices = &mut watch.insert(opened.stream).receiver;
        let first = next_notice(notices).await?;
        if first.is_draining {
            return Ok(());
        }
        let headers = ReplicaHeaders::new(&self.origin, &self.attempt, &first.secret.0);
        let link = Arc::new(ReplicaLink::new(&self.site.env, opened.session, headers));
        self.state.lock().link = Some(link.clone());
        tokio::select! {
            announced = stop_notice(notices) => announced,
            () = Box::pin(self.keep_probing(&link)) => Ok(()),
        }
    }

    /// Never returns.
    async fn keep_probing(&self, link: &Arc<ReplicaLink>) {
        let path = &self.attempt.ready;
        loop {
            link.close_expired();
            // Without a path, each new connection of a request is a probe.
            let is_needed = !path.is_empty() || self.state.lock().health.obstacle().is_some();
            if is_needed {
                let begun = self.site.env.clock.now();
                let probing = probe(&self.site.env, link, path, || self.has_requests());
                let result = Box::pin(probing).await;
                self.record(result, Some(begun));
            }
            self.pause(PROBE_PAUSE, PROBE_INTERVAL).await;
        }
    }

    fn has_requests(&self) -> bool {
        self.state.lock().requests > 0
    }

    async fn pause(&self, shortest: Millis, longest: Millis) {
        let env = &self.site.env;
        let _ =
            tokio::join!(env.sleep(shortest), env.timeout(longest, self.check_wanted.notified()));
    }

    fn disconnect(&self, reason: String, checked_at: Option<Instant>) {
        self.record(ProbeResult::Unreachable(reason), checked_at);
        if let Some(link) = self.state.lock().link.take() {
            link.close();
        }
    }

    fn record(&self, result: ProbeResult, checked_at: Option<Instant>) {
        let mut state = self.state.lock();
        let health = state.health.after(result);
        if health != state.health {
            tracing::debug!(job = %self.attempt.job, ?health, "the health of a replica has changed");
        }
        state.health = health;
        state.checked_at = checked_at;
        self.changed.notify_waiters();
    }
}

impl ReplicaState {
    fn load(&self) -> Option<ReplicaLoad> {
        let open = self.requests + self.web_sockets;
        let is_slow = self.health == ReplicaHealth::Slow;
        let is_usable =
            self.health.obstacle().is_none() && self.link.is_some() && open < REQUESTS_MAX;
        is_usable.then_some(ReplicaLoad { is_slow, open, last_turn: self.last_turn })
    }
}

impl ReplicaSlot {
    pub(crate) fn account(&self) -> &AccountId {
        &self.replica.account
    }

    pub(crate) fn job(&self) -> JobId {
        self.replica.attempt.job
    }

    /// A replica that accepts no connection gets no request until it passes a probe.
    pub(crate) async fn send(&self, request: Request<Body>) -> SendResult {
        let sent = Box::pin(self.link.send(request)).await;
        if let Err(failure) = &sent
            && failure.unsent.is_some()
            && !is_at_limit(&failure.fault)
        {
            self.replica.record(ProbeResult::Unreachable(failure.fault.message.clone()), None);
            self.replica.check_wanted.notify_one();
        }
        sent
    }

    /// A WebSocket ends only with its server, so a stop does not wait for it.
    pub(crate) fn into_web_socket(self) -> Self {
        self.replica.state.lock().web_sockets += 1;
        Self { replica: self.replica.clone(), link: self.link.clone(), is_web_socket: true }
    }
}

impl Drop for ReplicaSlot {
    fn drop(&mut self) {
        let mut state = self.replica.state.lock();
        if self.is_web_socket {
            state.web_sockets -= 1;
        } else {
            state.requests -= 1;
        }
        self.replica.request_ended.notify_one();
    }
}

async fn stop_notice(watch: &mut StreamReceiver) -> Result<(), Fault> {
    while !next_notice(watch).await?.is_draining {}
    Ok(())
}

async fn next_notice(watch: &mut StreamReceiver) -> Result<ReplicaNotice, Fault> {
    loop {
        if let StreamFrame::Replica(notice) = watch.recv().await? {
            return Ok(notice);
        }
    }
}
