//! The owners of pushed data sets, the limits of a push, and the sites that may have its folders.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, Country, DataName, SiteId};
use specs::job::data_sets::VERSION_FOLDERS_MAX;
use specs::job::files::{FolderId, size_text};
use specs::signals::DATA_RULES_MAX;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::client::{DataPush, DataResidency};

use super::access::Principal;
use super::data_sets::{name_prefix, pushed_within};
use super::files::space::FoldersInUse;
use super::quota::refuses_unknown;
use super::residency::{allows, may_be_used, rules_of};
use crate::state::State;
use crate::state::charge::account_of;

/// Most pushed data sets of a site.
const SETS_MAX: usize = 32_768;
/// Most pushed data sets of a top-level account with its subaccounts.
const TENANT_SETS_MAX: usize = 2_048;

/// Checks that the principal may push, change and remove the data set. Returns its owner.
///
/// # Errors
/// The name does not begin with an account of the principal, or an operator has registered it for
/// others. For another tenant's name, the answer does not depend on whether the data set exists.
pub fn check_owner(
    state: &State,
    principal: &Principal,
    name: &DataName,
) -> Result<AccountId, Fault> {
    state.version.require(ClusterVersion::DATA, "a pushed data set")?;
    let owner = owner_of(name).map_err(|fault| {
        let first = principal.accounts.first().cloned();
        let own = first.unwrap_or_else(|| account_of(principal.user.as_str()));
        fault.with_hint(format!("write ACCOUNT/NAME, such as `{own}/{name}`"))
    })?;
    if let Some(set) = state.pushed_sets.get(name).filter(|set| principal.sees_pushed(set)) {
        if principal.sees_account(&set.owner) {
            return Ok(owner);
        }
        let message = format!("only users of the account {owner} may change {name}");
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    principal.account_for(state, Some(&owner))?;
    if let Some(fault) = refuses_unknown(state, &owner, principal.user.as_str()) {
        return Err(fault);
    }
    check_not_purged(state, name)?;
    let Some(entry) = state.data_sets.get(name) else { return Ok(owner) };
    if principal.sees_all_accounts || entry.account.iter().any(|it| principal.sees_account(it)) {
        return Ok(owner);
    }
    let message = format!("an operator has registered {name} as public, or for another account");
    Err(Fault::new(FaultCode::Conflict, message).with_hint("choose another name"))
}

fn check_not_purged(state: &State, name: &DataName) -> Result<(), Fault> {
    if state.pushed_sets.get(name).is_none_or(|set| !set.is_purged) {
        return Ok(());
    }
    Err(Fault::new(FaultCode::Conflict, format!("the name {name} is reserved")).with_hint(format!(
        "choose another name, or have an operator run `federation data set {name} --anywhere`"
    )))
}

pub(crate) fn owner_of(name: &DataName) -> Result<AccountId, Fault> {
    name_prefix(name)
        .ok_or_else(|| invalid(format!("the name `{name}` does not begin with an account")))
}

/// Checks a push, whose folders need not be stored yet.
///
/// # Errors
/// The residency forbids this site, a folder is not the owner's, or a limit is exceeded.
pub fn check_push(state: &State, push: &DataPush, at: Timestamp) -> Result<(), Fault> {
    state.version.require(ClusterVersion::DATA, "a pushed data set")?;
    let DataPush { name, folders, residency } = push;
    let owner = owner_of(name)?;
    check_not_purged(state, name)?;
    residency.iter().try_for_each(|residency| check_residency(state, name, residency))?;
    if let Some((site, entry)) = state.site.as_ref().zip(state.data_sets.get(name))
        && !may_be_used(entry, &site.site, site.country)
    {
        return Err(forbids_home(name, &site.site, site.country)
            .with_hint("an operator has set these rules; see `federation site residency ls`"));
    }
    if state.stores.is_empty() {
        return Err(Fault::new(FaultCode::Conflict, "the site has no store for data sets")
            .with_hint("an admin starts one: `federation store serve --dir DIR --max SIZE`"));
    }
    let ids: BTreeSet<&FolderId> = folders.iter().map(|folder| &folder.id).collect();
    if ids.len() != folders.len() || ids.len() > VERSION_FOLDERS_MAX {
        return Err(invalid(format!(
            "a version has at most {VERSION_FOLDERS_MAX} distinct folders"
        )));
    }
    if ids.iter().any(|id| id.account != owner || id.job.is_some() || !state.is_own(&id.home)) {
        return Err(invalid(format!("{name} can have only uploads of the account {owner}")));
    }
    check_count(state, name, &owner)?;
    check_size(state, push, &owner, at)
}

pub(crate) fn check_residency(
    state: &State,
    name: &DataName,
    residency: &DataResidency,
) -> Result<(), Fault> {
    let DataResidency { countries, sites } = residency;
    if countries.len().max(sites.len()) > DATA_RULES_MAX {
        return Err(invalid(format!(
            "a data set is bound to at most {DATA_RULES_MAX} countries and as many sites"
        )));
    }
    let Some(site) = &state.site else { return Ok(()) };
    if allows(countries, site.country) && (sites.is_empty() || sites.contains(&site.site)) {
        return Ok(());
    }
    Err(forbids_home(name, &site.site, site.country)
        .with_hint("allow this site too, or push it at a site where it may be"))
}

fn forbids_home(name: &DataName, site: &SiteId, country: Country) -> Fault {
    let message = format!("the residency of {name} forbids {site} ({country}), which stores it");
    Fault::new(FaultCode::Forbidden, message)
}

fn check_count(state: &State, name: &DataName, owner: &AccountId) -> Result<(), Fault> {
    if state.pushed_sets.contains(name) {
        return Ok(());
    }
    let tenant = tenant_of(owner);
    let message = if pushed_within(state, &tenant).count() >= TENANT_SETS_MAX {
        format!("{tenant} has {TENANT_SETS_MAX} data sets, which is the limit")
    } else if state.pushed_sets.len() >= SETS_MAX {
        format!("the site has {SETS_MAX} data sets, which is the limit")
    } else {
        return Ok(());
    };
    Err(Fault::new(FaultCode::Conflict, message).with_hint("remove one: `federation data rm NAME`"))
}

fn tenant_of(owner: &AccountId) -> AccountId {
    owner.line().next().unwrap_or_else(|| owner.clone())
}

/// Current versions are never evicted, so they have to leave room for the files of jobs. The fault
/// is not `disk-full`, which clients retry.
fn check_size(
    state: &State,
    push: &DataPush,
    owner: &AccountId,
    at: Timestamp,
) -> Result<(), Fault> {
    if push.folders.is_empty() {
        return Ok(());
    }
    let mut sizes: BTreeMap<&FolderId, u64> =
        push.folders.iter().map(|it| (&it.id, it.bytes)).collect();
    for (_, set) in state.pushed_sets.iter().filter(|(name, _)| **name != push.name) {
        let incoming = set.incoming.iter().filter(|_| at < set.incoming_until);
        let ids = set.current().iter().chain(incoming).map(|folder| &folder.id);
        sizes.extend(ids.filter_map(|id| Some((id, state.folders.get(id)?.bytes))));
    }
    let capacity = state.stores.values().map(|store| store.max_bytes).fold(0, u64::saturating_add);
    if capacity == 0 {
        return Err(Fault::new(FaultCode::Busy, "no store of the site has started yet"));
    }
    for account in owner.line() {
        if let Some(max) = state.storage_limits.get(&account) {
            check_account(&sizes, &account, *max, "its storage quota")?;
        }
    }
    if owner.line().all(|account| !state.storage_limits.contains(&account)) {
        let limit = "without a storage quota, its limit of half of the stores";
        check_account(&sizes, &tenant_of(owner), capacity / 2, limit)?;
    }
    let max = capacity - capacity / 4;
    if sizes.into_values().fold(0, u64::saturating_add) <= max {
        return Ok(());
    }
    let max = size_text(max);
    let message = format!("the site's data sets would exceed {max}, three quarters of its stores");
    Err(Fault::new(FaultCode::Conflict, message)
        .with_hint("remove a data set with `federation data rm`, or have an admin add a store"))
}

fn check_account(
    sizes: &BTreeMap<&FolderId, u64>,
    account: &AccountId,
    max: u64,
    limit: &str,
) -> Result<(), Fault> {
    let own = sizes.iter().filter(|(id, _)| id.account.is_within(account));
    let bytes = own.map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
    if bytes <= max {
        return Ok(());
    }
    let needed = size_text(bytes);
    let message =
        format!("the data sets of {account} would take {needed}; {limit} is {}", size_text(max));
    Err(Fault::new(FaultCode::Conflict, message).with_hint(format!(
        "remove a data set with `federation data rm`, or have an operator run `federation quota \
         set {account} --storage SIZE`"
    )))
}

/// False for a folder of this home that is deleted, or whose data sets all forbid that site. A folder
/// that an active job has uploaded itself follows the rules of that job.
#[must_use]
pub fn may_be_at(state: &State, id: &FolderId, site: &SiteId, country: Country) -> bool {
    if !state.folders.contains(id) {
        return false;
    }
    let mut sets = pushed_within(state, &id.account).filter(|(_, set)| set.contains(id)).peekable();
    sets.peek().is_none()
        || sets.any(|(name, _)| rules_of(state, name).all(|it| may_be_used(it, site, country)))
        || FoldersInUse::of(state).is_upload(id)
}

fn invalid(message: String) -> Fault {
    Fault::new(FaultCode::InvalidArgument, message)
}
