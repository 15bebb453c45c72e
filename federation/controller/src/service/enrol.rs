//! Enrolment: issues, lists, removes and redeems the tokens with which machines become nodes.

use std::sync::Arc;

use fabric_quic::identity::Identity;
use fabric_quic::redeem;
use fabric_quic::token::TokenKind;
use federation_core::{
    AcceptNode, Command, EnrolNode, IssueNodesToken, IssueToken, KeyHolder, RemoveToken, State,
    TokenKind as AgreedKind, check_role, long_report_interval,
};
use specs::fault::{Fault, FaultCode};
use specs::id::{Incarnation, NodeId, TokenId};
use specs::node_names::NodeNames;
use specs::version::ClusterVersion;
use specs::wire::client::{
    Empty, NodeEnroll, NodesEnroll, TokenIssued, TokenRemove, TokenView, TokenViews,
};
use specs::wire::engine::ENGINE_NAME_LEN_MAX;
use specs::wire::join::{EnrolAccept, EnrolRequest};
use specs::wire::node::{RoutesQuery, SiteRoutes};

use crate::access::audited;
use crate::request::ClientRequest;
use crate::service::invitation::{addresses, digest, issue, key_of, token_id};
use crate::service::login::record_issued_key;
use crate::service::request_tokens;
use crate::shared::Shared;

/// The gap between the incarnations of an old machine and its successor. The old one would have to
/// restart this often to be mistaken for the new one.
pub(crate) const INCARNATION_GAP: u64 = 1_000_000;
/// Most nodes of one token.
const NODES_MAX: u32 = 100_000;
/// With more tokens, a search for each enrolment costs too much, and every node is given the gap.
const SEARCHED_TOKENS_MAX: usize = 2_000;

pub(crate) async fn one(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    NodeEnroll { node, ttl, is_engine }: NodeEnroll,
) -> Result<TokenIssued, Fault> {
    let state = shared.confirm().await?;
    if is_engine {
        state.version.require(ClusterVersion::ENGINES, "an engine")?;
        if node.as_str().len() > ENGINE_NAME_LEN_MAX {
            let message =
                format!("the name of an engine has at most {ENGINE_NAME_LEN_MAX} characters");
            return Err(Fault::new(FaultCode::InvalidArgument, message));
        }
    }
    check_role(&state, &node, is_engine)?;
    let kind = if is_engine { AgreedKind::EnrolEngine } else { AgreedKind::Enrol };
    let name = node.to_string();
    issue(shared, request, TokenKind::Enrol, Some(name.clone()), ttl, |token, key, expires_at| {
        Command::IssueToken(IssueToken { token, kind, key, bound: name, expires_at })
    })
    .await
}

pub(crate) async fn many(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    NodesEnroll { names, nodes_max, ttl }: NodesEnroll,
) -> Result<TokenIssued, Fault> {
    let names = names
        .parse::<NodeNames>()
        .map_err(|error| Fault::new(FaultCode::InvalidArgument, error.to_string()))?;
    let nodes_max = match (nodes_max, names.count()) {
        (0, None) => {
            let message = format!("`{names}` matches an unlimited number of names");
            return Err(Fault::new(FaultCode::InvalidArgument, message)
                .with_hint("say how many nodes may enrol: --count N"));
        }
        (0, Some(count)) => count,
        (nodes_max, _) => nodes_max,
    };
    if nodes_max > NODES_MAX {
        let message = format!("one token enrols {NODES_MAX} nodes at most, and not {nodes_max}");
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    shared.confirm().await?.version.require(ClusterVersion::ENDINGS, "a token for many nodes")?;
    let names = names.to_string();
    issue(shared, request, TokenKind::Enrol, Some(names.clone()), ttl, |token, key, expires_at| {
        Command::IssueNodesToken(IssueNodesToken { token, key, names, nodes_max, expires_at })
    })
    .await
}

/// The tokens with which nodes may still enrol.
pub(crate) fn list(shared: &Shared, state: &State) -> TokenViews {
    let now = shared.env.clock.wall();
    let views = state.tokens.iter().filter_map(|(id, token)| {
        let nodes_max = token.nodes_max.max(1);
        let nodes = token.nodes.max(u32::from(!token.used_by.0.is_empty()));
        // A token for many nodes also enrols them again after a reinstallation.
        let is_open = (token.nodes_max > 0 || nodes == 0) && now <= token.expires_at;
        (token.kind != AgreedKind::Invite && is_open).then(|| TokenView {
            token: *id,
            names: token.bound.clone(),
            nodes,
            nodes_max,
            expires_at: token.expires_at,
        })
    });
    TokenViews { revision: state.revision, tokens: views.collect() }
}

pub(crate) async fn remove(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    TokenRemove { token }: TokenRemove,
) -> Result<Empty, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::ENDINGS, "removing a token")?;
    let known = state.tokens.get(&token);
    let is_open = known.is_some_and(|it| it.kind != AgreedKind::Invite && it.used_by.0.is_empty());
    if !is_open {
        let fault = Fault::new(FaultCode::NotFound, format!("there is no token {token}"));
        return Err(fault.with_hint("see `federation node token ls`"));
    }
    audited::propose(shared, request, Command::RemoveToken(RemoveToken { token })).await?;
    Ok(Empty {})
}

/// Redeems an enrolment token: issues a certificate for the key in the node's request.
pub(crate) async fn redeem(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: EnrolRequest,
) -> Result<EnrolAccept, Fault> {
    let state = shared.confirm_for_agent().await?;
    let node_request = request_tokens::request_of(args.token);
    let key = match node_request {
        Some(id) => request_tokens::key(shared, id),
        None => key_of(&state, args.token)?,
    };
    let crypto = &shared.env.crypto;
    redeem::check_enrol(crypto, &key, &request.exporter, &args)?;
    let identity = Identity::Agent { site: shared.site.clone(), node: args.node.clone() };
    let authority = shared.authority();
    let certificate = authority.issue(&shared.env, &identity, &args.csr.0);
    let certificate =
        certificate.map_err(|error| Fault::new(FaultCode::InvalidArgument, error.to_string()))?;
    let incarnation =
        if node_request.is_some() { Incarnation(0) } else { first_incarnation(&state, &args.node) };
    let command = match node_request {
        Some(id) => request_tokens::enrolment(shared, id, &args),
        None => accept(shared, &state, &args, incarnation)?,
    };
    audited::propose(shared, request, command).await?;
    if shared.group.version() >= ClusterVersion::USERS {
        record_issued_key(shared, request, KeyHolder::Node(args.node.clone()), &certificate)
            .await?;
    }
    tracing::info!(node = %args.node, "enrolled");
    let accept = redeem::enrol_accept(
        crypto,
        &key,
        &request.exporter,
        &args,
        &certificate,
        authority.certificate(),
        &addresses(&state),
    );
    let expected = state.tokens.get(&args.token).map_or(0, |token| token.nodes_max as usize);
    let spread = long_report_interval(&state.terms(), state.nodes.len().max(expected));
    Ok(EnrolAccept { incarnation, spread, ..accept })
}

/// Tells a node, or a machine with a token, which addresses it has to reach.
pub(crate) async fn routes(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    RoutesQuery { enrolment }: RoutesQuery,
) -> Result<SiteRoutes, Fault> {
    let state = shared.confirm_for_agent().await?;
    match (&enrolment, &request.caller) {
        (Some(args), _) => check_token(shared, &state, request, args)?,
        (None, Identity::Agent { site, .. }) if *site == shared.site => {}
        (None, _) => {
            let message = "only a node, or a machine with its token, may ask for routes";
            return Err(Fault::new(FaultCode::Forbidden, message));
        }
    }
    let stores = shared.with_leader(|leader, _| leader.store_addresses(&state))?;
    let stores = stores.into_iter().map(|store| store.address).collect();
    Ok(SiteRoutes { controllers: addresses(&state), stores, at: shared.env.clock.wall() })
}

/// Checks that the caller holds a token that can still enrol a node.
fn check_token(
    shared: &Shared,
    state: &State,
    request: &ClientRequest,
    args: &EnrolRequest,
) -> Result<(), Fault> {
    redeem::check_enrol(&shared.env.crypto, &key_of(state, args.token)?, &request.exporter, args)?;
    let token = state.tokens.get(&args.token).filter(|token| token.kind != AgreedKind::Invite);
    match token {
        None => Err(Fault::new(FaultCode::TokenInvalid, "the token is not valid")),
        Some(token) if token.expires_at < shared.env.clock.wall() => {
            Err(Fault::new(FaultCode::TokenExpired, "the token has expired"))
        }
        Some(token) if token.nodes_max == 0 && !token.used_by.0.is_empty() => {
            Err(Fault::new(FaultCode::TokenUsed, "the token has been used"))
        }
        Some(_) => Ok(()),
    }
}

/// The incarnation after which a new agent directory starts. It is above all incarnations of
/// earlier directories, including that of a removed machine that is started again.
fn first_incarnation(state: &State, node: &NodeId) -> Incarnation {
    let known = state.nodes.get(node).map(|node| node.incarnation).unwrap_or_default();
    let was_enrolled = state.access.has_forgotten_enrolments
        || state.tokens.len() > SEARCHED_TOKENS_MAX
        || state.tokens.values().any(|token| {
            token.kind != AgreedKind::Invite
                && token.bound == node.as_str()
                && !token.used_by.0.is_empty()
        });
    if !was_enrolled {
        return known;
    }
    Incarnation(known.0.max(state.revision.0).saturating_add(INCARNATION_GAP))
}

/// The command by which the node uses its token.
fn accept(
    shared: &Shared,
    state: &State,
    args: &EnrolRequest,
    incarnation: Incarnation,
) -> Result<Command, Fault> {
    let before = if state.version < ClusterVersion::ENDINGS { Incarnation(0) } else { incarnation };
    let token = args.token;
    let node = args.node.clone();
    let digest = digest(shared, &args.csr.0);
    let at = shared.env.clock.wall();
    let Some(many) = state.tokens.get(&token).filter(|token| token.nodes_max > 0) else {
        return Ok(Command::AcceptNode(AcceptNode { token, node, digest, at, before }));
    };
    let names = many.bound.parse::<NodeNames>();
    if !names.is_ok_and(|names| names.matches(node.as_str())) {
        let message = format!("the token was made for `{}`, not for `{node}`", many.bound);
        return Err(Fault::new(FaultCode::TokenInvalid, message).with_hint(
            "the node's name is its host name, unless `gpu-agent run --node NAME` sets it",
        ));
    }
    let member = member(shared, token, &node);
    Ok(Command::EnrolNode(EnrolNode { token, member, node, digest, at, before }))
}

/// The id under which the node's use of a shared token is recorded.
fn member(shared: &Shared, token: TokenId, node: &NodeId) -> TokenId {
    let text = format!("{token} {node}");
    token_id(shared.env.crypto.sha256(text.as_bytes()))
}
