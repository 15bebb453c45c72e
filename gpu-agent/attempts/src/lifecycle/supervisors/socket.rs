//! The agent's end of the socket to a supervisor.

use std::fmt;
use std::io;

use fabric_quic::env::Env;
use specs::id::LeaseId;
use specs::unit::{Instant, Millis};
use specs::wire::agent::{Ending, Outcome};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::watch;

use super::AttemptProgress;
use crate::protocol::{
    End, ExitRecord, Inbox, Notice, SupervisorOrders, SupervisorRequest, frame, is_writable,
};

/// How long an attempt may be overdue before the agent abandons its supervisor.
const KILL_BUDGET: Millis = Millis(3_000);
/// How long a supervisor may take to read a request.
const SEND_TIMEOUT: Millis = Millis(2_000);

pub(super) struct AgentSocket {
    pub(super) env: Env,
    pub(super) socket: UnixStream,
    pub(super) receiver: watch::Receiver<SupervisorOrders>,
    pub(super) inbox: Inbox,
}

impl AgentSocket {
    /// Forwards orders until the supervisor reports the attempt's end. If the supervisor fails or
    /// is overdue, returns the outcome to record in its place.
    pub(super) async fn follow<F: Future<Output = ()>>(
        &mut self,
        lease: LeaseId,
        report: impl Fn(AttemptProgress) -> F,
    ) -> Result<ExitRecord, Outcome> {
        // The orders at the time of the assignment; later changes are sent below.
        let mut orders = self.receiver.borrow().clone();
        let mut end_by = end_by(&orders, self.env.clock.now(), None);
        let mut sent_access = None;
        let mut bytes = vec![0; 4_096];
        loop {
            while let Some(notice) = self.inbox.pop().map_err(|error| lost(&error))? {
                match notice {
                    Notice::Image(status) => report(AttemptProgress::Image(status)).await,
                    Notice::Started(notice) => {
                        report(AttemptProgress::Started { lease, notice }).await
                    }
                    Notice::Ended(exit) => return Ok(exit),
                    // Already handled during adoption.
                    Notice::Attends(_) => {}
                }
            }
            let now = self.env.clock.now();
            let by_deadline = orders.deadline.map(|at| at.after(KILL_BUDGET));
            let overdue = [end_by, by_deadline].into_iter().flatten().min();
            let left = overdue.map_or(KILL_BUDGET, |at| at.since(now));
            if left == Millis::ZERO {
                return Err(too_late(&orders));
            }
            // Sleep in short steps: the timer stops while the machine is suspended.
            let sleep = self.env.sleep(left.min(KILL_BUDGET));
            let received = tokio::select! {
                read = self.socket.read(&mut bytes) => Some(read),
                Ok(()) = self.receiver.changed() => {
                    orders = self.receiver.borrow_and_update().clone();
                    end_by = self::end_by(&orders, self.env.clock.now(), end_by);
                    // Such orders are large, and would fill the socket of a busy supervisor.
                    if orders.network == sent_access || !is_writable(&self.socket) {
                        orders.network = None;
                    } else {
                        sent_access.clone_from(&orders.network);
                    }
                    self.send(frame(&SupervisorRequest::Change(orders.clone()))).await?;
                    None
                }
                () = sleep => None,
            };
            match received {
                None => {}
                Some(Ok(0)) => return Err(lost(&"its supervisor died")),
                Some(Ok(len)) => self.inbox.push(&bytes[..len]),
                Some(Err(error)) => return Err(lost(&error)),
            }
        }
    }

    pub(super) async fn send(&mut self, bytes: Vec<u8>) -> Result<(), Outcome> {
        match self.env.timeout(SEND_TIMEOUT, self.socket.write_all(&bytes)).await {
            Ok(Ok(())) => Ok(()),
            // Its last message can still be read.
            Ok(Err(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            Ok(Err(error)) => Err(lost(&error)),
            Err(_) => Err(lost(&"its supervisor does not listen")),
        }
    }
}

/// When an attempt that was ordered to end is overdue. Repeating the order does not extend this.
fn end_by(orders: &SupervisorOrders, now: Instant, before: Option<Instant>) -> Option<Instant> {
    let at = now.after(orders.end.as_ref()?.grace).after(KILL_BUDGET);
    Some(before.map_or(at, |before| before.min(at)))
}

fn too_late(orders: &SupervisorOrders) -> Outcome {
    match &orders.end {
        Some(End { outcome, .. }) => outcome.clone(),
        None => Outcome::of(Ending::Fenced, "its lease expired, and its supervisor hung"),
    }
}

fn lost(why: &dyn fmt::Display) -> Outcome {
    Outcome::of(Ending::Lost, why.to_string())
}
