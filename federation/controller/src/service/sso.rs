//! Single sign-on: its settings, and its sessions.

mod person;

use fabric_quic::identity::Identity;
use federation_core::{
    Command, EndSession, KeyHolder, LimitToGroups, SetSso, SignIn, State, VerifiedClaims,
    check_not_revived, loss_remark, sso_provider, unknown_accounts, users_of,
};
use federation_oidc::{Provider, http};
use specs::fault::{Fault, FaultCode};
use specs::id::UserId;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{
    Empty, SignInRequest, SignedIn, SsoChange, SsoChanged, SsoProvider, SsoSettings, TokenRequest,
};
use specs::wire::method::Method;

use super::user::{new_token, registered};
use crate::access::audited;
use crate::access::authenticate::{reported_address, token_facts};
use crate::request::ClientRequest;
use crate::shared::Shared;
use person::VerifiedPerson;

const SESSION_SPAN: Millis = Millis(12 * 3_600_000);
const CONTEXT_SPAN: Millis = Millis(7 * 86_400_000);
/// Longest setting of a provider, in bytes.
const SETTING_BYTES_MAX: usize = 512;

/// The mappings and the limits of providers name the accounts of all tenants.
pub(crate) async fn show(shared: &Shared, request: &ClientRequest) -> Result<SsoSettings, Fault> {
    let state = shared.confirm().await?;
    let mut settings = SsoSettings::clone(&state.sso);
    if !request.principal()?.sees_all_accounts {
        settings.mappings.clear();
        for provider in settings.provider.iter_mut().chain(&mut settings.named_providers) {
            provider.accounts.clear();
        }
    }
    Ok(settings)
}

pub(crate) async fn set(
    shared: &Shared,
    request: &ClientRequest,
    mut change: SsoChange,
) -> Result<SsoChanged, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::SIGN_ON, "single sign-on")?;
    if change.has_later_fields() {
        state.version.require(ClusterVersion::KEY_ROTATION, "this setting of single sign-on")?;
    }
    let mut remarks = Vec::new();
    if let Some(provider) = &mut change.provider {
        check_provider(provider)?;
        match Provider::discover(&provider.issuer).await {
            Ok(found) => provider.issuer = found.issuer().to_owned(),
            Err(fault) if fault.code == FaultCode::InvalidArgument => return Err(fault),
            Err(fault) if replaces_used_issuer(&state, provider) => {
                let message = format!("the new issuer does not work: {}", fault.message);
                return Err(Fault::new(FaultCode::Conflict, message).with_hint(
                    "check the URL; a change of issuer suspends the users of the present one",
                ));
            }
            Err(fault) => remarks.push(format!("nobody can sign in yet: {}", fault.message)),
        }
        let old = state.sso.provider_named(&provider.name);
        if let Some(old) = old.filter(|it| !it.has_issuer(&provider.issuer))
            && state.sso.mappings_of(&provider.name).next().is_some()
        {
            remarks.push(format!(
                "the mappings now apply to the groups of another issuer, which replaces {}; \
                 a further provider needs its own --provider NAME",
                old.issuer
            ));
        }
    }
    if let Some(mapping) = &change.mapping {
        check_not_revived(&state, &mapping.accounts)?;
        remarks.extend(unknown_accounts(&state, &mapping.accounts).iter().map(|account| {
            format!("there is no account {account}; the first sign-in creates it without a limit")
        }));
    }
    let command = SetSso { change, at: shared.env.clock.wall() };
    audited::propose(shared, request, Command::SetSso(command)).await?;
    let after = shared.group.state();
    remarks.extend(loss_remark(&state, &after));
    Ok(SsoChanged { settings: SsoSettings::clone(&after.sso), remarks })
}

fn replaces_used_issuer(state: &State, provider: &SsoProvider) -> bool {
    let Some(old) = state.sso.provider_named(&provider.name) else { return false };
    let mut identities = state.users.values().filter_map(|user| user.open_id.as_ref());
    !old.has_issuer(&provider.issuer) && identities.any(|it| old.has_issuer(&it.issuer))
}

/// Checks the texts of a provider.
///
/// # Errors
/// The one that is empty, too long or malformed.
pub fn check_provider(provider: &SsoProvider) -> Result<(), Fault> {
    let settings = [&provider.issuer, &provider.client_id, &provider.groups_claim];
    if settings.iter().any(|text| text.is_empty() || text.len() > SETTING_BYTES_MAX) {
        let message =
            format!("issuer, client id and claim have 1 to {SETTING_BYTES_MAX} bytes each");
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    let optional = [&provider.label, &provider.groups_separator, &provider.scopes.join(" ")];
    if optional.iter().any(|text| text.len() > SETTING_BYTES_MAX) {
        let message =
            format!("label, separator and scopes have at most {SETTING_BYTES_MAX} bytes each");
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
    let visitor = ClientRequest {
        caller: Identity::Anonymous,
        key: None,
        address: reported_address(&args.address).to_owned(),
        principal: None,
        gateway: Some(request.actor()),
        ..request.clone()
    };
    let state = shared.confirm().await?;
    let provider = sso_provider(&state, &args.provider)?;
    let person =
        Box::pin(VerifiedPerson::read(shared, provider, &args)).await.inspect_err(|fault| {
            if !fault.code.is_retryable() {
                audited::note_refusal(shared, &visitor, "", fault.code);
            }
        })?;
    // The provider may have taken seconds.
    let state = shared.confirm().await?;
    if sso_provider(&state, &args.provider)? != provider {
        return Err(Fault::new(FaultCode::Busy, "the provider has changed during the sign-in"));
    }
    let claims = person.mapped_claims(&state);
    let outcome = match person.plan_user(&state, &claims, shared.env.clock.wall()) {
        Ok(user) => Box::pin(register(shared, &visitor, args, claims.clone(), user)).await,
        Err(fault) => {
            let object = format!("oidc/{}", claims.identity.subject);
            let arrived = person.describe();
            audited::note_refused_sign_in(shared, &visitor, &object, &arrived, fault.code);
            let hint = format!("{}\n  {arrived}", fault.hint);
            Err(fault.with_hint(hint.trim_start()))
        }
    };
    if let Err(fault) = &outcome
        && !fault.code.is_retryable()
        && fault.code != FaultCode::TokenUsed
        && person.has_known_groups()
    {
        Box::pin(limit_to_groups(shared, &state, &visitor, claims)).await?;
    }
    outcome
}

async fn register(
    shared: &Shared,
    visitor: &ClientRequest,
    args: SignInRequest,
    claims: VerifiedClaims,
    user: UserId,
) -> Result<SignedIn, Fault> {
    let at = shared.env.clock.wall();
    let ttl = if args.is_context { CONTEXT_SPAN } else { SESSION_SPAN };
    let token = TokenRequest { public_key: args.public_key, ttl, is_reusable: true, role: None };
    let token = new_token(shared, token, at)?;
    let key = token.key;
    let call = visitor.call.ok_or_else(|| Fault::new(FaultCode::Busy, "the request has no id"))?;
    let sender = ClientRequest { key: Some(token_facts(key)), ..as_user(shared, visitor, &user) };
    let command = SignIn { claims, user: user.clone(), token, call, at };
    audited::propose(shared, &sender, Command::SignIn(command)).await?;
    Ok(SignedIn { user, session: registered(shared, key, Vec::new()) })
}

fn as_user(shared: &Shared, visitor: &ClientRequest, user: &UserId) -> ClientRequest {
    let caller = Identity::User { site: shared.site.clone(), user: user.clone() };
    ClientRequest { caller, ..visitor.clone() }
}

/// Takes the rights from a refused user that its groups do not give. Earlier site versions can only
/// end its sessions.
async fn limit_to_groups(
    shared: &Shared,
    state: &State,
    visitor: &ClientRequest,
    claims: VerifiedClaims,
) -> Result<(), Fault> {
    let member = users_of(state, &claims.identity).find(|(_, user)| user.follows_groups);
    let Some(user) = member.map(|(name, _)| name.clone()) else { return Ok(()) };
    let sender = ClientRequest { method: Method::SsoSignOut, ..as_user(shared, visitor, &user) };
    let mut commands = Vec::new();
    if state.version >= ClusterVersion::KEY_ROTATION {
        commands.push(Command::LimitToGroups(LimitToGroups { claims, user }));
    } else if claims.groups.is_empty() {
        let now = shared.env.clock.wall();
        let sessions = state.keys_of(&KeyHolder::User(user)).filter(|(_, record)| {
            record.sign_in.is_some() && record.expires_at.is_some_and(|end| end > now)
        });
        commands.extend(sessions.map(|(key, _)| Command::EndSession(EndSession { key })));
    }
    audited::agree(shared, &sender, commands).await.map(drop)
}

/// Ends the caller's session. Any other key stays valid.
pub(crate) async fn sign_out(shared: &Shared, request: &ClientRequest) -> Result<Empty, Fault> {
    if let Some(key) = request.principal()?.key.as_ref().filter(|key| key.is_session) {
        audited::propose(shared, request, Command::EndSession(EndSession { key: key.id })).await?;
    }
    Ok(Empty {})
}
