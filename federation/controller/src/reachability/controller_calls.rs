//! Calls to the other controllers of the site, and calls that they relay to agents and peers that
//! this controller cannot reach.

use bytes::Bytes;
use fabric_quic::connection::{CallError, CallOptions, Connection};
use fabric_quic::pool::class_of;
use fabric_quic::verify::Expect;
use federation_core::{KeyCheck, KeyHolder, check_node_key, is_key_listed};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, NodeId, SiteId};
use specs::unit::Millis;
use specs::wire::client::Empty;
use specs::wire::method::{Method, Plane};

use crate::reachability::peer_calls::call_directly;
use crate::request::decode;
use crate::shared::Shared;

specs::message! {
    /// A call for another controller to relay. Exactly one of `node` and `peer` is set.
    pub struct PassOn {
        1 => method: Method,
        2 => body: Blob,
        /// To the agent of this node.
        3 => node: Option<NodeId>,
        /// To any controller of this site.
        4 => peer: Option<SiteId>,
    }
}

specs::message! {
    /// The controllers of the site that the answering controller reaches.
    pub struct ReachedControllers {
        1 => controllers: Vec<ControllerId>,
    }
}

/// How long a reachability check waits for the other controllers.
const REACH_TIMEOUT: Millis = Millis(3_000);

/// Another controller of this site.
#[derive(Debug, Clone)]
pub(crate) struct OtherController {
    pub(crate) id: ControllerId,
    pub(crate) address: String,
}

/// Probes each other controller, and reports the ones that answer.
pub(crate) async fn answer_reach(shared: &Shared) -> Result<Bytes, Fault> {
    let others = other_controllers(shared);
    let probes = futures::future::join_all(others.iter().map(|other| probe(shared, other)));
    let reached = shared.env.timeout(REACH_TIMEOUT, probes).await.unwrap_or_default();
    let controllers = reached.into_iter().flatten().collect();
    Ok(ReachedControllers { controllers }.encode().into())
}

async fn probe(shared: &Shared, other: &OtherController) -> Option<ControllerId> {
    let expect = Expect::Member { site: shared.site.clone(), id: other.id };
    let dialed = shared.pool.get(&other.address, &expect, class_of(Method::Reach));
    let connection = shared.env.timeout(REACH_TIMEOUT, dialed).await.ok()?.ok()?;
    let answer =
        connection.call(Method::ControllerStatus, Empty {}.encode(), Some(REACH_TIMEOUT)).await;
    answer.is_ok().then_some(other.id)
}

pub(crate) async fn call_controller(
    shared: &Shared,
    other: &OtherController,
    method: Method,
    body: Vec<u8>,
    span: Millis,
) -> Result<Bytes, CallError> {
    call_carrying(shared, other.id, &other.address, method, method, body, span).await
}

/// As [`call_controller`], for a secret: the other end must have the key that the state lists.
pub(crate) async fn call_member(
    shared: &Shared,
    other: &OtherController,
    method: Method,
    body: Vec<u8>,
    span: Millis,
) -> Result<Bytes, CallError> {
    let OtherController { id, address } = other;
    let expect = Expect::Member { site: shared.site.clone(), id: *id };
    let dialed = shared.pool.get(address, &expect, class_of(method));
    let Ok(Ok(connection)) = shared.env.timeout(span.min(REACH_TIMEOUT), dialed).await else {
        return Err(CallError::Unreachable(format!("cannot connect to {address}")));
    };
    let is_member = connection.peer_key().is_some_and(|key| {
        let state = shared.group.state();
        state.controllers.contains(id) && is_key_listed(&state, &KeyHolder::Controller(*id), key.id)
    });
    if !is_member {
        return Err(CallError::Unreachable(format!("{address} lacks the key of controller {id}")));
    }
    connection.call(method, body, Some(span)).await
}

/// Calls `method` on another controller, over the class of connection that suits `carried`: the
/// method of the request that this call wraps.
pub(crate) async fn call_carrying(
    shared: &Shared,
    id: ControllerId,
    address: &str,
    carried: Method,
    method: Method,
    body: Vec<u8>,
    span: Millis,
) -> Result<Bytes, CallError> {
    let expect = Expect::Member { site: shared.site.clone(), id };
    let options = CallOptions { deadline: Some(span), ..CallOptions::default() };
    shared.pool.call(address, &expect, class_of(carried), method, body, options).await
}

/// Relays a call through another controller.
pub(crate) async fn relay(
    shared: &Shared,
    through: &OtherController,
    message: &PassOn,
    span: Millis,
) -> Result<Bytes, CallError> {
    let OtherController { id, address } = through;
    call_carrying(shared, *id, address, message.method, Method::PassOn, message.encode(), span)
        .await
}

pub(crate) fn other_controllers(shared: &Shared) -> Vec<OtherController> {
    let others = shared.group.members().into_iter().filter(|member| member.id != shared.id);
    others.map(|member| OtherController { id: member.id, address: member.address }).collect()
}

/// Calls the agent of a node, through whichever controllers it is connected to.
pub(crate) async fn call_agent(
    shared: &Shared,
    node: &NodeId,
    method: Method,
    body: Vec<u8>,
    span: Millis,
) -> Result<Bytes, Fault> {
    let mut last = match call_connected(shared, node, method, body.clone().into(), span).await {
        Err(CallError::Unreachable(why) | CallError::Unknown(why)) => why,
        Ok(answer) => return Ok(answer),
        Err(CallError::Fault(fault)) => return Err(fault),
    };
    let message = PassOn { method, body: Blob(body), node: Some(node.clone()), peer: None };
    let others = other_controllers(shared);
    let mut calls: FuturesUnordered<_> =
        others.iter().map(|other| relay(shared, other, &message, span)).collect();
    while let Some(outcome) = calls.next().await {
        match outcome {
            Ok(answer) => return Ok(answer),
            Err(CallError::Fault(fault)) if !is_relay_fault(&fault) => return Err(fault),
            Err(CallError::Fault(_) | CallError::Unreachable(_)) => {}
            Err(CallError::Unknown(why)) => last = why,
        }
    }
    Err(Fault::new(FaultCode::Unreachable, last))
}

/// True if a fault comes from the relaying controller, not from the agent.
fn is_relay_fault(fault: &Fault) -> bool {
    fault.code.is_retryable() || fault.code == FaultCode::Unimplemented
}

async fn call_connected(
    shared: &Shared,
    node: &NodeId,
    method: Method,
    body: Bytes,
    span: Millis,
) -> Result<Bytes, CallError> {
    let agent = agent_connection(shared, node).ok_or_else(|| {
        CallError::Unreachable(format!("the agent of node {node} is not connected"))
    })?;
    agent.call(method, body, Some(span)).await
}

/// The newest connection with the node's agent. A removed machine may connect under the same name.
fn agent_connection(shared: &Shared, node: &NodeId) -> Option<Connection> {
    let state = shared.group.state();
    shared.connected.agents.list(node).into_iter().rfind(|connection| {
        let check = connection.peer_key().map(|key| check_node_key(&state, node, key.id));
        matches!(check, Some(KeyCheck::Known | KeyCheck::Unrecorded))
    })
}

/// Relays a call for another controller. It is not relayed a second time.
pub(crate) async fn answer(shared: &Shared, body: &[u8], span: Millis) -> Result<Bytes, Fault> {
    let PassOn { method, body, node, peer } = decode(body)?;
    if let Some(node) = node.filter(|_| method.plane() == Plane::Node) {
        let called = call_connected(shared, &node, method, body.0.into(), span).await;
        return called.map_err(CallError::into_fault);
    }
    if let Some(peer) = peer.filter(|_| method.plane() == Plane::Peer) {
        return call_directly(shared, &peer, method, body.0.into(), span).await;
    }
    Err(Fault::new(FaultCode::InvalidArgument, format!("{method} is not passed on")))
}
