//! Turns the token of a request into a client that acts as its caller.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use axum::http::{HeaderMap, header};
use fabric_files::block::digest;
use fabric_quic::env::Env;
use fabric_quic::pki::pin_of;
use fabric_quic::token::{Token, TokenKind};
use federation_client::{BUDGET, Client, GatewayCaller, login};
use parking_lot::Mutex;
use specs::fault::FaultCode;
use specs::unit::{Instant, Millis};
use specs::wire::client::Empty;
use specs::wire::method::rpc;
use subtle::ConstantTimeEq;
use tokio::sync::OnceCell;

use crate::error::{ApiError, ApiResult};

/// How long the certificate with which a caller reaches stores is used for further requests.
const LOGIN_SPAN: Millis = Millis(60_000);
/// Most open requests and streams of one token, so that one caller cannot take all connections.
const CALLER_REQUESTS_MAX: usize = 256;
const SHARED_HINT: &str = "send `Authorization: Bearer TOKEN`; create a token on the page under Tokens, or with `federation token create`";

pub(crate) struct SiteAccess {
    /// Each request gets a clone, and shares its connection.
    client: Mutex<Client>,
    /// Absent on a shared server.
    personal_token: Option<String>,
    /// By the digest of the token's secret.
    logins: Mutex<BTreeMap<[u8; 32], Arc<StoreLogin>>>,
    /// By the same digest. The clients of a request hold its entry.
    open_requests: Mutex<BTreeMap<[u8; 32], Vec<Weak<GatewayCaller>>>>,
}

specs::collections!(SiteAccess: logins.lock(), open_requests.lock());

/// Stores check the certificate of a connection, so a caller of a shared server needs its own.
struct StoreLogin {
    since: Instant,
    client: OnceCell<Client>,
}

/// An authenticated request's way into the site.
pub(crate) struct Session {
    pub(crate) client: Client,
    caller: Option<Arc<GatewayCaller>>,
}

impl SiteAccess {
    pub(crate) fn shared(client: Client) -> Self {
        Self {
            client: Mutex::new(client),
            personal_token: None,
            logins: Mutex::default(),
            open_requests: Mutex::default(),
        }
    }

    pub(crate) fn personal(client: Client) -> Self {
        let token = hex::encode(client.env().random_bytes::<32>());
        Self { personal_token: Some(token), ..Self::shared(client) }
    }

    pub(crate) fn env(&self) -> Env {
        self.client.lock().env().clone()
    }

    /// A client with the server's own login.
    pub(crate) fn own_client(&self) -> Client {
        self.client.lock().clone()
    }

    pub(crate) fn personal_token(&self) -> Option<&str> {
        self.personal_token.as_deref()
    }

    /// Checks a personal token. The site checks the token of a shared server with each call.
    pub(crate) fn session(&self, token: Option<&str>, address: String) -> ApiResult<Session> {
        let hint = if self.personal_token.is_some() {
            "send `Authorization: Bearer TOKEN` with the token that `federation web` printed"
        } else {
            SHARED_HINT
        };
        let text = token.ok_or_else(|| invalid("the request has no token", hint))?;
        let client = self.own_client();
        if let Some(expected) = &self.personal_token {
            if !bool::from(expected.as_bytes().ct_eq(text.as_bytes())) {
                return Err(invalid("the token is not that of this server", hint));
            }
            return Ok(Session { client, caller: None });
        }
        let token = Token::parse_as(TokenKind::Reusable, text);
        let token = token.map_err(|error| invalid(&error.to_string(), hint))?;
        let caller = Arc::new(GatewayCaller { token, address });
        self.count_request(&caller)?;
        Ok(Session { client: client.on_behalf_of(caller.clone()), caller: Some(caller) })
    }

    fn count_request(&self, caller: &Arc<GatewayCaller>) -> ApiResult<()> {
        let mut by_token = self.open_requests.lock();
        let open = by_token.entry(digest(&caller.token.secret.0).0).or_default();
        open.retain(|request| request.strong_count() > 0);
        if open.len() >= CALLER_REQUESTS_MAX {
            let message = format!("this token has {CALLER_REQUESTS_MAX} open requests and streams");
            return Err(ApiError::new(FaultCode::Busy, message).with_hint("close some of them"));
        }
        open.push(Arc::downgrade(caller));
        Ok(())
    }

    /// Tells whose credential the site has refused: the caller must not discard a good token.
    pub(crate) async fn explain_refusal(&self, error: ApiError) -> ApiError {
        if self.personal_token.is_some() || !error.is_unauthorized() {
            return error;
        }
        let mut client = self.own_client();
        let Err(own) = client.call(rpc::UserWhoami, &Empty {}).await else {
            return error.with_token_hint(SHARED_HINT);
        };
        tracing::warn!(
            error = own.message(),
            "cannot authenticate to the site with this server's own login; requests of its users \
             fail"
        );
        ApiError::new(FaultCode::Unreachable, "the site does not accept this server's own login")
            .with_hint("tell the server's operator")
    }

    /// Keeps the session's connection for later requests.
    pub(crate) fn end(&self, session: &Session) {
        self.client.lock().adopt_connection(&session.client);
    }

    /// A client of the session that also reaches stores. It has a connection of its own, because it
    /// may wait for files. The site must have accepted the session's token before.
    pub(crate) async fn client_for_files(&self, session: &Session) -> ApiResult<Client> {
        let mut client = session.own_client();
        let Some(caller) = &session.caller else { return Ok(client) };
        let env = self.env();
        let new = StoreLogin { since: env.clock.now(), client: OnceCell::new() };
        let key = digest(&caller.token.secret.0).0;
        let known = self.logins.lock().entry(key).or_insert_with(|| Arc::new(new)).clone();
        // The addresses in a token are the caller's input, and are never dialed.
        let servers = client.servers();
        // The token may pin a key that the site has replaced.
        let pin = pin_of(&env, &client.ca()).unwrap_or(caller.token.pin);
        let token = Token { pin, ..caller.token.clone() };
        let user = known.client.get_or_try_init(|| async {
            let target = Box::pin(login::with_reusable_token(&env, &token, &servers, BUDGET));
            Client::new(&env, target.await?)
        });
        client.reach_stores_as(user.await?);
        Ok(client)
    }

    /// Lets an idle server learn that the site has prepared or replaced its key.
    pub(crate) async fn stay_connected(&self) {
        let mut client = self.own_client();
        if client.connect().await.is_ok() {
            self.client.lock().adopt_connection(&client);
        }
    }

    pub(crate) fn forget_past_callers(&self) {
        let now = self.env().clock.now();
        self.logins.lock().retain(|_, login| now.since(login.since) < LOGIN_SPAN);
        self.open_requests.lock().retain(|_, open| open.iter().any(|it| it.strong_count() > 0));
    }
}

impl Session {
    /// A client for long polls. A connection carries few concurrent requests, so they must not use
    /// the one that all callers share.
    pub(crate) fn own_client(&self) -> Client {
        let mut client = self.client.clone();
        client.disconnect();
        client
    }
}

pub(crate) fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("Bearer").then(|| token.trim())
}

fn invalid(message: &str, hint: &str) -> ApiError {
    ApiError::new(FaultCode::TokenInvalid, message).with_hint(hint)
}
