//! Invitations: the inviting site issues a token, and the joining site redeems it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use fabric_quic::connection::{CallError, Connection};
use fabric_quic::endpoint::ConnectError;
use fabric_quic::pool::CONTROL;
use fabric_quic::reach::Unreached;
use fabric_quic::redeem;
use fabric_quic::token::{Secret, Token, TokenKind};
use fabric_quic::verify::Expect;
use federation_core::{
    AcceptPeer, AddPeer, Command, IssueToken, PeerRecord, State, TokenKind as AgreedKind,
};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{CallId, TokenId};
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::{SiteInvite, SiteJoin, SiteJoined, TokenIssued};
use specs::wire::join::{BUNDLE_VERSION, JoinAccept, JoinRequest, SiteBundle};
use specs::wire::method::Method;

use crate::access::{audited, peer_keys};
use crate::request::ClientRequest;
use crate::service::peer_probe::remark;
use crate::shared::Shared;

/// The maximum lifetime of a token.
const TTL_MAX: Millis = Millis(7 * 24 * 3_600_000);
/// How long one controller of the other site may take to redeem a token.
pub(super) const REDEEM_DEADLINE: Millis = Millis(5_000);
/// The delay between the dials to successive controllers.
pub(super) const STAGGER: Millis = Millis(250);
/// The timeout over all controllers. It is shorter than that of the user's command.
const REDEEM_MAX: Millis = Millis(9_000);

pub(crate) fn addresses(state: &State) -> Vec<String> {
    federation_core::own_addresses(state)
}

/// Issues a token. `open` builds the command that records its key; the secret is not stored. A
/// repeated request returns the same token.
pub(crate) async fn issue(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    kind: TokenKind,
    bound: Option<String>,
    ttl: Millis,
    open: impl FnOnce(TokenId, Blob, Timestamp) -> Command,
) -> Result<TokenIssued, Fault> {
    if ttl == Millis::ZERO || ttl > TTL_MAX {
        let message =
            format!("a token's lifetime must be between 1 ms and {} h", TTL_MAX.0 / 3_600_000);
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    let state = shared.confirm().await?;
    let expires_at = shared.env.clock.wall().plus(Timestamp(ttl.0));
    let mut token =
        redeem::mint(&shared.env, kind, &shared.authority(), addresses(&state), expires_at, bound);
    if let Some(call) = request.call {
        derive_from_request(shared, request, call, &mut token);
    }
    if !state.tokens.contains(&token.id) {
        let key = redeem::token_key(&shared.env.crypto, &token.secret);
        audited::propose(shared, request, open(token.id, Blob(key.to_vec()), expires_at)).await?;
    }
    if let Some(recorded) = shared.group.state().tokens.get(&token.id) {
        token.expires = recorded.expires_at;
    }
    Ok(TokenIssued { token: token.to_text(), expires_at: token.expires })
}

/// Derives the token's id and secret from the request and the site's private key. Every leader
/// computes the same values, which is impossible without that key.
fn derive_from_request(shared: &Shared, request: &ClientRequest, call: CallId, token: &mut Token) {
    let crypto = &shared.env.crypto;
    let site_key = crypto.sha256(shared.authority().private_key());
    let prefix = format!("token of {call} {} {}\n", request.method, request.caller);
    let seed = crypto.hmac(&site_key, &[prefix.as_bytes(), &request.body[..]].concat());
    token.id = token_id(crypto.hmac(&seed, b"id"));
    token.secret = Secret(crypto.hmac(&seed, b"secret"));
}

pub(crate) fn token_id(digest: [u8; 32]) -> TokenId {
    let (id, _) = digest.split_first_chunk().expect("a digest has 32 bytes");
    TokenId(u128::from_be_bytes(*id))
}

pub(crate) async fn invite(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    SiteInvite { peer, ttl }: SiteInvite,
) -> Result<TokenIssued, Fault> {
    let bound = peer.map(|peer| peer.to_string());
    issue(shared, request, TokenKind::Invite, bound.clone(), ttl, |token, key, expires_at| {
        let kind = AgreedKind::Invite;
        let bound = bound.unwrap_or_default();
        Command::IssueToken(IssueToken { token, kind, key, bound, expires_at })
    })
    .await
}

pub(crate) fn key_of(state: &State, token: TokenId) -> Result<redeem::TokenKey, Fault> {
    let key = state.tokens.get(&token).and_then(|token| token.key.0.clone().try_into().ok());
    key.ok_or_else(|| Fault::new(FaultCode::TokenInvalid, "the token is not valid"))
}

pub(crate) fn digest(shared: &Shared, bytes: &[u8]) -> Blob {
    Blob(shared.env.crypto.sha256(bytes).to_vec())
}

/// Handles the redemption of an invitation at the inviting site.
pub(crate) async fn redeem(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    join_request: JoinRequest,
) -> Result<JoinAccept, Fault> {
    let state = shared.confirm().await?;
    let key = key_of(&state, join_request.token)?;
    let crypto = &shared.env.crypto;
    let theirs = redeem::check_join(crypto, &key, &request.exporter, &join_request)?;
    let accept = AcceptPeer {
        token: join_request.token,
        digest: digest(shared, &theirs.ca.0),
        peer: record(&theirs)?,
        at: shared.env.clock.wall(),
    };
    commit_peer(shared, request, &theirs, Command::AcceptPeer(accept)).await?;
    let own = bundle(shared, &shared.group.state())?;
    tracing::info!(peer = %theirs.site, "joined");
    Ok(redeem::join_accept(crypto, &key, &request.exporter, &theirs.site, &join_request, &own))
}

/// Commits a join. The chain first identifies a known site that has rotated its key, and is then
/// recorded for an unknown one.
pub(super) async fn commit_peer(
    shared: &Shared,
    request: &ClientRequest,
    theirs: &SiteBundle,
    command: Command,
) -> Result<(), Fault> {
    peer_keys::follow(shared, &theirs.site, theirs.chain.as_ref()).await?;
    let committed = audited::propose(shared, request, command).await;
    if committed.as_ref().is_err_and(|fault| fault.code == FaultCode::Conflict) {
        peer_keys::check_same_key(shared, theirs)?;
    }
    committed?;
    peer_keys::follow(shared, &theirs.site, theirs.chain.as_ref()).await
}

pub(super) fn bundle(shared: &Shared, state: &State) -> Result<SiteBundle, Fault> {
    let site = state.site.as_ref();
    let site = site.ok_or_else(|| Fault::new(FaultCode::Busy, "the site is being created"))?;
    Ok(SiteBundle {
        site: site.site.clone(),
        ca: Blob(shared.authority().certificate().to_vec()),
        addresses: addresses(state),
        country: site.country.to_string(),
        version: BUNDLE_VERSION,
        chain: Some(state.authority.chain.clone()),
        former: state.authority.former.iter().map(|key| digest(shared, &key.ca.0)).collect(),
    })
}

pub(super) fn record(bundle: &SiteBundle) -> Result<PeerRecord, Fault> {
    let country = bundle
        .country
        .parse()
        .map_err(|_| Fault::new(FaultCode::InvalidArgument, "the bundle names no country"))?;
    Ok(PeerRecord {
        site: bundle.site.clone(),
        country,
        ca: bundle.ca.clone(),
        addresses: bundle.addresses.clone(),
    })
}

/// Handles a join at the joining site: redeems the invitation at the inviter, then commits the
/// peer. It results in one peering, even if it is interrupted or repeated.
pub(crate) async fn join(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    SiteJoin { token, replaces_key }: SiteJoin,
) -> Result<SiteJoined, Fault> {
    let token = Token::parse_as(TokenKind::Invite, token.trim()).map_err(|error| {
        Fault::new(FaultCode::TokenInvalid, error.to_string())
            .with_hint("copy the whole token that `federation invite` printed")
    })?;
    if token.site == shared.site {
        let message = format!("the token was made by {} itself", shared.site);
        return Err(Fault::new(FaultCode::Conflict, message)
            .with_hint("run `federation join -` at the other site"));
    }
    let state = shared.confirm().await?;
    if replaces_key {
        state.version.require(ClusterVersion::KEY_ROTATION, "replacing a peer's key")?;
    }
    let repeated = state.peers.contains(&token.site);
    let own = bundle(shared, &state)?;
    let theirs = shared.env.timeout(REDEEM_MAX, redeem_at(shared, &token, &own)).await;
    let theirs = theirs.map_err(|_| {
        let seconds = REDEEM_MAX.0 / 1_000;
        let message = format!("cannot reach {}: no answer in {seconds} s", token.site);
        Fault::new(FaultCode::Unreachable, message)
            .with_hint("run the same command again: a token may be repeated by the same site")
    })??;
    if replaces_key {
        peer_keys::follow(shared, &theirs.site, theirs.chain.as_ref()).await?;
        peer_keys::replace(shared, request, &theirs).await?;
    }
    commit_peer(shared, request, &theirs, Command::AddPeer(AddPeer { peer: record(&theirs)? }))
        .await?;
    tracing::info!(peer = %theirs.site, "joined");
    let remark = if repeated { String::new() } else { remark(shared, &theirs.site).await };
    Ok(SiteJoined { peer: theirs.site, repeated, remark })
}

async fn redeem_at(
    shared: &Arc<Shared>,
    token: &Token,
    own: &SiteBundle,
) -> Result<SiteBundle, Fault> {
    let mut last = Fault::new(FaultCode::TokenInvalid, "the token names no address");
    let endpoint = shared.pool.endpoint();
    let expect = Expect::Pin(token.pin);
    let mut dials = FuturesUnordered::new();
    for (nth, address) in (0..).zip(&token.addresses) {
        let expect = &expect;
        dials.push(async move {
            shared.env.sleep(STAGGER.times(nth)).await;
            endpoint.reach(address, expect, CONTROL).await
        });
    }
    while let Some(dialed) = dials.next().await {
        let connection = match dialed {
            Ok(connection) => connection,
            Err(unreached) => {
                last = explain(shared, token, unreached);
                continue;
            }
        };
        let result = redeem_on(shared, token, own, &connection).await;
        connection.close("redeemed");
        match result {
            Err(fault) if fault.code.is_retryable() => last = fault,
            other => return other,
        }
    }
    let message = format!("cannot reach {}: {}", token.site, last.message);
    Err(Fault { message, ..last })
}

/// Explains why the inviter was not reached, with a hint.
fn explain(shared: &Shared, token: &Token, unreached: Unreached) -> Fault {
    let at = unreached.address.map_or_else(|| unreached.name.clone(), |it| it.to_string());
    let other_address = "the other site has to advertise another address: `--advertise HOST:PORT`";
    match &unreached.error {
        ConnectError::Itself => {
            let message = format!("its advertised address, {at}, is this controller's own");
            let hint =
                format!("{} has to advertise another address: `--advertise HOST:PORT`", token.site);
            Fault::new(FaultCode::Unreachable, message).with_hint(hint)
        }
        // Another machine of this site's own network has the address.
        ConnectError::Untrusted(_) if unreached.address.is_some_and(is_private) => {
            let message = format!("at {at}, a private address, another machine answers");
            Fault::new(FaultCode::Unreachable, message).with_hint(format!(
                "both sites may use the same private addresses; {other_address}"
            ))
        }
        ConnectError::Timeout
            if unreached
                .address
                .is_some_and(|it| shared.pool.endpoint().is_of_this_machine(it.ip())) =>
        {
            let message =
                format!("its advertised address, {at}, belongs to this machine: no answer");
            Fault::new(FaultCode::Unreachable, message).with_hint(format!(
                "run it if it is here; if both sites use the same private addresses, {other_address}"
            ))
        }
        ConnectError::Timeout => {
            let private = match unreached.address.filter(|it| is_private(*it)) {
                Some(at) => {
                    format!("; the private address {} must be reachable from here", at.ip())
                }
                None => String::new(),
            };
            unreached.into_fault().with_hint(format!(
                "let UDP through in both directions; packets of 1,200 bytes must pass; if only one of \
                 the sites can be reached, it must be the one that invites{private}; if your packets \
                 arrive and the answers do not, its controller logs that"
            ))
        }
        ConnectError::Untrusted(_)
        | ConnectError::Rejected(_)
        | ConnectError::Closed
        | ConnectError::Fault(_)
        | ConnectError::Broken(_)
        | ConnectError::Stopped
        | ConnectError::Unnamed(_) => unreached.into_fault(),
    }
}

fn is_private(address: SocketAddr) -> bool {
    match address.ip().to_canonical() {
        IpAddr::V4(ip) => ip.is_private(),
        IpAddr::V6(ip) => ip.is_unique_local(),
    }
}

async fn redeem_on(
    shared: &Arc<Shared>,
    token: &Token,
    own: &SiteBundle,
    connection: &Connection,
) -> Result<SiteBundle, Fault> {
    let crypto = &shared.env.crypto;
    let exporter = connection.exporter();
    let join_request = redeem::join_request(crypto, token, &exporter, &shared.authority(), own)
        .map_err(|error| Fault::new(FaultCode::Internal, error.to_string()))?;
    let answer =
        connection.call(Method::JoinRedeem, join_request.encode(), Some(REDEEM_DEADLINE)).await;
    let answer = answer.map_err(CallError::into_fault)?;
    let accept = JoinAccept::decode(&answer)
        .map_err(|error| Fault::new(FaultCode::TokenInvalid, error.to_string()))?;
    redeem::check_accepted(crypto, token, &exporter, &own.site, &join_request, &accept)
        .map_err(|error| Fault::new(FaultCode::TokenInvalid, error.to_string()))
}
