//! The endpoints of a provider, and the authorization code flow with PKCE.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde::Deserialize;
use specs::fault::{Fault, FaultCode};

use crate::http;
use crate::id_token::SigningKeys;

/// The discovery document of a provider.
#[derive(Debug, Deserialize)]
pub struct Provider {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    #[serde(default)]
    scopes_supported: Vec<String>,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
}

pub struct AuthorizationRequest<'a> {
    pub client_id: &'a str,
    pub redirect_uri: &'a str,
    /// Besides `openid`. With none, those of the default that the provider offers.
    pub scopes: &'a [String],
    /// A scope of this name is part of the default.
    pub groups_claim: &'a str,
    pub state: &'a str,
    pub nonce: &'a str,
    /// The SHA-256 of the code verifier.
    pub code_challenge: [u8; 32],
}

pub struct CodeExchange<'a> {
    pub client_id: &'a str,
    /// None for a public client.
    pub client_secret: Option<&'a str>,
    pub redirect_uri: &'a str,
    pub code: &'a str,
    pub code_verifier: &'a str,
}

/// The tokens of a sign-in, which are not verified.
pub struct IssuedTokens {
    pub id_token: String,
    pub access_token: Option<String>,
}

#[derive(Deserialize)]
struct TokenAnswer {
    access_token: Option<String>,
    id_token: Option<String>,
    error: Option<String>,
    error_description: Option<String>,
}

/// The encoding of binary values in OpenID Connect.
#[must_use]
pub fn base64_url(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

impl Provider {
    /// Reads the discovery document.
    ///
    /// # Errors
    /// The provider does not answer, or names another issuer. A final slash may differ.
    pub async fn discover(issuer: &str) -> Result<Self, Fault> {
        let base = issuer.trim_end_matches('/');
        let answer = http::get(&format!("{base}/.well-known/openid-configuration")).await?;
        let provider: Self = answer.json()?;
        if provider.issuer.trim_end_matches('/') != base {
            let message = format!("the provider at {issuer} calls itself {}", provider.issuer);
            return Err(Fault::new(FaultCode::InvalidArgument, message)
                .with_hint("`federation sso set --issuer` needs the issuer of your tenant, as the provider spells it"));
        }
        http::parse_url(&provider.authorization_endpoint)?;
        Ok(provider)
    }

    /// The issuer as the provider spells it.
    #[must_use]
    pub fn issuer(&self) -> &str {
        &self.issuer
    }

    /// The address to which the browser is sent.
    #[must_use]
    pub fn authorization_url(&self, request: &AuthorizationRequest<'_>) -> String {
        let query = http::encode_form(&[
            ("response_type", "code"),
            ("client_id", request.client_id),
            ("redirect_uri", request.redirect_uri),
            ("scope", &self.scopes(request).join(" ")),
            ("state", request.state),
            ("nonce", request.nonce),
            ("code_challenge", &base64_url(&request.code_challenge)),
            ("code_challenge_method", "S256"),
        ]);
        let separator = if self.authorization_endpoint.contains('?') { '&' } else { '?' };
        format!("{}{separator}{query}", self.authorization_endpoint)
    }

    fn scopes<'a>(&self, request: &AuthorizationRequest<'a>) -> Vec<&'a str> {
        if !request.scopes.is_empty() {
            let mut scopes = vec!["openid"];
            scopes.extend(request.scopes.iter().map(String::as_str).filter(|it| *it != "openid"));
            return scopes;
        }
        let mut scopes = self.standard_scopes();
        for scope in ["groups", request.groups_claim] {
            if !scopes.contains(&scope) && self.announces(scope) {
                scopes.push(scope);
            }
        }
        scopes
    }

    /// The default scopes without those for groups.
    #[must_use]
    pub fn standard_scopes(&self) -> Vec<&'static str> {
        let mut scopes = vec!["openid", "profile", "email"];
        scopes
            .retain(|it| *it == "openid" || self.scopes_supported.is_empty() || self.announces(it));
        scopes
    }

    /// Some providers refuse a scope that they do not know.
    fn announces(&self, scope: &str) -> bool {
        self.scopes_supported.iter().any(|it| it == scope)
    }

    /// # Errors
    /// The provider does not answer, or refuses the code or the client.
    pub async fn exchange_code(&self, exchange: &CodeExchange<'_>) -> Result<IssuedTokens, Fault> {
        let mut fields = vec![
            ("grant_type", "authorization_code"),
            ("code", exchange.code),
            ("redirect_uri", exchange.redirect_uri),
            ("code_verifier", exchange.code_verifier),
        ];
        let methods = &self.token_endpoint_auth_methods_supported;
        let takes_basic =
            methods.is_empty() || methods.iter().any(|it| it == "client_secret_basic");
        let secret = exchange.client_secret.filter(|_| takes_basic);
        let authorization = secret.map(|secret| basic_authorization(exchange.client_id, secret));
        if authorization.is_none() {
            fields.push(("client_id", exchange.client_id));
            fields.extend(exchange.client_secret.map(|secret| ("client_secret", secret)));
        }
        let answer = http::post(&self.token_endpoint, &fields, authorization).await?;
        let TokenAnswer { access_token, id_token, error, error_description } = answer.json()?;
        id_token.map(|id_token| IssuedTokens { id_token, access_token }).ok_or_else(|| {
            let hint = match error.as_deref() {
                Some("invalid_grant") => "sign in again",
                Some(_) | None => "the operator checks the client's id and --oidc-secret-file",
            };
            let why = error_description.or(error).unwrap_or_else(|| "it sends no ID token".into());
            let message = format!("the provider refuses the sign-in: {why}");
            Fault::new(FaultCode::TokenInvalid, message).with_hint(hint)
        })
    }

    /// # Errors
    /// The provider does not answer with a set of keys.
    pub async fn signing_keys(&self) -> Result<SigningKeys, Fault> {
        http::get(&self.jwks_uri).await?.json()
    }

    /// The body of the UserInfo response, which is not verified. None without such an endpoint.
    ///
    /// # Errors
    /// There is no access token, or the endpoint does not answer or refuses it.
    pub async fn user_info(&self, access_token: Option<&str>) -> Result<Option<String>, Fault> {
        let Some(endpoint) = &self.userinfo_endpoint else { return Ok(None) };
        let access_token = access_token.ok_or_else(|| {
            let message = "the web server has sent no access token, and probably needs an upgrade";
            Fault::new(FaultCode::Conflict, message)
        })?;
        let answer = http::get_with_token(endpoint, access_token).await?;
        if answer.status != 200 {
            return Err(answer.status_fault());
        }
        Ok(Some(String::from_utf8_lossy(&answer.body).into_owned()))
    }
}

/// RFC 6749, section 2.3.1: both parts are encoded as in a form first.
fn basic_authorization(client_id: &str, secret: &str) -> String {
    let user: String = form_urlencoded::byte_serialize(client_id.as_bytes()).collect();
    let password: String = form_urlencoded::byte_serialize(secret.as_bytes()).collect();
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}
