//! `federation serve`: runs a controller and its built-in store, and handles its signals.

use std::path::PathBuf;

use clap::Args;
use fabric_daemon::systemd;
use fabric_quic::env::abort_on_panic;
use federation_controller::{CutLog, ElectionTimeout, Ready, ServeOptions};
use federation_terminal::app::{App, shutdown_signal};
use federation_terminal::error::Outcome;
use federation_terminal::output;
use specs::jobfile::parse_span;
use tokio::sync::{Notify, SetOnce};

use crate::controller::refused;
use crate::store::supervisor::StoreSupervisor;

/// Runs until SIGTERM or Ctrl-C.
pub(crate) async fn run(app: &App, args: ServeArgs) -> Outcome<()> {
    if args.check {
        let summary = federation_controller::check_startup(app.env(), &args.dir);
        return output::line(&summary.map_err(refused)?, "\n");
    }
    abort_on_panic();
    let running = SetOnce::<Ready>::new();
    let reopen_log = Notify::new();
    let signal = shutdown_signal(app, || {
        if let Some(up) = running.get() {
            up.reload.now();
            reopen_log.notify_one();
        }
    })?;
    // The store stops first, while its controller still answers it.
    let shutdown = async {
        let mut supervisor = None;
        let supervise = async {
            let up = running.wait().await;
            if let Some(store) = up.store.clone() {
                let new =
                    StoreSupervisor::new(app.env(), store, up.address, args.log_file.as_deref());
                supervisor.insert(new).run(&reopen_log).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            () = signal => {}
            () = Box::pin(supervise) => {}
        }
        if let Some(supervisor) = supervisor {
            supervisor.stop().await;
        }
    };
    let cut_log = if args.accept_cut_log { CutLog::Accept } else { CutLog::Abstain };
    let served = federation_controller::serve(
        app.env().clone(),
        &args.dir,
        ServeOptions { cut_log, election_timeout: args.election_timeout },
        |up: &Ready| {
            let _ = running.set(up.clone());
            announce_ready(app, up);
        },
        shutdown,
    );
    Box::pin(served).await.map_err(refused)
}

fn announce_ready(app: &App, up: &Ready) {
    let address = up.address;
    let metrics = up.metrics;
    // The target is part of the log format, so it does not follow the module path.
    tracing::info!(target: "federation::controller", site = %up.site, id = %up.id, %address, %metrics, "ready");
    let status = format!("controller {} of {} at {address}", up.id, up.site);
    systemd::ready(app.env(), &status);
}

fn parse_election_timeout(text: &str) -> Result<ElectionTimeout, String> {
    let hint = "give this flag, or SPILLWAY_ELECTION_TIMEOUT, a value such as `750ms` or `2s`";
    ElectionTimeout::new(parse_span(text).ok_or(hint)?).map_err(|error| error.to_string())
}

#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    /// The data directory that `federation init` or `federation controller add` created
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Check the configuration, the keys and the addresses, and start nothing; the controller may be running
    #[arg(long)]
    pub(crate) check: bool,
    /// Let a controller with a truncated log vote, when other controllers are permanently lost;
    /// changes that only they and this one had acknowledged are lost
    #[arg(long)]
    pub(crate) accept_cut_log: bool,
    /// The election timeout, from 250ms to 5s; raise it for slow disks or busy machines [default: as in controller.toml, or 250ms]
    #[arg(long, env = "SPILLWAY_ELECTION_TIMEOUT", value_parser = parse_election_timeout, value_name = "SPAN")]
    pub(crate) election_timeout: Option<ElectionTimeout>,
    /// Log to this file instead of stderr; SIGHUP reopens it
    #[arg(long, value_name = "FILE")]
    pub(crate) log_file: Option<PathBuf>,
}
