//! The limits and the lineage of the tokens that users create (`specs/decisions/access.md`).

use alloc::vec::Vec;

use specs::id::{KeyId, UserId};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{KeyKind, UserRole};

use crate::state::State;
use crate::state::access::{KeyHolder, KeyRecord};

pub(crate) const DAY: Millis = Millis(86_400_000);
/// The longest lifetime of any reusable token.
pub const REUSABLE_TTL_MAX: Millis = Millis(3_650 * DAY.0);
const INITIAL_TTL_MAX: Millis = Millis(90 * DAY.0);
const DEFAULT_TTL: Millis = Millis(30 * DAY.0);

/// The longest lifetime of a token that a user creates; zero if users may create none.
#[must_use]
pub fn token_ttl_max(state: &State) -> Millis {
    if state.version < ClusterVersion::KEY_ROTATION {
        return Millis::ZERO;
    }
    state.access.token_ttl_max.unwrap_or(INITIAL_TTL_MAX)
}

pub fn default_ttl(state: &State) -> Millis {
    DEFAULT_TTL.min(token_ttl_max(state))
}

/// True for a reusable token that is no session, whether its user or an admin created it.
pub fn is_api_token(record: &KeyRecord) -> bool {
    record.kind == KeyKind::ReusableToken && record.sign_in.is_none()
}

/// The role of a token with this limit, while its user has `role`.
pub fn limited_role(role: UserRole, limit: Option<UserRole>) -> UserRole {
    limit.filter(|limit| role.includes(*limit)).unwrap_or(role)
}

/// The key, followed by the user's tokens that were created with it, directly or not.
pub(crate) fn with_descendants(state: &State, user: &UserId, key: KeyId) -> Vec<KeyId> {
    let mut records: Vec<_> = state.keys_of(&KeyHolder::User(user.clone())).collect();
    records.sort_by_key(|(_, record)| record.added);
    let mut found = Vec::from([key]);
    for (id, record) in records {
        if id != key && record.creator.is_some_and(|creator| found.contains(&creator)) {
            found.push(id);
        }
    }
    found
}
