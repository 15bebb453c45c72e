//! Why a secret or a registry login keeps a job waiting.

use alloc::format;

use federation_state::rules::credentials::{self, JobCredential, UnsharedCredential};
use federation_state::state::{CredentialKey, Job, State};
use specs::id::SiteId;
use specs::job::JobSpec;
use specs::shell::single_quoted;

use super::messages::{Reason, join};

/// A secret was removed or changed after the job was submitted.
pub(super) fn unusable(state: &State, job: &Job) -> Option<Reason> {
    let fault = credentials::secrets_of(state, job).err()?;
    Some(Reason::new(fault.message, fault.hint))
}

pub(super) fn unshared(state: &State, job: &Job, spec: &JobSpec, peer: &SiteId) -> Option<Reason> {
    Some(match credentials::unshared(state, job, spec, peer)? {
        UnsharedCredential::Login(JobCredential { key, record }) => {
            let CredentialKey { account, name } = key;
            let peers = join(record.shared_with.iter().chain([peer]), ",");
            // A user name may contain `$`.
            let username = single_quoted(&record.username);
            Reason::new(
                format!("the login of {account} for {name} is not shared with it"),
                format!(
                    "federation registry login {name} --account {account} --share {peers} \
                     -u {username}"
                ),
            )
        }
        UnsharedCredential::Secret(JobCredential { key, record }) => {
            let CredentialKey { account, name } = key;
            let peers = join(record.shared_with.iter().chain([peer]), ",");
            Reason::new(
                format!("the secret {name} of {account} is not shared with it"),
                format!(
                    "federation secret set {name} --account {account} --keep-value --share {peers}"
                ),
            )
        }
    })
}
