//! Checks the routes to the controllers and the stores, and compares the clock with the leader's.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use fabric_quic::connection::{CallError, Connection};
use fabric_quic::endpoint::{ConnectError, Endpoint, EndpointConfig};
use fabric_quic::env::Env;
use fabric_quic::pki::{BACKDATE, Credentials};
use fabric_quic::pool::PROBE;
use fabric_quic::reach::Unreached;
use fabric_quic::redeem;
use fabric_quic::service::NoService;
use fabric_quic::token::Token;
use fabric_quic::trust::TrustStore;
use fabric_quic::verify::Expect;
use futures::future::join_all;
use gpu_agent_machine::error;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::{NodeId, SiteId};
use specs::unit::{Millis, Timestamp};
use specs::wire::method::Method;
use specs::wire::node::{NodeCheck, RoutesQuery, SiteRoutes};

use super::finding::CheckResult;

/// A larger difference confuses people who compare logs.
const CLOCK_GOOD: Millis = Millis(5_000);
const DIAL_TRIES: u32 = 3;
const CLOCK_ADVICE: &str =
    "synchronize the clocks of nodes and controllers: `timedatectl set-ntp true`";
const ROUTE_ADVICE: &str = "check that it runs, that its name resolves here, and that firewalls pass \
                            UDP to its port and back";

/// How a machine proves to its site who it is.
pub(crate) enum SiteAccess {
    Node(EnrolledNode),
    Token { token: Token, node: NodeId },
}

pub(crate) struct EnrolledNode {
    pub(crate) credentials: Credentials,
    pub(crate) site: SiteId,
    pub(crate) controllers: Vec<String>,
}

/// An endpoint for the checks alone. Controllers send nothing over its connections.
struct Dialer {
    endpoint: Endpoint,
    access: SiteAccess,
}

/// The leader's answer, and this machine's clock before and after the request.
struct TimedRoutes {
    routes: SiteRoutes,
    asked_at: Timestamp,
    answered_at: Timestamp,
}

/// The results for the controllers, the stores and the clock.
pub(super) async fn check(env: &Env, access: Option<SiteAccess>) -> [CheckResult; 3] {
    let Some(access) = access else {
        let why = "the machine is not enrolled; pass --token-file, which does not use up the token";
        return without_routes(
            CheckResult::skipped(NodeCheck::Controllers, why),
            "it needs a token",
        );
    };
    let dialer = match Dialer::bind(env, access) {
        Ok(dialer) => dialer,
        Err(fault) => {
            let result = CheckResult::bad(NodeCheck::Controllers, fault.message, ROUTE_ADVICE);
            return without_routes(result, "no controller has answered");
        }
    };
    let results = dialer.check().await;
    dialer.endpoint.shutdown("checked").await;
    results
}

fn without_routes(controllers: CheckResult, why: &str) -> [CheckResult; 3] {
    [
        controllers,
        CheckResult::skipped(NodeCheck::Stores, why),
        CheckResult::skipped(NodeCheck::Clock, why),
    ]
}

impl Dialer {
    fn bind(env: &Env, access: SiteAccess) -> Result<Self, Fault> {
        let trust = TrustStore::new();
        let mut credentials = None;
        if let SiteAccess::Node(node) = &access {
            trust.trust(&node.site, node.credentials.ca()).map_err(error::internal)?;
            credentials = Some(node.credentials.clone());
        }
        let listen = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let config = EndpointConfig { listen, credentials, trust: Arc::new(trust) };
        let endpoint = Endpoint::bind(env, config, Arc::new(NoService)).map_err(error::internal)?;
        Ok(Self { endpoint, access })
    }

    async fn check(&self) -> [CheckResult; 3] {
        let known = match &self.access {
            SiteAccess::Node(node) => &node.controllers,
            SiteAccess::Token { token, .. } => &token.addresses,
        };
        let mut reached = self.reach_all(known).await;
        let Some(connection) = reached.iter().flatten().next() else {
            return unreachable(&reached);
        };
        let timed = match self.ask(connection).await {
            Ok(timed) => timed,
            Err(fault) => return unanswered(&reached, &fault),
        };
        let mut others = timed.routes.controllers.clone();
        others.retain(|address| !known.contains(address));
        reached.extend(self.reach_all(&others).await);
        // A controller below site version 19 takes this connection for the agent's own.
        reached.iter().flatten().for_each(|connection| connection.close("checked"));
        [controllers(&reached), self.stores(&timed.routes.stores).await, timed.clock()]
    }

    async fn reach_all(&self, addresses: &[String]) -> Vec<Result<Connection, Unreached>> {
        let expect = match &self.access {
            SiteAccess::Node(node) => Expect::Controller { site: node.site.clone() },
            SiteAccess::Token { token, .. } => Expect::Pin(token.pin),
        };
        join_all(addresses.iter().map(|address| self.reach(address, &expect))).await
    }

    /// A handshake on a busy machine can time out once.
    async fn reach(&self, address: &str, expect: &Expect) -> Result<Connection, Unreached> {
        for _ in 1..DIAL_TRIES {
            match self.endpoint.reach(address, expect, PROBE).await {
                Err(Unreached { error: ConnectError::Timeout, .. }) => {}
                result => return result,
            }
        }
        self.endpoint.reach(address, expect, PROBE).await
    }

    async fn ask(&self, connection: &Connection) -> Result<TimedRoutes, Fault> {
        let env = self.endpoint.env();
        let enrolment = match &self.access {
            SiteAccess::Node(_) => None,
            SiteAccess::Token { token, node } => {
                Some(redeem::enrol_request(&env.crypto, token, &connection.exporter(), node, &[]))
            }
        };
        let asked_at = env.clock.wall();
        let answer = connection.call(Method::NodeRoutes, RoutesQuery { enrolment }.encode(), None);
        let answer = answer.await.map_err(CallError::into_fault)?;
        let routes = SiteRoutes::decode(&answer).map_err(error::internal)?;
        Ok(TimedRoutes { routes, asked_at, answered_at: env.clock.wall() })
    }

    /// A store is no controller, so each handshake ends with a refusal. That proves the route too.
    async fn stores(&self, addresses: &[String]) -> CheckResult {
        if addresses.is_empty() {
            return CheckResult::skipped(NodeCheck::Stores, "no store of the site is up");
        }
        let mut failed = self.reach_all(addresses).await.into_iter().filter_map(Result::err);
        match failed.find(|unreached| !unreached.is_refusal()) {
            Some(unreached) => {
                CheckResult::bad(NodeCheck::Stores, unreached.to_string(), ROUTE_ADVICE)
            }
            None => {
                CheckResult::ok(NodeCheck::Stores, format!("{0} of {0} answer", addresses.len()))
            }
        }
    }
}

impl TimedRoutes {
    fn clock(&self) -> CheckResult {
        let ahead = self.asked_at.0.saturating_sub(self.routes.at.0);
        let behind = self.routes.at.0.saturating_sub(self.answered_at.0);
        let apart = Millis(ahead.max(behind));
        if apart <= CLOCK_GOOD {
            return CheckResult::ok(NodeCheck::Clock, "it agrees with the leader's");
        }
        let direction = if ahead > 0 { "ahead of" } else { "behind" };
        let detail = format!("it is {} s {direction} the leader's", apart.0 / 1_000);
        // New certificates and proofs would not be valid yet on one of the machines.
        if apart >= BACKDATE {
            return CheckResult::bad(NodeCheck::Clock, detail, CLOCK_ADVICE);
        }
        CheckResult::warn(NodeCheck::Clock, detail, CLOCK_ADVICE)
    }
}

/// At least one controller has answered.
fn controllers(reached: &[Result<Connection, Unreached>]) -> CheckResult {
    let detail = format!("{} of {} answer", reached.iter().flatten().count(), reached.len());
    match reached.iter().find_map(|it| it.as_ref().err()) {
        None => CheckResult::ok(NodeCheck::Controllers, detail),
        Some(error) => {
            CheckResult::warn(NodeCheck::Controllers, format!("{detail}: {error}"), ROUTE_ADVICE)
        }
    }
}

/// No controller has accepted a connection.
fn unreachable(reached: &[Result<Connection, Unreached>]) -> [CheckResult; 3] {
    let first = reached.iter().find_map(|it| it.as_ref().err());
    let detail = first.map_or_else(|| "no address is known".into(), ToString::to_string);
    if first.is_some_and(|it| it.error.is_outside_validity()) {
        let why = "the clock is wrong";
        let detail = "the controller's certificate is not valid at this machine's time";
        return [
            CheckResult::skipped(NodeCheck::Controllers, why),
            CheckResult::skipped(NodeCheck::Stores, why),
            CheckResult::bad(NodeCheck::Clock, detail, CLOCK_ADVICE),
        ];
    }
    let advice = if first.is_some_and(Unreached::is_refusal) {
        "enrol the machine with a new token of this site: `federation node add NODE`"
    } else {
        ROUTE_ADVICE
    };
    without_routes(
        CheckResult::bad(NodeCheck::Controllers, detail, advice),
        "no controller has answered",
    )
}

/// A controller has accepted a connection, but has not listed the routes.
fn unanswered(reached: &[Result<Connection, Unreached>], fault: &Fault) -> [CheckResult; 3] {
    let of_token = [FaultCode::TokenInvalid, FaultCode::TokenExpired, FaultCode::TokenUsed];
    if of_token.contains(&fault.code) {
        let advice = "create a new token: `federation node add NODE`";
        let result = CheckResult::bad(NodeCheck::Controllers, &fault.message, advice);
        return without_routes(result, "it needs a valid token");
    }
    if fault.code == FaultCode::Unimplemented {
        return without_routes(controllers(reached), "it needs a later release of the controllers");
    }
    without_routes(controllers(reached), &format!("the leader has not answered: {}", fault.message))
}
