//! This node's part in checking the network to one partner (`specs/decisions/node-health.md`).
//!
//! # Invariants
//! * The node listens only while its orders name a pair.
//! * The operator's command never runs beside a job with GPUs. The start of one kills it.

mod command;
mod exchange;
mod tcp_counters;

use std::fs;
use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use fabric_quic::env::Env;
use gpu_agent_machine::network;
use specs::gpu::GpuInfo;
use specs::id::GpuIndex;
use specs::unit::Millis;
use specs::wire::network_check::{
    EXCHANGE_LIMIT, NetworkCheckReport, PairEnd, PairId, PairOrder, PairResult, PairStatus,
};
use tokio::sync::{Mutex, Notify, watch};
use tokio::task::JoinHandle;

use super::operator_command::OperatorCommand;
pub use command::NetworkCommand;
use exchange::PairExchange;

/// How long a job waits for the processes of a killed command.
const KILL_SPAN: Millis = Millis(1_000);
/// How long a waiting node leaves to its partner's report of a failure, which says more.
const LATE_REPORT_SPAN: Millis = Millis(7_000);
const LOOKUP_SPAN: Millis = Millis(1_000);

pub(crate) struct NetworkChecker {
    env: Env,
    command: Option<NetworkCommand>,
    /// Requests a report.
    wake: Arc<Notify>,
    /// Locked while processes of a command exist.
    processes: Arc<Mutex<()>>,
    link: LinkSpeed,
    pair: Option<OrderedPair>,
}

struct OrderedPair {
    id: PairId,
    own_port: u16,
    uses_command: bool,
    gpus: Vec<GpuIndex>,
    /// Passes the ordered port to the task. Dropping it ends the task.
    task: Option<watch::Sender<u16>>,
    result: Arc<OnceLock<PairResult>>,
}

struct PairTask {
    env: Env,
    // Invariant: it has two hosts, and the rank is 0 or 1.
    order: PairOrder,
    port: watch::Receiver<u16>,
    result: Arc<OnceLock<PairResult>>,
    processes: Arc<Mutex<()>>,
    link: LinkSpeed,
    wake: Arc<Notify>,
}

/// The nominal speed of the interface that gangs use; zero if it is unknown.
#[derive(Clone, Default)]
struct LinkSpeed {
    megabits: Arc<AtomicU32>,
}

impl NetworkChecker {
    pub(crate) fn new(
        env: &Env,
        address: &str,
        command: Option<NetworkCommand>,
        wake: &Arc<Notify>,
    ) -> Self {
        let link = LinkSpeed::default();
        // The node stands in for a partner. The lookup continues in the background.
        drop(link.find_interface(vec![address.to_owned(); 2], 0));
        let processes = Arc::default();
        Self { env: env.clone(), command, wake: wake.clone(), processes, link, pair: None }
    }

    /// `idle_gpus` are the GPUs that a command may use; none while any GPU is in use.
    pub(crate) fn handle_order(
        &mut self,
        order: Option<PairOrder>,
        idle_gpus: Option<&[&GpuInfo]>,
    ) {
        let Some(order) = order else {
            self.pair = None;
            return;
        };
        if let Some(pair) = self.pair.as_ref().filter(|pair| pair.id == order.id) {
            if let Some(task) = &pair.task {
                task.send_replace(u16::try_from(order.port).unwrap_or(0));
            }
            return;
        }
        // The leader repeats the order for a while.
        if order.uses_command && order.port == 0 && idle_gpus.is_none() {
            self.pair = None;
            return;
        }
        let mut pair = OrderedPair {
            id: order.id,
            own_port: 0,
            uses_command: order.uses_command,
            gpus: Vec::new(),
            task: None,
            result: Arc::default(),
        };
        if let Err(why) = self.start(&mut pair, order, idle_gpus.unwrap_or_default()) {
            pair.result.get_or_init(|| inconclusive(why));
        }
        self.pair = Some(pair);
        self.wake.notify_one();
    }

    fn start(
        &self,
        pair: &mut OrderedPair,
        order: PairOrder,
        gpus: &[&GpuInfo],
    ) -> Result<(), String> {
        if order.hosts.len() != 2 || order.rank > 1 || order.key.0.is_empty() {
            return Err("the order does not describe a pair".into());
        }
        if order.port != 0 {
            return Err("the agent restarted during the check".into());
        }
        let listener = network::listen(&order.hosts[order.rank as usize], 0)
            .map_err(|error| format!("cannot open a TCP port: {error}"))?;
        if order.rank == 0 {
            pair.own_port = listener.local_addr().map_err(|error| error.to_string())?.port();
        }
        let (sender, port) = watch::channel(0);
        pair.task = Some(sender);
        let task = PairTask {
            env: self.env.clone(),
            order,
            port,
            result: pair.result.clone(),
            link: self.link.clone(),
            processes: self.processes.clone(),
            wake: self.wake.clone(),
        };
        if !pair.uses_command {
            self.env.spawn(task.run_exchange(listener));
            return Ok(());
        }
        let command = self.command.clone().ok_or("the agent has no `network_check_command`")?;
        pair.gpus = gpus.iter().map(|gpu| gpu.index).collect();
        let devices: Vec<String> = gpus.iter().copied().map(cuda_name).collect();
        self.env.spawn(task.run_command(listener, command, devices.join(",")));
        Ok(())
    }

    /// The GPUs that the command uses, or is about to use.
    pub(crate) fn busy_gpus(&self) -> &[GpuIndex] {
        match &self.pair {
            Some(pair) if pair.result.get().is_none() => &pair.gpus,
            Some(_) | None => &[],
        }
    }

    /// Kills the command because a job starts, and waits briefly for its processes.
    pub(crate) async fn stop_command(&mut self) {
        if let Some(pair) = self.pair.as_mut().filter(|pair| pair.uses_command) {
            pair.result.get_or_init(|| inconclusive("a job started during the check"));
            pair.task = None;
            self.wake.notify_one();
        }
        if self.env.timeout(KILL_SPAN, self.processes.lock()).await.is_err() {
            tracing::warn!("a killed network check has not exited; starting the job anyway");
        }
    }

    pub(crate) fn report(&self) -> NetworkCheckReport {
        NetworkCheckReport {
            command_limit: self.command.as_ref().map(|command| command.limit),
            link_megabits: self.link.megabits.load(Ordering::Relaxed),
            pair: self.pair.as_ref().map(|pair| PairStatus {
                id: pair.id,
                port: pair.own_port.into(),
                result: pair.result.get().cloned(),
            }),
        }
    }
}

impl PairTask {
    async fn run_exchange(self, listener: TcpListener) {
        self.find_interface().await;
        let mut exchange = match PairExchange::new(&self.env, &self.order, listener) {
            Ok(exchange) => exchange,
            Err(error) => return self.finish(inconclusive(error.to_string())),
        };
        let limit = async {
            self.ordered_port().await;
            self.env.sleep(EXCHANGE_LIMIT.plus(LATE_REPORT_SPAN)).await;
        };
        tokio::select! {
            biased;
            () = self.cancelled() => {}
            result = Box::pin(exchange.run(self.ordered_port())) => self.finish(result),
            () = limit => self.finish(inconclusive("the partner's agent did not answer in time")),
        }
        // The connections stay open, so that the partner does not report their end first.
        self.cancelled().await;
    }

    /// The listener reserves the command's port.
    async fn run_command(self, listener: TcpListener, command: NetworkCommand, devices: String) {
        let interface = self.find_interface().await.unwrap_or_default();
        let is_ready = async { (self.ordered_port().await, self.processes.lock().await) };
        let (port, _processes) = tokio::select! {
            biased;
            () = self.cancelled() => return,
            ready = is_ready => ready,
        };
        drop(listener);
        let variables = command::variables(&self.order, port, interface, devices);
        let mut running = match OperatorCommand::start(&command.line, &variables) {
            Ok(running) => running,
            Err(error) => {
                return self.finish(inconclusive(format!("cannot start the command: {error}")));
            }
        };
        tokio::select! {
            biased;
            () = self.cancelled() => {}
            ended = running.finish(&self.env, command.limit) => {
                if ended.exit_code != Some(0) {
                    tracing::info!(output = ?ended.output, "the network check's command has failed");
                }
                self.finish(command.result(&ended));
            }
        }
        running.kill().await;
    }

    async fn find_interface(&self) -> Option<String> {
        let lookup = self.link.find_interface(self.order.hosts.clone(), self.order.rank as usize);
        self.env.timeout(LOOKUP_SPAN, lookup).await.ok()?.ok()?
    }

    /// Waits until both nodes have the order; forever if it is cancelled before that.
    async fn ordered_port(&self) -> u16 {
        let port = self.port.clone().wait_for(|port| *port != 0).await.map(|port| *port);
        match port {
            Ok(port) => port,
            Err(_) => std::future::pending().await,
        }
    }

    async fn cancelled(&self) {
        let mut port = self.port.clone();
        while port.changed().await.is_ok() {}
    }

    fn finish(&self, result: PairResult) {
        let PairResult { end, bytes_per_second, why } = self.result.get_or_init(|| result);
        let partner = partner_host(&self.order);
        tracing::info!(partner, %end, bytes_per_second, why, "checked the network");
        self.wake.notify_one();
    }
}

impl LinkSpeed {
    /// Also records the interface's speed.
    #[expect(clippy::disallowed_methods, reason = "the name service blocks")]
    fn find_interface(&self, hosts: Vec<String>, rank: usize) -> JoinHandle<Option<String>> {
        let megabits = self.megabits.clone();
        tokio::task::spawn_blocking(move || {
            let name = network::gang_interface(&hosts, rank)?;
            let speed = fs::read_to_string(format!("/sys/class/net/{name}/speed"));
            megabits
                .store(speed.unwrap_or_default().trim().parse().unwrap_or(0), Ordering::Relaxed);
            Some(name)
        })
    }
}

fn cuda_name(gpu: &GpuInfo) -> String {
    if gpu.uuid.is_empty() { gpu.index.0.to_string() } else { gpu.uuid.clone() }
}

fn partner_host(order: &PairOrder) -> &str {
    &order.hosts[usize::from(order.rank == 0)]
}

fn passed(bytes_per_second: u64) -> PairResult {
    PairResult { end: PairEnd::Passed, bytes_per_second, why: String::new() }
}

fn failed(why: impl Into<String>) -> PairResult {
    PairResult { end: PairEnd::Failed, bytes_per_second: 0, why: why.into() }
}

fn inconclusive(why: impl Into<String>) -> PairResult {
    PairResult { end: PairEnd::Inconclusive, bytes_per_second: 0, why: why.into() }
}

#[cfg(test)]
mod tests {
    use specs::codec::Blob;

    use super::*;

    pub(super) fn order(rank: u32) -> PairOrder {
        PairOrder {
            id: PairId { reign: 1, number: 1 },
            key: Blob(vec![7; 32]),
            hosts: vec!["127.0.0.1".into(); 2],
            rank,
            port: 0,
            uses_command: false,
        }
    }

    fn checker_with(order: PairOrder, idle_gpus: Option<&[&GpuInfo]>) -> NetworkChecker {
        let command = NetworkCommand { line: "true".into(), limit: Millis(1_000) };
        let mut checker =
            NetworkChecker::new(&Env::system(), "127.0.0.1", Some(command), &Arc::default());
        checker.handle_order(Some(order), idle_gpus);
        checker
    }

    fn result(checker: &NetworkChecker) -> Option<PairResult> {
        checker.report().pair.unwrap().result
    }

    #[tokio::test]
    async fn an_order_that_the_node_cannot_follow_blames_no_node() {
        let of_earlier_process = PairOrder { port: 1, ..order(0) };
        let without_key = PairOrder { key: Blob::default(), ..order(0) };
        for order in [of_earlier_process, without_key, order(2)] {
            assert_eq!(result(&checker_with(order, None)).unwrap().end, PairEnd::Inconclusive);
        }
    }

    #[tokio::test]
    async fn the_command_waits_for_idle_gpus() {
        let order = PairOrder { uses_command: true, ..order(0) };
        let mut checker = checker_with(order.clone(), None);
        assert_eq!(checker.report().pair, None);
        checker.handle_order(Some(order), Some(&[]));
        assert_eq!(result(&checker), None);
    }

    #[tokio::test]
    async fn a_start_ends_the_command_but_not_the_exchange() {
        for uses_command in [true, false] {
            let mut checker = checker_with(PairOrder { uses_command, ..order(0) }, Some(&[]));
            assert_eq!(result(&checker), None);
            checker.stop_command().await;
            assert_eq!(result(&checker).is_some(), uses_command);
        }
    }

    #[tokio::test]
    async fn a_repeated_order_changes_nothing_and_a_missing_one_cancels() {
        let mut checker = checker_with(order(0), None);
        let before = checker.report();
        checker.handle_order(Some(order(0)), None);
        assert_eq!(checker.report(), before);
        checker.handle_order(None, None);
        assert_eq!(checker.report().pair, None);
    }
}
