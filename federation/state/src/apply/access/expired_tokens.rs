//! Removes the records of expired tokens, sessions and invitations.
//!
//! A record can matter after its expiry. A used enrolment token makes the next machine of its name
//! start at a higher incarnation, so every new machine does that once such a record is gone.
//! A leader whose date is more than 30 days ahead for over a minute may remove valid tokens.

use alloc::vec::Vec;

use specs::id::{KeyId, TokenId};
use specs::unit::{Millis, Timestamp};

use super::keys;
use crate::apply::effect::Effects;
use crate::command::{ForgetExpiredTokens, Reply};
use crate::rules::api_tokens::DAY;
use crate::state::{State, TokenKind};

/// How long a token is reported as expired or used, before it becomes unknown.
const RETENTION: Millis = Millis(30 * DAY.0);

/// True if the retention of any token is over.
pub fn is_due(state: &State, at: Timestamp) -> bool {
    old_keys(state, at).next().is_some() || old_tokens(state, at).next().is_some()
}

pub(crate) fn forget(state: &mut State, fx: &mut Effects, command: &ForgetExpiredTokens) -> Reply {
    if !is_due(state, command.at) {
        return Reply::NoOp("no token is old enough");
    }
    for key in old_keys(state, command.at).collect::<Vec<_>>() {
        keys::forget_token(state, fx, key);
    }
    for id in old_tokens(state, command.at).collect::<Vec<_>>() {
        let token = state.tokens.get(&id);
        if token.is_some_and(|it| it.kind != TokenKind::Invite && !it.used_by.0.is_empty()) {
            state.agreed.access.0.has_forgotten_enrolments = true;
        }
        state.agreed.tokens.remove(&id);
    }
    Reply::Done
}

fn old_keys(state: &State, at: Timestamp) -> impl Iterator<Item = KeyId> {
    // A session that was ended has an expiry before its beginning, and its record refuses replays.
    let ends =
        state.keys.iter().filter_map(|(key, it)| Some((key, it.expires_at?.max(it.added_at))));
    ends.filter(move |(_, end)| at.since(*end) >= RETENTION).map(|(key, _)| *key)
}

fn old_tokens(state: &State, at: Timestamp) -> impl Iterator<Item = TokenId> {
    let old = state.tokens.iter().filter(move |(_, it)| at.since(it.expires_at) >= RETENTION);
    old.map(|(id, _)| *id)
}
