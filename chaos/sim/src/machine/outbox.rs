//! The files of attempts on a node: the agent reads what a launch names, and sends checkpoints, the
//! end and the result from a durable outbox.

use gpu_agent_core::KnownAttempt;
use specs::id::LeaseId;
use specs::job::files::{CheckpointSpec, FolderId};
use specs::job::output_rules::OutputRules;
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{Cause, Ending, Launch, NodeOrders, Outcome};
use specs::wire::method::Method;
use specs::wire::parts::{Part, PartKind, PendingFiles};
use specs::wire::store::WriteRequest;

use crate::invariant::data::fixed_inputs;
use crate::invariant::file_history::FolderOrigin;
use crate::invariant::files::{checkpoints, locations, outputs};
use crate::world::coverage::Mark;
use crate::world::files::{AttemptFiles, Backlog, Call, Purpose};
use crate::world::process::{Next, Process};
use crate::world::{NodeRef, World};

/// An attempt is refused if no store has delivered its files for this long.
const READ_TIMEOUT: Millis = Millis(12_000);
const READ_POLL_INTERVAL: Millis = Millis(100);
/// Most periodic checkpoints of an attempt: fewer than the incomplete ones that a home retains.
const STEPS_MAX: u64 = 14;
/// The step of the checkpoint that a job saves on SIGTERM.
const FINAL_STEP: u64 = STEPS_MAX + 1;

/// Before an attempt starts.
impl World {
    pub(super) fn prepare_files(
        &mut self,
        at: NodeRef,
        lease: LeaseId,
        known: &KnownAttempt,
        launch: &Launch,
    ) {
        let found = fixed_inputs::on_launch(self, known, launch);
        self.violate_all(found);
        if launch.spec.files.is_none() {
            return;
        }
        self.violate_all(checkpoints::on_launch(self, known, launch));
        let resumes = launch.files.as_ref().is_some_and(|files| !files.checkpoint.is_empty());
        self.coverage.add(Mark::CheckpointsRestored, u64::from(resumes));
        let mut attempt = self.attempt_files(known.clone(), Some(launch.clone()));
        self.read_from_cache(at, &mut attempt);
        self.files.nodes.entry(at).or_default().attempts.insert(lease, attempt);
    }

    fn attempt_files(&self, known: KnownAttempt, launch: Option<Launch>) -> AttemptFiles {
        let named = launch.iter().flat_map(|it| &it.files).flat_map(|files| files.folders());
        AttemptFiles {
            known,
            missing: named.map(|folder| folder.id.clone()).collect(),
            launch,
            launched_at: self.now,
            outbox: Backlog::default(),
            retained: Vec::new(),
            resends: 0,
            step: 0,
            saved_at: Timestamp(0),
            is_without_checkpoint: false,
        }
    }

    /// Call this after the runner has handled the orders. An attempt that ends without a launch
    /// sends only its end.
    pub(super) fn follow_file_orders(&mut self, at: NodeRef, orders: &NodeOrders) {
        if !orders.hold {
            self.follow_prefetch_orders(at, orders.files.as_ref().map_or(&[], |it| &it.prefetch));
        }
        let Some(files) = &orders.files else { return };
        self.files.nodes.entry(at).or_default().stores.clone_from(&files.stores);
        let ended: Vec<LeaseId> = self.node(at).runner.iter().flat_map(|it| it.ended()).collect();
        for order in orders.leases.iter().filter(|order| ended.contains(&order.lease)) {
            let is_sending = files.attempts.iter().any(|it| it.lease == order.lease);
            if !is_sending || self.files_of(at, order.lease).is_some() {
                continue;
            }
            let known =
                KnownAttempt { home: order.home.clone(), job: order.job, epoch: order.epoch };
            let attempt = self.attempt_files(known, None);
            self.files.nodes.entry(at).or_default().attempts.insert(order.lease, attempt);
            self.append_part(at, order.lease, PartKind::End, |_| {});
        }
    }

    fn files_of(&self, at: NodeRef, lease: LeaseId) -> Option<&AttemptFiles> {
        self.files.nodes.get(&at)?.attempts.get(&lease)
    }

    pub(super) fn files_of_mut(
        &mut self,
        at: NodeRef,
        lease: LeaseId,
    ) -> Option<&mut AttemptFiles> {
        self.files.nodes.get_mut(&at)?.attempts.get_mut(&lease)
    }

    pub(super) fn lacks_files(&self, at: NodeRef, lease: LeaseId) -> bool {
        self.files_of(at, lease).is_some_and(|attempt| !attempt.missing.is_empty())
    }

    pub(super) fn await_files(&mut self, at: NodeRef, lease: LeaseId) {
        let Some(attempt) = self.files_of(at, lease) else { return };
        let is_late = self.now.since(attempt.launched_at) > READ_TIMEOUT;
        self.violate_all(locations::on_wait(self, at, attempt));
        if is_late {
            self.mark(Mark::ReadsTimedOut);
            let outcome = Outcome::of(Ending::Refused, "no store").by(Cause::Store);
            return self.end_process(at, lease, outcome);
        }
        self.turn_process(at, lease, Next::Spawn, READ_POLL_INTERVAL);
    }

    pub(crate) fn finish_read(&mut self, at: NodeRef, lease: LeaseId, folder: &FolderId) {
        self.add_to_cache(at, folder);
        if let Some(attempt) = self.files_of_mut(at, lease) {
            attempt.missing.remove(folder);
        }
    }
}

/// What an attempt writes.
impl World {
    /// The nodes of a gang count their steps from the same moment.
    pub(crate) fn save_periodically(&mut self, at: NodeRef) {
        let processes = self.node(at).processes.iter();
        let running = processes.filter(|(_, it)| it.next == Next::Exit || it.next == Next::Limit);
        let saving = running.filter(|(_, it)| it.frozen.is_none() && checkpoint_of(it).is_some());
        for (lease, known) in saving.map(|(id, it)| (*id, it.known.clone())).collect::<Vec<_>>() {
            let truth = self.files.oracle.attempts.entry((known.job, known.epoch)).or_default();
            let ran = self.now.since(*truth.began_at.get_or_insert(self.now));
            let step = STEPS_MAX.min(ran.0 / self.knobs.save_every.0);
            if self.files_of(at, lease).is_some_and(|attempt| attempt.step < step) {
                self.save(at, lease, step);
            }
        }
    }

    /// Most jobs save when they are signalled to end.
    pub(super) fn save_on_signal(&mut self, at: NodeRef, lease: LeaseId) {
        if self.files_of(at, lease).is_some() && self.files.rng.chance(900) {
            self.save(at, lease, FINAL_STEP);
        }
    }

    fn save(&mut self, at: NodeRef, lease: LeaseId, step: u64) {
        let Some(process) = self.node(at).processes.get(&lease) else { return };
        let Some(is_sharded) = checkpoint_of(process).map(|spec| spec.is_sharded) else { return };
        let writer = process.known.job.0 % u128::from(process.spec.nodes);
        let is_writer = is_sharded || writer == u128::from(process.node_rank);
        let wall = self.wall(self.node(at).machine);
        let Some(attempt) = self.files_of_mut(at, lease) else { return };
        let restores_outputs = rules_of(attempt).restores_outputs;
        if !is_writer && !restores_outputs {
            return;
        }
        attempt.step = step;
        attempt.saved_at = wall.max(Timestamp(attempt.saved_at.0 + 1));
        if restores_outputs && step != FINAL_STEP {
            self.append_part(at, lease, PartKind::Outputs, |_| {});
        }
        if !is_writer {
            // Its end names no checkpoint.
            self.files_of_mut(at, lease).into_iter().for_each(|it| it.is_without_checkpoint = true);
            return;
        }
        self.mark(Mark::CheckpointsSaved);
        self.append_part(at, lease, PartKind::Checkpoint, |part| {
            part.label = if is_sharded { step.to_string() } else { String::new() };
        });
    }

    /// Appends the end of an attempt, and its result if it has started.
    pub(super) fn close_outbox(&mut self, at: NodeRef, lease: LeaseId, outcome: &Outcome) {
        let Some(process) = self.node(at).processes.get(&lease) else { return };
        let Some(files) = &process.spec.files else { return };
        let sends_files = files.sends_files();
        let has_outputs = !files.outputs.is_empty();
        let has_started = process.started_at != Timestamp(0);
        let Some(attempt) = self.files_of_mut(at, lease) else { return };
        let has_result = (has_outputs || rules_of(attempt).has_default_results) && has_started;
        attempt.missing.clear();
        let is_moving = !attempt.outbox.parts.is_empty();
        let is_stopped = outcome.ending == Ending::Stopped;
        self.coverage.add(Mark::StopsWhileSaving, u64::from(is_moving && is_stopped));
        let is_killed = matches!(outcome.ending, Ending::Fenced | Ending::Lost);
        self.coverage.add(Mark::KillsWhileSaving, u64::from(is_moving && is_killed));
        if sends_files {
            self.append_part(at, lease, PartKind::End, |_| {});
        }
        if has_result {
            self.append_part(at, lease, PartKind::Result, |part| {
                part.has_exited = outcome.is_own();
                part.kept_names =
                    part.folder.as_ref().map(|it| it.id.digest).filter(|_| !is_killed);
            });
        }
    }

    fn append_part(
        &mut self,
        at: NodeRef,
        lease: LeaseId,
        kind: PartKind,
        complete: impl FnOnce(&mut Part),
    ) {
        let Some(attempt) = self.files_of(at, lease) else { return };
        let KnownAttempt { home, job, epoch } = attempt.known.clone();
        let mut part = Part::empty(kind, home.clone(), job, epoch, self.node(at).id.clone());
        part.rank = attempt.launch.as_ref().map_or(0, |launch| launch.node_rank);
        part.nodes = attempt.launch.as_ref().map_or(0, |launch| launch.spec.elastic_nodes());
        if kind != PartKind::End || !attempt.is_without_checkpoint {
            part.saved_at = attempt.saved_at;
        }
        let step = attempt.step;
        let rules = rules_of(attempt);
        let has_outputs = matches!(kind, PartKind::Outputs | PartKind::Result);
        let launch = attempt.launch.clone().filter(|_| has_outputs);
        part.has_restored = has_outputs && rules.restores_outputs;
        part.is_default = has_outputs && rules.has_default_results;
        let files = attempt.launch.as_ref().and_then(|launch| launch.files.as_ref());
        if let Some(account) = files.map(|it| it.account.clone()).filter(|_| kind != PartKind::End)
        {
            let folder = self.draw_folder(home, account, Some(job));
            self.files.oracle.origins.insert(folder.id.digest, FolderOrigin { epoch, step });
            part.folder = Some(folder);
        }
        complete(&mut part);
        if let Some(launch) = launch {
            let is_result = kind == PartKind::Result;
            let oracle = &mut self.files.oracle;
            outputs::on_part(oracle, &launch, &part, if is_result { u64::MAX } else { step });
            oracle.attempts.entry((job, epoch)).or_default().closed_nodes += u32::from(is_result);
        }
        if kind == PartKind::Checkpoint && step == FINAL_STEP {
            let truth = self.files.oracle.attempts.entry((job, epoch)).or_default();
            truth.final_parts.extend(part.folder.as_ref().map(|folder| folder.id.digest));
        }
        self.note(|world| format!("{} writes {part:?}", world.node_name(at)));
        if let Some(attempt) = self.files_of_mut(at, lease) {
            attempt.outbox.push(part);
        }
    }
}

/// Transfers between a node and the stores of its site.
impl World {
    pub(crate) fn is_agent_running(&self, at: NodeRef) -> bool {
        let node = self.node(at);
        let is_paused = node.paused_until.is_some_and(|until| until > self.now);
        node.runner.is_some() && !is_paused && !self.is_suspended(node.machine)
    }

    pub(crate) fn transfer_files(&mut self, at: NodeRef) {
        if !self.is_agent_running(at) {
            return;
        }
        let from = self.node(at).machine;
        let Some(files) = self.files.nodes.get(&at) else { return };
        let stores = files.stores.clone();
        let mut reads = Vec::new();
        let mut parts = Vec::new();
        for (lease, attempt) in &files.attempts {
            reads.extend(attempt.missing.iter().map(|id| (*lease, id.clone())));
            parts.extend(attempt.outbox.parts.first().map(|part| (*lease, part.clone())));
        }
        let sent_at = self.now;
        for (lease, id) in reads {
            let Some(to) = self.files.pick_store(at.site, &stores) else { return };
            let purpose = Purpose::Read { at, lease, folder: id.clone() };
            self.call(Call { from, to, sent_at, purpose }, Method::FolderOpen, &id);
        }
        for (lease, part) in parts {
            let Some(to) = self.files.pick_store(at.site, &stores) else { return };
            let write = WriteRequest::of_part(part.clone());
            let purpose = Purpose::Send { at, lease, part };
            self.call(Call { from, to, sent_at, purpose }, Method::FolderBegin, &write);
        }
    }

    pub(crate) fn finish_send(&mut self, at: NodeRef, lease: LeaseId, part: &Part) {
        if let Some(attempt) = self.files_of_mut(at, lease) {
            attempt.outbox.finish(part);
        }
        self.transfer_files(at);
    }

    pub(crate) fn pending_files(&self, at: NodeRef) -> Vec<PendingFiles> {
        let attempts = self.files.nodes.get(&at).into_iter().flat_map(|it| it.attempts.values());
        attempts.filter_map(|attempt| attempt.outbox.pending()).collect()
    }

    /// The agent's process has ended. Its outboxes are on disk.
    pub(super) fn interrupt_transfers(&mut self, at: NodeRef) {
        self.coverage.add(Mark::CrashesWhileMoving, u64::from(!self.pending_files(at).is_empty()));
        self.files.forget_calls(self.node(at).machine);
        self.follow_prefetch_orders(at, &[]);
        if let Some(files) = self.files.nodes.get_mut(&at) {
            files.stores.clear();
        }
    }
}

fn rules_of(attempt: &AttemptFiles) -> OutputRules {
    let files = attempt.launch.as_ref().and_then(|launch| launch.files.as_ref());
    files.map(|files| files.output_rules.0).unwrap_or_default()
}

fn checkpoint_of(process: &Process) -> Option<&CheckpointSpec> {
    process.spec.files.as_ref()?.checkpoint.as_ref()
}
