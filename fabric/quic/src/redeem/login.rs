//! The tokens of users. The secret of such a token is the seed of a key pair. The client generates
//! it, and the site stores only the public key.
//!
//! ```text
//!   client                                              leader
//!   signs the exporter and a signing request ─────────▶ verifies with the stored public key
//!   credentials ◀────────────────────────────────────── a certificate for the requested key
//! ```

use fabric_core::join::{self, Exporter};
use fabric_core::token::{Secret, Token, TokenKind};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{SiteId, TokenId, UserId};
use specs::wire::client::{ApiTokenCreate, ApiTokenOptions, GatewayCall, TokenRegistered};
use specs::wire::join::{ADDRESSES_MAX, LoginAccept, LoginRequest, TokenProof};
use specs::wire::method::Method;

use crate::connection::{CallError, Connection};
use crate::crypto::Crypto;
use crate::env::Env;
use crate::pki::{Credentials, KeyRequest, PkiError, key_id, pin_of};
use crate::renew::call_anonymously;
use crate::trust::rotation::continues_pin;

/// A token that the site has not registered yet.
pub struct UnregisteredToken {
    secret: Secret,
    public_key: Vec<u8>,
}

/// The result of a login.
pub struct LoggedIn {
    pub credentials: Credentials,
    /// The addresses of the site's controllers.
    pub controllers: Vec<String>,
}

impl UnregisteredToken {
    /// # Errors
    /// The provider lacks Ed25519.
    pub fn generate(env: &Env) -> Result<Self, PkiError> {
        Self::from_secret(env, Secret(env.random_bytes()))
    }

    /// # Errors
    /// The provider lacks Ed25519.
    pub fn from_secret(env: &Env, secret: Secret) -> Result<Self, PkiError> {
        let public_key = KeyRequest::from_seed(env, &secret.0)?.public_key();
        Ok(Self { secret, public_key })
    }

    /// The `SubjectPublicKeyInfo`, DER.
    #[must_use]
    pub fn public_key(&self) -> Blob {
        Blob(self.public_key.clone())
    }

    /// The request with which a user registers the token as its own.
    ///
    /// # Errors
    /// The provider lacks Ed25519.
    pub fn registration(
        &self,
        env: &Env,
        options: ApiTokenOptions,
    ) -> Result<ApiTokenCreate, PkiError> {
        let key = KeyRequest::from_seed(env, &self.secret.0)?;
        let signature = Blob(key.sign(&join::token_registration(&self.public_key))?);
        Ok(ApiTokenCreate { public_key: self.public_key(), signature, options })
    }

    /// Completes the token with the site's answer. `pin` is that of the site's authority.
    #[must_use]
    pub fn into_token(
        self,
        kind: TokenKind,
        site: SiteId,
        pin: [u8; 32],
        user: &UserId,
        registered: &TokenRegistered,
    ) -> Token {
        Token {
            kind,
            id: TokenId(registered.key.0),
            secret: self.secret,
            site,
            pin,
            addresses: registered.controllers.iter().take(ADDRESSES_MAX).cloned().collect(),
            expires: registered.expires_at,
            bound: Some(user.to_string()),
        }
    }
}

/// Obtains a certificate for `key` with a token. A reusable token must name its own key, which is
/// [`KeyRequest::from_seed`] of its secret.
///
/// # Errors
/// No controller answers, or the site refuses the token.
pub async fn log_in(
    env: &Env,
    token: &Token,
    key: KeyRequest,
    addresses: &[String],
) -> Result<LoggedIn, Fault> {
    let key = &key;
    call_anonymously(env, token.pin, addresses, |connection| async move {
        let accept = request_certificate(env, &connection, token, key.csr()).await?;
        let issued = key.clone().into_credentials(&accept.certificate.0, &accept.ca.0);
        let credentials = connection.add_key_chain(issued.map_err(unusable)?);
        if pin_of(env, credentials.ca()).map_err(unusable)? != token.pin
            && !continues_pin(&env.crypto, &token.site, &token.pin, credentials.chain())
        {
            return Err(Fault::new(FaultCode::TokenInvalid, "the answer is that of another site"));
        }
        Ok(LoggedIn { credentials, controllers: accept.controllers })
    })
    .await
}

async fn request_certificate(
    env: &Env,
    connection: &Connection,
    token: &Token,
    csr: &[u8],
) -> Result<LoginAccept, Fault> {
    let proof = prove(env, token, &join::login(&connection.exporter(), csr)).map_err(unusable)?;
    let request = LoginRequest { proof, csr: Blob(csr.to_vec()) };
    let answer = connection.call(Method::UserLogin, request.encode(), None).await;
    LoginAccept::decode(&answer.map_err(CallError::into_fault)?)
        .map_err(|error| Fault::new(FaultCode::VersionMismatch, error.to_string()))
}

/// Builds the request with which a gateway passes on a call of the holder of `token`. It is valid
/// only on that connection.
///
/// # Errors
/// The provider lacks Ed25519.
pub fn gateway_call(
    env: &Env,
    connection: &Connection,
    token: &Token,
    method: Method,
    body: Vec<u8>,
    address: String,
) -> Result<GatewayCall, PkiError> {
    let proof = prove(env, token, &join::gateway_call(&connection.exporter(), method, &body))?;
    Ok(GatewayCall { proof, method, body: Blob(body), address })
}

fn prove(env: &Env, token: &Token, statement: &[u8]) -> Result<TokenProof, PkiError> {
    let key = KeyRequest::from_seed(env, &token.secret.0)?;
    let signature = Blob(key.sign(statement)?);
    Ok(TokenProof { key: key_id(&env.crypto, &key.public_key()), signature })
}

/// True if the key that the request registers has signed it.
#[must_use]
pub fn is_registration_signed(crypto: &Crypto, request: &ApiTokenCreate) -> bool {
    let statement = join::token_registration(&request.public_key.0);
    let key = SubjectPublicKeyInfoDer::from(request.public_key.0.as_slice());
    crypto.signature_matches(&key, &statement, &request.signature.0)
}

/// True if the token with this public key has signed the login on this connection.
#[must_use]
pub fn is_login_signed(
    crypto: &Crypto,
    public_key: &[u8],
    exporter: &Exporter,
    request: &LoginRequest,
) -> bool {
    let statement = join::login(exporter, &request.csr.0);
    let key = SubjectPublicKeyInfoDer::from(public_key);
    crypto.signature_matches(&key, &statement, &request.proof.signature.0)
}

/// True if the token with this public key has signed the call on this connection.
#[must_use]
pub fn is_call_signed(
    crypto: &Crypto,
    public_key: &[u8],
    exporter: &Exporter,
    call: &GatewayCall,
) -> bool {
    let statement = join::gateway_call(exporter, call.method, &call.body.0);
    let key = SubjectPublicKeyInfoDer::from(public_key);
    crypto.signature_matches(&key, &statement, &call.proof.signature.0)
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to map_err")]
fn unusable(error: PkiError) -> Fault {
    Fault::new(FaultCode::Internal, format!("cannot log in: {error}"))
}
