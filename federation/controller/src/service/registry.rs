//! Stores, removes and lists the logins of accounts for container registries.

use federation_core::{
    Command, RegistryLogin, RegistryLoginKey, Reply, SetRegistryLogin, State, account_of,
    registry_login_view, registry_login_views,
};
use specs::fault::{Fault, FaultCode};
use specs::id::AccountId;
use specs::job::image::registry_host;
use specs::version::ClusterVersion;
use specs::wire::client::{
    Empty, RegistryLoginRequest, RegistryLoginView, RegistryLoginViews, RegistryLogoutRequest,
};
use specs::wire::image::{PASSWORD_BYTES_MAX, Password, USERNAME_BYTES_MAX};

use crate::access::{audited, passwords};
use crate::request::ClientRequest;
use crate::shared::Shared;

/// NVIDIA's registry has one user name for all API keys.
const NGC_REGISTRY: &str = "nvcr.io";
const NGC_USERNAME: &str = "$oauthtoken";

pub(crate) fn list(request: &ClientRequest, state: &State) -> Result<RegistryLoginViews, Fault> {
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
        let default =
            if key.registry == NGC_REGISTRY { NGC_USERNAME } else { key.account.as_str() };
        username = default.to_owned();
    }
    check_credential(&username, &password).map_err(invalid)?;
    shared_with.sort();
    shared_with.dedup();
    let sealed = passwords::seal(shared, &password);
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
    let message = format!("{} has no login for {}", key.account, key.registry);
    let command = Command::SetRegistryLogin(SetRegistryLogin { key, login: None });
    if let Reply::NoOp(_) = audited::propose(shared, request, command).await? {
        let hint = "see `federation registry ls`";
        return Err(Fault::new(FaultCode::NotFound, message).with_hint(hint));
    }
    Ok(Empty {})
}

/// The account is chosen and checked as for a job.
fn login_key(
    request: &ClientRequest,
    state: &State,
    registry: &str,
    account: Option<&AccountId>,
) -> Result<RegistryLoginKey, Fault> {
    state.version.require(ClusterVersion::IMAGES, "a registry login")?;
    let registry = registry_host(registry).map_err(invalid)?;
    let account = request.principal()?.account_for(state, account)?;
    let account = account.unwrap_or_else(|| account_of(&request.user()));
    Ok(RegistryLoginKey { account, registry })
}

/// Refuses an account that no job could name, so that a typing error is noticed.
fn check_account(request: &ClientRequest, state: &State, account: &AccountId) -> Result<(), Fault> {
    let is_known = account.is_within(&account_of(&request.user()))
        || account.line().any(|ancestor| state.quotas.contains(&ancestor))
        || state.quotas.keys().any(|known| known.is_within(account));
    if is_known {
        return Ok(());
    }
    let hint = format!("see `federation quota ls`; `federation quota set {account} …` creates it");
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
