//! The demo's processes: two sites on this machine, made with the same commands that an operator
//! would type.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use fabric_quic::env::Env;
use federation_client::Client;
use federation_controller::METRICS_FILE;
use federation_harness::{
    HarnessError, Launch, Lifetime, Operator, Process, Programs, free_port, stop_all,
};
use federation_terminal::error::{Failure, Outcome};
use futures::future::try_join_all;
use rustix::process::Signal;
use specs::fault::FaultCode;
use specs::unit::Millis;
use specs::wire::client::{Empty, NodeState};
use specs::wire::listing::Page;
use specs::wire::method::rpc;
use tokio::process::Command;

use super::gpus::{self, Gpus};
use super::router::{LINK_DOWN_FILE, Subnet};

/// How long one command of the demo may take.
const COMMAND_SPAN: Millis = Millis(40_000);
/// How long a site may take to be up.
const SITE_SPAN: Millis = Millis(120_000);
/// How long a process may take to exit after SIGINT.
const STOP_SPAN: Duration = Duration::from_secs(5);
/// The poll interval of all waits.
pub(crate) const POLL_INTERVAL: Millis = Millis(100);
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
    /// With a subnet the site has a router and stores. With `None` it has neither.
    pub(super) subnet: Option<Subnet>,
    /// The round trip that its router adds for other sites.
    pub(super) link_delay: Millis,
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

    /// A store is reached through the router, which forwards only the ports that it was given.
    fn with_store_flags(&self, set_up: Launch, port: u16) -> Launch {
        if self.subnet.is_none() {
            return set_up.args(&["--no-store"]);
        }
        let ServerAddresses { listen, advertise } = self.addresses(port);
        set_up.args(&["--store-listen", &listen, "--store-advertise", &advertise])
    }

    fn with_init_flags(&self, init: Launch) -> Launch {
        let mut args = vec!["--country", self.country];
        if self.subnet.is_some() {
            args.extend(["--suspect-peer-after", SUSPECT_PEER_AFTER]);
        }
        // The jobs write to the demo's directory, and the demo also runs without root.
        args.extend(["--run-as", "agent", "--guests", "any"]);
        match self.gpu_kind {
            Gpus::Declared => args.extend(["--trust", "declared"]),
            Gpus::Emulated { .. } => {}
        }
        args.extend(self.lend.iter().flat_map(|rule| ["--lend", rule]));
        args.extend(self.node_lease.iter().flat_map(|span| ["--node-lease", span]));
        init.args(&args)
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

/// Finds this executable, and the agent in the same directory.
pub(super) fn find_programs() -> Outcome<Programs> {
    let federation = std::env::current_exe()
        .map_err(|error| Failure::file("find", Path::new("this program"), &error))?;
    let programs = Programs::beside(federation);
    if programs.agent.is_file() {
        return Ok(programs);
    }
    let message = format!("{} does not exist", programs.agent.display());
    Err(Failure::new(FaultCode::NotFound, message).with_hint(
        "both programs must be in one directory: run `cargo build`, or `cargo install` the \
         packages federation-cli and gpu-agent-daemon",
    ))
}

/// The demo's directory, configuration file and executables.
#[derive(Debug, Clone)]
pub(crate) struct Workspace {
    pub(super) env: Env,
    pub(super) dir: PathBuf,
    pub(super) config: PathBuf,
    pub(super) operator: Operator,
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
        let operator = Operator::new(programs, &config);
        Ok(Self { env: env.clone(), dir: dir.to_owned(), config, operator, keeps_daemons: false })
    }

    /// Runs a `federation` command to completion, and returns its stdout.
    pub(super) async fn run(&self, args: &[&str]) -> Outcome<String> {
        self.finish(self.operator.federation(args)).await
    }

    /// Like [`Launch::run`], but with a time limit, and dropping the future kills the command.
    pub(super) async fn finish(&self, launch: Launch) -> Outcome<String> {
        let mut command = Command::from(launch.command().map_err(|error| self.cannot_run(&error))?);
        command.current_dir(&self.dir).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = command.kill_on_drop(true).spawn().map_err(|error| self.cannot_run(&error))?;
        let line = format!("federation {}", launch.args.join(" "));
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
        Failure::file("run", &self.operator.programs.federation, error)
    }

    /// Starts a daemon in its own process group, so that Ctrl-C reaches only the demo, which then
    /// stops the daemons in order.
    pub(super) fn start(&self, name: &str, launch: Launch) -> Outcome<Process> {
        let lifetime = if self.keeps_daemons { Lifetime::Independent } else { Lifetime::Parent };
        self.start_for(name, launch, lifetime)
    }

    pub(super) fn start_for(
        &self,
        name: &str,
        launch: Launch,
        lifetime: Lifetime,
    ) -> Outcome<Process> {
        let log = self.dir.join("logs").join(format!("{name}.log"));
        Launch { lifetime, ..launch }.env("NO_COLOR", "1").spawn(name, &log).map_err(failure_of)
    }

    /// Creates a site, adds controllers and enrols nodes. Returns when all of them are ready.
    pub(super) async fn site(&self, plan: SitePlan, connect: Connect) -> Outcome<Site> {
        // Each controller has two ports: its store's, and then its own.
        let ports = (0..2 * plan.controllers).map(|_| free_port(plan.ip()).map_err(failure_of));
        let ports = ports.collect::<Outcome<Vec<u16>>>()?;
        let router = self.router(plan, &ports)?;
        let site = self.operator.site(plan.name);
        let mut processes = Vec::new();
        let mut data_dirs = Vec::new();
        for nth in 1..=plan.controllers {
            let data_dir = self.controller_data_dir(plan, nth);
            let ServerAddresses { listen, advertise } = plan.addresses(ports[2 * nth - 1]);
            let set_up = if nth == 1 {
                plan.with_init_flags(site.init(&data_dir, &listen))
            } else {
                site.add_controller(&data_dir, &listen)
            };
            let set_up = plan.with_store_flags(set_up, ports[2 * nth - 2]);
            self.finish(set_up.args(&["--advertise", &advertise])).await?;
            processes.push(self.controller(plan, nth)?);
            data_dirs.push(data_dir);
        }
        let nodes = (1..=plan.nodes).map(|nth| self.node(plan, nth));
        processes.extend(try_join_all(nodes).await?);
        let mut client = connect(self, plan.name)?;
        self.await_site(&mut client, plan, &processes).await?;
        client.close().await;
        let metrics = data_dirs.iter().map(|data_dir| metrics_url(data_dir)).collect();
        Ok(Site { plan, metrics, processes, router })
    }

    fn router(&self, plan: SitePlan, ports: &[u16]) -> Outcome<Option<Process>> {
        let Some(subnet) = plan.subnet else { return Ok(None) };
        let subnet = subnet.0.to_string();
        let flag_file = self.dir.join(LINK_DOWN_FILE);
        let flag_file = flag_file.to_string_lossy();
        let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        let args = ["demo-router", "--subnet", &subnet, "--link-down-file", &flag_file];
        let delay = format!("--delay-ms={}", plan.link_delay.0);
        let launch = self.operator.federation(&args).args(&[delay]).args(&ports);
        self.start(&format!("{}-router", plan.name), launch).map(Some)
    }

    pub(super) fn controller_data_dir(&self, plan: SitePlan, nth: usize) -> PathBuf {
        self.dir.join(plan.name).join(format!("controller-{nth}"))
    }

    /// Starts the n-th controller of a site. Its data directory must exist.
    pub(super) fn controller(&self, plan: SitePlan, nth: usize) -> Outcome<Process> {
        let launch = self.operator.serve(self.controller_data_dir(plan, nth));
        self.start(&format!("{}-controller-{nth}", plan.name), launch)
    }

    async fn node(&self, plan: SitePlan, nth: usize) -> Outcome<Process> {
        let node = plan.node(nth);
        let token = self.finish(self.operator.site(plan.name).enroll(&node)).await?;
        let address = plan.ip().to_string();
        let agent = self.operator.agent(&self.dir.join(plan.name).join(&node), &address);
        let agent = agent.args(&["--address", &address, "--token-file", "-"]).input(&token);
        self.start(&format!("{}-{node}", plan.name), gpus::add_to(agent, self, plan, nth)?)
    }

    /// Waits until all controllers vote, one leads, and all nodes are ready.
    pub(super) async fn await_site(
        &self,
        client: &mut Client,
        plan: SitePlan,
        processes: &[Process],
    ) -> Outcome<()> {
        let limit = self.env.clock.now().after(SITE_SPAN);
        loop {
            processes.iter().try_for_each(check_running)?;
            let views = client.call(rpc::ControllerList, &Empty {}).await?;
            let voters = views.controllers.iter().filter(|view| view.voter).count();
            let leads = views.controllers.iter().any(|view| view.leader);
            let views = client.call(rpc::NodeList, &Page::default()).await?;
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
pub(crate) fn stop(sites: &mut [Site]) {
    for of_nodes in [true, false] {
        let chosen = sites.iter_mut().flat_map(|site| {
            let controllers = site.plan.controllers;
            let nth = site.processes.iter_mut().enumerate();
            nth.filter(move |(nth, _)| (*nth >= controllers) == of_nodes)
        });
        // An agent that is interrupted ends its jobs, too.
        stop_all(chosen.map(|(_, process)| process).collect(), Signal::INT, STOP_SPAN);
    }
}

/// Fails if a process has exited unexpectedly.
pub(crate) fn check_alive(sites: &[Site]) -> Outcome<()> {
    sites.iter().flat_map(Site::all_processes).try_for_each(check_running)
}

pub(super) fn check_running(process: &Process) -> Outcome<()> {
    if !process.has_exited() {
        return Ok(());
    }
    let log = process.log_tail(LOG_LINES_SHOWN);
    Err(Failure::internal(format!("{} exited unexpectedly:\n{log}", process.name)))
}

pub(super) fn failure_of(error: HarnessError) -> Failure {
    match error {
        HarnessError::File { action, path, source } => Failure::file(action, &path, &source),
        HarnessError::Command { stderr } => Failure::internal(stderr),
        HarnessError::NoFreePort => Failure::new(FaultCode::Busy, error.to_string()),
    }
}
