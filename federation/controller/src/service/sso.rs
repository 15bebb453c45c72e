//! Single sign-on: its settings, and the verification of ID tokens.

use fabric_quic::identity::Identity;
use federation_core::{
    Command, EndSession, ID_TOKEN_AGE_MAX, KeyHolder, SetSso, SignIn, State, VerifiedClaims,
    check_not_revived, plan_sign_in, sso_provider, unknown_accounts, users_of,
};
use federation_oidc::id_token::{self, Claims, Expected};
use federation_oidc::{Provider, base64_url, http};
use specs::fault::{Fault, FaultCode};
use specs::id::UserId;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{
    Empty, OpenIdIdentity, SignInRequest, SignedIn, SsoChange, SsoChanged, SsoProvider,
    SsoSettings, TokenRequest,
};
use specs::wire::method::Method;

use super::user::{new_token, registered};
use crate::access::audited;
use crate::access::authenticate::{reported_address, token_facts};
use crate::request::ClientRequest;
use crate::shared::Shared;

const SESSION_SPAN: Millis = Millis(12 * 3_600_000);
const CONTEXT_SPAN: Millis = Millis(7 * 86_400_000);
/// Longest setting of a provider, in bytes.
const SETTING_BYTES_MAX: usize = 512;

/// The mappings name the accounts of all tenants.
pub(crate) async fn show(shared: &Shared, request: &ClientRequest) -> Result<SsoSettings, Fault> {
    let state = shared.confirm().await?;
    let sees_mappings = request.principal()?.sees_all_accounts;
    let mappings = if sees_mappings { state.sso.mappings.clone() } else { Vec::new() };
    Ok(SsoSettings { mappings, ..SsoSettings::clone(&state.sso) })
}

pub(crate) async fn set(
    shared: &Shared,
    request: &ClientRequest,
    mut change: SsoChange,
) -> Result<SsoChanged, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::SIGN_ON, "single sign-on")?;
    let mut remarks = Vec::new();
    if let Some(provider) = &mut change.provider {
        check_provider(provider)?;
        match Provider::discover(&provider.issuer).await {
            Ok(found) => provider.issuer = found.issuer().to_owned(),
            Err(fault) if fault.code == FaultCode::InvalidArgument => return Err(fault),
            Err(fault) => remarks.push(format!("nobody can sign in yet: {}", fault.message)),
        }
        let is_other = state.sso.provider.as_ref().is_some_and(|it| it.issuer != provider.issuer);
        if is_other && !state.sso.mappings.is_empty() {
            remarks.push("the mappings now apply to the groups of another issuer".into());
        }
    }
    if let Some(mapping) = &change.mapping {
        check_not_revived(&state, &mapping.accounts)?;
        remarks.extend(unknown_accounts(&state, &mapping.accounts).iter().map(|account| {
            format!("there is no account {account}; the first sign-in creates it without a limit")
        }));
    }
    audited::propose(
        shared,
        request,
        Command::SetSso(SetSso { change, at: shared.env.clock.wall() }),
    )
    .await?;
    Ok(SsoChanged { settings: SsoSettings::clone(&shared.group.state().sso), remarks })
}

fn check_provider(provider: &SsoProvider) -> Result<(), Fault> {
    let settings = [&provider.issuer, &provider.client_id, &provider.groups_claim];
    if settings.iter().any(|text| text.is_empty() || text.len() > SETTING_BYTES_MAX) {
        let message =
            format!("issuer, client id and claim have 1 to {SETTING_BYTES_MAX} bytes each");
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    let url = http::parse_url(&provider.issuer)?;
    if url.query().is_some() || url.path().contains("/.well-known/") {
        let message = format!("`{}` is not the URL of an issuer", provider.issuer);
        return Err(Fault::new(FaultCode::InvalidArgument, message)
            .with_hint("leave out a query and /.well-known/openid-configuration"));
    }
    Ok(())
}

/// Registers the key that a valid ID token names. A refusal is audited with the person's address.
pub(crate) async fn sign_in(
    shared: &Shared,
    request: &ClientRequest,
    args: SignInRequest,
) -> Result<SignedIn, Fault> {
    let person = ClientRequest {
        caller: Identity::Anonymous,
        key: None,
        address: reported_address(&args.address).to_owned(),
        principal: None,
        gateway: Some(request.actor()),
        ..request.clone()
    };
    let state = shared.confirm().await?;
    let provider = sso_provider(&state, "")?;
    let claims = verify(shared, provider, &args).await.inspect_err(|fault| {
        if !fault.code.is_retryable() {
            audited::note_refusal(shared, &person, "", fault.code);
        }
    })?;
    // The provider may have taken seconds.
    let state = shared.confirm().await?;
    let has_omitted_groups = claims.has_omitted_groups;
    let lacks_claim = claims.groups.is_none() && !state.sso.mappings.is_empty();
    let claims = with_mapped_groups(&state, provider, claims);
    let at = shared.env.clock.wall();
    let user = match plan_sign_in(&state, &claims, at) {
        Ok(plan) => plan.user,
        Err(mut fault) => {
            let object = format!("oidc/{}", claims.identity.subject);
            audited::note_refusal(shared, &person, &object, fault.code);
            if fault.code != FaultCode::Forbidden {
                return Err(fault);
            }
            if has_omitted_groups {
                fault.message += "; the provider omits your groups, because there are too many";
                return Err(fault);
            }
            end_sessions(shared, &state, &person, &claims.identity).await?;
            if lacks_claim {
                fault.message +=
                    &format!("; the ID token has no claim `{}`", provider.groups_claim);
            }
            return Err(fault);
        }
    };
    let ttl = if args.is_context { CONTEXT_SPAN } else { SESSION_SPAN };
    let token = TokenRequest { public_key: args.public_key, ttl, is_reusable: true, role: None };
    let token = new_token(shared, token, at)?;
    let key = token.key;
    let call = request.call.ok_or_else(|| Fault::new(FaultCode::Busy, "the request has no id"))?;
    let sender = ClientRequest { key: Some(token_facts(key)), ..as_user(shared, &person, &user) };
    let command = SignIn { claims, user: user.clone(), token, call, at };
    audited::propose(shared, &sender, Command::SignIn(command)).await?;
    Ok(SignedIn { user, session: registered(shared, key, Vec::new()) })
}

/// The keys are read for each sign-in, so a rotation at the provider needs no cache to expire.
async fn verify(
    shared: &Shared,
    provider: &SsoProvider,
    args: &SignInRequest,
) -> Result<Claims, Fault> {
    let found = Provider::discover(&provider.issuer).await.map_err(|it| at_leader(shared, it))?;
    let keys = found.signing_keys().await.map_err(|it| at_leader(shared, it))?;
    let expected = Expected {
        issuer: found.issuer(),
        client_id: &provider.client_id,
        nonce: &base64_url(&shared.env.crypto.sha256(&args.public_key.0)),
        groups_claim: &provider.groups_claim,
        now: shared.env.clock.wall(),
        age_max: ID_TOKEN_AGE_MAX,
    };
    id_token::verify(&args.id_token, &keys, &expected)
}

/// The gateway reaches the provider too, and the operator must know which machine could not.
fn at_leader(shared: &Shared, fault: Fault) -> Fault {
    Fault { message: format!("controller {}: {}", shared.id, fault.message), ..fault }
}

/// The other groups of a person are not the site's business, and stay out of its log.
fn with_mapped_groups(state: &State, provider: &SsoProvider, claims: Claims) -> VerifiedClaims {
    let mut groups = claims.groups.unwrap_or_default();
    groups.retain(|group| state.sso.mappings.binary_search_by(|it| it.group.cmp(group)).is_ok());
    VerifiedClaims {
        identity: OpenIdIdentity { issuer: provider.issuer.clone(), subject: claims.subject },
        client_id: provider.client_id.clone(),
        ascii_name: federation_oidc::ascii_name(&claims.name),
        full_name: String::new(),
        email: String::new(),
        name: claims.name,
        groups,
    }
}

fn as_user(shared: &Shared, person: &ClientRequest, user: &UserId) -> ClientRequest {
    let caller = Identity::User { site: shared.site.clone(), user: user.clone() };
    ClientRequest { caller, ..person.clone() }
}

/// Ends the sessions of a user who has left all mapped groups.
async fn end_sessions(
    shared: &Shared,
    state: &State,
    person: &ClientRequest,
    identity: &OpenIdIdentity,
) -> Result<(), Fault> {
    let Some((user, _)) = users_of(state, identity).next() else { return Ok(()) };
    let now = shared.env.clock.wall();
    let sessions = state.keys_of(&KeyHolder::User(user.clone())).filter(|(_, record)| {
        record.sign_in.is_some() && record.expires_at.is_some_and(|end| end > now)
    });
    let commands = sessions.map(|(key, _)| Command::EndSession(EndSession { key })).collect();
    let sender = ClientRequest { method: Method::SsoSignOut, ..as_user(shared, person, user) };
    audited::agree(shared, &sender, commands).await.map(drop)
}

/// Ends the caller's session. Any other key stays valid.
pub(crate) async fn sign_out(shared: &Shared, request: &ClientRequest) -> Result<Empty, Fault> {
    if let Some(key) = request.principal()?.key.as_ref().filter(|key| key.is_session) {
        audited::propose(shared, request, Command::EndSession(EndSession { key: key.id })).await?;
    }
    Ok(Empty {})
}
