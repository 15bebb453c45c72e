//! The supervisor's side of sessions (`specs/decisions/sessions.md`). A thread opens each stream,
//! because a spawn may hang. The main thread then follows it without blocking.

mod command;
mod interactive;
mod listeners;
mod reverse_ports;
mod threads;

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use gpu_agent_machine::process_table::{self, Marks, Process};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use parking_lot::Mutex;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::{Epoch, JobId};
use specs::unit::{Instant, Millis};
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::client::Empty;
use specs::wire::image::Password;
use specs::wire::session::{
    ReplicaNotice, Session, SessionKind, StreamFrame, StreamRequest, StreamTarget,
};

use crate::files::Attempts;
use crate::lifecycle::refusal::Refusal;
use crate::protocol::{Assignment, Inbox};
use crate::slurm::cluster_tasks;
use crate::system::descriptors::send;
use crate::task::session_children::SessionChildren;
use crate::task::task_context::TaskContext;
use command::{CommandLauncher, RunningCommand};
use interactive::{CommandEnd, InteractiveJob};
use listeners::{JobConnection, PortConnector};
use reverse_ports::ReversePorts;
use threads::OpenerThreads;

/// The most connections that are accepted before the supervisor checks its deadline again.
const ACCEPT_BATCH: usize = 16;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A command that has caused the attempt's end, such as `kill`, has this long to exit by itself.
const EXIT_SPAN: Millis = Millis(200);

pub(super) struct SessionServer {
    listener: UnixListener,
    opener: Arc<StreamOpener>,
    threads: OpenerThreads,
    /// Present on the first node of an interactive job.
    interactive: Option<InteractiveJob>,
    /// Set once the attempt is ending.
    hang_up_at: Option<Instant>,
    was_used: bool,
    /// Present if a Slurm cluster may start tasks of the attempt.
    slurm_marks: Option<Marks>,
}

struct StreamOpener {
    job: JobId,
    epoch: Epoch,
    first_task: u32,
    tasks: Vec<Arc<TaskContext>>,
    master_port: u32,
    connector: PortConnector,
    /// Present on the first node of an exposed job.
    gateways: Option<Mutex<GatewayWatches>>,
    launcher: CommandLauncher,
    reverse_ports: ReversePorts,
    /// The main command of an interactive job waits for the setup step, as tasks do.
    is_in_setup: AtomicBool,
    /// Never held during a spawn.
    streams: Mutex<Vec<OpenStream>>,
}

/// A gateway closes its watch when a draining replica has answered its requests.
struct GatewayWatches {
    /// Invariant: each socket has received it.
    notice: ReplicaNotice,
    sockets: Vec<UnixStream>,
}

struct OpenStream {
    socket: UnixStream,
    /// None for the streams of forwarded ports.
    command: Option<RunningCommand>,
}

impl SessionServer {
    pub(super) fn listen(
        attempts: &Attempts,
        assignment: &Assignment,
        tasks: Vec<Arc<TaskContext>>,
        endpoint_secret: Option<Password>,
    ) -> Result<Self, Refusal> {
        let listener = attempts.listen_for_sessions(assignment.lease).map_err(|error| {
            Refusal::new(Cause::Disk, format!("cannot create the socket for sessions: {error}"))
        })?;
        let Assignment { job, epoch, launch, .. } = assignment;
        let slurm_marks = cluster_tasks::marks(attempts, assignment);
        let notice = endpoint_secret.map(|secret| ReplicaNotice { secret, is_draining: false });
        let opener = Arc::new(StreamOpener {
            job: *job,
            epoch: *epoch,
            first_task: launch.node_rank.saturating_mul(launch.spec.tasks_per_node),
            tasks,
            master_port: launch.master_port,
            connector: PortConnector::new(slurm_marks.clone()),
            gateways: notice
                .map(|notice| Mutex::new(GatewayWatches { notice, sockets: Vec::new() })),
            launcher: CommandLauncher::new(*job, *epoch),
            reverse_ports: ReversePorts::new(PortConnector::new(slurm_marks.clone())),
            is_in_setup: launch.spec.setup.is_some().into(),
            streams: Mutex::default(),
        });
        let is_interactive = launch.spec.launch.is_interactive && launch.node_rank == 0;
        let interactive = is_interactive.then(|| InteractiveJob::new(launch.session_wait));
        Ok(Self {
            listener,
            opener,
            threads: OpenerThreads::default(),
            interactive,
            hang_up_at: None,
            was_used: false,
            slurm_marks,
        })
    }

    /// Becomes readable when the agent opens a stream.
    pub(super) fn handle(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }

    pub(super) fn handle_setup_end(&self) {
        self.opener.is_in_setup.store(false, Ordering::Relaxed);
    }

    pub(super) fn children(&self) -> &SessionChildren {
        &self.opener.launcher.children
    }

    /// Accepts streams, and closes those that have ended. `verdict` is the outcome of an attempt
    /// that is ending. Returns the outcome of an interactive job that has to end.
    pub(super) fn poll(&mut self, now: Instant, verdict: Option<&Outcome>) -> Option<Outcome> {
        for socket in self.listener.incoming().take(ACCEPT_BATCH).map_while(Result::ok) {
            self.was_used = true;
            let opener = self.opener.clone();
            // Without a thread, the agent sees the socket close.
            self.threads.run(move || drop(opener.serve(socket)));
        }
        // The supervisor's own signals must not look like a command's exit.
        let verdict = verdict.filter(|outcome| {
            let is_own_exit = outcome.is_success() || outcome.cause() == Some(Cause::Exit);
            let is_spared = is_own_exit && self.interactive.is_none();
            !is_spared || now >= *self.hang_up_at.get_or_insert(now.after(EXIT_SPAN))
        });
        let mut exits = Vec::new();
        let mut streams = self.opener.streams.lock();
        streams.retain(|stream| stream.poll(verdict, &mut exits));
        if self.opener.is_in_setup.load(Ordering::Relaxed) {
            return None;
        }
        let open: Vec<_> = streams.iter().flat_map(|it| &it.command).map(|it| it.role).collect();
        self.interactive.as_mut()?.poll(now, &open, &exits)
    }

    /// Tells the gateways when a drain begins. Returns true while one of them watches.
    pub(super) fn poll_gateways(&self, is_draining: bool) -> bool {
        let Some(gateways) = &self.opener.gateways else { return false };
        let mut gateways = gateways.lock();
        if is_draining && !gateways.notice.is_draining {
            gateways.notice.is_draining = true;
            gateways.send(&StreamFrame::Replica(gateways.notice.clone()));
        }
        gateways.sockets.retain(is_connected);
        !gateways.sockets.is_empty()
    }

    /// Tells the remaining streams that the attempt has ended.
    pub(super) fn close(&self, outcome: &Outcome) {
        if let Some(gateways) = &self.opener.gateways {
            gateways.lock().send(&StreamFrame::Failed(ended(outcome)));
        }
        for stream in self.opener.streams.lock().drain(..) {
            send(&stream.socket, &StreamFrame::Failed(ended(outcome)), &[]);
        }
    }

    /// True while a command runs or may be starting.
    pub(super) fn is_busy(&self) -> bool {
        Arc::strong_count(&self.opener) > 1 || self.has_commands()
    }

    pub(super) fn has_commands(&self) -> bool {
        self.opener.streams.lock().iter().any(|stream| stream.command.is_some())
    }

    /// The live processes of the attempt that belong to its work: those that no session has
    /// started, or all of an interactive job. Only these get its signals and delay its end.
    pub(super) fn job_processes(&self, all: &[Process]) -> Vec<Process> {
        let mut alive = process_table::own_descendants(all);
        if let Some(marks) = &self.slurm_marks {
            cluster_tasks::replace_helpers(&mut alive, marks, all);
        }
        if !self.was_used || self.interactive.is_some() {
            return alive;
        }
        let started = alive.iter().filter(|process| self.opener.launcher.has_started(process));
        let started: BTreeSet<i32> = started.map(|process| process.pid).collect();
        let below = process_table::descendants(&started, all);
        alive.retain(|process| !started.contains(&process.pid) && !below.contains(&process.pid));
        alive
    }
}

impl StreamOpener {
    fn serve(&self, mut socket: UnixStream) -> io::Result<()> {
        if getsockopt(&socket, PeerCredentials)?.uid() != rustix::process::geteuid().as_raw() {
            return Ok(());
        }
        socket.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        let request: StreamRequest = Inbox::default().wait(&mut socket)?;
        socket.set_nonblocking(true)?;
        match self.open(&request, &socket) {
            Ok(_) if request.session.kind == SessionKind::Serve => {}
            Ok(command) => self.streams.lock().push(OpenStream { socket, command }),
            Err(fault) => send(&socket, &StreamFrame::Failed(fault), &[]),
        }
        Ok(())
    }

    /// Sends the stream's descriptors to the agent.
    fn open(
        &self,
        request: &StreamRequest,
        socket: &UnixStream,
    ) -> Result<Option<RunningCommand>, Fault> {
        let task = self.task_of(&request.session)?;
        let target = StreamTarget::decode(&request.target.0).ok();
        let target = target.filter(|target| target.kind() == request.session.kind);
        let target = target.ok_or_else(|| {
            Fault::new(FaultCode::InvalidArgument, "the session cannot have such a stream")
        })?;
        let mut descriptors = Vec::new();
        let mut running = None;
        match target {
            StreamTarget::Watch(_) => {}
            StreamTarget::Port(port) => {
                let base = if port.is_relative { self.master_port } else { 0 };
                descriptors.push(self.connect(task, base + u32::from(port.number))?.stream.into());
            }
            StreamTarget::Exposed(_) => {
                self.gateways_of(&request.session)?;
                let connection = self.connect(task, self.master_port)?;
                descriptors.extend(connection.server.map(|probe| OwnedFd::from(probe.0)));
                descriptors.push(connection.stream.into());
            }
            StreamTarget::WatchReplica(_) => {
                let socket = socket.try_clone().map_err(gpu_agent_machine::error::internal)?;
                self.gateways_of(&request.session)?.lock().add(socket);
                return Ok(None);
            }
            StreamTarget::Listen(port) => {
                let session = request.session.id;
                self.reverse_ports.listen(&self.launcher, task, session, port, socket)?;
                return Ok(None);
            }
            StreamTarget::Accept(incoming) => {
                descriptors.push(self.reverse_ports.take(request.session.id, incoming)?.into());
            }
            StreamTarget::Sftp(_) => {
                let started = self.launcher.start_sftp(task)?;
                descriptors = started.descriptors;
                running = Some(started.command);
            }
            StreamTarget::Command(command) => {
                if command.is_main && self.is_in_setup.load(Ordering::Relaxed) {
                    return Err(Fault::new(FaultCode::Busy, "the job is running its setup step"));
                }
                let started = self.launcher.start(task, &command)?;
                descriptors = started.descriptors;
                running = Some(started.command);
            }
        }
        send(socket, &StreamFrame::Opened(Empty {}), &descriptors);
        Ok(running)
    }

    fn connect(&self, task: &TaskContext, port: u32) -> Result<JobConnection, Fault> {
        task.in_network(|| self.connector.connect(port))
            .map_err(gpu_agent_machine::error::internal)?
    }

    fn gateways_of(&self, session: &Session) -> Result<&Mutex<GatewayWatches>, Fault> {
        let gateways = self.gateways.as_ref().filter(|_| session.task == 0);
        gateways.ok_or_else(|| Fault::new(FaultCode::Forbidden, "the task exposes no port"))
    }

    fn task_of(&self, session: &Session) -> Result<&Arc<TaskContext>, Fault> {
        let is_own = session.job == self.job && session.epoch == self.epoch;
        let rank = session.task.checked_sub(self.first_task).filter(|_| is_own);
        let task = rank.and_then(|rank| self.tasks.get(rank as usize));
        task.ok_or_else(|| Fault::new(FaultCode::Conflict, "the task does not run on this node"))
    }
}

impl GatewayWatches {
    fn add(&mut self, socket: UnixStream) {
        send(&socket, &StreamFrame::Opened(Empty {}), &[]);
        send(&socket, &StreamFrame::Replica(self.notice.clone()), &[]);
        self.sockets.push(socket);
    }

    fn send(&self, message: &StreamFrame) {
        for socket in &self.sockets {
            send(socket, message, &[]);
        }
    }
}

impl OpenStream {
    /// Returns false if the stream has ended. With a verdict, its command is hung up.
    fn poll(&self, verdict: Option<&Outcome>, exits: &mut Vec<CommandEnd>) -> bool {
        let is_connected = is_connected(&self.socket);
        let Some(command) = &self.command else { return is_connected };
        if let Some(code) = command.exit_code().filter(|_| is_connected) {
            send(&self.socket, &StreamFrame::Exit(code), &[]);
            exits.push(CommandEnd { role: command.role, code });
            return false;
        }
        if let Some(outcome) = verdict {
            send(&self.socket, &StreamFrame::Failed(ended(outcome)), &[]);
        } else if is_connected {
            return true;
        }
        command.hang_up();
        false
    }
}

fn is_connected(mut socket: &UnixStream) -> bool {
    socket.read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

fn ended(outcome: &Outcome) -> Fault {
    let verb = if outcome.ending == Ending::Exited { "has ended" } else { "was stopped" };
    let colon = if outcome.detail.is_empty() { "" } else { ": " };
    Fault::new(FaultCode::Conflict, format!("the job {verb}{colon}{}", outcome.detail))
}
