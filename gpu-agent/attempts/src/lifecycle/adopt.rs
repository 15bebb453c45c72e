//! Adopts the attempts that an earlier process of the same agent left running.
//!
//! ```text
//!   agent ✗        supervisors continue, each until its deadline
//!   next process:  same lifetime? ─ yes ─▶ connects to attempts/<lease>/supervisor, adopts it
//!                                 └─ no ──▶ kills all that is left, and begins a new lifetime
//! ```
//!
//! Controllers only see a node that was briefly silent, so their release does not matter.

use fabric_quic::env::Env;
use gpu_agent_core::AdoptedAttempt;
use gpu_agent_machine::data_dir::agent_lifetime::{AgentLifetime, DataDir, Orphans, PAUSE};
use gpu_agent_machine::process_table::Process;
use specs::fault::Fault;
use specs::id::LeaseId;
use specs::unit::Millis;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

use crate::files::{AttemptRecord, Attempts};
use crate::protocol::{Attendance, Inbox, Notice};

/// How long a supervisor may take to answer; it polls five times a second.
const ANSWER_SPAN: Millis = Millis(1_000);

/// The lifetime in which a process of the agent starts, and the attempts that it inherits.
pub struct Takeover {
    pub lifetime: AgentLifetime,
    /// Empty if the lifetime is new.
    pub adopted: Vec<AdoptedSupervisor>,
}

/// A supervisor that this process has reconnected to.
#[derive(Debug)]
pub struct AdoptedSupervisor {
    pub lease: LeaseId,
    pub(crate) record: AttemptRecord,
    pub attendance: Attendance,
    pub(crate) socket: UnixStream,
    /// Bytes that arrived after its first message.
    pub(crate) inbox: Inbox,
    pub(crate) process: Process,
}

impl AdoptedSupervisor {
    /// The attempt's state for the runner.
    pub fn attempt(&self) -> AdoptedAttempt {
        let Attendance { orders, started_at, time_limit, .. } = &self.attendance;
        AdoptedAttempt {
            lease: self.lease,
            is_stopping: orders.end.is_some(),
            deadline: orders.deadline,
            limit: orders.limit,
            warning: orders
                .warn_at
                .zip(orders.deadline)
                .map_or(Millis::ZERO, |(at, end)| end.since(at)),
            started_at: *started_at,
            time_limit: orders.time_limit.unwrap_or(*time_limit),
        }
    }
}

/// Adopts the running supervisors, and kills all other processes that are left.
pub async fn adopt(
    env: &Env,
    data_dir: &DataDir,
    attempts: &Attempts,
) -> Result<Vec<AdoptedSupervisor>, Fault> {
    let begun = env.clock.now();
    let mut adopted: Vec<AdoptedSupervisor> = Vec::new();
    loop {
        let spared: Vec<(Process, LeaseId)> =
            adopted.iter().map(|it| (it.process, it.lease)).collect();
        let orphans = Orphans::find(&data_dir.path, &spared);
        if orphans.is_empty() {
            return Ok(adopted);
        }
        // Connect to all first: they poll concurrently, so all together take no longer than one.
        let mut leases = attempts.with_supervisor_socket();
        leases.retain(|lease| !adopted.iter().any(|known| known.lease == *lease));
        let calls: Vec<Call> = leases
            .into_iter()
            .filter_map(|lease| connect(attempts, lease, orphans.supervisors()))
            .collect();
        let connected_at = env.clock.now();
        let before = adopted.len();
        for call in calls {
            let left = ANSWER_SPAN.minus(env.clock.now().since(connected_at)).max(PAUSE);
            if let Ok(Some(supervisor)) = env.timeout(left, call.answer()).await {
                let job = supervisor.record.job;
                tracing::info!(lease = %supervisor.lease, %job, "its attempt runs on");
                adopted.push(supervisor);
            }
        }
        if adopted.len() > before {
            continue;
        }
        // Adopted attempts need their leases renewed long before their deadlines.
        let terms = adopted.iter().filter_map(|it| it.attendance.orders.deadline);
        let half = terms.min().map(|deadline| Millis(deadline.since(begun).0 / 2));
        let patience = orphans.patience().min(half.unwrap_or(orphans.patience()));
        if let Err(fault) = orphans.end_when_due(env.clock.now().since(begun), patience) {
            if adopted.is_empty() {
                return Err(fault);
            }
            // A killed process that hangs in the kernel will not run again, and the adopted
            // attempts must not wait for it.
            tracing::error!(
                %fault,
                "cannot kill the processes that an earlier agent left; continuing, although they \
                 may still hold GPUs or memory"
            );
            return Ok(adopted);
        }
        env.sleep(PAUSE).await;
    }
}

/// A connection to a supervisor that has not answered yet.
struct Call {
    lease: LeaseId,
    record: AttemptRecord,
    socket: UnixStream,
    process: Process,
}

/// None if the supervisor does not listen, for example because it is about to exit.
fn connect(attempts: &Attempts, lease: LeaseId, supervisors: &[Process]) -> Option<Call> {
    let record = attempts.record(lease)?;
    let socket = attempts.connect_to_supervisor(lease).ok()?;
    socket.set_nonblocking(true).ok()?;
    let socket = UnixStream::from_std(socket).ok()?;
    let listener = socket.peer_cred().ok()?.pid()?;
    let process = *supervisors.iter().find(|it| it.pid == listener)?;
    Some(Call { lease, record, socket, process })
}

impl Call {
    async fn answer(self) -> Option<AdoptedSupervisor> {
        let Self { lease, record, mut socket, process } = self;
        let mut inbox = Inbox::default();
        let mut bytes = vec![0; 4_096];
        loop {
            match inbox.pop::<Notice>().ok()? {
                Some(Notice::Attends(attendance)) => {
                    return Some(AdoptedSupervisor {
                        lease,
                        record,
                        attendance,
                        socket,
                        inbox,
                        process,
                    });
                }
                Some(Notice::Started(_) | Notice::Ended(_) | Notice::Image(_)) => return None,
                None => {}
            }
            match socket.read(&mut bytes).await.ok()? {
                0 => return None,
                len => inbox.push(&bytes[..len]),
            }
        }
    }
}
