//! Heartbeats of nodes and peers. They never enter the log; only suspicions and reclaims do.
//!
//! Each report carries a question number, and acknowledges the last answer that its sender
//! received. A sender is *heard* only through such an acknowledgement, which proves that messages
//! arrive in both directions.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::state::Node;
use federation_state::state::table::Table;
use specs::id::{HeartbeatSeq, Incarnation, NodeId};
use specs::unit::Instant;

/// Most questions that are remembered until their answers are acknowledged.
const QUESTIONS_MAX: usize = 32;

/// When a question arrived. The network may deliver it more than once.
#[derive(Debug, Clone, Copy)]
struct QuestionArrival {
    first: Instant,
    last: Instant,
}

/// The heartbeat of one node or peer.
#[derive(Debug, Clone, Default)]
pub(crate) struct HeartbeatTracker {
    questions: BTreeMap<HeartbeatSeq, QuestionArrival>,
    /// The latest question whose answer was acknowledged.
    answered: HeartbeatSeq,
    /// The latest arrival of a question whose answer was acknowledged.
    heard: Option<Instant>,
    /// The sender was not expected to report before this.
    expected_from: Instant,
}

impl HeartbeatTracker {
    /// Records a question that acknowledges the answer to `answered`. Returns true if that advances
    /// the time at which the sender was heard.
    pub(crate) fn record(
        &mut self,
        now: Instant,
        question: HeartbeatSeq,
        answered: HeartbeatSeq,
    ) -> bool {
        let before = self.heard;
        if let Some(&arrival) = self.questions.get(&answered) {
            self.heard = self.heard.max(Some(arrival.last));
            self.answered = self.answered.max(answered);
            self.questions = self.questions.split_off(&answered);
        }
        let arrival = QuestionArrival { first: now, last: now };
        self.questions.entry(question).or_insert(arrival).last = now;
        while self.questions.len() > QUESTIONS_MAX {
            self.questions.pop_first();
        }
        self.heard > before
    }

    /// Counts the sender's silence from now.
    pub(crate) fn expect_from(&mut self, now: Instant) {
        self.expected_from = now;
    }

    /// When an acknowledged question first arrived, which is not later than its answer was sent.
    /// None for a forgotten question, because a late duplicate of it proves nothing.
    pub(crate) fn first_arrival(&self, answered: HeartbeatSeq) -> Option<Instant> {
        let arrival = self.questions.get(&answered).filter(|_| answered >= self.answered);
        arrival.map(|arrival| arrival.first)
    }

    /// Forgets the questions of an earlier incarnation.
    pub(crate) fn reset(&mut self) {
        self.questions.clear();
        self.answered = HeartbeatSeq(0);
    }

    /// When the sender was last heard, and at the earliest `reign`.
    pub(crate) fn silent_since(&self, reign: Instant) -> Instant {
        self.heard.unwrap_or(reign).max(reign).max(self.expected_from)
    }

    pub(crate) fn heard(&self) -> Option<Instant> {
        self.heard
    }

    /// True if a later question has arrived before this one, whose report is therefore outdated.
    pub(crate) fn is_late(&self, question: HeartbeatSeq) -> bool {
        self.questions.last_key_value().is_some_and(|(newest, _)| *newest > question)
    }

    /// When the last question arrived. No lease that this leader issued began later.
    pub(crate) fn last_question_at(&self) -> Option<Instant> {
        self.questions.values().map(|arrival| arrival.last).max().max(self.heard)
    }
}

/// An index of the registered nodes that finds the silent ones. The cost of a check is proportional to
/// the nodes that changed, are silent, or are due.
#[derive(Debug, Clone, Default)]
pub(crate) struct NodeLiveness {
    /// The nodes as of the last update.
    seen: Table<NodeId, Node>,
    /// For each registered node, the time from which its next check counts. Invariant: the node has
    /// not been silent since an earlier time.
    due: BTreeMap<NodeId, Instant>,
    /// The same entries, the earliest first.
    by_time: BTreeSet<(Instant, NodeId)>,
}

specs::collections!(NodeLiveness: due, by_time);

impl NodeLiveness {
    /// Applies the changes since the last call. Returns the nodes that left the site. Silence
    /// counts from `reign` at the earliest.
    pub(crate) fn follow(&mut self, nodes: &Table<NodeId, Node>, reign: Instant) -> Vec<NodeId> {
        let changes = nodes.changes(&mut self.seen);
        let mut gone = Vec::new();
        for id in changes.keys {
            if !self.seen.contains(&id) {
                gone.push(id.clone());
            }
            let node = self.seen.get(&id).filter(|node| node.incarnation != Incarnation(0));
            match (node.is_some(), self.due.contains_key(&id)) {
                (true, false) => self.set(id, reign),
                (false, true) => self.forget(&id),
                (true, true) | (false, false) => {}
            }
        }
        gone
    }

    fn set(&mut self, id: NodeId, time: Instant) {
        self.forget(&id);
        self.by_time.insert((time, id.clone()));
        self.due.insert(id, time);
    }

    fn forget(&mut self, id: &NodeId) {
        if let Some(time) = self.due.remove(id) {
            self.by_time.remove(&(time, id.clone()));
        }
    }

    /// The number of registered nodes.
    pub(crate) fn nodes(&self) -> usize {
        self.due.len()
    }

    /// The nodes that have been silent since `until` or longer, in the order of their names.
    pub(crate) fn silent(
        &mut self,
        until: Instant,
        silent_since: impl Fn(&NodeId) -> Instant,
    ) -> Vec<NodeId> {
        let due = self.by_time.iter().take_while(|(time, _)| *time <= until);
        let due: Vec<NodeId> = due.map(|(_, id)| id.clone()).collect();
        let mut silent = Vec::new();
        for id in due {
            let since = silent_since(&id);
            if since <= until {
                silent.push(id);
            } else {
                self.set(id, since);
            }
        }
        silent.sort_unstable();
        silent
    }

    /// Entries that do not follow from the nodes. Linear in the nodes: for tests and for
    /// simulation.
    pub(crate) fn violations(
        &mut self,
        nodes: &Table<NodeId, Node>,
        reign: Instant,
        silent_since: impl Fn(&NodeId) -> Instant,
    ) -> Vec<String> {
        self.follow(nodes, reign);
        let mut found = Vec::new();
        if !registered(nodes).map(|node| &node.id).eq(self.due.keys()) {
            found.push("others are listened for than there are".into());
        }
        if self.due.len() != self.by_time.len()
            || !self.due.iter().all(|(id, time)| self.by_time.contains(&(*time, id.clone())))
        {
            found.push("the order of looks is not that of their times".into());
        }
        for (id, time) in self.due.iter().filter(|(id, time)| silent_since(id) < **time) {
            found.push(alloc::format!("{id} may be silent before it is looked at at {time:?}"));
        }
        found
    }
}

fn registered(nodes: &Table<NodeId, Node>) -> impl Iterator<Item = &Node> {
    nodes.values().filter(|node| node.incarnation != Incarnation(0))
}

#[cfg(test)]
mod tests;
