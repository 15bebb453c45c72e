//! Retries a request until it is answered: at one controller, and after a short silence at all.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::connection::{CallError, CallOptions, Connection};
use fabric_quic::env::Env;
use fabric_quic::redeem::login::gateway_call;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use specs::backoff::Backoff;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::CallId;
use specs::site::each_address;
use specs::text::error_chain;
use specs::unit::Millis;
use specs::wire::method::Method;

use super::{BACKOFF, TRY_SPAN};
use crate::GatewayCaller;
use crate::{Client, ClientResult};

/// How long a controller may be silent, beyond the wait of a long poll, before the request is also
/// sent to the others.
const HEDGE_AFTER: Millis = Millis(500);
/// The time for an attempt doubles after each one that has used it up, to at most this.
const TRY_SPAN_MAX: Millis = Millis(40_000);
/// The backoff stays short for this long after the first attempt, because a new leader is elected
/// within a second or two.
const ELECTION_SPAN: Millis = Millis(3_000);
const ELECTION_BACKOFF: Backoff = Backoff { cap: Millis(200), ..BACKOFF };

/// Whether a request changes state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Reads,
    Changes,
}

/// One request, with all that is needed to resend it.
pub(super) struct Call {
    pub(super) method: Method,
    pub(super) body: Bytes,
    pub(super) id: CallId,
    pub(super) effect: Effect,
    /// How long the controller may hold the response (a long poll).
    pub(super) wait: Millis,
    /// How long the first attempt may take in addition to `wait`.
    pub(super) span: Millis,
    pub(super) gateway: Option<GatewaySigner>,
}

/// Signs a request with the token of a gateway's caller. A signature holds for one connection.
pub(super) struct GatewaySigner {
    pub(super) env: Env,
    pub(super) caller: Arc<GatewayCaller>,
}

/// The time limits of one attempt, in addition to the wait of a long poll.
#[derive(Clone, Copy)]
struct RequestTimeouts {
    span: Millis,
    hedge_after: Millis,
}

impl RequestTimeouts {
    /// The limits after an attempt that failed after `spent`. An overloaded leader may need longer
    /// than an attempt for a large request, and every copy of the request adds to its load.
    fn after_failure(self, call: &Call, spent: Millis) -> Self {
        // A controller reports its own timeout slightly before the deadline.
        let has_timed_out = spent.plus(HEDGE_AFTER) >= self.span;
        if !has_timed_out || call.wait > Millis::ZERO || call.span > TRY_SPAN {
            return self;
        }
        Self { span: self.span.times(2).min(TRY_SPAN_MAX), hedge_after: TRY_SPAN }
    }
}

/// The result of one attempt.
struct AttemptResult {
    outcome: Result<Bytes, Fault>,
    /// How much of the attempt's duration was the wait of a long poll.
    held: Millis,
    /// The fault was returned by a controller.
    is_from_controller: bool,
}

/// The result of a request that was also sent to another controller.
struct HedgedResult {
    server: String,
    connection: Option<OpenConnection>,
    answer: Result<Bytes, CallError>,
}

/// A connection that is closed on drop.
pub(super) struct OpenConnection(pub(super) Connection);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.close("asking another");
    }
}

impl Client {
    /// Retries until a response, a final fault or the timeout. The time that a controller holds a
    /// long poll does not count against the timeout.
    pub(super) async fn send_with_retries(&mut self, call: &Call) -> ClientResult<Bytes> {
        let _turn = if call.wait == Millis::ZERO { self.turn(|it| &it.calls).await? } else { None };
        let begun = self.env.clock.now();
        let mut limit = begun.after(self.budget);
        let mut is_unsure = false;
        let mut pause = BACKOFF.base;
        let mut last_returned = None;
        let mut timeouts = RequestTimeouts { span: call.span, hedge_after: HEDGE_AFTER };
        loop {
            let sent_at = self.env.clock.now();
            let left = limit.since(sent_at);
            let AttemptResult { outcome, held, is_from_controller } =
                self.attempt(call, timeouts, left).await;
            let fault = match outcome {
                Ok(answer) => return Ok(answer),
                Err(fault) => fault,
            };
            limit = limit.after(held);
            // A fault from a controller is more informative than a later failure to reach another.
            let silence = [FaultCode::Unreachable, FaultCode::Timeout, FaultCode::OutcomeUnknown];
            if !silence.contains(&fault.code) {
                last_returned = Some(fault.clone());
            }
            is_unsure |= fault.code == FaultCode::OutcomeUnknown;
            // A controller that failed to reach another site has retried long enough itself.
            let is_remote_unreachable =
                is_from_controller && call.span > TRY_SPAN && fault.code == FaultCode::Unreachable;
            if !fault.code.is_retryable() || is_remote_unreachable {
                return Err(fault.into());
            }
            let jittered = Millis(pause.0 / 2 + self.env.random_u64() % pause.0);
            let now = self.env.clock.now();
            if now.after(jittered) >= limit {
                let spent = now.since(begun);
                let fault = last_returned.unwrap_or(fault);
                return Err(self.timeout_failure(
                    call.method,
                    call.effect,
                    spent,
                    fault,
                    is_unsure,
                ));
            }
            timeouts = timeouts.after_failure(call, now.since(sent_at));
            self.env.sleep(jittered).await;
            let is_electing = now.since(begun) < ELECTION_SPAN;
            pause = if is_electing { ELECTION_BACKOFF } else { BACKOFF }.after(pause);
        }
    }

    /// Sends the request to one controller, and to the others too if that one is silent.
    async fn attempt(
        &mut self,
        call: &Call,
        timeouts: RequestTimeouts,
        left: Millis,
    ) -> AttemptResult {
        let connection = match self.connection_within(left).await {
            Ok(connection) => connection,
            Err(fault) => {
                return AttemptResult {
                    outcome: Err(fault),
                    held: Millis::ZERO,
                    is_from_controller: false,
                };
            }
        };
        let begun = self.env.clock.now();
        let span = call.wait.plus(left.min(timeouts.span));
        // A slow method is not hedged: its silence is expected.
        let (outcome, is_from_controller) = if call.span > TRY_SPAN {
            let answer = send_once(&connection, call, span).await;
            let is_from_controller = matches!(answer, Err(CallError::Fault(_)));
            (self.settle(answer), is_from_controller)
        } else {
            let env = self.env.clone();
            let sending = self.send_hedged(call, connection, span, timeouts.hedge_after);
            let hedged = env.timeout(span, sending).await;
            let outcome = hedged.unwrap_or_else(|_| {
                self.settle(Err(CallError::Unknown("no controller answered in time".into())))
            });
            (outcome, false)
        };
        let held = self.env.clock.now().since(begun).min(call.wait);
        AttemptResult { outcome, held, is_from_controller }
    }

    async fn connection_within(&mut self, span: Millis) -> Result<Connection, Fault> {
        let _turn = if self.is_connected() { None } else { self.turn(|it| &it.dials).await? };
        let dialed = self.env.clone().timeout(span, Box::pin(self.connection())).await;
        dialed.unwrap_or_else(|_| {
            Err(Fault::new(FaultCode::Unreachable, "no controller was reached in time"))
        })
    }

    async fn send_hedged(
        &mut self,
        call: &Call,
        connection: Connection,
        span: Millis,
        hedge_after: Millis,
    ) -> Result<Bytes, Fault> {
        let mut first = pin!(send_once(&connection, call, span));
        if let Ok(outcome) = self.env.timeout(call.wait.plus(hedge_after), &mut first).await {
            return self.settle(outcome);
        }
        let hedger = self.clone();
        let mut others: FuturesUnordered<_> =
            self.servers.iter().map(|server| hedger.send_to(server.clone(), call, span)).collect();
        let mut outcome = None;
        let mut last_returned = None;
        loop {
            tokio::select! {
                biased;
                answer = &mut first, if outcome.is_none() => {
                    if is_final(&answer) {
                        return self.settle(answer);
                    }
                    outcome = Some(answer);
                }
                Some(other) = others.next() => {
                    if is_final(&other.answer) {
                        return self.switch_to(other).map_err(CallError::into_fault);
                    }
                    if matches!(other.answer, Err(CallError::Fault(_))) {
                        last_returned = Some(other);
                    }
                    // A controller is up but cannot answer yet: do not wait for the silent one.
                    if others.is_empty() && last_returned.is_some() {
                        break;
                    }
                }
                else => break,
            }
        }
        let answer = match last_returned {
            Some(other) => self.switch_to(other),
            None => {
                outcome.unwrap_or_else(|| Err(CallError::Unknown("no controller answered".into())))
            }
        };
        self.settle(answer)
    }

    /// Makes the controller that responded the preferred one, and returns its response.
    fn switch_to(&mut self, other: HedgedResult) -> Result<Bytes, CallError> {
        self.live = other.connection.map(Arc::new);
        put_first(&mut self.servers, &other.server);
        other.answer
    }

    /// Sends the request over a new connection: a restarted controller does not know the old one.
    async fn send_to(&self, server: String, call: &Call, span: Millis) -> HedgedResult {
        let dialed = match self.turn(|it| &it.hedges).await {
            Ok(_turn) => self.dial_one(&server).await.map_err(|failure| failure.last),
            Err(fault) => Err(fault),
        };
        match dialed {
            Ok(connection) => {
                let connection = OpenConnection(connection);
                let answer = send_once(&connection.0, call, span).await;
                HedgedResult { server, connection: Some(connection), answer }
            }
            Err(fault) => {
                let answer = Err(CallError::Unreachable(fault.message));
                HedgedResult { server, connection: None, answer }
            }
        }
    }

    /// If a fault names a leader that the context does not list, tries that leader next.
    pub(super) fn follow_leader(&mut self, fault: &Fault) {
        let Some(leader) = fault.redirect() else { return };
        let Some(address) = each_address(&leader.addresses).next() else { return };
        if !self.servers.iter().any(|known| known == address) {
            self.servers.push_front(address.to_owned());
            self.live = None;
        }
    }

    /// Switches to another controller if this one could not answer.
    pub(super) fn settle(&mut self, outcome: Result<Bytes, CallError>) -> Result<Bytes, Fault> {
        self.is_from_controller = matches!(outcome, Err(CallError::Fault(_)));
        outcome.map_err(|error| {
            let is_over = match &error {
                // With only one controller, retry on the same connection.
                CallError::Fault(fault) => fault.code.is_retryable() && self.servers.len() > 1,
                CallError::Unreachable(_) | CallError::Unknown(_) => true,
            };
            if is_over {
                self.fail_over();
            }
            let fault = error.into_fault();
            self.follow_leader(&fault);
            fault
        })
    }
}

async fn send_once(connection: &Connection, call: &Call, span: Millis) -> Result<Bytes, CallError> {
    let options = CallOptions { deadline: Some(span), call: Some(call.id), on_behalf: None };
    let Some(GatewaySigner { env, caller }) = &call.gateway else {
        return connection.call_with(call.method, call.body.clone(), options).await;
    };
    let GatewayCaller { token, address } = &**caller;
    let signed =
        gateway_call(env, connection, token, call.method, call.body.to_vec(), address.clone())
            .map_err(|error| {
                CallError::Fault(Fault::new(FaultCode::Internal, error_chain(&error)))
            })?;
    connection.call_with(Method::GatewayCall, Bytes::from(signed.encode()), options).await
}

/// True if no other controller would respond differently.
fn is_final(outcome: &Result<Bytes, CallError>) -> bool {
    match outcome {
        Ok(_) => true,
        Err(CallError::Fault(fault)) => !fault.code.is_retryable(),
        Err(CallError::Unreachable(_) | CallError::Unknown(_)) => false,
    }
}

/// Rotates the list so that it begins with `server`. Returns false if it lacks that address.
pub(super) fn put_first(servers: &mut VecDeque<String>, server: &str) -> bool {
    let position = servers.iter().position(|known| known == server);
    servers.rotate_left(position.unwrap_or(0));
    position.is_some()
}
