//! The views of users and of the caller.

use alloc::string::ToString;
use alloc::vec::Vec;

use federation_state::rules::access::{Principal, key_view};
use federation_state::state::State;
use federation_state::state::access::{KeyHolder, User};
use specs::id::UserId;
use specs::wire::client::{KeyView, PrincipalView, UserView};
use specs::wire::method::Method;

/// The view of a user with its keys and its unused tokens, the oldest first.
#[must_use]
pub fn user_view(state: &State, name: &UserId, user: &User) -> UserView {
    let holder = KeyHolder::User(name.clone());
    let usable = state.keys_of(&holder).filter(|(_, record)| record.used_by.is_none());
    let mut keys: Vec<KeyView> = usable.map(|(id, record)| key_view(id, record)).collect();
    keys.sort_by_key(|key| key.added_at);
    UserView {
        user: name.clone(),
        rights: user.rights.clone(),
        open_id: user.open_id.clone(),
        unix_name: user.unix_name.clone(),
        created_at: user.created_at,
        profile: user.profile.clone(),
        follows_groups: user.follows_groups,
        is_suspended: user.is_suspended,
        sign_in_by: user.sign_in_by,
        email: user.email.clone(),
        sends: user.sends,
        key_count: u32::try_from(keys.len()).unwrap_or(u32::MAX),
        keys,
    }
}

#[must_use]
pub fn principal_view(principal: &Principal) -> PrincipalView {
    let allowed = Method::ALL.iter().filter(|method| principal.authorize(**method).is_ok());
    let mut methods: Vec<_> = allowed.map(ToString::to_string).collect();
    methods.sort();
    PrincipalView {
        user: principal.user.clone(),
        role: principal.role,
        accounts: principal.accounts.clone(),
        sees_all_accounts: principal.sees_all_accounts,
        key: principal.key.clone(),
        expires_at: principal.expires_at,
        methods,
        sign_in_by: None,
        sign_in_warning: None,
    }
}
