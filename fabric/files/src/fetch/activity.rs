//! What a caller of stores is waiting for, so that a command can tell its user.

use fabric_quic::connection::Connection;
use parking_lot::Mutex;
use specs::fault::Fault;
use specs::wire::parts::StoreAddress;

/// A transfer exchanges at least this many packets between two samples. Keep-alives and requests
/// that fail stay below it.
const PACKETS_MIN: u64 = 32;

/// The requests of one caller.
#[derive(Debug, Default)]
pub struct Activity {
    state: Mutex<ActivityState>,
}

#[derive(Debug, Default)]
struct ActivityState {
    open_requests: usize,
    /// A request has succeeded since the last sample.
    has_succeeded: bool,
    /// The store that was tried last.
    store: Option<StoreAddress>,
    connection: Option<Connection>,
    /// The packets of that connection at the last sample.
    packets: u64,
    fault: Option<Fault>,
}

/// A request that makes no progress.
#[derive(Debug, Clone)]
pub struct Stall {
    /// None if no store is known.
    pub store: Option<StoreAddress>,
    /// Why the last try failed; none if it has no answer yet.
    pub fault: Option<Fault>,
}

/// A request is open for as long as this exists.
pub(crate) struct OpenRequest<'a>(&'a Activity);

impl Activity {
    /// None if no request is open, or if there was progress since the last call. Call it about once
    /// a second.
    pub fn sample(&self) -> Option<Stall> {
        let mut state = self.state.lock();
        let packets = state.connection.as_ref().map_or(0, packets_of);
        let is_moving = packets.saturating_sub(state.packets) >= PACKETS_MIN;
        state.packets = packets;
        if std::mem::take(&mut state.has_succeeded) || is_moving || state.open_requests == 0 {
            state.fault = None;
            return None;
        }
        Some(Stall { store: state.store.clone(), fault: state.fault.clone() })
    }

    pub(crate) fn begin(&self) -> OpenRequest<'_> {
        self.state.lock().open_requests += 1;
        OpenRequest(self)
    }

    pub(crate) fn record_dial(&self, store: &StoreAddress) {
        self.state.lock().store = Some(store.clone());
    }

    pub(crate) fn record_connection(&self, connection: &Connection) {
        let mut state = self.state.lock();
        if state.connection.as_ref().is_none_or(|known| known.id() != connection.id()) {
            state.packets = packets_of(connection);
            state.connection = Some(connection.clone());
        }
    }
}

impl OpenRequest<'_> {
    pub(crate) fn record<T>(&self, outcome: &Result<T, Fault>) {
        let mut state = self.0.state.lock();
        state.has_succeeded |= outcome.is_ok();
        state.fault = outcome.as_ref().err().cloned();
    }
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        self.0.state.lock().open_requests -= 1;
    }
}

/// Sent packets count too, because one acknowledgement covers many. A dead store soon gets few.
fn packets_of(connection: &Connection) -> u64 {
    let path = connection.path();
    path.sent.saturating_sub(path.lost) + connection.frames_received()
}
