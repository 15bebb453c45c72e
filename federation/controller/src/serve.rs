//! The controller process: binds its sockets, recovers its log, and serves until shutdown.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use fabric_daemon::{metrics_port, systemd};
use fabric_quic::endpoint::{BindError, Endpoint, EndpointConfig};
use fabric_quic::env::{Bulkhead, Env, abort_because};
use fabric_quic::pool::Pool;
use fabric_quic::trust::TrustStore;
use federation_raft::{CutLog, ElectionTimeout, RaftConfig, RaftNode, SharedConfirmation};
use parking_lot::Mutex;
use specs::fault::FaultCode;
use specs::id::{ControllerId, Revision, SiteId};
use specs::text::error_chain;
use specs::unit::Millis;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};

use crate::access::list_holders::ListHolders;
use crate::access::pending_audit::PendingAudit;
use crate::access::{authority_transfer, key_rotation, removals, self_report};
use crate::audit;
use crate::backup::file::Backups;
use crate::built_in_store::{self, BuiltInStore};
use crate::certificate_renewal::{self, CertificateExpiry};
use crate::data_dir::file_system::{self, FreeSpaceHistory};
use crate::data_dir::layout::{Config, DataDir, make_private, pki, write_durably};
use crate::data_dir::log_owner::DirOwner;
use crate::data_dir::task_outputs::TaskOutputs;
use crate::error::ControllerError;
use crate::founding;
use crate::history;
use crate::history::recorder::Recorder;
use crate::leader;
use crate::leader_lock::LeaderLock;
use crate::metrics;
use crate::progress_watchdog::{self, ProgressCounters};
use crate::reachability::agent_load::AgentLoad;
use crate::reachability::connections::Connections;
use crate::reachability::elections::RecentElections;
use crate::reachability::listed_sites::ListedSiteObstacles;
use crate::reachability::protocol_alarms::ProtocolAlarms;
use crate::reachability::wakeup_queue::WakeupQueue;
use crate::reachability::{advertised_address, agent_redial, departures, removal_check};
use crate::service::{ControllerService, output, output_copies};
use crate::shared::{LocalInfo, Shared};
use crate::timings::Timings;
use crate::usage::reader::UsageReader;

/// The file in the data directory that holds the address of `/metrics`.
pub const METRICS_FILE: &str = "metrics.addr";
/// The file that caches the last working addresses of host names.
const NAMES_FILE: &str = "addresses";
/// How often an empty log is checked for its first entry.
const MARK_USED_INTERVAL: Millis = Millis(50);

/// The settings of one start of a controller.
#[derive(Debug, Clone, Copy, Default)]
pub struct ServeOptions {
    pub cut_log: CutLog,
    /// Takes precedence over `controller.toml`.
    pub election_timeout: Option<ElectionTimeout>,
}

impl ServeOptions {
    fn raft_config(self, data_dir: &DataDir) -> RaftConfig {
        let timeout = self.election_timeout.unwrap_or(data_dir.config.election_timeout);
        tracing::info!(election_timeout_millis = timeout.shortest().0, "starting Raft");
        let config = RaftConfig::new(data_dir.id, data_dir.dir.clone());
        RaftConfig { cut_log: self.cut_log, ..config.with_election_timeout(timeout) }
    }
}

/// Makes a running controller reload its configuration.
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
    /// The caller runs it.
    pub store: Option<BuiltInStore>,
}

/// Disables transparent huge pages for the whole process. The kernel zeroes a huge page on first
/// touch, which takes milliseconds on a virtual machine and blocks the thread. A failure only costs
/// latency.
fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "huge pages stay on");
    }
}

/// Adds separate threads for incoming connections.
fn add_bulkhead(env: Env) -> Result<(Env, Bulkhead), ControllerError> {
    Bulkhead::add(env, crate::worker_threads()).map_err(|error| {
        ControllerError::new(FaultCode::Internal, format!("cannot start threads: {error}"))
    })
}

/// Loads the data directory, and updates its permissions, its certificate and the advertised
/// address. Also returns the previous address if it has changed.
fn load_data_dir(env: &Env, dir: &Path) -> Result<(DataDir, Option<String>), ControllerError> {
    let mut data_dir = DataDir::load(env, dir)?;
    make_private(dir);
    certificate_renewal::at_start(env, &mut data_dir).map_err(|error| pki(&error))?;
    let (address, old_address) = advertised_address::settle(dir, &data_dir.config)?;
    if let Err(error) = specs::address::check_list(&address) {
        tracing::warn!(
            %error,
            "an address in `advertise` is unusable, so nothing can reach this controller there; \
             correct controller.toml"
        );
    }
    data_dir.config.advertise = address;
    Ok((data_dir, old_address))
}

/// Runs the controller of a data directory until `shutdown` completes, then transfers leadership
/// and stops. It changes the memory settings of the whole process.
///
/// Await the result before the runtime is dropped: the controller aborts the process if a task of
/// Raft ends before the shutdown.
///
/// # Errors
/// The directory is not a data directory or is in use, a port is in use, or the log is not
/// trustworthy.
pub async fn serve(
    env: Env,
    dir: &Path,
    options: ServeOptions,
    ready: impl FnOnce(&Ready),
    shutdown: impl Future<Output = ()>,
) -> Result<(), ControllerError> {
    disable_huge_pages();
    let (env, _bulkhead) = add_bulkhead(env)?;
    let mut shutdown = pin!(shutdown);
    tokio::select! {
        fetched = authority_transfer::fetch_if_missing(&env, dir) => fetched?,
        () = &mut shutdown => return Ok(()),
    }
    let (data_dir, old_address) = load_data_dir(&env, dir)?;
    let trust = Arc::new(TrustStore::new());
    data_dir.keys.install(&trust).map_err(|error| pki(&error))?;
    let service = Arc::new(ControllerService::default());
    let config = EndpointConfig {
        listen: data_dir.config.listen,
        credentials: Some(data_dir.credentials.clone()),
        trust: trust.clone(),
    };
    let endpoint =
        Endpoint::bind(&env, config, service.clone()).map_err(|it| cannot_listen(&it))?;
    endpoint.keep_names_in(&dir.join(NAMES_FILE));
    let listener = bind_metrics(data_dir.config.metrics).await?;
    let metrics_address = listener.local_addr().unwrap_or(data_dir.config.metrics);
    write_metrics_address(dir, metrics_address);

    let timings = Timings::new()
        .map_err(|error| ControllerError::new(FaultCode::Internal, error.to_string()))?;
    let log_owner = DirOwner::check(&env, dir, &data_dir.site, data_dir.id)?;
    let pool = Pool::new(endpoint.clone());
    let on_fatal = Arc::new(|why: &str| abort(why));
    let raft = options.raft_config(&data_dir);
    let (group, applied) =
        RaftNode::start(&env, raft, data_dir.site.clone(), pool.clone(), on_fatal).await.map_err(
            |error| ControllerError::new(error.code(), error.to_string()).hint(error.hint()),
        )?;
    let checked =
        log_owner.check_content(group.is_empty()).and_then(|()| check_site(&data_dir, &group));
    if let Err(error) = checked {
        // Otherwise the end of the Raft node would count as a failure, and abort the process with a
        // less helpful message.
        group.shutdown().await;
        return Err(error);
    }
    if !log_owner.is_used() {
        env.spawn(mark_used(env.clone(), group.clone(), log_owner));
    }
    let shared = assemble(&env, &data_dir, trust, pool, group, service.connections(), timings);
    leader::trust_peers(&shared);
    service.open(shared.clone());
    env.spawn(leader::effects(shared.clone(), applied));
    start_membership(&shared, &data_dir, old_address);
    let scraped = shared.clone();
    env.spawn(metrics_port::serve(env.clone(), listener, move || metrics::gather(&scraped)));
    let reload = start_maintenance(&shared, data_dir.config.clone());
    ready(&Ready {
        reload,
        site: data_dir.site.clone(),
        id: data_dir.id,
        address: endpoint.local_address(),
        metrics: metrics_address,
        store: BuiltInStore::of(&shared, &data_dir.config),
    });
    shutdown.await;
    tracing::info!("stopping");
    systemd::stopping();
    agent_redial::save_addresses(&shared);
    shared.group.shutdown().await;
    // After a failure, the next start replays the entries from the site's log.
    let _ = shared.group.journals().sync();
    endpoint.shutdown("the controller stops").await;
    Ok(())
}

/// A failure is not fatal: the disk may be full while the log still has preallocated space.
fn write_metrics_address(dir: &Path, address: SocketAddr) {
    if let Err(error) = write_durably(&dir.join(METRICS_FILE), format!("{address}\n").as_bytes()) {
        tracing::warn!(
            %error,
            "cannot write the metrics address file; metrics are served, but tools that read \
             metrics.addr will not find them"
        );
    }
}

async fn bind_metrics(address: SocketAddr) -> Result<TcpListener, ControllerError> {
    metrics_port::bind(address, metrics_port::CONTROLLER).await.map_err(|error| {
        let what = format!("cannot serve metrics on {address}: {error}");
        ControllerError::new(FaultCode::Conflict, what).hint("change `metrics` in controller.toml")
    })
}

/// Starts the tasks by which this controller takes part in its site.
fn start_membership(shared: &Arc<Shared>, data_dir: &DataDir, old_address: Option<String>) {
    let env = &shared.env;
    env.spawn(leader::run(shared.clone()));
    env.spawn(advertised_address::announce(shared.clone()));
    env.spawn(certificate_renewal::run(shared.clone(), data_dir.credentials.clone()));
    env.spawn(key_rotation::follow(shared.clone()));
    env.spawn(self_report::announce_key(shared.clone()));
    env.spawn(self_report::send_audit(shared.clone()));
    env.spawn(removals::close_revoked(shared.clone()));
    env.spawn(removals::store_list(shared.clone()));
    env.spawn(departures::run(shared.clone()));
    crate::journals::start(shared);
    shared.env.spawn(audit::copy_task::run(shared.clone()));
    agent_redial::start(shared, old_address);
    if let Some(spec) = &data_dir.founding {
        env.spawn(founding::found(shared.clone(), spec.clone(), data_dir.config.advertise.clone()));
    }
}

/// Starts the tasks that maintain and monitor the controller itself.
fn start_maintenance(shared: &Arc<Shared>, started: Config) -> Reload {
    let env = &shared.env;
    env.spawn(file_system::sample_free_space(shared.clone()));
    env.spawn(output_copies::fetch_missing(shared.clone()));
    env.spawn(output_copies::follow_deletions(shared.clone()));
    env.spawn(output::sweep_periodically(shared.clone()));
    env.spawn(history::sample_periodically(shared.clone()));
    env.spawn(history::sample_jobs_periodically(shared.clone()));
    env.spawn(removal_check::watch(shared.clone()));
    progress_watchdog::start(shared, abort);
    let running = Arc::downgrade(shared);
    Reload(Arc::new(move || {
        if let Some(shared) = running.upgrade() {
            reload(&shared, &started);
        }
    }))
}

fn cannot_listen(error: &BindError) -> ControllerError {
    let hint = match error {
        BindError::InUse { .. } => "stop what uses the port, or change `listen` in controller.toml",
        BindError::NotHere { .. } | BindError::Io { .. } => "change `listen` in controller.toml",
        BindError::Tls(_) => "",
    };
    ControllerError::new(FaultCode::Conflict, error_chain(error)).hint(hint)
}

/// Rejects a directory that has the keys of one site and the log of another.
fn check_site(data_dir: &DataDir, group: &RaftNode) -> Result<(), ControllerError> {
    let state = group.state();
    match state.own() {
        Some(site) if *site != data_dir.site => {
            let what = format!(
                "{} holds the log of site {site} and the keys of {}",
                data_dir.dir.display(),
                data_dir.site
            );
            let hint = "restore this controller's own directory; nothing was changed";
            Err(ControllerError::new(FaultCode::Conflict, what).hint(hint))
        }
        Some(_) | None => Ok(()),
    }
}

/// Marks the log as used as soon as it is not empty.
async fn mark_used(env: Env, group: RaftNode, mut log_owner: DirOwner) {
    while group.is_empty() {
        env.sleep(MARK_USED_INTERVAL).await;
    }
    if let Err(error) = log_owner.set_used() {
        tracing::warn!(
            %error,
            "cannot mark the Raft log as used; the next start will not detect an emptied log \
             directory"
        );
    }
}

fn assemble(
    env: &Env,
    data_dir: &DataDir,
    trust: Arc<TrustStore>,
    pool: Pool,
    group: RaftNode,
    connected: Arc<Connections>,
    timings: Timings,
) -> Arc<Shared> {
    let settings = data_dir.config.settings();
    group.keep_archive_to(settings.archive_bytes);
    Arc::new(Shared {
        env: env.clone(),
        site: data_dir.site.clone(),
        id: data_dir.id,
        keys: watch::Sender::new(Arc::new(data_dir.keys.clone())),
        trust,
        pair_secret: env.random_bytes(),
        pool,
        group,
        leading: LeaderLock::new(env, None),
        connected,
        plan: Notify::new(),
        members: Notify::new(),
        active_term: watch::Sender::new(0),
        peers: Mutex::new(BTreeMap::new()),
        applied: watch::Sender::new(Revision(0)),
        settings: Mutex::new(settings),
        progress: ProgressCounters::default(),
        free_space: FreeSpaceHistory::default(),
        local: LocalInfo {
            dir: data_dir.dir.clone(),
            address: data_dir.config.advertise.clone(),
            certificate_until: CertificateExpiry::new(data_dir.credentials.not_after()),
            key: data_dir.credentials.key_id(env),
            credentials: data_dir.credentials.clone(),
            awaits_store: built_in_store::to_run(&data_dir.dir, &data_dir.config).is_some().into(),
        },
        alarms: ProtocolAlarms::default(),
        listed_sites: ListedSiteObstacles::default(),
        elections: RecentElections::default(),
        backups: Backups::of(&data_dir.dir),
        timings,
        outputs: TaskOutputs::below(&data_dir.dir),
        history: Recorder::open(&data_dir.dir),
        is_founding: AtomicBool::new(data_dir.founding.is_some()),
        authority_changed: Notify::new(),
        revoked: Notify::new(),
        list_holders: ListHolders::default(),
        confirmation: SharedConfirmation::default(),
        wakeups: WakeupQueue::default(),
        agent_load: AgentLoad::default(),
        call_rates: Mutex::default(),
        pending_audit: PendingAudit::default(),
        audit_settings: Mutex::new(data_dir.config.audit.clone()),
        audit_copy_error: Mutex::default(),
        burn_in_details: Mutex::default(),
        usage_reader: UsageReader::default(),
    })
}

/// Aborts the process after a disk failure or an undecodable log entry: no acknowledgement may
/// depend on either.
fn abort(why: &str) {
    abort_because(why);
}

/// Reloads `controller.toml` and applies the settings that can change at run time. An invalid file
/// changes nothing.
fn reload(shared: &Shared, started: &Config) {
    let config = match Config::read(&shared.local.dir) {
        Ok(config) => config,
        Err(error) => {
            let error = error.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
            tracing::error!(
                error,
                "cannot reload controller.toml; keeping the current configuration"
            );
            return;
        }
    };
    shared.set(config.settings());
    *shared.audit_settings.lock() = config.audit.clone();
    tracing::info!(settings = ?config.settings(), "the configuration was read again");
    let later = config.needs_start(started);
    if !later.is_empty() {
        tracing::warn!(
            changed = later.join(", "),
            "cannot apply these settings while running; they take effect after a restart"
        );
    }
}
