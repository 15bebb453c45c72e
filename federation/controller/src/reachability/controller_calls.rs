//! Calls to the other controllers of the site, and through them to agents and peers that this one
//! does not reach.

use bytes::Bytes;
use fabric_quic::connection::{CallError, CallOptions};
use fabric_quic::pool::class_of;
use fabric_quic::verify::Expect;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, NodeId, SiteId};
use specs::unit::Millis;
use specs::wire::client::Empty;
use specs::wire::method::{Method, Plane};

use crate::reachability::peer_calls::call_directly;
use crate::shared::Shared;

specs::message! {
    /// A call that a fellow controller is to make. Exactly one of `node` and `peer` is there.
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
    /// The controllers of the site that one reaches.
    pub struct ReachedControllers {
        1 => controllers: Vec<ControllerId>,
    }
}

/// How long the others may take to answer one who is asked whom it reaches.
const REACH_SPAN: Millis = Millis(3_000);

/// Tells whom this controller reaches, by a look at each.
pub(crate) async fn answer_reach(shared: &Shared) -> Result<Bytes, Fault> {
    let fellows = fellows(shared);
    let look = |(id, address): &(ControllerId, String)| {
        let id = *id;
        let address = address.clone();
        async move {
            let expect = Expect::Member { site: shared.site.clone(), id };
            let dialed = shared.pool.get(&address, &expect, class_of(Method::Reach));
            let connection = shared.env.timeout(REACH_SPAN, dialed).await.ok()?.ok()?;
            let status = (Method::ControllerStatus, Empty {}.encode());
            let answer = connection.call(status.0, status.1, Some(REACH_SPAN)).await;
            answer.is_ok().then_some(id)
        }
    };
    let asked = futures::future::join_all(fellows.iter().map(look));
    let asked = shared.env.timeout(REACH_SPAN, asked).await.unwrap_or_default();
    let controllers = asked.into_iter().flatten().collect();
    Ok(ReachedControllers { controllers }.encode().into())
}

/// Calls one controller of the site.
pub(crate) async fn call_fellow(
    shared: &Shared,
    (id, address): (ControllerId, &str),
    carried: Method,
    (method, body): (Method, Vec<u8>),
    span: Millis,
) -> Result<Bytes, CallError> {
    let expect = Expect::Member { site: shared.site.clone(), id };
    let options = CallOptions { deadline: Some(span), ..CallOptions::default() };
    shared.pool.call(address, &expect, class_of(carried), method, body, options).await
}

/// Has one fellow controller make a call.
pub(crate) async fn pass_on(
    shared: &Shared,
    fellow: (ControllerId, &str),
    message: &PassOn,
    span: Millis,
) -> Result<Bytes, CallError> {
    let call = (Method::PassOn, message.encode());
    call_fellow(shared, fellow, message.method, call, span).await
}

/// The other controllers of the site, with their addresses.
pub(crate) fn fellows(shared: &Shared) -> Vec<(ControllerId, String)> {
    let members = shared.group.members().into_iter();
    members.filter(|it| it.id != shared.id).map(|it| (it.id, it.address)).collect()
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
    let fellows = fellows(shared);
    let mut calls: FuturesUnordered<_> = fellows
        .iter()
        .map(|(id, address)| pass_on(shared, (*id, address.as_str()), &message, span))
        .collect();
    while let Some(outcome) = calls.next().await {
        match outcome {
            Ok(answer) => return Ok(answer),
            Err(CallError::Fault(fault)) if !is_no_help(&fault) => return Err(fault),
            Err(CallError::Fault(_) | CallError::Unreachable(_)) => {}
            Err(CallError::Unknown(why)) => last = why,
        }
    }
    Err(Fault::new(FaultCode::Unreachable, last))
}

/// True if a fault is the fellow controller's own, and not the answer of the agent.
fn is_no_help(fault: &Fault) -> bool {
    fault.code.is_retryable() || fault.code == FaultCode::Unimplemented
}

async fn call_connected(
    shared: &Shared,
    node: &NodeId,
    method: Method,
    body: Bytes,
    span: Millis,
) -> Result<Bytes, CallError> {
    let agent = shared.connected.agents.get(node).ok_or_else(|| {
        CallError::Unreachable(format!("the agent of node {node} is not connected"))
    })?;
    agent.call(method, body, Some(span)).await
}

/// Makes a call for a fellow controller, without a further one between.
pub(crate) async fn answer(shared: &Shared, body: &[u8], span: Millis) -> Result<Bytes, Fault> {
    let invalid = |why: String| Fault::new(FaultCode::InvalidArgument, why);
    let it = PassOn::decode(body)
        .map_err(|error| invalid(format!("the request cannot be read: {error}")))?;
    let method = it.method;
    let plane = it.method.plane();
    if let Some(node) = it.node.filter(|_| plane == Plane::Node) {
        let called = call_connected(shared, &node, method, it.body.0.into(), span).await;
        return called.map_err(CallError::into_fault);
    }
    if let Some(peer) = it.peer.filter(|_| plane == Plane::Peer) {
        return call_directly(shared, &peer, method, it.body.0.into(), span).await;
    }
    Err(invalid(format!("{method} is not passed on")))
}
