//! The agent: one task that drives the runner.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use bytes::Bytes;
use fabric_daemon::systemd;
use fabric_quic::endpoint::Endpoint;
use fabric_quic::env::Env;
use gpu_agent_core::{Action, KnownAttempt, Runner};
use specs::codec::{Message, OrDefault};
use specs::fault::{Fault, FaultCode};
use specs::id::{GpuIndex, HeartbeatSeq, Incarnation, LeaseId};
use specs::job::{GPU_MILLI, GRACE_MAX, JobSpec};
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::{
    AttemptReport, Cause, Ending, Inventory, Launch, NodeFacts, NodeOrders, NodeTrouble, Outcome,
};
use tokio::sync::{Notify, mpsc, watch};

use crate::attempt::adopt::AdoptedSupervisor;
use crate::attempt::checkpoints::Checkpoints;
use crate::attempt::engine::{AttemptProgress, Engine, Launcher};
use crate::attempt::files::Attempts;
use crate::attempt::process_table::Marks;
use crate::attempt::protocol::{Assignment, Attendance, End, SupervisorOrders};
use crate::attempt::unreported_ends::UntoldEnds;
use crate::data_dir::agent_lifetime::{self, AgentLife, DataDir};
use crate::data_dir::config::Config;
use crate::data_dir::registration::Outdated;
use crate::error;
use crate::gpu::health::GpuHealthTask;
use crate::gpu::inventory;
use crate::link::certificate_renewal::{self, Current};
use crate::link::node_rename;
use crate::link::service::AgentService;
use crate::link::{ASK_DEADLINE, Link};
use crate::metrics::Metrics;
use crate::node::facts;
use crate::node::leave;
use crate::node::reboot::RebootCommand;
use crate::node::self_test::Soundness;
use crate::output::logs::{Logs, Shelf};
use crate::output::upload::OutputSender;
use crate::start::{AgentEnd, AgentOptions, Departure, bind};

/// Answers that find a node idle before it begins a new life. The first may be to a question that was asked before the site knew that
/// it is to place nothing here.
const ANSWERS_BEFORE_RENEWAL: u32 = 2;
/// Pause after a new life that could not begin.
const RENEWAL_PAUSE: Millis = Millis(60_000);
/// How often a controller is asked when nothing happens.
const ASK_SPAN: Millis = Millis(1_000);
/// The same at a site that suspects nodes very soon.
const ASK_SPAN_MIN: Millis = Millis(100);
/// The longest pause between the reports of a node that its site does not know.
const UNKNOWN_SPAN_MAX: Millis = Millis(60_000);
/// Shortest span between two questions, whoever nudges.
const ASK_PAUSE: Millis = Millis(5);
/// How long a start may wait to be told: a short job's end is often told with it.
const START_SPAN: Millis = Millis(5);
/// How long tasks may take to end when the site knows another agent of this node.
const FAREWELL_GRACE: Millis = Millis(5_000);
/// How much longer than their grace the agent waits for tasks.
pub(crate) const FAREWELL_SPAN: Millis = Millis(15_000);
/// How long an agent that is started again takes to say so.
const RETURN_SPAN: Millis = Millis(500);
/// How long an agent that leaves waits until output is home.
const OUTPUT_SPAN: Millis = Millis(10_000);
/// How often old output is looked for.
const SWEEP_SPAN: Millis = Millis(600_000);
/// Room on the disk below which it is warned of.
const DISK_LOW_BYTES: u64 = 256 << 20;
/// Under which addresses names were reached last.
const NAMES_FILE: &str = "addresses";
const PROGRESS_QUEUE: usize = 64;

/// The result of a report.
struct ReportResult {
    asked_at: Instant,
    outcome: Result<Bytes, Fault>,
}

/// An attempt that has not ended.
struct Attempt {
    wishes: watch::Sender<SupervisorOrders>,
    grace: Millis,
    gpus: Vec<GpuIndex>,
    /// Thousandths of each GPU.
    milli: u32,
}

pub(crate) struct Agent {
    env: Env,
    config: Config,
    incarnation: Incarnation,
    runner: Runner,
    engine: Engine,
    link: Link,
    /// The directory.
    home: PathBuf,
    attempts: Attempts,
    checkpoints: Checkpoints,
    soundness: Soundness,
    shelf: Shelf,
    outputs: OutputSender,
    untold: UntoldEnds,
    metrics: Metrics,
    inventory: Inventory,
    outdated: Outdated,
    ward: GpuHealthTask,
    live: BTreeMap<LeaseId, Attempt>,
    progress: mpsc::Receiver<AttemptProgress>,
    answer: mpsc::Sender<ReportResult>,
    answers: mpsc::Receiver<ReportResult>,
    /// A nudge, or a connection that came up.
    wake: Arc<Notify>,
    is_asking: bool,
    asked_at: Instant,
    ask_at: Instant,
    /// Until the next report if there is nothing new: longer on an idle node of a large site.
    ask_span: Millis,
    /// Controllers that are asked at once after one that gave no orders.
    others_left: usize,
    last_fault: Option<FaultCode>,
    /// The pause before the next report while the site does not know this node; zero otherwise.
    unknown_span: Millis,
    reboot: RebootCommand,
    sweep_at: Instant,
    is_sweeping: Arc<AtomicBool>,
    /// Since when the agent is ending.
    leaving_since: Option<Instant>,
}

fn metrics_of(
    config: &Config,
    incarnation: Incarnation,
    gpus: &inventory::Gpus,
) -> Result<Metrics, Fault> {
    let internal = |it: prometheus::Error| Fault::new(FaultCode::Internal, it.to_string());
    let metrics = Metrics::new().map_err(internal)?;
    metrics.set_node(&config.node, incarnation, gpus);
    Ok(metrics)
}

fn find_all(config: &Config) -> Result<(inventory::Gpus, NodeFacts), Fault> {
    let gpus = inventory::find(&config.declared)?;
    let facts = facts::of_machine(&config.topology, &config.attributes);
    Ok((gpus, facts.map_err(|why| Fault::new(FaultCode::InvalidArgument, why))?))
}

fn inventory_of(gpus: inventory::Gpus, config: &Config, facts: NodeFacts) -> Inventory {
    Inventory {
        source: gpus.source,
        gpus: gpus.gpus,
        address: config.address.clone(),
        version: env!("CARGO_PKG_VERSION").into(),
        facts: OrDefault(facts),
    }
}

fn announce(
    config: &Config,
    incarnation: Incarnation,
    gpus: &inventory::Gpus,
    (listen, metrics): (SocketAddr, SocketAddr),
) {
    tracing::info!(
        node = %config.node, site = %config.site, boot = %incarnation, gpus = gpus.gpus.len(), source = %gpus.source, %listen,
        metrics = %format_args!("http://{metrics}/metrics"), "the agent runs"
    );
}

fn runner_of(
    config: &Config,
    life: &AgentLife,
    inventory: &Inventory,
    left_behind: Vec<AttemptReport>,
) -> Runner {
    let node = config.node.clone();
    let incarnation = Incarnation(life.incarnation);
    Runner::new(node, incarnation, inventory.clone(), left_behind)
        .of_process(life.process, agent_lifetime::machine())
}

/// Takes over the attempts of an earlier process.
fn go_on(
    env: &Env,
    runner: Runner,
    (engine, shelf): (&Engine, &Shelf),
    adopted: Vec<AdoptedSupervisor>,
) -> (Runner, BTreeMap<LeaseId, Attempt>) {
    if adopted.is_empty() {
        return (runner, BTreeMap::new());
    }
    // A process asks no more often than once in some milliseconds.
    let asked = HeartbeatSeq(env.clock.now().0);
    let runner = runner.resumed(asked, adopted.iter().map(AdoptedSupervisor::attempt));
    let live = adopted.into_iter().map(|it| {
        shelf.go_on(it.lease);
        let Attendance { gpus, gpu_milli, grace, .. } = it.attendance.clone();
        let lease = it.lease;
        let milli = whole_or(gpu_milli);
        (lease, Attempt { wishes: engine.adopt(it), grace, gpus, milli })
    });
    (runner, live.collect())
}

impl Agent {
    pub(crate) async fn new(
        env: &Env,
        home: &DataDir,
        config: Config,
        (life, adopted): (AgentLife, Vec<AdoptedSupervisor>),
        options: &AgentOptions,
        launcher: Arc<dyn Launcher>,
    ) -> Result<(Self, Endpoint), Fault> {
        let credentials = certificate_renewal::at_start(env, &home.path, &config).await?;
        let (gpus, facts) = find_all(&config)?;
        let attempts = Attempts::below(&home.path);
        let io = |action| error::disk(action, &home.path);
        attempts.create_all().map_err(io("create"))?;
        let incarnation = Incarnation(life.incarnation);
        let runs_on = adopted.iter().map(|it| it.lease).collect();
        let left_behind = attempts.left_behind(env.clock.wall(), &runs_on).map_err(io("read"))?;
        let metrics = metrics_of(&config, incarnation, &gpus)?;
        let metrics_at = metrics.serve(env, options.metrics).await?;
        let (sender, progress) = mpsc::channel(PROGRESS_QUEUE);
        let marks = Marks::of_directory(&home.path);
        let engine = Engine::new(env, launcher, attempts.clone(), marks, &gpus.gpus, sender)
            .map_err(io("take back orphans of"))?;
        let wake = Arc::new(Notify::new());
        let shelf = Shelf::of(attempts.records().map_err(io("read"))?);
        let logs = Logs::new(env, attempts.clone(), shelf.clone());
        let (service, called) = AgentService::new(wake.clone(), logs);
        let endpoint = bind(env, &config, &credentials, options.listen, service)?;
        endpoint.keep_names_in(&home.path.join(NAMES_FILE));
        let link = Link::open(endpoint.clone(), &config.site, &config.controllers, wake.clone());
        env.spawn(link.clone().hear_callers(called));
        let current = Current::tended(credentials, &endpoint, &link, &home.path);
        metrics.watch_certificate(current.clone());
        announce(&config, incarnation, &gpus, (endpoint.local_address(), metrics_at));
        let care = options.health.clone();
        let node = &config.node;
        let ward = GpuHealthTask::new(env, &home.path, node, &gpus, current, care, &metrics);
        let inventory = inventory_of(gpus, &config, facts);
        let outdated = Outdated::of_life(adopted.is_empty(), &home.path, &inventory);
        let runner = runner_of(&config, &life, &inventory, left_behind);
        let (runner, live) = go_on(env, runner, (&engine, &shelf), adopted);
        let (answer, answers) = mpsc::channel(1);
        let agent = Self {
            env: env.clone(),
            outputs: OutputSender::start(env, &attempts, &config.node, &link),
            config,
            incarnation,
            untold: UntoldEnds::of(env.clock.now(), runner.ended()),
            runner,
            engine,
            link,
            home: home.path.clone(),
            soundness: Soundness::new(attempts.clone(), shelf.clone(), wake.clone()),
            attempts,
            checkpoints: Checkpoints::default(),
            shelf,
            metrics,
            inventory,
            outdated,
            ward,
            live,
            progress,
            answer,
            answers,
            wake,
            is_asking: false,
            asked_at: Instant::ZERO,
            ask_at: env.clock.now(),
            ask_span: ASK_SPAN,
            others_left: 0,
            last_fault: None,
            unknown_span: Millis::ZERO,
            reboot: RebootCommand::new(&options.reboot, &home.path),
            sweep_at: env.clock.now(),
            is_sweeping: Arc::default(),
            leaving_since: None,
        };
        Ok((agent, endpoint))
    }

    /// Until it is told to end, or cannot live on. Unless it comes back soon, its attempts have ended by then.
    ///
    /// # Errors
    /// A later life of this agent is known.
    pub(crate) async fn live(
        &mut self,
        home: &DataDir,
        shutdown: impl Future<Output = Departure>,
    ) -> Result<AgentEnd, Fault> {
        let mut shutdown = std::pin::pin!(shutdown);
        let mut ended = Ok(AgentEnd::Stopped);
        *self.runner.rebooter() = self.reboot.load();
        loop {
            let now = self.env.clock.now();
            self.runner.handle_timeout(now);
            self.untold.handle_timeout(now, &self.attempts);
            while let Some(action) = self.runner.poll_action() {
                self.act(action).await;
            }
            self.soundness.tend(now, self.env.clock.wall());
            self.measure();
            let busy = self.live.values().flat_map(|it| it.gpus.iter().copied()).collect();
            if self.ward.tend(now, &mut self.runner, busy) {
                self.ask_soon();
            }
            if now >= self.sweep_at {
                self.sweep(now);
            }
            if self.has_left(now) {
                self.say_farewell().await;
                return ended;
            }
            if now >= self.ask_at && !self.is_asking {
                self.renew_life(home);
                self.ask(now);
            }
            let sleep = self.env.sleep(self.idle_span(now));
            tokio::select! {
                Some(progress) = self.progress.recv() => self.handle_progress(progress),
                news = self.ward.hear() => self.ward.learn(news),
                Some(answer) = self.answers.recv() => {
                    if let Err(fault) = self.handle_answer(answer) {
                        tracing::error!(%fault, "this agent must end");
                        ended = Err(fault);
                        self.leave(FAREWELL_GRACE);
                    } else if self.adopt_new_name(home).await {
                        return Ok(AgentEnd::Renamed);
                    }
                }
                Some(failure) = self.reboot.failure() => {
                    self.reboot.handle_failure(self.runner.rebooter(), failure);
                    self.ask_soon();
                }
                () = self.wake.notified() => self.ask_soon(),
                why = &mut shutdown, if self.leaving_since.is_none() => {
                    tracing::info!(?why, attempts = self.live.len(), "told to end");
                    systemd::stopping();
                    if why == Departure::Restart && !self.live.is_empty() {
                        self.say_that_it_returns().await;
                        return ended;
                    }
                    self.leave(GRACE_MAX);
                    // Gangs have to be stopped on their other nodes at the same time.
                    self.ask_soon();
                }
                () = sleep => {}
            }
        }
    }

    /// True if the site has renamed this node, and the directory has the new identity.
    async fn adopt_new_name(&self, home: &DataDir) -> bool {
        let is_unknown = self.last_fault == Some(FaultCode::NotFound);
        if !is_unknown || !self.live.is_empty() || self.leaving_since.is_some() {
            return false;
        }
        let adopted =
            node_rename::adopt(&self.env, home, &self.config, &self.link, self.incarnation);
        match Box::pin(adopted).await {
            Ok(name) => {
                tracing::info!(%name, "the node was renamed; the agent restarts");
                true
            }
            Err(fault) if matches!(fault.code, FaultCode::NotFound | FaultCode::Unimplemented) => {
                false
            }
            Err(fault) => {
                tracing::warn!(%fault, "cannot find out whether the node was renamed");
                false
            }
        }
    }

    /// True if nothing runs here and every end is told.
    fn is_idle(&self) -> bool {
        self.live.is_empty() && self.runner.is_empty()
    }

    /// Tells the site anew what the node has, once it is idle and the site places nothing more here.
    fn renew_life(&mut self, home: &DataDir) {
        if self.outdated.idle_answers < ANSWERS_BEFORE_RENEWAL || self.leaving_since.is_some() {
            return;
        }
        self.outdated.idle_answers = 0;
        let life = match home.begin_life(&self.env) {
            Ok(life) => life,
            Err(fault) => {
                tracing::warn!(%fault, "what changed on this node cannot be told yet");
                self.outdated.renews_at = self.env.clock.now().after(RENEWAL_PAUSE);
                return;
            }
        };
        self.incarnation = Incarnation(life.incarnation);
        tracing::info!(boot = %self.incarnation, "the site is told anew what this node has");
        self.outdated = Outdated::of_life(true, &self.home, &self.inventory);
        let Inventory { source, gpus, .. } = self.inventory.clone();
        self.metrics.set_node(
            &self.config.node,
            self.incarnation,
            &inventory::Gpus { source, gpus },
        );
        let rebooter = self.runner.rebooter().clone();
        self.runner = runner_of(&self.config, &life, &self.inventory, Vec::new());
        *self.runner.rebooter() = rebooter;
    }

    /// How long nothing will be due.
    fn idle_span(&self, now: Instant) -> Millis {
        let ask_at = if self.is_asking { now.after(ASK_SPAN) } else { self.ask_at };
        let due = [self.runner.poll_timeout(), self.untold.poll_timeout()];
        due.into_iter().flatten().fold(ask_at, Instant::min).since(now)
    }

    fn ask(&mut self, now: Instant) {
        if now >= self.asked_at.after(self.ask_span.min(ASK_SPAN)) {
            self.others_left = self.link.len().saturating_sub(1);
        }
        self.is_asking = true;
        // Before anything is sent: the lease is counted from here.
        self.asked_at = now;
        self.ask_at = now.after(self.ask_span);
        self.runner.set_checkpoints(self.checkpoints.seen());
        self.runner.set_trouble(self.trouble(now));
        self.checkpoints.look(now, &self.attempts, self.live.keys().copied());
        let report = self.runner.ask(now).encode();
        let link = self.link.clone();
        let answer = self.answer.clone();
        self.env.spawn(async move {
            let outcome = link.ask(report).await;
            // Nobody listens once the agent has ended.
            let _ = answer.send(ReportResult { asked_at: now, outcome }).await;
        });
    }

    fn ask_soon(&mut self) {
        self.ask_at = self.ask_at.min(self.asked_at.after(ASK_PAUSE));
    }

    /// # Errors
    /// Fails if this agent cannot live with the answer.
    fn handle_answer(&mut self, answer: ReportResult) -> Result<(), Fault> {
        self.is_asking = false;
        let orders = answer.outcome.and_then(|bytes| {
            NodeOrders::decode(&bytes).map_err(|error| {
                Fault::new(FaultCode::Internal, format!("the orders make no sense: {error}"))
            })
        });
        match orders {
            Ok(orders) => {
                self.metrics.reports.with_label_values(&["answered"]).inc();
                if self.last_fault.take().is_some() {
                    tracing::info!("a controller gives orders again");
                }
                self.obey(answer.asked_at, orders);
                Ok(())
            }
            Err(fault) => self.handle_fault(fault),
        }
    }

    fn obey(&mut self, asked_at: Instant, orders: NodeOrders) {
        self.metrics.obeyed(asked_at);
        self.unknown_span = Millis::ZERO;
        let ask_span = match orders.report_after {
            Millis::ZERO => ASK_SPAN,
            span => span.max(ASK_SPAN_MIN),
        };
        let before = std::mem::replace(&mut self.ask_span, ask_span);
        // Unless there is something new to tell by now.
        if self.ask_at >= asked_at.after(before) {
            self.ask_at = asked_at.after(self.ask_span);
        }
        self.learn_addresses(&orders.controllers);
        // Also while it leaves: what runs here has its grace only as long as its lease is renewed.
        self.runner.handle_orders(self.env.clock.now(), self.env.clock.wall(), orders);
        let is_due = self.outdated.is_so && self.env.clock.now() >= self.outdated.renews_at;
        if is_due && self.is_idle() {
            self.outdated.idle_answers += 1;
            self.ask_soon();
        } else {
            self.outdated.idle_answers = 0;
        }
    }

    /// Keeps where the controllers are for the next life.
    fn learn_addresses(&mut self, told: &[String]) {
        if told.is_empty() {
            return;
        }
        let controllers = self.link.learn_addresses(told);
        if controllers == self.config.controllers {
            return;
        }
        tracing::info!(?controllers, "the site's controllers are elsewhere");
        self.config.controllers = controllers;
        if let Err(fault) = self.config.save(&self.home) {
            tracing::warn!(%fault, "the controllers' addresses are not kept");
        }
    }

    fn handle_fault(&mut self, fault: Fault) -> Result<(), Fault> {
        self.metrics.reports.with_label_values(&[fault.code.as_str()]).inc();
        if fault.code == FaultCode::Conflict {
            return Err(fault);
        }
        if self.last_fault != Some(fault.code) {
            tracing::warn!(%fault, hint = fault.hint, "no orders came");
            self.last_fault = Some(fault.code);
        }
        // Only the leader gives this answer, and it lasts until an operator acts.
        if fault.code == FaultCode::NotFound {
            self.unknown_span = self.unknown_span.times(2).clamp(ASK_SPAN, UNKNOWN_SPAN_MAX);
            self.ask_at = self.asked_at.after(self.unknown_span);
            return Ok(());
        }
        self.ask_span = self.ask_span.min(ASK_SPAN);
        self.ask_at = self.ask_at.min(self.asked_at.after(ASK_SPAN));
        if self.others_left > 0 {
            self.others_left -= 1;
            self.ask_soon();
        }
        Ok(())
    }

    fn handle_progress(&mut self, progress: AttemptProgress) {
        match progress {
            AttemptProgress::Started { lease, at } => {
                tracing::info!(%lease, "started");
                self.runner.handle_started(lease, at);
                self.soundness.learn_start();
                self.ask_at = self.ask_at.min(self.env.clock.now().after(START_SPAN));
            }
            AttemptProgress::Ended { lease, exit } => {
                self.live.remove(&lease);
                self.shelf.end(lease);
                if !exit.is_silent {
                    self.outputs.send(lease);
                }
                self.soundness.learn(self.env.clock.now(), &exit.outcome);
                if exit.started_at > Timestamp(0) {
                    self.runner.handle_started(lease, exit.started_at);
                }
                self.end(lease, exit.outcome, exit.ended_at);
                self.ask_soon();
            }
        }
    }

    fn end(&mut self, lease: LeaseId, outcome: Outcome, at: Timestamp) {
        let Outcome { ending, exit_code, detail, .. } = &outcome;
        tracing::info!(%lease, %ending, exit_code, detail, "ended");
        self.metrics.attempts_ended.with_label_values(&[ending.as_str()]).inc();
        self.runner.handle_ended(lease, outcome, at);
        self.untold.add(self.env.clock.now(), lease);
    }

    async fn act(&mut self, action: Action) {
        match action {
            Action::Start { lease, known, launch, deadline } => {
                self.ward.clear(&launch.gpus).await;
                self.start(lease, known, launch, deadline);
            }
            Action::Extend { lease, deadline } => {
                let limit = self.runner.limit(lease);
                let warn_at = self.runner.warn_at(lease);
                self.wish(lease, |wish, _| {
                    (wish.deadline, wish.limit, wish.warn_at) = (deadline, limit, warn_at);
                });
            }
            Action::Stop { lease } => self.wish(lease, |wish, grace| {
                let outcome = Outcome::of(Ending::Stopped, "");
                wish.end.get_or_insert(End { outcome, grace });
            }),
            Action::Kill { lease } => self.wish(lease, |wish, _| {
                let outcome = Outcome::of(Ending::Fenced, "its lease ran out");
                wish.end = Some(End { outcome, grace: Millis::ZERO });
            }),
            Action::Limit { lease, time_limit } => {
                tracing::info!(%lease, seconds = time_limit.0 / 1_000, "has another time limit");
                self.wish(lease, |wish, _| wish.time_limit = Some(time_limit));
            }
            Action::Reboot if self.leaving_since.is_some() => {
                self.runner.rebooter().handle_failure("its agent was told to leave".into());
            }
            Action::Reboot => {
                self.reboot.start(&self.env, self.runner.rebooter());
                self.ask_soon();
            }
            Action::Forget { lease } => {
                self.untold.remove(lease);
                self.forget(lease);
            }
        }
    }

    fn forget(&self, lease: LeaseId) {
        let attempts = self.attempts.clone();
        self.env.spawn(async move {
            if let Err(error) = attempts.forget(lease).await {
                // Then it is told once more in the next life.
                tracing::warn!(%lease, %error, "cannot mark an attempt as told");
            }
        });
    }

    fn start(
        &mut self,
        lease: LeaseId,
        known: KnownAttempt,
        launch: Launch,
        deadline: Option<Instant>,
    ) {
        if self.leaving_since.is_some() {
            let outcome = Outcome::of(Ending::Refused, "its node leaves").by(Cause::Evicted);
            self.end(lease, outcome, self.env.clock.wall());
            return;
        }
        if let Err(why) = self.check(&launch) {
            self.end(lease, Outcome::of(Ending::Refused, why), self.env.clock.wall());
            self.ask_soon();
            return;
        }
        let KnownAttempt { home, job, epoch } = known;
        tracing::info!(%lease, %job, %epoch, %home, "starting");
        let grace = launch.spec.grace;
        let gpus = launch.gpus.clone();
        let milli = milli_of(&launch.spec);
        let assignment = Assignment {
            lease,
            home,
            job,
            epoch,
            node: self.config.node.clone(),
            incarnation: self.incarnation,
            launch,
            wish: SupervisorOrders {
                deadline,
                end: None,
                time_limit: None,
                limit: self.runner.limit(lease),
                warn_at: self.runner.warn_at(lease),
            },
            outlives_agent: true,
            awaits_next: true,
            cuda_devices: Vec::new(),
        };
        // Of guests, their site alone is known.
        let submitter = match assignment.launch.submitter.as_str() {
            "" => assignment.home.as_str(),
            submitter => submitter,
        };
        self.ward.note_submitter(&gpus, submitter);
        self.shelf.begin(&assignment);
        let wishes = self.engine.start(assignment);
        self.live.insert(lease, Attempt { wishes, grace, gpus, milli });
    }

    /// Checks that the controllers should have made. No more of a GPU is used than there is,
    /// whoever errs.
    fn check(&self, launch: &Launch) -> Result<(), String> {
        launch.spec.check().map_err(|error| format!("the job breaks a rule: {error}"))?;
        for gpu in &launch.gpus {
            if !self.inventory.gpus.iter().any(|it| it.index == *gpu) {
                return Err(format!("this node has no GPU {gpu}"));
            }
            let users = || self.live.iter().filter(|(_, attempt)| attempt.gpus.contains(gpu));
            let used: u32 = users().map(|(_, attempt)| attempt.milli).sum();
            if let Some((lease, _)) = users().next()
                && used.saturating_add(milli_of(&launch.spec)) > GPU_MILLI
            {
                return Err(format!("{lease} uses GPU {gpu}"));
            }
        }
        Ok(())
    }

    fn wish(&self, lease: LeaseId, change: impl FnOnce(&mut SupervisorOrders, Millis)) {
        if let Some(attempt) = self.live.get(&lease) {
            attempt.wishes.send_modify(|wish| change(wish, attempt.grace));
        }
    }

    /// Ends all attempts, each with its grace, but with no more than this.
    fn leave(&mut self, grace_max: Millis) {
        if self.leaving_since.is_some() {
            return;
        }
        self.leaving_since = Some(self.env.clock.now());
        for attempt in self.live.values() {
            let outcome = Outcome::of(Ending::Lost, "its node leaves").by(Cause::Evicted);
            let grace = attempt.grace.min(grace_max);
            attempt.wishes.send_modify(|wish| {
                wish.end.get_or_insert(End { outcome, grace });
            });
        }
    }

    /// Why the node takes nothing new. A job that ends because the agent does must not be placed here
    /// again.
    fn trouble(&self, now: Instant) -> Option<NodeTrouble> {
        let leaves = || NodeTrouble {
            cause_number: Cause::Node.number(),
            why: "its agent has been told to end".into(),
            restarts: false,
            leaves: true,
        };
        let leaves = self.leaving_since.map(|_| leaves());
        let outdated = || self.outdated.trouble(self.is_idle());
        leaves.or_else(|| self.soundness.trouble(now)).or_else(outdated)
    }

    fn has_left(&self, now: Instant) -> bool {
        let Some(since) = self.leaving_since else { return false };
        // Their supervisors go on killing what does not end.
        let grace = self.live.values().map(|it| it.grace).max().unwrap_or_default();
        self.live.is_empty() || now.since(since) >= grace.plus(FAREWELL_SPAN)
    }

    /// Nobody is to switch this machine off because its agent is silent for a moment.
    async fn say_that_it_returns(&mut self) {
        let cause_number = Cause::Node.number();
        let why = "its agent was stopped, to be started again".into();
        self.runner.set_trouble(Some(NodeTrouble {
            cause_number,
            why,
            restarts: true,
            leaves: false,
        }));
        let report = self.runner.ask(self.env.clock.now()).encode();
        let _ = self.env.timeout(RETURN_SPAN, self.link.ask(report)).await;
    }

    /// Tells a controller how the attempts ended, if one listens.
    async fn say_farewell(&mut self) {
        self.runner.set_trouble(self.trouble(self.env.clock.now()));
        let farewell = async {
            for _ in 0..self.link.len().max(1) {
                let report = self.runner.ask(self.env.clock.now()).encode();
                if self.link.ask(report).await.is_ok() {
                    return true;
                }
            }
            false
        };
        if self.env.timeout(ASK_DEADLINE, farewell).await != Ok(true) {
            leave::note_unheard(&self.home);
        }
        let _ = self.env.timeout(OUTPUT_SPAN, self.outputs.flush()).await;
    }

    fn measure(&self) {
        let count = i64::try_from(self.runner.running().count()).unwrap_or(i64::MAX);
        self.metrics.attempts_running.set(count);
        let is_unsound = self.soundness.trouble(self.env.clock.now()).is_some();
        self.metrics.unsound.set(i64::from(is_unsound));
    }

    /// Looks at the disk, and deletes old output. On a thread of its own, for disks are slow.
    fn sweep(&mut self, now: Instant) {
        self.sweep_at = now.after(SWEEP_SPAN);
        if self.is_sweeping.swap(true, Ordering::Relaxed) {
            return;
        }
        let attempts = self.attempts.clone();
        let shelf = self.shelf.clone();
        let metrics = self.metrics.clone();
        let is_sweeping = self.is_sweeping.clone();
        let wall = self.env.clock.wall();
        let thread = thread::Builder::new().name("sweep".into());
        let spawned = thread.spawn(move || {
            sweep(&attempts, &shelf, &metrics, wall);
            is_sweeping.store(false, Ordering::Relaxed);
        });
        if let Err(error) = spawned {
            self.is_sweeping.store(false, Ordering::Relaxed);
            tracing::warn!(%error, "cannot look for old output");
        }
    }
}

fn sweep(attempts: &Attempts, shelf: &Shelf, metrics: &Metrics, wall: Timestamp) {
    let outdated = attempts.outdated(wall).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot look for old output");
        Vec::new()
    });
    for lease in outdated {
        shelf.remove(lease);
        if let Err(error) = fs::remove_dir_all(attempts.path(lease)) {
            tracing::warn!(%lease, %error, "cannot delete old output");
        }
    }
    let Some(free) = attempts.disk_free() else { return };
    metrics.disk_free.set(i64::try_from(free).unwrap_or(i64::MAX));
    if free < DISK_LOW_BYTES {
        tracing::warn!(free_mib = free >> 20, "the disk for the output of tasks is nearly full");
    }
}

/// Thousandths of each of its GPUs that an attempt uses.
fn milli_of(spec: &JobSpec) -> u32 {
    whole_or(spec.needs.gpu_milli)
}

const fn whole_or(milli: u32) -> u32 {
    if milli == 0 { GPU_MILLI } else { milli }
}
