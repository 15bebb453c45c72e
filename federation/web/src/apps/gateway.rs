//! Routes each request by its host: to the page, or through admission to a replica.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, Version, header};
use axum::response::Response;
use fabric_quic::env::Env;
use hyper::service::Service;
use hyper::upgrade::OnUpgrade;
use hyper_util::service::TowerToHyperService;
use prometheus::Registry;
use specs::fault::FaultCode;
use specs::id::{EndpointLabel, JobId, UserId};
use specs::wire::client::PASS_SPAN;

use super::access::{EndpointAccess, Visitor, error_response};
use super::delivery::Delivery;
use super::headers;
use super::metrics::{CountedRequest, GatewayMetrics, RequestOutcome};
use crate::browser::Cookie;
use crate::error::{ApiError, ApiResult};
use crate::limits::RequestGuard;
use crate::replicas::{ReplicaAnswer, ReplicaFilter, ReplicaSlot};
use crate::request::{ServerState, discard};

/// How often a replica is chosen for a request that could not be sent.
const TRIES_MAX: usize = 8;

pub(crate) struct Gateway {
    env: Env,
    server: Arc<ServerState>,
    visitors: EndpointAccess,
    metrics: GatewayMetrics,
}

specs::collections!(Gateway: visitors);

/// A request that a job has begun to answer.
struct Exchange {
    answer: ReplicaAnswer,
    slot: ReplicaSlot,
    guard: RequestGuard,
    /// The visitor's connection, if the job has accepted a WebSocket.
    upgrade: Option<OnUpgrade>,
}

impl ReplicaFilter for Visitor {
    fn admits(&self, _: JobId, submitter: Option<&UserId>) -> bool {
        self.may_enter(submitter)
    }

    fn sees_reasons(&self) -> bool {
        self.is_signed_in() && !self.is_invited()
    }

    fn preferred(&self) -> Option<JobId> {
        self.replica
    }
}

impl Gateway {
    pub(crate) fn new(server: &Arc<ServerState>) -> Self {
        Self {
            env: server.access.env(),
            server: server.clone(),
            visitors: EndpointAccess::new(server.clone()),
            metrics: GatewayMetrics::new().expect("the names of the metrics are valid"),
        }
    }

    pub(crate) fn registry(&self) -> Registry {
        self.metrics.registry.clone()
    }

    /// No request for a host under the apps domain reaches `page`, and no other one reaches a job.
    pub(crate) fn in_front_of(self: Arc<Self>, page: Router) -> Router {
        Router::new().fallback(move |request: Request| Box::pin(self.route(page, request)))
    }

    async fn route(self: Arc<Self>, page: Router, request: Request) -> Response {
        let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
        let label = self.server.apps_domain.as_ref().and_then(|domain| domain.label_of(host?));
        if let Some(label) = label {
            return Box::pin(self.serve(&label, request)).await;
        }
        let answering = TowerToHyperService::new(page).call(request);
        let Ok(response) = answering.await;
        response
    }

    async fn serve(&self, label: &str, request: Request) -> Response {
        let counted = self.metrics.begin_request();
        let (mut parts, body) = request.into_parts();
        let (label, visitor) = match Box::pin(self.admit(label, &mut parts)).await {
            Ok(admitted) => admitted,
            Err(response) => {
                counted.end(RequestOutcome::NotAdmitted);
                discard(&self.env, body.into_data_stream());
                return *response;
            }
        };
        let request_headers = parts.headers.clone();
        let sent = tokio::select! {
            sent = Box::pin(self.forward(&label, &visitor, parts, body)) => sent,
            () = visitor.ended() => {
                let error = ApiError::new(FaultCode::TokenInvalid, "the key or the sign-in has ended");
                return error_response(&request_headers, &error);
            }
        };
        match sent {
            Ok(exchange) => self.deliver(exchange, &visitor, counted),
            Err(error) => {
                let is_sent = error.status() == StatusCode::BAD_GATEWAY;
                counted.end(if is_sent {
                    RequestOutcome::Broken
                } else {
                    RequestOutcome::Unavailable
                });
                error_response(&request_headers, &error)
            }
        }
    }

    async fn admit(
        &self,
        label: &str,
        parts: &mut Parts,
    ) -> Result<(EndpointLabel, Visitor), Box<Response>> {
        let label = check_request(label, parts)
            .map_err(|error| Box::new(error_response(&parts.headers, &error)))?;
        let visitor = self.visitors.admit(&label, parts).await?;
        Ok((label, visitor))
    }

    async fn forward(
        &self,
        label: &EndpointLabel,
        visitor: &Visitor,
        mut parts: Parts,
        body: Body,
    ) -> ApiResult<Exchange> {
        let upgrade = parts.extensions.remove::<OnUpgrade>();
        let upgrade = upgrade.filter(|_| headers::asks_for_web_socket(&parts));
        let address = self.server.caller_address(&parts);
        headers::prepare_request(&mut parts, &address, self.server.browser.is_https);
        let extensions = std::mem::take(&mut parts.extensions);
        let mut request = Request::from_parts(parts, body);
        let mut tries = 0;
        let refusal = loop {
            let slot = match self.server.replicas.choose(label, "", visitor).await {
                Ok(slot) => slot,
                Err(reason) => break unavailable(reason),
            };
            // Only a visitor who may enter a job uses the share of that job's account.
            let guard = match self.server.access.limits.admit_visitor(slot.account(), &extensions) {
                Ok(guard) => guard,
                Err(error) => break error,
            };
            let failure = match slot.send(request).await {
                Ok(answer) => return Exchange { answer, slot, guard, upgrade }.checked(),
                Err(failure) => *failure,
            };
            let reason = failure.fault.message;
            request = failure.unsent.ok_or_else(|| unanswered(slot.job(), &reason))?;
            tries += 1;
            if tries == TRIES_MAX {
                break unavailable(format!("cannot connect to {}: {reason}", slot.job()));
            }
        };
        discard(&self.env, request.into_body().into_data_stream());
        Err(refusal)
    }

    fn deliver(&self, exchange: Exchange, visitor: &Visitor, counted: CountedRequest) -> Response {
        let Exchange { answer, slot, guard, upgrade } = exchange;
        let ReplicaAnswer { mut response, connection } = answer;
        let job = slot.job();
        let delivery = Delivery { env: self.env.clone(), slot, connection, counted };
        // A new response has HTTP/1.1, so a body without a length is sent in chunks.
        let mut reply = Response::new(Body::empty());
        *reply.status_mut() = response.status();
        *reply.headers_mut() = std::mem::take(response.headers_mut());
        headers::prepare_response(reply.headers_mut(), upgrade.is_some());
        visitor.clean_response(reply.headers_mut());
        if visitor.is_signed_in() && visitor.replica != Some(job) {
            let browser = &self.server.browser;
            browser.write(reply.headers_mut(), Cookie::Replica, &job.to_string(), PASS_SPAN);
        }
        if let Some(upgrade) = upgrade {
            delivery.web_socket(upgrade, hyper::upgrade::on(response), guard, visitor.ended());
            return reply;
        }
        *reply.body_mut() = delivery.body(Body::new(response.into_body()), visitor.ended());
        guard.hold_until_sent(reply)
    }
}

impl Exchange {
    fn checked(mut self) -> ApiResult<Self> {
        if self.answer.response.status() != StatusCode::SWITCHING_PROTOCOLS {
            self.upgrade = None;
        } else if self.upgrade.is_none() {
            return Err(unanswered(
                self.slot.job(),
                "it has switched protocols without being asked",
            ));
        }
        Ok(self)
    }
}

fn check_request(label: &str, parts: &Parts) -> ApiResult<EndpointLabel> {
    if parts.version < Version::HTTP_11 {
        return Err(ApiError::invalid(
            "the request uses HTTP/1.0, which would hide a broken response",
        )
        .with_hint("use HTTP/1.1; for nginx, set `proxy_http_version 1.1`")
        .with_status(StatusCode::HTTP_VERSION_NOT_SUPPORTED));
    }
    // The answer to TRACE would have the attempt's secret.
    if parts.method == Method::CONNECT || parts.method == Method::TRACE {
        return Err(ApiError::invalid(format!("an endpoint does not take {}", parts.method))
            .with_status(StatusCode::METHOD_NOT_ALLOWED));
    }
    EndpointLabel::new(label).map_err(|_| {
        ApiError::new(FaultCode::NotFound, "no endpoint can have this host name")
            .with_hint("`federation endpoint ls` lists the addresses")
    })
}

fn unavailable(reason: String) -> ApiError {
    let (first, rest) = reason.split_once("; ").unwrap_or((&reason, ""));
    ApiError::new(FaultCode::Unreachable, first).with_hint(rest)
}

fn unanswered(job: JobId, reason: &str) -> ApiError {
    ApiError::new(FaultCode::OutcomeUnknown, format!("{job} has not answered: {reason}"))
        .with_hint("it may have received the request; see the job's output")
        .with_status(StatusCode::BAD_GATEWAY)
}
