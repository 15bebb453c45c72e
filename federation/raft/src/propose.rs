//! Batches concurrently proposed commands into one log entry. An entry costs the same channels,
//! messages and callbacks regardless of its contents, so under load a command costs little more
//! than its bytes.
//!
//! ```text
//!   propose ──┐                      ┌─ entry ─▶ majority ─▶ applied ─▶ replies ─▶ each proposer
//!   propose ──┼─ bounded queue ─ task
//!   propose ──┘                      └─ entry ─▶ ...          at most IN_FLIGHT_MAX at a time
//! ```
//!
//! Each [`Urgency`] has its own queue and task. The commands of an entry are applied in order and
//! independently, each with its own reply and revision.

use fabric_quic::env::Env;
use federation_state::command::{Committed, Reply};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::errors::{ClientWriteError, ForwardToLeader, RaftError};
use specs::id::{ControllerId, Revision};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use tokio::sync::{mpsc, oneshot};

use crate::state_machine::Raft;
use crate::types::{Answer, Payload, Types};

/// The limit of entries in flight. More than one, so that the log is not idle during replication;
/// few, so that the commands that arrive in the meantime share the next entry.
const IN_FLIGHT_MAX: usize = 2;
/// The limit of commands in one entry, unless they belong to one proposal. It is low enough that a
/// burst makes several entries, and followers process the first while the leader builds the last.
/// It is high enough that the overhead of an entry is small.
const ENTRY_COMMANDS_MAX: usize = 128;
/// The limit of an entry's bytes, unless they belong to one proposal.
const ENTRY_BYTES: usize = 1 << 20;
/// The limit of queued proposals. Further proposers wait.
const QUEUE: usize = 8_192;
/// How long a command may wait for its majority.
const PROPOSE_TIMEOUT: Millis = Millis(10_000);
/// How long a batched proposal waits for others.
const BATCH_DELAY: Millis = Millis(15);

/// When a proposal becomes an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// As soon as another entry may be in flight.
    Immediate,
    /// After a short delay. The reports of a large site would otherwise cause hundreds of entries
    /// a second, each with a sync on every member.
    Batched,
}

type ProposalOutcome = Result<Vec<Committed>, ProposeError>;

/// Commands of one proposer, which stay together.
struct Proposal {
    commands: Vec<Vec<u8>>,
    bytes: usize,
    answer: oneshot::Sender<ProposalOutcome>,
}

/// Submits commands to the log. Clones share it.
#[derive(Clone)]
pub(crate) struct Proposer {
    env: Env,
    immediate: mpsc::Sender<Proposal>,
    batched: mpsc::Sender<Proposal>,
}

impl Proposer {
    pub(crate) fn new(env: &Env, raft: Raft) -> Self {
        let (immediate, proposals) = mpsc::channel(QUEUE);
        env.spawn(run(raft.clone(), proposals));
        let (batched, proposals) = mpsc::channel(QUEUE);
        env.spawn(run_batched(env.clone(), raft, proposals));
        Self { env: env.clone(), immediate, batched }
    }

    /// Commits encoded commands, all in one entry. Returns one outcome for each.
    pub(crate) async fn propose(
        &self,
        commands: Vec<Vec<u8>>,
        urgency: Urgency,
    ) -> ProposalOutcome {
        let queue = match urgency {
            Urgency::Immediate => &self.immediate,
            Urgency::Batched => &self.batched,
        };
        let bytes = commands.iter().map(Vec::len).sum();
        let (answer, outcome) = oneshot::channel();
        let proposed = async {
            let proposal = Proposal { commands, bytes, answer };
            queue.send(proposal).await.map_err(|_| stopped())?;
            outcome.await.unwrap_or_else(|_| Err(stopped()))
        };
        let outcome = self.env.timeout(PROPOSE_TIMEOUT, proposed).await;
        outcome.unwrap_or_else(|_| {
            Err(ProposeError::Unknown(format!("no majority for {PROPOSE_TIMEOUT} ms")))
        })
    }
}

fn stopped() -> ProposeError {
    ProposeError::Stopped("it takes no more commands".to_owned())
}

async fn run(raft: Raft, mut proposals: mpsc::Receiver<Proposal>) {
    let mut in_flight = FuturesUnordered::new();
    let mut waiting = Vec::new();
    loop {
        tokio::select! {
            Some(()) = in_flight.next() => {}
            taken = proposals.recv_many(&mut waiting, ENTRY_COMMANDS_MAX),
                if in_flight.len() < IN_FLIGHT_MAX =>
            {
                if taken == 0 {
                    break;
                }
                drop_abandoned(&mut waiting);
                for entry in entries(&mut waiting) {
                    in_flight.push(write(raft.clone(), entry));
                }
            }
        }
    }
    while let Some(()) = in_flight.next().await {}
}

async fn run_batched(env: Env, raft: Raft, mut proposals: mpsc::Receiver<Proposal>) {
    while let Some(first) = proposals.recv().await {
        env.sleep(BATCH_DELAY).await;
        let mut waiting = vec![first];
        waiting.extend(std::iter::from_fn(|| proposals.try_recv().ok()).take(QUEUE));
        drop_abandoned(&mut waiting);
        let batch = futures::stream::iter(entries(&mut waiting));
        batch.for_each_concurrent(IN_FLIGHT_MAX, |entry| write(raft.clone(), entry)).await;
    }
}

/// A proposer that has timed out was given an unknown outcome, so its commands may be skipped.
fn drop_abandoned(waiting: &mut Vec<Proposal>) {
    waiting.retain(|proposal| !proposal.answer.is_closed());
}

/// Groups proposals, in order.
fn entries(waiting: &mut Vec<Proposal>) -> Vec<Vec<Proposal>> {
    let mut entries: Vec<Vec<Proposal>> = Vec::new();
    let mut commands = 0;
    let mut bytes = 0;
    for proposal in waiting.drain(..) {
        let fits = commands + proposal.commands.len() <= ENTRY_COMMANDS_MAX
            && bytes + proposal.bytes <= ENTRY_BYTES;
        if !fits || entries.is_empty() {
            entries.push(Vec::new());
            commands = 0;
            bytes = 0;
        }
        commands += proposal.commands.len();
        bytes += proposal.bytes;
        entries.last_mut().expect("one was pushed if there was none").push(proposal);
    }
    entries
}

/// Writes one entry, and sends the outcome to its proposers.
async fn write(raft: Raft, entry: Vec<Proposal>) {
    let payload = Payload::of_encoded(entry.iter().flat_map(|proposal| &proposal.commands));
    match Box::pin(raft.client_write(payload)).await {
        Ok(response) => answer(entry, response.data),
        Err(error) => {
            let error = outcome_of(error);
            for proposal in entry {
                // The receiver is gone if the proposer has timed out.
                let _ = proposal.answer.send(Err(error.clone()));
            }
        }
    }
}

fn answer(entry: Vec<Proposal>, answer: Answer) {
    let mut applied = match answer {
        Answer::Applied(applied) => applied.into_iter(),
        Answer::Nothing => Vec::new().into_iter(),
    };
    for proposal in entry {
        let own: Vec<Committed> = applied
            .by_ref()
            .take(proposal.commands.len())
            .map(|(reply, revision): (Reply, Revision)| Committed { reply, revision })
            .collect();
        let outcome = if own.len() == proposal.commands.len() {
            Ok(own)
        } else {
            Err(ProposeError::Unknown("the answer is lost".to_owned()))
        };
        let _ = proposal.answer.send(outcome);
    }
}

fn outcome_of(error: RaftError<Types, ClientWriteError<Types>>) -> ProposeError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(to)) => to.into(),
        RaftError::APIError(
            error @ (ClientWriteError::LogEntryDiscarded(_)
            | ClientWriteError::ChangeMembershipError(_)
            | ClientWriteError::PreconditionFailed(_)),
        ) => ProposeError::Unknown(error.to_string()),
        RaftError::Fatal(error) => ProposeError::Stopped(error.to_string()),
    }
}

/// Why a command was not answered, or a state not confirmed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No effect. Retry at the leader, or after a moment if none is known.
    #[error("this controller is not the leader")]
    NotLeader { leader: Option<(ControllerId, String)> },
    /// No effect.
    #[error("the disk of this controller's log is full")]
    DiskFull,
    /// No effect.
    #[error("this needs version {needs}, and the site has {has}")]
    TooNew { needs: ClusterVersion, has: ClusterVersion },
    /// The command may have been committed, or may still be.
    #[error("it is not known whether the change was committed: {0}")]
    Unknown(String),
    /// The member has stopped. Commands in flight may have been committed.
    #[error("the controller is stopping: {0}")]
    Stopped(String),
}

impl From<ForwardToLeader<Types>> for ProposeError {
    fn from(to: ForwardToLeader<Types>) -> Self {
        let leader = to.leader_id.zip(to.leader_node);
        let leader = leader.map(|(id, node)| (ControllerId(id), node.addr));
        Self::NotLeader { leader }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposal(commands: usize, bytes: usize) -> Proposal {
        let (answer, _) = oneshot::channel();
        Proposal { commands: vec![Vec::new(); commands], bytes, answer }
    }

    fn grouped(proposals: Vec<Proposal>) -> Vec<Vec<usize>> {
        let mut waiting = proposals;
        let grouped = entries(&mut waiting);
        assert!(waiting.is_empty());
        let commands = |entry: &Vec<Proposal>| entry.iter().map(|it| it.commands.len()).collect();
        grouped.iter().map(commands).collect()
    }

    #[test]
    fn queued_proposals_share_an_entry_up_to_a_limit() {
        assert_eq!(grouped(vec![proposal(1, 9), proposal(2, 9)]), [vec![1, 2]]);
        let many = vec![proposal(1, 0), proposal(ENTRY_COMMANDS_MAX, 0), proposal(1, 0)];
        assert_eq!(grouped(many), [vec![1], vec![ENTRY_COMMANDS_MAX], vec![1]]);
        let large = vec![proposal(1, 1), proposal(1, ENTRY_BYTES), proposal(1, 1)];
        assert_eq!(grouped(large), [vec![1], vec![1], vec![1]]);
        let alone = vec![proposal(1, 2 * ENTRY_BYTES), proposal(1, 1)];
        assert_eq!(grouped(alone), [vec![1], vec![1]]);
    }

    #[test]
    fn each_proposer_gets_the_answers_to_its_own_commands() {
        let (first, mut of_first) = oneshot::channel();
        let (second, mut of_second) = oneshot::channel();
        let of =
            |commands, answer| Proposal { commands: vec![Vec::new(); commands], bytes: 0, answer };
        let applied = (1..=3).map(|at| (Reply::Done, Revision(at))).collect();
        answer(vec![of(1, first), of(2, second)], Answer::Applied(applied));
        let revisions = |outcome: ProposalOutcome| -> Vec<u64> {
            outcome.unwrap().iter().map(|committed| committed.revision.0).collect()
        };
        assert_eq!(revisions(of_first.try_recv().unwrap()), [1]);
        assert_eq!(revisions(of_second.try_recv().unwrap()), [2, 3]);
    }

    #[test]
    fn answers_that_are_missing_are_unknown() {
        let (sender, mut receiver) = oneshot::channel();
        let proposal = Proposal { commands: vec![Vec::new(); 2], bytes: 0, answer: sender };
        answer(vec![proposal], Answer::Applied(vec![(Reply::Done, Revision(1))]));
        assert!(matches!(receiver.try_recv().unwrap(), Err(ProposeError::Unknown(_))));
    }
}
