//! Runs a delivery for each request that has left directories in `--shared-dir`.
//!
//! The engine only lists that folder. A child process of a directory's owner reads and removes it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use fabric_daemon::beside;
use fabric_quic::env::Env;
use futures::FutureExt;
use futures::future::RemoteHandle;
use gpu_agent_machine::{THIS_PROGRAM, error};
use rustix::process::geteuid;
use specs::fault::Fault;
use specs::id::NodeRequestId;
use specs::unit::Millis;
use specs::wire::engine::{DeliveryOrder, EngineAdvice, EngineOrders};
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use crate::RequestNames;
use crate::delivery::DeliveryOptions;
use crate::node_folders::{self, NodeFolder};

/// Most deliveries of one user at a time. A user can stall them, so there is no common limit.
const PER_USER_MAX: usize = 8;
/// The pause after a delivery has failed.
const RETRY_PAUSE: Millis = Millis(10_000);
/// A file system that hangs delays the engine's other work for this long.
const LISTING_PATIENCE: Millis = Millis(1_000);
const MESSAGE_BYTES_MAX: u64 = 1_024;
const REMEDY: &str = "name a folder with mode 1777 that the compute nodes have at the same path";
const STICKY: u32 = 0o1000;
const WRITABLE_BY_OTHERS: u32 = 0o022;

pub(super) struct SharedDir {
    env: Env,
    path: PathBuf,
    /// Why the last listing failed.
    pub advice: Option<EngineAdvice>,
    listing: Option<RemoteHandle<io::Result<Vec<NodeFolder>>>>,
    running: BTreeMap<Leftover, RunningDelivery>,
    /// The requests that had a delivery order when the last listing began.
    ordered: BTreeSet<NodeRequestId>,
}

/// The directories that one user has with the name of one request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Leftover {
    request: NodeRequestId,
    uid: u32,
}

struct RunningDelivery {
    only_removes: bool,
    /// Dropping it kills the process.
    task: RemoteHandle<()>,
}

impl SharedDir {
    /// The folder of an enrolled engine may be on a file system that is not mounted yet.
    pub(super) fn new(env: &Env, path: &Path, is_enrolled: bool) -> Result<Self, Fault> {
        if let Err(why) = check(path)
            && (!is_enrolled || why.kind() == io::ErrorKind::InvalidInput)
        {
            return Err(error::invalid_argument(advice(path, &why).problem).with_hint(REMEDY));
        }
        Ok(Self {
            env: env.clone(),
            path: path.to_owned(),
            advice: None,
            listing: None,
            running: BTreeMap::new(),
            ordered: BTreeSet::new(),
        })
    }

    /// `owners` has the user of each request with a delivery order. Returns those of these requests
    /// that have no directory left.
    pub(super) async fn deliver(
        &mut self,
        names: &RequestNames,
        orders: &EngineOrders,
        owners: &BTreeMap<NodeRequestId, u32>,
    ) -> BTreeSet<NodeRequestId> {
        let wanted: BTreeMap<_, _> =
            orders.requests.iter().map(|it| (it.request, it.delivery)).collect();
        self.running.retain(|leftover, running| {
            let is_needed = running.only_removes || wanted.contains_key(&leftover.request);
            is_needed && (&mut running.task).now_or_never().is_none()
        });
        if self.listing.is_none() {
            self.ordered = owners.keys().copied().collect();
        }
        let Some(folders) = self.list().await else { return BTreeSet::new() };
        let mut finished = self.ordered.clone();
        finished.retain(|request| owners.contains_key(request));
        for NodeFolder { stem, uid, .. } in folders {
            let Some(request) = names.request(&stem) else { continue };
            let leftover = Leftover { request, uid };
            match wanted.get(&request) {
                // The directory may have the only copy of a result.
                None if request < orders.first_after_restore => {}
                None => self.start(leftover, &stem, None),
                // Any user can give a directory such a name.
                Some(&Some(order)) if owners.get(&request) == Some(&uid) => {
                    finished.remove(&request);
                    self.start(leftover, &stem, Some(order));
                }
                Some(_) => {}
            }
        }
        finished
    }

    /// None if the listing fails, or continues in the background.
    async fn list(&mut self) -> Option<Vec<NodeFolder>> {
        let listing = self.listing.get_or_insert_with(|| {
            let path = self.path.clone();
            let listed = beside::run("shared-dir", move || {
                // The mount point of a missing file system is empty, and usually not writable.
                check(&path).and_then(|()| node_folders::list(&path))
            });
            spawn(&self.env, listed.map(Result::flatten))
        });
        let listed = self.env.timeout(LISTING_PATIENCE, listing).await.ok()?;
        self.listing = None;
        if let Err(error) = &listed
            && self.advice.is_none()
        {
            tracing::warn!(%error, "cannot list --shared-dir; no delivery starts until a retry succeeds");
        }
        self.advice = listed.as_ref().err().map(|why| advice(&self.path, why));
        listed.ok()
    }

    fn start(&mut self, leftover: Leftover, stem: &str, order: Option<DeliveryOrder>) {
        let Leftover { request, uid } = leftover;
        let own = geteuid();
        let is_tenant = if own.is_root() { uid != 0 } else { uid == own.as_raw() };
        let of_user = self.running.keys().filter(|it| it.uid == uid).count();
        if !is_tenant || of_user >= PER_USER_MAX || self.running.contains_key(&leftover) {
            return;
        }
        let only_removes = order.is_none();
        tracing::info!(%request, uid, only_removes, "starting a delivery");
        let options = DeliveryOptions {
            stem: self.path.join(stem),
            order,
            is_child: true,
            uid: own.is_root().then_some(uid),
        };
        let env = self.env.clone();
        let task = spawn(&self.env, async move {
            if let Err(error) = run_child(&options).await {
                tracing::warn!(
                    %request, uid, %error,
                    "cannot finish a delivery; its files stay in --shared-dir until a retry succeeds"
                );
                env.sleep(RETRY_PAUSE).await;
            }
        });
        self.running.insert(leftover, RunningDelivery { only_removes, task });
    }
}

fn advice(path: &Path, why: &io::Error) -> EngineAdvice {
    EngineAdvice {
        problem: format!("cannot use --shared-dir {}: {why}", path.display()),
        remedy: REMEDY.into(),
    }
}

fn check(path: &Path) -> io::Result<()> {
    let metadata = path.metadata()?;
    let is_writable = metadata.mode() & WRITABLE_BY_OTHERS != 0;
    let why = if !path.is_absolute() || !metadata.is_dir() {
        "it is not the absolute path of a folder"
    } else if is_writable && metadata.mode() & STICKY == 0 {
        "it has no sticky bit, so users can replace each other's directories"
    } else if !is_writable && (geteuid().is_root() || metadata.uid() != geteuid().as_raw()) {
        return Err(io::Error::other("the users of jobs cannot write it"));
    } else {
        return Ok(());
    };
    Err(io::Error::new(io::ErrorKind::InvalidInput, why))
}

fn spawn<T: Send + 'static>(
    env: &Env,
    work: impl Future<Output = T> + Send + 'static,
) -> RemoteHandle<T> {
    let (task, handle) = work.remote_handle();
    env.spawn(task);
    handle
}

/// The process gets no variable and no open file of the engine.
async fn run_child(options: &DeliveryOptions) -> io::Result<()> {
    // This path also works after an upgrade has replaced the program.
    let mut command = Command::new(THIS_PROGRAM);
    command.arg0("gpu-agent").args(options.arguments()).current_dir("/").kill_on_drop(true);
    command.env_clear().env("RUST_LOG", "error");
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let _stdin = child.stdin.take();
    let mut message = Vec::new();
    if let Some(stderr) = child.stderr.take() {
        stderr.take(MESSAGE_BYTES_MAX).read_to_end(&mut message).await?;
    }
    let status = child.wait().await?;
    if status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{status}: {:?}", String::from_utf8_lossy(&message).trim())))
}
