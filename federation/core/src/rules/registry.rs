//! Which registry login a job uses, and which peers may therefore run it.

use specs::id::SiteId;
use specs::job::JobSpec;
use specs::wire::image::RegistryCredential;

use crate::state::{Job, RegistryLogin, RegistryLoginKey, State};

/// The login that applies to a job.
pub(crate) struct JobLogin<'a> {
    pub key: RegistryLoginKey,
    pub login: &'a RegistryLogin,
}

/// The login of the job's account for the registry of its image, or that of the nearest ancestor.
pub(crate) fn login_of<'a>(state: &'a State, job: &Job, spec: &JobSpec) -> Option<JobLogin<'a>> {
    let registry = spec.container.as_ref()?.registry()?;
    let account = job.account();
    let logins = account.line().filter_map(|account| {
        let key = RegistryLoginKey { account, registry: registry.clone() };
        let login = state.registry_logins.get(&key)?;
        Some(JobLogin { key, login })
    });
    logins.last()
}

/// The job's login, if it keeps the job away from the peer.
pub(crate) fn unshared<'a>(
    state: &'a State,
    job: &Job,
    spec: &JobSpec,
    peer: &SiteId,
) -> Option<JobLogin<'a>> {
    login_of(state, job, spec).filter(|it| !it.login.shared_with.contains(peer))
}

/// The credential to send to a peer with the job.
pub(crate) fn credential_for(
    state: &State,
    job: &Job,
    peer: &SiteId,
) -> Option<RegistryCredential> {
    if state.registry_logins.is_empty() {
        return None;
    }
    let JobLogin { login, .. } = login_of(state, job, &job.spec())?;
    login.shared_with.contains(peer).then(|| login.credential())
}
