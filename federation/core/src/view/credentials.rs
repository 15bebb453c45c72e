//! The secrets and registry logins that a user may see, without their values.

use alloc::format;
use alloc::vec::Vec;

use federation_state::rules::access::Principal;
use federation_state::state::{CredentialKey, RegistryLogin, State};
use specs::fault::{Fault, FaultCode};
use specs::wire::client::RegistryLoginView;
use specs::wire::secret::SecretView;

/// The logins of the principal's accounts, and those of their ancestors, which its jobs use too.
#[must_use]
pub fn registry_login_views(state: &State, principal: &Principal) -> Vec<RegistryLoginView> {
    let logins = state.registry_logins.iter();
    let visible = logins.filter(|(key, _)| principal.sees_resources_of(&key.account));
    visible.map(|(key, login)| registry_login_view(key, login)).collect()
}

#[must_use]
pub fn registry_login_view(key: &CredentialKey, login: &RegistryLogin) -> RegistryLoginView {
    RegistryLoginView {
        registry: key.name.clone(),
        account: key.account.clone(),
        username: login.username.clone(),
        shared_with: login.shared_with.clone(),
        updated_at: login.updated_at,
    }
}

/// The secrets of the principal's accounts, and those of their ancestors.
#[must_use]
pub fn secret_views(state: &State, principal: &Principal) -> Vec<SecretView> {
    let visible = state.secrets.keys().filter(|key| principal.sees_resources_of(&key.account));
    visible.filter_map(|key| secret_view(state, key).ok()).collect()
}

/// # Errors
/// There is no such secret.
pub fn secret_view(state: &State, key: &CredentialKey) -> Result<SecretView, Fault> {
    let Some((secret, name)) = state.secrets.get(key).zip(key.name.parse().ok()) else {
        let message = format!("the account {} has no secret {}", key.account, key.name);
        return Err(
            Fault::new(FaultCode::NotFound, message).with_hint("see `federation secret ls`")
        );
    };
    Ok(SecretView {
        name,
        account: key.account.clone(),
        shared_with: secret.shared_with.clone(),
        updated_at: secret.value.updated_at,
    })
}
