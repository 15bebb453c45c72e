//! What a leader holds for each agent that sends short reports: their last exchange, and the
//! connection whose packets show that a quiet agent runs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use fabric_quic::connection::Connection;
use fabric_quic::short_report::LastExchange;
use parking_lot::Mutex;
use specs::id::{NodeId, Revision};
use tokio::sync::{Notify, RwLock};

#[derive(Default)]
pub(crate) struct AgentChannels {
    by_node: Mutex<BTreeMap<NodeId, Arc<AgentChannel>>>,
}

specs::collections!(AgentChannels: by_node.lock());

/// One connection of one agent.
pub(crate) struct AgentChannel {
    pub(crate) node: NodeId,
    connection: Connection,
    pub(crate) exchange: Mutex<LastExchange>,
    /// The last orders were those of a large site.
    is_watched: AtomicBool,
    frames_seen: AtomicU64,
    /// The revision of the last orders that renewed anything.
    ordered: AtomicU64,
    /// Notifies its waiters of each answer with orders.
    pub(crate) answered: Notify,
    /// Read-locked while a report is being answered.
    pub(crate) answering: RwLock<()>,
}

impl AgentChannel {
    pub(crate) fn record_orders(&self, revision: Revision, is_watched: bool) {
        self.ordered.store(revision.0, Ordering::Relaxed);
        self.is_watched.store(is_watched, Ordering::Relaxed);
        self.answered.notify_waiters();
    }

    /// Waits for the answer to the report in progress. True if the agent's orders then include the
    /// changes of that revision.
    pub(crate) async fn has_orders_of(&self, revision: Revision) -> bool {
        let _idle = self.answering.write().await;
        self.ordered.load(Ordering::Relaxed) >= revision.0
    }

    /// True if the connection is watched, and a packet has arrived since the last call.
    pub(crate) fn poll_packets(&self) -> bool {
        if !self.is_watched.load(Ordering::Relaxed) {
            return false;
        }
        let frames = self.connection.frames_received();
        self.frames_seen.swap(frames, Ordering::Relaxed) != frames
    }
}

impl AgentChannels {
    pub(crate) fn get(&self, node: &NodeId) -> Option<Arc<AgentChannel>> {
        self.by_node.lock().get(node).cloned()
    }

    /// The channel of this connection. A new one replaces another only through
    /// [`AgentChannels::insert`], so a refused machine does not displace the node's agent.
    pub(crate) fn get_or_new(&self, node: &NodeId, connection: &Connection) -> Arc<AgentChannel> {
        if let Some(known) = self.get(node).filter(|known| known.connection == *connection) {
            return known;
        }
        let channel = Arc::new(AgentChannel {
            node: node.clone(),
            connection: connection.clone(),
            exchange: Mutex::default(),
            is_watched: AtomicBool::new(false),
            frames_seen: AtomicU64::new(0),
            ordered: AtomicU64::new(0),
            answered: Notify::new(),
            answering: RwLock::default(),
        });
        self.by_node.lock().entry(node.clone()).or_insert_with(|| channel.clone());
        channel
    }

    /// Registers the channel of an answered report.
    pub(crate) fn insert(&self, channel: Arc<AgentChannel>) {
        self.by_node.lock().insert(channel.node.clone(), channel);
    }

    pub(crate) fn all(&self) -> Vec<Arc<AgentChannel>> {
        self.by_node.lock().values().cloned().collect()
    }

    pub(crate) fn remove_closed(&self, node: &NodeId, closed: &Connection) {
        let mut by_node = self.by_node.lock();
        if by_node.get(node).is_some_and(|known| known.connection == *closed) {
            by_node.remove(node);
        }
    }

    /// Frees the memory at the end of a term.
    pub(crate) fn clear(&self) {
        let all = std::mem::take(&mut *self.by_node.lock());
        drop(all);
    }
}
