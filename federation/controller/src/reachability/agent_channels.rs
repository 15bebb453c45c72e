//! What a leader holds for each agent that sends short reports: their last exchange, and the
//! connection whose packets show that a quiet agent runs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use fabric_quic::connection::Connection;
use fabric_quic::short_report::LastExchange;
use parking_lot::Mutex;
use specs::id::{NodeId, Revision};
use specs::unit::{Instant, Millis};
use tokio::sync::{Notify, RwLock};

/// An agent sends a heartbeat every 3 s, and is suspected 5 s after the last. The answer to a probe
/// is seen in between, also if the polls are as late as they can be without an overload.
const HEARTBEAT_OVERDUE: Millis = Millis(3_300);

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
    packets: Mutex<PacketWatch>,
    /// The revision of the last orders that renewed anything.
    ordered: AtomicU64,
    /// Notifies its waiters of each answer with orders.
    pub(crate) answered: Notify,
    /// Read-locked while a report is being answered.
    pub(crate) answering: RwLock<()>,
}

/// What the last poll has seen of a connection.
#[derive(Default)]
struct PacketWatch {
    heartbeats: u64,
    /// None while heartbeats arrive in time, because reading it takes the connection's lock.
    frames: Option<u64>,
    heard_at: Instant,
    is_probed: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum PacketNews {
    Heard,
    Nothing,
    /// A heartbeat may have been lost.
    Overdue,
}

impl PacketWatch {
    fn poll(&mut self, now: Instant, heartbeats: u64, frames: impl FnOnce() -> u64) -> PacketNews {
        if std::mem::replace(&mut self.heartbeats, heartbeats) != heartbeats {
            self.record_heard(now);
            return PacketNews::Heard;
        }
        let is_overdue = now.since(self.heard_at) >= HEARTBEAT_OVERDUE;
        // The heartbeats of an earlier release are frames.
        if heartbeats > 0 && !is_overdue {
            return PacketNews::Nothing;
        }
        let frames = frames();
        if self.frames.replace(frames).is_some_and(|before| before != frames) {
            self.record_heard(now);
            return PacketNews::Heard;
        }
        if !is_overdue || self.is_probed {
            return PacketNews::Nothing;
        }
        self.is_probed = true;
        PacketNews::Overdue
    }

    fn record_heard(&mut self, now: Instant) {
        self.heard_at = now;
        self.is_probed = false;
        self.frames.take_if(|_| self.heartbeats > 0);
    }
}

impl AgentChannel {
    pub(crate) fn record_orders(&self, now: Instant, revision: Revision, is_watched: bool) {
        self.packets.lock().record_heard(now);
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
    pub(crate) fn poll_packets(&self, now: Instant) -> bool {
        if !self.is_watched.load(Ordering::Relaxed) {
            return false;
        }
        let connection = &self.connection;
        let heartbeats = connection.heartbeats_received();
        let news = self.packets.lock().poll(now, heartbeats, || connection.frames_received());
        if news == PacketNews::Overdue {
            connection.send_probe();
        }
        news == PacketNews::Heard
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
            packets: Mutex::default(),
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

#[cfg(test)]
mod tests {
    use super::PacketNews::{Heard, Nothing, Overdue};
    use super::*;

    /// Each poll is its time, and the counts of heartbeats and of frames.
    fn news<const N: usize>(polls: [(u64, u64, u64); N]) -> [PacketNews; N] {
        let mut watch = PacketWatch::default();
        polls.map(|(now, heartbeats, frames)| watch.poll(Instant(now), heartbeats, || frames))
    }

    #[test]
    fn lost_heartbeats_are_replaced_by_answered_probes() {
        let polls = [(0, 1, 9), (3_000, 1, 9), (3_500, 1, 9), (4_000, 1, 10), (7_500, 1, 10)];
        assert_eq!(news(polls), [Heard, Nothing, Overdue, Heard, Overdue]);
    }

    #[test]
    fn earlier_frames_of_a_dead_agent_do_not_count() {
        let polls = [(0, 1, 5), (3_500, 1, 9), (4_000, 1, 9), (60_000, 1, 9)];
        assert_eq!(news(polls), [Heard, Overdue, Nothing, Nothing]);
    }

    #[test]
    fn agent_of_an_earlier_release_is_heard_by_its_frames() {
        let polls = [(0, 0, 5), (500, 0, 5), (1_000, 0, 6), (4_500, 0, 6)];
        assert_eq!(news(polls), [Nothing, Nothing, Heard, Overdue]);
    }
}
