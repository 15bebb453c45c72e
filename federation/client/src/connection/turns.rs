//! Bounds the load that a group of clients puts on the controllers. Without it, a burst slows them,
//! each slow request is sent again on new connections, and their handshakes slow them further.

use std::sync::Arc;

use specs::fault::{Fault, FaultCode};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::Client;

const CALLS_MAX: usize = 16;
const DIALS_MAX: usize = 2;
/// One request may dial each of five controllers.
const HEDGES_MAX: usize = 5;

/// Its clones share the turns. Long polls need none.
#[derive(Clone)]
pub struct CallTurns {
    pub(super) calls: Arc<Semaphore>,
    pub(super) dials: Arc<Semaphore>,
    pub(super) hedges: Arc<Semaphore>,
}

impl Default for CallTurns {
    fn default() -> Self {
        Self {
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            dials: Arc::new(Semaphore::new(DIALS_MAX)),
            hedges: Arc::new(Semaphore::new(HEDGES_MAX)),
        }
    }
}

impl Client {
    pub fn share_turns(&mut self, turns: CallTurns) {
        self.turns = Some(turns);
    }

    pub fn is_connected(&self) -> bool {
        self.live.as_ref().is_some_and(|live| !live.0.is_closed())
    }

    /// The wait has a timeout of its own. Otherwise the head of a long queue would have no time left.
    pub(super) async fn turn(
        &self,
        queue: fn(&CallTurns) -> &Arc<Semaphore>,
    ) -> Result<Option<OwnedSemaphorePermit>, Fault> {
        let Some(turns) = &self.turns else { return Ok(None) };
        let waited = self.env.timeout(self.budget, queue(turns).clone().acquire_owned()).await;
        waited.map(Result::ok).map_err(|_| {
            Fault::new(FaultCode::Busy, "earlier requests of this account still wait for the site")
                .with_hint("repeat the request later")
        })
    }
}
