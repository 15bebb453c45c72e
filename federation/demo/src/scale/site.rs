//! A site of three controllers and hollow nodes, and the means to observe it.

use std::collections::BTreeMap;
use std::fs;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use fabric_quic::env::lowered_niceness;
use federation_client::Client;
use federation_controller::METRICS_FILE;
use federation_harness::Process;
use federation_terminal::error::{Failure, Outcome};
use rustix::process::{Pid, Resource, getpriority_process, getrlimit, setpriority_process};
use serde::Deserialize;
use specs::fault::FaultCode;
use specs::unit::{Instant, Millis};
use specs::wire::agent::Ending;
use specs::wire::client::Empty;
use specs::wire::method::rpc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::usage::Scrape;
use crate::cluster::{SitePlan, Workspace, check_running};
use crate::sites::client_of;

pub(super) const GPUS_PER_NODE: u32 = 8;
/// The file descriptors that `gpu-agent hollow` needs besides one for each node.
const SPARE_DESCRIPTORS: u64 = 512;
const NODES_PER_PROCESS_MIN: u64 = 256;
/// Puts the gigabytes of the hollow nodes into huge pages, which glibc does only in its first arena.
const HUGE_PAGES: &str = "glibc.malloc.hugetlb=1:glibc.malloc.arena_max=1";
/// An agent postpones its further connections at random, so the last ones come much later.
const CONNECTED_PERCENT: u64 = 97;
/// How long the site may take for any one step.
const STEP_SPAN: Millis = Millis(900_000);
/// The pause between two looks is this many times as long as a look takes, within the bounds below.
const POLL_FACTOR: u64 = 8;
const POLL_PAUSE_MIN: Millis = Millis(200);
const POLL_PAUSE_MAX: Millis = Millis(2_000);
/// No count of nodes, GPUs or jobs is expected to change faster.
const CHANGES_PER_MILLI_MAX: u64 = 20;

/// The number of nodes for which the limit of open files suffices.
pub(super) fn nodes_per_process() -> Outcome<u32> {
    let limit = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let needed = SPARE_DESCRIPTORS + NODES_PER_PROCESS_MIN;
    if limit < needed {
        let message = format!("hollow nodes need {needed} open files, and the limit is {limit}");
        return Err(Failure::new(FaultCode::InvalidArgument, message)
            .with_hint("raise it with `ulimit -Hn`"));
    }
    Ok(u32::try_from(limit - SPARE_DESCRIPTORS).unwrap_or(u32::MAX))
}

/// The status that `gpu-agent hollow-control` prints.
#[derive(Debug, Default, Deserialize)]
pub(super) struct FleetStatus {
    pub(super) agents_with_orders: u64,
    pub(super) oldest_orders_ms: u64,
    pub(super) connections: u64,
    pub(super) attempts_running: u64,
    pub(super) attempts_started: u64,
    attempts_ended: BTreeMap<String, u64>,
    pub(super) sent_bytes: BTreeMap<String, u64>,
}

impl FleetStatus {
    pub(super) fn ended(&self) -> u64 {
        self.attempts_ended.values().sum()
    }

    pub(super) fn exited(&self) -> u64 {
        self.attempts_ended.get(Ending::Exited.as_str()).copied().unwrap_or_default()
    }

    fn add(&mut self, other: Self) {
        self.agents_with_orders += other.agents_with_orders;
        self.oldest_orders_ms = self.oldest_orders_ms.max(other.oldest_orders_ms);
        self.connections += other.connections;
        self.attempts_running += other.attempts_running;
        self.attempts_started += other.attempts_started;
        for (ending, count) in other.attempts_ended {
            *self.attempts_ended.entry(ending).or_default() += count;
        }
        for (address, bytes) in other.sent_bytes {
            *self.sent_bytes.entry(address).or_default() += bytes;
        }
    }
}

pub(super) struct HollowProcess {
    pub(super) process: Process,
    control: PathBuf,
    numbers: RangeInclusive<u32>,
}

pub(super) struct SiteLeader {
    /// Its position among the controllers.
    pub(super) index: usize,
    pub(super) address: String,
}

pub(super) struct HollowSite {
    pub(super) workspace: Workspace,
    pub(super) plan: SitePlan,
    pub(super) nodes: u32,
    pub(super) controllers: Vec<Process>,
    pub(super) hollow: Vec<HollowProcess>,
}

fn pid_of(id: u32) -> Option<Pid> {
    Pid::from_raw(i32::try_from(id).ok()?)
}

/// The pattern for the nodes with these numbers.
fn names(numbers: &RangeInclusive<u32>) -> String {
    format!("dgx[{:05}-{:05}]", numbers.start(), numbers.end())
}

impl HollowSite {
    /// Starts the controllers.
    pub(super) async fn found(workspace: &Workspace, plan: SitePlan, nodes: u32) -> Outcome<Self> {
        let controllers = workspace.site(plan, client_of).await?.processes;
        Ok(Self { workspace: workspace.clone(), plan, nodes, controllers, hollow: Vec::new() })
    }

    /// Starts all nodes with one token.
    pub(super) async fn start_nodes(&mut self) -> Outcome<()> {
        let token = self.run(&["node", "enroll", &names(&(1..=self.nodes))]).await?;
        let per_process = nodes_per_process()?;
        for first in (1..=self.nodes).step_by(per_process as usize) {
            let numbers = first..=self.nodes.min(first.saturating_add(per_process - 1));
            let name = format!("{}-hollow-{first}", self.plan.name);
            let control = self.workspace.dir.join(&name);
            let pattern = names(&numbers);
            let socket = control.to_string_lossy();
            let args = ["hollow", "--nodes", &pattern, "--token-file", "-", "--control", &socket];
            let operator = &self.workspace.operator;
            let launch = operator.launch(&operator.programs.agent, &args).input(&token);
            let process = self.workspace.start(&name, launch.env("GLIBC_TUNABLES", HUGE_PAGES))?;
            self.raise_priority(&process);
            self.hollow.push(HollowProcess { process, control, numbers });
        }
        Ok(())
    }

    /// Hollow nodes stand for machines with processors of their own, so they get the priority of
    /// a controller's threads for agents.
    fn raise_priority(&self, hollow: &Process) {
        let controller = self.controllers.first().map(Process::pid).and_then(pid_of);
        let Ok(niceness) = getpriority_process(controller) else { return };
        // Each thread has a priority of its own, which a new one inherits.
        let threads = fs::read_dir(format!("/proc/{}/task", hollow.pid()));
        for thread in threads.into_iter().flatten().flatten() {
            if let Some(id) = thread.file_name().to_str().and_then(|it| pid_of(it.parse().ok()?)) {
                let _ = setpriority_process(Some(id), lowered_niceness(niceness));
            }
        }
    }

    /// Kills all processes. Nothing of them is used again.
    pub(super) fn stop(self) {
        for mut process in self.hollow.into_iter().map(|it| it.process).chain(self.controllers) {
            process.kill();
        }
    }

    pub(super) fn gpus(&self) -> u64 {
        u64::from(self.nodes * GPUS_PER_NODE)
    }

    pub(super) fn now(&self) -> Instant {
        self.workspace.env.clock.now()
    }

    pub(super) fn client(&self) -> Outcome<Client> {
        client_of(&self.workspace, self.plan.name)
    }

    /// Runs a `federation` command at this site.
    pub(super) async fn run(&self, args: &[&str]) -> Outcome<String> {
        self.workspace.finish(self.workspace.operator.site(self.plan.name).command(args)).await
    }

    pub(super) async fn leader(&self) -> Outcome<SiteLeader> {
        let mut client = self.client()?;
        let views = client.call(rpc::ControllerList, &Empty {}).await?;
        client.close().await;
        let view = views.controllers.into_iter().find(|view| view.leader);
        let view = view.ok_or_else(|| Failure::internal("the site has no leader"))?;
        let index = usize::try_from(view.id.0 - 1).unwrap_or_default();
        Ok(SiteLeader { index, address: view.address })
    }

    pub(super) async fn scrape(&self, index: usize) -> Outcome<Scrape> {
        let path = self.workspace.controller_data_dir(self.plan, index + 1).join(METRICS_FILE);
        let address = fs::read_to_string(&path).map_err(|it| Failure::file("read", &path, &it))?;
        Scrape::of(address.trim()).await
    }

    /// The sum of a counter over the controllers.
    pub(super) async fn total(&self, series: &str) -> Outcome<u64> {
        let mut total = 0;
        for index in 0..self.controllers.len() {
            total += self.scrape(index).await?.get(series);
        }
        Ok(total)
    }

    pub(super) async fn status(&self) -> Outcome<FleetStatus> {
        self.control("status", 1..=self.nodes).await
    }

    /// Applies an action of `gpu-agent hollow-control` to the nodes with these numbers.
    pub(super) async fn control(
        &self,
        action: &str,
        numbers: RangeInclusive<u32>,
    ) -> Outcome<FleetStatus> {
        let mut total = FleetStatus::default();
        for hollow in &self.hollow {
            let first = *numbers.start().max(hollow.numbers.start());
            let own = first..=*numbers.end().min(hollow.numbers.end());
            if own.is_empty() {
                continue;
            }
            let pattern = if own == hollow.numbers { "*".to_owned() } else { names(&own) };
            let status = hollow.exchange(&format!("{action} {pattern}\n")).await;
            total.add(status.map_err(|it| Failure::file("ask", &hollow.control, &it))?);
        }
        Ok(total)
    }

    /// Waits until `is_done` returns true. A look that fails counts as false.
    pub(super) async fn wait_until(
        &self,
        what: &str,
        is_done: impl AsyncFn() -> Outcome<bool>,
    ) -> Outcome<()> {
        self.wait_for_count(what, 1, async || is_done().await.map(u64::from)).await
    }

    /// Waits until a count has a value. Each look loads the site, so they are rare while it is far off.
    async fn wait_for_count(
        &self,
        what: &str,
        value: u64,
        count: impl AsyncFn() -> Outcome<u64>,
    ) -> Outcome<()> {
        let limit = self.now().after(STEP_SPAN);
        loop {
            let begun = self.now();
            let missing = count().await.map(|count| count.abs_diff(value));
            if matches!(missing, Ok(0)) {
                return Ok(());
            }
            let mut processes = self.hollow.iter().map(|it| &it.process).chain(&self.controllers);
            processes.try_for_each(check_running)?;
            if self.now() >= limit {
                missing?;
                let message = format!("{what}: not reached in {} s", STEP_SPAN.0 / 1_000);
                return Err(Failure::new(FaultCode::Timeout, message));
            }
            let pause = self.now().since(begun).times(POLL_FACTOR);
            let earliest = Millis(missing.unwrap_or(0) / CHANGES_PER_MILLI_MAX);
            self.workspace
                .env
                .sleep(pause.clamp(POLL_PAUSE_MIN, POLL_PAUSE_MAX).max(earliest))
                .await;
        }
    }

    /// Waits until almost every agent has a connection to every controller.
    pub(super) async fn wait_for_connections(&self) -> Outcome<()> {
        let all = u64::from(self.nodes) * self.controllers.len() as u64 * CONNECTED_PERCENT / 100;
        self.wait_until("all connections", async || Ok(self.status().await?.connections >= all))
            .await
    }

    pub(super) async fn wait_for_running(&self, attempts: u64) -> Outcome<()> {
        let what = format!("{attempts} running jobs");
        self.wait_for_count(&what, attempts, async || Ok(self.status().await?.attempts_running))
            .await
    }

    /// Waits until a gauge of the leader has a value.
    pub(super) async fn wait_for_gauge(&self, series: &str, value: u64) -> Outcome<()> {
        self.wait_for_count(&format!("{series} = {value}"), value, async || {
            Ok(self.scrape(self.leader().await?.index).await?.get(series))
        })
        .await
    }
}

impl HollowProcess {
    async fn exchange(&self, request: &str) -> std::io::Result<FleetStatus> {
        let mut stream = UnixStream::connect(&self.control).await?;
        stream.write_all(request.as_bytes()).await?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await?;
        Ok(serde_json::from_slice(&response)?)
    }
}
