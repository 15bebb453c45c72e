//! Stores and removes the logins of accounts for container registries.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::AccountId;
use specs::version::ClusterVersion;

use super::effect::{Effect, Effects};
use crate::command::{Reply, SetRegistryLogin};
use crate::state::{RegistryLoginKey, State};

/// Most logins of a top-level account and all its subaccounts.
const LOGINS_MAX: usize = 1_024;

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
    if let Some(unknown) = login.shared_with.iter().find(|site| !state.peers.contains(site)) {
        let fault = Fault::new(FaultCode::NotFound, format!("there is no peer {unknown}"));
        return Reply::Refused(fault.with_hint("see `federation site ls`"));
    }
    let top = key.account.line().next().unwrap_or_else(|| key.account.clone());
    if !state.registry_logins.contains(key) && keys_within(state, &top).count() >= LOGINS_MAX {
        let message = format!("{top} and its subaccounts have {LOGINS_MAX} logins, the limit");
        let fault = Fault::new(FaultCode::Conflict, message);
        return Reply::Refused(fault.with_hint("remove one with `federation registry logout`"));
    }
    state.agreed.registry_logins.insert(key.clone(), login.clone());
    Reply::Done
}

/// Removes the logins of an account and its subaccounts. Returns false if there were none.
pub(super) fn remove_all(state: &mut State, account: &AccountId) -> bool {
    let keys: Vec<RegistryLoginKey> = keys_within(state, account).cloned().collect();
    for key in &keys {
        state.agreed.registry_logins.remove(key);
    }
    !keys.is_empty()
}

pub(crate) fn keys_within<'a>(
    state: &'a State,
    account: &'a AccountId,
) -> impl Iterator<Item = &'a RegistryLoginKey> {
    let first = RegistryLoginKey { account: account.clone(), registry: String::new() };
    let keys = state.registry_logins.range(first..).map(|(key, _)| key);
    let prefixed = keys.take_while(|key| key.account.as_str().starts_with(account.as_str()));
    prefixed.filter(|key| key.account.is_within(account))
}
