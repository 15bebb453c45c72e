//! A model of the controller's shell. On a request, the leader confirms its leadership and handles
//! the report. The resulting commands are proposed in order, committed, and applied locally. The
//! response is then computed from a fresh read of the state.
//!
//! A deposed leader continues to handle requests until it learns of the change. Its proposals are
//! dropped and its leadership confirmations fail.

use fabric_core::identity::Identity;
use fabric_core::short_report::ExpandedReport;
use federation_core::{Command, PackedSpec, Reply, State};
use specs::codec::{DecodeError, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{CallId, JobId};
use specs::version::ClusterVersion;
use specs::wire::agent::NodeReport;
use specs::wire::client::{JobCancelled, JobSelector, JobSubmit, JobSubmitted};
use specs::wire::method::Method;
use specs::wire::peer::{PeerOrders, PeerReport};

use super::{cache_checks, store_requests};
use crate::invariant::files::checkpoints;
use crate::workload::data;
use crate::world::controller::{Controller, Request, RequestKind, Stage};
use crate::world::coverage::Mark;
use crate::world::network::{self, Frames, MachineId, Packet};
use crate::world::{CtlRef, Event, World};

/// Why a request cannot be handled.
enum RequestError {
    /// The request is invalid, and the caller receives this fault.
    Refused(Fault),
    /// The codec cannot read its own output, which is a violation.
    Undecodable(DecodeError),
}

impl World {
    pub(crate) fn controller(&self, at: CtlRef) -> &Controller {
        &self.sites[at.site].controllers[at.ctl]
    }

    pub(crate) fn controller_mut(&mut self, at: CtlRef) -> &mut Controller {
        &mut self.sites[at.site].controllers[at.ctl]
    }

    pub(crate) fn controller_name(&self, at: CtlRef) -> String {
        format!("{}/c{}", self.sites[at.site].name, at.ctl)
    }

    /// The state as this controller has applied it. Cheap: the tables are shared.
    pub(crate) fn state_at(&self, at: CtlRef) -> State {
        let controller = self.controller(at);
        match &controller.own {
            Some(state) => state.clone(),
            None => self.sites[at.site].log.state(controller.applied).clone(),
        }
    }

    /// True if the controller really is the leader, regardless of its own view.
    pub(crate) fn is_true_leader(&self, at: CtlRef) -> bool {
        let log = &self.sites[at.site].log;
        let leadership = self.controller(at).leadership.as_ref();
        log.leader == Some(at.ctl)
            && leadership.is_some_and(|leadership| leadership.term == log.term)
    }

    pub(crate) fn has_quorum(&self, site: usize) -> bool {
        let controllers = &self.sites[site].controllers;
        let alive = controllers.iter().filter(|it| it.is_up && !self.is_suspended(it.machine));
        alive.count() * 2 > controllers.len()
    }

    pub(crate) fn controller_receives(&mut self, at: CtlRef, packet: &Packet) {
        if !self.controller(at).is_up || self.drops_for_overload(at, packet.from) {
            return;
        }
        if packet.bytes.is_empty() {
            return self.receive_heartbeat(at, packet.from);
        }
        match network::open(&packet.bytes) {
            Ok(Frames::Request(method, body)) => {
                let caller = self.machines[packet.from.0].identity.clone();
                let site = self.sites[at.site].name.clone();
                let role = self.machines[packet.to.0].identity.role();
                if let Err(fault) = network::authorize(method, &caller, &site, role) {
                    self.violate("the fabric lets its own in", fault.to_string());
                    return;
                }
                self.handle_request(at, packet, method, body);
            }
            Ok(Frames::Answer(body)) => match PeerOrders::decode(body) {
                Ok(orders) => self.receive_peer_orders(at, &orders),
                Err(error) => self.violate("bytes read back", format!("peer orders: {error}")),
            },
            Ok(Frames::Fault(_)) => self.receive_peer_fault(at, packet.from),
            Err(error) => self.violate("bytes read back", error),
        }
    }

    fn handle_request(&mut self, at: CtlRef, packet: &Packet, method: Method, body: &[u8]) {
        if !self.controller(at).leads() {
            let fault = Fault::new(FaultCode::NotLeader, "this controller does not lead");
            self.reply(at, packet.from, packet.call, network::fault(&fault));
            return;
        }
        let mut expanded = None;
        let parsed = if method == Method::NodeShortReport {
            let Some(report) = self.expand_report(at, packet, body) else { return };
            self.parse(at, packet.from, Method::NodeReport, expanded.insert(report).report.as_ref())
        } else {
            self.parse(at, packet.from, method, body)
        };
        match parsed {
            Ok(Some(kind)) => self.accept_request(at, packet, kind, expanded),
            Ok(None) => self.handle_wakeup(at, packet.from),
            Err(RequestError::Refused(fault)) => {
                self.reply(at, packet.from, packet.call, network::fault(&fault));
            }
            Err(RequestError::Undecodable(error)) => {
                self.violate("bytes read back", format!("{method}: {error}"));
            }
        }
    }

    fn handle_wakeup(&mut self, at: CtlRef, from: MachineId) {
        let generation = self.controller(at).generation;
        if let Some(peer) = self.machines[from.0].identity.site().cloned() {
            self.schedule_in(0, Event::AskPeer { at, generation, peer });
        }
    }

    /// Decodes a request. Returns `None` for a wakeup, which only prompts a report.
    fn parse(
        &mut self,
        at: CtlRef,
        from: MachineId,
        method: Method,
        body: &[u8],
    ) -> Result<Option<RequestKind>, RequestError> {
        if let Identity::Store { name, .. } = &self.machines[from.0].identity
            && let Some(request) = store_requests::parse(method, body)
        {
            let request = request.map_err(RequestError::Undecodable)?;
            return Ok(Some(RequestKind::Store(name.clone(), Box::new(request))));
        }
        if let Some(request) = cache_checks::parse(method, body) {
            return Ok(Some(RequestKind::Cache(request.map_err(RequestError::Undecodable)?)));
        }
        if method == Method::NodeReport {
            let report = NodeReport::decode(body).map_err(RequestError::Undecodable)?;
            return Ok(Some(RequestKind::Node(Box::new(report))));
        }
        if method == Method::PeerReport {
            let report = PeerReport::decode(body).map_err(RequestError::Undecodable)?;
            return Ok(Some(RequestKind::Peer(Box::new(report))));
        }
        if method == Method::JobSubmit {
            let submit = JobSubmit::decode(body).map_err(RequestError::Undecodable)?;
            submit.spec.check().map_err(|error| {
                RequestError::Refused(Fault::new(FaultCode::InvalidArgument, error.to_string()))
            })?;
            return Ok(Some(RequestKind::Submit(Box::new(submit))));
        }
        if method == Method::JobCancel {
            let selector = JobSelector::decode(body).map_err(RequestError::Undecodable)?;
            let state = self.state_at(at);
            let archive = &self.sites[at.site].log.archive;
            if let Ok(job) = selector.text.parse::<JobId>()
                && !state.jobs.contains(&job)
                && archive.contains_key(&job)
            {
                return Ok(Some(RequestKind::Cancel(Vec::new())));
            }
            let wall = self.wall(self.machine_of(at));
            let jobs = federation_core::resolve_jobs(&state, &selector.text, wall)
                .map_err(RequestError::Refused)?;
            return Ok(Some(RequestKind::Cancel(jobs)));
        }
        Ok(None)
    }

    fn accept_request(
        &mut self,
        at: CtlRef,
        packet: &Packet,
        kind: RequestKind,
        expanded: Option<ExpandedReport>,
    ) {
        // A deposed leader does not see later commits.
        let applied = self.controller(at).applied;
        let committed = self.sites[at.site].log.committed();
        let read = if self.is_true_leader(at) { committed } else { applied };
        let controller = self.controller_mut(at);
        controller.last_request += 1;
        let request = controller.last_request;
        let generation = controller.generation;
        let it = Request {
            from: packet.from,
            call: packet.call,
            kind,
            expanded,
            stage: Stage::Confirming,
            read,
            tickets: Vec::new(),
            reply: None,
        };
        controller.requests.insert(request, it);
        let high = self.round_trip(400, 30);
        let takes = self.rng_log.range(1, high);
        self.schedule_in(takes, Event::Confirmed { at, generation, request });
    }

    /// The round of leadership confirmation has completed.
    pub(crate) fn confirmed(&mut self, at: CtlRef, generation: u64, request: u64) {
        if self.controller(at).generation != generation {
            return;
        }
        if !self.is_true_leader(at) || !self.has_quorum(at.site) {
            self.mark(Mark::ConfirmationRefused);
            let Some(it) = self.controller_mut(at).requests.remove(&request) else { return };
            let fault = Fault::new(FaultCode::NotLeader, "leadership could not be confirmed");
            self.reply(at, it.from, it.call, network::fault(&fault));
            return;
        }
        if let Some(it) = self.controller_mut(at).requests.get_mut(&request) {
            it.stage = Stage::CatchingUp;
        }
        self.progress(at, request);
    }

    /// Advances a request through its stages until it has to wait.
    pub(crate) fn progress(&mut self, at: CtlRef, request: u64) {
        let applied = self.controller(at).applied;
        let Some(it) = self.controller_mut(at).requests.get_mut(&request) else { return };
        match it.stage {
            Stage::Confirming | Stage::Distracted => {}
            Stage::CatchingUp if it.read > applied => {}
            Stage::CatchingUp => {
                it.stage = Stage::Agreeing;
                let kind = it.kind.clone();
                match self.commands_of(at, &kind) {
                    Ok(commands) => {
                        let tickets = commands.into_iter().map(|it| self.propose(at, it)).collect();
                        if let Some(it) = self.controller_mut(at).requests.get_mut(&request) {
                            it.tickets = tickets;
                        }
                        self.progress(at, request);
                    }
                    Err(fault) => self.refuse(at, request, &fault),
                }
            }
            Stage::Agreeing if !it.tickets.is_empty() => {}
            Stage::Agreeing => {
                it.stage = Stage::Distracted;
                let generation = self.controller(at).generation;
                if self.rng.chance(self.knobs.distracted_permille) {
                    let takes = self.rng.skewed(0, 3_000);
                    self.schedule_in(takes, Event::Wake { at, generation, request });
                } else {
                    self.wake(at, generation, request);
                }
            }
        }
    }

    fn refuse(&mut self, at: CtlRef, request: u64, fault: &Fault) {
        let Some(it) = self.controller_mut(at).requests.remove(&request) else { return };
        self.reply(at, it.from, it.call, network::fault(fault));
    }

    fn commands_of(&mut self, at: CtlRef, kind: &RequestKind) -> Result<Vec<Command>, Fault> {
        let machine = self.machine_of(at);
        let now = self.clock(machine);
        let wall = self.wall(machine);
        let state = self.state_at(at);
        let ids = match kind {
            RequestKind::Submit(submit) => submit.spec.array,
            RequestKind::Node(_)
            | RequestKind::Peer(_)
            | RequestKind::Cancel(_)
            | RequestKind::Cache(_)
            | RequestKind::Store(..) => 0,
        };
        if let RequestKind::Peer(report) = kind {
            self.note_addresses(&state, &report.host, report.revision, &report.addresses);
            let pending = report.files.as_ref().map_or(&[][..], |files| &files.pending);
            checkpoints::on_report(self, at, pending);
        }
        if let RequestKind::Node(report) = kind {
            checkpoints::on_report(self, at, &report.pending_files);
        }
        let ids: Vec<JobId> = (0..ids).map(|_| JobId(self.rng_work.wide())).collect();
        let Some(leadership) = &mut self.controller_mut(at).leadership else {
            return Ok(Vec::new());
        };
        match kind {
            RequestKind::Node(report) => {
                leadership.quiet_nodes.on_report(now, &state, &report.node);
                leadership.leader.handle_node_report(now, wall, &state, report)
            }
            RequestKind::Peer(report) => self.receive_peer_report(at, report, now, wall),
            RequestKind::Store(store, request) => self.store_commands(at, store, request),
            RequestKind::Cache(_) => Ok(Vec::new()),
            RequestKind::Submit(submit) => {
                let spec =
                    data::resolve(&state, submit).inspect_err(|_| self.mark(Mark::DataRefusals))?;
                let admit = federation_core::AdmitJobs {
                    request: submit.request.clone(),
                    jobs: ids,
                    spec: PackedSpec::from(&*spec),
                    submitter: "tenant".into(),
                    at: wall,
                };
                Ok(vec![self.admission(at.site, &state, &submit.spec, admit)?])
            }
            RequestKind::Cancel(jobs) if state.version >= ClusterVersion::ENDINGS => {
                let cancel = federation_core::CancelJobs { jobs: jobs.clone(), at: wall };
                Ok(vec![Command::CancelJobs(cancel)])
            }
            RequestKind::Cancel(jobs) => {
                let cancels = jobs.iter().map(|&job| federation_core::CancelJob { job, at: wall });
                Ok(cancels.map(Command::CancelJob).collect())
            }
        }
    }

    /// Responds to a request from the current state.
    pub(crate) fn wake(&mut self, at: CtlRef, generation: u64, request: u64) {
        if self.controller(at).generation != generation {
            return;
        }
        let Some(it) = self.controller_mut(at).requests.remove(&request) else { return };
        let now = self.clock(self.machine_of(at));
        let state = self.state_at(at);
        let Some(leadership) = &mut self.controller_mut(at).leadership else { return };
        let bytes = match &it.kind {
            RequestKind::Node(report) => {
                match (leadership.leader.node_orders(now, &state, report), it.expanded) {
                    (None, _) => Err(not_found()),
                    (Some(orders), None) => network::answer(Method::NodeReport, &orders),
                    (Some(mut orders), Some(expanded)) => {
                        if leadership.leader.lengthen_report_interval(now, report, &mut orders) {
                            let report_due = now.after(orders.report_after);
                            leadership.quiet_nodes.on_long_interval(report, report_due);
                        }
                        self.answer_short_report(at, it.from, expanded, &orders)
                    }
                }
            }
            RequestKind::Peer(report) => leadership
                .leader
                .peer_orders(&state, report)
                .ok_or_else(not_found)
                .and_then(|orders| network::answer(Method::PeerReport, &orders)),
            RequestKind::Store(store, request) => self.answer_store(at, store, request, it.reply),
            RequestKind::Cache(body) => return self.answer_cache_request(at, &it, body),
            RequestKind::Submit(_) => match it.reply {
                Some(Reply::Jobs { jobs, repeated }) => {
                    let revision = state.revision;
                    let submitted = JobSubmitted::new(jobs, revision, repeated);
                    network::answer(Method::JobSubmit, &submitted)
                }
                Some(Reply::Refused(fault)) => Err(fault),
                _ => Err(not_found()),
            },
            RequestKind::Cancel(_) => {
                let cancelled =
                    JobCancelled { jobs: Vec::new(), ended_before: 0, states: Vec::new() };
                network::answer(Method::JobCancel, &cancelled)
            }
        };
        self.reply(at, it.from, it.call, bytes.unwrap_or_else(|fault| network::fault(&fault)));
    }

    pub(super) fn reply(&mut self, at: CtlRef, to: MachineId, call: CallId, bytes: Vec<u8>) {
        let from = self.machine_of(at);
        self.send(&Packet { from, to, call, bytes });
    }
}

fn not_found() -> Fault {
    Fault::new(FaultCode::NotFound, "not known here")
}
