//! Confirms the leadership once for many callers. A round costs each member as much as several
//! reports of agents, so a large site cannot afford one for each.

use std::sync::Arc;

use fabric_quic::env::BoxFuture;
use federation_state::state::State;
use futures::FutureExt;
use futures::future::Shared;
use parking_lot::Mutex;
use specs::unit::Millis;

use crate::node::RaftNode;
use crate::propose::ProposeError;

/// How long a round collects callers. Their proposals then share log entries too.
const GATHER_SPAN: Millis = Millis(25);

type ConfirmationRound = Shared<BoxFuture<'static, Result<State, ProposeError>>>;

#[derive(Default)]
pub struct SharedConfirmation {
    /// Invariant: this round has not contacted any member yet, so it begins after each caller that
    /// joins it.
    gathering: Arc<Mutex<Option<ConfirmationRound>>>,
}

impl SharedConfirmation {
    /// As [`RaftNode::confirm`].
    pub async fn confirm(&self, group: &RaftNode) -> Result<State, ProposeError> {
        let round = self.gathering.lock().get_or_insert_with(|| self.new_round(group)).clone();
        round.await
    }

    fn new_round(&self, group: &RaftNode) -> ConfirmationRound {
        let gathering = Arc::downgrade(&self.gathering);
        let group = group.clone();
        let round = async move {
            group.inner.env.sleep(GATHER_SPAN).await;
            if let Some(gathering) = gathering.upgrade() {
                gathering.lock().take();
            }
            group.confirm().await
        };
        round.boxed().shared()
    }
}
