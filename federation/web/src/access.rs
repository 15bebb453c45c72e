//! Turns the token of a request into a client that acts as its caller.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use axum::http::{Extensions, HeaderMap, header};
use fabric_files::block::digest;
use fabric_quic::env::Env;
use fabric_quic::pki::pin_of;
use fabric_quic::token::{Token, TokenKind};
use federation_client::{BUDGET, CallTurns, Client, GatewayCaller, login};
use parking_lot::Mutex;
use specs::fault::FaultCode;
use specs::unit::{Instant, Millis};
use specs::wire::client::Empty;
use specs::wire::method::rpc;
use subtle::ConstantTimeEq;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};

use crate::error::{ApiError, ApiResult};
use crate::limits::{RequestGuard, ServerLimits, Share, Tenant};

/// How long the certificate with which a caller reaches stores is used for further requests.
const LOGIN_SPAN: Millis = Millis(60_000);
/// How often the site is asked again for the tenant of a token.
const TENANT_SPAN: Millis = Millis(60_000);
/// How long a token's tenant, and a tenant's connection, are kept without a request.
const UNUSED_SPAN: Millis = Millis(120_000);
/// How long a request waits for its tenant's connection, before it dials by itself.
const CONNECT_SPAN: Millis = Millis(2_000);
/// Most job files of one tenant that are analysed at a time. Each has a thread.
const ANALYSES_MAX: usize = 2;
/// Most open requests and streams of one token, so that it cannot take its tenant's whole share.
const CALLER_REQUESTS_MAX: usize = 256;
const SHARED_HINT: &str = "send `Authorization: Bearer TOKEN`; create a token on the page under Tokens, or with `federation token add`";

pub(crate) struct SiteAccess {
    pub(crate) limits: ServerLimits,
    /// Each request gets a clone.
    client: Arc<Mutex<Client>>,
    /// Absent on a shared server.
    personal_token: Option<String>,
    /// By the digest of the token's secret.
    logins: Mutex<BTreeMap<[u8; 32], Arc<StoreLogin>>>,
    /// By the same digest. The clients of a request hold its entry.
    open_requests: Mutex<BTreeMap<[u8; 32], Vec<Weak<GatewayCaller>>>>,
    /// By the same digest.
    known_tokens: Mutex<BTreeMap<[u8; 32], KnownToken>>,
    tenants: Mutex<BTreeMap<Tenant, TenantState>>,
}

specs::collections!(SiteAccess: limits, logins.lock(), open_requests.lock(), known_tokens.lock(),
    tenants.lock());

/// A token that the site has accepted. The entry gives no rights.
#[derive(Clone)]
struct KnownToken {
    tenant: Tenant,
    since: Instant,
}

#[derive(Clone)]
struct TenantState {
    /// Holds the tenant's connection to a controller, which carries few concurrent requests.
    client: Client,
    connecting: Arc<Semaphore>,
    turns: CallTurns,
    analyses: Arc<Semaphore>,
    used_at: Instant,
}

/// Stores check the certificate of a connection, so a caller of a shared server needs its own.
struct StoreLogin {
    since: Instant,
    client: OnceCell<Client>,
    _share: Share,
}

/// An authenticated request's way into the site.
pub(crate) struct Session {
    pub(crate) client: Client,
    pub(crate) tenant: Tenant,
    caller: Option<Arc<GatewayCaller>>,
}

impl SiteAccess {
    pub(crate) fn shared(client: Client) -> Self {
        Self {
            limits: ServerLimits::new(true),
            client: Arc::new(Mutex::new(client)),
            personal_token: None,
            logins: Mutex::default(),
            open_requests: Mutex::default(),
            known_tokens: Mutex::default(),
            tenants: Mutex::default(),
        }
    }

    pub(crate) fn personal(client: Client) -> Self {
        let token = hex::encode(client.env().random_bytes::<32>());
        Self {
            personal_token: Some(token),
            limits: ServerLimits::new(false),
            ..Self::shared(client)
        }
    }

    pub(crate) fn env(&self) -> Env {
        self.client.lock().env().clone()
    }

    /// A client with the server's own login.
    pub(crate) fn own_client(&self) -> Client {
        self.client.lock().clone()
    }

    /// The origin of these clients, for a task that keeps its connection and certificate current.
    pub(crate) fn client_cell(&self) -> Arc<Mutex<Client>> {
        self.client.clone()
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
        if let Some(expected) = &self.personal_token {
            if !bool::from(expected.as_bytes().ct_eq(text.as_bytes())) {
                return Err(invalid("the token is not that of this server", hint));
            }
            return Ok(Session {
                client: self.own_client(),
                tenant: Tenant::Unknown,
                caller: None,
            });
        }
        let token = Token::parse_as(TokenKind::Reusable, text);
        let token = token.map_err(|error| invalid(&error.to_string(), hint))?;
        let caller = Arc::new(GatewayCaller { token, address });
        let tenant = self.known_token(&caller).map_or(Tenant::Unknown, |known| known.tenant);
        let mut client = self.own_client().on_behalf_of(caller.clone());
        self.use_connection_of(&tenant, &mut client);
        Ok(Session { client, tenant, caller: Some(caller) })
    }

    /// Counts the session's request for its token and its tenant. A sign-out is not counted, so
    /// the streams of a stolen token cannot prevent it.
    pub(crate) async fn admit(
        &self,
        session: &mut Session,
        request: &Extensions,
    ) -> ApiResult<RequestGuard> {
        if let Some(caller) = session.caller.clone() {
            self.count_request(&caller)?;
            let tenant = Box::pin(self.find_tenant(session, &caller)).await?;
            if tenant != session.tenant {
                self.use_connection_of(&tenant, &mut session.client);
                session.tenant = tenant;
            }
        }
        let guard = self.limits.admit(&session.tenant, request)?;
        self.connect(session).await;
        Ok(guard)
    }

    async fn find_tenant(
        &self,
        session: &mut Session,
        caller: &GatewayCaller,
    ) -> ApiResult<Tenant> {
        let env = self.env();
        let mut turn = None;
        if session.tenant == Tenant::Unknown {
            let waited = env.timeout(session.client.budget(), self.limits.check_turn()).await;
            turn = Some(waited.map_err(|_| {
                ApiError::new(FaultCode::Busy, "too many tokens wait for the site to check them")
                    .with_hint("repeat the request later")
            })?);
            self.use_connection_of(&session.tenant, &mut session.client);
        }
        let now = env.clock.now();
        if let Some(known) = self.known_token(caller).filter(|it| now.since(it.since) < TENANT_SPAN)
        {
            return Ok(known.tenant);
        }
        self.connect(session).await;
        let user = session.client.call(rpc::UserWhoami, &Empty {}).await;
        self.end(session);
        let tenant = Tenant::of_user(&user?);
        let known = KnownToken { tenant: tenant.clone(), since: now };
        self.known_tokens.lock().insert(digest(&caller.token.secret.0).0, known);
        drop(turn);
        Ok(tenant)
    }

    fn known_token(&self, caller: &GatewayCaller) -> Option<KnownToken> {
        self.known_tokens.lock().get(&digest(&caller.token.secret.0).0).cloned()
    }

    fn tenant_state(&self, tenant: &Tenant) -> TenantState {
        let now = self.env().clock.now();
        let mut tenants = self.tenants.lock();
        let state = tenants.entry(tenant.clone()).or_insert_with(|| {
            let mut client = self.own_client();
            client.disconnect();
            TenantState {
                client,
                connecting: Arc::new(Semaphore::new(1)),
                turns: CallTurns::default(),
                analyses: Arc::new(Semaphore::new(ANALYSES_MAX)),
                used_at: now,
            }
        });
        state.used_at = now;
        state.clone()
    }

    fn use_connection_of(&self, tenant: &Tenant, client: &mut Client) {
        client.disconnect();
        let state = self.tenant_state(tenant);
        client.adopt_connection(&state.client);
        client.share_turns(state.turns);
    }

    /// Lets a burst of requests share one new connection. The request itself reports a failure.
    async fn connect(&self, session: &mut Session) {
        if session.caller.is_none() || session.client.is_connected() {
            return;
        }
        let connecting = self.tenant_state(&session.tenant).connecting;
        let attempt = Box::pin(async {
            let _turn = connecting.acquire().await;
            self.use_connection_of(&session.tenant, &mut session.client);
            if session.client.connect().await.is_ok() {
                self.end(session);
            }
        });
        let _ = self.env().timeout(CONNECT_SPAN, attempt).await;
    }

    /// Waits until the tenant may analyse another job file.
    pub(crate) async fn analysis_turn(&self, tenant: &Tenant) -> OwnedSemaphorePermit {
        let analyses = self.tenant_state(tenant).analyses;
        analyses.acquire_owned().await.expect("the semaphore is never closed")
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
        let _turn = self.limits.check_turn().await;
        let mut client = self.own_client();
        let Err(own) = client.call(rpc::UserWhoami, &Empty {}).await else {
            self.client.lock().adopt_connection(&client);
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
        if session.caller.is_none() {
            self.client.lock().adopt_connection(&session.client);
        } else if let Some(state) = self.tenants.lock().get_mut(&session.tenant) {
            state.client.adopt_connection(&session.client);
        }
    }

    /// A client of the session that also reaches stores. It has a connection of its own, because it
    /// may wait for files. The site must have accepted the session's token before.
    pub(crate) async fn client_for_files(&self, session: &Session) -> ApiResult<Client> {
        let mut client = session.own_client();
        let Some(caller) = &session.caller else { return Ok(client) };
        let env = self.env();
        let known = self.store_login(caller, &session.tenant, env.clock.now())?;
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

    fn store_login(
        &self,
        caller: &GatewayCaller,
        tenant: &Tenant,
        since: Instant,
    ) -> ApiResult<Arc<StoreLogin>> {
        let key = digest(&caller.token.secret.0).0;
        let mut logins = self.logins.lock();
        if let Some(known) = logins.get(&key) {
            return Ok(known.clone());
        }
        let share = self.limits.store_logins.take(tenant, 1)?;
        let login = Arc::new(StoreLogin { since, client: OnceCell::new(), _share: share });
        logins.insert(key, login.clone());
        Ok(login)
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
        self.known_tokens.lock().retain(|_, known| now.since(known.since) < UNUSED_SPAN);
        self.tenants.lock().retain(|_, state| now.since(state.used_at) < UNUSED_SPAN);
        self.open_requests.lock().retain(|_, open| open.iter().any(|it| it.strong_count() > 0));
    }
}

impl Session {
    /// A client for long polls. A connection carries few concurrent requests, so they must not use
    /// the one that the callers of a tenant share.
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
