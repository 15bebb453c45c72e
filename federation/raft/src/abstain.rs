//! A member whose log was truncated at startup does not vote until it has caught up.
//!
//! The truncated part is usually a write that was never acknowledged. But it is indistinguishable
//! from corruption of the last durable write. In that case the member has lost entries that it
//! acknowledged, and its vote could elect a leader that never had them. So the member abstains
//! until its log is
//!
//! * (a) at least as long as a leader's log was when the member queried it, after its start; or
//! * (b) at least as long as the log of *every* other voter was when queried.
//!
//! Logs compare as in Raft, by the term of the last entry and then by its index. Once all others
//! have answered, the member also votes for candidates whose log is at least as long as the longest
//! answer.
//!
//! # Why this is enough
//! Let `e` be a committed entry of term `t` that the member acknowledged and lost. The member's
//! vote is not lost, so it is of term `t` or later.
//!
//! * (a) Only a leader whose vote is not below the member's counts, and it has `e`. A log that is
//!   at least as long has `e` too: with an equal last term both have the same prefix, and a later
//!   term was started by a leader that had `e`. The member requests the last entry, not the commit
//!   index: its acknowledgement of `e` may still be in flight to a leader that has not committed
//!   `e`.
//! * (b) `e` is on a majority, and so on another voter, whose log is at least as long as `e`.
//!
//! # Invariants
//! * The marker `cut-log` is durable before the log is opened: opening removes the torn end, and a
//!   second start would not see it.
//! * A vote is written twice, the second time once the first is durable, so that a truncation
//!   cannot remove it.
//! * "Every other voter" includes the voters that the others report: the truncated part may have
//!   held a membership change.
//! * A newer answer replaces an older one, which may name entries that its sender has lost since.
//! * The log is synced before the marker is removed.
//!
//! Not covered: a damaged sector that the last two batches share may hold both copies of a vote.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fabric_quic::env::Env;
use fabric_quic::pool::CONTROL;
use federation_wal::Disk;
use futures::future::join_all;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use specs::codec::Message;
use specs::unit::Millis;
use specs::version::Versions;
use specs::wire::method::Method;

use crate::log::marker;
use crate::log::store::LogStore;
use crate::snapshot::Snapshots;
use crate::state_machine::Raft;
use crate::transport::links::Links;
use crate::types::{LogId, Membership, Types, Vote};
use crate::version_gate::BUILD;
use crate::wire::{TailRequest, TailResponse, get_id, put_id};

/// The interval at which the other voters are queried.
const QUERY_INTERVAL: Millis = Millis(200);
/// The timeout of one query.
const QUERY_TIMEOUT: Millis = Millis(1_000);
/// The interval at which the member logs which voters it still waits for.
const REMIND_INTERVAL: Millis = Millis(30_000);

/// The candidates for which a member may vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum VotePolicy {
    /// Any candidate: the log is complete.
    Any,
    /// No candidate.
    Abstain,
    /// Candidates whose log ends here or later.
    From(Option<LogId>),
}

/// Decides whether this member votes.
pub(crate) struct VoteGuard {
    policy: Mutex<VotePolicy>,
    /// Another process, which runs from a copy of this directory, holds this member's place in the
    /// group.
    is_displaced: AtomicBool,
}

/// The vote and the end of the log, as another voter has reported them.
#[derive(Debug, Clone)]
struct Tail {
    vote: Vote,
    last: Option<LogId>,
    leads: bool,
    voters: BTreeMap<u64, String>,
}

/// This member's own state.
struct OwnTail {
    vote: Vote,
    last: Option<LogId>,
    voters: BTreeMap<u64, String>,
}

/// The answers of the other voters since this member's start.
#[derive(Default)]
struct PeerTails {
    /// The newest answer of each. An older one may name entries that were lost unacknowledged.
    tails: BTreeMap<u64, Tail>,
    /// The end of a leader's log when it was queried.
    target: Option<Option<LogId>>,
}

impl PeerTails {
    fn record(&mut self, id: u64, own: &OwnTail, tail: Tail) {
        // A leader of an older term may not have what this member acknowledged since.
        if tail.leads && tail.vote >= own.vote && self.target.is_none() {
            self.target = Some(tail.last);
        }
        self.tails.insert(id, tail);
    }

    /// All other voters in this member's membership or in a reported one: a membership change may
    /// have been truncated.
    fn others(&self, id: u64, own: &OwnTail) -> BTreeMap<u64, String> {
        let reported = self.tails.values().flat_map(|tail| &tail.voters);
        let all = reported.chain(&own.voters).filter(|(other, _)| **other != id);
        all.map(|(other, address)| (*other, address.clone())).collect()
    }

    fn policy(&self, id: u64, own: &OwnTail) -> VotePolicy {
        if self.target.is_some_and(|target| own.last >= target) {
            return VotePolicy::Any;
        }
        let others = self.others(id, own);
        if !others.keys().all(|other| self.tails.contains_key(other)) {
            return VotePolicy::Abstain;
        }
        let floor = others.keys().filter_map(|other| self.tails[other].last).max();
        if own.last >= floor { VotePolicy::Any } else { VotePolicy::From(floor) }
    }
}

impl VoteGuard {
    pub(crate) fn new(is_cut: bool) -> Self {
        let policy = if is_cut { VotePolicy::Abstain } else { VotePolicy::Any };
        Self { policy: Mutex::new(policy), is_displaced: AtomicBool::new(false) }
    }

    pub(crate) fn is_over(&self) -> bool {
        *self.policy.lock() == VotePolicy::Any
    }

    pub(crate) fn set_displaced(&self, is_displaced: bool) {
        self.is_displaced.store(is_displaced, Ordering::Relaxed);
    }

    fn is_displaced(&self) -> bool {
        self.is_displaced.load(Ordering::Relaxed)
    }

    /// True if this member may be a candidate.
    pub(crate) fn may_campaign(&self) -> bool {
        self.is_over() && !self.is_displaced()
    }

    /// True if this member may vote for a candidate whose log ends at `candidate`.
    pub(crate) fn allows(&self, candidate: Option<LogId>) -> bool {
        if self.is_displaced() {
            return false;
        }
        match *self.policy.lock() {
            VotePolicy::Any => true,
            VotePolicy::Abstain => false,
            VotePolicy::From(floor) => candidate >= floor,
        }
    }
}

/// The answer to a [`TailRequest`], from a member with a truncated log or from a leader that checks
/// versions.
pub(crate) fn tail_of(
    metrics: &RaftMetrics<Types>,
    last: Option<LogId>,
    known: Versions,
) -> TailResponse {
    let membership = metrics.membership_config.membership();
    TailResponse {
        vote: (&metrics.vote).into(),
        last: put_id(last.as_ref()),
        leads: metrics.state.is_leader(),
        membership: membership.into(),
        oldest: known.oldest,
        newest: known.newest,
        build: BUILD.to_owned(),
    }
}

fn voters(membership: &Membership) -> BTreeMap<u64, String> {
    let voters = membership.voter_ids().map(|id| (id, membership.get_node(&id)));
    voters.map(|(id, node)| (id, node.map(|node| node.addr.clone()).unwrap_or_default())).collect()
}

/// The task that ends a member's abstention.
pub(crate) struct TailRecovery {
    pub(crate) id: u64,
    pub(crate) links: Links,
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) snapshots: Arc<Snapshots>,
    /// The log's directory.
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) abstention: Arc<VoteGuard>,
}

impl TailRecovery {
    /// Queries the other voters until the log is complete or the member has stopped.
    pub(crate) async fn run(self) {
        let env = self.links.env().clone();
        let mut answers = PeerTails::default();
        let mut remind_at = env.clock.now().after(REMIND_INTERVAL);
        loop {
            let own = self.own();
            if self.raft.metrics().borrow_watched().running_state.is_err() {
                return;
            }
            self.query(&env, &own, &mut answers).await;
            let policy = answers.policy(self.id, &self.own());
            if policy == VotePolicy::Any {
                match self.finish().await {
                    Ok(()) => return,
                    Err(error) => tracing::warn!(
                        %error,
                        "cannot record that the Raft log is complete again; this controller does \
                         not vote until a retry succeeds"
                    ),
                }
            } else {
                *self.abstention.policy.lock() = policy;
            }
            if env.clock.now() >= remind_at {
                remind_at = env.clock.now().after(REMIND_INTERVAL);
                self.remind(&answers, &own);
            }
            env.sleep(QUERY_INTERVAL).await;
        }
    }

    fn own(&self) -> OwnTail {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let vote = self.log.vote().unwrap_or(metrics.vote);
        let voters = voters(metrics.membership_config.membership());
        OwnTail { vote, last: self.log.last(), voters }
    }

    async fn query(&self, env: &Env, own: &OwnTail, answers: &mut PeerTails) {
        let others = answers.others(self.id, own);
        let queries = others.into_iter().map(|(id, address)| async move {
            self.links.learn(id, &address);
            let answer = self.links.call(
                id,
                CONTROL,
                Method::RaftTail,
                TailRequest {}.encode(),
                QUERY_TIMEOUT,
            );
            (id, env.timeout(QUERY_TIMEOUT, answer).await)
        });
        for (id, answer) in join_all(queries).await {
            let Ok(Ok(answer)) = answer else { continue };
            let Ok(answer) = TailResponse::decode(&answer) else { continue };
            let Ok(membership) = Membership::try_from(answer.membership) else { continue };
            let vote = answer.vote.into();
            let last = get_id(answer.last);
            let tail = Tail { vote, last, leads: answer.leads, voters: voters(&membership) };
            answers.record(id, own, tail);
        }
    }

    /// Syncs the log, removes the marker and enables voting.
    async fn finish(&self) -> io::Result<()> {
        self.log.barrier().await?;
        let disk = self.disk.clone();
        self.snapshots.off_thread(move || marker::clear(disk.as_ref(), marker::CUT)).await??;
        *self.abstention.policy.lock() = VotePolicy::Any;
        self.raft.runtime_config().elect(self.abstention.may_campaign());
        tracing::info!("the log is whole again; this controller votes as ever");
        Ok(())
    }

    fn remind(&self, answers: &PeerTails, own: &OwnTail) {
        let others = answers.others(self.id, own);
        let silent: Vec<&u64> =
            others.keys().filter(|id| !answers.tails.contains_key(id)).collect();
        tracing::warn!(
            not_heard = ?silent,
            "this controller does not vote: its Raft log was truncated at startup, and it has \
             neither caught up with a leader nor reached all other voters; start the missing \
             voters or, if they are permanently lost, stop this controller and run `federation \
             serve --accept-cut-log` once"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::CommittedLeaderId;

    fn at(term: u64, index: u64) -> Option<LogId> {
        Some(LogId::new(CommittedLeaderId::new(term), index))
    }

    fn three() -> BTreeMap<u64, String> {
        (1..=3).map(|id| (id, String::new())).collect()
    }

    fn own(last: Option<LogId>) -> OwnTail {
        OwnTail { vote: Vote::new_committed(3, 2), last, voters: three() }
    }

    fn tail(last: Option<LogId>, leader_of: Option<u64>) -> Tail {
        let vote = Vote::new_committed(leader_of.unwrap_or(1), 2);
        Tail { vote, last, leads: leader_of.is_some(), voters: three() }
    }

    #[test]
    fn one_answer_of_two_voters_is_not_enough() {
        let mut answers = PeerTails::default();
        assert_eq!(answers.policy(1, &own(at(3, 9))), VotePolicy::Abstain);
        answers.record(2, &own(at(3, 9)), tail(at(3, 5), None));
        assert_eq!(answers.policy(1, &own(at(3, 9))), VotePolicy::Abstain);
        answers.record(3, &own(at(3, 9)), tail(at(3, 9), None));
        assert_eq!(answers.policy(1, &own(at(3, 9))), VotePolicy::Any);
    }

    #[test]
    fn a_lagging_member_votes_only_for_logs_as_long_as_the_longest() {
        let mut answers = PeerTails::default();
        let mine = own(at(3, 8));
        answers.record(2, &mine, tail(at(3, 9), None));
        answers.record(3, &mine, tail(at(3, 7), None));
        assert_eq!(answers.policy(1, &mine), VotePolicy::From(at(3, 9)));
        let abstention = VoteGuard::new(true);
        assert!(!abstention.allows(at(9, 9)));
        *abstention.policy.lock() = answers.policy(1, &mine);
        assert!(!abstention.allows(at(3, 8)) && abstention.allows(at(3, 9)));
        assert_eq!(answers.policy(1, &own(at(3, 9))), VotePolicy::Any);
    }

    #[test]
    fn a_leader_alone_is_enough_unless_its_term_is_old() {
        let mut answers = PeerTails::default();
        answers.record(2, &own(at(3, 8)), tail(at(2, 20), Some(2)));
        assert_eq!(answers.policy(1, &own(at(3, 8))), VotePolicy::Abstain);
        answers.record(2, &own(at(3, 8)), tail(at(3, 9), Some(3)));
        assert_eq!(answers.policy(1, &own(at(3, 8))), VotePolicy::Abstain);
        assert_eq!(answers.policy(1, &own(at(3, 9))), VotePolicy::Any);
    }

    #[test]
    fn voters_reported_by_another_member_must_answer_too() {
        let mut answers = PeerTails::default();
        let mine = own(at(3, 8));
        let mut knows_more = tail(at(3, 8), None);
        knows_more.voters.insert(4, "d:1".to_owned());
        answers.record(2, &mine, knows_more);
        answers.record(3, &mine, tail(at(3, 8), None));
        assert_eq!(answers.policy(1, &mine), VotePolicy::Abstain);
        answers.record(4, &mine, tail(at(3, 9), None));
        assert_eq!(answers.policy(1, &mine), VotePolicy::From(at(3, 9)));
    }

    #[test]
    fn a_single_member_votes_at_once() {
        let alone = OwnTail { voters: [(1, String::new())].into(), ..own(at(3, 8)) };
        assert_eq!(PeerTails::default().policy(1, &alone), VotePolicy::Any);
    }
}
