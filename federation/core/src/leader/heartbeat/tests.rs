//! Compares the liveness index with a scan of all nodes.
#![allow(clippy::unwrap_used, reason = "tests")]

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use federation_state::state::Node;
use federation_state::state::table::Table;
use proptest::prelude::*;
use specs::id::{HeartbeatSeq, Incarnation, NodeId, Revision};
use specs::unit::{Instant, Millis};

use crate::leader::heartbeat::{HeartbeatTracker, NodeLiveness};

const REIGN: Instant = Instant(1_000);
const AFTER: Millis = Millis(500);

#[derive(Debug, Clone)]
enum Step {
    /// A node is written: whether it is registered, and whether it is suspected.
    Write(u8, bool, Option<u8>),
    Remove(u8),
    /// The node reports, and acknowledges its last answer.
    Report(u8),
    Pass(u16),
    Check,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (0..12u8, any::<bool>(), any::<Option<u8>>()).prop_map(|(n, heard, s)| Step::Write(n, heard, s)),
        1 => (0..12u8).prop_map(Step::Remove),
        6 => (0..12u8).prop_map(Step::Report),
        4 => (0..400u16).prop_map(Step::Pass),
        6 => Just(Step::Check),
    ]
}

fn id(n: u8) -> NodeId {
    alloc::format!("n{n}").parse().unwrap()
}

fn node(n: u8, is_heard: bool, suspicion: Option<u8>) -> Node {
    let incarnation = Incarnation(u64::from(is_heard));
    let suspicion = suspicion.map(|revision| Revision(revision.into()));
    Node { incarnation, suspicion, ..Node::awaited(id(n)) }
}

proptest! {
    #[test]
    fn the_index_finds_the_same_nodes_as_a_full_scan(
        steps in prop::collection::vec(step(), 1..200),
    ) {
        let mut nodes: Table<NodeId, Node> = Table::default();
        let mut heartbeats: BTreeMap<NodeId, HeartbeatTracker> = BTreeMap::new();
        let mut liveness = NodeLiveness::default();
        let mut now = REIGN;
        let mut asked = 0;
        for step in steps {
            match step {
                Step::Write(n, is_heard, suspicion) => {
                    nodes.insert(id(n), node(n, is_heard, suspicion));
                }
                Step::Remove(n) => {
                    nodes.remove(&id(n));
                }
                Step::Report(n) => {
                    asked += 1;
                    let heartbeat = heartbeats.entry(id(n)).or_default();
                    let last = heartbeat.questions.keys().last().copied().unwrap_or_default();
                    heartbeat.record(now, HeartbeatSeq(asked), last);
                }
                Step::Pass(span) => now = now.after(Millis(span.into())),
                Step::Check => {
                    let since = |id: &NodeId| {
                        heartbeats.get(id).map_or(REIGN, |heartbeat| heartbeat.silent_since(REIGN))
                    };
                    liveness.follow(&nodes, REIGN);
                    let until = Instant(now.0 - AFTER.0);
                    let heard = || nodes.values().filter(|node| node.incarnation != Incarnation(0));
                    let is_silent = |node: &&Node| now.since(since(&node.id)) >= AFTER;
                    let silent: Vec<NodeId> =
                        heard().filter(is_silent).map(|node| node.id.clone()).collect();
                    prop_assert_eq!(liveness.silent(until, since), silent);
                    prop_assert_eq!(liveness.nodes(), heard().count());
                    prop_assert_eq!(liveness.violations(&nodes, REIGN, since), Vec::<&str>::new());
                }
            }
        }
    }
}

#[test]
fn a_duplicate_question_does_not_change_its_first_arrival() {
    let mut heartbeat = HeartbeatTracker::default();
    heartbeat.record(Instant(10), HeartbeatSeq(1), HeartbeatSeq(0));
    // A duplicate, after the answer was sent.
    heartbeat.record(Instant(20), HeartbeatSeq(1), HeartbeatSeq(0));
    heartbeat.record(Instant(30), HeartbeatSeq(2), HeartbeatSeq(1));
    assert_eq!(heartbeat.first_arrival(HeartbeatSeq(1)), Some(Instant(10)));
    heartbeat.record(Instant(40), HeartbeatSeq(3), HeartbeatSeq(2));
    heartbeat.record(Instant(50), HeartbeatSeq(1), HeartbeatSeq(0));
    assert_eq!(heartbeat.first_arrival(HeartbeatSeq(1)), None, "it was forgotten");
    assert_eq!(heartbeat.first_arrival(HeartbeatSeq(2)), Some(Instant(30)));
}
