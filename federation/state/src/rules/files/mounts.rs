//! The versions of data sets that jobs mount, and who may read them.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, DataName};
use specs::job::JobSpec;
use specs::job::data_sets::DataMount;
use specs::job::files::{FileSpec, FolderId};
use specs::version::ClusterVersion;

use crate::rules::access::Principal;
use crate::rules::data_sets::pushed_within;
use crate::rules::suggestions::meant;
use crate::state::charge::account_of;
use crate::state::{PushedSet, State};

/// Gives each mount without a version the current one. A rerun names its versions.
///
/// # Errors
/// A data set or a version is missing, or the job's account may not read it.
pub fn resolve_mounts(
    state: &State,
    principal: &Principal,
    mut spec: Arc<JobSpec>,
) -> Result<Arc<JobSpec>, Fault> {
    if spec.files.as_ref().is_none_or(|files| files.data.is_empty()) {
        return Ok(spec);
    }
    state.version.require(ClusterVersion::DATA, "`spec.data[].to`")?;
    let account = spec.account.clone().unwrap_or_else(|| account_of(principal.user.as_str()));
    for mount in Arc::make_mut(&mut spec).files.iter_mut().flat_map(|files| &mut files.data) {
        let name = &mount.name;
        let set = visible(state, principal, name)?;
        if !set.is_removed() && !set.is_readable_by(&account) {
            let own =
                set.accounts().find(|it| principal.sees_resources_of(it)).unwrap_or(&set.owner);
            let hint = format!(
                "add `--account {own}`, or have its owner run `federation data share {name} {account}`"
            );
            return Err(
                Fault::new(FaultCode::Forbidden, unreadable(name, &account)).with_hint(hint)
            );
        }
        if mount.version.is_none() {
            mount.version = set.versions.last().cloned();
        }
        check_mount(state, mount, &account)?;
    }
    Ok(spec)
}

/// Reports a data set that the principal may not see like one that does not exist.
pub fn visible<'a>(
    state: &'a State,
    principal: &Principal,
    name: &DataName,
) -> Result<&'a PushedSet, Fault> {
    state.pushed_sets.get(name).filter(|set| principal.sees_pushed(set)).ok_or_else(|| {
        let known = state.pushed_sets.iter().filter(|(_, set)| principal.sees_pushed(set));
        let closest = meant(name.as_str(), known.map(|(name, _)| name.as_str()));
        not_pushed(name).with_hint(format!(
            "{closest}see `federation data ls`; `federation data push` stores a data set"
        ))
    })
}

pub(crate) fn not_pushed(name: &DataName) -> Fault {
    Fault::new(FaultCode::NotFound, format!("there is no pushed data set {name}"))
}

/// Checks that a job of the account can start with its mounts.
pub(crate) fn check(state: &State, files: &FileSpec, account: &AccountId) -> Result<(), Fault> {
    files.data.iter().try_for_each(|mount| check_mount(state, mount, account))
}

/// A version counts only if it equals a recorded one, so a client cannot name folders of its choice.
fn check_mount(state: &State, mount: &DataMount, account: &AccountId) -> Result<(), Fault> {
    let DataMount { name, to, version } = mount;
    let push_hint = format!("push it again: `federation data push DIR {name}`");
    let Some(set) = state.pushed_sets.get(name).filter(|set| !set.is_removed()) else {
        let message = format!("the data set {name} was removed");
        return Err(Fault::new(FaultCode::NotFound, message).with_hint(push_hint));
    };
    if !set.is_readable_by(account) {
        return Err(Fault::new(FaultCode::Forbidden, unreadable(name, account)));
    }
    let Some(version) = version else {
        let message = format!("the push of the data set {name} has not finished");
        return Err(Fault::new(FaultCode::NotFound, message).with_hint("wait for it, or repeat it"));
    };
    if set.versions.contains(version) && mount.folders().all(|it| state.folders.contains(&it.id)) {
        return Ok(());
    }
    let hint = if set.versions.last() == Some(version) {
        push_hint
    } else {
        format!("`--data {name}:{to}` selects the current version")
    };
    let message = format!("version {} of the data set {name} is gone", version.number);
    Err(Fault::new(FaultCode::NotFound, message).with_hint(hint))
}

fn unreadable(name: &DataName, account: &AccountId) -> String {
    format!("the account {account} may not read the data set {name}")
}

/// True if the folder belongs to a data set that the principal may read.
pub(super) fn is_shared_with(state: &State, principal: &Principal, id: &FolderId) -> bool {
    pushed_within(state, &id.account).any(|(_, set)| principal.sees_pushed(set) && set.contains(id))
}
