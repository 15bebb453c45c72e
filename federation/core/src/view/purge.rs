//! Lists what the purge of an account would delete.

use alloc::format;
use alloc::vec::Vec;

use federation_state::apply::access::users;
use federation_state::apply::{apply, credentials};
use federation_state::command::{Command, RemoveAccount, Reply};
use federation_state::rules::data_sets::{data_sets_of, name_prefix};
use federation_state::state::State;
use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, Revision, UserId};
use specs::version::ClusterVersion;
use specs::wire::client::AccountContents;

use super::stores::files_of_account;

/// Applies the purge to a copy of the state.
///
/// # Errors
/// The purge would be refused, or would leave users with rights over the next account of the name.
pub fn rehearse_purge(state: &State, account: &AccountId) -> Result<AccountContents, Fault> {
    let mut after = state.clone();
    let purge = RemoveAccount { account: account.clone(), listed_in: Revision(0) };
    let (reply, _) = apply(&mut after, &Command::RemoveAccount(purge));
    if let Reply::Refused(fault) = reply {
        return Err(fault);
    }
    if let Reply::NoOp(_) = reply {
        let message = format!("there is no account {account}");
        // A similar name would be that of another tenant, so none is suggested.
        return Err(
            Fault::new(FaultCode::NotFound, message).with_hint("see `federation account ls`")
        );
    }
    if let Some((user, _)) = users::of_account(&after, account).next() {
        let version = ClusterVersion::TENANTS;
        let message =
            format!("{user} would keep {account}, because the site is below version {version}");
        let hint = "remove or change the account's users, or run `federation upgrade finalize`";
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    let users = users::of_account(state, account).map(|(name, _)| name.clone());
    let (changed_users, removed_users): (Vec<UserId>, _) =
        users.partition(|name| after.users.contains(name));
    let public = after.data_sets.iter().filter(|(name, set)| {
        set.account.is_none() && name_prefix(name).is_some_and(|it| it.is_within(account))
    });
    Ok(AccountContents {
        revision: state.revision,
        files: files_of_account(state, account),
        stored_bytes: state.stored_bytes.get(account).copied().unwrap_or_default(),
        removed_users,
        changed_users,
        registries: credentials::keys_within(&state.registry_logins, account)
            .map(|it| it.name.clone())
            .collect(),
        secrets: credentials::keys_within(&state.secrets, account)
            .map(|it| it.name.clone())
            .collect(),
        data_sets: data_sets_of(state, account),
        public_data_sets: public.map(|(name, _)| name.clone()).collect(),
    })
}
