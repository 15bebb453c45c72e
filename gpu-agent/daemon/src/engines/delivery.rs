//! Delivers what the temporary nodes of one request have left on shared storage, and removes their
//! directories. See `specs/decisions/engines.md`.
//!
//! A delivery has the rights of the job's user and the identities of its nodes. It has none of the
//! engine's. Deliberately absent: everything that starts or signals a process.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fabric_daemon::beside;
use fabric_quic::env::Env;
use gpu_agent_attempts::cache::input_cache::InputCacheSetup;
use gpu_agent_attempts::cache::input_cache::options::InputCacheOptions;
use gpu_agent_attempts::files::Attempts;
use gpu_agent_attempts::job_files::{FileOrdersOfNode, JobFiles};
use gpu_agent_attempts::output::logs::{LogIndex, Logs};
use gpu_agent_attempts::system::directory_tree;
use gpu_agent_core::Runner;
use gpu_agent_machine::data_dir::agent_lifetime::{self, DataDir};
use gpu_agent_machine::data_dir::config::Config;
use gpu_agent_machine::error;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::HeartbeatSeq;
use specs::unit::{Instant, Millis};
use specs::wire::agent::{Cause, Ending, NodeOrders, NodeReport, NodeTrouble, Outcome};
use specs::wire::engine::DeliveryOrder;
use tokio::sync::Notify;

use crate::agent::reporter::Reporter;
use crate::link::certificate_renewal;
use crate::link::connect::{Connected, connect};
use crate::link::service::JobServices;
use crate::metrics::Metrics;
use crate::node;
use crate::node::registration;
use crate::output::upload::Uploader;
pub use gpu_agent_engines::delivery::DeliveryOptions;

/// An attempt without an exit is reported as lost only after this time. The leader usually ends it
/// before, with the cluster's reason.
const LOSS_DELAY: Millis = Millis(30_000);

/// The stand-in for the agent of one node.
struct NodeDelivery {
    runner: Runner,
    reporter: Reporter,
    job_files: JobFiles,
    uploads: Uploader,
    first_orders_at: Option<Instant>,
    is_released: bool,
}

/// # Errors
/// A directory is left. A later delivery continues with it.
pub async fn run(env: Env, options: DeliveryOptions) -> Result<(), Fault> {
    let directories = options.directories()?;
    // The home takes the results of a gang only after the ends of all its nodes.
    let all = directories.into_iter().map(|path| Box::pin(empty(&env, path, options.order)));
    let engine_exit = beside::run("engine", || io::copy(&mut io::stdin(), &mut io::sink()));
    tokio::select! {
        ended = futures::future::join_all(all) => ended.into_iter().collect(),
        _ = engine_exit, if options.is_child => Err(error::internal("the engine has exited")),
    }
}

async fn empty(env: &Env, path: PathBuf, order: Option<DeliveryOrder>) -> Result<(), Fault> {
    if let Some(order) = order {
        deliver(env, &path, order).await?;
    }
    let removed = beside::run("delivery", move || {
        // The senders may still be deleting files during the first pass.
        let removed = directory_tree::remove(&path).or_else(|_| directory_tree::remove(&path));
        // An agent that has just left may have removed it first.
        if matches!(path.try_exists(), Ok(false)) {
            return Ok(());
        }
        removed.map_err(error::disk("remove", &path))
    });
    removed.await.map_err(error::internal)?
}

async fn deliver(env: &Env, path: &Path, order: DeliveryOrder) -> Result<(), Fault> {
    let _lock = DataDir::lock(path)?;
    let attempts = Attempts::below(path);
    let Some(config) = Config::load(path)? else { return Ok(()) };
    let Some(runner) = resume(env, path, &config, order)? else { return Ok(()) };
    if !order.may_have_crashed {
        JobFiles::trust_unsynced(&attempts).map_err(error::disk("write", path))?;
    }
    let credentials = certificate_renewal::at_start(env, path, &config).await?;
    let wake = Arc::new(Notify::new());
    let any = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    let index = LogIndex::of(attempts.records().map_err(error::disk("read", path))?);
    let services = JobServices { logs: Logs::new(env, attempts.clone(), index), sessions: None };
    let Connected { endpoint, link, revocations } =
        connect(env, path, &config, &credentials, any, Some(services), &wake)?;
    let running = BTreeSet::new();
    let metrics = Metrics::new().map_err(error::internal)?.inputs;
    let inputs = InputCacheSetup { options: InputCacheOptions::OFF, metrics };
    let job_files = JobFiles::load(&endpoint, &config, &attempts, &running, &wake, inputs);
    let delivery = NodeDelivery {
        runner,
        job_files: job_files.map_err(error::disk("read", path))?,
        uploads: Uploader::start(&endpoint, &config, &attempts, &running, &link),
        reporter: Reporter::new(link, revocations, env.clock.now()),
        first_orders_at: None,
        is_released: false,
    };
    tracing::info!(node = %config.node, "delivering");
    let ended = delivery.run(env, &wake).await;
    endpoint.shutdown("the delivery ends").await;
    ended
}

/// Continues the agent's lifetime. None if the agent has begun no attempt.
fn resume(
    env: &Env,
    path: &Path,
    config: &Config,
    order: DeliveryOrder,
) -> Result<Option<Runner>, Fault> {
    let attempts = Attempts::below(path);
    attempts.create_all().map_err(error::disk("write", path))?;
    let records = attempts.records().map_err(error::disk("read", path))?;
    if order.needs_exit && records.iter().any(|record| attempts.exit(record.lease).is_none()) {
        return Err(Fault::new(FaultCode::Busy, "its tasks may run until their lease ends"));
    }
    if records.is_empty() {
        return Ok(None);
    }
    let stored = agent_lifetime::last_incarnation(path).zip(registration::load(path));
    let Some((incarnation, inventory)) = stored else {
        return Err(error::internal(format!(
            "cannot read the agent's state in {}",
            path.display()
        )));
    };
    let now = env.clock.wall();
    let ended = attempts.left_behind(now, &BTreeSet::new()).map_err(error::disk("read", path))?;
    // The wall clock is ahead of the sequence numbers of the agent and of earlier deliveries.
    let mut runner = Runner::new(config.node.clone(), incarnation, inventory, ended)
        .resumed(HeartbeatSeq(now.0), []);
    let trouble =
        node::trouble(Cause::Node, "its allocation has ended; its files are being delivered");
    runner.set_trouble(Some(NodeTrouble { leaves: !order.may_have_crashed, ..trouble }));
    Ok(Some(runner))
}

impl NodeDelivery {
    /// Returns when the site knows that nothing is left, or has removed the node.
    async fn run(mut self, env: &Env, wake: &Notify) -> Result<(), Fault> {
        let metrics = Metrics::new().map_err(error::internal)?;
        let mut has_left = false;
        while !self.reporter.is_node_unknown() {
            let now = env.clock.now();
            if self.reporter.is_due(now) {
                let report = self.report(now);
                if report.has_left && !has_left {
                    self.job_files.remove_all().await;
                }
                has_left = report.has_left;
                self.reporter.send(env, now, report.encode());
            }
            let pause = self.reporter.poll_timeout(now).since(now);
            tokio::select! {
                Some(result) = self.reporter.next_result() => {
                    match self.reporter.handle_result(result, &metrics)? {
                        Some(_) if has_left => break,
                        Some(orders) => self.handle_orders(env, orders),
                        None => {}
                    }
                }
                () = wake.notified() => self.reporter.report_soon(),
                () = env.sleep(pause) => {}
            }
        }
        Ok(())
    }

    fn report(&mut self, now: Instant) -> NodeReport {
        self.runner.set_awaiting_output(self.uploads.awaiting_homes());
        self.runner.set_pending_files(self.job_files.pending());
        self.runner.set_retains_files(self.job_files.retains_files());
        let mut report = self.reporter.ask(&mut self.runner, now);
        if self.first_orders_at.is_none_or(|at| now.since(at) < LOSS_DELAY) {
            report.attempts.retain(|attempt| !attempt.outcome.as_ref().is_some_and(is_unexplained));
        }
        let has_left = self.is_released
            && report.pending_files.is_empty()
            && report.awaiting_output.is_empty();
        NodeReport { has_left, is_delivery: true, ..report }
    }

    fn handle_orders(&mut self, env: &Env, mut orders: NodeOrders) {
        let now = env.clock.now();
        // The site hears a node only when it acknowledges an answer.
        if self.first_orders_at.is_none() {
            self.first_orders_at = Some(now);
            self.reporter.report_soon();
        }
        self.is_released |= orders.is_released;
        let file_orders = FileOrdersOfNode::of(&orders);
        orders.leases.iter_mut().for_each(|order| order.launch = None);
        self.runner.handle_orders(now, env.clock.wall(), orders);
        self.job_files.handle_orders(&file_orders, self.runner.ended());
    }
}

fn is_unexplained(outcome: &Outcome) -> bool {
    outcome.ending == Ending::Lost && outcome.cause().is_none()
}
