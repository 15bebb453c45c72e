//! The registry of connections with agents and with the controllers of peers. Either end of a
//! connection may call, regardless of which one dialed. Connections are registered as soon as the
//! socket is open, which is before the controller is ready.

use std::collections::BTreeMap;

use fabric_quic::connection::Connection;
use fabric_quic::identity::Identity;
use fabric_quic::pool::PROBE;
use parking_lot::Mutex;
use specs::id::{NodeId, SiteId};

use crate::reachability::agent_channels::AgentChannels;

/// The part of a connection that the registry uses.
pub(crate) trait ConnectionEnd: Clone {
    fn id(&self) -> u64;
    fn is_closed(&self) -> bool;
}

impl ConnectionEnd for Connection {
    fn id(&self) -> u64 {
        Connection::id(self)
    }

    fn is_closed(&self) -> bool {
        Connection::is_closed(self)
    }
}

/// All connections, by remote party. An agent has several while it replaces one, or if it knows
/// this controller under two addresses. A peer has several if both sites dialed.
#[derive(Debug)]
pub(crate) struct ConnectionRegister<K, C = Connection> {
    all: Mutex<BTreeMap<K, Vec<C>>>,
}

specs::collections!(ConnectionRegister<SiteId>: all.lock());

specs::collections!(ConnectionRegister<NodeId>: all.lock());

impl<K, C> Default for ConnectionRegister<K, C> {
    fn default() -> Self {
        Self { all: Mutex::default() }
    }
}

impl<K: Ord + Clone, C: ConnectionEnd> ConnectionRegister<K, C> {
    /// The newest connection that is up.
    pub(crate) fn get(&self, party: &K) -> Option<C> {
        self.list(party).pop()
    }

    /// The connections that are up, the newest last.
    pub(crate) fn list(&self, party: &K) -> Vec<C> {
        let all = self.all.lock();
        let connections = all.get(party).into_iter().flatten().filter(|it| !it.is_closed());
        let mut connections: Vec<C> = connections.cloned().collect();
        connections.sort_by_key(ConnectionEnd::id);
        connections
    }

    /// The newest open connection of each party.
    pub(crate) fn all(&self) -> Vec<(K, C)> {
        let all = self.all.lock();
        all.iter().filter_map(|(party, ends)| Some((party.clone(), Self::newest(ends)?))).collect()
    }

    fn newest(ends: &[C]) -> Option<C> {
        ends.iter().filter(|end| !end.is_closed()).max_by_key(|end| end.id()).cloned()
    }

    fn add(&self, party: &K, connection: &C) {
        self.all.lock().entry(party.clone()).or_default().push(connection.clone());
    }

    fn remove(&self, party: &K, id: u64) {
        let mut all = self.all.lock();
        let Some(connections) = all.get_mut(party) else { return };
        connections.retain(|it| it.id() != id);
        if connections.is_empty() {
            all.remove(party);
        }
    }
}

/// The connected agents and peers.
#[derive(Default)]
pub(crate) struct Connections {
    pub(crate) agents: ConnectionRegister<NodeId>,
    /// Empty unless this controller leads.
    pub(crate) channels: AgentChannels,
    /// Controllers of other sites.
    pub(crate) peers: ConnectionRegister<SiteId>,
    /// Every connection whose other end showed a certificate, by its id.
    authenticated: Mutex<BTreeMap<u64, Connection>>,
}

specs::collections!(Connections: agents, channels, peers, authenticated.lock());

impl Connections {
    pub(crate) fn authenticated(&self) -> Vec<Connection> {
        self.authenticated.lock().values().cloned().collect()
    }

    pub(crate) fn connected(&self, connection: &Connection) {
        if connection.peer_key().is_some() {
            self.authenticated.lock().insert(connection.id(), connection.clone());
        }
        match connection.peer() {
            Identity::Agent { .. } | Identity::Controller { .. } if connection.class() == PROBE => {
            }
            Identity::Agent { node, .. } => self.agents.add(node, connection),
            Identity::Controller { site, .. } => self.peers.add(site, connection),
            Identity::Store { .. } | Identity::User { .. } | Identity::Anonymous => {}
        }
    }

    pub(crate) fn disconnected(&self, connection: &Connection) {
        let id = connection.id();
        self.authenticated.lock().remove(&id);
        match connection.peer() {
            Identity::Agent { node, .. } => {
                self.agents.remove(node, id);
                self.channels.remove_closed(node, connection);
            }
            Identity::Controller { site, .. } => self.peers.remove(site, id),
            Identity::Store { .. } | Identity::User { .. } | Identity::Anonymous => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[derive(Clone)]
    struct Fake(u64, Arc<AtomicBool>);

    impl ConnectionEnd for Fake {
        fn id(&self) -> u64 {
            self.0
        }

        fn is_closed(&self) -> bool {
            self.1.load(Ordering::Relaxed)
        }
    }

    fn fake(id: u64) -> Fake {
        Fake(id, Arc::default())
    }

    #[test]
    fn an_agent_is_reached_as_long_as_one_of_its_connections_is_up() {
        let agents = ConnectionRegister::default();
        let node = "b1".parse::<NodeId>().unwrap();
        let found = |agents: &ConnectionRegister<NodeId, Fake>| agents.get(&node).map(|it| it.0);
        assert_eq!(found(&agents), None);
        let one = fake(1);
        let two = fake(2);
        // The later one may be announced first.
        agents.add(&node, &two);
        agents.add(&node, &one);
        assert_eq!(found(&agents), Some(2));
        two.1.store(true, Ordering::Relaxed);
        assert_eq!(found(&agents), Some(1), "one that is closed and not yet removed");
        agents.remove(&node, 2);
        assert_eq!(found(&agents), Some(1));
        agents.remove(&node, 1);
        assert_eq!(found(&agents), None);
        assert!(agents.all.lock().is_empty());
    }
}
