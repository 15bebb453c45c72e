//! `federation store serve`: enrols a store if it is new, and runs it.

use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use fabric_daemon::systemd;
use fabric_files::block::{digest, disable_huge_pages};
use fabric_quic::env::abort_on_panic;
use federation_store::{StoreDirectory, StoreOptions};
use specs::fault::{Fault, FaultCode};
use specs::id::StoreId;
use specs::job::files::size_text;
use specs::version::ClusterVersion;
use specs::wire::client::StoreEnrolled;
use specs::wire::method::Method;

use super::FEATURE;
use crate::app::{App, shutdown_signal};
use crate::error::{Failure, Outcome};
use crate::options::parse_bytes;

/// The characters of the host name in a default name.
const HOST_CHARS_MAX: usize = 50;

#[derive(Debug, Args)]
pub(crate) struct StoreServeArgs {
    /// The directory for the store's identity and files; it is created if it does not exist
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Most space that it uses, such as `500Gi` or `20Ti`
    #[arg(long, value_parser = parse_bytes, value_name = "SIZE")]
    max: u64,
    /// Its name in the site, fixed at the first start [default: the host name and four digits]
    #[arg(long)]
    name: Option<StoreId>,
    /// The UDP address to listen on [default: 0.0.0.0:7180, or a free port if that is in use]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// The address at which users, nodes and the stores of peers reach it [default: the one that the controllers see]
    #[arg(long, value_parser = parse_address, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Nodes that mount DIR at the same path read it in place
    #[arg(long)]
    shared: bool,
    /// Where the log goes instead of standard error; SIGHUP opens the file again
    #[arg(long, value_name = "FILE")]
    pub(crate) log_file: Option<PathBuf>,
}

fn parse_address(text: &str) -> Result<String, String> {
    specs::address::check(text).map(|_| text.to_owned()).map_err(|error| error.to_string())
}

/// Runs until SIGTERM or Ctrl-C.
pub(super) async fn run(app: &App, args: StoreServeArgs) -> Outcome<()> {
    disable_huge_pages();
    let directory = Arc::new(StoreDirectory::open(&args.dir)?);
    let is_enrolled = directory.credentials(app.env()).is_some();
    let name = match (directory.name()?, args.name) {
        (Some(known), Some(given)) if is_enrolled && known != given => {
            let message = format!("{} belongs to the store {known}", args.dir.display());
            return Err(Failure::new(FaultCode::Conflict, message).with_hint("leave --name out"));
        }
        (_, Some(name)) | (Some(name), None) => name,
        (None, None) => default_name(directory.path())?,
    };
    if !is_enrolled {
        enrol(app, &directory, &name).await?;
    }
    abort_on_panic();
    check_disk_size(directory.path(), args.max);
    let shutdown = shutdown_signal(app, || ())?;
    let options = StoreOptions {
        max_bytes: args.max,
        listen: args.listen,
        advertise: args.advertise,
        is_shared: args.shared,
    };
    let served = federation_store::serve(
        app.env(),
        directory.clone(),
        &options,
        |address| {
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

async fn enrol(app: &App, directory: &StoreDirectory, name: &StoreId) -> Outcome<()> {
    let mut client = app.client()?;
    client.require_version(ClusterVersion::FILES, FEATURE).await?;
    let request = directory.enrolment_request(app.env(), name.clone())?;
    let enrolled: StoreEnrolled = client.change(Method::StoreEnrol, &request).await?;
    directory.complete_enrolment(app.env(), &enrolled, client.ca())?;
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
    let Ok(disk) = rustix::fs::statvfs(directory) else { return };
    let disk_bytes = disk.f_blocks.saturating_mul(disk.f_frsize);
    if disk_bytes < max_bytes {
        let disk = size_text(disk_bytes);
        tracing::warn!(%disk, "--max exceeds the size of the file system; lower it");
    }
}
