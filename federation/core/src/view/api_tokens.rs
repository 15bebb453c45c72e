//! The view of a user's reusable tokens.

use alloc::vec::Vec;
use core::cmp::Reverse;

use federation_state::rules::api_tokens::{default_ttl, is_api_token, limited_role, token_ttl_max};
use federation_state::state::State;
use federation_state::state::access::KeyHolder;
use specs::id::UserId;
use specs::unit::Timestamp;
use specs::wire::client::{ApiTokenView, ApiTokenViews};

#[must_use]
pub fn api_token_views(state: &State, name: &UserId, at: Timestamp) -> ApiTokenViews {
    let records = state.keys_of(&KeyHolder::User(name.clone()));
    let views = records.filter(|(_, record)| is_api_token(record)).filter_map(|(id, record)| {
        let rights = &state.users.get(name)?.rights;
        let expires_at = record.expires_at.into_iter().chain(rights.expires_at).min()?;
        Some(ApiTokenView {
            id,
            user: name.clone(),
            name: record.name.clone(),
            role: limited_role(rights.role, record.role),
            created_at: record.added_at,
            expires_at,
            has_expired: expires_at <= at,
            creator: record.creator,
        })
    });
    let mut tokens: Vec<ApiTokenView> = views.collect();
    tokens.sort_by_key(|token| (token.has_expired, Reverse(token.created_at)));
    ApiTokenViews {
        revision: state.revision,
        tokens,
        ttl_max: token_ttl_max(state),
        ttl_default: default_ttl(state),
    }
}
