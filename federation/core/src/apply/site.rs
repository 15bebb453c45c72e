//! The site itself: its founding, its tokens, its peers and its controllers.

use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, Incarnation, NodeId, Revision};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;

use super::effect::{Effect, Effects};
use super::node::recorded_time;
use super::rename_node;
use crate::command::{
    AcceptNode, AcceptPeer, AddController, AddPeer, EnrolNode, FoundSite, IssueNodesToken,
    IssueToken, PeerRecord, RemoveController, RemoveToken, Reply,
};
use crate::state::{Controller, Node, Peer, State, Token, TokenKind};

pub(crate) fn found(state: &mut State, fx: &mut Effects, it: &FoundSite) -> Reply {
    if state.site.is_some() {
        return Reply::NoOp("the site is founded");
    }
    state.agreed.site = Some(it.spec.clone());
    let request = match "founding".parse() {
        Ok(request) => request,
        Err(_) => return Reply::NoOp("unreachable: the request id is a constant"),
    };
    let id = ControllerId(1);
    let first = Controller { id, address: it.address.clone(), request, replaces: None };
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
    }
}

pub(crate) fn open_token(state: &mut State, it: &IssueToken) -> Reply {
    if is_issued(state, it.token) {
        return Reply::NoOp("the token exists");
    }
    let token = Token { kind: it.kind, ..enrolment(&it.key, &it.bound, it.expires_at) };
    state.agreed.tokens.insert(it.token, token);
    Reply::Done
}

pub(crate) fn open_nodes_token(state: &mut State, it: &IssueNodesToken) -> Reply {
    if is_issued(state, it.token) {
        return Reply::NoOp("the token exists");
    }
    let token = Token { nodes_max: it.nodes_max, ..enrolment(&it.key, &it.names, it.expires_at) };
    state.agreed.tokens.insert(it.token, token);
    Reply::Done
}

/// A repeated request names the same token, and must not reset the record of its use.
fn is_issued(state: &State, token: specs::id::TokenId) -> bool {
    state.version >= ClusterVersion::WORKFLOWS && state.tokens.contains(&token)
}

pub(crate) fn remove_token(state: &mut State, it: &RemoveToken) -> Reply {
    // The record of a use stays: the node's next enrolment goes by it.
    if state.tokens.get(&it.token).is_none_or(|token| token.used_by != Blob::default()) {
        return Reply::NoOp("there is no such token");
    }
    state.agreed.tokens.remove(&it.token);
    Reply::Done
}

/// Whether the token may be used, by whoever `digest` stands for.
fn check_token(
    token: Option<&Token>,
    kind: TokenKind,
    user: &str,
    digest: &Blob,
    at: Timestamp,
) -> Result<(), Fault> {
    let fault = |code, message: &str| Err(Fault::new(code, message));
    let Some(token) = token.filter(|token| token.kind == kind) else {
        return fault(FaultCode::TokenInvalid, "the token is unknown here");
    };
    if !token.bound.is_empty() && token.bound != user {
        let message = alloc::format!("the token was made for `{}`, not for `{user}`", token.bound);
        return Err(Fault::new(FaultCode::TokenInvalid, message));
    }
    if token.used_by == *digest {
        return Ok(());
    }
    if token.used_by != Blob::default() {
        return fault(FaultCode::TokenUsed, "the token has been used");
    }
    if at > token.expires_at {
        return fault(FaultCode::TokenExpired, "the token has expired");
    }
    Ok(())
}

fn insert_peer(state: &mut State, fx: &mut Effects, it: &PeerRecord) -> Result<(), Fault> {
    if state.is_own(&it.site) {
        let message = alloc::format!("`{}` is this very site", it.site);
        return Err(Fault::new(FaultCode::Conflict, message));
    }
    if let Some(peer) = state.agreed.peers.get_mut(&it.site) {
        if peer.ca != it.ca {
            let message = alloc::format!("another site is joined under the name `{}`", it.site);
            return Err(Fault::new(FaultCode::Conflict, message));
        }
        peer.addresses.clone_from(&it.addresses);
        return Ok(());
    }
    let peer = Peer {
        site: it.site.clone(),
        country: it.country,
        ca: it.ca.clone(),
        addresses: it.addresses.clone(),
        seen: Revision(0),
        obeyed: Revision(0),
        suspicion: None,
        shows: false,
        moved: Revision(0),
    };
    state.agreed.peers.insert(it.site.clone(), peer);
    fx.insert(Effect::SyncTrust);
    fx.insert(Effect::SyncPeer(it.site.clone()));
    fx.insert(Effect::Plan);
    Ok(())
}

pub(crate) fn accept_peer(state: &mut State, fx: &mut Effects, it: &AcceptPeer) -> Reply {
    let token = state.tokens.get(&it.token);
    let user = it.peer.site.as_str();
    let checked = check_token(token, TokenKind::Invite, user, &it.digest, it.at);
    if let Err(fault) = checked.and_then(|()| insert_peer(state, fx, &it.peer)) {
        return Reply::Refused(fault);
    }
    use_token(state, it.token, &it.digest);
    Reply::Done
}

fn use_token(state: &mut State, id: specs::id::TokenId, digest: &Blob) {
    if let Some(token) = state.agreed.tokens.get_mut(&id) {
        token.used_by = digest.clone();
    }
}

pub(crate) fn add_peer(state: &mut State, fx: &mut Effects, it: &AddPeer) -> Reply {
    match insert_peer(state, fx, &it.peer) {
        Ok(()) => Reply::Done,
        Err(fault) => Reply::Refused(fault),
    }
}

pub(crate) fn accept_node(state: &mut State, it: &AcceptNode) -> Reply {
    if let Err(fault) = rename_node::check_released(state, &it.node) {
        return Reply::Refused(fault);
    }
    let token = state.tokens.get(&it.token);
    if let Err(fault) = check_token(token, TokenKind::Enrol, it.node.as_str(), &it.digest, it.at) {
        return Reply::Refused(fault);
    }
    use_token(state, it.token, &it.digest);
    await_node(state, &it.node, it.before, it.at);
    Reply::Done
}

fn await_node(state: &mut State, node: &NodeId, before: Incarnation, at: Timestamp) {
    if !state.nodes.contains(node) {
        let mut awaited = Node { before, ..Node::awaited(node.clone()) };
        awaited.history.0.silent_since = recorded_time(state, Some(at));
        state.agreed.nodes.insert(node.clone(), awaited);
    }
}

pub(crate) fn enrol_node(state: &mut State, it: &EnrolNode) -> Reply {
    if let Err(fault) = rename_node::check_released(state, &it.node) {
        return Reply::Refused(fault);
    }
    let known = state.tokens.get(&it.member);
    if known.is_some_and(|known| known.used_by == it.digest) {
        // It may have been taken out of the site before its answer came.
        await_node(state, &it.node, it.before, it.at);
        return Reply::Done;
    }
    let is_known = known.is_some();
    if let Err(fault) = check_nodes_token(state, it, is_known) {
        return Reply::Refused(fault);
    }
    let Some(token) = state.agreed.tokens.get_mut(&it.token) else {
        return Reply::NoOp("there is no such token");
    };
    token.nodes += u32::from(!is_known);
    let used = enrolment(&Blob::default(), it.node.as_str(), token.expires_at);
    state.agreed.tokens.insert(it.member, Token { used_by: it.digest.clone(), ..used });
    await_node(state, &it.node, it.before, it.at);
    Reply::Done
}

/// True if another machine may become the node with a token for many.
fn check_nodes_token(state: &State, it: &EnrolNode, is_known: bool) -> Result<(), Fault> {
    let fault = |code, message: &str| Err(Fault::new(code, message));
    let token = state.tokens.get(&it.token);
    let Some(token) = token.filter(|token| token.nodes_max > 0) else {
        return fault(FaultCode::TokenInvalid, "the token is unknown here");
    };
    if it.at > token.expires_at {
        return fault(FaultCode::TokenExpired, "the token has expired");
    }
    let node = state.nodes.get(&it.node);
    if node.is_some_and(|node| node.incarnation != Incarnation(0) && node.suspicion.is_none()) {
        let message = alloc::format!("{} is another machine, which is there", it.node);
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

pub(crate) fn add_controller(state: &mut State, fx: &mut Effects, it: &AddController) -> Reply {
    // The founding controller has the first id; nobody may take it before it is in the log.
    if state.site.is_none() {
        return Reply::Refused(Fault::new(FaultCode::Busy, "the site is being founded"));
    }
    let known = state.controllers.values().find(|known| known.request == it.request);
    if let Some(known) = known {
        return Reply::Controller(known.id);
    }
    if state.controllers.values().any(|known| known.address == it.address) {
        let message = alloc::format!("a controller at `{}` is a member", it.address);
        return Reply::Refused(Fault::new(FaultCode::Conflict, message));
    }
    if let Some(old) = it.replaces {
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
    let address = it.address.clone();
    let request = it.request.clone();
    let controller = Controller { id, address, request, replaces: it.replaces };
    state.agreed.controllers.insert(id, controller);
    fx.insert(Effect::SyncMembers);
    Reply::Controller(id)
}

pub(crate) fn remove_controller(
    state: &mut State,
    fx: &mut Effects,
    it: &RemoveController,
) -> Reply {
    if !state.controllers.contains(&it.id) {
        return Reply::Refused(Fault::new(FaultCode::NotFound, "there is no such controller"));
    }
    if state.controllers.len() == 1 {
        let message = "the last controller of a site cannot be removed";
        return Reply::Refused(Fault::new(FaultCode::Conflict, message));
    }
    state.agreed.controllers.remove(&it.id);
    fx.insert(Effect::SyncMembers);
    Reply::Done
}
