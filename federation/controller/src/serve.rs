//! A controller's process: binds, recovers its log, serves until it is told to stop.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};

use fabric_daemon::{metrics_port, systemd};
use fabric_quic::endpoint::{BindError, Endpoint, EndpointConfig};
use fabric_quic::env::{Bulkhead, Env, abort_because};
use fabric_quic::pool::Pool;
use fabric_quic::trust::TrustStore;
use federation_core::{Command, FoundSite, SetTrust, State};
use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, Revision, SiteId};
use specs::site::SiteSpec;
use specs::unit::Millis;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};

use crate::backup::file::Backups;
use crate::certificate_renewal::{self, Until};
use crate::data_dir::file_system::{self, FreeSpaceHistory};
use crate::data_dir::layout::{Config, DataDir, make_private, pki, write_durably};
use crate::data_dir::log_owner::DirOwner;
use crate::data_dir::task_outputs::KeptOutputs;
use crate::error::ControllerError;
use crate::leader;
use crate::metrics;
use crate::progress_watchdog::{self, Pulse};
use crate::raft::{CutLog, RaftConfig, RaftNode};
use crate::reachability::advertised_address;
use crate::reachability::agent_redial;
use crate::reachability::connections::Connected;
use crate::reachability::protocol_alarms::Troubles;
use crate::reachability::removal_check;
use crate::service::{ControllerService, output};
use crate::shared::{About, Shared};
use crate::timings::Timings;

/// Where `/metrics` is served is written to this file of the controller's directory.
pub const METRICS_FILE: &str = "metrics.addr";
/// Under which addresses names were reached last.
const NAMES_FILE: &str = "addresses";
/// How often a log that was never used is looked at.
const MARK_SPAN: Millis = Millis(50);
/// The founding is tried again after this long.
const FOUND_AGAIN: Millis = Millis(20);

/// Has a running controller read its configuration again.
#[derive(Clone)]
pub struct Reload(Arc<dyn Fn() + Send + Sync>);

impl Reload {
    pub fn now(&self) {
        (self.0)();
    }
}

/// A controller that is up.
#[derive(Clone)]
pub struct Ready {
    pub reload: Reload,
    pub site: SiteId,
    pub id: ControllerId,
    pub address: SocketAddr,
    pub metrics: SocketAddr,
}

/// Has the kernel give this process its memory in small pages. A huge one is cleared at once when it
/// is first touched, for milliseconds on a virtual machine, and all that the thread serves waits.
/// Holds for the whole process; one that cannot have it is only slower.
fn take_small_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "huge pages stay on");
    }
}

/// Gives those who connect threads of their own.
fn keep_apart(env: Env) -> Result<(Env, Bulkhead), ControllerError> {
    Bulkhead::add(env, crate::worker_threads()).map_err(|error| {
        ControllerError::new(FaultCode::Internal, format!("cannot start threads: {error}"))
    })
}

/// Reads the directory and mends what time has done to it; also tells where others reached it before.
fn enter(env: &Env, dir: &Path) -> Result<(DataDir, Option<String>), ControllerError> {
    let mut home = DataDir::load(env, dir)?;
    make_private(dir);
    certificate_renewal::at_start(env, &mut home).map_err(|error| pki(&error))?;
    let (address, was) = advertised_address::settle(dir, &home.config)?;
    if let Err(error) = specs::address::check_list(&address) {
        tracing::warn!(%error, "an address in `advertise` is unusable; correct controller.toml");
    }
    home.config.advertise = address;
    Ok((home, was))
}

/// Runs the controller of a directory until `shutdown` ends, then hands over and stops. It is what
/// its process is for: it sets how the process gets memory.
///
/// # Errors
/// A directory that is none, or in use; a port in use; a log that cannot be trusted.
pub async fn serve(
    env: Env,
    dir: &Path,
    cut_log: CutLog,
    ready: impl FnOnce(&Ready),
    shutdown: impl Future<Output = ()>,
) -> Result<(), ControllerError> {
    take_small_pages();
    let (env, _bulkhead) = keep_apart(env)?;
    let (home, was) = enter(&env, dir)?;
    let trust = Arc::new(TrustStore::new());
    trust
        .trust(&home.site, home.authority.certificate())
        .map_err(|error| ControllerError::new(FaultCode::Internal, error.to_string()))?;
    let front = Arc::new(ControllerService::default());
    let config = EndpointConfig {
        listen: home.config.listen,
        credentials: Some(home.credentials.clone()),
        trust: trust.clone(),
    };
    let endpoint = Endpoint::bind(&env, config, front.clone()).map_err(|it| cannot_listen(&it))?;
    endpoint.keep_names_in(&dir.join(NAMES_FILE));
    let listener = bind_metrics(home.config.metrics).await?;
    let metrics_address = listener.local_addr().unwrap_or(home.config.metrics);
    write_metrics_address(dir, metrics_address);

    let mark = DirOwner::check(&env, dir, &home.site, home.id)?;
    let pool = Pool::new(endpoint.clone());
    let on_fatal = Arc::new(|why: &str| stop_at_once(why));
    let raft = RaftConfig { cut_log, ..RaftConfig::new(home.id, home.dir.clone()) };
    let (group, applied) =
        RaftNode::start(&env, raft, home.site.clone(), pool.clone(), on_fatal).await.map_err(
            |error| ControllerError::new(error.code(), error.to_string()).hint(error.hint()),
        )?;
    let checked = mark.check_content(group.is_empty()).and_then(|()| check_site(&home, &group));
    if let Err(error) = checked {
        // Or its end would be taken for a failure, and end the process with less to say.
        group.shutdown().await;
        return Err(error);
    }
    if !mark.is_used() {
        env.spawn(mark_used(env.clone(), group.clone(), mark));
    }
    let timings = Timings::new()
        .map_err(|error| ControllerError::new(FaultCode::Internal, error.to_string()))?;
    let shared = assemble(&env, &home, trust, pool, group, (front.connections(), timings));
    leader::trust_peers(&shared);
    front.open(shared.clone());
    env.spawn(leader::effects(shared.clone(), applied));
    env.spawn(leader::run(shared.clone()));
    env.spawn(advertised_address::tell(shared.clone()));
    env.spawn(certificate_renewal::tend(shared.clone(), home.credentials.clone()));
    agent_redial::begin(&shared, was);
    let scraped = shared.clone();
    env.spawn(async move {
        if let Err(error) = metrics::serve(scraped, listener).await {
            tracing::error!(%error, "metrics are no longer served");
        }
    });
    if let Some(spec) = &home.founding {
        env.spawn(found(shared.clone(), spec.clone(), home.config.advertise.clone()));
    }
    let reload = look_after(&shared, home.config.clone());
    ready(&Ready {
        reload,
        site: home.site.clone(),
        id: home.id,
        address: endpoint.local_address(),
        metrics: metrics_address,
    });
    shutdown.await;
    tracing::info!("stopping");
    systemd::stopping();
    agent_redial::keep(&shared);
    shared.group.shutdown().await;
    endpoint.shutdown("the controller stops").await;
    Ok(())
}

/// The disk may be full, and the log has room of its own.
fn write_metrics_address(dir: &Path, address: SocketAddr) {
    if let Err(error) = write_durably(&dir.join(METRICS_FILE), format!("{address}\n").as_bytes()) {
        tracing::warn!(%error, "where metrics are served is not written down");
    }
}

async fn bind_metrics(address: SocketAddr) -> Result<TcpListener, ControllerError> {
    metrics_port::bind(address, metrics_port::CONTROLLER).await.map_err(|error| {
        let what = format!("cannot serve metrics on {address}: {error}");
        ControllerError::new(FaultCode::Conflict, what).hint("change `metrics` in controller.toml")
    })
}

/// Starts what looks after the controller itself.
fn look_after(shared: &Arc<Shared>, started: Config) -> Reload {
    let env = &shared.env;
    env.spawn(file_system::follow(shared.clone()));
    env.spawn(output::tend(shared.clone()));
    env.spawn(removal_check::watch(shared.clone()));
    env.spawn(progress_watchdog::watch(shared.clone(), stop_at_once));
    progress_watchdog::guard(shared, stop_at_once);
    let running = Arc::downgrade(shared);
    Reload(Arc::new(move || {
        if let Some(shared) = running.upgrade() {
            reload(&shared, &started);
        }
    }))
}

fn cannot_listen(error: &BindError) -> ControllerError {
    let why = std::error::Error::source(error).map(|why| format!(": {why}")).unwrap_or_default();
    let hint = match error {
        BindError::InUse { .. } => "stop what uses the port, or change `listen` in controller.toml",
        BindError::NotHere { .. } | BindError::Io { .. } => "change `listen` in controller.toml",
        BindError::Tls(_) => "",
    };
    ControllerError::new(FaultCode::Conflict, format!("{error}{why}")).hint(hint)
}

/// Keys of one site and the state of another come of a mix-up.
fn check_site(home: &DataDir, group: &RaftNode) -> Result<(), ControllerError> {
    let state = group.state();
    match state.own() {
        Some(site) if *site != home.site => {
            let what = format!(
                "{} holds the log of site {site} and the keys of {}",
                home.dir.display(),
                home.site
            );
            let hint = "put the directory back that belongs here; nothing was changed";
            Err(ControllerError::new(FaultCode::Conflict, what).hint(hint))
        }
        Some(_) | None => Ok(()),
    }
}

/// Remembers that the log was used, as soon as it is.
async fn mark_used(env: Env, group: RaftNode, mut mark: DirOwner) {
    while group.is_empty() {
        env.sleep(MARK_SPAN).await;
    }
    if let Err(error) = mark.set_used() {
        tracing::warn!(%error, "it is not noted that the log is in use");
    }
}

fn assemble(
    env: &Env,
    home: &DataDir,
    trust: Arc<TrustStore>,
    pool: Pool,
    group: RaftNode,
    (connected, timings): (Arc<Connected>, Timings),
) -> Arc<Shared> {
    let settings = home.config.settings();
    group.keep_archive_to(settings.archive_bytes);
    Arc::new(Shared {
        env: env.clone(),
        site: home.site.clone(),
        id: home.id,
        authority: home.authority.clone(),
        trust,
        pool,
        group,
        reign: Mutex::new(None),
        connected,
        plan: Notify::new(),
        members: Notify::new(),
        office: watch::Sender::new(0),
        peers: Mutex::new(BTreeMap::new()),
        applied: watch::Sender::new(Revision(0)),
        settings: Mutex::new(settings),
        pulse: Pulse::default(),
        pace: FreeSpaceHistory::default(),
        about: About {
            dir: home.dir.clone(),
            address: home.config.advertise.clone(),
            certificate_until: Until::new(home.credentials.not_after()),
        },
        troubles: Troubles::default(),
        backups: Backups::of(&home.dir),
        timings,
        outputs: KeptOutputs::below(&home.dir),
    })
}

/// A disk that fails, or a log entry that cannot be understood, ends the process: nothing that
/// was promised may rest on it.
fn stop_at_once(why: &str) {
    abort_because(why);
}

/// The founding controller makes the group and puts the site's settings into its log; repeated
/// after any interruption it changes nothing. A site begins with the newest version: it has no earlier
/// release to go back to.
async fn found(shared: Arc<Shared>, spec: Arc<SiteSpec>, address: String) {
    loop {
        if is_founded(&shared.group.state(), &spec) {
            DataDir::forget_founding(&shared.about.dir);
            return;
        }
        if shared.group.is_empty()
            && let Err(error) = shared.group.found(address.clone()).await
        {
            tracing::warn!(%error, "the group could not be founded yet");
        }
        match found_once(&shared, &spec, &address).await {
            Ok(()) => tracing::info!(site = %shared.site, "founded"),
            Err(why) => {
                tracing::debug!(why, "the founding is tried again");
                shared.env.sleep(FOUND_AGAIN).await;
            }
        }
    }
}

fn is_founded(state: &State, spec: &SiteSpec) -> bool {
    state.site.as_ref().is_some_and(|site| spec.trust.is_none() || site.trust.is_some())
}

async fn found_once(
    shared: &Arc<Shared>,
    spec: &Arc<SiteSpec>,
    address: &str,
) -> Result<(), String> {
    let said = |fault: Fault| fault.to_string();
    if shared.group.state().site.is_none() {
        // The trust is of a later version than the one that a log begins with.
        let spec = Arc::new(SiteSpec { trust: None, ..(**spec).clone() });
        let command = FoundSite { spec, address: address.to_owned() };
        shared.propose(Command::FoundSite(command)).await.map_err(said)?;
    }
    let Some(trust) = spec.trust else { return Ok(()) };
    loop {
        let version = shared.group.state().version;
        if version >= federation_core::KNOWN.newest {
            break;
        }
        let raised = shared.group.raise_version(version.next()).await;
        raised.map_err(|error| error.to_string())?;
    }
    shared.propose(Command::SetTrust(SetTrust { trust })).await.map_err(said)?;
    Ok(())
}

/// Reads `controller.toml` again and heeds what can change while the controller runs. A file that makes no
/// sense changes nothing.
fn reload(shared: &Shared, started: &Config) {
    let config = match Config::read(&shared.about.dir) {
        Ok(config) => config,
        Err(error) => {
            let error = error.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
            tracing::error!(error, "the configuration stays as it was");
            return;
        }
    };
    shared.set(config.settings());
    tracing::info!(settings = ?config.settings(), "the configuration was read again");
    let later = config.needs_start(started);
    if !later.is_empty() {
        tracing::warn!(
            changed = later.join(", "),
            "what was changed there counts from the next start on"
        );
    }
}
