//! Purges an account, so that its name can be given to another tenant.
//!
//! # Invariants
//! * A purge deletes all or nothing.
//! * From [`ClusterVersion::TENANTS`] on, no user, file, login or data set names the account
//!   afterwards. Its ended jobs stay, and `rules::account::is_purged` hides them.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, RequestId, Revision};
use specs::version::ClusterVersion;
use specs::wire::revocation::{Revoked, RevokedKey};

use super::access::{revocations, users};
use super::effect::{Effect, Effects};
use super::files::folders;
use super::{costs, credentials, uid_pool};
use crate::command::{RemoveAccount, RemoveDataSet, Reply};
use crate::rules::account::{identities_within, identity_key};
use crate::rules::data_sets::{data_sets_of, registered_within};
use crate::state::State;

pub(crate) fn purge(state: &mut State, fx: &mut Effects, command: &RemoveAccount) -> Reply {
    let RemoveAccount { account, listed_in } = command;
    if state.version < ClusterVersion::WORKFLOWS {
        return Reply::NoOp("the site's version removes no accounts");
    }
    // The repetition of a request must not reach the next account of the name.
    if *listed_in > Revision(0) && state.purges.get(account).is_some_and(|at| at > listed_in) {
        return Reply::NoOp("the account was purged");
    }
    if let Err(fault) = check(state, command) {
        return Reply::Refused(fault);
    }
    let is_complete = state.version >= ClusterVersion::TENANTS;
    let had_rights = is_complete && revoke_rights(state, fx, account);
    let had_records = remove_records(state, fx, account);
    if !had_rights && !had_records {
        return Reply::NoOp("there is no such account");
    }
    if is_complete {
        remove_requests(state, account);
        let revision = state.revision;
        state.agreed.purges.insert(account.clone(), revision);
    }
    fx.insert(Effect::Plan);
    Reply::Done
}

/// Returns false if there were none.
fn revoke_rights(state: &mut State, fx: &mut Effects, account: &AccountId) -> bool {
    let was_mapped = super::access::sso::withdraw_account(state, account);
    let mut revoked = users::withdraw_account(state, account);
    let identities = identities_within(state, account).filter_map(|it| identity_key(state, it));
    revoked.extend(identities.map(|key| Revoked::Key(RevokedKey { key })));
    let keys = state.endpoint_keys.iter().filter(|(_, it)| it.endpoint.account.is_within(account));
    revoked.extend(keys.map(|(key, _)| Revoked::Key(RevokedKey { key: *key })));
    let had_rights = was_mapped || !revoked.is_empty();
    revocations::revoke(state, fx, revoked, None);
    had_rights
}

/// Returns false if there were none.
fn remove_records(state: &mut State, fx: &mut Effects, account: &AccountId) -> bool {
    let usage = state.recent.keys().filter(|it| it.is_within(account));
    let usage: Vec<AccountId> = usage.cloned().collect();
    let data_sets = registered_within(state, account);
    let mut had_records = !usage.is_empty() || !data_sets.is_empty();
    for account in &usage {
        state.agreed.recent.remove(account);
    }
    had_records |= super::pushed_sets::handle_purge(state, account);
    for name in data_sets {
        costs::remove_data(state, fx, &RemoveDataSet { name });
    }
    super::metering::budgets::handle_purge(state, account);
    had_records |= super::metering::prices::handle_purge(state, account);
    had_records |= super::metering::credits::handle_purge(state, account);
    had_records |= super::buckets::tasks::remove_of_account(state, account);
    had_records |= state.agreed.quotas.remove(account);
    had_records |= uid_pool::retire(state, account);
    had_records |= credentials::remove_all(state, account);
    had_records |= folders::delete_of_account(state, account);
    had_records
}

/// A user who gets the next account of the name may use the same request ids again.
fn remove_requests(state: &mut State, account: &AccountId) {
    let requests = state.requests.iter().filter(|(_, record)| {
        let job = record.jobs.as_slice().iter().find_map(|id| state.jobs.get(id));
        job.is_some_and(|job| job.account().is_within(account))
    });
    let ids: Vec<RequestId> = requests.map(|(id, _)| id.clone()).collect();
    for id in &ids {
        state.agreed.requests.remove(id);
    }
}

fn check(state: &State, command: &RemoveAccount) -> Result<(), Fault> {
    check_unused(state, &command.account)?;
    if state.version < ClusterVersion::TENANTS {
        return Ok(());
    }
    check_unread(state, &command.account)?;
    check_as_listed(state, command)
}

fn check_unused(state: &State, account: &AccountId) -> Result<(), Fault> {
    let below = state.quotas.keys().find(|it| *it != account && it.is_within(account));
    if let Some(below) = below {
        let message = format!("the subaccount {below} has a quota");
        let hint = format!("remove it first: `federation account rm {below} --purge`");
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    let reserved = state.reservations.iter().find(|(_, it)| it.account.is_within(account));
    if let Some((name, _)) = reserved {
        let message = format!("{account} has the reservation {name}");
        return Err(Fault::new(FaultCode::Conflict, message)
            .with_hint(format!("delete it first: `federation reservation rm {name}`")));
    }
    let mut open = state.jobs.values().filter(|job| !job.has_ended());
    if let Some(job) = open.find(|job| job.account().is_within(account)) {
        let message = format!("{account} has jobs that have not ended, such as {}", job.id);
        let hint = "cancel them, or wait until they have ended";
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    Ok(())
}

/// A job of another account would lose its input, or the residency rules of its data.
fn check_unread(state: &State, account: &AccountId) -> Result<(), Fault> {
    let data_sets = data_sets_of(state, account);
    // The elements of an array share their spec.
    let mut admissions = BTreeSet::new();
    for job in state.jobs.values().filter(|job| !job.has_ended() && admissions.insert(job.order)) {
        let files = job.spec.files().unwrap_or_default();
        let sources = files.source_jobs().chain(files.continues.iter().copied());
        let mut sources = sources.filter_map(|id| state.job_files.get(&id));
        let reads_data =
            !data_sets.is_empty() && job.spec().data.iter().any(|it| data_sets.contains(&it.name));
        if reads_data || sources.any(|source| source.account.is_within(account)) {
            let message = format!("{} reads results or a data set of {account}", job.id);
            let hint = "cancel that job, or wait until it has ended";
            return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
        }
    }
    Ok(())
}

/// Refuses to delete files or users that are newer than the listing.
fn check_as_listed(state: &State, command: &RemoveAccount) -> Result<(), Fault> {
    let RemoveAccount { account, listed_in } = command;
    let folders = state.folders.iter().filter(|(id, _)| id.account.is_within(account));
    let users = users::of_account(state, account).map(|(_, user)| user.changed);
    let mut changes = folders.map(|(_, folder)| folder.recorded_in).chain(users);
    if *listed_in == Revision(0) || changes.all(|revision| revision <= *listed_in) {
        return Ok(());
    }
    let message = format!("the files or users of {account} have changed since they were listed");
    Err(Fault::new(FaultCode::Conflict, message)
        .with_hint("nothing is deleted; repeat the command"))
}
