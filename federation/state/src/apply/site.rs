//! The site itself: its founding, its tokens, its peers and its controllers.

use specs::codec::{Blob, OrDefault};
use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, Incarnation, NodeId, Revision};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;

use super::access::machines;
use super::effect::{Effect, Effects};
use super::node::recorded_time;
use super::rename_node;
use crate::command::{
    AcceptNode, AcceptPeer, AddController, AddListedPeer, AddPeer, EnrolNode, FoundSite,
    IssueNodesToken, IssueToken, PeerRecord, RemoveController, RemoveToken, Reply,
};
use crate::rules::group_rights::check_sponsor;
use crate::state::{Controller, Engine, Node, Peer, State, Token, TokenKind};

pub(crate) fn found(state: &mut State, fx: &mut Effects, command: &FoundSite) -> Reply {
    if state.site.is_some() {
        return Reply::NoOp("the site is founded");
    }
    state.agreed.site = Some(command.spec.clone());
    let request = match "founding".parse() {
        Ok(request) => request,
        Err(_) => return Reply::NoOp("unreachable: the request id is a constant"),
    };
    let id = ControllerId(1);
    let first = Controller { id, address: command.address.clone(), request, replaces: None };
    state.agreed.last_controller = id;
    state.agreed.controllers.insert(id, first);
    fx.insert(Effect::SyncTrust);
    Reply::Done
}

fn enrolment(key: &Blob, bound: &str, expires_at: Timestamp) -> Token {
    Token {
        kind: TokenKind::Enrol,
        key: key.clone(),
        bound: bound.into(),
        expires_at,
        used_by: Blob::default(),
        nodes_max: 0,
        nodes: 0,
        sponsor: None,
    }
}

pub(crate) fn issue_token(state: &mut State, command: &IssueToken) -> Reply {
    if is_issued(state, command.token) {
        return Reply::NoOp("the token exists");
    }
    let token =
        Token { kind: command.kind, ..enrolment(&command.key, &command.bound, command.expires_at) };
    state.agreed.tokens.insert(command.token, token);
    Reply::Done
}

pub(crate) fn issue_nodes_token(state: &mut State, command: &IssueNodesToken) -> Reply {
    if is_issued(state, command.token) {
        return Reply::NoOp("the token exists");
    }
    let token = Token {
        nodes_max: command.nodes_max,
        ..enrolment(&command.key, &command.names, command.expires_at)
    };
    state.agreed.tokens.insert(command.token, token);
    Reply::Done
}

/// A repeated request names the same token, and must not reset the record of its use.
fn is_issued(state: &State, token: specs::id::TokenId) -> bool {
    state.version >= ClusterVersion::WORKFLOWS && state.tokens.contains(&token)
}

pub(crate) fn remove_token(state: &mut State, command: &RemoveToken) -> Reply {
    // The record of a use is retained: the node's next enrolment depends on it.
    if state.tokens.get(&command.token).is_none_or(|token| token.used_by != Blob::default()) {
        return Reply::NoOp("there is no such token");
    }
    state.agreed.tokens.remove(&command.token);
    Reply::Done
}

/// Checks that the holder of `digest` may use the token.
fn check_token(
    state: &State,
    token: Option<&Token>,
    kind: TokenKind,
    user: &str,
    digest: &Blob,
    at: Timestamp,
) -> Result<(), Fault> {
    let Some(token) = token.filter(|token| token.kind == kind) else {
        return Err(Fault::new(FaultCode::TokenInvalid, "the token is unknown here"));
    };
    if !token.bound.is_empty() && token.bound != user {
        let message = alloc::format!("the token was made for `{}`, not for `{user}`", token.bound);
        return Err(Fault::new(FaultCode::TokenInvalid, message));
    }
    if token.used_by == *digest {
        return Ok(());
    }
    if token.used_by != Blob::default() {
        return Err(Fault::new(FaultCode::TokenUsed, "the token has been used"));
    }
    if at > token.expires_at {
        return Err(Fault::new(FaultCode::TokenExpired, "the token has expired"));
    }
    check_sponsor(state, token.sponsor.as_ref(), at)
}

fn insert_peer(state: &mut State, fx: &mut Effects, record: &PeerRecord) -> Result<(), Fault> {
    if state.is_own(&record.site) {
        let message = alloc::format!("`{}` is this very site", record.site);
        return Err(Fault::new(FaultCode::Conflict, message));
    }
    if let Some(peer) = state.agreed.peers.get_mut(&record.site) {
        if peer.ca != record.ca {
            let message = alloc::format!("another site is joined under the name `{}`", record.site);
            return Err(Fault::new(FaultCode::Conflict, message));
        }
        peer.addresses.clone_from(&record.addresses);
        super::peering::stages::handle_rejoin(state, fx, &record.site);
        return Ok(());
    }
    let mut peer = Peer {
        site: record.site.clone(),
        country: record.country,
        ca: record.ca.clone(),
        addresses: record.addresses.clone(),
        seen: Revision(0),
        obeyed: Revision(0),
        suspicion: None,
        shows: false,
        moved: Revision(0),
        is_revision_pinned: false,
        keys: OrDefault::default(),
        announced_country: None,
        departure_close: None,
    };
    state.agreed.listed_sites.remove(&record.site);
    super::peering::stages::handle_join(state, &mut peer);
    state.agreed.peers.insert(record.site.clone(), peer);
    super::metering::restored::handle_join(state, &record.site);
    fx.insert(Effect::SyncTrust);
    fx.insert(Effect::SyncPeer(record.site.clone()));
    fx.insert(Effect::Plan);
    Ok(())
}

pub(crate) fn accept_peer(state: &mut State, fx: &mut Effects, command: &AcceptPeer) -> Reply {
    let token = state.tokens.get(&command.token);
    let user = command.peer.site.as_str();
    let checked = check_token(state, token, TokenKind::Invite, user, &command.digest, command.at);
    if let Err(fault) = checked.and_then(|()| insert_peer(state, fx, &command.peer)) {
        return Reply::Refused(fault);
    }
    use_token(state, command.token, &command.digest);
    Reply::Done
}

fn use_token(state: &mut State, id: specs::id::TokenId, digest: &Blob) {
    if let Some(token) = state.agreed.tokens.get_mut(&id) {
        token.used_by = digest.clone();
    }
}

pub(crate) fn add_peer(state: &mut State, fx: &mut Effects, command: &AddPeer) -> Reply {
    match insert_peer(state, fx, &command.peer) {
        Ok(()) => Reply::Done,
        Err(fault) => Reply::Refused(fault),
    }
}

pub(crate) fn add_listed_peer(
    state: &mut State,
    fx: &mut Effects,
    command: &AddListedPeer,
) -> Reply {
    let checked = super::peering::listed::check_listed(state, &command.peer, &command.key_hash);
    match checked.and_then(|()| insert_peer(state, fx, &command.peer)) {
        Ok(()) => Reply::Done,
        Err(fault) => Reply::Refused(fault),
    }
}

pub(crate) fn accept_node(state: &mut State, command: &AcceptNode) -> Reply {
    if let Err(fault) = rename_node::check_released(state, &command.node) {
        return Reply::Refused(fault);
    }
    let token = state.tokens.get(&command.token);
    let is_engine = token.is_some_and(|token| token.kind == TokenKind::EnrolEngine);
    let kind = if is_engine { TokenKind::EnrolEngine } else { TokenKind::Enrol };
    let checked =
        check_token(state, token, kind, command.node.as_str(), &command.digest, command.at);
    if let Err(fault) = checked.and_then(|()| check_role(state, &command.node, is_engine)) {
        return Reply::Refused(fault);
    }
    use_token(state, command.token, &command.digest);
    await_node(state, &command.node, command.before, command.at);
    if is_engine && !state.engines.contains(&command.node) {
        state.agreed.engines.insert(command.node.clone(), Engine::default());
        if let Some(node) = state.agreed.nodes.get_mut(&command.node) {
            node.is_engine = true;
        }
    }
    Reply::Done
}

/// Refuses to replace a node by an engine, an engine by a node, or a temporary node at all.
///
/// # Errors
/// The name is in use for another role.
pub fn check_role(state: &State, name: &NodeId, is_engine: bool) -> Result<(), Fault> {
    let node = state.nodes.get(name);
    let Some(node) = node.filter(|it| it.is_temporary() || it.is_engine != is_engine) else {
        return Ok(());
    };
    let role = if node.is_engine { "an engine" } else { "a node" };
    let hint = alloc::format!("choose another name, or remove it: `federation node rm {name}`");
    Err(Fault::new(FaultCode::Conflict, alloc::format!("{name} is the name of {role}"))
        .with_hint(hint))
}

pub(super) fn await_node(state: &mut State, node: &NodeId, before: Incarnation, at: Timestamp) {
    if !state.nodes.contains(node) {
        let mut awaited = Node { before, ..Node::awaited(node.clone()) };
        awaited.history.0.silent_since = recorded_time(state, Some(at));
        state.agreed.nodes.insert(node.clone(), awaited);
    }
}

pub(crate) fn enrol_node(state: &mut State, command: &EnrolNode) -> Reply {
    let checked = rename_node::check_released(state, &command.node);
    if let Err(fault) = checked.and_then(|()| check_role(state, &command.node, false)) {
        return Reply::Refused(fault);
    }
    let known = state.tokens.get(&command.member);
    if known.is_some_and(|known| known.used_by == command.digest) {
        // The node may have been removed before it received its answer.
        await_node(state, &command.node, command.before, command.at);
        return Reply::Done;
    }
    let is_known = known.is_some();
    if let Err(fault) = check_nodes_token(state, command, is_known) {
        return Reply::Refused(fault);
    }
    let Some(token) = state.agreed.tokens.get_mut(&command.token) else {
        return Reply::NoOp("there is no such token");
    };
    token.nodes += u32::from(!is_known);
    let used = enrolment(&Blob::default(), command.node.as_str(), token.expires_at);
    state.agreed.tokens.insert(command.member, Token { used_by: command.digest.clone(), ..used });
    await_node(state, &command.node, command.before, command.at);
    Reply::Done
}

/// Checks that a new machine may enrol under the node's name with a token for many nodes.
fn check_nodes_token(state: &State, command: &EnrolNode, is_known: bool) -> Result<(), Fault> {
    let token = state.tokens.get(&command.token);
    let Some(token) = token.filter(|token| token.nodes_max > 0) else {
        return Err(Fault::new(FaultCode::TokenInvalid, "the token is unknown here"));
    };
    if command.at > token.expires_at {
        return Err(Fault::new(FaultCode::TokenExpired, "the token has expired"));
    }
    check_sponsor(state, token.sponsor.as_ref(), command.at)?;
    let node = state.nodes.get(&command.node);
    if node.is_some_and(|node| node.incarnation != Incarnation(0) && node.suspicion.is_none()) {
        let message = alloc::format!("{} is another machine, which is there", command.node);
        let hint = "if that one was installed anew, this goes on once it has been silent for a while; \
                    otherwise give this one another name: --node NAME";
        return Err(Fault::new(FaultCode::Busy, message).with_hint(hint));
    }
    if !is_known && token.nodes >= token.nodes_max {
        let message =
            alloc::format!("the token has enrolled {} nodes, and may no more", token.nodes);
        return Err(Fault::new(FaultCode::TokenUsed, message));
    }
    Ok(())
}

pub(crate) fn add_controller(
    state: &mut State,
    fx: &mut Effects,
    command: &AddController,
) -> Reply {
    // The first id is reserved for the founding controller.
    if state.site.is_none() {
        return Reply::Refused(Fault::new(FaultCode::Busy, "the site is being founded"));
    }
    let known = state.controllers.values().find(|known| known.request == command.request);
    if let Some(known) = known {
        return Reply::Controller(known.id);
    }
    if state.controllers.values().any(|known| known.address == command.address) {
        let message = alloc::format!("a controller at `{}` is a member", command.address);
        return Reply::Refused(Fault::new(FaultCode::Conflict, message));
    }
    if let Some(old) = command.replaces {
        if !state.controllers.contains(&old) {
            let message = alloc::format!("there is no controller {old} to replace");
            return Reply::Refused(Fault::new(FaultCode::NotFound, message));
        }
        if let Some(new) = state.controllers.values().find(|new| new.replaces == Some(old)) {
            let message = alloc::format!("{} at `{}` replaces {old} already", new.id, new.address);
            let hint = "run it, or remove it to begin again";
            return Reply::Refused(Fault::new(FaultCode::Conflict, message).with_hint(hint));
        }
    }
    let id = ControllerId(state.last_controller.0 + 1);
    state.agreed.last_controller = id;
    let address = command.address.clone();
    let request = command.request.clone();
    let controller = Controller { id, address, request, replaces: command.replaces };
    state.agreed.controllers.insert(id, controller);
    fx.insert(Effect::SyncMembers);
    Reply::Controller(id)
}

pub(crate) fn remove_controller(
    state: &mut State,
    fx: &mut Effects,
    command: &RemoveController,
) -> Reply {
    if !state.controllers.contains(&command.id) {
        return Reply::Refused(Fault::new(FaultCode::NotFound, "there is no such controller"));
    }
    if state.controllers.len() == 1 {
        let message = "the last controller of a site cannot be removed";
        return Reply::Refused(Fault::new(FaultCode::Conflict, message));
    }
    state.agreed.controllers.remove(&command.id);
    machines::handle_controller_removed(state, command.id);
    fx.insert(Effect::SyncMembers);
    Reply::Done
}
