//! The authorization code flow. The browser's cookie holds all of its state, and the leader verifies
//! the ID token. See `specs/decisions/access.md`.

use axum::response::Response;
use fabric_quic::env::Env;
use fabric_quic::pki::pin_of;
use fabric_quic::redeem::login::UnregisteredToken;
use fabric_quic::token::{Secret, TokenKind};
use federation_client::documents::sso::DeviceSession;
use federation_oidc::{AuthorizationRequest, CodeExchange, Provider, base64_url};
use specs::codec::{Blob, Message};
use specs::fault::FaultCode;
use specs::text::error_chain;
use specs::unit::Millis;
use specs::wire::client::{self, SignedIn, SsoProvider, provider_name};
use specs::wire::method::rpc;

use super::registrations::Registrations;
use super::{SignInRequest, device, local_path, token};
use crate::browser::Cookie;
use crate::error::{ApiError, ApiResult};
use crate::widgets::layout::redirect;

/// How long a user may take at the provider.
const SIGN_IN_SPAN: Millis = Millis(30 * 60_000);
const INVALID_SCOPE: &str = "invalid_scope";

specs::message! {
    /// A sign-in while the browser is at the provider.
    pub struct PendingSignIn {
        /// The secret of the future session. The state and the code verifier derive from it.
        1 => seed: Blob,
        2 => next_page: String,
        /// The code of the command line that gets the session; empty if the browser does.
        3 => device_code: String,
        /// The stored name of the provider.
        1330 => provider: String,
        /// The provider has refused the default scopes. Keycloak announces all scopes of its realm,
        /// and refuses those that the client lacks.
        2000 => is_second_try: bool,
    }
}

impl PendingSignIn {
    fn secret(&self) -> Secret {
        Secret(self.seed.0.as_slice().try_into().unwrap_or_default())
    }

    fn derive(&self, env: &Env, purpose: &str) -> String {
        base64_url(&env.crypto.hmac(&self.secret().0, purpose.as_bytes()))
    }

    fn token(&self, env: &Env) -> ApiResult<UnregisteredToken> {
        UnregisteredToken::from_secret(env, self.secret()).map_err(|error| internal(&error))
    }

    /// The key that the site will register.
    fn public_key(&self, request: &SignInRequest) -> ApiResult<Blob> {
        if self.device_code.is_empty() {
            return Ok(self.token(&request.server().access.env())?.public_key());
        }
        device::public_key(request, &self.device_code)
    }
}

pub(super) async fn start(request: &SignInRequest) -> ApiResult<Response> {
    to_provider(request, request.next_page(), "").await
}

/// The user has compared the code with that of the command line.
pub(super) async fn confirm_login(request: &SignInRequest) -> ApiResult<Response> {
    to_provider(request, "", &device::requested_code(request)).await
}

async fn to_provider(request: &SignInRequest, next: &str, code: &str) -> ApiResult<Response> {
    let server = request.server();
    let registrations = Registrations::read(server).await?;
    let settings = registrations.select(request.parameters.text("provider"))?;
    let pending = PendingSignIn {
        seed: Blob(server.access.env().random_bytes::<32>().into()),
        next_page: next.into(),
        device_code: code.into(),
        provider: settings.name.clone(),
        is_second_try: false,
    };
    authorize(request, &registrations, &pending).await
}

async fn authorize(
    request: &SignInRequest,
    registrations: &Registrations,
    pending: &PendingSignIn,
) -> ApiResult<Response> {
    let server = request.server();
    let env = server.access.env();
    let settings = registrations.select(provider_name(&pending.provider))?;
    let provider = Provider::discover(&settings.issuer).await?;
    let takes_flag = settings.name.is_empty() && settings.scopes.is_empty();
    let mut scopes = if takes_flag { &request.state.oidc.scopes } else { &settings.scopes }.clone();
    if scopes.is_empty() && pending.is_second_try {
        scopes.extend(provider.standard_scopes().into_iter().map(str::to_owned));
    }
    let url = provider.authorization_url(&AuthorizationRequest {
        client_id: &settings.client_id,
        redirect_uri: &registrations.redirect_uri(settings),
        scopes: &scopes,
        groups_claim: &settings.groups_claim,
        state: &pending.derive(&env, "state"),
        nonce: &base64_url(&env.crypto.sha256(&pending.public_key(request)?.0)),
        code_challenge: env.crypto.sha256(pending.derive(&env, "verifier").as_bytes()),
    });
    let mut response = redirect(&url);
    let value = hex::encode(pending.encode());
    server.browser.write(response.headers_mut(), Cookie::SignIn, &value, SIGN_IN_SPAN);
    Ok(response)
}

pub(super) async fn finish(request: &SignInRequest) -> ApiResult<Response> {
    let server = request.server();
    let env = server.access.env();
    let pending = read_cookie(request, &env)?;
    if request.parameters.text("error") == INVALID_SCOPE && !pending.is_second_try {
        let pending = PendingSignIn { is_second_try: true, ..pending };
        return authorize(request, &Registrations::read(server).await?, &pending).await;
    }
    let signed_in = Box::pin(register(request, &pending)).await;
    let pin = pin_of(&env, &server.access.own_client().ca()).map_err(|error| internal(&error))?;
    let mut response = if pending.device_code.is_empty() {
        let SignedIn { user, session } = signed_in?;
        let kind = TokenKind::Reusable;
        let token =
            pending.token(&env)?.into_token(kind, server.site.clone(), pin, &user, &session);
        token::with_session(request, &token.to_text(), local_path(&pending.next_page))
    } else {
        let session = signed_in.map(|SignedIn { user, session }| DeviceSession {
            site: server.site.to_string(),
            pin: hex::encode(pin),
            controllers: session.controllers,
            user: user.to_string(),
            key: session.key.to_string(),
            expires_ms: session.expires_at.0,
        });
        device::complete(request, &pending.device_code, session)?
    };
    server.browser.write(response.headers_mut(), Cookie::SignIn, "", Millis::ZERO);
    Ok(response)
}

/// The sign-in that this browser has begun, if the callback is for it.
fn read_cookie(request: &SignInRequest, env: &Env) -> ApiResult<PendingSignIn> {
    let value = request.server().browser.read(&request.parts.headers, Cookie::SignIn);
    let pending = value.and_then(|it| PendingSignIn::decode(&hex::decode(it).ok()?).ok());
    let state = request.parameters.text("state");
    pending.filter(|it| it.seed.0.len() == 32 && it.derive(env, "state") == state).ok_or_else(
        || {
            let message = "this sign-in has ended, or was begun in another browser or tab";
            ApiError::new(FaultCode::TokenInvalid, message).with_hint("sign in again")
        },
    )
}

async fn register(request: &SignInRequest, pending: &PendingSignIn) -> ApiResult<SignedIn> {
    let server = request.server();
    let parameters = &request.parameters;
    if parameters.text("code").is_empty() {
        let why = [parameters.text("error"), parameters.text("error_description")].join(" ");
        let message = format!("the provider refuses the sign-in: {}", why.trim());
        let hint = match parameters.text("error") {
            INVALID_SCOPE => {
                "an admin names the client's scopes with `federation sso set --scopes`"
            }
            _ => "sign in again",
        };
        return Err(ApiError::new(FaultCode::Forbidden, message).with_hint(hint));
    }
    let public_key = pending.public_key(request)?;
    let registrations = Registrations::read(server).await?;
    let settings = registrations.select(provider_name(&pending.provider))?;
    check_sender(request, settings)?;
    let provider = Provider::discover(&settings.issuer).await?;
    let exchange = CodeExchange {
        client_id: &settings.client_id,
        client_secret: request.state.oidc.secrets.get(&settings.name).map(String::as_str),
        redirect_uri: &registrations.redirect_uri(settings),
        code: parameters.text("code"),
        code_verifier: &pending.derive(&server.access.env(), "verifier"),
    };
    let tokens = provider.exchange_code(&exchange).await.inspect_err(|fault| {
        tracing::warn!(
            provider = provider_name(&settings.name),
            has_secret = exchange.client_secret.is_some(),
            error = fault.message,
            "cannot get an ID token from the identity provider; the user's sign-in fails"
        );
    })?;
    let sign_in = client::SignInRequest {
        id_token: tokens.id_token,
        access_token: tokens.access_token,
        provider: settings.name.clone(),
        public_key,
        is_context: !pending.device_code.is_empty(),
        address: server.caller_address(&request.parts),
    };
    Ok(server.access.own_client().call(rpc::SsoSignIn, &sign_in).await?)
}

/// A code must go only to the provider that has issued it.
fn check_sender(request: &SignInRequest, provider: &SsoProvider) -> ApiResult<()> {
    let issuer = request.parameters.text("iss");
    let has_issuer = issuer.is_empty() || provider.has_issuer(issuer);
    if has_issuer && request.parts.uri.path() == provider.callback_path() {
        return Ok(());
    }
    let message = "this sign-in was begun at another provider";
    Err(ApiError::new(FaultCode::TokenInvalid, message).with_hint("sign in again"))
}

fn internal(error: &(dyn std::error::Error + 'static)) -> ApiError {
    ApiError::new(FaultCode::Internal, error_chain(error))
}
