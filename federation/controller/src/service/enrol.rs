//! Enrolments: tokens that make machines nodes, for one or for many, and what comes of them.

use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::identity::Identity;
use fabric_quic::redeem;
use fabric_quic::token::TokenKind;
use federation_core::{
    AcceptNode, Command, EnrolNode, IssueNodesToken, IssueToken, RemoveToken, State,
    TokenKind as AgreedKind,
};
use specs::fault::{Fault, FaultCode};
use specs::id::{Incarnation, NodeId, TokenId};
use specs::node_names::NodeNames;
use specs::version::ClusterVersion;
use specs::wire::client::{Empty, NodeEnroll, NodesEnroll, TokenRemove, TokenView, TokenViews};
use specs::wire::join::{EnrolAccept, EnrolRequest};
use specs::wire::method::Method;

use crate::service::invitation::{addresses, digest, issue, key_of, token_id};
use crate::service::quota::check_version;
use crate::service::{ClientRequest, decode, encode};
use crate::shared::Shared;

/// So often an old machine would have to be started to be taken for a later life of the new one.
pub(crate) const LIVES_APART: u64 = 1_000_000;
/// Most nodes of one token.
const NODES_MAX: u32 = 100_000;

pub(crate) async fn answer(shared: &Arc<Shared>, asked: &ClientRequest) -> Result<Bytes, Fault> {
    if asked.method == Method::NodeEnroll {
        one(shared, asked).await
    } else if asked.method == Method::NodesEnroll {
        many(shared, asked).await
    } else if asked.method == Method::TokenRemove {
        remove(shared, asked).await
    } else {
        redeem(shared, asked).await
    }
}

async fn one(shared: &Arc<Shared>, asked: &ClientRequest) -> Result<Bytes, Fault> {
    let NodeEnroll { node, ttl } = decode(asked)?;
    let open = |token, key, expires_at| {
        let kind = AgreedKind::Enrol;
        let bound = node.to_string();
        Command::IssueToken(IssueToken { token, kind, key, bound, expires_at })
    };
    issue(shared, asked, TokenKind::Enrol, Some(node.to_string()), ttl, open).await
}

async fn many(shared: &Arc<Shared>, asked: &ClientRequest) -> Result<Bytes, Fault> {
    let NodesEnroll { names, nodes_max, ttl } = decode(asked)?;
    let invalid = |message: String| Fault::new(FaultCode::InvalidArgument, message);
    let names: NodeNames = names.parse().map_err(|error| invalid(format!("{error}")))?;
    let nodes_max = match (nodes_max, names.count()) {
        (0, None) => {
            let message = format!("there is no end to the names of `{names}`");
            return Err(invalid(message).with_hint("say how many nodes may enrol: --count N"));
        }
        (0, Some(count)) => count,
        (nodes_max, _) => nodes_max,
    };
    if nodes_max > NODES_MAX {
        let message = format!("one token enrols {NODES_MAX} nodes at most, and not {nodes_max}");
        return Err(invalid(message));
    }
    check_version(&shared.confirm().await?, "a token for many nodes", ClusterVersion::ENDINGS)?;
    let names = names.to_string();
    let open = |token, key, expires_at| {
        let names = names.clone();
        Command::IssueNodesToken(IssueNodesToken { token, key, names, nodes_max, expires_at })
    };
    issue(shared, asked, TokenKind::Enrol, Some(names.clone()), ttl, open).await
}

/// The tokens with which nodes may still enrol.
pub(crate) fn list(shared: &Shared, state: &State) -> Bytes {
    let now = shared.env.clock.wall();
    let views = state.tokens.iter().filter_map(|(id, token)| {
        let nodes_max = token.nodes_max.max(1);
        let nodes = token.nodes.max(u32::from(!token.used_by.0.is_empty()));
        let is_open = nodes < nodes_max && now <= token.expires_at;
        (token.kind == AgreedKind::Enrol && is_open).then(|| TokenView {
            token: *id,
            names: token.bound.clone(),
            nodes,
            nodes_max,
            expires_at: token.expires_at,
        })
    });
    encode(&TokenViews { revision: state.revision, tokens: views.collect() })
}

async fn remove(shared: &Arc<Shared>, asked: &ClientRequest) -> Result<Bytes, Fault> {
    let TokenRemove { token } = decode(asked)?;
    let state = shared.confirm().await?;
    check_version(&state, "removing a token", ClusterVersion::ENDINGS)?;
    let known = state.tokens.get(&token);
    let is_open = known.is_some_and(|it| it.kind == AgreedKind::Enrol && it.used_by.0.is_empty());
    if !is_open {
        let fault = Fault::new(FaultCode::NotFound, format!("there is no token {token}"));
        return Err(fault.with_hint("see `federation node token ls`"));
    }
    shared.propose(Command::RemoveToken(RemoveToken { token })).await?;
    Ok(encode(&Empty {}))
}

/// A node redeems an enrolment: it gets a certificate for the key it asked with.
async fn redeem(shared: &Arc<Shared>, asked: &ClientRequest) -> Result<Bytes, Fault> {
    let request: EnrolRequest = decode(asked)?;
    let state = shared.confirm().await?;
    let key = key_of(&state, request.token)?;
    let crypto = &shared.env.crypto;
    redeem::check_enrol(crypto, &key, &asked.exporter, &request)?;
    let identity = Identity::Agent { site: shared.site.clone(), node: request.node.clone() };
    let certificate = shared.authority.issue(&shared.env, &identity, &request.csr.0);
    let certificate =
        certificate.map_err(|error| Fault::new(FaultCode::InvalidArgument, error.to_string()))?;
    let incarnation = first_incarnation(&state, &request.node);
    shared.propose(accept(shared, &state, &request, incarnation)?).await?;
    tracing::info!(node = %request.node, "enrolled");
    let accept = redeem::enrol_accept(
        crypto,
        &key,
        &asked.exporter,
        &request,
        &certificate,
        shared.authority.certificate(),
        &addresses(&state),
    );
    Ok(encode(&EnrolAccept { incarnation, ..accept }))
}

/// After which life those of a new directory come: later than any of an old one, also of a machine that was
/// taken out and is started again.
fn first_incarnation(state: &State, node: &NodeId) -> Incarnation {
    let known = state.nodes.get(node).map(|node| node.incarnation).unwrap_or_default();
    let is_of_node = |it: &federation_core::Token| {
        it.kind == AgreedKind::Enrol && it.bound == node.as_str() && !it.used_by.0.is_empty()
    };
    if !state.tokens.values().any(is_of_node) {
        return known;
    }
    Incarnation(known.0.max(state.revision.0).saturating_add(LIVES_APART))
}

/// The command by which the node uses its token.
fn accept(
    shared: &Shared,
    state: &State,
    request: &EnrolRequest,
    incarnation: Incarnation,
) -> Result<Command, Fault> {
    let before = if state.version < ClusterVersion::ENDINGS { Incarnation(0) } else { incarnation };
    let token = request.token;
    let node = request.node.clone();
    let digest = digest(shared, &request.csr.0);
    let at = shared.env.clock.wall();
    let Some(many) = state.tokens.get(&token).filter(|token| token.nodes_max > 0) else {
        return Ok(Command::AcceptNode(AcceptNode { token, node, digest, at, before }));
    };
    let names = many.bound.parse::<NodeNames>();
    if !names.is_ok_and(|names| names.matches(node.as_str())) {
        let message = format!("the token was made for `{}`, not for `{node}`", many.bound);
        return Err(Fault::new(FaultCode::TokenInvalid, message)
            .with_hint("the machine's name counts, or what `gpu-agent run --node NAME` says"));
    }
    let member = member(shared, token, &node);
    Ok(Command::EnrolNode(EnrolNode { token, member, node, digest, at, before }))
}

/// Under which it is kept that the node used the token.
fn member(shared: &Shared, token: TokenId, node: &NodeId) -> TokenId {
    let text = format!("{token} {node}");
    token_id(shared.env.crypto.sha256(text.as_bytes()))
}
