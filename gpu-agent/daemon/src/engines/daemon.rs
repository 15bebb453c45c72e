//! The two loops of an engine. One exchanges reports and orders with the leader. The other calls the
//! cluster, which may be slow.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use fabric_daemon::systemd;
use fabric_quic::env::Env;
use fabric_quic::token::Token;
use gpu_agent_core::Runner;
use gpu_agent_core::allocations::{Allocations, Submission};
use gpu_agent_engines::{Cluster, RequestNames};
use gpu_agent_machine::data_dir::agent_lifetime::{self, DataDir};
use gpu_agent_machine::data_dir::config::Config;
use gpu_agent_machine::error;
use gpu_agent_machine::facts::Attribute;
use gpu_agent_machine::network::host_name;
use parking_lot::Mutex;
use specs::codec::{Message, OrDefault};
use specs::fault::{Fault, FaultCode};
use specs::gpu::InventorySource;
use specs::id::{Incarnation, NodeRequestId};
use specs::unit::Millis;
use specs::wire::agent::{Cause, Inventory, NodeFacts};
use specs::wire::engine::{ENGINE_ATTRIBUTE, EngineAdvice, EngineDescription, EngineReport};
use specs::wire::image::ContainerSupport;
use tokio::sync::Notify;

use crate::agent::reporter::Reporter;
use crate::link::certificate_renewal;
use crate::link::connect::{Connected, connect};
use crate::link::enrol;
use crate::metrics::Metrics;
use crate::node;

/// The pause after a listing is at least this many times its duration, up to [`SLOW_PAUSE_MAX`].
const SLOW_PAUSE_FACTOR: u64 = 4;
const SLOW_PAUSE_MAX: Millis = Millis(5_000);
/// The bytes of the site's digest in the names of allocations.
const DIGEST_BYTES: usize = 4;

/// How an engine is started.
#[derive(Debug, Clone)]
pub struct EngineOptions {
    pub directory: PathBuf,
    /// Needed until the directory is enrolled.
    pub token: Option<Token>,
    /// The attributes of the cluster's nodes.
    pub attributes: Vec<Attribute>,
    pub listen: SocketAddr,
}

/// The state that both loops use.
#[derive(Default)]
struct Shared {
    allocations: Mutex<Allocations>,
    /// Why the last listing failed.
    failure: Mutex<Option<String>>,
    advice: Mutex<Vec<EngineAdvice>>,
    /// See [`Cluster::deliver`].
    delivered: Mutex<Option<BTreeSet<NodeRequestId>>>,
    /// Requests a report.
    has_news: Arc<Notify>,
    has_work: Notify,
}

/// The loop that talks to the leader.
struct SiteLink<'a> {
    env: &'a Env,
    data_dir: &'a DataDir,
    config: Config,
    description: EngineDescription,
    runner: Runner,
    reporter: Reporter,
    metrics: Metrics,
}

/// Runs an engine until `shutdown` completes. Its allocations and their jobs continue without it.
///
/// # Errors
/// Enrolment fails, the directory is unusable, or the site refuses this engine.
pub async fn run(
    env: Env,
    options: EngineOptions,
    cluster: impl Cluster,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Fault> {
    tokio::select! {
        Err(fault) = Box::pin(serve(&env, &options, cluster)) => Err(fault),
        () = shutdown => {
            systemd::stopping();
            Ok(())
        }
    }
}

async fn serve(
    env: &Env,
    options: &EngineOptions,
    cluster: impl Cluster,
) -> Result<Infallible, Fault> {
    let description = cluster.description();
    description.check().map_err(error::invalid_argument)?;
    let attributes = options.attributes.iter().map(|it| (it.name.clone(), it.value.clone()));
    let kind = (ENGINE_ATTRIBUTE.to_owned(), description.kind.clone());
    let facts =
        NodeFacts { attributes: attributes.chain([kind]).collect(), ..NodeFacts::default() };
    facts.check().map_err(error::invalid_argument)?;

    let data_dir = DataDir::lock(&options.directory)?;
    let path = &data_dir.path;
    let config = configure(env, &data_dir, options.token.as_ref()).await?;
    let credentials = certificate_renewal::at_start(env, path, &config).await?;
    let digest =
        env.crypto.sha256(&[credentials.founding_ca(), config.node.as_str().as_bytes()].concat());
    let names = RequestNames::new(&config.site, &config.node, &digest[..DIGEST_BYTES]);
    let shared = Shared::default();
    let Connected { endpoint, link, revocations } =
        connect(env, path, &config, &credentials, options.listen, None, &shared.has_news)?;
    let _credentials = certificate_renewal::start(credentials, &endpoint, &link, path);

    let lifetime = data_dir.begin_lifetime(env)?;
    let inventory = Inventory {
        source: InventorySource::Declared,
        gpus: Vec::new(),
        address: host_name(),
        version: env!("CARGO_PKG_VERSION").into(),
        facts: OrDefault(facts),
    };
    let incarnation = Incarnation(lifetime.incarnation);
    let mut runner = Runner::new(config.node.clone(), incarnation, inventory, Vec::new())
        .of_process(lifetime.process, agent_lifetime::machine());
    if description.pods.is_some() {
        runner.set_containers(ContainerSupport::of_pod());
    }
    tracing::info!(engine = %config.node, site = %config.site, "the engine runs");
    systemd::ready(env, &format!("engine {} of {}", config.node, config.site));
    let reporter = Reporter::new(link, revocations, env.clock.now());
    let metrics = Metrics::new().map_err(error::internal)?;
    let site =
        SiteLink { env, data_dir: &data_dir, config, description, runner, reporter, metrics };
    tokio::select! {
        ended = site.run(&shared) => ended,
        never = drive(env, &shared, cluster, &names) => Ok(never),
    }
}

async fn configure(env: &Env, data_dir: &DataDir, token: Option<&Token>) -> Result<Config, Fault> {
    match (Config::load(&data_dir.path)?, token) {
        (Some(config), Some(token)) => enrol::check_same(&config, &[], token).map(|()| config),
        (Some(config), None) => Ok(config),
        (None, Some(token)) => {
            let name = enrol::node_of(token, None, &host_name())?;
            enrol::enrol(env, data_dir, token, name, host_name(), Vec::new()).await
        }
        (None, None) => {
            let message = format!("{} is not enrolled", data_dir.path.display());
            Err(error::invalid_argument(message).with_hint(
                "pass a token from `federation node add NAME --engine` with --token-file",
            ))
        }
    }
}

impl SiteLink<'_> {
    async fn run(mut self, shared: &Shared) -> Result<Infallible, Fault> {
        loop {
            let now = self.env.clock.now();
            if self.reporter.is_due(now) {
                self.report(shared);
            }
            let pause = self.reporter.poll_timeout(now).since(now);
            let result = tokio::select! {
                Some(result) = self.reporter.next_result() => result,
                () = shared.has_news.notified() => {
                    self.reporter.report_soon();
                    continue;
                }
                () = self.env.sleep(pause) => continue,
            };
            let Some(mut orders) = self.reporter.handle_result(result, &self.metrics)? else {
                continue;
            };
            self.store_controllers(&orders.controllers);
            if !orders.hold {
                let requests = orders.engine.take().ok_or_else(|| {
                    Fault::new(FaultCode::Conflict, "the site does not support engines")
                        .with_hint("upgrade its controllers, and enrol with `node add --engine`")
                })?;
                let is_first = shared.allocations.lock().orders().is_none();
                if shared.allocations.lock().handle_orders(orders.revision, requests) || is_first {
                    shared.has_work.notify_one();
                }
            }
            self.runner.handle_orders(self.env.clock.now(), self.env.clock.wall(), orders);
        }
    }

    fn report(&mut self, shared: &Shared) {
        let now = self.env.clock.now();
        let failure = shared.failure.lock().clone();
        self.runner.set_trouble(failure.map(|why| node::trouble(Cause::Node, &why)));
        let mut report = self.reporter.ask(&mut self.runner, now);
        let mut allocations = shared.allocations.lock().reports();
        if let Some(delivered) = &*shared.delivered.lock() {
            allocations.iter_mut().for_each(|it| it.keeps_files = !delivered.contains(&it.request));
        }
        let description = self.description.clone();
        let advice = shared.advice.lock().clone();
        report.engine = Some(Box::new(EngineReport { description, allocations, advice }));
        self.reporter.send(self.env, now, report.encode());
    }

    fn store_controllers(&mut self, listed: &[String]) {
        if listed.is_empty() {
            return;
        }
        let controllers = self.reporter.link().update_addresses(listed);
        self.config.store_controllers(controllers, &self.data_dir.path);
    }
}

/// The loop that calls the cluster.
async fn drive(
    env: &Env,
    shared: &Shared,
    mut cluster: impl Cluster,
    names: &RequestNames,
) -> Infallible {
    loop {
        let orders = shared.allocations.lock().orders().cloned();
        let Some(orders) = orders else {
            shared.has_work.notified().await;
            continue;
        };
        let started_at = env.clock.now();
        let listed = cluster.list(names, &orders).await;
        let listed_at = env.clock.now();
        let pause_min = listed_at.since(started_at).times(SLOW_PAUSE_FACTOR).min(SLOW_PAUSE_MAX);
        shared.record_failure(listed.as_ref().err());
        *shared.advice.lock() = cluster.advice();
        let delivered = Box::pin(cluster.deliver(names, &orders)).await;
        *shared.delivered.lock() = delivered;
        let cancellations = match listed {
            Ok(listed) => shared.allocations.lock().handle_listing(&listed),
            Err(_) => {
                shared.allocations.lock().handle_listing_failure();
                Vec::new()
            }
        };
        shared.has_news.notify_one();
        for cancellation in cancellations {
            tracing::info!(request = %cancellation.request, id = cancellation.id, "cancelling");
            cluster.cancel(names, &cancellation).await;
        }
        // At least once, however long the listing took.
        loop {
            let has_submitted = submit_next(shared, &mut cluster, names).await;
            let pause = shared.allocations.lock().list_interval().max(pause_min);
            let left = listed_at.after(pause).since(env.clock.now());
            if left == Millis::ZERO {
                break;
            }
            if !has_submitted {
                let _ = env.timeout(left, shared.has_work.notified()).await;
            }
        }
    }
}

/// Returns false if there is nothing to submit. Deferred requests do not count, so that they cannot
/// starve later ones.
async fn submit_next(shared: &Shared, cluster: &mut impl Cluster, names: &RequestNames) -> bool {
    loop {
        let Some(order) = shared.allocations.lock().next_submission().cloned() else {
            return false;
        };
        let excluded = shared.allocations.lock().orders().map(|orders| orders.excluded.clone());
        let excluded = [excluded.unwrap_or_default(), order.avoided.clone()].concat();
        let submission = cluster.submit(names, &order, &excluded).await;
        log_submission(order.request, &submission);
        let is_deferred = matches!(submission, Submission::Deferred(..));
        shared.allocations.lock().handle_submission(order.request, submission);
        shared.has_news.notify_one();
        if !is_deferred {
            return true;
        }
    }
}

fn log_submission(request: NodeRequestId, submission: &Submission) {
    match submission {
        Submission::Deferred(_, detail) => tracing::trace!(%request, detail, "deferred"),
        Submission::Accepted(detail) => tracing::info!(%request, detail, "submitted"),
        Submission::Refused(obstacle, detail) => tracing::warn!(
            %request, %obstacle, detail,
            "the cluster refused a node request; no nodes will start for it"
        ),
        Submission::Unknown => tracing::warn!(
            %request,
            "the cluster did not answer a node request; the next listing will show whether it was \
             accepted"
        ),
    }
}

impl Shared {
    fn record_failure(&self, failure: Option<&String>) {
        let before = std::mem::replace(&mut *self.failure.lock(), failure.cloned());
        match failure {
            Some(why) if before.as_ref() != Some(why) => {
                tracing::warn!(
                    why,
                    "cannot list the cluster's jobs; no node requests are submitted or cancelled \
                     until a retry succeeds"
                )
            }
            None if before.is_some() => tracing::info!("the cluster answers again"),
            Some(_) | None => {}
        }
    }
}
