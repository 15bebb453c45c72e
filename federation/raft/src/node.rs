//! A member of the group, as the rest of the controller uses it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use fabric_quic::env::Env;
use fabric_quic::lane::Lane;
use federation_state::command::{Command, Committed};
use federation_state::state::State;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, InitializeError, LinearizableReadError, RaftError};
use openraft::impls::BasicNode;
use openraft::{Instant as _, LogIdOptionExt, ReadPolicy};
use specs::codec::Message;
use specs::fault::Fault;
use specs::id::ControllerId;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::method::Method;
use tokio::sync::watch;

use crate::config::COMMAND_MAX_BYTES;
use crate::config::ElectionTimeout;
use crate::journal::store::Journals;
use crate::members::{self, Member};
use crate::propose::{ProposeError, Proposer, Urgency};
use crate::state_machine::Raft;
use crate::transport::member_calls::MemberCalls;
use crate::transport::serve::{MemberParts, Server};
use crate::wire::{WireLogId, WireVote, WireVoteRequest};

/// How long a leader may take to confirm that it leads.
const CONFIRM_TIMEOUT: Millis = Millis(5_000);
/// How long one change of the membership may take.
const CHANGE_TIMEOUT: Millis = Millis(5_000);
const TRANSFER_TIMEOUT_MIN: Millis = Millis(1_500);

/// One member's part in the group. Clones share it.
#[derive(Clone)]
pub struct RaftNode {
    pub(crate) inner: Arc<NodeInner>,
}

pub(crate) struct NodeInner {
    pub(crate) id: ControllerId,
    pub(crate) env: Env,
    pub(crate) raft: Raft,
    pub(crate) proposer: Proposer,
    pub(crate) server: Server,
    pub(crate) own: MemberParts,
    pub(crate) view: watch::Receiver<State>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) is_stopping: Arc<AtomicBool>,
    pub(crate) calls: MemberCalls,
    pub(crate) election_timeout: ElectionTimeout,
    pub(crate) changing: tokio::sync::Mutex<members::CaughtUpSince>,
}

/// The leader, as this member knows it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Leadership {
    pub term: u64,
    /// With its address.
    pub leader: Option<(ControllerId, String)>,
    /// True if it is this member. Another may have been elected since: see [`RaftNode::confirm`].
    pub own: bool,
}

/// The metrics of one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RaftMetricsView {
    pub term: u64,
    /// Index of the last entry in the log.
    pub last_log: u64,
    /// Index of the last entry that is known to be committed.
    pub committed: u64,
    /// Index of the last entry applied.
    pub applied: u64,
    /// Index of the last entry in the newest snapshot; zero without one.
    pub snapshot: u64,
    /// Index of the last purged entry; zero without one.
    pub purged: u64,
    /// Size of the newest snapshot, bytes.
    pub snapshot_bytes: u64,
    pub is_leader: bool,
    /// The log's disk is full.
    pub is_full: bool,
    /// The log was truncated at startup, and the member does not vote yet.
    pub is_abstaining: bool,
}

/// Why the group was not founded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FoundError {
    #[error("the group is founded already")]
    Founded,
    #[error("the controller is stopping: {0}")]
    Stopped(String),
}

impl RaftNode {
    /// The duration of the log's disk operation in progress; `None` while the disk is idle.
    #[must_use]
    pub fn disk_stalled_for(&self) -> Option<Duration> {
        self.inner.own.log.stalled_for()
    }

    /// True if this member has never stored an entry or a vote: the site is not founded yet, or
    /// this controller has not been added yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.inner.own.log.is_empty()
    }

    /// Founds the group with this member alone.
    ///
    /// # Errors
    /// The log is not empty, or the member has stopped.
    pub async fn found(&self, address: String) -> Result<(), FoundError> {
        let alone = BTreeMap::from([(self.inner.id.0, BasicNode::new(address))]);
        match self.inner.raft.initialize(alone).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(
                InitializeError::NotAllowed(_) | InitializeError::NotInMembers(_),
            )) => Err(FoundError::Founded),
            Err(error) => Err(FoundError::Stopped(error.to_string())),
        }
    }

    /// Commits a command.
    ///
    /// # Errors
    /// See [`ProposeError`]. Only [`ProposeError::NotLeader`], [`ProposeError::DiskFull`] and
    /// [`ProposeError::TooNew`] guarantee that the command had no effect.
    pub async fn propose(&self, command: Command) -> Result<Committed, ProposeError> {
        let outcome = self.propose_all(&[command]).await?.pop();
        outcome.ok_or_else(|| ProposeError::Unknown("the answer is lost".to_owned()))
    }

    /// Commits several commands in one entry, unless they are very large. They are applied one by
    /// one, in order, with no other command between them. Returns one outcome for each.
    ///
    /// # Errors
    /// As [`RaftNode::propose`], for all of them.
    pub async fn propose_all(&self, commands: &[Command]) -> Result<Vec<Committed>, ProposeError> {
        self.propose_with(commands, Urgency::Immediate).await
    }

    /// As [`RaftNode::propose_all`].
    pub async fn propose_with(
        &self,
        commands: &[Command],
        urgency: Urgency,
    ) -> Result<Vec<Committed>, ProposeError> {
        if self.inner.own.log.is_full() {
            return Err(ProposeError::DiskFull);
        }
        let has = self.inner.view.borrow().version;
        if let Some(needs) = commands.iter().map(Command::since).max().filter(|it| *it > has) {
            return Err(ProposeError::TooNew { needs, has });
        }
        let commands: Vec<Vec<u8>> = commands.iter().map(Message::encode).collect();
        if let Some(large) = commands.iter().find(|it| it.len() > COMMAND_MAX_BYTES) {
            let have = large.len();
            let max = COMMAND_MAX_BYTES;
            let why = format!("not proposed: a command of {have} bytes exceeds the limit of {max}");
            return Err(ProposeError::Unknown(why));
        }
        if commands.iter().map(Vec::len).sum::<usize>() > COMMAND_MAX_BYTES {
            let mut outcomes = Vec::new();
            for command in commands {
                outcomes.extend(self.inner.proposer.propose(vec![command], urgency).await?);
            }
            return Ok(outcomes);
        }
        let outcome = self.inner.proposer.propose(commands, urgency).await;
        match outcome {
            Err(ProposeError::Unknown(_)) if self.inner.own.log.is_full() => {
                Err(ProposeError::Unknown("the disk is full".to_owned()))
            }
            outcome => outcome,
        }
    }

    /// Confirms with a majority that this member leads, and then returns the state.
    ///
    /// # Errors
    /// See [`ProposeError`]. The call never has an effect.
    pub async fn confirm(&self) -> Result<State, ProposeError> {
        let confirmed = Box::pin(self.inner.raft.ensure_linearizable(ReadPolicy::ReadIndex));
        let Ok(confirmed) = self.inner.env.timeout(CONFIRM_TIMEOUT, confirmed).await else {
            return Err(ProposeError::NotLeader { leader: None });
        };
        match confirmed {
            Ok(_) => Ok(self.state()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => Err(to.into()),
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(ProposeError::NotLeader { leader: None })
            }
            Err(RaftError::Fatal(error)) => Err(ProposeError::Stopped(error.to_string())),
        }
    }

    /// The locally applied state. It may be stale.
    #[must_use]
    pub fn state(&self) -> State {
        self.inner.view.borrow().clone()
    }

    /// Reads the applied state without a copy. `read` must be quick: nothing is applied meanwhile.
    pub fn inspect<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.inner.view.borrow())
    }

    /// The version of the applied state.
    #[must_use]
    pub fn version(&self) -> ClusterVersion {
        self.inner.view.borrow().version
    }

    /// This member's copies of the audit log and of the usage journal.
    pub fn journals(&self) -> &Journals {
        &self.inner.own.journals
    }

    /// A watch of the current leader.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// The members of the group, learners too.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        members::members(&self.inner.raft)
    }

    /// Makes the next change towards the wanted membership, and returns once it is committed. Does
    /// nothing on a follower or while a change is in progress, so call it repeatedly. A leader that
    /// is not wanted removes itself last and steps down.
    ///
    /// # Errors
    /// The change was refused, or not committed in time. Call it again.
    pub async fn reconcile_members(
        &self,
        wanted: BTreeMap<ControllerId, String>,
    ) -> Result<(), ProposeError> {
        let Ok(mut close) = self.inner.changing.try_lock() else { return Ok(()) };
        let unfit = self.unfit_learners().await;
        let now = self.inner.env.clock.now();
        let step = members::reconcile(&self.inner.raft, &wanted, &unfit, &mut close, now);
        let step = Box::pin(step);
        match self.inner.env.timeout(CHANGE_TIMEOUT, step).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to)))) => Err(to.into()),
            Ok(Err(RaftError::APIError(
                error @ (ClientWriteError::LogEntryDiscarded(_)
                | ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_)),
            ))) => Err(ProposeError::Unknown(error.to_string())),
            Ok(Err(RaftError::Fatal(error))) => Err(ProposeError::Stopped(error.to_string())),
            Err(elapsed) => Err(ProposeError::Unknown(elapsed.to_string())),
        }
    }

    /// Answers a call of the Raft plane from another member.
    ///
    /// # Errors
    /// The call is malformed, or the member has stopped.
    pub async fn handle_call(&self, method: Method, body: Bytes) -> Result<Bytes, Fault> {
        Box::pin(self.inner.server.call(method, &body)).await
    }

    /// Serves a lane for [`Method::RaftAppend`] from another member until it ends.
    pub async fn handle_lane(&self, lane: Lane) {
        self.inner.server.lane(lane).await;
    }

    #[must_use]
    pub fn metrics(&self) -> RaftMetricsView {
        let raft = self.inner.raft.metrics();
        let raft = raft.borrow_watched();
        RaftMetricsView {
            term: raft.current_term,
            last_log: raft.last_log_index.unwrap_or(0),
            committed: raft.local_committed.index().unwrap_or(0),
            applied: raft.last_applied.index().unwrap_or(0),
            snapshot: raft.snapshot.index().unwrap_or(0),
            purged: raft.purged.index().unwrap_or(0),
            snapshot_bytes: self.inner.own.snapshots.latest().map_or(0, |latest| latest.bytes),
            is_leader: raft.state.is_leader(),
            is_full: self.inner.own.log.is_full(),
            is_abstaining: !self.inner.own.abstention.is_over(),
        }
    }

    /// Transfers leadership if this member leads and another can, then stops and seals the log.
    pub async fn shutdown(&self) {
        self.inner.is_stopping.store(true, Ordering::Relaxed);
        self.hand_over().await;
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "cannot stop Raft cleanly; continuing the shutdown");
        }
        let log = self.inner.own.log.clone();
        match self.inner.own.snapshots.off_thread(move || log.close()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(
                %error,
                "cannot seal the Raft log; the next start will recover it as after a crash"
            ),
            Err(error) => tracing::error!(
                %error,
                "cannot seal the Raft log; the next start will recover it as after a crash"
            ),
        }
    }

    /// Transfers leadership to the most up-to-date other voter, if this member leads.
    pub async fn hand_over(&self) {
        let others = self.members();
        let last = self.metrics().last_log;
        let own = others.iter().any(|member| member.leader && member.id == self.inner.id);
        let best = others
            .iter()
            .filter(|it| it.id != self.inner.id && it.unfit_to_lead(last).is_none())
            .max_by_key(|member| member.matched);
        if let (true, Some(best)) = (own, best)
            && self.transfer(best.id).await.is_none()
        {
            tracing::info!(to = %best.id, "no other controller has taken over in time");
        }
    }

    /// Transfers leadership to `to`, if this member leads. Returns the new leader if it is another
    /// member. If the transfer times out, the group holds an election, which this member may win
    /// again.
    pub async fn transfer(&self, to: ControllerId) -> Option<ControllerId> {
        let before = self.leadership().borrow().clone();
        if self.inner.raft.trigger().transfer_leader(to.0).await.is_err() {
            return None;
        }
        let own = self.inner.id;
        let other = self.await_leader(|now| now.leader.as_ref().is_some_and(|(id, _)| *id != own));
        if let Some(id) = other.await {
            return Some(id);
        }
        if !before.own || self.inner.is_stopping.load(Ordering::Relaxed) {
            return None;
        }
        self.resign(before.term, to).await;
        let elected = self.await_leader(|now| now.term > before.term && now.leader.is_some());
        elected.await.filter(|id| *id != own)
    }

    #[must_use]
    pub fn election_timeout(&self) -> ElectionTimeout {
        self.inner.election_timeout
    }

    /// How long a leader waits for a transfer, and for an election after it has resigned.
    fn transfer_timeout(&self) -> Millis {
        self.election_timeout().longest().max(TRANSFER_TIMEOUT_MIN)
    }

    /// Waits until `wanted` accepts the leadership, and returns the leader; `None` after a timeout.
    async fn await_leader(&self, wanted: impl Fn(&Leadership) -> bool) -> Option<ControllerId> {
        let mut leadership = self.leadership();
        let known = leadership.wait_for(|now| wanted(now));
        let known = self.inner.env.timeout(self.transfer_timeout(), known).await.ok()?.ok()?;
        known.leader.as_ref().map(|(id, _)| *id)
    }

    /// Steps down after a failed transfer. During a transfer, the leader neither proposes nor sends
    /// heartbeats. To end that, this member votes for `to` in the next term, although `to` does not
    /// campaign. That is as safe as an election whose messages are lost. In the term after that, the
    /// group elects a fit member.
    async fn resign(&self, term: u64, to: ControllerId) {
        let vote = WireVote { term: term + 1, member: to.0, committed: false };
        // The claimed log is longer than any other, so the vote is granted.
        let last = Some(WireLogId { term: term + 1, index: u64::MAX });
        let request = WireVoteRequest { vote, last, is_transfer: true };
        let own = self.inner.raft.metrics().borrow_watched().vote;
        // The vote waits for the disk, and a stalled disk may be the reason for the transfer.
        let voted = Box::pin(self.inner.raft.vote(request.for_voter(own)));
        match self.inner.env.timeout(self.transfer_timeout(), voted).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::warn!(
                %error,
                "cannot step down after a failed leadership transfer; the site may accept no \
                 changes until another leader is elected"
            ),
            Err(_) => tracing::warn!(
                "timed out stepping down after a failed leadership transfer; the site may accept \
                 no changes until another leader is elected"
            ),
        }
    }

    /// Disables voting and campaigning while another process holds this member's place.
    pub fn set_displaced(&self, is_displaced: bool) {
        let guard = &self.inner.own.abstention;
        guard.set_displaced(is_displaced);
        self.inner.raft.runtime_config().elect(guard.may_campaign());
    }

    /// The time since this member last accepted entries from a leader, or was acknowledged by a
    /// majority as the leader. `None` if neither has happened.
    #[must_use]
    pub fn heard(&self) -> Option<Millis> {
        let acknowledged = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.last_quorum_acked.map(|at| at.elapsed())
        };
        let as_leader = acknowledged.and_then(|span| u64::try_from(span.as_millis()).ok());
        let as_follower = self.inner.server.heard(self.inner.env.clock.now());
        as_leader.map(Millis).into_iter().chain(as_follower).min()
    }
}
