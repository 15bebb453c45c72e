//! One question until it is answered: to one controller, and after a short silence to all of them.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::connection::{CallError, CallOptions, Connection};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use specs::fault::{Fault, FaultCode};
use specs::id::CallId;
use specs::unit::Millis;
use specs::wire::method::Method;

use super::{Client, PAUSE, PAUSE_MAX, TRY_SPAN};
use crate::error::Outcome;

/// How long one controller may be silent, beyond what it may hold the answer back, before the
/// others are asked at the same time.
const SILENCE: Millis = Millis(500);
/// While a site has been silent for less than this, the pauses stay short: a new leader is elected
/// within a second or two.
const ELECTION_SPAN: Millis = Millis(3_000);
const ELECTION_PAUSE_MAX: Millis = Millis(200);

/// What a repetition would do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Reads,
    Changes,
}

/// One question.
pub(crate) struct Ask {
    pub(super) method: Method,
    pub(super) body: Bytes,
    pub(super) call: CallId,
    pub(super) effect: Effect,
    /// How long the other side may hold the answer back.
    pub(super) wait: Millis,
    /// How long one try may take, beyond that.
    pub(super) span: Millis,
}

/// What came of asking once.
struct AskResult {
    outcome: Result<Bytes, Fault>,
    /// How long a controller had the question and could rightly hold back the answer.
    held: Millis,
    /// A controller said so.
    is_told: bool,
}

/// A connection that is closed when nobody needs it any more.
pub(crate) struct OpenConnection(pub(super) Connection);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.close("asking another");
    }
}

impl Client {
    /// Tries until there is an answer, a refusal, or no time. Only silence takes time: a question
    /// that was held back for long is asked again with a fresh deadline.
    pub(super) async fn persist(&mut self, ask: &Ask) -> Outcome<Bytes> {
        let begun = self.env.clock.now();
        let mut limit = begun.after(self.budget);
        let mut is_unsure = false;
        let mut pause = PAUSE;
        let mut told = None;
        loop {
            let left = limit.since(self.env.clock.now());
            let AskResult { outcome, held, is_told } = self.attempt(ask, left).await;
            let fault = match outcome {
                Ok(answer) => return Ok(answer),
                Err(fault) => fault,
            };
            limit = limit.after(held);
            // That one more controller did not answer says less than what one answered.
            let silence = [FaultCode::Unreachable, FaultCode::Timeout, FaultCode::OutcomeUnknown];
            if !silence.contains(&fault.code) {
                told = Some(fault.clone());
            }
            is_unsure |= fault.code == FaultCode::OutcomeUnknown;
            // A controller that asked another site in vain has tried for long enough.
            let is_of_another =
                is_told && ask.span > TRY_SPAN && fault.code == FaultCode::Unreachable;
            if !fault.code.is_retryable() || is_of_another {
                return Err(fault.into());
            }
            let jittered = Millis(pause.0 / 2 + self.env.random_u64() % pause.0);
            let now = self.env.clock.now();
            if now.after(jittered) >= limit {
                let method = ask.method;
                let effect = ask.effect;
                let spent = now.since(begun);
                return Err(self.gave_up(method, effect, spent, told.unwrap_or(fault), is_unsure));
            }
            self.env.sleep(jittered).await;
            let is_electing = now.since(begun) < ELECTION_SPAN;
            let longest = if is_electing { ELECTION_PAUSE_MAX } else { PAUSE_MAX };
            pause = pause.times(2).min(longest);
        }
    }

    /// Asks one controller once, and the others too if it is silent.
    async fn attempt(&mut self, ask: &Ask, left: Millis) -> AskResult {
        let dialed = self.env.clone().timeout(left, self.connection()).await;
        let dialed = dialed.unwrap_or_else(|_| {
            Err(Fault::new(FaultCode::Unreachable, "no controller was reached in time"))
        });
        let connection = match dialed {
            Ok(connection) => connection,
            Err(fault) => {
                return AskResult { outcome: Err(fault), held: Millis::ZERO, is_told: false };
            }
        };
        let begun = self.env.clock.now();
        let span = ask.wait.plus(left.min(ask.span));
        // What takes long by itself is not silence.
        let (outcome, is_told) = if ask.span > TRY_SPAN {
            let answer = call(&connection, ask, span).await;
            let is_told = matches!(answer, Err(CallError::Fault(_)));
            (self.settle(answer), is_told)
        } else {
            let env = self.env.clone();
            let asked = env.timeout(span, self.ask_widely(ask, connection, span)).await;
            let late = || CallError::Unknown("no controller answered in time".into());
            (asked.unwrap_or_else(|_| self.settle(Err(late()))), false)
        };
        let held = self.env.clock.now().since(begun).min(ask.wait);
        AskResult { outcome, held, is_told }
    }

    async fn ask_widely(
        &mut self,
        ask: &Ask,
        connection: Connection,
        span: Millis,
    ) -> Result<Bytes, Fault> {
        let mut first = pin!(call(&connection, ask, span));
        if let Ok(outcome) = self.env.timeout(ask.wait.plus(SILENCE), &mut first).await {
            return self.settle(outcome);
        }
        let scout = self.clone();
        let mut others: FuturesUnordered<_> =
            self.servers.iter().map(|server| scout.ask_anew(server.clone(), ask, span)).collect();
        let mut outcome = None;
        let mut told = None;
        loop {
            tokio::select! {
                biased;
                answer = &mut first, if outcome.is_none() => {
                    if is_final(&answer) {
                        return self.settle(answer);
                    }
                    outcome = Some(answer);
                }
                Some((server, connection, answer)) = others.next() => {
                    if is_final(&answer) {
                        self.live = connection.map(Arc::new);
                        put_first(&mut self.servers, &server);
                        return answer.map_err(CallError::into_fault);
                    }
                    if matches!(answer, Err(CallError::Fault(_))) {
                        told = Some((server, connection, answer));
                    }
                    // Someone is there and cannot answer yet: the silent one need not be awaited.
                    if others.is_empty() && told.is_some() {
                        break;
                    }
                }
                else => break,
            }
        }
        if let Some((server, connection, answer)) = told {
            self.live = connection.map(Arc::new);
            put_first(&mut self.servers, &server);
            return self.settle(answer);
        }
        let silent = || Err(CallError::Unknown("no controller answered".into()));
        self.settle(outcome.unwrap_or_else(silent))
    }

    /// Asks a controller over a connection of its own: one that was started again does not know
    /// the old one.
    async fn ask_anew(
        &self,
        server: String,
        ask: &Ask,
        span: Millis,
    ) -> (String, Option<OpenConnection>, Result<Bytes, CallError>) {
        match self.dial_one(&server).await {
            Ok(connection) => {
                let connection = OpenConnection(connection);
                let answer = call(&connection.0, ask, span).await;
                (server, Some(connection), answer)
            }
            Err(fault) => (server, None, Err(CallError::Unreachable(fault.message))),
        }
    }

    /// Asks the leader next that a controller names, also one that the context does not know.
    fn follow_leader(&mut self, fault: &Fault) {
        let named =
            fault.hint.strip_prefix("leader=").filter(|_| fault.code == FaultCode::NotLeader);
        let Some(address) = named.and_then(|rest| rest.split([' ', ';', ',']).next()) else {
            return;
        };
        if !self.servers.iter().any(|known| known == address) {
            self.servers.push_front(address.to_owned());
            self.live = None;
        }
    }

    /// Goes on with another controller if this one was no help.
    fn settle(&mut self, outcome: Result<Bytes, CallError>) -> Result<Bytes, Fault> {
        self.is_told = matches!(outcome, Err(CallError::Fault(_)));
        outcome.map_err(|error| {
            let is_over = match &error {
                // The only controller there is knows best when it will know more.
                CallError::Fault(fault) => fault.code.is_retryable() && self.servers.len() > 1,
                CallError::Unreachable(_) | CallError::Unknown(_) => true,
            };
            if is_over {
                self.ask_another();
            }
            let fault = error.into_fault();
            self.follow_leader(&fault);
            fault
        })
    }
}

async fn call(connection: &Connection, ask: &Ask, span: Millis) -> Result<Bytes, CallError> {
    let options = CallOptions { deadline: Some(span), call: Some(ask.call), on_behalf: None };
    connection.call_with(ask.method, ask.body.clone(), options).await
}

/// True for what no other controller would say otherwise.
fn is_final(outcome: &Result<Bytes, CallError>) -> bool {
    match outcome {
        Ok(_) => true,
        Err(CallError::Fault(fault)) => !fault.code.is_retryable(),
        Err(CallError::Unreachable(_) | CallError::Unknown(_)) => false,
    }
}

pub(crate) fn put_first(servers: &mut VecDeque<String>, server: &str) {
    if servers.iter().any(|known| known == server) {
        while servers.front().is_some_and(|first| first != server) {
            servers.rotate_left(1);
        }
    }
}
