//! Starts a supervisor for each attempt, and cleans up when one fails.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use fabric_daemon::beside;
use fabric_quic::env::Env;
use gpu_agent_gpu::cuda_order::CudaOrder;
use gpu_agent_machine::THIS_PROGRAM;
use gpu_agent_machine::process_table::{self, DIRECTORY_MARK, Marks, Process, SUPERVISOR_MARK};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, WaitOptions, waitpid};
use specs::gpu::GpuInfo;
use specs::id::LeaseId;
use specs::unit::{Instant, Millis};
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::image::ImageStatus;
use tokio::net::UnixStream;
use tokio::sync::{mpsc, watch};

use crate::files::Attempts;
use crate::isolation::namespace;
use crate::isolation::network::forwarding::restore_forwarding;
use crate::job_files::download::Download;
use crate::lifecycle::adopt::AdoptedSupervisor;
use crate::lifecycle::cleanup;
use crate::lifecycle::mount_wait::{BootWindow, WorkdirWait};
use crate::protocol::{
    Assignment, ExitRecord, Inbox, Started, SupervisorOrders, SupervisorRequest, frame,
};

mod socket;

use socket::AgentSocket;

/// How long a supervisor waits for another attempt.
const IDLE_SPAN: Millis = Millis(5_000);
/// How long an idle supervisor on a busy node takes to prepare a spare sandbox.
const PREPARATION_SPAN: Millis = Millis(25);
/// How long a supervisor may take to exit after its last message.
const EXIT_SPAN: Millis = Millis(2_000);
const PAUSE: Millis = Millis(10);
/// The pause between kills after [`KILLS_QUICK`] of them have not helped.
const PAUSE_LONG: Millis = Millis(200);
const KILLS_QUICK: u32 = 200;

/// Starts supervisors.
pub trait Launcher: fmt::Debug + Send + Sync {
    /// Starts a supervisor whose standard input is one end of a pair of sockets.
    ///
    /// # Errors
    /// Any error of the system.
    fn launch(&self, socket: OwnedFd) -> io::Result<Child>;

    /// True if all processes of an attempt die with its supervisor.
    fn has_namespaces(&self) -> bool;
}

/// Starts this program again as a supervisor.
#[derive(Debug)]
pub struct SelfLauncher {
    /// The agent's data directory, under the path that marks its processes.
    directory: PathBuf,
    /// See [`gpu_agent_daemon::start::other_agents::mark`].
    node: String,
    /// Each supervisor has a PID namespace of its own.
    has_namespaces: bool,
}

impl SelfLauncher {
    /// For the agent of a directory.
    #[must_use]
    pub fn new(directory: PathBuf, node: String) -> Self {
        let probed = namespace::probe(THIS_PROGRAM);
        if let Err(error) = &probed {
            tracing::info!(
                %error, "attempts have no PID namespaces: should the agent and a supervisor be killed at once, tasks run on \
                 until the agent is started again"
            );
        }
        Self { directory, node, has_namespaces: probed.is_ok() }
    }

    /// For the supervisor of a probe, which has a directory of its own.
    pub(super) fn for_probe(directory: PathBuf, has_namespaces: bool) -> Self {
        Self { directory, node: "probe".into(), has_namespaces }
    }
}

impl Launcher for SelfLauncher {
    fn launch(&self, socket: OwnedFd) -> io::Result<Child> {
        let mut command = Command::new(THIS_PROGRAM);
        // The enrolment token may be in the environment.
        command
            .env_remove("SPILLWAY_ENROL_TOKEN")
            .env(DIRECTORY_MARK, &self.directory)
            .env(SUPERVISOR_MARK, "1")
            .args(["supervise", "--of", &self.node])
            .stdin(Stdio::from(socket))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .current_dir("/");
        if self.has_namespaces { namespace::spawn_first(command) } else { command.spawn() }
    }

    fn has_namespaces(&self) -> bool {
        self.has_namespaces
    }
}

/// A step of an attempt.
#[derive(Debug)]
pub enum AttemptProgress {
    Image(ImageStatus),
    Started { lease: LeaseId, notice: Started },
    Ended { lease: LeaseId, exit: ExitRecord },
}

/// A supervisor's process: a child of this one, or one that an earlier process of the agent
/// started.
#[derive(Debug)]
enum SupervisorProcess {
    Child(Child),
    Adopted(Process),
}

impl SupervisorProcess {
    fn has_ended(&mut self) -> bool {
        match self {
            // An error means that there is no such child.
            Self::Child(child) => !matches!(child.try_wait(), Ok(None)),
            Self::Adopted(known) if known.is_alive() => false,
            Self::Adopted(known) => {
                // It is a child of this process if the agent has executed itself again.
                let _ = Pid::from_raw(known.pid).map(|it| waitpid(Some(it), WaitOptions::NOHANG));
                true
            }
        }
    }

    fn kill(&mut self) {
        match self {
            // It may have ended a moment ago.
            Self::Child(child) => drop(child.kill()),
            Self::Adopted(known) => process_table::signal(known, Signal::KILL),
        }
    }

    fn pid(&self) -> i32 {
        match self {
            Self::Child(child) => Pid::from_child(child).as_raw_pid(),
            Self::Adopted(known) => known.pid,
        }
    }
}

/// Runs attempts. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Supervisors {
    env: Env,
    launcher: Arc<dyn Launcher>,
    attempts: Attempts,
    marks: Marks,
    cuda_order: Arc<CudaOrder>,
    boot_window: BootWindow,
    children: Arc<Mutex<Children>>,
    idle: Arc<Mutex<Vec<IdleSupervisor>>>,
    progress: mpsc::Sender<AttemptProgress>,
}

specs::collections!(Supervisors: children.lock());

/// Children of this process that are not orphans of a supervisor.
#[derive(Debug, Default)]
struct Children {
    /// Processes that existed before the first attempt.
    preexisting: BTreeSet<i32>,
    supervisors: BTreeSet<i32>,
}

specs::collections!(Children: supervisors);

/// A supervisor whose attempt has ended and has no processes left.
#[derive(Debug)]
struct IdleSupervisor {
    socket: UnixStream,
    child: Child,
    since: Instant,
}

impl Supervisors {
    /// # Errors
    /// This process cannot become a child subreaper.
    pub fn new(
        env: &Env,
        launcher: Arc<dyn Launcher>,
        attempts: Attempts,
        marks: Marks,
        gpus: &[GpuInfo],
        progress: mpsc::Sender<AttemptProgress>,
    ) -> io::Result<Self> {
        // Orphans of a killed supervisor are reparented to this process, where they can be found.
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        let children =
            Children { preexisting: process_table::children(), supervisors: BTreeSet::new() };
        let children = Arc::new(Mutex::new(children));
        let idle = Arc::default();
        let cuda_order = Arc::new(CudaOrder::new(gpus));
        Ok(Self {
            env: env.clone(),
            launcher,
            attempts,
            marks,
            cuda_order,
            boot_window: BootWindow::new(env.clock.now()),
            children,
            idle,
            progress,
        })
    }

    /// Starts an attempt. Its progress is sent as [`AttemptProgress`].
    pub fn start(
        &self,
        assignment: Assignment,
        download: Option<Download>,
    ) -> watch::Sender<SupervisorOrders> {
        let (sender, receiver) = watch::channel(assignment.orders.clone());
        let supervisors = self.clone();
        self.env.spawn(async move {
            let lease = assignment.lease;
            let exit = supervisors.run_attempt(assignment, download, receiver).await;
            supervisors.send_progress(AttemptProgress::Ended { lease, exit }).await;
        });
        sender
    }

    /// Follows an attempt that an earlier process of this agent started.
    pub fn adopt(&self, adopted: AdoptedSupervisor) -> watch::Sender<SupervisorOrders> {
        let (sender, receiver) = watch::channel(adopted.attendance.orders);
        let supervisors = self.clone();
        let AdoptedSupervisor { lease, socket, inbox, process, .. } = adopted;
        self.env.spawn(async move {
            let connection = AgentSocket { env: supervisors.env.clone(), socket, receiver, inbox };
            let exit =
                supervisors.follow(lease, connection, SupervisorProcess::Adopted(process)).await;
            supervisors.send_progress(AttemptProgress::Ended { lease, exit }).await;
        });
        sender
    }

    async fn run_attempt(
        &self,
        mut assignment: Assignment,
        download: Option<Download>,
        receiver: watch::Receiver<SupervisorOrders>,
    ) -> ExitRecord {
        let lease = assignment.lease;
        let may_reuse = match self.boot_window.wait(&self.env, &assignment, &receiver).await {
            WorkdirWait::NotNeeded => true,
            // An idle supervisor may not see the new mount.
            WorkdirWait::Over => false,
            WorkdirWait::Ended(outcome) => {
                return ExitRecord::unstarted(outcome, self.env.clock.wall());
            }
        };
        let downloaded = match download {
            Some(download) => download.run(&mut assignment, &receiver).await,
            None => Ok(Vec::new()),
        };
        let _data_sets = match downloaded {
            Ok(held) => held,
            Err(outcome) => return ExitRecord::unstarted(outcome, self.env.clock.wall()),
        };
        // A temporary node has the devices of its allocation.
        if assignment.allocation.is_none() {
            assignment.cuda_devices = match self.cuda_order.devices(&assignment.launch.gpus).await {
                Ok(devices) => devices,
                Err(detail) => return self.refuse(detail),
            };
        }
        let idle = if may_reuse { self.take_idle().await } else { None };
        // The lease may have been renewed or stopped meanwhile.
        assignment.orders = receiver.borrow().clone();
        let found = idle.map_or_else(|| self.launch(), Ok);
        let (socket, child) = match found {
            Ok(found) => found,
            Err(error) => return self.refuse(format!("cannot start a supervisor: {error}")),
        };
        assignment.supervisor_pid = child.id();
        let mut connection =
            AgentSocket { env: self.env.clone(), socket, receiver, inbox: Inbox::default() };
        let mut process = SupervisorProcess::Child(child);
        match connection.send(frame(&SupervisorRequest::Run(assignment))).await {
            Ok(()) => self.follow(lease, connection, process).await,
            Err(outcome) => self.abandon(lease, outcome, &mut process).await,
        }
    }

    fn refuse(&self, detail: String) -> ExitRecord {
        let outcome = Outcome::of(Ending::Refused, detail).by(Cause::Start);
        ExitRecord::unstarted(outcome, self.env.clock.wall())
    }

    /// Follows a supervisor that has its assignment.
    async fn follow(
        &self,
        lease: LeaseId,
        mut connection: AgentSocket,
        mut process: SupervisorProcess,
    ) -> ExitRecord {
        match connection.follow(lease, |progress| self.send_progress(progress)).await {
            Ok(exit) => {
                match process {
                    SupervisorProcess::Child(child) => self.park(connection.socket, child),
                    // An adopted supervisor exits after this message.
                    SupervisorProcess::Adopted(_) => self.wait_for_exit(&mut process).await,
                }
                exit
            }
            Err(outcome) => self.abandon(lease, outcome, &mut process).await,
        }
    }

    async fn abandon(
        &self,
        lease: LeaseId,
        outcome: Outcome,
        process: &mut SupervisorProcess,
    ) -> ExitRecord {
        tracing::warn!(
            %lease, why = outcome.detail,
            "an attempt's supervisor has failed; killing its processes and ending the attempt"
        );
        self.clean_up(lease, process).await;
        restore_forwarding();
        if let SupervisorProcess::Child(child) = process {
            self.unregister(child).await;
        }
        self.exit_without_supervisor(lease, outcome)
    }

    /// Adds a supervisor to the idle pool, for an attempt that may start soon.
    fn park(&self, socket: UnixStream, child: Child) {
        let supervisors = self.clone();
        let pid = child.id();
        let since = self.env.clock.now();
        self.idle.lock().push(IdleSupervisor { socket, child, since });
        self.env.spawn(async move {
            supervisors.env.sleep(IDLE_SPAN).await;
            let due: Vec<_> = supervisors
                .idle
                .lock()
                .extract_if(.., |idle| idle.child.id() == pid && idle.since == since)
                .collect();
            supervisors.stop_supervisors(due).await;
        });
    }

    /// Returns when the idle supervisors have exited and their spare sandboxes are removed.
    pub async fn stop_idle_supervisors(&self) {
        let idle = std::mem::take(&mut *self.idle.lock());
        self.stop_supervisors(idle).await;
    }

    async fn stop_supervisors(&self, idle: Vec<IdleSupervisor>) {
        // A supervisor exits when its socket closes.
        let children: Vec<Child> = idle.into_iter().map(|it| it.child).collect();
        for child in children {
            self.wait_for_exit(&mut SupervisorProcess::Child(child)).await;
        }
    }

    /// Returns the most recently used supervisor, so that the others expire sooner. One that may
    /// still be preparing its spare sandbox is the last choice.
    async fn take_idle(&self) -> Option<(UnixStream, Child)> {
        loop {
            let IdleSupervisor { socket, mut child, .. } = self.pop_idle()?;
            if matches!(child.try_wait(), Ok(None)) {
                return Some((socket, child));
            }
            self.unregister(&child).await;
        }
    }

    fn pop_idle(&self) -> Option<IdleSupervisor> {
        let now = self.env.clock.now();
        let mut idle = self.idle.lock();
        let ready = idle.iter().rposition(|it| now.since(it.since) >= PREPARATION_SPAN);
        (!idle.is_empty()).then(|| idle.remove(ready.unwrap_or(0)))
    }

    /// To be called when a supervisor has exited. If it was killed, it may have left a spare sandbox.
    async fn unregister(&self, child: &Child) {
        self.children.lock().supervisors.remove(&Pid::from_child(child).as_raw_pid());
        restore_forwarding();
        let spare = self.attempts.spare(child.id());
        let removal = beside::run("spare", move || cleanup::remove_spare(&spare));
        // The disk may hang. The agent's next process tries again.
        let _ = self.env.timeout(EXIT_SPAN, removal).await;
    }

    fn launch(&self) -> io::Result<(UnixStream, Child)> {
        let (ours, theirs) = StdUnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let socket = UnixStream::from_std(ours)?;
        // Held during the spawn, so that the child is not mistaken for an orphan.
        let mut children = self.children.lock();
        let child = self.launcher.launch(theirs.into())?;
        children.supervisors.insert(Pid::from_child(&child).as_raw_pid());
        Ok((socket, child))
    }

    async fn send_progress(&self, progress: AttemptProgress) {
        // The receiver is gone only while the agent exits.
        let _ = self.progress.send(progress).await;
    }

    async fn wait_for_exit(&self, process: &mut SupervisorProcess) {
        let begun = self.env.clock.now();
        while !process.has_ended() {
            if self.env.clock.now().since(begun) > EXIT_SPAN {
                process.kill();
            }
            self.env.sleep(PAUSE).await;
        }
        if let SupervisorProcess::Child(child) = process {
            self.unregister(child).await;
        }
    }

    /// Ends an attempt without the help of its supervisor.
    async fn clean_up(&self, lease: LeaseId, process: &mut SupervisorProcess) {
        let marks = self.marks.clone().and_lease(lease);
        let mut kills = 0;
        loop {
            // Once the supervisor is reaped, its pid may be reused.
            let root = (!process.has_ended()).then(|| process.pid());
            let victims = self.remaining_processes(&marks, root);
            for victim in &victims {
                process_table::signal(victim, Signal::KILL);
            }
            if root.is_none() && victims.is_empty() {
                return;
            }
            kills += 1;
            self.env.sleep(if kills < KILLS_QUICK { PAUSE } else { PAUSE_LONG }).await;
        }
    }

    /// The live processes of an attempt whose supervisor has failed: its descendants, its orphans
    /// that were reparented to this process, and processes with the attempt's marks.
    fn remaining_processes(&self, marks: &Marks, supervisor: Option<i32>) -> Vec<Process> {
        let children = self.children.lock();
        let all = process_table::processes();
        let own = process_table::own_pid();
        // In a PID namespace, orphans die with their supervisor. Other children of this process
        // then only monitor GPUs.
        let orphans = all.iter().filter(|process| {
            !self.launcher.has_namespaces()
                && process.parent == own
                && !children.preexisting.contains(&process.pid)
                && !children.supervisors.contains(&process.pid)
        });
        let mut roots: BTreeSet<i32> = supervisor.into_iter().collect();
        for orphan in orphans {
            if orphan.zombie {
                let _ = Pid::from_raw(orphan.pid).map(|it| waitpid(Some(it), WaitOptions::NOHANG));
            }
            roots.insert(orphan.pid);
        }
        let marked = all.iter().filter(|it| it.pid != own && marks.match_process(it.pid));
        roots.extend(marked.map(|it| it.pid));
        let mut pids = process_table::descendants(&roots, &all);
        pids.extend(roots);
        process_table::alive(&pids, &all)
    }

    fn exit_without_supervisor(&self, lease: LeaseId, outcome: Outcome) -> ExitRecord {
        // The supervisor may have died after it wrote the exit record.
        if let Some(exit) = self.attempts.exit(lease) {
            return exit;
        }
        let ended_at = self.env.clock.wall();
        let exit = ExitRecord::unstarted(outcome, ended_at);
        if self.attempts.path(lease).is_dir()
            && let Err(error) = self.attempts.write_exit(lease, &exit)
        {
            tracing::warn!(
                %lease, %error,
                "cannot save an attempt's outcome; the attempt counts as lost if the agent \
                 restarts before reporting it"
            );
        }
        exit
    }
}
