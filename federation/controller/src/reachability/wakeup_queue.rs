//! The agents that are to be told about new orders, each at most once.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use specs::id::{NodeId, Revision};
use tokio::sync::Notify;

/// One log entry seldom concerns more nodes.
const BACKLOG_MIN: usize = 128;

#[derive(Default)]
pub(crate) struct WakeupQueue {
    queued: Mutex<QueuedNodes>,
    added: Notify,
}

specs::collections!(WakeupQueue: queued.lock());

#[derive(Default)]
struct QueuedNodes {
    order: VecDeque<NodeId>,
    revisions: BTreeMap<NodeId, Revision>,
}

specs::collections!(QueuedNodes: order, revisions);

pub(crate) struct QueuedWakeup {
    pub(crate) node: NodeId,
    /// Orders of this revision have all changes for the node.
    pub(crate) revision: Revision,
}

impl WakeupQueue {
    pub(crate) fn push(&self, node: NodeId, revision: Revision) {
        let mut queued = self.queued.lock();
        if queued.revisions.insert(node.clone(), revision).is_none() {
            queued.order.push_back(node);
            self.added.notify_one();
        }
    }

    /// Waits for the node that was added first.
    pub(crate) async fn next(&self) -> QueuedWakeup {
        loop {
            if let Some(wakeup) = self.pop() {
                return wakeup;
            }
            self.added.notified().await;
        }
    }

    pub(crate) fn has_backlog(&self) -> bool {
        self.queued.lock().order.len() >= BACKLOG_MIN
    }

    fn pop(&self) -> Option<QueuedWakeup> {
        let mut queued = self.queued.lock();
        let node = queued.order.pop_front()?;
        Some(QueuedWakeup { revision: queued.revisions.remove(&node)?, node })
    }
}
