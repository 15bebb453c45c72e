//! Asks a site's controllers. Any of them will do: each is tried in turn until one answers or the
//! time is up, and a request that is repeated keeps its id, so that it takes effect once.

mod batch;
pub(crate) mod pages;
mod request;

use std::collections::VecDeque;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::connection::{CallError, CallOptions, Connection};
use fabric_quic::endpoint::{Endpoint, EndpointConfig};
use fabric_quic::env::Env;
use fabric_quic::pki::Credentials;
use fabric_quic::pool::CONTROL;
use fabric_quic::reach::Unreached;
use fabric_quic::service::NoService;
use fabric_quic::trust::TrustStore;
use fabric_quic::verify::Expect;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{CallId, ControllerId, Revision, SiteId};
use specs::unit::Millis;
use specs::wire::client::{StaleAnswer, StaleRead, may_be_stale};
use specs::wire::method::Method;

use crate::error::{Failure, Outcome, chain, note_change};
use request::{Ask, Effect, OpenConnection, put_first};

/// How long one controller may take to answer before another is asked.
const TRY_SPAN: Millis = Millis(5_000);
/// How much later each further controller is dialed, so that one that is down costs little.
const STAGGER: Millis = Millis(300);
/// The first wait after a round without an answer; it doubles up to the longest.
const PAUSE: Millis = Millis(50);
const PAUSE_MAX: Millis = Millis(1_000);
/// How long the last packet may take to leave.
const CLOSE_SPAN: Millis = Millis(5);

/// The site to ask, and the user to ask as.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    pub(crate) servers: Vec<String>,
    pub(crate) credentials: Credentials,
    /// How long to try.
    pub(crate) budget: Millis,
    /// Take what whichever controller is asked holds, however old.
    pub(crate) is_stale: bool,
    /// Where it is kept under which addresses names were reached.
    pub(crate) names: Option<PathBuf>,
}

/// What is said beside an answer that no leader vouched for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stale {
    pub(crate) controller: ControllerId,
    pub(crate) revision: Revision,
    /// Since the controller heard a leader; none if it has not since it started.
    pub(crate) heard: Option<Millis>,
}

/// A user's connection to a site. Clones share it, each with one question under way at a time.
#[derive(Clone)]
pub(crate) struct Client {
    env: Env,
    site: SiteId,
    budget: Millis,
    /// The one to try first is in front.
    servers: VecDeque<String>,
    live: Option<Arc<OpenConnection>>,
    is_stale: bool,
    /// The state of the last answer, if nobody vouched for it.
    stale: Option<Stale>,
    /// A controller said the last fault; else there was none to ask.
    is_told: bool,
    endpoint: Endpoint,
}

impl Client {
    pub(crate) fn new(env: &Env, target: Target) -> Outcome<Self> {
        let Target { servers, credentials, budget, is_stale, names } = target;
        let internal = |message: String| Failure::new(FaultCode::Internal, message);
        let site = credentials.identity().site().cloned();
        let site = site.ok_or_else(|| internal("the certificate names no site".into()))?;
        let trust = Arc::new(TrustStore::new());
        trust
            .trust(&site, credentials.ca())
            .map_err(|error| Failure::new(FaultCode::Forbidden, chain(&error)))?;
        let bind = |listen: SocketAddr| {
            let credentials = Some(credentials.clone());
            let config = EndpointConfig { listen, credentials, trust: trust.clone() };
            Endpoint::bind(env, config, Arc::new(NoService))
        };
        let bound = bind((Ipv4Addr::UNSPECIFIED, 0).into());
        let bound = bound.or_else(|_| bind((Ipv6Addr::UNSPECIFIED, 0).into()));
        let endpoint = bound.map_err(|it| internal(chain(&it)))?;
        if let Some(names) = &names {
            endpoint.keep_names_in(names);
        }
        let env = env.clone();
        let servers = servers.into();
        Ok(Self {
            env,
            site,
            budget,
            servers,
            live: None,
            is_stale,
            stale: None,
            is_told: false,
            endpoint,
        })
    }

    pub(crate) fn env(&self) -> &Env {
        &self.env
    }

    pub(crate) fn site(&self) -> &SiteId {
        &self.site
    }

    /// Asks for something that changes nothing.
    pub(crate) async fn read<A: Message>(
        &mut self,
        method: Method,
        question: &impl Message,
    ) -> Outcome<A> {
        if !self.is_stale {
            return self.poll(method, question, Millis::ZERO).await;
        }
        let body = Blob(question.encode());
        let answer: StaleAnswer =
            self.poll(Method::StaleRead, &StaleRead { method, body }, Millis::ZERO).await?;
        let StaleAnswer { body, revision, controller, heard } = answer;
        self.stale = Some(Stale { controller, revision, heard });
        A::decode(&body.0).map_err(|error| {
            let message = format!("the answer to {method} cannot be read: {error}");
            Failure::new(FaultCode::VersionMismatch, message)
        })
    }

    /// Asks one controller, once, whatever it thinks of the others.
    pub(crate) async fn ask_at<A: Message>(
        &self,
        server: &str,
        method: Method,
        question: &impl Message,
        span: Millis,
    ) -> Outcome<A> {
        let asking = async {
            let connection = self.dial_one(server).await?;
            let options = CallOptions { deadline: Some(span), ..CallOptions::default() };
            let answer =
                connection.call_with(method, Bytes::from(question.encode()), options).await;
            connection.close("done");
            answer.map_err(CallError::into_fault)
        };
        let answer = self.env.timeout(span, asking).await.map_err(|_| {
            let message = format!("{server} did not answer in {} ms", span.0);
            Failure::new(FaultCode::Timeout, message)
        })??;
        A::decode(&answer).map_err(|error| {
            let message = format!("the answer of {server} to {method} cannot be read: {error}");
            Failure::new(FaultCode::VersionMismatch, message)
        })
    }

    /// From here on, takes what whichever controller is asked holds.
    pub(crate) fn accept_stale(&mut self) {
        self.is_stale = true;
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// As [`Client::read`], of a controller that may wait for something to tell.
    pub(crate) async fn poll<A: Message>(
        &mut self,
        method: Method,
        question: &impl Message,
        wait: Millis,
    ) -> Outcome<A> {
        self.ask(method, question, Effect::Reads, wait, TRY_SPAN).await
    }

    /// A client whose questions may take this long.
    #[must_use]
    pub(crate) fn within(mut self, budget: Millis) -> Self {
        self.budget = budget;
        self
    }

    /// Asks for a change. Repeating it must do no harm.
    pub(crate) async fn change<A: Message>(
        &mut self,
        method: Method,
        question: &impl Message,
    ) -> Outcome<A> {
        if self.is_stale {
            let failure = Failure::usage(format!("{method} changes something"));
            return Err(failure.with_hint("--stale is for listings: leave it out here"));
        }
        // What takes longer by itself, as asking another site, must not be given up too soon.
        let span = if method.deadline() > Millis(10_000) { method.deadline() } else { TRY_SPAN };
        let answer = self.ask(method, question, Effect::Changes, Millis::ZERO, span).await?;
        note_change();
        Ok(answer)
    }

    /// Lets the controllers know that this client is gone. Says so if nobody vouched for the last
    /// answer.
    pub(crate) async fn close(self) -> Option<Stale> {
        self.endpoint.close("done");
        self.env.sleep(CLOSE_SPAN).await;
        self.stale
    }

    async fn ask<A: Message>(
        &mut self,
        method: Method,
        question: &impl Message,
        effect: Effect,
        wait: Millis,
        span: Millis,
    ) -> Outcome<A> {
        let call = CallId(self.env.random_u128());
        let body = Bytes::from(question.encode());
        let ask = Ask { method, body, call, effect, wait, span };
        let named = |failure: Failure| failure.with_request(call.to_string());
        // Boxed: every command holds this future.
        let answer = Box::pin(self.persist(&ask)).await.map_err(named)?;
        A::decode(&answer).map_err(|error| {
            let message = format!("the answer to {method} cannot be read: {error}");
            named(Failure::new(FaultCode::VersionMismatch, message))
        })
    }

    fn ask_another(&mut self) {
        self.live = None;
        self.servers.rotate_left(1);
    }

    async fn connection(&mut self) -> Result<Connection, Fault> {
        if let Some(live) = self.live.as_ref().filter(|live| !live.0.is_closed()) {
            return Ok(live.0.clone());
        }
        let (server, connection) = self.dial().await?;
        put_first(&mut self.servers, &server);
        self.live = Some(Arc::new(OpenConnection(connection.clone())));
        Ok(connection)
    }

    /// Dials all controllers, one a little after the other; the first that answers is it.
    async fn dial(&self) -> Result<(String, Connection), Fault> {
        let dial = |(nth, server): (u64, &String)| {
            let server = server.clone();
            let wait = STAGGER.times(nth);
            async move {
                self.env.sleep(wait).await;
                let outcome = self.dial_one(&server).await;
                outcome.map(|connection| (server, connection))
            }
        };
        let mut dials: FuturesUnordered<_> = (0..).zip(&self.servers).map(dial).collect();
        let mut last = Fault::new(FaultCode::Unreachable, "there is no controller to ask");
        while let Some(outcome) = dials.next().await {
            match outcome {
                Ok(found) => return Ok(found),
                Err(fault) => last = fault,
            }
        }
        Err(last)
    }

    async fn dial_one(&self, server: &str) -> Result<Connection, Fault> {
        let expect = Expect::Controller { site: self.site.clone() };
        let dialed = self.endpoint.reach(server, &expect, CONTROL).await;
        dialed.map_err(Unreached::into_fault)
    }

    fn gave_up(
        &self,
        method: Method,
        effect: Effect,
        spent: Millis,
        last: Fault,
        is_unsure: bool,
    ) -> Failure {
        let site = &self.site;
        if is_unsure && effect == Effect::Changes {
            let message = format!("no controller of {site} confirmed {method}: {}", last.message);
            return Failure::new(FaultCode::OutcomeUnknown, message)
                .with_hint("it may have taken effect; look before you repeat it");
        }
        let is_unknown = last.code == FaultCode::OutcomeUnknown;
        let code = if is_unknown { FaultCode::Timeout } else { last.code };
        let spent = spent.0.div_ceil(1_000);
        if self.is_told && last.code == FaultCode::Unreachable {
            // The site answered, and another one or a node did not.
            let message = format!("{}, tried for {spent} s", last.message);
            return Failure::new(code, message).with_hint(last.hint);
        }
        let message = format!("no answer from {site} in {spent} s: {}", last.message);
        let servers = Vec::from(self.servers.clone()).join(", ");
        let asked =
            format!("asked: {servers}; others: `federation context set --server HOST:PORT`");
        let hint = match effect {
            _ if !last.hint.is_empty() && !last.hint.starts_with("leader=") => last.hint,
            Effect::Reads if may_be_stale(method) => {
                format!("what any controller knew last: add --stale; {asked}")
            }
            Effect::Reads | Effect::Changes => asked,
        };
        Failure::new(code, message).with_hint(hint)
    }
}

#[cfg(test)]
mod tests;
