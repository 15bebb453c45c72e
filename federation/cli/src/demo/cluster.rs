//! The demo's processes: two sites on this machine, made with the same commands that an operator
//! would type.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use fabric_quic::env::Env;
use federation_controller::METRICS_FILE;
use futures::future::{join_all, try_join_all};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use specs::fault::FaultCode;
use specs::unit::Millis;
use specs::wire::client::{ControllerViews, Empty, NodeState, NodeViews};
use specs::wire::method::Method;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};

use super::gpus::{self, Gpus};
use super::router::{LINK_DOWN_FILE, Subnet};
use crate::client::Client;
use crate::context::TOKEN_VARIABLE;
use crate::error::{Failure, Outcome};

/// How long one command of the demo may take.
const COMMAND_SPAN: Millis = Millis(40_000);
/// How long a site may take to be up.
const SITE_SPAN: Millis = Millis(120_000);
/// How long a process may take to exit after SIGINT.
const STOP_SPAN: Millis = Millis(5_000);
/// The poll interval of all waits.
pub(crate) const POLL_INTERVAL: Millis = Millis(100);
/// Controllers have fixed ports, below the range of ephemeral ports.
const PORT_FIRST: u16 = 20_000;
const PORTS: u16 = 12_000;
const PORT_TRIES: usize = 200;
/// Shorter than the default, so that the demo notices its cut link soon.
const SUSPECT_PEER_AFTER: &str = "3s";
/// How much of a log an error shows.
const LOG_LINES_SHOWN: usize = 8;

/// The configuration of one site of the demo.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SitePlan {
    pub(super) name: &'static str,
    pub(super) country: &'static str,
    pub(super) controllers: usize,
    pub(super) nodes: usize,
    pub(super) gpus_per_node: u32,
    pub(super) gpu_kind: Gpus,
    /// A lending rule. With `None` the site lends nothing.
    pub(super) lend: Option<&'static str>,
    /// With `None` the site has the default.
    pub(super) node_lease: Option<&'static str>,
    /// With a subnet the site has a router and a store. With `None` it has neither.
    pub(super) subnet: Option<Subnet>,
}

impl SitePlan {
    pub(super) fn gpus(&self) -> u32 {
        u32::try_from(self.nodes).unwrap_or(u32::MAX).saturating_mul(self.gpus_per_node)
    }

    /// Where its processes listen.
    fn ip(&self) -> Ipv4Addr {
        self.subnet.map_or(Ipv4Addr::LOCALHOST, Subnet::private)
    }

    /// The values of `--listen` and `--advertise` for a server with this port.
    fn addresses(&self, port: u16) -> ServerAddresses {
        let public = self.subnet.map_or(Ipv4Addr::LOCALHOST, Subnet::public);
        ServerAddresses {
            listen: format!("{}:{port}", self.ip()),
            advertise: format!("{public}:{port}"),
        }
    }

    /// The name of its n-th node.
    pub(super) fn node(&self, nth: usize) -> String {
        format!("{}{nth:02}", self.name.get(..1).unwrap_or("n"))
    }
}

struct ServerAddresses {
    listen: String,
    advertise: String,
}

/// A process that is killed on drop unless it was detached.
#[derive(Debug)]
pub(crate) struct Process {
    pub(super) name: String,
    pub(super) log: PathBuf,
    child: Option<Child>,
    pid: Option<u32>,
}

impl Process {
    pub(super) fn pid(&self) -> Option<u32> {
        self.pid
    }

    /// Kills the process to simulate a crash.
    pub(super) async fn crash(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill().await;
        }
    }

    /// Leaves the process running after the demo.
    fn detach(&mut self) {
        self.child = None;
    }

    /// Fails if the process has exited unexpectedly.
    pub(super) fn check_running(&self) -> Outcome<()> {
        let id = self.child.as_ref().and_then(Child::id);
        let Some(pid) = id.and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw) else {
            return Ok(());
        };
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        match waitid(WaitId::Pid(pid), options) {
            Ok(Some(_)) => Err(exit_failure(self)),
            Ok(None) | Err(_) => Ok(()),
        }
    }

    /// Sends SIGINT, and kills the process if it does not exit in time.
    async fn stop(&mut self, env: &Env) {
        let Some(mut child) = self.child.take() else { return };
        let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        if let Some(pid) = pid {
            // An agent that is interrupted ends its jobs, too.
            let _ = kill_process(pid, Signal::INT);
        }
        if env.timeout(STOP_SPAN, child.wait()).await.is_err() {
            let _ = child.kill().await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.start_kill();
        }
    }
}

/// A site that is up.
#[derive(Debug)]
pub(crate) struct Site {
    pub(super) plan: SitePlan,
    /// The controllers, then the agents.
    pub(super) processes: Vec<Process>,
    router: Option<Process>,
    /// Where controllers serve metrics.
    pub(super) metrics: Vec<String>,
}

impl Site {
    pub(super) fn all_processes(&self) -> impl Iterator<Item = &Process> {
        self.processes.iter().chain(&self.router)
    }

    /// Leaves the site running after the demo.
    pub(super) fn detach(&mut self) {
        self.processes.iter_mut().chain(&mut self.router).for_each(Process::detach);
    }
}

/// The executables that the demo runs.
#[derive(Debug, Clone)]
pub(crate) struct Programs {
    pub(super) federation: PathBuf,
    pub(super) agent: PathBuf,
}

impl Programs {
    /// Finds this executable, and the agent in the same directory.
    pub(super) fn find() -> Outcome<Self> {
        let federation = std::env::current_exe()
            .map_err(|error| Failure::file("find", Path::new("this program"), &error))?;
        let agent = federation.with_file_name("gpu-agent");
        if !agent.is_file() {
            return Err(not_built(&agent));
        }
        Ok(Self { federation, agent })
    }
}

/// The error for a missing executable.
pub(super) fn not_built(path: &Path) -> Failure {
    Failure::new(FaultCode::NotFound, format!("{} does not exist", path.display())).with_hint(
        "both programs must be in one directory: run `cargo build`, or `cargo install` the \
         packages federation-cli and gpu-agent-daemon",
    )
}

/// The demo's directory, configuration file and executables.
#[derive(Debug, Clone)]
pub(crate) struct Workspace {
    pub(super) env: Env,
    pub(super) dir: PathBuf,
    pub(super) config: PathBuf,
    pub(super) programs: Programs,
    /// Its daemons may outlive this process.
    pub(super) keeps_daemons: bool,
}

impl Workspace {
    /// Creates the subdirectories.
    pub(super) fn new(env: &Env, dir: &Path, programs: Programs) -> Outcome<Self> {
        for part in ["logs", "batch", "project"] {
            let path = dir.join(part);
            fs::create_dir_all(&path).map_err(|error| Failure::file("make", &path, &error))?;
        }
        let config = dir.join("config.toml");
        Ok(Self { env: env.clone(), dir: dir.to_owned(), config, programs, keeps_daemons: false })
    }

    /// Runs a `federation` command to completion, and returns its stdout.
    pub(super) async fn run(&self, args: &[&str]) -> Outcome<String> {
        self.run_with_input(args, None).await
    }

    /// Like [`Workspace::run`], with data on stdin. A token is a secret and must not be an
    /// argument.
    pub(super) async fn run_with_input(
        &self,
        args: &[&str],
        input: Option<&str>,
    ) -> Outcome<String> {
        let mut command = Command::new(&self.programs.federation);
        command
            .args(args)
            .current_dir(&self.dir)
            .env("SPILLWAY_CONFIG", &self.config)
            .env_remove("SPILLWAY_CONTEXT")
            .env_remove(TOKEN_VARIABLE)
            .stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() })
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        let line = format!("federation {}", args.join(" "));
        let mut child = command.spawn().map_err(|error| self.cannot_run(&error))?;
        if let (Some(mut pipe), Some(input)) = (child.stdin.take(), input) {
            pipe.write_all(input.as_bytes()).await.map_err(|error| self.cannot_run(&error))?;
        }
        let ended = self.env.timeout(COMMAND_SPAN, child.wait_with_output()).await;
        let ended = ended.map_err(|_| {
            let message = format!("`{line}` took longer than {} s", COMMAND_SPAN.0 / 1_000);
            Failure::new(FaultCode::Timeout, message)
        })?;
        let output = ended.map_err(|error| self.cannot_run(&error))?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let message = format!("`{line}` ended with {}:\n{}", output.status, stderr.trim_end());
            return Err(Failure::internal(message));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn cannot_run(&self, error: &std::io::Error) -> Failure {
        Failure::file("run", &self.programs.federation, error)
    }

    /// Starts a daemon in its own process group, so that Ctrl-C reaches only the demo, which then
    /// stops the daemons in order.
    pub(super) async fn start(
        &self,
        name: &str,
        program: &Path,
        args: &[&str],
        env_vars: &[(&str, OsString)],
        input: Option<&str>,
    ) -> Outcome<Process> {
        let log = self.dir.join("logs").join(format!("{name}.log"));
        let failed = |error| Failure::file("start", program, &error);
        let file = File::create(&log).map_err(|error| Failure::file("write", &log, &error))?;
        let mut command =
            if self.keeps_daemons { Command::new(program) } else { ending_with_parent(program) };
        let mut child = command
            .args(args)
            .env("SPILLWAY_CONFIG", &self.config)
            .env("NO_COLOR", "1")
            .envs(env_vars.iter().map(|(name, value)| (name, value)))
            .stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() })
            .stdout(file.try_clone().map_err(failed)?)
            .stderr(file)
            .process_group(0)
            .spawn()
            .map_err(failed)?;
        let pipe = child.stdin.take();
        let pid = child.id();
        let process = Process { name: name.to_owned(), log, child: Some(child), pid };
        if let (Some(mut pipe), Some(input)) = (pipe, input) {
            pipe.write_all(input.as_bytes()).await.map_err(failed)?;
        }
        Ok(process)
    }

    /// Creates a site, adds controllers and enrols nodes. Returns when all of them are ready.
    pub(super) async fn site(&self, plan: SitePlan, connect: Connect) -> Outcome<Site> {
        // The store has the first port, and the n-th controller the n-th after it.
        let ports = free_ports(&self.env, plan, plan.controllers + 1)?;
        let router = self.router(plan, &ports).await?;
        let mut processes = Vec::new();
        let mut data_dirs = Vec::new();
        for nth in 1..=plan.controllers {
            let data_dir = self.controller_data_dir(plan, nth);
            if nth == 1 {
                self.init(plan, ports[nth], ports[0], &data_dir).await?;
            } else {
                self.add_controller(plan, ports[nth], &data_dir).await?;
            }
            processes.push(self.controller(plan, nth).await?);
            data_dirs.push(data_dir);
        }
        let nodes = (1..=plan.nodes).map(|nth| self.node(plan, nth));
        processes.extend(try_join_all(nodes).await?);
        let mut client = connect(self, plan.name)?;
        self.await_site(&mut client, plan, &mut processes).await?;
        client.close().await;
        let metrics = data_dirs.iter().map(|data_dir| metrics_url(data_dir)).collect();
        Ok(Site { plan, metrics, processes, router })
    }

    async fn router(&self, plan: SitePlan, ports: &[u16]) -> Outcome<Option<Process>> {
        let Some(subnet) = plan.subnet else { return Ok(None) };
        let subnet = subnet.0.to_string();
        let flag_file = self.dir.join(LINK_DOWN_FILE);
        let flag_file = flag_file.to_string_lossy();
        let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        let mut args = vec!["demo-router", "--subnet", &subnet, "--link-down-file", &flag_file];
        args.extend(ports.iter().map(String::as_str));
        let name = format!("{}-router", plan.name);
        self.start(&name, &self.programs.federation, &args, &[], None).await.map(Some)
    }

    pub(super) fn controller_data_dir(&self, plan: SitePlan, nth: usize) -> PathBuf {
        self.dir.join(plan.name).join(format!("controller-{nth}"))
    }

    /// Starts the n-th controller of a site. Its data directory must exist.
    pub(super) async fn controller(&self, plan: SitePlan, nth: usize) -> Outcome<Process> {
        let data_dir = self.controller_data_dir(plan, nth);
        let name = format!("{}-controller-{nth}", plan.name);
        let args = ["serve", "--dir", &data_dir.to_string_lossy()];
        self.start(&name, &self.programs.federation, &args, &[], None).await
    }

    async fn add_controller(&self, plan: SitePlan, port: u16, data_dir: &Path) -> Outcome<()> {
        let ServerAddresses { listen, advertise } = plan.addresses(port);
        let data_dir = data_dir.to_string_lossy();
        let mut args = vec!["--context", plan.name, "controller", "add", "--dir", &data_dir];
        args.extend(["--listen", &listen, "--advertise", &advertise]);
        self.run(&args).await.map(drop)
    }

    async fn init(&self, plan: SitePlan, port: u16, store_port: u16, dir: &Path) -> Outcome<()> {
        let ServerAddresses { listen, advertise } = plan.addresses(port);
        let store = plan.addresses(store_port);
        let dir = dir.to_string_lossy();
        let mut args = vec!["init", "--site", plan.name, "--country", plan.country, "--dir", &dir];
        args.extend(["--listen", &listen, "--advertise", &advertise]);
        if plan.subnet.is_some() {
            args.extend(["--store-listen", &store.listen, "--store-advertise", &store.advertise]);
            args.extend(["--suspect-peer-after", SUSPECT_PEER_AFTER]);
        } else {
            args.push("--no-store");
        }
        // The jobs write to the demo's directory, and the demo also runs without root.
        args.extend(["--run-as", "agent", "--guests", "any"]);
        match plan.gpu_kind {
            Gpus::Declared => args.extend(["--trust", "declared"]),
            Gpus::Emulated { .. } => {}
        }
        args.extend(plan.lend.iter().flat_map(|rule| ["--lend", rule]));
        args.extend(plan.node_lease.iter().flat_map(|span| ["--node-lease", span]));
        self.run(&args).await.map(drop)
    }

    async fn node(&self, plan: SitePlan, nth: usize) -> Outcome<Process> {
        let node = plan.node(nth);
        let token = self.run(&["--context", plan.name, "node", "enroll", &node]).await?;
        let data_dir = self.dir.join(plan.name).join(&node);
        let data_dir = data_dir.to_string_lossy();
        let mut args = vec!["run", "--token-file", "-", "--dir", &data_dir];
        let address = plan.ip().to_string();
        let listen = format!("{address}:0");
        args.extend(["--address", &address, "--listen", &listen]);
        let gpus = gpus::of_node(self, plan, nth)?;
        args.extend(gpus.args.iter().map(String::as_str));
        let name = format!("{}-{node}", plan.name);
        self.start(&name, &self.programs.agent, &args, &gpus.env_vars, Some(&token)).await
    }

    /// Waits until all controllers vote, one leads, and all nodes are ready.
    pub(super) async fn await_site(
        &self,
        client: &mut Client,
        plan: SitePlan,
        processes: &mut [Process],
    ) -> Outcome<()> {
        let limit = self.env.clock.now().after(SITE_SPAN);
        loop {
            processes.iter().try_for_each(Process::check_running)?;
            let views: ControllerViews = client.read(Method::ControllerList, &Empty {}).await?;
            let voters = views.controllers.iter().filter(|view| view.voter).count();
            let leads = views.controllers.iter().any(|view| view.leader);
            let views: NodeViews = client.read(Method::NodeList, &Empty {}).await?;
            let ready = views.nodes.iter().filter(|view| view.state == NodeState::Ready).count();
            if leads && (voters, ready) == (plan.controllers, plan.nodes) {
                return Ok(());
            }
            if self.env.clock.now() >= limit {
                let message = format!(
                    "{} is not up after {} s: {voters} of {} controllers vote, {ready} of {} \
                     nodes are ready",
                    plan.name,
                    SITE_SPAN.0 / 1_000,
                    plan.controllers,
                    plan.nodes
                );
                return Err(Failure::new(FaultCode::Timeout, message));
            }
            self.env.sleep(POLL_INTERVAL).await;
        }
    }
}

fn metrics_url(data_dir: &Path) -> String {
    let address = fs::read_to_string(data_dir.join(METRICS_FILE)).unwrap_or_default();
    format!("http://{}/metrics", address.trim())
}

/// Creates a client for the context with the given name.
pub(super) type Connect = fn(&Workspace, &str) -> Outcome<Client>;

/// Stops the nodes, then the controllers, all of a kind at once.
pub(crate) async fn stop(env: &Env, sites: &mut [Site]) {
    for of_nodes in [true, false] {
        let chosen = sites.iter_mut().flat_map(|site| {
            let controllers = site.plan.controllers;
            let nth = site.processes.iter_mut().enumerate();
            nth.filter(move |(nth, _)| (*nth >= controllers) == of_nodes)
        });
        join_all(chosen.map(|(_, process)| process.stop(env))).await;
    }
}

/// Fails if a process has exited unexpectedly.
pub(crate) fn check_alive(sites: &[Site]) -> Outcome<()> {
    sites.iter().flat_map(Site::all_processes).try_for_each(Process::check_running)
}

fn exit_failure(process: &Process) -> Failure {
    let text = fs::read_to_string(&process.log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    let last = lines.get(lines.len().saturating_sub(LOG_LINES_SHOWN)..).unwrap_or_default();
    let message = format!("{} exited unexpectedly:\n{}", process.name, last.join("\n"));
    Failure::internal(message)
}

/// Ports that are unused at the site's address.
fn free_ports(env: &Env, plan: SitePlan, count: usize) -> Outcome<Vec<u16>> {
    let mut ports = Vec::new();
    for _ in 0..PORT_TRIES {
        let drawn = u16::try_from(env.random_u64() % u64::from(PORTS)).unwrap_or_default();
        let address = SocketAddr::from((plan.ip(), PORT_FIRST + drawn));
        let is_free = env.sockets.bind(address).is_ok() && TcpListener::bind(address).is_ok();
        if is_free && !ports.contains(&address.port()) {
            ports.push(address.port());
        }
        if ports.len() == count {
            return Ok(ports);
        }
    }
    Err(Failure::new(FaultCode::Busy, "no free port was found on the loopback interface"))
}

/// A command whose process the kernel kills when this one ends, also after a SIGKILL.
#[expect(
    unsafe_code,
    reason = "only the child can set its signal, and the programs have no flag for it"
)]
fn ending_with_parent(program: &Path) -> Command {
    let parent = rustix::process::getpid();
    let mut command = Command::new(program);
    // SAFETY: The closure makes two system calls, and neither allocates nor locks.
    unsafe {
        command.pre_exec(move || {
            rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
            if rustix::process::getppid() != Some(parent) {
                return Err(rustix::io::Errno::SRCH.into());
            }
            Ok(())
        });
    }
    command
}
