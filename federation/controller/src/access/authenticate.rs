//! Authenticates and authorises the sender of a request, against the current state.

use fabric_quic::identity::Identity;
use fabric_quic::pki::{BACKDATE, KeyFacts, USER_LIFETIME, voucher};
use fabric_quic::redeem::login::is_call_signed;
use federation_core::{
    Command, FIRST_ADMIN, KeyCheck, KeyHolder, KeyRecord, Principal, RecordKey, State,
    authenticate, check_controller_key, check_node_key, first_use, invalid_key, principal_of,
};
use federation_raft::REACHABLE_SPAN;
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, KeyId, NodeId, StoreId, UserId};
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::{GatewayCall, KeyKind};
use specs::wire::method::{Method, Plane};
use specs::wire::permission::Permission;

use super::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

/// Longest address that a gateway may report for its caller, in bytes.
const ADDRESS_BYTES_MAX: usize = 64;

/// What a user presents.
pub(crate) enum Credential<'a> {
    /// A certificate that TLS has verified.
    Certificate { user: &'a UserId, key: &'a KeyFacts },
    /// A proof of a reusable token, made on the connection with that exporter.
    Token { call: &'a GatewayCall, exporter: &'a [u8; 32] },
}

/// An authenticated user.
pub(crate) struct Authenticated {
    pub(crate) principal: Principal,
    /// How its key is to be recorded, if this is its first use.
    first_use: Option<KeyKind>,
}

/// Whether a controller may write to the log to answer a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// It leads, and records a key on its first use.
    Leader,
    /// It answers from its own state, which may be behind.
    Local,
}

/// Turns a certificate or a token into a principal.
pub(crate) fn principal(
    shared: &Shared,
    state: &State,
    credential: &Credential<'_>,
) -> Result<Authenticated, Fault> {
    let at = shared.env.clock.wall();
    match credential {
        Credential::Certificate { user, key } => of_certificate(shared, state, user, key, at),
        Credential::Token { call, exporter } => {
            let key = call.proof.key;
            let record = state.keys.get(&key).filter(|record| {
                record.kind == KeyKind::ReusableToken
                    && is_call_signed(&shared.env.crypto, &record.public_key.0, exporter, call)
            });
            let principal = principal_of(state, key, record.ok_or_else(invalid_token)?, at)?;
            Ok(Authenticated { principal, first_use: None })
        }
    }
}

/// The one fault for a token that is unknown, revoked or not proved, so that guessing reveals
/// nothing.
pub(crate) fn invalid_token() -> Fault {
    Fault::new(FaultCode::TokenInvalid, "the token is not valid: it is unknown, or was revoked")
        .with_hint(
            "ask an admin for another, or run `federation token add` where you are logged in; a \
             rotation of the site's key also ends unused login tokens",
        )
}

fn of_certificate(
    shared: &Shared,
    state: &State,
    user: &UserId,
    key: &KeyFacts,
    at: Timestamp,
) -> Result<Authenticated, Fault> {
    if at > key.not_after {
        return Err(Fault::new(FaultCode::TokenExpired, "the certificate has expired")
            .with_hint("run the command again: it renews the certificate"));
    }
    if state.keys.contains(&key.id) {
        let principal = authenticate(state, key.id, at)?;
        if principal.user != *user {
            return Err(invalid_key(state, key.id));
        }
        return Ok(Authenticated { principal, first_use: None });
    }
    let kind = first_use(state, user, key.id, is_vouched(shared, state, key)?);
    let kind = kind.filter(|_| !was_recorded(key)).ok_or_else(|| invalid_key(state, key.id))?;
    let record = KeyRecord::new(KeyHolder::User(user.clone()), kind, state.revision, at);
    Ok(Authenticated {
        principal: principal_of(state, key.id, &record, at)?,
        first_use: Some(kind),
    })
}

/// True for the short certificate that only a recorded key gets. If a restore has lost the record,
/// the key may be a token's, and must not return without that token's limits.
fn was_recorded(key: &KeyFacts) -> bool {
    key.voucher.0.is_empty() && key.validity == USER_LIFETIME.plus(BACKDATE)
}

/// True if a current member has vouched for the key.
fn is_vouched(shared: &Shared, state: &State, key: &KeyFacts) -> Result<bool, Fault> {
    let guarantor = voucher::verify(&shared.env.crypto, key);
    let Some(guarantor) = guarantor.filter(|it| state.controllers.contains(&it.controller)) else {
        return Ok(false);
    };
    if guarantor.controller == shared.id {
        return Ok(guarantor.key == shared.local.key);
    }
    match check_controller_key(state, guarantor.controller, guarantor.key) {
        KeyCheck::Known => Ok(true),
        KeyCheck::Unknown | KeyCheck::Revoked => Ok(false),
        KeyCheck::Unrecorded => {
            let id = guarantor.controller;
            let message =
                format!("controller {id} vouches for this key, and has not announced its own");
            Err(Fault::new(FaultCode::Busy, message).with_hint(format!("start controller {id}")))
        }
    }
}

/// Checks that the sender may call the request's method, and sets the request's principal. A
/// refusal is recorded in the audit log.
pub(crate) async fn admit(
    shared: &Shared,
    state: &State,
    request: &mut ClientRequest,
    consistency: Consistency,
) -> Result<(), Fault> {
    if request.method.plane() == Plane::Token {
        return Ok(());
    }
    let admitted = match &request.caller {
        Identity::User { .. } => admit_user(shared, state, request, consistency).await,
        Identity::Agent { node, .. } => admit_agent(state, request, node, consistency),
        Identity::Store { name, .. } => check_store_key(state, name, request.key_id()),
        Identity::Controller { site, id } if *site == shared.site => {
            admit_controller(state, request, *id)
        }
        Identity::Controller { .. } | Identity::Anonymous => Ok(()),
    };
    if let Err(fault) = &admitted
        && !fault.code.is_retryable()
    {
        audited::note_refusal(shared, request, "", fault.code);
    }
    admitted
}

async fn admit_user(
    shared: &Shared,
    state: &State,
    request: &mut ClientRequest,
    consistency: Consistency,
) -> Result<(), Fault> {
    let principal = authenticate_user(shared, state, request, consistency).await?;
    principal.authorize(request.method)?;
    request.principal = Some(principal);
    Ok(())
}

/// The principal of the user certificate that the request came with.
pub(crate) async fn authenticate_user(
    shared: &Shared,
    state: &State,
    request: &ClientRequest,
    consistency: Consistency,
) -> Result<Principal, Fault> {
    let Identity::User { user, .. } = &request.caller else {
        return Err(Fault::new(FaultCode::Forbidden, format!("{} is not a user", request.caller)));
    };
    if state.version < ClusterVersion::USERS {
        // Another name shows that the site has users, and that this controller is behind.
        if user.as_str() != FIRST_ADMIN {
            return Err(Fault::new(FaultCode::Busy, "this controller is catching up"));
        }
        return Ok(Principal::administrator(user.clone()));
    }
    let key = request.key.as_ref().ok_or_else(no_key)?;
    let found = principal(shared, state, &Credential::Certificate { user, key });
    if found.is_err() && consistency == Consistency::Local && may_lack_key(shared, state, key.id) {
        let message = format!(
            "controller {} has no contact with a leader, and does not know the key of {user}",
            shared.id
        );
        return Err(Fault::new(FaultCode::Busy, message));
    }
    let found = found?;
    let Some(kind) = found.first_use.filter(|_| consistency == Consistency::Leader) else {
        return Ok(found.principal);
    };
    let at = shared.env.clock.wall();
    let command = RecordKey { holder: KeyHolder::User(user.clone()), key: key.id, kind, at };
    let login = ClientRequest { method: Method::UserLogin, ..request.clone() };
    audited::propose(shared, &login, Command::RecordKey(command)).await?;
    authenticate(&shared.group.state(), key.id, at)
}

/// True if the site may have recorded the key after this controller was disconnected or removed.
fn may_lack_key(shared: &Shared, state: &State, key: KeyId) -> bool {
    if state.keys.contains(&key) || state.is_revoked(key) || shared.check_leads().is_ok() {
        return false;
    }
    shared.group.heard().is_none_or(|heard| heard > REACHABLE_SPAN)
}

fn no_key() -> Fault {
    Fault::new(FaultCode::Busy, "the controller that forwarded the request names no key")
}

fn admit_agent(
    state: &State,
    request: &ClientRequest,
    node: &NodeId,
    consistency: Consistency,
) -> Result<(), Fault> {
    if state.version < ClusterVersion::USERS {
        return Ok(());
    }
    let key = request.key_id().ok_or_else(no_key)?;
    match check_node_key(state, node, key) {
        KeyCheck::Known | KeyCheck::Unrecorded => Ok(()),
        KeyCheck::Unknown if consistency == Consistency::Local => Err(Fault::new(
            FaultCode::Busy,
            format!("this controller does not know the key of {node}"),
        )),
        KeyCheck::Unknown | KeyCheck::Revoked => Err(refused_node(state, node)),
    }
}

/// Checks the key of a store of this site. A store that is not known enrols again.
pub(crate) fn check_store_key(
    state: &State,
    name: &StoreId,
    key: Option<KeyId>,
) -> Result<(), Fault> {
    let key = key.ok_or_else(no_key)?;
    if state.is_revoked(key) {
        let fault = Fault::new(FaultCode::TokenInvalid, format!("the store {name} was removed"));
        return Err(fault.with_hint("a new store needs an empty directory"));
    }
    if state.stores.get(name).is_some_and(|store| store.key == key) {
        return Ok(());
    }
    Err(Fault::new(FaultCode::NotFound, format!("there is no store {name} with this key")))
}

/// The fault for an agent whose key is not accepted. Agents of all releases treat `not-found` as a
/// removal.
pub(crate) fn refused_node(state: &State, node: &NodeId) -> Fault {
    let message = if state.nodes.contains(node) {
        format!("there is no node {node} with this agent's key")
    } else {
        format!("there is no node {node}")
    };
    Fault::new(FaultCode::NotFound, message).with_hint(
        "see `federation node ls`; a removed machine enrols again with an empty directory",
    )
}

/// A controller is no user. It calls only the methods that controllers need of each other.
fn admit_controller(state: &State, request: &ClientRequest, id: ControllerId) -> Result<(), Fault> {
    let method = request.method;
    if method == Method::ControllerStatus {
        return Ok(());
    }
    if method.plane() != Plane::Client || method.permission() != Permission::Internal {
        return Err(Fault::new(
            FaultCode::Forbidden,
            format!("controller {id} may not call {method}"),
        ));
    }
    if state.version < ClusterVersion::USERS {
        return Ok(());
    }
    match check_controller_key(state, id, request.key_id().ok_or_else(no_key)?) {
        KeyCheck::Known => Ok(()),
        KeyCheck::Unrecorded if method != Method::AuthorityFetch => Ok(()),
        KeyCheck::Unrecorded | KeyCheck::Unknown | KeyCheck::Revoked => {
            let message = format!("the site has no controller {id} with this key");
            Err(Fault::new(FaultCode::Forbidden, message))
        }
    }
}

/// Turns a gateway's request into the request of its caller, which is then authorised.
pub(crate) fn unwrap_gateway_call(
    shared: &Shared,
    state: &State,
    request: &ClientRequest,
    call: &GatewayCall,
) -> Result<ClientRequest, Fault> {
    let mut inner = ClientRequest {
        caller: Identity::Anonymous,
        key: Some(token_facts(call.proof.key)),
        address: reported_address(&call.address).to_owned(),
        method: call.method,
        body: call.body.0.clone().into(),
        principal: None,
        gateway: Some(request.actor()),
        ..request.clone()
    };
    let credential = Credential::Token { call, exporter: &request.exporter };
    let authorized = principal(shared, state, &credential).and_then(|found| {
        let user = found.principal.user.clone();
        inner.caller = Identity::User { site: shared.site.clone(), user };
        check_passable(call)?;
        found.principal.authorize(call.method)?;
        Ok(found.principal)
    });
    match authorized {
        Ok(principal) => Ok(ClientRequest { principal: Some(principal), ..inner }),
        Err(fault) => {
            audited::note_refusal(shared, &inner, "", fault.code);
            Err(fault)
        }
    }
}

/// The address that a gateway reports for its caller, within the limit.
pub(crate) fn reported_address(address: &str) -> &str {
    &address[..address.floor_char_boundary(ADDRESS_BYTES_MAX)]
}

/// The facts of a token's key. The token's own expiry is in the state.
pub(crate) fn token_facts(id: KeyId) -> KeyFacts {
    KeyFacts {
        id,
        not_after: Timestamp(u64::MAX),
        voucher: Blob::default(),
        validity: Millis::ZERO,
    }
}

fn check_passable(call: &GatewayCall) -> Result<(), Fault> {
    let method = call.method;
    let direct =
        [Method::GatewayCall, Method::SsoSignIn, Method::StaleRead, Method::AuthorityRotate];
    if direct.contains(&method) {
        return Err(Fault::new(
            FaultCode::Forbidden,
            format!("a gateway does not pass on {method}"),
        ));
    }
    if call.body.0.len() > method.request_max() {
        let message = format!("a request for {method} has at most {} bytes", method.request_max());
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    Ok(())
}

/// Ends a long poll whose sender's rights have changed while it waited. The client repeats it.
pub(crate) fn check_unchanged(shared: &Shared, request: &ClientRequest) -> Result<(), Fault> {
    let principal = request.principal()?;
    let Some(key) = &principal.key else { return Ok(()) };
    if authenticate(&shared.group.state(), key.id, shared.env.clock.wall())? == *principal {
        return Ok(());
    }
    Err(Fault::new(FaultCode::Busy, "the user's rights have changed during the request"))
}

#[cfg(test)]
mod tests {
    use fabric_quic::env::Env;
    use fabric_quic::pki::{Authority, KeyRequest, LEAF_LIFETIME, key_facts};

    use super::*;

    #[tokio::test]
    async fn the_certificate_of_a_login_differs_from_one_of_an_earlier_release() {
        let env = Env::system();
        let site = "berlin".parse().unwrap();
        let authority = Authority::create(&env, &site).unwrap();
        let admin = Identity::User { site, user: "admin".parse().unwrap() };
        let key = KeyRequest::create(&env).unwrap();
        for (lifetime, expected) in [(USER_LIFETIME, true), (LEAF_LIFETIME, false)] {
            let certificate = authority.issue_lasting(&env, &admin, key.csr(), lifetime).unwrap();
            assert_eq!(was_recorded(&key_facts(&env.crypto, &certificate).unwrap()), expected);
        }
    }
}
