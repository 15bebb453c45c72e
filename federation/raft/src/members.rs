//! Reconciles the Raft membership with the controllers in the state, one safe step at a time.
//!
//! ```text
//!   wanted, unknown ─▶ learner ─▶ caught up ─▶ voter ─▶ no longer wanted ─▶ gone
//! ```

use std::collections::{BTreeMap, BTreeSet};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers, Instant as _, LogIdOptionExt, Precondition, RaftMetrics};
use specs::id::ControllerId;
use specs::unit::{Instant, Millis};

use crate::state_machine::Raft;
use crate::types::{LogId, Types};

/// A learner this close to the end of the log may vote: it catches up within a moment.
const PROMOTE_LAG: u64 = 1_000;
/// It must have been that close for this long, which excludes a member that flaps or cannot keep
/// up.
const PROMOTE_STABLE: Millis = Millis(1_000);
/// A member that has answered its leader within this span counts as reachable: many heartbeats.
pub const REACHABLE_SPAN: Millis = Millis(3_000);

/// Entries that a member may lack and still take over within a moment.
const TRANSFER_LAG_MAX: u64 = 10_000;

/// A member of the group, as this one knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub id: ControllerId,
    pub address: String,
    pub voter: bool,
    /// The last index that is known to be replicated to it. Only the leader knows it; zero
    /// elsewhere.
    pub matched: u64,
    pub leader: bool,
    /// Since it last answered this leader; known to the leader only.
    pub heard: Option<Millis>,
}

impl Member {
    /// True if it has recently answered the leader. Only meaningful on the leader.
    #[must_use]
    pub fn is_reachable(&self) -> bool {
        self.heard.is_some_and(|span| span <= REACHABLE_SPAN)
    }

    /// Why this member cannot become the leader now. `last` is the index of the leader's last
    /// entry.
    #[must_use]
    pub fn unfit_to_lead(&self, last: u64) -> Option<String> {
        if !self.voter {
            Some("it does not vote yet".to_owned())
        } else if !self.is_reachable() {
            Some("it does not answer".to_owned())
        } else if self.matched + TRANSFER_LAG_MAX < last {
            Some(format!("it lacks {} entries of the log", last - self.matched))
        } else {
            None
        }
    }
}

/// The voters without one of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MembersWithout {
    pub voters: usize,
    pub reachable: usize,
    /// A majority.
    pub needed: usize,
}

impl MembersWithout {
    /// The voters that would remain without `id`. `members` must be the leader's view.
    #[must_use]
    pub fn of(members: &[Member], id: ControllerId) -> Self {
        let left: Vec<&Member> =
            members.iter().filter(|member| member.voter && member.id != id).collect();
        let reachable = left.iter().filter(|member| member.is_reachable()).count();
        Self { voters: left.len(), reachable, needed: left.len() / 2 + 1 }
    }

    #[must_use]
    pub fn can_agree(self) -> bool {
        self.reachable >= self.needed
    }
}

/// Since when each learner is seen to be close to the end of the log.
#[derive(Debug, Default)]
pub(crate) struct CaughtUpSince(BTreeMap<u64, Instant>);

impl CaughtUpSince {
    /// Records which learners are close now, and returns the ones that have been close for long
    /// enough.
    fn stable(&mut self, close: &BTreeSet<u64>, now: Instant) -> BTreeSet<u64> {
        self.0.retain(|id, _| close.contains(id));
        for id in close {
            self.0.entry(*id).or_insert(now);
        }
        let stable = self.0.iter().filter(|(_, since)| now.since(**since) >= PROMOTE_STABLE);
        stable.map(|(id, _)| *id).collect()
    }
}

/// The next change towards the wanted membership.
#[derive(Debug, Clone, PartialEq)]
struct MembershipStep {
    change: ChangeMembers<u64, BasicNode>,
    why: &'static str,
}

pub(crate) fn members(raft: &Raft) -> Vec<Member> {
    let metrics = raft.metrics().borrow_watched().clone();
    let membership = metrics.membership_config.membership();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let members = membership.nodes().map(|(id, node)| Member {
        id: ControllerId(*id),
        address: node.addr.clone(),
        voter: voters.contains(id),
        matched: matched(&metrics, *id),
        leader: metrics.current_leader == Some(*id),
        heard: heard(&metrics, *id),
    });
    members.collect()
}

/// Makes the next change, if one is needed and none is in progress.
pub(crate) async fn reconcile(
    raft: &Raft,
    wanted: &BTreeMap<ControllerId, String>,
    unfit: &[ControllerId],
    close: &mut CaughtUpSince,
    now: Instant,
) -> Result<(), RaftError<Types, ClientWriteError<Types>>> {
    let metrics = raft.metrics().borrow_watched().clone();
    if !metrics.state.is_leader()
        || metrics.membership_config != metrics.committed_membership_config
    {
        return Ok(());
    }
    let mut learners = close_learners(&metrics);
    learners.retain(|id| !unfit.contains(&ControllerId(*id)));
    let stable = close.stable(&learners, now);
    let Some(MembershipStep { change, why }) = next_step(&metrics, wanted, &stable) else {
        return Ok(());
    };
    tracing::info!(%change, why, "the group's membership changes");
    // The step is only valid for the membership from which it was computed.
    let last_membership_log_id = *metrics.membership_config.log_id();
    let precondition = Precondition::LastMembershipLogId { last_membership_log_id };
    raft.change_membership_if(change, false, [precondition]).await.map(drop)
}

fn matched(metrics: &RaftMetrics<Types>, id: u64) -> u64 {
    if id == metrics.id {
        return metrics.last_log_index.filter(|_| metrics.state.is_leader()).unwrap_or(0);
    }
    let replication = metrics.replication.as_ref();
    let upto: Option<LogId> = replication.and_then(|all| all.get(&id).copied().flatten());
    upto.index().unwrap_or(0)
}

/// The time since a member last answered this leader; zero for the leader itself.
fn heard(metrics: &RaftMetrics<Types>, id: u64) -> Option<Millis> {
    if !metrics.state.is_leader() {
        return None;
    }
    if id == metrics.id {
        return Some(Millis::ZERO);
    }
    let acknowledged = metrics.heartbeat.as_ref()?.get(&id).copied().flatten()?;
    u64::try_from(acknowledged.elapsed().as_millis()).ok().map(Millis)
}

/// Learners that have almost all of the log and answer.
fn close_learners(metrics: &RaftMetrics<Types>) -> BTreeSet<u64> {
    let last = metrics.last_log_index.unwrap_or(0);
    let close = metrics.membership_config.membership().non_write_voter_ids().filter(|id| {
        let upto = matched(metrics, *id);
        let answers = heard(metrics, *id).is_some_and(|span| span <= REACHABLE_SPAN);
        answers && upto > 0 && upto + PROMOTE_LAG >= last
    });
    close.collect()
}

fn next_step(
    metrics: &RaftMetrics<Types>,
    wanted: &BTreeMap<ControllerId, String>,
    stable: &BTreeSet<u64>,
) -> Option<MembershipStep> {
    let membership = metrics.membership_config.membership();
    if membership.get_joint_config().len() > 1 {
        // A leader failed between the two phases of a joint change.
        let change = ChangeMembers::AddVoterIds(BTreeSet::new());
        return Some(MembershipStep { change, why: "to finish a change" });
    }
    let nodes: BTreeMap<u64, &BasicNode> =
        membership.nodes().map(|(id, node)| (*id, node)).collect();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let fresh: BTreeMap<u64, BasicNode> = wanted
        .iter()
        .filter(|(id, address)| nodes.get(&id.0).is_none_or(|node| node.addr != **address))
        .map(|(id, address)| (id.0, BasicNode::new(address)))
        .collect();
    if !fresh.is_empty() {
        let change = ChangeMembers::SetNodes(fresh);
        return Some(MembershipStep { change, why: "to learn of controllers and their addresses" });
    }
    let wanted: BTreeSet<u64> = wanted.keys().map(|id| id.0).collect();
    let gone: BTreeSet<u64> =
        nodes.keys().copied().filter(|id| !voters.contains(id) && !wanted.contains(id)).collect();
    if !gone.is_empty() {
        let change = ChangeMembers::RemoveNodes(gone);
        return Some(MembershipStep { change, why: "to forget learners" });
    }
    let ready: BTreeSet<u64> =
        stable.iter().copied().filter(|id| nodes.contains_key(id) && wanted.contains(id)).collect();
    if !ready.is_empty() {
        let change = ChangeMembers::AddVoterIds(ready);
        return Some(MembershipStep { change, why: "to let those vote who have caught up" });
    }
    let unwanted: BTreeSet<u64> = voters.difference(&wanted).copied().collect();
    if unwanted.is_empty() || unwanted == voters {
        return None;
    }
    Some(MembershipStep { change: ChangeMembers::RemoveVoters(unwanted), why: "to remove voters" })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, voter: bool, heard: Option<u64>) -> Member {
        let id = ControllerId(id);
        let address = String::new();
        Member { id, address, voter, matched: 0, leader: id.0 == 1, heard: heard.map(Millis) }
    }

    #[test]
    fn a_voter_is_removable_only_if_the_rest_has_a_reachable_majority() {
        let near = Some(0);
        let far = Some(60_000);
        let three = |third| [member(1, true, near), member(2, true, near), member(3, true, third)];
        let can =
            |members: &[Member], id| MembersWithout::of(members, ControllerId(id)).can_agree();
        assert!(can(&three(near), 2) && can(&three(near), 3));
        assert!(can(&three(far), 3), "the dead one may go");
        assert!(!can(&three(far), 2) && !can(&three(None), 1), "one of two is no majority");
        let two = [member(1, true, near), member(2, true, near), member(3, false, far)];
        assert!(can(&two, 2) && can(&two, 3), "a learner does not count");
        let left = MembersWithout::of(&three(far), ControllerId(2));
        assert_eq!((left.voters, left.reachable, left.needed), (2, 1, 2));
    }

    #[test]
    fn only_a_reachable_voter_with_nearly_the_whole_log_may_lead() {
        let with = |matched| Member { matched, ..member(2, true, Some(10)) };
        let last = 100_000;
        assert_eq!(with(last).unfit_to_lead(last), None);
        assert_eq!(with(last - TRANSFER_LAG_MAX).unfit_to_lead(last), None);
        assert!(with(0).unfit_to_lead(last).is_some_and(|why| why.contains("lacks 100000")));
        assert!(member(2, true, Some(60_000)).unfit_to_lead(0).is_some());
        assert!(member(2, false, Some(0)).unfit_to_lead(0).is_some());
    }

    #[test]
    fn a_learner_must_stay_close_for_a_while() {
        let mut close = CaughtUpSince::default();
        let both = BTreeSet::from([4, 5]);
        let one = BTreeSet::from([5]);
        let at = |millis| Instant::default().after(Millis(millis));
        assert!(close.stable(&both, at(0)).is_empty());
        assert!(close.stable(&one, at(900)).is_empty());
        assert_eq!(close.stable(&both, at(1_000)), one, "4 was away in between");
        assert_eq!(close.stable(&both, at(2_000)), both);
    }
}
