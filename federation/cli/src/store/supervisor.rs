//! Runs a controller's built-in store as a child process, and restarts it. A process of its own
//! keeps the store's memory, threads and failures away from the Raft log.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::process::Stdio;

use fabric_daemon::systemd;
use fabric_quic::backoff::Backoff;
use fabric_quic::env::Env;
use federation_controller::BuiltInStore;
use federation_store::{DiskSpace, StoreDirectory};
use rustix::process::{Pid, Signal};
use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, StoreId};
use specs::unit::Millis;
use tokio::process::{Child, Command};
use tokio::sync::Notify;

const RESTART: Backoff = Backoff { base: Millis(200), cap: Millis(10_000) };
/// A process that has run this long did not fail at its start.
const STABLE_SPAN: Millis = Millis(2_000);
/// The site has no leader during its founding and during an election.
const ENROLMENT_PAUSE: Millis = Millis(50);
const ENROLMENT_PAUSE_MAX: Millis = Millis(1_000);
const STOP_SPAN: Millis = Millis(3_000);
/// Two restores of one backup issue the same controller ids from here on, and the second may adopt
/// the stores of the first.
const FIRST_RESTORED_ID: u64 = 1_000;

pub(crate) struct StoreSupervisor<'a> {
    env: &'a Env,
    store: BuiltInStore,
    controller: SocketAddr,
    log_file: Option<&'a Path>,
    child: Option<Child>,
}

/// The name of a controller's new store. A store that a controller adopts keeps its name.
fn default_name(env: &Env, controller: ControllerId) -> Result<StoreId, Fault> {
    let suffix = match controller.0 {
        1 => String::new(),
        FIRST_RESTORED_ID.. => format!("-{controller}-{:06x}", env.random_u64() >> 40),
        _ => format!("-{controller}"),
    };
    StoreId::new(&format!("built-in{suffix}"))
        .map_err(|error| Fault::new(FaultCode::Internal, error.to_string()))
}

impl<'a> StoreSupervisor<'a> {
    /// `controller` is the address on which the store's controller listens.
    pub(crate) fn new(
        env: &'a Env,
        store: BuiltInStore,
        mut controller: SocketAddr,
        log_file: Option<&'a Path>,
    ) -> Self {
        if controller.ip().is_unspecified() {
            let ipv4 = IpAddr::from(Ipv4Addr::LOCALHOST);
            controller.set_ip(if controller.is_ipv4() { ipv4 } else { Ipv6Addr::LOCALHOST.into() });
        }
        Self { env, store, controller, log_file, child: None }
    }

    /// Returns when the store was removed from the site. `reopen_log` is passed on as SIGHUP.
    ///
    /// Poll this on the main thread: the kernel ends the child when the thread that started it ends.
    pub(crate) async fn run(&mut self, reopen_log: &Notify) {
        let mut failures = 0;
        loop {
            let enrolled = self.enrol().await;
            self.store.mark_started();
            let begun = self.env.clock.now();
            let fault = match enrolled {
                Ok(()) => self.run_child(reopen_log).await,
                Err(fault) if fault.code == FaultCode::Forbidden => {
                    tracing::info!(%fault, "the built-in store stays off");
                    return self.store.mark_removed();
                }
                Err(fault) => fault,
            };
            if self.env.clock.now().since(begun) >= STABLE_SPAN {
                failures = 0;
            }
            tracing::warn!(
                %fault, hint = fault.hint,
                "the built-in store is not running; its files are unavailable until a restart \
                 succeeds"
            );
            self.env.sleep(RESTART.delay(failures, self.env.random_u64())).await;
            failures = failures.saturating_add(1);
        }
    }

    /// Waits for a leader. The enrolment also renews the store's certificate.
    async fn enrol(&self) -> Result<(), Fault> {
        let directory = StoreDirectory::open(&self.store.directory)?;
        let name = directory
            .name()?
            .map_or_else(|| default_name(self.env, self.store.controller()), Ok)?;
        let request = directory.enrolment_request(self.env, name)?;
        let mut pause = ENROLMENT_PAUSE;
        loop {
            match self.store.enrol(request.clone()).await {
                Ok(enrolled) => {
                    return directory.complete_enrolment(self.env, &enrolled, &self.store.ca());
                }
                Err(fault) if fault.code == FaultCode::Conflict => {
                    return Err(fault.with_hint(format!(
                        "{} is not that store's folder: put the folder back, or give its files up \
                         with `federation store rm NAME --force`",
                        self.store.directory.display()
                    )));
                }
                Err(fault) if !fault.code.is_retryable() => return Err(fault),
                Err(fault) => tracing::debug!(%fault, "the built-in store is not enrolled yet"),
            }
            self.env.sleep(pause).await;
            pause = Millis(pause.0 + pause.0 / 4).min(ENROLMENT_PAUSE_MAX);
        }
    }

    /// Returns why the process has ended.
    async fn run_child(&mut self, reopen_log: &Notify) -> Fault {
        let child = match self.command().spawn() {
            Ok(child) => self.child.insert(child),
            Err(error) => return Fault::new(FaultCode::Internal, format!("cannot start: {error}")),
        };
        // It has inherited the controller's priority. The controller's unit forbids this call.
        if let Some(pid) = pid_of(child).filter(|_| !systemd::is_service()) {
            let _ = rustix::process::setpriority_process(Some(pid), 0);
        }
        loop {
            tokio::select! {
                status = child.wait() => {
                    let status = status.map_or_else(|it| it.to_string(), |it| it.to_string());
                    return Fault::new(FaultCode::Internal, format!("its process ended: {status}"));
                }
                () = reopen_log.notified() => signal(child, Signal::HUP),
            }
        }
    }

    fn command(&self) -> Command {
        let BuiltInStore { settings, directory, listen, advertise, .. } = &self.store;
        let disk = DiskSpace::of(directory);
        let reserve_mib = settings.reserve_mib.or(disk.map(|it| it.default_reserve() >> 20));
        let reserve_mib = reserve_mib.unwrap_or_default();
        let disk_mib = disk.map_or(u64::MAX, |it| it.total_bytes) >> 20;
        let max_mib =
            disk_mib.saturating_sub(reserve_mib).min(settings.max_mib.unwrap_or(u64::MAX));
        // This is the running program, also after an upgrade has replaced its file.
        let mut command = Command::new("/proc/self/exe");
        command.arg0(std::env::args_os().next().unwrap_or_default());
        command.args(["store", "serve", "--dir"]).arg(directory);
        command.arg(format!("--max={}Mi", max_mib.max(1)));
        command.arg(format!("--listen={listen}")).arg(format!("--advertise={advertise}"));
        command.args(settings.guest_percent.map(|percent| format!("--guest-percent={percent}")));
        command.args(settings.metrics.map(|address| format!("--metrics={address}")));
        command.arg(format!("--parent={}", std::process::id()));
        command.arg(format!("--controller={}", self.controller));
        command.arg(format!("--reserve-mib={reserve_mib}"));
        if let Some(file) = self.log_file {
            command.arg("--log-file").arg(file);
        }
        command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).stdout(Stdio::null());
        command.kill_on_drop(true);
        command
    }

    /// Ends the process, so that its directory and its port are free when the controller has ended.
    pub(crate) async fn stop(mut self) {
        let Some(child) = &mut self.child else { return };
        signal(child, Signal::TERM);
        if self.env.timeout(STOP_SPAN, child.wait()).await.is_err() {
            let _ = child.start_kill();
        }
    }
}

/// None once the process was reaped.
fn pid_of(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.try_into().ok()?)
}

fn signal(child: &Child, signal: Signal) {
    if let Some(pid) = pid_of(child) {
        let _ = rustix::process::kill_process(pid, signal);
    }
}
