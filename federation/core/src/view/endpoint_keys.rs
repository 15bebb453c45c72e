//! The view of the bearer keys of endpoints.

use alloc::vec::Vec;

use federation_state::rules::access::Principal;
use federation_state::rules::endpoint_keys::check_key;
use federation_state::state::State;
use specs::unit::Timestamp;
use specs::wire::client::{EndpointKeyView, EndpointKeyViews};

/// The principal's own keys and those of its accounts, by endpoint and age.
#[must_use]
pub fn endpoint_key_views(state: &State, principal: &Principal, at: Timestamp) -> EndpointKeyViews {
    let mut keys = Vec::new();
    for (id, key) in state.endpoint_keys.iter() {
        let is_own = key.user == principal.user && key.user_created == principal.created;
        if key.is_pass || !(is_own || principal.sees_account(&key.endpoint.account)) {
            continue;
        }
        let checked = check_key(state, *id, key, at);
        keys.push(EndpointKeyView {
            id: *id,
            endpoint: key.endpoint.clone(),
            name: key.name.clone(),
            user: key.user.clone(),
            created_at: key.created_at,
            expires_at: key.expires_at,
            enters_all: checked.as_ref().is_ok_and(|visitor| visitor.enters_all),
            refusal: checked.err().map(|fault| fault.message).unwrap_or_default(),
        });
    }
    keys.sort_by_key(|key| (key.endpoint.clone(), key.created_at));
    EndpointKeyViews { revision: state.revision, keys }
}
