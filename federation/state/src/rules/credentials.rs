//! Which registry login and which secrets a job uses, and which peers may therefore run it.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, SecretName, SiteId};
use specs::job::JobSpec;
use specs::job::packed::PackedSpec;
use specs::job::secrets::JobSecrets;
use specs::wire::image::{RegistryCredential, STEP_LOGINS_MAX, StepLogin};
use specs::wire::secret::{AttemptSecret, JOB_SECRET_BYTES_MAX};

use crate::state::charge::account_of;
use crate::state::table::Table;
use crate::state::{CredentialKey, Job, RegistryLogin, Secret, State};

/// A credential that applies to a job.
pub struct JobCredential<'a, T> {
    pub key: CredentialKey,
    pub record: &'a T,
}

/// A credential that keeps a job away from a peer.
pub enum UnsharedCredential<'a> {
    Login(JobCredential<'a, RegistryLogin>),
    Secret(JobCredential<'a, Secret>),
}

/// The credentials that a peer receives with a job.
#[derive(Default)]
pub struct LoanCredentials {
    pub login: Option<RegistryCredential>,
    pub secrets: Vec<AttemptSecret>,
}

/// The login for the registry of the job's image.
pub fn login_of<'a>(
    state: &'a State,
    job: &Job,
    spec: &JobSpec,
) -> Option<JobCredential<'a, RegistryLogin>> {
    let registry = spec.container.as_ref()?.registry()?;
    nearest(&state.registry_logins, &job.account(), &registry)
}

/// The logins that the account's jobs may use. Those of the nearest account come first.
pub fn step_logins(state: &State, account: &AccountId) -> Vec<StepLogin> {
    let mut logins: Vec<StepLogin> = Vec::new();
    let owners: Vec<AccountId> = account.line().collect();
    for owner in owners.iter().rev() {
        let first = CredentialKey { account: owner.clone(), name: String::new() };
        for (key, login) in state.registry_logins.range(first..) {
            if key.account != *owner || logins.len() == STEP_LOGINS_MAX {
                break;
            }
            if logins.iter().all(|nearer| nearer.registry != key.name) {
                logins
                    .push(StepLogin { registry: key.name.clone(), credential: login.credential() });
            }
        }
    }
    logins
}

/// The secrets of a job, each once. Fails if the job cannot get all of them.
pub fn secrets_of<'a>(
    state: &'a State,
    job: &Job,
) -> Result<Vec<JobCredential<'a, Secret>>, Fault> {
    job.spec.secrets().map_or(Ok(Vec::new()), |named| resolve(state, &job.account(), &named))
}

/// Checks that a new job can get its secrets.
///
/// # Errors
/// A secret is missing or does not fit a variable, or all are too large together.
pub fn check_secrets(state: &State, spec: &PackedSpec, submitter: &str) -> Result<(), Fault> {
    let Some(named) = spec.secrets() else { return Ok(()) };
    resolve(state, &spec.account().unwrap_or_else(|| account_of(submitter)), &named).map(drop)
}

/// The current values of the job's secrets; empty if it cannot get all of them.
pub(crate) fn sealed_secrets(state: &State, job: &Job) -> Vec<AttemptSecret> {
    let found = secrets_of(state, job).unwrap_or_default().into_iter();
    let sealed = found.filter_map(|JobCredential { key, record }| {
        Some(AttemptSecret::stored(SecretName::new(&key.name).ok()?, record.value.sealed.clone()))
    });
    sealed.collect()
}

/// The first credential of the job that the peer may not receive.
pub fn unshared<'a>(
    state: &'a State,
    job: &Job,
    spec: &JobSpec,
    peer: &SiteId,
) -> Option<UnsharedCredential<'a>> {
    let login = login_of(state, job, spec).filter(|it| !it.record.shared_with.contains(peer));
    if let Some(login) = login {
        return Some(UnsharedCredential::Login(login));
    }
    let mut secrets = secrets_of(state, job).ok()?.into_iter();
    secrets.find(|it| !it.record.shared_with.contains(peer)).map(UnsharedCredential::Secret)
}

/// Empty if a consent was withdrawn after the job was placed.
pub fn for_loan(state: &State, job: &Job, peer: &SiteId) -> LoanCredentials {
    if state.registry_logins.is_empty() && job.spec.secrets().is_none() {
        return LoanCredentials::default();
    }
    let spec = job.spec();
    if unshared(state, job, &spec, peer).is_some() {
        return LoanCredentials::default();
    }
    let login = login_of(state, job, &spec).map(|it| it.record.credential());
    LoanCredentials { login, secrets: sealed_secrets(state, job) }
}

/// About the size of the secrets in an answer.
pub fn size_of_secrets(secrets: &[AttemptSecret]) -> usize {
    secrets.iter().map(|it| it.name.as_str().len() + it.sealed.0.len()).sum()
}

pub(crate) fn no_secret(account: &AccountId, name: &str) -> Fault {
    Fault::new(FaultCode::NotFound, format!("the account {account} has no secret {name}"))
        .with_hint(format!("federation secret set {name} --account {account}"))
}

/// The account's credential of that name, or that of its nearest ancestor.
pub(super) fn nearest<'a, T: Clone>(
    table: &'a Table<CredentialKey, T>,
    account: &AccountId,
    name: &str,
) -> Option<JobCredential<'a, T>> {
    let found = account.line().filter_map(|account| {
        let key = CredentialKey { account, name: name.into() };
        let record = table.get(&key)?;
        Some(JobCredential { key, record })
    });
    found.last()
}

fn resolve<'a>(
    state: &'a State,
    account: &AccountId,
    named: &JobSecrets,
) -> Result<Vec<JobCredential<'a, Secret>>, Fault> {
    let mut secrets: Vec<JobCredential<'a, Secret>> = Vec::new();
    let mut bytes = 0;
    for entry in &named.all {
        let name = entry.name.as_str();
        let secret =
            nearest(&state.secrets, account, name).ok_or_else(|| no_secret(account, name))?;
        if secret.record.value.is_binary && entry.variable.is_some() && entry.file.is_none() {
            let message = format!("the secret {name} has a NUL byte, so no variable can hold it");
            return Err(Fault::new(FaultCode::InvalidArgument, message)
                .with_hint(format!("set it to UTF-8 text, or use `--secret {name},file=FILE`")));
        }
        bytes += secret.record.value.bytes;
        if secrets.iter().all(|known| known.key != secret.key) {
            secrets.push(secret);
        }
    }
    if bytes > JOB_SECRET_BYTES_MAX as u64 {
        let message = format!("the job's secrets have more than {JOB_SECRET_BYTES_MAX} bytes");
        return Err(Fault::new(FaultCode::InvalidArgument, message)
            .with_hint("use fewer or smaller secrets"));
    }
    Ok(secrets)
}
