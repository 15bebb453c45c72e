//! The results of attempts that a restored site does not know. Only administrators read them,
//! because the site does not know whose their account was. Since `ClusterVersion::COPIES`.

use specs::id::SiteId;
use specs::job::files::FolderId;
use specs::version::ClusterVersion;
use specs::wire::agent::Ending;
use specs::wire::parts::{Part, PartKind};

use crate::rules::account::{identity_key, is_purged};
use crate::state::State;

/// True for a result that no user has deleted, and that no purge covers.
pub(crate) fn is_recoverable(state: &State, part: &Part) -> bool {
    state.last_restore.is_some()
        && part.kind == PartKind::Result
        && part.is_well_formed()
        && state.is_own(&part.home)
        && state.job_files.get(&part.job).is_none_or(|record| !record.is_deleted)
        && part.folder.as_ref().is_some_and(|folder| !was_purged(state, &folder.id))
}

/// True for a result that a node or a host still had, if the restore has lost its attempt's end.
pub(crate) fn was_in_transit(state: &State, host: &SiteId, part: &Part) -> bool {
    let attempt = state.jobs.get(&part.job).and_then(|job| job.attempt(part.epoch));
    state.last_restore.is_some_and(|it| it.accepts_results)
        && part.has_exited
        && attempt.is_none_or(|it| {
            it.outcome.as_ref().is_some_and(|outcome| outcome.ending == Ending::Lost)
                && state.last_restore.is_some_and(|restore| it.ended_at <= restore.at)
                && it.host == *host
                && it.nodes.contains(&part.node)
        })
        && state
            .jobs
            .get(&part.job)
            .zip(part.folder.as_ref())
            .is_none_or(|(job, folder)| job.account() == folder.id.account)
        && is_recoverable(state, part)
}

/// True for the result of an attempt that the site does not know. Any node or peer can claim one
/// for any account, so it gets only space that no other file needs.
pub(crate) fn is_unverified(state: &State, part: &Part) -> bool {
    state.version >= ClusterVersion::TENANT_SEPARATION
        && state.jobs.get(&part.job).is_none_or(|job| job.attempt(part.epoch).is_none())
        && is_recoverable(state, part)
}

/// True if the folder is recovered, and no job's record names it.
pub(crate) fn is_only_recovered(state: &State, id: &FolderId) -> bool {
    if !state.recovered.contains(id) {
        return false;
    }
    let record = id.job.and_then(|job| state.job_files.get(&job));
    !record.is_some_and(|it| it.account == id.account && it.digests().any(|it| it == id.digest))
}

/// True if the revocation list shows a purge of the folder's account that the backup lacks.
pub(crate) fn is_of_revoked_account(state: &State, id: &FolderId) -> bool {
    id.account.line().filter_map(|name| identity_key(state, &name)).any(|key| state.is_revoked(key))
}

fn was_purged(state: &State, id: &FolderId) -> bool {
    if is_of_revoked_account(state, id) {
        return true;
    }
    if let Some(job) = id.job.and_then(|job| state.jobs.get(&job)) {
        return is_purged(state, job);
    }
    // A job that is newer than the backup is also newer than the purges in the backup.
    let restore = state.last_restore.filter(|it| it.newest_job < id.job);
    let mut purges = id.account.line().filter_map(|name| state.purges.get(&name));
    purges.any(|purged_in| restore.is_none_or(|it| *purged_in > it.revision))
}
