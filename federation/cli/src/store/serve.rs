//! `federation store add` and `federation store serve`.

use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use fabric_daemon::systemd;
use fabric_files::block::{digest, disable_huge_pages};
use fabric_quic::env::abort_on_panic;
use federation_store::{
    DiskSpace, GUEST_PERCENT_DEFAULT, SpaceLimits, StoreDirectory, StoreOptions,
};
use federation_terminal::app::{App, shutdown_signal};
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::parse_bytes;
use federation_terminal::output::{self, note};
use rustix::process::{Pid, Signal};
use specs::fault::{Fault, FaultCode};
use specs::id::StoreId;
use specs::job::files::size_text;
use specs::version::ClusterVersion;
use specs::wire::method::rpc;

use super::FEATURE;

/// The directory of the store that the installed service runs.
const SERVICE_DIR: &str = "/var/lib/spillway/store";
/// The characters of the host name in a default name.
const HOST_CHARS_MAX: usize = 50;

#[derive(Debug, Args)]
pub(crate) struct StoreIdentityArgs {
    /// The directory for the store's identity and files; it is created if it does not exist
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The store's name, fixed at enrolment [default: the host name and four digits]
    #[arg(long)]
    name: Option<StoreId>,
}

#[derive(Debug, Args)]
pub(crate) struct StoreServeArgs {
    #[command(flatten)]
    identity: StoreIdentityArgs,
    /// Most disk space that the store uses, such as `500Gi` or `20Ti`
    #[arg(long, value_parser = parse_bytes, value_name = "SIZE")]
    max: u64,
    /// The percentage of that space that the inputs of peers' jobs may use
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=100), value_name = "PERCENT",
        default_value_t = GUEST_PERCENT_DEFAULT)]
    guest_percent: u8,
    /// The UDP address to listen on [default: 0.0.0.0:7180, or a free port if that is in use]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// The address at which users, nodes and the stores of peers reach it; separate several with commas [default: the one that the controllers see]
    #[arg(long, value_parser = parse_addresses, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// DIR is on a shared file system: nodes that mount it at the same path read it directly
    #[arg(long)]
    shared: bool,
    /// Serve Prometheus metrics about this process at this address
    #[arg(long, value_name = "IP:PORT")]
    metrics: Option<SocketAddr>,
    /// Log to this file instead of stderr; SIGHUP reopens it
    #[arg(long, value_name = "FILE")]
    pub(crate) log_file: Option<PathBuf>,
    /// For a built-in store: the process id of its controller
    #[arg(long, hide = true, requires_all = ["controller", "reserve_mib"])]
    pub(crate) parent: Option<i32>,
    /// For a built-in store: the local address of its controller
    #[arg(long, hide = true, requires = "parent")]
    controller: Option<SocketAddr>,
    /// For a built-in store: the space that it leaves free on its disk
    #[arg(long, hide = true, requires = "parent")]
    reserve_mib: Option<u64>,
}

pub(super) fn parse_address(text: &str) -> Result<String, String> {
    specs::address::check(text).map(|_| text.to_owned()).map_err(|error| error.to_string())
}

fn parse_addresses(text: &str) -> Result<String, String> {
    specs::address::check_list(text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

/// `federation store add`.
pub(super) async fn enrol_only(app: &App, args: StoreIdentityArgs) -> Outcome<()> {
    let directory = StoreDirectory::open(&args.dir)?;
    let name = name_of(app, &directory, args)?;
    enrol(app, &directory, &name).await?;
    let how_to_run = if directory.path() == Path::new(SERVICE_DIR) && systemd::is_here() {
        "systemctl enable --now spillway-store".to_owned()
    } else {
        format!("federation store serve --dir {} --max SIZE", directory.path().display())
    };
    note(&format!("the store {name} is enrolled; run it:\n  {how_to_run}"));
    output::line(name.as_str(), "\n")
}

/// Runs until SIGTERM or Ctrl-C.
pub(super) async fn run(app: &App, args: StoreServeArgs) -> Outcome<()> {
    if let Some(parent) = args.parent {
        end_with_parent(parent)?;
    }
    disable_huge_pages();
    let directory = Arc::new(StoreDirectory::open(&args.identity.dir)?);
    let name = name_of(app, &directory, args.identity)?;
    if directory.credentials(app.env()).is_none() {
        enrol(app, &directory, &name).await?;
    }
    abort_on_panic();
    check_disk_size(directory.path(), args.max);
    let shutdown = shutdown_signal(app, || ())?;
    let reserve_bytes = args.reserve_mib.map(|mib| mib.saturating_mul(1 << 20));
    let options = StoreOptions {
        limits: SpaceLimits {
            max_bytes: args.max,
            reserve_bytes,
            guest_percent: args.guest_percent,
        },
        listen: args.listen,
        metrics: args.metrics,
        advertise: args.advertise,
        is_shared: args.shared,
        own_controller: args.controller,
    };
    let served = federation_store::serve(
        app.env(),
        directory.clone(),
        &options,
        |address| {
            // A built-in store shares its controller's log, in which `ready` means the controller.
            if args.parent.is_some() {
                return tracing::info!(%name, %address, "the built-in store is up");
            }
            tracing::info!(%name, %address, "ready");
            systemd::ready(app.env(), &format!("store {name} at {address}"));
        },
        async || {
            let enrolled = enrol(app, &directory, &name).await;
            enrolled
                .map_err(|it| Fault::new(it.code().unwrap_or(FaultCode::Internal), it.message()))
        },
        shutdown,
    );
    Ok(Box::pin(served).await?)
}

/// Has the kernel end this process when its controller ends, however that happens.
fn end_with_parent(parent: i32) -> Outcome<()> {
    // It was started as `/proc/self/exe`.
    let _ = rustix::thread::set_name(c"federation");
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))
        .map_err(|errno| Failure::signal(errno.into()))?;
    if rustix::process::getppid() != Pid::from_raw(parent.max(0)) {
        return Err(Failure::internal("the store's controller has ended"));
    }
    Ok(())
}

fn name_of(app: &App, directory: &StoreDirectory, args: StoreIdentityArgs) -> Outcome<StoreId> {
    let is_enrolled = directory.credentials(app.env()).is_some();
    match (directory.name()?, args.name) {
        (Some(known), Some(given)) if is_enrolled && known != given => {
            let message = format!("{} belongs to the store {known}", args.dir.display());
            Err(Failure::new(FaultCode::Conflict, message).with_hint("leave --name out"))
        }
        (_, Some(name)) | (Some(name), None) => Ok(name),
        (None, None) => default_name(directory.path()),
    }
}

async fn enrol(app: &App, directory: &StoreDirectory, name: &StoreId) -> Outcome<()> {
    let mut client = app.client()?;
    client.require_version(ClusterVersion::FILES, FEATURE).await?;
    let request = directory.enrolment_request(app.env(), name.clone())?;
    let enrolled = client.call(rpc::StoreEnrol, &request).await?;
    directory.complete_enrolment(app.env(), &enrolled, &client.ca())?;
    tracing::info!(%name, site = %client.site(), "the store is enrolled");
    client.close().await;
    Ok(())
}

/// Two stores on one machine get different names.
fn default_name(directory: &Path) -> Outcome<StoreId> {
    let host = rustix::system::uname().nodename().to_string_lossy().to_ascii_lowercase();
    let label = host.chars().take_while(|it| it.is_ascii_alphanumeric() || *it == '-');
    let label: String = label.take(HOST_CHARS_MAX).collect();
    let suffix = digest(directory.as_os_str().as_bytes()).to_string();
    StoreId::new(&format!("{label}-{}", &suffix[..4]))
        .map_err(|error| Failure::usage(error.to_string()).with_hint("name the store with --name"))
}

/// A full disk fails a transfer half-way, whereas `--max` refuses it before the first byte.
fn check_disk_size(directory: &Path, max_bytes: u64) {
    if let Some(disk) = DiskSpace::of(directory).filter(|disk| disk.total_bytes < max_bytes) {
        let disk = size_text(disk.total_bytes);
        tracing::warn!(
            %disk,
            "--max exceeds the size of the file system, so transfers may fail on a full disk; \
             lower it"
        );
    }
}
