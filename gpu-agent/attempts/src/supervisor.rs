//! The supervisor: a small separate process for each attempt on this node. It starts the tasks and
//! kills them at their deadline, even if the agent fails. When the attempt has ended, it exits or
//! waits for another assignment.
//!
//! ```text
//!   agent ══socket══ supervisor ──┬─ task 0 ── …
//!     ✗ (killed, stopped, hung)   └─ task 1 ── …    orphans are reparented to the supervisor
//!   next agent ══attempts/<lease>/supervisor══▶ the same supervisor
//! ```
//!
//! # Invariants
//! * Once the first task has started, nothing here blocks on the disk, the agent or a starting
//!   program, so the deadline is always checked.
//! * It reports an attempt's end only when no process of the attempt is left.
//! * A task counts as exited only if it exited before the supervisor sent it a signal.
//!
//! Deliberately absent: logging. The reader of the agent's log may be slow, and nothing slow may
//! delay a kill. Diagnostics are in the outcome's detail.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use fabric_quic::env::Env;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{Cause, Outcome};
use specs::wire::image::ImageStatus;

use crate::files::{self, Attempts};
use crate::isolation::network::job_network::JobNetwork;
use crate::isolation::sandbox::{Sandbox, SandboxSources};
use crate::isolation::spare::{SPARE_SPAN, SandboxKind, SpareSandbox};
use crate::isolation::user::JobUser;
use crate::isolation::user_cache::UserCache;
use crate::lifecycle::checkpoints::saved_at;
use crate::lifecycle::refusal::Refusal;
use crate::protocol::{Assignment, Attendance, ExitRecord, Notice, Started, SupervisorOrders};

mod attempt_state;
mod disk_full;
mod environment;
mod home_cache;
mod image_wait;
mod launcher_files;
mod mpi_launcher;
mod output_copy;
mod output_drain;
mod output_limit;
mod output_pipes;
mod pod_variables;
mod prolog_variables;
mod reaper;
mod sessions;
mod setup_step;
mod signal_order;
mod slurm_variables;
mod socket;
mod task;
mod task_usage;
mod worker_processes;
mod wrapper_processes;

pub use attempt_state::evicted;
use attempt_state::{AttemptState, Step};
use disk_full::DiskFullWatch;
use output_copy::{COPY_STALL_MAX, OutputCopy};
use output_limit::OutputLimit;
use output_pipes::OutputPipes;
use reaper::Reaper;
use setup_step::{PendingSetup, discard_environments, setup_failure};
use socket::SupervisorSocket;
use task_usage::TaskUsage;

/// The longest sleep between checks. Timers stop while a machine is suspended, but the deadline
/// does not.
const TICK: Millis = Millis(200);
/// The same while tasks are being started or killed.
const TICK_BUSY: Millis = Millis(5);
/// The same while waiting for processes that are not tasks.
const TICK_REST: Millis = Millis(50);
/// The limits and the output of an isolated attempt are monitored from this long after its start, so
/// that the threads for them do not delay the tasks. A shorter attempt is checked when it has ended.
const MONITOR_DELAY: Millis = Millis(10);
/// How long clients of the remote shell may take to read when all processes have ended.
const DRAIN_SPAN: Millis = Millis(500);
/// The same for the other ends of the connections of a private network.
const NETWORK_DRAIN_SPAN: Millis = Millis(10_000);
/// After this many kills the pause between them grows: the remaining processes hang in the kernel.
const KILLS_QUICK: u32 = 400;
/// Tries to write the exit record to a disk that is full.
const RECORD_TRIES: u32 = 5;
const RECORD_PAUSE: Millis = Millis(200);
const UNCONFIRMED_IMAGE: &str = "the registry's rate limit is reached, so the job runs the node's \
                                 stored image; its tag may have moved since";

/// Runs one attempt that the agent at the other end of `socket` assigns.
///
/// # Errors
/// The descriptor is not a socket, or it closes before the assignment has arrived.
pub fn supervise(env: &Env, directory: PathBuf, socket: OwnedFd) -> io::Result<()> {
    // A new session, so that signals from a terminal do not reach it. It is not a group leader
    // before this.
    let _ = rustix::process::setsid();
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    let is_terminated = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(signal_hook::consts::SIGTERM, is_terminated.clone())?;
    let mut connection = SupervisorSocket::new(UnixStream::from(socket));
    let disk_watch = DiskFullWatch::below(&directory);
    let attempts = Attempts::below(&directory);
    let mut assignment = connection.assignment(None)?;
    let mut spare: Option<SpareSandbox> = None;
    let mut network = None;
    let mut etc = None;
    let mut previous_kind = None;
    let mut users = UserCache::default();
    loop {
        let kind = SandboxKind::of(&assignment);
        let is_series = kind.is_some() && kind == previous_kind;
        previous_kind = kind;
        let mut supervisor = Supervisor {
            env: env.clone(),
            directory: directory.clone(),
            spare: spare.take().filter(|spare| is_series && spare.is_current()),
            assignment,
            connection,
            listener: None,
            output_copy: None,
            setup: None,
            sandbox: None,
            idle_network: network,
            user: None,
            image_status: None,
            disk_watch: disk_watch.clone(),
            started_at: Timestamp(0),
            usage: TaskUsage::default(),
            is_terminated: is_terminated.clone(),
        };
        supervisor.run_on_suitable_thread(&mut users)?;
        network = supervisor.idle_network.filter(JobNetwork::is_reusable);
        connection = supervisor.connection;
        if !connection.awaits_next || connection.socket.is_none() {
            return Ok(());
        }
        // Removing an unsuitable spare delays an attempt, so only a series of one kind gets spares.
        if is_series && let Some(user) = &supervisor.user {
            spare = SpareSandbox::after(&attempts, &supervisor.assignment, user, &mut etc);
        }
        // The job's variables may have secrets.
        drop(supervisor.assignment);
        let mut next = connection.assignment(Some(SPARE_SPAN));
        // A read with a timeout is also interrupted when the process is stopped and continued.
        if let Err(error) = &next
            && matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
        {
            spare = None;
            network = None;
            etc = None;
            next = connection.assignment(None);
        }
        // An agent that has exited sends no more assignments.
        let Ok(next) = next else { return Ok(()) };
        assignment = next;
    }
}

struct Supervisor {
    env: Env,
    directory: PathBuf,
    assignment: Assignment,
    connection: SupervisorSocket,
    /// The socket for the agent's next process; none if the attempt ends with its agent.
    listener: Option<UnixListener>,
    output_copy: Option<OutputCopy>,
    setup: Option<PendingSetup>,
    spare: Option<SpareSandbox>,
    /// None if the attempt is not isolated.
    sandbox: Option<Sandbox>,
    /// The network of the previous attempt, and then that of this one once it has ended.
    idle_network: Option<JobNetwork>,
    /// The user of the sandbox, once the sandbox is removed.
    user: Option<JobUser>,
    /// The last notice about the attempt's image, for the agent's next process.
    image_status: Option<ImageStatus>,
    disk_watch: DiskFullWatch,
    /// Zero until all tasks were started.
    started_at: Timestamp,
    usage: TaskUsage,
    /// This process has received SIGTERM.
    is_terminated: Arc<AtomicBool>,
}

impl Supervisor {
    /// [`JobNetwork::host`] restricts its thread, which must not serve another attempt.
    fn run_on_suitable_thread(&mut self, users: &mut UserCache) -> io::Result<()> {
        if !self.assignment.filters_host_network() {
            self.run(users);
            return Ok(());
        }
        thread::scope(|scope| {
            let thread = thread::Builder::new().name("attempt".into());
            thread.spawn_scoped(scope, || self.run(users)).map(drop)
        })
    }

    /// Runs the attempt and reports its end.
    fn run(&mut self, users: &mut UserCache) {
        let attempts = Attempts::below(&self.directory);
        let spec = &self.assignment.launch.spec;
        let mut attempt = AttemptState::new(spec.tasks_per_node, spec.grace, spec.time_limit)
            .with_signal(spec.signal)
            .with_drain(spec.expose.is_some())
            .with_allocation(self.assignment.allocation);
        let mut plan = match self.prepare(&attempts, &mut attempt, users) {
            Ok(Some(plan)) => plan,
            Ok(None) => return self.finish(&attempts, attempt.into_outcome(), Timestamp(0), &[]),
            Err(refusal) => return self.finish(&attempts, refusal.outcome(), Timestamp(0), &[]),
        };
        let _held_cache = plan.cache.take();
        let mut pipes = std::mem::take(&mut plan.pipes);
        let started_at = self.env.clock.wall();
        self.usage = TaskUsage::start(self.env.clock.now());
        self.disk_watch.watch();
        let mut reaper = Reaper::start(plan, self.setup.take(), &self.directory, &self.assignment);
        self.watch(&mut attempt, &mut reaper, &mut pipes);
        self.usage.finish(self.env.clock.now(), self.sandbox.as_ref());
        self.kill_remaining(&mut reaper);
        self.drain_remote_commands(&reaper);
        self.drain_network();
        let has_all_output = pipes.finish();
        let outcome = Outcome {
            lacks_output: !has_all_output || self.disk_watch.was_full(),
            saved_at: saved_at(&attempts, self.assignment.lease).unwrap_or_default(),
            ..self.final_outcome(attempt, &reaper)
        };
        reaper.sessions.close(&outcome);
        // After an error, they are deleted with the attempt's output.
        let _ = discard_environments(&attempts, &self.assignment);
        // The home gives a job without retries another attempt only if it has not run.
        let is_unstarted = outcome.cause() == Some(Cause::Platform) && !reaper.has_started_task();
        let started_at = if is_unstarted { Timestamp::ZERO } else { started_at };
        self.finish(&attempts, outcome, started_at, reaper.notes());
    }

    /// Does all that precedes the start of the tasks. Returns none if the attempt ends meanwhile.
    fn prepare(
        &mut self,
        attempts: &Attempts,
        attempt: &mut AttemptState,
        users: &mut UserCache,
    ) -> Result<Option<task::Plan>, Refusal> {
        let mut spare = self.spare.take();
        task::create_directory(&self.env, attempts, &self.assignment, spare.as_ref())?;
        if self.assignment.outlives_agent {
            let directory = attempts.path(self.assignment.lease);
            let prepared = spare.as_mut().and_then(SpareSandbox::take_listener);
            // Without it the attempt ends with its agent.
            self.listener = prepared.or_else(|| files::listen_for_agent(&directory).ok());
        }
        attempt.handle_orders(self.env.clock.now(), self.assignment.orders.clone());
        let image = self.wait_for_image(attempts, attempt)?;
        // The password has served its purpose.
        self.assignment.launch.credential = None;
        if self.assignment.launch.spec.container.is_some() && image.is_none() {
            return Ok(None);
        }
        let is_unconfirmed = image.as_ref().is_some_and(|image| image.is_unconfirmed);
        let sources = SandboxSources { users, image, spare, network: self.idle_network.take() };
        let mut plan = task::prepare(&self.env, attempts, &self.assignment, sources)?;
        if is_unconfirmed {
            // `job show` has the digest.
            let _ =
                task::LogNote::general(UNCONFIRMED_IMAGE).write(attempts, self.assignment.lease);
        }
        if let Some(files) =
            self.assignment.launch.files.as_ref().filter(|it| !it.loss_notice.is_empty())
        {
            // `job show` has the same information.
            let _ =
                task::LogNote::general(&files.loss_notice).write(attempts, self.assignment.lease);
        }
        self.output_copy = plan.output_copy.take();
        self.sandbox = plan.sandbox.take();
        if let Some(step) = plan.setup_step.take() {
            let now = self.env.clock.now();
            self.setup =
                Some(PendingSetup::new(now, attempts, &self.assignment, step, &mut plan.tasks)?);
        }
        self.receive(attempt);
        attempt.handle_timeout(self.env.clock.now());
        Ok((!attempt.is_ending()).then_some(plan))
    }

    fn final_outcome(&self, attempt: AttemptState, reaper: &Reaper) -> Outcome {
        let mut outcome = self.prefer_violation(attempt.into_outcome());
        if reaper.is_in_setup() && outcome.cause() == Some(Cause::TimeLimit) {
            add_detail(&mut outcome, "its setup step had not ended");
        }
        let launch = &self.assignment.launch;
        // With any other cause, the job would start without this worker.
        let is_worker = launch.node_rank > 0 && launch.spec.ends_with_first();
        if is_worker
            && reaper.is_in_setup()
            && outcome.cause().is_some_and(Cause::is_exceeded_limit)
        {
            return setup_failure(outcome);
        }
        outcome
    }

    /// A task that hits a limit often exits before the supervisor notices the reason.
    fn prefer_violation(&self, outcome: Outcome) -> Outcome {
        let is_plain_exit =
            outcome.is_success() || matches!(outcome.cause(), Some(Cause::Exit | Cause::Setup));
        let sandbox = self.sandbox.as_ref().filter(|_| is_plain_exit);
        sandbox.and_then(Sandbox::final_violation).unwrap_or(outcome)
    }

    /// Returns when every task has ended; on a node without tasks, when the attempt is stopped.
    fn watch(&mut self, attempt: &mut AttemptState, reaper: &mut Reaper, pipes: &mut OutputPipes) {
        let mut has_reported_start = false;
        let has_pipes = self.sandbox.is_some() || self.assignment.is_in_pod();
        let mut monitor_at = has_pipes.then(|| self.env.clock.now().after(MONITOR_DELAY));
        loop {
            let now = self.env.clock.now();
            // Reap first, so that a task that exited by itself is seen before anything could end
            // it.
            reaper.handle_spawns(now, attempt);
            reaper.handle_exits(now, attempt);
            if self.assignment.allocation.is_some()
                && self.is_terminated.swap(false, Ordering::Relaxed)
            {
                attempt.handle_eviction(now);
                reaper.handle_eviction();
            }
            if !has_reported_start && reaper.is_complete() {
                has_reported_start = true;
                attempt.handle_started(now);
                self.started_at = self.env.clock.wall();
                self.report_start();
            } else if has_reported_start {
                self.sample_memory();
            }
            if monitor_at.is_none()
                && let Some(outcome) = self.sandbox.as_ref().and_then(Sandbox::violation)
            {
                attempt.handle_violation(now, outcome);
            }
            self.receive(attempt);
            attempt.handle_timeout(self.env.clock.now());
            reaper.poll_sessions(self.env.clock.now(), attempt);
            if attempt.is_ending() {
                reaper.start_no_more();
            } else {
                reaper.poll_setup(now, self.assignment.orders.is_set_up);
            }
            reaper.accept_remote_commands();
            self.send_signals(attempt, reaper);
            match attempt.poll_step() {
                Step::LetRun => {}
                Step::Terminate => reaper.terminate(attempt.grace_period(self.env.clock.now())),
                Step::Kill => drop(reaper.kill()),
            }
            let is_reserved = !self.assignment.launch.has_tasks() || reaper.is_in_setup();
            let is_over = reaper.is_over() && (!is_reserved || attempt.verdict().is_some());
            let may_end =
                is_over && !attempt.is_provisional(now) && !reaper.sessions.has_commands();
            if (is_over && attempt.is_killing())
                || (may_end && !reaper.awaits_remaining_processes(now))
            {
                return;
            }
            if monitor_at.take_if(|at| *at <= now).is_some()
                && let Err(error) = self.start_threads(pipes)
            {
                let why = format!("cannot start a thread: {error}");
                attempt.handle_refusal(now, Refusal::new(Cause::Start, why));
            }
            let busy = reaper.is_starting() || attempt.is_killing() || !reaper.has_handles();
            // The exit of a process wakes this loop only if the process is a task.
            let has_commands = reaper.has_remote_commands() || reaper.sessions.is_busy();
            let is_polling = is_over || has_commands || attempt.drain.is_waiting();
            let rest = if is_polling { TICK_REST } else { TICK };
            let rest = monitor_at.map_or(rest, |at| at.since(now));
            self.wait(attempt, reaper, if busy { TICK_BUSY } else { rest });
        }
    }

    fn send_signals(&self, attempt: &mut AttemptState, reaper: &Reaper) {
        let limit_signal = attempt.poll_signal(self.env.clock.now());
        // These signals are meant for the tasks, and would kill a setup step.
        if reaper.is_in_setup() || reaper.is_starting() {
            return;
        }
        if let Some(number) = limit_signal {
            reaper.send_limit_signal(number, self.assignment.launch.spec.script.as_deref());
        }
        while let Some(signal) = attempt.poll_user_signal(&self.assignment.orders.signals) {
            reaper.send_user_signal(signal);
        }
    }

    fn report_start(&mut self) {
        let TaskUsage { since, memory_peak_mib, .. } = self.usage;
        self.connection.send(&Notice::Started(Started {
            at: self.started_at,
            since,
            memory_peak_mib,
        }));
    }

    /// A stalled agent gets no new peak, so that the socket has room for the attempt's end.
    fn sample_memory(&mut self) {
        if self.usage.poll(self.env.clock.now(), self.sandbox.as_ref())
            && self.connection.is_writable()
        {
            self.report_start();
        }
    }

    /// Starts the threads that store piped output, and measure an isolated attempt's disk space.
    fn start_threads(&mut self, pipes: &mut OutputPipes) -> io::Result<()> {
        let Some(sandbox) = &mut self.sandbox else { return pipes.start(None) };
        let copy = self.output_copy.as_ref().map(OutputCopy::progress);
        pipes.start(Some(OutputLimit::new(sandbox.disk_meter(), copy)))?;
        sandbox.watch_disk(&self.env)
    }

    fn receive(&mut self, attempt: &mut AttemptState) {
        self.accept_agent();
        let received = self.connection.receive();
        let now = self.env.clock.now();
        if let Some(orders) = received.orders {
            if let Some(network) = self.network()
                && let Some(access) = orders.network.clone()
            {
                network.set_access(access);
            }
            self.assignment.orders.update(orders.clone());
            attempt.handle_orders(now, orders);
        }
        if received.is_closed {
            self.connection.socket = None;
            if self.listener.is_none() {
                attempt.handle_silence(now);
            }
        }
    }

    /// Accepts the agent's next process, once the previous one is gone.
    fn accept_agent(&mut self) {
        let Some(listener) = self.listener.as_ref().filter(|_| self.connection.socket.is_none())
        else {
            return;
        };
        let Ok((socket, _)) = listener.accept() else { return };
        if socket.set_nonblocking(true).is_err() {
            return;
        }
        self.connection.replace(socket);
        let launch = &self.assignment.launch;
        self.connection.send(&Notice::Attends(Attendance {
            orders: SupervisorOrders { network: None, ..self.assignment.orders.clone() },
            started_at: self.started_at,
            gpus: launch.gpus.clone(),
            gpu_milli: launch.spec.needs.gpu_milli,
            grace: launch.spec.grace,
            time_limit: launch.spec.time_limit,
            since: self.usage.since,
        }));
        if let Some(status) = self.image_status.clone() {
            self.connection.send(&Notice::Image(status));
        }
    }

    /// Becomes readable when the agent sends orders, or when its next process connects.
    fn agent_handle(&self) -> Option<BorrowedFd<'_>> {
        let agent = self.connection.socket.as_ref().map(AsFd::as_fd);
        agent.or_else(|| self.listener.as_ref().map(AsFd::as_fd))
    }

    /// Sleeps until the next event or timeout.
    fn wait(&self, attempt: &AttemptState, reaper: &mut Reaper, tick: Millis) {
        let now = self.env.clock.now();
        let due = attempt.poll_timeout().map_or(tick, |at| at.since(now).min(tick));
        // Once the kill has begun, the deadline is in the past and irrelevant.
        let span = if attempt.is_killing() { tick } else { due };
        if reaper.is_starting() {
            reaper.wait_for_spawn(span);
            return;
        }
        let mut events: Vec<PollFd<'_>> = reaper
            .handles()
            .map(|handle| PollFd::from_borrowed_fd(handle, PollFlags::IN))
            .collect();
        if !attempt.is_killing() {
            let agent = self.agent_handle();
            events.extend(agent.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)));
        }
        pause(&mut events, span);
    }

    /// Kills the processes that remain after all tasks have ended.
    fn kill_remaining(&mut self, reaper: &mut Reaper) {
        let mut kills = 0;
        reaper.reap();
        while reaper.kill() {
            kills += 1;
            self.receive_after_end();
            pause(&mut [], if kills < KILLS_QUICK { TICK_BUSY } else { TICK });
            reaper.reap();
        }
        reaper.reap();
    }

    /// Lets remote commands send their last output and their exit codes.
    fn drain_remote_commands(&self, reaper: &Reaper) {
        let deadline = self.env.clock.now().after(DRAIN_SPAN);
        while reaper.has_remote_commands() && self.env.clock.now() < deadline {
            pause(&mut [], TICK_BUSY);
        }
    }

    /// Lets the kernel send what the tasks have written to their connections. An attempt that has to
    /// end gets only a moment for that.
    fn drain_network(&mut self) {
        let began = self.env.clock.now();
        while self.network().is_some_and(JobNetwork::has_unsent_data) {
            self.receive_after_end();
            let now = self.env.clock.now();
            let orders = &self.assignment.orders;
            let span = if orders.end.is_some() { DRAIN_SPAN } else { NETWORK_DRAIN_SPAN };
            if now.since(began) >= span || orders.deadline.is_some_and(|deadline| deadline <= now) {
                return;
            }
            pause(&mut [], TICK_REST);
        }
    }

    fn network(&self) -> Option<&JobNetwork> {
        self.sandbox.as_ref()?.network.as_ref()
    }

    /// Waits for the rest of the output to be copied, while the copy makes progress and the lease
    /// holds.
    fn complete_output_files(&mut self) -> Result<(), String> {
        let Some(copy) = self.output_copy.take() else { return Ok(()) };
        copy.begin_last_pass();
        let began = self.env.clock.now();
        let mut copied = copy.copied_bytes();
        let mut progress_at = began;
        while !copy.is_done() {
            let now = self.env.clock.now();
            if copy.copied_bytes() != copied {
                copied = copy.copied_bytes();
                progress_at = now;
            }
            self.receive_after_end();
            let is_expired =
                self.assignment.orders.deadline.is_some_and(|deadline| deadline <= now);
            if now.since(progress_at) >= COPY_STALL_MAX
                || (is_expired && now.since(began) >= DRAIN_SPAN)
            {
                break;
            }
            pause(&mut [], TICK_BUSY);
        }
        copy.stop()
    }

    /// Follows the agent's orders after the tasks have ended. An agent that reconnects now receives
    /// their outcome.
    fn receive_after_end(&mut self) {
        let received = self.connection.receive();
        if let Some(orders) = received.orders {
            self.assignment.orders = orders;
        }
        if received.is_closed {
            self.connection.socket = None;
        }
        self.accept_agent();
    }

    fn finish(
        &mut self,
        attempts: &Attempts,
        mut outcome: Outcome,
        started_at: Timestamp,
        notes: &[task::LogNote],
    ) {
        let lease = self.assignment.lease;
        self.idle_network = self.sandbox.as_mut().and_then(|sandbox| sandbox.network.take());
        // No cgroup is left when the end is reported.
        self.user = self.sandbox.take().map(|sandbox| sandbox.user().clone());
        // The agent tries again, and reports a failure.
        let _ = crate::task::secrets::remove_unisolated(&attempts.path(lease));
        for note in notes {
            // The outcome has the same information.
            let _ = note.write(attempts, lease);
        }
        if outcome.cause().is_some_and(Cause::is_exceeded_limit) {
            let _ = task::LogNote::general(&format!("killed: {}", outcome.detail))
                .write(attempts, lease);
        }
        if let Err(why) = self.complete_output_files() {
            let _ = task::LogNote::general(&why).write(attempts, lease);
            add_detail(&mut outcome, &why);
            outcome.lacks_output = true;
        }
        // A temporary node leaves, so the home must learn that its output is empty.
        let is_silent = self.assignment.allocation.is_none()
            && attempts.is_silent(lease, self.assignment.launch.spec.tasks_per_node);
        let mut exit = ExitRecord {
            outcome,
            started_at,
            ended_at: self.env.clock.wall(),
            is_silent,
            ran: self.usage.ran,
            memory_peak_mib: self.usage.memory_peak_mib,
        };
        if attempts.path(lease).is_dir()
            && let Err(error) = write_exit(attempts, &self.assignment, &exit)
        {
            add_detail(&mut exit.outcome, &format!("cannot store its exit status: {error}"));
        }
        if !self.connection.send(&Notice::Ended(exit)) {
            // The record is the only copy, and the agent may be down for long.
            let _ = attempts.sync(lease);
            let _ = attempts.remove_private(lease);
        }
        self.listener = None;
    }
}

fn add_detail(outcome: &mut Outcome, note: &str) {
    if !outcome.detail.is_empty() {
        outcome.detail.push_str("; ");
    }
    outcome.detail.push_str(note);
}

fn write_exit(attempts: &Attempts, assignment: &Assignment, exit: &ExitRecord) -> io::Result<()> {
    for _ in 1..RECORD_TRIES {
        if attempts.write_exit(assignment.lease, exit).is_ok() {
            return Ok(());
        }
        pause(&mut [], RECORD_PAUSE);
    }
    attempts.write_exit(assignment.lease, exit)
}

fn pause(events: &mut [PollFd<'_>], span: Millis) {
    let tv_sec = i64::try_from(span.0 / 1_000).unwrap_or(i64::MAX);
    let tv_nsec = i64::try_from(span.0 % 1_000 * 1_000_000).unwrap_or(0);
    // A signal or an error only shortens the wait.
    let _ = poll(events, Some(&Timespec { tv_sec, tv_nsec }));
}
