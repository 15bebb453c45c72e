//! Asks a replica whether it is ready.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use fabric_quic::env::Env;
use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;

use super::health::ProbeResult;
use super::link::{ReplicaAnswer, ReplicaLink};

const PROBE_SPAN: Millis = Millis(10_000);
/// After a longer or a slower body, the connection is closed.
const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_SPAN: Millis = Millis(500);

/// Without a path, the probe only connects.
pub(super) async fn probe(
    env: &Env,
    link: &Arc<ReplicaLink>,
    path: &str,
    has_requests: impl Fn() -> bool,
) -> ProbeResult {
    if path.is_empty() {
        return link.connect().await.map_or_else(unconnected, |_| ProbeResult::Passed);
    }
    let answer = env.timeout(PROBE_SPAN, Box::pin(get(link, path))).await;
    let ReplicaAnswer { response, connection } = match answer {
        Ok(Ok(answer)) => answer,
        Ok(Err(result)) => return result,
        Err(_) => return ProbeResult::Silent,
    };
    let status = response.status();
    let body = to_bytes(Body::new(response.into_body()), BODY_BYTES_MAX);
    let is_read = matches!(env.timeout(BODY_SPAN, body).await, Ok(Ok(_)));
    // A server with one thread accepts a request's connection only after this one has closed.
    if is_read && !has_requests() {
        connection.release();
    }
    if status.is_success() || status.is_redirection() {
        return ProbeResult::Passed;
    }
    let may_be_host = [400, 403, 421].contains(&status.as_u16());
    let advice = if may_be_host { link.headers.refusal_advice() } else { "" };
    ProbeResult::Failed(format!("it answers `GET {path}` with status {}{advice}", status.as_u16()))
}

/// A store or a node is at its limit of streams. The replica's open connections still work.
pub(super) fn is_at_limit(fault: &Fault) -> bool {
    fault.code == FaultCode::Unplaceable
}

async fn get(link: &Arc<ReplicaLink>, path: &str) -> Result<ReplicaAnswer, ProbeResult> {
    if let Some(idle) = link.take_any()
        && let Ok(answer) = link.send_on(idle, request(link, path)).await
    {
        return Ok(answer);
    }
    let connection = link.connect().await.map_err(unconnected)?;
    let sent = link.send_on(connection, request(link, path)).await;
    sent.map_err(|it| ProbeResult::Failed(format!("`GET {path}` has failed: {}", it.fault.message)))
}

fn request(link: &ReplicaLink, path: &str) -> Request<Body> {
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = path.parse().unwrap_or_default();
    *request.headers_mut() = link.headers.of_probe();
    request
}

fn unconnected(fault: Fault) -> ProbeResult {
    if is_at_limit(&fault) || fault.code == FaultCode::Timeout {
        return ProbeResult::Silent;
    }
    let advice =
        if fault.code == FaultCode::NotFound { "; a server must use `$MASTER_PORT`" } else { "" };
    ProbeResult::Unreachable(format!("{}{advice}", fault.message))
}
