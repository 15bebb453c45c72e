//! The registry logins that a user may see, without their passwords.

use alloc::vec::Vec;

use specs::wire::client::RegistryLoginView;

use crate::rules::access::Principal;
use crate::state::{RegistryLogin, RegistryLoginKey, State};

/// The logins of the principal's accounts, and those of their ancestors, which its jobs use too.
#[must_use]
pub fn registry_login_views(state: &State, principal: &Principal) -> Vec<RegistryLoginView> {
    let logins = state.registry_logins.iter();
    let visible = logins.filter(|(key, _)| principal.sees_resources_of(&key.account));
    visible.map(|(key, login)| registry_login_view(key, login)).collect()
}

#[must_use]
pub fn registry_login_view(key: &RegistryLoginKey, login: &RegistryLogin) -> RegistryLoginView {
    RegistryLoginView {
        registry: key.registry.clone(),
        account: key.account.clone(),
        username: login.username.clone(),
        shared_with: login.shared_with.clone(),
        updated_at: login.updated_at,
    }
}
