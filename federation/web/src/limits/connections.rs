//! Counts connections. A full server closes the one that has been longest without a tenant's
//! request. The rule needs no addresses, so it also holds behind a proxy.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

pub(crate) struct ConnectionTable {
    capacity: u64,
    state: Mutex<TableState>,
}

specs::collections!(ConnectionTable: state.lock());

#[derive(Default)]
struct TableState {
    open: u64,
    last_position: u64,
    /// The signals that close the connections without a claim, oldest first.
    unclaimed: BTreeMap<u64, Arc<Notify>>,
}

specs::collections!(TableState: unclaimed);

/// One connection. Each of its requests has it as an extension.
pub(crate) struct ConnectionSlot {
    table: Arc<ConnectionTable>,
    eviction: Arc<Notify>,
    /// It is locked before the table.
    state: Mutex<SlotState>,
}

struct SlotState {
    /// A request can begin before the previous answer is sent.
    claims: usize,
    /// Its latest key among the unclaimed connections.
    position: u64,
}

/// Protects a connection from eviction.
pub(super) struct ConnectionClaim(Arc<ConnectionSlot>);

impl ConnectionTable {
    pub(super) fn new(capacity: u64) -> Arc<Self> {
        Arc::new(Self { capacity, state: Mutex::default() })
    }

    /// Returns `None` if all connections are claimed, which only a personal server allows.
    pub(crate) fn add(self: &Arc<Self>) -> Option<Arc<ConnectionSlot>> {
        let mut table = self.state.lock();
        if table.open >= self.capacity {
            table.unclaimed.pop_first()?.1.notify_one();
        }
        table.open += 1;
        let eviction = Arc::new(Notify::new());
        let state = Mutex::new(SlotState { claims: 0, position: table.enqueue(&eviction) });
        Some(Arc::new(ConnectionSlot { table: self.clone(), eviction, state }))
    }
}

impl TableState {
    fn enqueue(&mut self, eviction: &Arc<Notify>) -> u64 {
        self.last_position += 1;
        self.unclaimed.insert(self.last_position, eviction.clone());
        self.last_position
    }
}

impl ConnectionSlot {
    /// Completes when the connection has to close.
    pub(crate) async fn evicted(&self) {
        self.eviction.notified().await;
    }

    pub(super) fn claim(self: &Arc<Self>) -> ConnectionClaim {
        let mut state = self.state.lock();
        state.claims += 1;
        self.table.state.lock().unclaimed.remove(&state.position);
        ConnectionClaim(self.clone())
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut table = self.table.state.lock();
        table.open -= 1;
        table.unclaimed.remove(&self.state.get_mut().position);
    }
}

impl Drop for ConnectionClaim {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.claims -= 1;
        if state.claims == 0 {
            state.position = self.0.table.state.lock().enqueue(&self.0.eviction);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn the_connection_that_is_unclaimed_for_longest_is_evicted() {
        let table = ConnectionTable::new(3);
        let slots = [(); 3].map(|()| table.add().unwrap());
        let busy = slots[0].claim();
        drop(slots[0].claim());
        drop(slots[1].claim());
        let newest = table.add().unwrap();
        let evicted = slots.each_ref().map(|slot| slot.evicted().now_or_never().is_some());
        assert_eq!(evicted, [false, false, true]);
        drop((slots, busy, newest));
        assert_eq!(table.state.lock().open, 0);
        assert!(table.state.lock().unclaimed.is_empty());
    }
}
