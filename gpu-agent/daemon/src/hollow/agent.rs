//! The event loop of one hollow agent.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use fabric_quic::endpoint::{Endpoint, EndpointConfig};
use fabric_quic::env::PoweredEnv;
use fabric_quic::pki::Credentials;
use fabric_quic::trust::TrustStore;
use gpu_agent_core::{Action, Runner};
use gpu_agent_gpu::health::proof::Signer;
use gpu_agent_machine::credentials::SharedCredentials;
use gpu_agent_machine::error;
use specs::codec::Message;
use specs::fault::Fault;
use specs::id::{Incarnation, LeaseId, NodeId};
use specs::isolation::{NodeIsolation, ResourceLimit};
use specs::job::JobFeature;
use specs::unit::Instant;
use specs::wire::agent::{AttemptPhase, AttemptReport, Ending, Outcome};
use specs::wire::image::ContainerSupport;
use tokio::sync::{Notify, mpsc};

use super::action::HollowAction;
use super::attempts::{HollowAttempts, HollowService};
use super::fleet::Fleet;
use super::gpus::{self, HollowGpus, StoredHealth};
use super::status::{AgentStatus, NodeStatus};
use crate::agent::reporter::{ReportResult, Reporter};
use crate::link::Link;
use crate::link::revocations::Revocations;
use crate::link::spread::Spread;

/// What a real agent has in its directory.
pub(super) struct HollowDisk {
    pub(super) name: NodeId,
    pub(super) credentials: Credentials,
    pub(super) controllers: Vec<String>,
    pub(super) spread: Spread,
    /// The last one that has begun.
    pub(super) incarnation: Incarnation,
    pub(super) unreported: Vec<AttemptReport>,
    pub(super) health: Option<StoredHealth>,
    /// The first GPU fails every burn-in.
    pub(super) is_sick: bool,
}

pub(super) struct HollowAgent {
    powered: PoweredEnv,
    fleet: Arc<Fleet>,
    status: Arc<NodeStatus>,
    disk: Box<HollowDisk>,
    runner: Runner,
    reporter: Reporter,
    credentials: SharedCredentials,
    gpus: HollowGpus,
    attempts: HollowAttempts,
    wake: Arc<Notify>,
    /// A controller has requested the next report.
    is_woken: bool,
}

impl HollowAgent {
    /// Begins the next incarnation.
    pub(super) fn start(
        fleet: Arc<Fleet>,
        status: Arc<NodeStatus>,
        mut disk: Box<HollowDisk>,
    ) -> Result<Self, Fault> {
        let powered = PoweredEnv::new(&fleet.env, &fleet.counters.sent_bytes);
        let env = &powered.env;
        let now = env.clock.now();
        let site = &fleet.options.token.site;
        let trust = Arc::new(TrustStore::new());
        trust.trust(site, disk.credentials.ca()).map_err(error::internal)?;
        let service = Arc::new(HollowService::new(env, disk.name.clone()));
        let wake = service.wake.clone();
        let listen = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let config = EndpointConfig { listen, credentials: Some(disk.credentials.clone()), trust };
        let endpoint = Endpoint::bind(env, config, service.clone()).map_err(error::internal)?;
        let revocations = Revocations::in_memory(&endpoint, site);
        let credentials = SharedCredentials::new(disk.credentials.clone(), &endpoint);
        let link = Link::open(endpoint, site, &disk.controllers, disk.spread, wake.clone());
        status.set(Some(AgentStatus { link: link.clone(), renewed_at: None, running: 0 }));

        disk.incarnation = Incarnation(disk.incarnation.0 + 1);
        let inventory = gpus::inventory(env, site, &disk.name, fleet.options.gpus);
        let signer = Signer::new(disk.name.clone(), credentials.clone());
        let span = fleet.options.burn_in_span;
        let mut gpus =
            HollowGpus::new(env, inventory.gpus.clone(), signer, span, disk.health.take());
        if disk.is_sick {
            gpus.fail_first(now);
        }
        let unreported = std::mem::take(&mut disk.unreported);
        let mut runner = Runner::new(disk.name.clone(), disk.incarnation, inventory, unreported)
            .of_process(env.random_u64(), env.random_u64())
            .with_isolation(isolation());
        let obstacle = "it is a hollow node".to_owned();
        runner.set_containers(ContainerSupport { obstacle, ..ContainerSupport::default() });
        let attempts = HollowAttempts::new(env, service, link.clone());
        let reporter = Reporter::new(link, revocations, now);
        Ok(Self {
            powered,
            fleet,
            status,
            disk,
            runner,
            reporter,
            credentials,
            gpus,
            attempts,
            wake,
            is_woken: false,
        })
    }

    /// Runs until the machine loses its power, and returns the action that cut it.
    ///
    /// # Errors
    /// The site knows another agent of this node.
    pub(super) async fn run(
        &mut self,
        actions: &mut mpsc::Receiver<HollowAction>,
    ) -> Result<HollowAction, Fault> {
        loop {
            self.wait_for_turn().await;
            let now = self.powered.env.clock.now();
            self.handle_timeout(now);
            let due = [self.runner.poll_timeout(), self.attempts.next_end(), self.gpus.next_end()];
            let due = due.into_iter().flatten().fold(self.reporter.poll_timeout(now), Instant::min);
            tokio::select! {
                Some(result) = self.reporter.next_result() => self.handle_result(result)?,
                () = self.wake.notified() => {
                    self.is_woken = self.reporter.link().any().is_some();
                    self.reporter.report_soon();
                }
                action = actions.recv() => match action.unwrap_or(HollowAction::Kill) {
                    action @ (HollowAction::Kill | HollowAction::Restart) => return Ok(action),
                    HollowAction::Disconnect => self.powered.set_connected(false),
                    HollowAction::Connect => self.powered.set_connected(true),
                    HollowAction::Sicken => {
                        self.disk.is_sick = true;
                        self.gpus.fail_first(self.powered.env.clock.now());
                    }
                    HollowAction::Status => {}
                },
                () = self.powered.env.sleep(due.since(now)) => {}
            }
        }
    }

    /// Delays a due report while the process is busy. A requested report does not wait, because the
    /// leader paces its wakeups and suspects a node that does not answer one.
    async fn wait_for_turn(&mut self) {
        let now = self.powered.env.clock.now();
        if !self.reporter.is_due(now) || std::mem::take(&mut self.is_woken) {
            return;
        }
        let woken = async {
            self.wake.notified().await;
            // A link that has lost its connections notifies too.
            while self.reporter.link().any().is_none() {
                self.wake.notified().await;
            }
        };
        tokio::select! {
            () = self.fleet.wait_for_turn() => {}
            () = woken => {}
        }
    }

    /// Returns what survives. The attempts that were running are lost.
    pub(super) fn power_off(mut self) -> Box<HollowDisk> {
        self.powered.set_connected(false);
        self.status.set(None);
        let now = self.powered.env.clock.now();
        for lease in self.runner.running().collect::<Vec<_>>() {
            self.end(lease, Outcome::of(Ending::Lost, "its node lost power"));
        }
        self.disk.unreported = self.runner.ask(now).attempts;
        self.disk.unreported.retain(|attempt| attempt.phase == AttemptPhase::Ended);
        self.disk.credentials = self.credentials.get();
        self.disk.health = Some(self.gpus.store(now));
        self.disk
    }

    fn execute_actions(&mut self, now: Instant) {
        self.runner.handle_timeout(now);
        while let Some(action) = self.runner.poll_action() {
            self.act(now, action);
        }
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.execute_actions(now);
        while let Some((lease, outcome)) = self.attempts.poll_end(now) {
            self.end(lease, outcome);
        }
        let busy = self.attempts.busy_gpus();
        if self.gpus.handle_timeout(now, &mut self.runner, busy, self.disk.is_sick) {
            self.reporter.report_soon();
        }
        self.status.update(|status| status.running = self.runner.running().count());
        if self.reporter.is_due(now) {
            let mut report = self.reporter.ask(&mut self.runner, now);
            report.features.retain(|feature| feature != JobFeature::Files.as_str());
            report.follows_renames = false;
            self.reporter.send(&self.powered.env, now, report.encode());
        }
    }

    fn handle_result(&mut self, result: ReportResult) -> Result<(), Fault> {
        let sent_at = result.sent_at;
        let Some(orders) = self.reporter.handle_result(result, &self.fleet.metrics)? else {
            return Ok(());
        };
        let link = self.reporter.link();
        if !orders.controllers.is_empty() {
            self.disk.controllers = link.update_addresses(&orders.controllers);
        }
        self.disk.spread = Spread::new(orders.spread);
        link.set_spread(self.disk.spread);
        if !orders.hold {
            self.status.update(|status| status.renewed_at = Some(sent_at));
        }
        let clock = &self.powered.env.clock;
        self.runner.handle_orders(clock.now(), clock.wall(), orders);
        // Attempts start at once, even if the next report has to wait for its turn.
        self.execute_actions(clock.now());
        Ok(())
    }

    fn act(&mut self, now: Instant, action: Action) {
        match action {
            Action::Start { lease, known, launch, .. } => {
                self.gpus.stop_burn_ins(now, &launch.gpus);
                self.fleet.attempt_log.record_start(now, &self.disk.name, lease, &known, &launch);
                self.attempts.start(now, lease, known, &launch);
                self.fleet.counters.count_start();
                self.runner.meter().handle_start(lease, now);
                self.runner.handle_started(lease, self.powered.env.clock.wall());
                self.reporter.report_soon();
            }
            Action::Stop { lease } => self.end(lease, Outcome::of(Ending::Stopped, "")),
            Action::Kill { lease } => {
                self.end(lease, Outcome::of(Ending::Fenced, "its lease was not renewed in time"));
            }
            // A hollow attempt has no processes.
            Action::Signal { .. } => {}
            Action::Limit { lease, time_limit } => self.attempts.set_time_limit(lease, time_limit),
            Action::Extend { .. }
            | Action::Image { .. }
            | Action::StartTasks { .. }
            | Action::Forget { .. }
            | Action::Reboot => {}
        }
    }

    fn end(&mut self, lease: LeaseId, outcome: Outcome) {
        if self.attempts.remove(lease) {
            self.fleet.counters.count_end(outcome.ending);
            let now = self.powered.env.clock.now();
            self.fleet.attempt_log.record_end(now, &self.disk.name, lease, outcome.ending);
            self.runner.meter().handle_end(now, lease, None);
        }
        self.runner.handle_ended(lease, outcome, self.powered.env.clock.wall());
        self.reporter.report_soon();
    }
}

/// A hollow node runs no process, so nothing of a job can leave it.
fn isolation() -> NodeIsolation {
    let limits = ResourceLimit::ALL.iter().map(|limit| limit.as_str().to_owned());
    NodeIsolation {
        limits: limits.collect(),
        network: Some(Default::default()),
        ..NodeIsolation::default()
    }
}
