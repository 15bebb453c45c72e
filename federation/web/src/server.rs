//! Starts the server, and runs it.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::http::Uri;
use federation_client::{Client, ClientError, ClientResult};
use parking_lot::Mutex;
use prometheus::Registry;
use specs::collection_sizes::{CollectionSizes, Collections};
use specs::fault::FaultCode;
use specs::unit::Millis;
use specs::wire::client::{Empty, UserRole};
use specs::wire::endpoint::ANNOUNCE_INTERVAL;
use specs::wire::method::rpc;
use tokio::net::TcpListener;

use crate::access::SiteAccess;
use crate::apps::Gateway;
use crate::browser::BrowserPolicy;
use crate::browser::apps_domain::AppsDomain;
use crate::listener::tls::{Tls, TlsFiles, TlsSettings};
use crate::replicas::ReplicaTable;
use crate::request::ServerState;
use crate::sign_in::{OidcOptions, SignInState};
use crate::{listener, routes, upload_dir};

/// How often unused certificates and abandoned uploads are removed.
const CLEANUP_INTERVAL: Millis = Millis(15_000);
const HTTPS_PORT: u16 = 443;

pub struct WebOptions {
    pub listen: SocketAddr,
    pub tls: Option<TlsFiles>,
    /// A reverse proxy ends TLS, and names the caller in `X-Forwarded-For`.
    pub is_behind_proxy: bool,
    /// The largest unpacked size of an archive, in bytes.
    pub upload_bytes_max: u64,
    /// The address under which browsers reach a shared server. Single sign-on needs it.
    pub public_url: Option<String>,
    pub oidc: OidcOptions,
    pub apps: AppsOptions,
}

const PERSONAL_UPLOAD_BYTES_MAX: u64 = 1 << 30;

impl WebOptions {
    /// The options of a server that runs inside another command.
    #[must_use]
    pub fn personal(listen: SocketAddr) -> Self {
        Self {
            listen,
            tls: None,
            is_behind_proxy: false,
            upload_bytes_max: PERSONAL_UPLOAD_BYTES_MAX,
            public_url: None,
            oidc: OidcOptions::default(),
            apps: AppsOptions::default(),
        }
    }
}

/// How endpoints are reached.
#[derive(Default)]
pub struct AppsOptions {
    /// The default is `localhost` for a server that only this machine reaches.
    pub domain: Option<String>,
    /// The default is the page's certificate.
    pub tls: Option<TlsFiles>,
}

/// A server whose port is open.
pub struct WebServer {
    listener: TcpListener,
    address: SocketAddr,
    tls: Option<Tls>,
    state: Arc<ServerState>,
    sign_in: Arc<SignInState>,
    gateway: Arc<Gateway>,
}

struct ServerCollections {
    sign_in: Arc<SignInState>,
    gateway: Arc<Gateway>,
}

impl Collections for ServerCollections {
    fn count_entries(&self, sizes: &mut CollectionSizes) {
        self.sign_in.count_entries(sizes);
        self.gateway.count_entries(sizes);
    }
}

impl WebServer {
    /// Opens the port. The server is shared if the client's user is a gateway, and otherwise personal.
    ///
    /// # Errors
    /// The site does not answer, the options would expose a token, or the port cannot be opened.
    pub async fn bind(mut client: Client, options: WebOptions) -> ClientResult<Self> {
        let WebOptions { listen, tls, is_behind_proxy, upload_bytes_max, public_url, oidc, apps } =
            options;
        let public_url = public_url.as_deref().map(parse_public_url).transpose()?;
        let user = client.call(rpc::UserWhoami, &Empty {}).await?;
        let is_shared = user.role == UserRole::Gateway;
        let is_loopback = listen.ip().to_canonical().is_loopback();
        if !is_shared && (!is_loopback || is_behind_proxy || public_url.is_some()) {
            let message = format!("a server that acts as {} serves only this machine", user.user);
            return Err(ClientError::usage(message).with_hint(
                "listen on 127.0.0.1 without --behind-proxy and --public-url, or use the context of a user with the role `gateway`",
            ));
        }
        if !is_loopback && tls.is_none() && !is_behind_proxy {
            let message = format!("callers would send their tokens to {listen} without encryption");
            return Err(ClientError::usage(message).with_hint(
                "add --tls-cert and --tls-key, or --behind-proxy if a proxy provides TLS",
            ));
        }
        let bound = TcpListener::bind(listen).await.and_then(|it| Ok((it.local_addr()?, it)));
        let (address, listener) = bound.map_err(|error| {
            ClientError::new(FaultCode::Conflict, format!("cannot listen on {listen}: {error}"))
                .with_hint("choose another address with --listen; port 0 selects a free port")
        })?;
        let is_https = match &public_url {
            Some(url) => url.scheme_str() == Some("https"),
            None => tls.is_some() || is_behind_proxy,
        };
        // Several servers behind one address read each other's cookies.
        let public_port = public_url.as_ref().map(|url| url.port_u16().unwrap_or(HTTPS_PORT));
        let browser = BrowserPolicy {
            public_origin: public_url.as_ref().map(origin_of),
            is_https,
            port: public_port.unwrap_or(if is_behind_proxy { HTTPS_PORT } else { address.port() }),
            is_personal: !is_shared,
        };
        let is_local = match &public_url {
            Some(url) => url.host().is_some_and(federation_oidc::http::is_loopback),
            None => is_loopback && !is_behind_proxy,
        };
        let apps_domain = apps_domain(apps.domain.as_deref(), &browser, address, is_local)?;
        let tls =
            tls.map(|page| TlsSettings { page, apps: apps.tls, apps_domain: apps_domain.clone() });
        let tls = tls.map(Tls::load).transpose()?;
        let site = client.site().clone();
        let access =
            if is_shared { SiteAccess::shared(client) } else { SiteAccess::personal(client) };
        let state = Arc::new(ServerState {
            site,
            replicas: ReplicaTable::sharing(
                access.client_cell(),
                apps_domain.as_ref().map(AppsDomain::address),
            ),
            access,
            browser,
            apps_domain,
            peer_links: Mutex::default(),
            is_behind_proxy,
            upload_bytes_max,
        });
        let sign_in = Arc::new(SignInState::new(state.clone(), oidc));
        let gateway = Arc::new(Gateway::new(&state));
        Box::pin(announce_apps_domain(&state)).await;
        Ok(Self { listener, address, tls, state, sign_in, gateway })
    }

    /// The URL of the server, without a path.
    #[must_use]
    pub fn url(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.address)
    }

    /// The collections that grow with the callers.
    #[must_use]
    pub fn collections(&self) -> impl Collections + Send + Sync + use<> {
        ServerCollections { sign_in: self.sign_in.clone(), gateway: self.gateway.clone() }
    }

    /// The metrics of requests to endpoints.
    #[must_use]
    pub fn metrics(&self) -> Registry {
        self.gateway.registry()
    }

    /// The bearer token of a personal server.
    #[must_use]
    pub fn token(&self) -> Option<&str> {
        self.state.access.personal_token()
    }

    /// The address of the page. On a personal server it signs in, and is as secret as the token.
    #[must_use]
    pub fn link(&self) -> String {
        match (self.token(), &self.state.browser.public_origin) {
            (Some(token), _) => format!("{}/login?token={token}", self.url()),
            (None, Some(origin)) => format!("{origin}/"),
            (None, None) => format!("{}/", self.url()),
        }
    }

    /// Links this page to that of a peer. Both servers must be personal ones of the same person:
    /// the link signs in.
    pub fn link_to(&self, peer: &Self) {
        if self.token().is_some() && peer.token().is_some() {
            self.state.peer_links.lock().insert(peer.state.site.clone(), peer.link());
        }
    }

    /// A link that signs in once, for the arguments of a browser, which other users can read.
    #[must_use]
    pub fn one_time_link(&self) -> String {
        format!("{}/login?token={}", self.url(), self.sign_in.issue_one_time_code())
    }

    /// Reads the certificate and its key again. After a failure, the previous ones stay in use.
    pub fn reload(&self) {
        if let Some(Err(error)) = self.tls.as_ref().map(Tls::reload) {
            tracing::warn!(%error, "cannot reload the TLS certificate; keeping the previous one");
        }
    }

    /// Ends the sessions to replicas. A node would wait for them until they time out.
    pub async fn close(&self) {
        self.state.access.own_client().close().await;
    }

    /// Answers requests until the future is dropped.
    pub async fn run(&self) {
        let env = self.state.access.env();
        let cleanup = async {
            loop {
                self.state.access.forget_past_callers();
                upload_dir::remove_abandoned(&env).await;
                env.sleep(CLEANUP_INTERVAL).await;
                self.state.access.stay_connected().await;
            }
        };
        let announcing = async {
            loop {
                env.sleep(ANNOUNCE_INTERVAL).await;
                Box::pin(announce_apps_domain(&self.state)).await;
            }
        };
        let router = self.gateway.clone().in_front_of(routes::router(&self.state, &self.sign_in));
        let limits = &self.state.access.limits;
        tokio::select! {
            () = listener::accept(&env, &self.listener, self.tls.as_ref(), limits, router) => {}
            () = cleanup => {}
            () = announcing => {}
        }
    }
}

/// Lets the leader show the addresses of jobs. A site of an earlier release refuses the call.
async fn announce_apps_domain(state: &ServerState) {
    let Some(domain) = &state.apps_domain else { return };
    let mut client = state.access.own_client();
    if client.call(rpc::ExposedAnnounce, &domain.address()).await.is_ok() {
        state.access.client_cell().lock().adopt_connection(&client);
    }
}

fn apps_domain(
    name: Option<&str>,
    browser: &BrowserPolicy,
    address: SocketAddr,
    is_local: bool,
) -> ClientResult<Option<AppsDomain>> {
    if name.is_none() && !is_local {
        return Ok(None);
    }
    let scheme = if browser.is_https { "https" } else { "http" };
    let page = browser.public_origin.clone().unwrap_or_else(|| format!("{scheme}://{address}"));
    let domain = AppsDomain::new(name, page)?;
    if browser.public_origin.is_none() && !(is_local && domain.is_local()) {
        let message = format!("visitors of *.{} would not find the page's sign-in", domain.name());
        return Err(ClientError::usage(message)
            .with_hint("add --public-url; a personal server has its endpoints under `localhost`"));
    }
    Ok(Some(domain))
}

fn parse_public_url(text: &str) -> ClientResult<Uri> {
    let url = federation_oidc::http::parse_url(text)?;
    if url.path() != "/" || url.query().is_some() {
        return Err(ClientError::usage(format!("the public URL {text} has a path"))
            .with_hint("the page needs a host name of its own, such as https://gpu.example.org"));
    }
    Ok(url)
}

/// The origin as browsers write it.
fn origin_of(url: &Uri) -> String {
    let scheme = url.scheme_str().unwrap_or_default();
    let port = url.port_u16().filter(|port| scheme != "https" || *port != HTTPS_PORT);
    let port = port.map(|port| format!(":{port}")).unwrap_or_default();
    format!("{scheme}://{}{port}", url.host().unwrap_or_default().to_ascii_lowercase())
}
