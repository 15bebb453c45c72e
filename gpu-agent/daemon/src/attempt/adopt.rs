//! Attempts that an earlier process of the same agent left running.
//!
//! ```text
//!   agent ✗        supervisors run on, each until its deadline
//!   next process:  the same life? ─ yes ─▶ knocks at attempts/<lease>/supervisor, and goes on with what it hears there
//!                                └─ no ──▶ ends all that is left, and begins a new life
//! ```
//!
//! Controllers see a node that was silent for a moment. So it does not matter which release they are of.

use fabric_quic::env::Env;
use gpu_agent_core::AdoptedAttempt;
use specs::fault::Fault;
use specs::id::LeaseId;
use specs::unit::Millis;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

use crate::attempt::files::{AttemptRecord, Attempts};
use crate::attempt::process_table::Process;
use crate::attempt::protocol::{Attendance, Inbox, Notice};
use crate::data_dir::agent_lifetime::{DataDir, Orphans, PAUSE};

/// How long a supervisor may take to answer; it looks around five times a second.
const ANSWER_SPAN: Millis = Millis(1_000);

/// A supervisor that was found again.
#[derive(Debug)]
pub(crate) struct AdoptedSupervisor {
    pub(crate) lease: LeaseId,
    pub(crate) record: AttemptRecord,
    pub(crate) attendance: Attendance,
    pub(crate) socket: UnixStream,
    /// What came with its first word.
    pub(crate) inbox: Inbox,
    pub(crate) process: Process,
}

impl AdoptedSupervisor {
    /// The attempt as the runner goes on with it.
    pub(crate) fn attempt(&self) -> AdoptedAttempt {
        let Attendance { wish, started_at, time_limit, .. } = &self.attendance;
        AdoptedAttempt {
            lease: self.lease,
            is_stopping: wish.end.is_some(),
            deadline: wish.deadline,
            limit: wish.limit,
            warning: wish
                .warn_at
                .zip(wish.deadline)
                .map_or(Millis::ZERO, |(at, end)| end.since(at)),
            started_at: *started_at,
            time_limit: wish.time_limit.unwrap_or(*time_limit),
        }
    }
}

/// Finds the supervisors that run, and ends whatever else is left.
pub(crate) async fn adopt(
    env: &Env,
    home: &DataDir,
    attempts: &Attempts,
) -> Result<Vec<AdoptedSupervisor>, Fault> {
    let begun = env.clock.now();
    let mut adopted: Vec<AdoptedSupervisor> = Vec::new();
    loop {
        let spared: Vec<(Process, LeaseId)> =
            adopted.iter().map(|it| (it.process, it.lease)).collect();
        let orphans = Orphans::find(&home.path, &spared);
        if orphans.is_empty() {
            return Ok(adopted);
        }
        // They look around at the same time, so that all together have no more than one needs.
        let known = |lease: &LeaseId| adopted.iter().any(|it| it.lease == *lease);
        let doors = attempts.with_door().into_iter().filter(|lease| !known(lease));
        let called: Vec<Call> =
            doors.filter_map(|lease| knock(attempts, lease, orphans.supervisors())).collect();
        let asked_at = env.clock.now();
        let before = adopted.len();
        for call in called {
            let left = ANSWER_SPAN.minus(env.clock.now().since(asked_at)).max(PAUSE);
            if let Ok(Some(it)) = env.timeout(left, call.answer()).await {
                tracing::info!(lease = %it.lease, job = %it.record.job, "its attempt runs on");
                adopted.push(it);
            }
        }
        if adopted.len() > before {
            continue;
        }
        // Those that run on need the agent's questions long before their terms are over.
        let terms = adopted.iter().filter_map(|it| it.attendance.wish.deadline);
        let half = terms.min().map(|deadline| Millis(deadline.since(begun).0 / 2));
        let patience = orphans.patience().min(half.unwrap_or(orphans.patience()));
        if let Err(fault) = orphans.end_when_due(env.clock.now().since(begun), patience) {
            if adopted.is_empty() {
                return Err(fault);
            }
            // It was killed, and hangs in the kernel: it will not run on, and others must not wait for it.
            tracing::error!(%fault, "goes on without these processes");
            return Ok(adopted);
        }
        env.sleep(PAUSE).await;
    }
}

/// A supervisor that is asked what it does.
struct Call {
    lease: LeaseId,
    record: AttemptRecord,
    socket: UnixStream,
    process: Process,
}

/// None if it does not listen, as one that is about to end.
fn knock(attempts: &Attempts, lease: LeaseId, supervisors: &[Process]) -> Option<Call> {
    let record = attempts.record(lease)?;
    let socket = attempts.knock(lease).ok()?;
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
                Some(Notice::Started(_) | Notice::Ended(_)) => return None,
                None => {}
            }
            match socket.read(&mut bytes).await.ok()? {
                0 => return None,
                len => inbox.push(&bytes[..len]),
            }
        }
    }
}
