//! Proposes the removal of tokens that expired long ago.

use federation_state::apply::access::expired_tokens;
use federation_state::command::{Command, ForgetExpiredTokens};
use federation_state::state::State;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;

use super::clock::LeaderClock;

/// A sweep visits every key and token.
const SWEEP_INTERVAL: Millis = Millis(60_000);

#[derive(Debug, Clone, Default)]
pub(crate) struct TokenSweep {
    previous: Option<LeaderClock>,
}

impl TokenSweep {
    /// Uses the earlier of two readings of the date, so that a clock that is briefly far ahead
    /// deletes no valid token.
    pub(super) fn poll(&mut self, clock: LeaderClock, state: &State) -> Option<Command> {
        if self.previous.is_some_and(|previous| clock.now.since(previous.now) < SWEEP_INTERVAL) {
            return None;
        }
        let at = Timestamp::min(self.previous.replace(clock)?.at, clock.at);
        let is_due =
            state.version >= ClusterVersion::KEY_ROTATION && expired_tokens::is_due(state, at);
        is_due.then_some(Command::ForgetExpiredTokens(ForgetExpiredTokens { at }))
    }
}
