//! Stores and removes the secrets and the registry logins of accounts.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, JobId, SiteId};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;

use super::effect::{Effect, Effects, SecretUseEvent};
use crate::command::{RemoveSecret, Reply, ResealCredential, SetRegistryLogin, SetSecret};
use crate::rules::credentials::{no_secret, secrets_of};
use crate::state::table::Table;
use crate::state::{CredentialKey, Secret, State};

/// Most logins of a top-level account and all its subaccounts, and most secrets.
const CREDENTIALS_MAX: usize = 1_024;
/// Most bytes of the secrets of a top-level account and all its subaccounts.
const ACCOUNT_SECRET_BYTES_MAX: u64 = 4 << 20;

pub(crate) fn set_login(state: &mut State, fx: &mut Effects, command: &SetRegistryLogin) -> Reply {
    if state.version < ClusterVersion::IMAGES {
        return Reply::NoOp("the site's version stores no registry logins");
    }
    // Sharing decides where jobs may run.
    fx.insert(Effect::Plan);
    let key = &command.key;
    let Some(login) = &command.login else {
        let existed = state.agreed.registry_logins.remove(key);
        return if existed { Reply::Done } else { Reply::NoOp("there is no such login") };
    };
    if let Err(fault) = check_peers(state, &login.shared_with) {
        return Reply::Refused(fault);
    }
    if let Err(fault) = check_count(&state.registry_logins, key, "logins") {
        return Reply::Refused(fault.with_hint("remove one with `federation registry logout`"));
    }
    state.agreed.registry_logins.insert(key.clone(), login.clone());
    Reply::Done
}

pub(crate) fn set_secret(state: &mut State, fx: &mut Effects, command: &SetSecret) -> Reply {
    if state.version < ClusterVersion::TENANT_SEPARATION {
        return Reply::NoOp("the site's version stores no secrets");
    }
    let SetSecret { key, value, sharing } = command;
    let old = state.secrets.get(key);
    let Some(value) = value.as_ref().or(old.map(|it| &it.value)).cloned() else {
        return Reply::Refused(no_secret(&key.account, &key.name));
    };
    let peers = sharing.as_ref().map(|it| &it.peers).or(old.map(|it| &it.shared_with));
    let shared_with = peers.cloned().unwrap_or_default();
    if let Err(fault) = check_peers(state, &shared_with) {
        return Reply::Refused(fault);
    }
    if let Err(fault) = check_secret_limits(state, key, value.bytes) {
        return Reply::Refused(fault.with_hint("remove one with `federation secret rm`"));
    }
    let suits_same_jobs = old
        .is_some_and(|it| it.value.bytes == value.bytes && it.value.is_binary == value.is_binary);
    state.agreed.secrets.insert(key.clone(), Secret { value, shared_with });
    if !suits_same_jobs {
        update_waits(state, &key.account);
    }
    fx.insert(Effect::Plan);
    Reply::Done
}

pub(crate) fn remove_secret(state: &mut State, fx: &mut Effects, command: &RemoveSecret) -> Reply {
    if !state.agreed.secrets.remove(&command.key) {
        return Reply::NoOp("there is no such secret");
    }
    update_waits(state, &command.key.account);
    fx.insert(Effect::Plan);
    Reply::Done
}

pub(crate) fn reseal(state: &mut State, command: &ResealCredential) -> Reply {
    let agreed = &mut state.agreed;
    let secret = agreed.secrets.get_mut(&command.key).map(|it| &mut it.value.sealed);
    let login = agreed.registry_logins.get_mut(&command.key).map(|it| &mut it.sealed);
    let Some(sealed) = secret.into_iter().chain(login).find(|it| **it == command.before) else {
        return Reply::NoOp("the value was changed or removed");
    };
    sealed.clone_from(&command.after);
    Reply::Done
}

/// Keeps a queued job out of the planner's queue while it cannot get its secrets.
pub(super) fn update_wait(state: &mut State, id: JobId) {
    let Some(job) = state.agreed.jobs.get(&id).filter(|job| job.is_queued()) else {
        state.agreed.secret_waits.remove(&id);
        return;
    };
    if secrets_of(state, job).is_err() {
        state.queue.remove(&job.queue_key());
        let revision = state.revision;
        state.agreed.secret_waits.insert(id, revision);
    } else if state.agreed.secret_waits.remove(&id) && !state.agreed.is_blocked(job) {
        state.queue.insert(job.queue_key(), job.queue_entry());
    }
}

/// A restore has ended some jobs, and has queued others whose secrets may be gone.
pub(super) fn handle_restore(state: &mut State) {
    let jobs = state.jobs.values().filter(|job| job.spec.secrets().is_some());
    for id in jobs.map(|job| job.id).collect::<Vec<_>>() {
        update_wait(state, id);
    }
}

/// Notes for the audit log that the job's new attempt gets secrets.
pub(super) fn record_use(state: &State, fx: &mut Effects, id: JobId, at: Timestamp) {
    let Some(job) = state.jobs.get(&id) else { return };
    let secrets = secrets_of(state, job).unwrap_or_default();
    let Some(attempt) = job.attempts.last().filter(|_| !secrets.is_empty()) else { return };
    fx.secret_uses.push(SecretUseEvent {
        at,
        submitter: job.submitter.clone(),
        purpose: Vec::from([
            ("job", id.to_string()),
            ("epoch", attempt.epoch.0.to_string()),
            ("site", attempt.host.to_string()),
        ]),
        secrets: secrets.into_iter().map(|it| it.key).collect(),
    });
}

/// Removes the credentials of an account and its subaccounts. Returns false if there were none.
pub(super) fn remove_all(state: &mut State, account: &AccountId) -> bool {
    let had_logins = remove_within(&mut state.agreed.registry_logins, account);
    let had_secrets = remove_within(&mut state.agreed.secrets, account);
    had_logins || had_secrets
}

/// Withdraws every consent for a peer.
pub(super) fn stop_sharing(state: &mut State, peer: &SiteId) {
    remove_peer(&mut state.agreed.registry_logins, peer, |it| &mut it.shared_with);
    remove_peer(&mut state.agreed.secrets, peer, |it| &mut it.shared_with);
}

pub fn keys_within<'a, T: Clone>(
    table: &'a Table<CredentialKey, T>,
    account: &'a AccountId,
) -> impl Iterator<Item = &'a CredentialKey> {
    let first = CredentialKey { account: account.clone(), name: String::new() };
    let keys = table.range(first..).map(|(key, _)| key);
    let prefixed = keys.take_while(|key| key.account.as_str().starts_with(account.as_str()));
    prefixed.filter(|key| key.account.is_within(account))
}

fn update_waits(state: &mut State, account: &AccountId) {
    let jobs = state.jobs.values().filter(|job| job.is_queued() && job.spec.secrets().is_some());
    let affected = jobs.filter(|job| job.account().is_within(account));
    for id in affected.map(|job| job.id).collect::<Vec<_>>() {
        update_wait(state, id);
    }
}

fn remove_within<T: Clone>(table: &mut Table<CredentialKey, T>, account: &AccountId) -> bool {
    let keys: Vec<CredentialKey> = keys_within(table, account).cloned().collect();
    for key in &keys {
        table.remove(key);
    }
    !keys.is_empty()
}

fn remove_peer<T: Clone>(
    table: &mut Table<CredentialKey, T>,
    peer: &SiteId,
    peers_of: fn(&mut T) -> &mut Vec<SiteId>,
) {
    for key in table.keys().cloned().collect::<Vec<_>>() {
        if let Some(record) = table.get_mut(&key) {
            peers_of(record).retain(|site| site != peer);
        }
    }
}

fn check_peers(state: &State, peers: &[SiteId]) -> Result<(), Fault> {
    let Some(unknown) = peers.iter().find(|site| !state.peers.contains(site)) else {
        return Ok(());
    };
    Err(Fault::new(FaultCode::NotFound, format!("there is no peer {unknown}"))
        .with_hint("see `federation site ls`"))
}

fn check_count<T: Clone>(
    table: &Table<CredentialKey, T>,
    key: &CredentialKey,
    noun: &str,
) -> Result<(), Fault> {
    let top = top_account(key);
    if table.contains(key) || keys_within(table, &top).count() < CREDENTIALS_MAX {
        return Ok(());
    }
    let message = format!("{top} and its subaccounts have {CREDENTIALS_MAX} {noun}, the limit");
    Err(Fault::new(FaultCode::Conflict, message))
}

fn check_secret_limits(state: &State, key: &CredentialKey, bytes: u64) -> Result<(), Fault> {
    check_count(&state.secrets, key, "secrets")?;
    let top = top_account(key);
    let others = keys_within(&state.secrets, &top).filter(|other| *other != key);
    let stored: u64 = others.filter_map(|it| state.secrets.get(it)).map(|it| it.value.bytes).sum();
    if stored + bytes <= ACCOUNT_SECRET_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the secrets of {top} and its subaccounts would exceed {ACCOUNT_SECRET_BYTES_MAX} bytes"
    );
    Err(Fault::new(FaultCode::Conflict, message))
}

fn top_account(key: &CredentialKey) -> AccountId {
    key.account.line().next().unwrap_or_else(|| key.account.clone())
}
