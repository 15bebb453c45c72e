//! The startup of a member: opens its storage, then starts Raft and the background tasks.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use fabric_quic::env::{BoxFuture, Env};
use fabric_quic::pool::Pool;
use federation_state::rules::site_size::is_large_site;
use federation_state::state::State;
use federation_wal::{Config as WalConfig, Disk, Environment, OpenError, RealDisk, has_torn_tail};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{ConfigError, RaftMetrics};
use specs::fault::FaultCode;
use specs::id::{ControllerId, SiteId};
use specs::text::error_chain;
use specs::unit::Millis;
use specs::version::{ClusterVersion, Versions};
use tokio::sync::{mpsc, watch};

use crate::abstain::{TailRecovery, VoteGuard};
use crate::archive::Archive;
use crate::archive::fetch::watch_archive;
use crate::archive::store::FILE_BYTES;
use crate::config::{CutLog, RaftConfig};
use crate::divergence::leader::watch_divergence;
use crate::divergence::member::Audit;
use crate::divergence::verify::Windows;
use crate::journal::store::Journals;
use crate::log::disk_watchdog::{Limits, watch_disk};
use crate::log::marker;
use crate::log::store::{LogStore, OpenStoreError, ReplayError};
use crate::node::{Leadership, NodeInner, RaftNode};
use crate::propose::Proposer;
use crate::snapshot::trigger::watch_snapshots;
use crate::snapshot::{
    SnapshotContent, SnapshotError, Snapshots, Threads, TransferLimit, UnusableFile,
};
use crate::state_machine::{Applied, Outputs, Raft, StateMachine};
use crate::transport::links::Links;
use crate::transport::member_calls::MemberCalls;
use crate::transport::network::Network;
use crate::transport::serve::{MemberParts, Server};
use crate::types::{OnFatal, Types};
use crate::version_gate::{self, Gate};

/// The advice about a member whose disk cannot be trusted.
const REPLACE: &str = "do not delete anything here and start it again: add a controller with a \
                       fresh directory, which gets a new id, and remove this one from the site";

/// The interval at which writes to a full disk are retried.
const FULL_DISK_RETRY_INTERVAL: Millis = Millis(1_000);
const HEAD_START: Millis = Millis(3_000);

/// The durable storage of a member.
#[derive(Clone)]
pub struct Storage {
    /// The directory of the log.
    pub wal: Arc<dyn Disk>,
    /// The directory of snapshots.
    pub snapshots: Arc<dyn Disk>,
    /// The directory of jobs that have left the state.
    pub archive: Arc<dyn Disk>,
    /// For the log's writer, and for snapshots.
    pub threads: Threads,
}

/// Why a member does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("the election timeouts are invalid: {0}")]
    Config(String),
    #[error("cannot use {what}")]
    Directory {
        what: String,
        #[source]
        source: io::Error,
    },
    #[error("cannot open the log: {0}")]
    Log(#[from] OpenError),
    #[error("cannot read the log: {0}")]
    Replay(String),
    #[error("cannot use the snapshot {name}: {why}")]
    Snapshot { name: String, why: String },
    #[error("this controller is in quarantine: {0}")]
    Quarantined(String),
    #[error("the log and the snapshot do not fit together: {0}")]
    Rebuild(String),
    #[error("the site has version {found}, and this build of a controller knows {known}")]
    Version { found: ClusterVersion, known: Versions },
}

impl StartError {
    #[must_use]
    pub fn code(&self) -> FaultCode {
        match self {
            Self::Config(_) => FaultCode::InvalidArgument,
            Self::Version { .. } => FaultCode::VersionMismatch,
            Self::Log(OpenError::InUse(_)) => FaultCode::Conflict,
            Self::Log(OpenError::DiskFull) => FaultCode::DiskFull,
            Self::Directory { .. }
            | Self::Log(
                OpenError::SegmentSize { .. }
                | OpenError::Disk { .. }
                | OpenError::Recover(_)
                | OpenError::Refused { .. }
                | OpenError::Spawn(_),
            )
            | Self::Replay(_)
            | Self::Snapshot { .. }
            | Self::Quarantined(_)
            | Self::Rebuild(_) => FaultCode::Internal,
        }
    }

    /// The advice.
    #[must_use]
    pub fn hint(&self) -> &'static str {
        match self {
            Self::Config(_) | Self::Log(OpenError::SegmentSize { .. }) => {
                "change the configuration"
            }
            Self::Version { .. } => {
                "install a release that knows that version; nothing was changed"
            }
            Self::Directory { .. } => "check that the directory is there and can be written",
            Self::Log(OpenError::InUse(_)) => "another controller runs in this directory: stop it",
            Self::Log(OpenError::DiskFull) => "make room on the disk",
            Self::Log(OpenError::Spawn(_)) => "raise the limit of threads",
            Self::Log(OpenError::Disk { .. }) => "check the disk",
            Self::Log(OpenError::Recover(_) | OpenError::Refused { .. })
            | Self::Replay(_)
            | Self::Snapshot { .. }
            | Self::Quarantined(_)
            | Self::Rebuild(_) => REPLACE,
        }
    }
}

impl From<ConfigError> for StartError {
    fn from(error: ConfigError) -> Self {
        Self::Config(error.to_string())
    }
}

impl From<OpenStoreError> for StartError {
    fn from(error: OpenStoreError) -> Self {
        match error {
            OpenStoreError::Log(error) => Self::Log(error),
            OpenStoreError::Replay(error) => error.into(),
        }
    }
}

impl From<ReplayError> for StartError {
    fn from(error: ReplayError) -> Self {
        Self::Replay(error_chain(&error))
    }
}

impl From<UnusableFile> for StartError {
    fn from(unusable: UnusableFile) -> Self {
        let UnusableFile { name, error } = unusable;
        Self::Snapshot { name, why: error_chain(&error) }
    }
}

impl Storage {
    /// Directories `wal`, `snapshots` and `archive` of `dir`, and threads of the system.
    ///
    /// # Errors
    /// A directory cannot be made or opened.
    pub fn real(dir: &Path) -> Result<Self, StartError> {
        let threads: Threads = Arc::new(|name: &str, task: Box<dyn FnOnce() + Send>| {
            std::thread::Builder::new().name(name.to_owned()).spawn(task).map(drop)
        });
        let wal = open_disk(dir, "wal")?;
        let snapshots = open_disk(dir, "snapshots")?;
        let archive = open_disk(dir, "archive")?;
        Ok(Self { wal, snapshots, archive, threads })
    }
}

fn open_disk(dir: &Path, name: &str) -> Result<Arc<dyn Disk>, StartError> {
    let path = dir.join(name);
    match RealDisk::open(&path) {
        Ok(disk) => Ok(Arc::new(disk)),
        Err(source) => Err(StartError::Directory { what: path.display().to_string(), source }),
    }
}

impl RaftNode {
    /// Starts a member from its directory. It takes part in elections at once; a member without a
    /// group waits until it is founded or added. The receiver gets the effects of all commands that
    /// are applied from now on.
    ///
    /// # Errors
    /// The directory cannot be used, or its contents cannot be trusted.
    pub async fn start(
        env: &Env,
        config: RaftConfig,
        site: SiteId,
        pool: Pool,
        on_fatal: OnFatal,
    ) -> Result<(Self, mpsc::UnboundedReceiver<Applied>), StartError> {
        let storage = Storage::real(&config.dir)?;
        Self::start_on(env, config, site, pool, on_fatal, storage).await
    }

    /// As [`RaftNode::start`], on any storage.
    ///
    /// # Errors
    /// As [`RaftNode::start`].
    pub fn start_on(
        env: &Env,
        config: RaftConfig,
        site: SiteId,
        pool: Pool,
        on_fatal: OnFatal,
        storage: Storage,
    ) -> BoxFuture<'_, Result<(Self, mpsc::UnboundedReceiver<Applied>), StartError>> {
        // Without the box, every calling crate would compile all of openraft again.
        Box::pin(Self::assemble(env, config, site, pool, on_fatal, storage))
    }

    async fn assemble(
        env: &Env,
        config: RaftConfig,
        site: SiteId,
        pool: Pool,
        on_fatal: OnFatal,
        storage: Storage,
    ) -> Result<(Self, mpsc::UnboundedReceiver<Applied>), StartError> {
        let id = config.id;
        let settings = Arc::new(config.openraft()?);
        let threads = storage.threads.clone();
        let opened = open(env, &config, &site, storage, &on_fatal)?;
        let journals = Journals::open(&config.dir, threads);
        let OpenedStorage { gate, is_cut, log, disk, snapshots, archive, newest } = opened;
        let abstention = Arc::new(VoteGuard::new(is_cut));
        let (view_sender, view) = watch::channel(State::default());
        let (applied_sender, applied) = mpsc::unbounded_channel();
        let is_live = Arc::new(AtomicBool::new(false));
        let windows = Windows::default();
        let outputs = Outputs {
            env: env.clone(),
            windows: windows.clone(),
            archive: archive.clone(),
            journals: journals.clone(),
            view: view_sender,
            applied: applied_sender,
            is_live: is_live.clone(),
            on_fatal: on_fatal.clone(),
        };
        let machine = StateMachine::new(snapshots.clone(), newest, config.snapshot_rule(), outputs)
            .guarded_by(gate.clone());
        let links = Links::new(env.clone(), site, pool, config.election_timeout);
        let network = Network { links: links.clone() };
        let raft = Box::pin(Raft::build(id.0, settings, network, log.clone(), machine))
            .await
            .map_err(|error| StartError::Rebuild(error.to_string()))?;
        is_live.store(true, Ordering::Relaxed);
        raft.runtime_config().elect(!is_cut);
        if is_large_site(&view.borrow())
            && log.vote().is_some_and(|it| it.leader_id.voted_for != id.0)
        {
            postpone_campaign(env, raft.clone(), abstention.clone());
        }
        raft.run();
        let is_stopping = Arc::new(AtomicBool::new(false));
        let audit = Arc::new(Audit {
            windows,
            disk: disk.clone(),
            snapshots: snapshots.clone(),
            on_fatal: on_fatal.clone(),
        });
        let leadership =
            watch_leadership(links.clone(), &raft, is_stopping.clone(), on_fatal.clone());
        let own = MemberParts { snapshots, log, abstention, audit, gate, archive, journals };
        let inner = NodeInner {
            id,
            env: env.clone(),
            server: Server::new(env.clone(), raft.clone(), own.clone()),
            proposer: Proposer::new(env, raft.clone()),
            raft,
            own,
            view,
            leadership,
            is_stopping,
            calls: MemberCalls::new(env, links.clone()),
            election_timeout: config.election_timeout,
            changing: tokio::sync::Mutex::default(),
        };
        let inner = Arc::new(inner);
        if is_cut {
            spawn_tail_recovery(&inner, &links, disk);
        }
        spawn_watches(&inner, &config, links, on_fatal);
        Ok((Self { inner }, applied))
    }
}

/// The storage that a member has on its disk.
struct OpenedStorage {
    gate: Gate,
    is_cut: bool,
    log: LogStore,
    disk: Arc<dyn Disk>,
    snapshots: Arc<Snapshots>,
    archive: Arc<Archive>,
    newest: Option<SnapshotContent>,
}

/// Opens and checks the storage. The order ensures that nothing is modified that this build does
/// not understand.
fn open(
    env: &Env,
    config: &RaftConfig,
    site: &SiteId,
    storage: Storage,
    on_fatal: &OnFatal,
) -> Result<OpenedStorage, StartError> {
    let disk = storage.wal.clone();
    let noted = check_noted(config.known, disk.as_ref())?;
    let gate = Gate::new(config.known, disk.clone(), on_fatal.clone());
    let is_cut = check_markers(config, disk.as_ref())?;
    let log = open_log(env, config, &storage, on_fatal.clone())?;
    let files = storage.archive.clone();
    let threads = storage.threads.clone();
    let (snapshots, newest) = open_snapshots(env, site, storage)?;
    check_version(config.known, noted, newest.as_ref(), &log)?;
    let snapshots = Arc::new(snapshots);
    let archive = Archive::open(files, threads, FILE_BYTES);
    Ok(OpenedStorage { gate, is_cut, log, disk, snapshots, archive, newest })
}

/// Gives the last leader a head start after all members have restarted. Agents dial it first, so
/// any other leader would double their handshakes.
fn postpone_campaign(env: &Env, raft: Raft, guard: Arc<VoteGuard>) {
    raft.runtime_config().elect(false);
    let timer = env.clone();
    env.spawn(async move {
        timer.sleep(HEAD_START).await;
        raft.runtime_config().elect(guard.may_campaign());
    });
}

/// Starts the task that enables voting once the log is complete again.
fn spawn_tail_recovery(inner: &NodeInner, links: &Links, disk: Arc<dyn Disk>) {
    let recovery = TailRecovery {
        id: inner.id.0,
        links: links.clone(),
        raft: inner.raft.clone(),
        log: inner.own.log.clone(),
        snapshots: inner.own.snapshots.clone(),
        disk,
        abstention: inner.own.abstention.clone(),
    };
    inner.env.spawn(recovery.run());
}

/// Starts the background tasks, which run as long as the member exists.
fn spawn_watches(inner: &Arc<NodeInner>, config: &RaftConfig, links: Links, on_fatal: OnFatal) {
    let env = &inner.env;
    let node = Arc::downgrade(inner);
    let limits = Limits { yields: config.disk_yields, ends: config.disk_ends };
    env.spawn(watch_disk(env.clone(), node.clone(), limits, on_fatal));
    env.spawn(watch_archive(env.clone(), node.clone()));
    env.spawn(watch_divergence(links, node.clone(), config.verify));
    env.spawn(watch_full_disk(env.clone(), node.clone()));
    env.spawn(watch_snapshots(env.clone(), node, config.kept_entries));
}

/// Retries writes periodically while the disk is full. A leader first transfers leadership, but
/// only once: the other disks may be full too.
async fn watch_full_disk(env: Env, group: Weak<NodeInner>) {
    let mut has_yielded = false;
    loop {
        env.sleep(FULL_DISK_RETRY_INTERVAL).await;
        let Some(inner) = group.upgrade() else { return };
        let group = RaftNode { inner };
        let is_full = group.inner.own.log.is_full();
        if is_full && !has_yielded {
            group.hand_over().await;
        }
        has_yielded = is_full;
        group.inner.own.log.retry_if_full().await;
    }
}

fn disk_error(doing: &'static str) -> impl FnOnce(io::Error) -> StartError {
    move |source| StartError::Log(OpenError::Disk { doing, source })
}

/// Checks the version marker next to the log, before anything is opened.
fn check_noted(known: Versions, disk: &dyn Disk) -> Result<ClusterVersion, StartError> {
    let found = version_gate::noted(disk).map_err(disk_error("list a directory"))?;
    if found > known.newest { Err(StartError::Version { found, known }) } else { Ok(found) }
}

/// Checks that this build supports the version of the stored log and snapshot.
fn check_version(
    known: Versions,
    noted: ClusterVersion,
    newest: Option<&SnapshotContent>,
    log: &LogStore,
) -> Result<(), StartError> {
    let found = newest.map_or(noted, |(_, state)| state.version.max(noted));
    let is_member = newest.is_some() || !log.is_empty();
    if is_member && !known.has(found) {
        return Err(StartError::Version { found, known });
    }
    Ok(())
}

/// Reads the newest snapshot, and checks that it belongs to this site.
fn open_snapshots(
    env: &Env,
    site: &SiteId,
    storage: Storage,
) -> Result<(Snapshots, Option<SnapshotContent>), StartError> {
    let pace = TransferLimit::by(env.clock.clone());
    let (snapshots, newest) = Snapshots::open(storage.snapshots, storage.threads, pace)?;
    let found = newest.as_ref().and_then(|(_, state)| state.own());
    if let (Some(found), Some(latest)) = (found.filter(|it| *it != site), snapshots.latest()) {
        let found = found.to_string();
        let own = site.to_string();
        return Err(
            UnusableFile { name: latest.name, error: SnapshotError::Site { found, own } }.into()
        );
    }
    Ok((snapshots, newest))
}

/// Reads and sets the markers before the log is opened, because opening truncates a torn tail
/// permanently. Returns whether the member must abstain after a truncation at this start or an
/// earlier one.
fn check_markers(config: &RaftConfig, disk: &dyn Disk) -> Result<bool, StartError> {
    let quarantine = marker::read(disk, marker::QUARANTINE).map_err(disk_error("read a marker"))?;
    if let Some(why) = quarantine {
        return Err(StartError::Quarantined(why));
    }
    let is_torn = has_torn_tail(disk)?;
    if config.cut_log == CutLog::Accept {
        marker::clear(disk, marker::CUT).map_err(disk_error("remove a marker"))?;
        if is_torn {
            tracing::warn!(
                "truncating an incomplete write in the Raft log; this controller votes anyway \
                 because of --accept-cut-log, so acknowledged changes may be lost"
            );
        }
        return Ok(false);
    }
    let was_cut = marker::read(disk, marker::CUT).map_err(disk_error("read a marker"))?.is_some();
    if is_torn || was_cut {
        let full = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded];
        marker::set(disk, marker::CUT, "").map_err(|error| {
            if full.contains(&error.kind()) {
                OpenError::DiskFull.into()
            } else {
                disk_error("set a marker")(error)
            }
        })?;
        tracing::warn!(
            "the Raft log ended in an incomplete write, from a crash or from disk corruption; this \
             controller does not vote until it has caught up with a leader or has reached all \
             other voters"
        );
    }
    Ok(is_torn || was_cut)
}

pub(crate) fn open_log(
    env: &Env,
    config: &RaftConfig,
    storage: &Storage,
    on_fatal: OnFatal,
) -> Result<LogStore, StartError> {
    let salt_env = env.clone();
    let threads = storage.threads.clone();
    let clock = env.runtime.clone();
    let began = env.runtime.now();
    let environment = Environment {
        disk: storage.wal.clone(),
        salts: Box::new(move || u32::from_be_bytes(salt_env.random_bytes())),
        spawn: Box::new(move |name, task| threads(name, task)),
        clock: Box::new(move || clock.now().saturating_duration_since(began)),
        on_fatal: Box::new(move |why| on_fatal(why)),
    };
    let wal_config = WalConfig { segment_bytes: config.segment_bytes, ..WalConfig::default() };
    let (store, _) = LogStore::open(environment, wal_config)?;
    Ok(store)
}

/// Publishes the leader, records the members' addresses, and calls `on_fatal` if Raft stops
/// unexpectedly.
fn watch_leadership(
    links: Links,
    raft: &Raft,
    is_stopping: Arc<AtomicBool>,
    on_fatal: OnFatal,
) -> watch::Receiver<Leadership> {
    let mut metrics = raft.metrics();
    let (sender, receiver) = watch::channel(leadership(&metrics.borrow_watched()));
    links.env().clone().spawn(async move {
        let mut learned = None;
        loop {
            let (now, running, membership) = {
                let metrics = metrics.borrow_and_update();
                let membership = metrics.membership_config.clone();
                (leadership(&metrics), metrics.running_state.clone(), membership)
            };
            if learned != *membership.log_id() {
                for (id, node) in membership.membership().nodes() {
                    links.learn(*id, &node.addr);
                }
                learned = *membership.log_id();
            }
            sender.send_if_modified(|before| {
                let differs = *before != now;
                *before = now;
                differs
            });
            if let Err(error) = running {
                if !is_stopping.load(Ordering::Relaxed) {
                    on_fatal(&format!("Raft has stopped: {error}"));
                }
                return;
            }
            if metrics.changed().await.is_err() {
                // openraft publishes the reason for every other stop.
                if !is_stopping.load(Ordering::Relaxed) {
                    on_fatal("Raft has stopped: its task panicked or was cancelled");
                }
                return;
            }
        }
    });
    receiver
}

fn leadership(metrics: &RaftMetrics<Types>) -> Leadership {
    let membership = metrics.membership_config.membership();
    // A new member learns the leader's id from the first request, and its address from the log.
    let leader = metrics.current_leader.and_then(|id| {
        let address = membership.get_node(&id).map(|node| node.addr.clone());
        let address = address.or((id == metrics.id).then(String::new))?;
        Some((ControllerId(id), address))
    });
    Leadership { term: metrics.current_term, leader, own: metrics.state.is_leader() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_member_is_not_named_as_leader_before_its_address_is_known() {
        let mut metrics = RaftMetrics::<Types>::new_initial(2);
        metrics.current_leader = Some(1);
        assert_eq!(leadership(&metrics).leader, None);
        metrics.current_leader = Some(2);
        assert_eq!(leadership(&metrics).leader, Some((ControllerId(2), String::new())));
    }
}
