//! Stores, removes and lists the secrets and the registry logins of accounts.

use federation_core::{
    Command, CredentialKey, RegistryLogin, RemoveSecret, Reply, SealedSecret, SetRegistryLogin,
    SetSecret, State, account_of, registry_login_view, registry_login_views, secret_view,
    secret_views,
};
use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, SecretName};
use specs::job::image::registry_host;
use specs::version::ClusterVersion;
use specs::wire::client::{
    Empty, RegistryLoginRequest, RegistryLoginView, RegistryLoginViews, RegistryLogoutRequest,
};
use specs::wire::image::{PASSWORD_BYTES_MAX, Password, USERNAME_BYTES_MAX};
use specs::wire::secret::{
    SecretRemoveRequest, SecretSetRequest, SecretValue, SecretView, SecretViews,
};

use crate::access::{audited, sealing};
use crate::request::ClientRequest;
use crate::shared::Shared;

/// NVIDIA's registry has one user name for all API keys.
const NGC_REGISTRY: &str = "nvcr.io";
const NGC_USERNAME: &str = "$oauthtoken";

pub(crate) fn list_logins(
    request: &ClientRequest,
    state: &State,
) -> Result<RegistryLoginViews, Fault> {
    let logins = registry_login_views(state, request.principal()?);
    Ok(RegistryLoginViews { revision: state.revision, logins })
}

pub(crate) async fn log_in(
    shared: &Shared,
    request: &ClientRequest,
    body: RegistryLoginRequest,
) -> Result<RegistryLoginView, Fault> {
    let RegistryLoginRequest { registry, account, mut username, password, mut shared_with } = body;
    let state = shared.confirm().await?;
    let key = login_key(request, &state, &registry, account.as_ref())?;
    check_account(request, &state, &key.account)?;
    if username.is_empty() {
        let default = if key.name == NGC_REGISTRY { NGC_USERNAME } else { key.account.as_str() };
        username = default.to_owned();
    }
    check_credential(&username, &password).map_err(invalid)?;
    shared_with.sort();
    shared_with.dedup();
    let sealed = sealing::seal(shared, password.0.as_bytes());
    let login =
        RegistryLogin { username, sealed, shared_with, updated_at: shared.env.clock.wall() };
    let view = registry_login_view(&key, &login);
    let command = SetRegistryLogin { key, login: Some(login) };
    audited::propose(shared, request, Command::SetRegistryLogin(command)).await?;
    Ok(view)
}

pub(crate) async fn log_out(
    shared: &Shared,
    request: &ClientRequest,
    RegistryLogoutRequest { registry, account }: RegistryLogoutRequest,
) -> Result<Empty, Fault> {
    let state = shared.confirm().await?;
    let key = login_key(request, &state, &registry, account.as_ref())?;
    let message = format!("{} has no login for {}", key.account, key.name);
    let command = Command::SetRegistryLogin(SetRegistryLogin { key, login: None });
    if let Reply::NoOp(_) = audited::propose(shared, request, command).await? {
        let hint = "see `federation registry ls`";
        return Err(Fault::new(FaultCode::NotFound, message).with_hint(hint));
    }
    Ok(Empty {})
}

pub(crate) fn list_secrets(request: &ClientRequest, state: &State) -> Result<SecretViews, Fault> {
    Ok(SecretViews { revision: state.revision, secrets: secret_views(state, request.principal()?) })
}

pub(crate) async fn set_secret(
    shared: &Shared,
    request: &ClientRequest,
    SecretSetRequest { name, account, value, mut sharing }: SecretSetRequest,
) -> Result<SecretView, Fault> {
    let state = shared.confirm().await?;
    let key = secret_key(shared, request, &state, &name, account.as_ref())?;
    check_account(request, &state, &key.account)?;
    let value = value.map(|value| sealed_secret(shared, &value)).transpose()?;
    if let Some(sharing) = &mut sharing {
        sharing.peers.sort();
        sharing.peers.dedup();
    }
    let command = SetSecret { key: key.clone(), value, sharing };
    audited::propose(shared, request, Command::SetSecret(command)).await?;
    let state = shared.confirm().await?;
    secret_view(&state, &key)
}

pub(crate) async fn remove_secret(
    shared: &Shared,
    request: &ClientRequest,
    SecretRemoveRequest { name, account }: SecretRemoveRequest,
) -> Result<SecretView, Fault> {
    let state = shared.confirm().await?;
    let key = secret_key(shared, request, &state, &name, account.as_ref())?;
    let view = secret_view(&state, &key)?;
    audited::propose(shared, request, Command::RemoveSecret(RemoveSecret { key })).await?;
    Ok(view)
}

fn sealed_secret(shared: &Shared, value: &SecretValue) -> Result<SealedSecret, Fault> {
    value.check()?;
    Ok(SealedSecret {
        sealed: sealing::seal(shared, &value.0),
        bytes: value.0.len() as u64,
        is_binary: value.0.contains(&0),
        updated_at: shared.env.clock.wall(),
    })
}

fn secret_key(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    name: &SecretName,
    account: Option<&AccountId>,
) -> Result<CredentialKey, Fault> {
    state.version.require(ClusterVersion::TENANT_SEPARATION, "a secret")?;
    key_of(request, state, name.to_string(), account).inspect_err(|fault| {
        if let Some(account) = account {
            audited::note_refusal(shared, request, &format!("account/{account}"), fault.code);
        }
    })
}

fn login_key(
    request: &ClientRequest,
    state: &State,
    registry: &str,
    account: Option<&AccountId>,
) -> Result<CredentialKey, Fault> {
    state.version.require(ClusterVersion::IMAGES, "a registry login")?;
    key_of(request, state, registry_host(registry).map_err(invalid)?, account)
}

fn key_of(
    request: &ClientRequest,
    state: &State,
    name: String,
    account: Option<&AccountId>,
) -> Result<CredentialKey, Fault> {
    Ok(CredentialKey { account: select_account(request, state, account)?, name })
}

/// The account is chosen and checked as for a job.
pub(super) fn select_account(
    request: &ClientRequest,
    state: &State,
    named: Option<&AccountId>,
) -> Result<AccountId, Fault> {
    let account = request.principal()?.account_for(state, named)?;
    Ok(account.unwrap_or_else(|| account_of(&request.user())))
}

/// Refuses an account that no job could name, so that a typing error is noticed.
pub(super) fn check_account(
    request: &ClientRequest,
    state: &State,
    account: &AccountId,
) -> Result<(), Fault> {
    let is_known = account.is_within(&account_of(&request.user()))
        || account.line().any(|ancestor| state.quotas.contains(&ancestor))
        || state.quotas.keys().any(|known| known.is_within(account));
    if is_known {
        return Ok(());
    }
    let hint =
        format!("see `federation account ls`; `federation account set {account} …` creates it");
    Err(Fault::new(FaultCode::NotFound, format!("there is no account {account}")).with_hint(hint))
}

fn check_credential(username: &str, password: &Password) -> Result<(), String> {
    if username.len() > USERNAME_BYTES_MAX || username.chars().any(|c| c.is_control() || c == ':') {
        return Err(format!(
            "a user name has at most {USERNAME_BYTES_MAX} bytes, and neither `:` nor control \
             characters"
        ));
    }
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.0.len()) {
        return Err(format!("a password has 1 to {PASSWORD_BYTES_MAX} bytes"));
    }
    Ok(())
}

fn invalid(message: String) -> Fault {
    Fault::new(FaultCode::InvalidArgument, message)
}
