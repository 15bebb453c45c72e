//! Pushes, changes and removes data sets. `specs/decisions/inputs.md` has the reasons.
//!
//! A push has three steps: `data.prepare` protects the incoming folders for a day, the client
//! writes them to a store, and `data.commit` records the version. Of two concurrent pushes, the
//! later commit becomes the current version.
//!
//! # Invariants
//! * A folder is deleted with the last version that names it, unless it is an active job's upload.
//!   No copy outlives the rules of its data set.
//! * A version that an active job mounts leaves the record only by a forced removal.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, DataName};
use specs::job::data_sets::DataVersion;
use specs::job::files::{Folder, FolderId};
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{DataChange, DataDelete, DataPush, DataResidency};

use super::costs::sync_peers;
use super::effect::Effects;
use super::files::folders;
use crate::command::{AdmitJobs, BeginDataPush, CommitDataPush, Reply};
use crate::rules::data_sets::pushed_within;
use crate::rules::files::mounts::not_pushed;
use crate::rules::files::space::FoldersInUse;
use crate::rules::pushed_sets::{check_push, check_residency, owner_of};
use crate::rules::residency::{narrow_countries, narrow_sites};
use crate::state::charge::account_of;
use crate::state::{Job, PushedSet, State};

/// How long the folders of an unfinished push are protected. The client renews it for each folder.
const INCOMING_KEPT: Millis = Millis(86_400_000);
/// Most versions of a data set, besides those that active jobs mount.
const VERSIONS_KEPT: usize = 10;
const READERS_MAX: usize = 256;

pub(crate) fn begin(state: &mut State, BeginDataPush { push, at }: &BeginDataPush) -> Reply {
    let mut set = match record_for(state, push, *at) {
        Ok(set) => set,
        Err(fault) => return Reply::Refused(fault),
    };
    // An interrupted first push keeps its rules, so a repetition without flags is bound too.
    if set.last_number == 0 {
        set_residency(&mut set, push.residency.as_ref());
    }
    set.incoming.clone_from(&push.folders);
    set.incoming_until = Timestamp(at.0.saturating_add(INCOMING_KEPT.0));
    // The folders of a concurrent push stay as ordinary uploads. No job has had them.
    state.agreed.pushed_sets.insert(push.name.clone(), set);
    Reply::Done
}

/// A push of the current content adds no version.
pub(crate) fn commit(state: &mut State, fx: &mut Effects, command: &CommitDataPush) -> Reply {
    let CommitDataPush { push, at } = command;
    let mut set = match record_for(state, push, *at) {
        Ok(set) => set,
        Err(fault) => return Reply::Refused(fault),
    };
    if !push.folders.iter().all(|folder| is_stored(state, folder)) {
        let message = format!("the files of {} were deleted or lost during the push", push.name);
        return Reply::Refused(Fault::new(FaultCode::Conflict, message).with_hint("push it again"));
    }
    for folder in set.current().iter().chain(&push.folders) {
        if let Some(stored) = state.agreed.folders.get_mut(&folder.id) {
            stored.used_at = *at;
            stored.keep_until = Timestamp::ZERO;
        }
    }
    set_residency(&mut set, push.residency.as_ref());
    if set.incoming == push.folders {
        set.incoming.clear();
    }
    if set.current() != push.folders {
        set.last_number = set.last_number.saturating_add(1);
        let version = DataVersion { number: set.last_number, folders: push.folders.clone() };
        set.rules.bytes = version.bytes();
        set.versions.push(version);
        set.pushed_at = *at;
    }
    if let Some(oldest) = set.versions.iter().rev().nth(VERSIONS_KEPT - 1).map(|it| it.number) {
        let jobs = mounting_jobs(state, &push.name);
        let mounted: BTreeSet<u32> = jobs.into_iter().map(|(_, number)| number).collect();
        set.versions.retain(|it| it.number >= oldest || mounted.contains(&it.number));
    }
    replace(state, fx, &push.name, set);
    Reply::Done
}

fn record_for(state: &State, push: &DataPush, at: Timestamp) -> Result<PushedSet, Fault> {
    check_push(state, push, at)?;
    if push.folders.is_empty() {
        return Err(Fault::new(FaultCode::InvalidArgument, "a version needs at least one folder"));
    }
    let owner = owner_of(&push.name)?;
    Ok(state.pushed_sets.get(&push.name).cloned().unwrap_or_else(|| PushedSet::new(owner)))
}

fn is_stored(state: &State, folder: &Folder) -> bool {
    let stored = state.folders.get(&folder.id);
    stored.is_some_and(|it| it.bytes == folder.bytes && it.files == folder.files)
}

fn set_residency(set: &mut PushedSet, residency: Option<&DataResidency>) {
    let Some(DataResidency { countries, sites }) = residency else { return };
    set.rules.countries.clone_from(countries);
    set.rules.sites.clone_from(sites);
}

/// The active jobs that mount the data set, each with the number of its version.
fn mounting_jobs<'a>(state: &'a State, name: &DataName) -> Vec<(&'a Job, u32)> {
    // The elements of an array share their spec.
    let mut admissions = BTreeSet::new();
    let jobs = state.job_files.keys().filter_map(|id| state.jobs.get(id));
    let active = jobs.filter(|job| !job.has_ended() && admissions.insert(job.order));
    let mounting = active.filter_map(|job| {
        let mount = job.spec.files()?.data.into_iter().find(|it| it.name == *name)?;
        Some((job, mount.version?.number))
    });
    mounting.collect()
}

pub(crate) fn change(state: &mut State, fx: &mut Effects, command: &DataChange) -> Reply {
    let DataChange { name, residency, added_readers, removed_readers } = command;
    let Some(mut set) = state.pushed_sets.get(name).cloned() else {
        return Reply::Refused(not_pushed(name));
    };
    if let Err(fault) = residency.iter().try_for_each(|it| check_residency(state, name, it)) {
        return Reply::Refused(fault);
    }
    set_residency(&mut set, residency.as_ref());
    set.readers.extend_from_slice(added_readers);
    set.readers.retain(|reader| !removed_readers.iter().any(|it| reader.is_within(it)));
    set.readers.sort();
    set.readers.dedup();
    if set.readers.len() > READERS_MAX {
        let message = format!("a data set is shared with at most {READERS_MAX} accounts");
        return Reply::Refused(Fault::new(FaultCode::InvalidArgument, message));
    }
    if let Some(account) = removed_readers.iter().find(|account| set.is_readable_by(account)) {
        let message = format!("{account} would still read {name}");
        return Reply::Refused(Fault::new(FaultCode::Conflict, message).with_hint(
            "the owner, each reader, and the accounts above and below them read a data set",
        ));
    }
    replace(state, fx, name, set);
    if !removed_readers.is_empty() {
        folders::recheck_inputs(state);
    }
    Reply::Done
}

pub(crate) fn delete(state: &mut State, fx: &mut Effects, command: &DataDelete) -> Reply {
    let DataDelete { name, force } = command;
    let Some(mut set) = state.pushed_sets.get(name).cloned() else {
        return Reply::Refused(not_pushed(name));
    };
    let jobs = mounting_jobs(state, name);
    let is_mounted = !jobs.is_empty();
    if is_mounted && !force {
        let message = match jobs.iter().find(|(job, _)| job.account().is_within(&set.owner)) {
            Some((job, _)) => format!("jobs that have not ended use {name}, such as {}", job.id),
            None => format!("jobs of other accounts use {name}, and have not ended"),
        };
        return Reply::Refused(
            Fault::new(FaultCode::Conflict, message)
                .with_hint("wait for them, or add --force, which ends those that have not started"),
        );
    }
    set.clear();
    replace(state, fx, name, set);
    if is_mounted {
        folders::recheck_inputs(state);
    }
    Reply::Done
}

/// Stores the record, and deletes the folders that only its predecessor named.
fn replace(state: &mut State, fx: &mut Effects, name: &DataName, set: PushedSet) {
    let before = state.agreed.pushed_sets.take(name);
    let mut unnamed: BTreeSet<&FolderId> =
        before.iter().flat_map(PushedSet::folders).map(|folder| &folder.id).collect();
    let owner = set.owner.clone();
    if !set.is_removed() || set.is_restricted() {
        state.agreed.pushed_sets.insert(name.clone(), set);
    }
    sync_peers(state, fx);
    for folder in pushed_within(state, &owner).flat_map(|(_, set)| set.folders()) {
        unnamed.remove(&folder.id);
    }
    if unnamed.is_empty() {
        return;
    }
    let in_use = FoldersInUse::of(state);
    for id in unnamed.into_iter().filter(|id| !in_use.is_upload(id)) {
        folders::remove(state, id);
    }
}

/// Call this for an admitted job with files. Its results may outlive the owners of its data sets.
pub(super) fn handle_admission(state: &mut State, command: &AdmitJobs) {
    if state.pushed_sets.is_empty() {
        return;
    }
    let account = command.spec.account().unwrap_or_else(|| account_of(&command.submitter));
    for need in &command.spec.outline().data {
        if let Some(set) = state.agreed.pushed_sets.get_mut(&need.name) {
            set.has_foreign_jobs |= !account.is_within(&set.owner);
        }
    }
}

/// Removes the account's data sets and its right to read others. Returns true if it had either.
/// Call this before the operator's entries of the account are removed.
pub(super) fn handle_purge(state: &mut State, account: &AccountId) -> bool {
    let sets = state.pushed_sets.iter();
    let affected = sets.filter(|(_, set)| set.accounts().any(|it| it.is_within(account)));
    let names: Vec<DataName> = affected.map(|(name, _)| name.clone()).collect();
    for name in &names {
        let Some(mut set) = state.agreed.pushed_sets.take(name) else { continue };
        if !set.owner.is_within(account) {
            set.readers.retain(|reader| !reader.is_within(account));
            state.agreed.pushed_sets.insert(name.clone(), set);
            continue;
        }
        add_registered_rules(state, name, &mut set);
        if set.has_foreign_jobs && set.is_restricted() {
            set.clear();
            state.agreed.pushed_sets.insert(name.clone(), PushedSet { is_purged: true, ..set });
        }
    }
    if names.is_empty() {
        return false;
    }
    folders::recheck_inputs(state);
    true
}

/// The operator's entry leaves with its account, but its rules still bind the results of readers.
fn add_registered_rules(state: &State, name: &DataName, set: &mut PushedSet) {
    let Some(entry) = state.data_sets.get(name) else { return };
    let has_sites = narrow_sites(&mut set.rules.sites, &entry.sites);
    let has_countries = narrow_countries(&mut set.rules.countries, &entry.countries);
    // A list that allows nothing must not become one that allows anything.
    if !has_sites || !has_countries {
        set.rules.sites = state.own().cloned().into_iter().collect();
    }
}
