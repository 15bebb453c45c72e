//! Finds the Kubernetes Secrets of a job among the secrets of its account.
//!
//! The key KEY of the Secret NAME is the secret `NAME.KEY`. If the job uses only one key, the secret
//! `NAME` serves too.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, SecretName};
use specs::job::JobSpec;
use specs::job::packed::PackedSpec;
use specs::job::pod::objects::{AccountSecret, AccountSecretKey, SecretReference, is_key};
use specs::version::ClusterVersion;

use super::{credentials, engines};
use crate::state::charge::account_of;
use crate::state::{CredentialKey, State};

/// What an account has of one Secret.
struct SecretLookup {
    found: AccountSecret,
    /// The names of the secrets that the job requires and the account lacks.
    missing: BTreeSet<String>,
}

/// Gives a job the Secrets that its account has. The others need an engine's namespace.
///
/// # Errors
/// A required key is missing, and the site has no Kubernetes engine.
pub fn with_account_secrets(
    state: &State,
    submitter: &str,
    mut spec: Arc<JobSpec>,
) -> Result<Arc<JobSpec>, Fault> {
    if spec.pod.is_none() || state.version < ClusterVersion::WORKLOADS || spec.check().is_err() {
        return Ok(spec);
    }
    let account = spec.account.clone().unwrap_or_else(|| account_of(submitter));
    let mut lookups = look_up_all(state, &account, &spec);
    if engines::known(state).any(|engine| engine.description.pods.is_some()) {
        lookups.retain(|it| it.missing.is_empty() && !it.found.keys.is_empty());
    }
    let missing: Vec<&str> =
        lookups.iter().flat_map(|it| &it.missing).map(String::as_str).collect();
    if !missing.is_empty() {
        let message = format!(
            "the job uses a Kubernetes Secret, but the site has no Kubernetes engine and the \
             account {account} has no secret {}",
            missing.join(", ")
        );
        let commands: Vec<String> = missing.iter().map(|name| command(name, &account)).collect();
        return Err(Fault::new(FaultCode::NotFound, message).with_hint(commands.join("; ")));
    }
    Arc::make_mut(&mut spec).set_account_secrets(lookups.into_iter().map(|it| it.found).collect());
    Ok(spec)
}

/// Says where each Secret comes from. `spec` is a result of [`with_account_secrets`].
#[must_use]
pub fn secrets_remark(state: &State, submitter: &str, spec: &JobSpec) -> String {
    let Some(pod) = spec.pod.as_ref().filter(|_| state.version >= ClusterVersion::WORKLOADS) else {
        return String::new();
    };
    let account = spec.account.clone().unwrap_or_else(|| account_of(submitter));
    let mut remarks = Vec::new();
    for SecretLookup { found, missing } in look_up_all(state, &account, spec) {
        let name = &found.name;
        let wanted = missing.first().cloned().unwrap_or_else(|| secret_name(name, ""));
        let command = command(&wanted, &account);
        let used: Vec<&str> = found.keys.iter().map(|key| key.secret.as_str()).collect();
        remarks.push(if pod.objects.account_secret(name).is_none() {
            format!("the Secret {name} keeps the job on this site's Kubernetes engines ({command})")
        } else if used.is_empty() {
            format!("the optional Secret {name} is left out ({command})")
        } else {
            format!(
                "the Secret {name} comes from the account ({}) where no namespace has it",
                used.join(", ")
            )
        });
    }
    remarks.join("; ")
}

/// The spec as it was submitted. The account's secrets may change before a request is repeated.
pub(crate) fn as_submitted(spec: &PackedSpec) -> PackedSpec {
    if spec.outline().pod.as_ref().is_none_or(|pod| pod.objects.account_secrets.is_empty()) {
        return spec.clone();
    }
    let mut spec = Arc::unwrap_or_clone(spec.whole());
    spec.set_account_secrets(Vec::new());
    PackedSpec::from(&spec)
}

fn look_up_all(state: &State, account: &AccountId, spec: &JobSpec) -> Vec<SecretLookup> {
    let mut by_name: BTreeMap<&str, Vec<SecretReference<'_>>> = BTreeMap::new();
    for reference in spec.pod.iter().flat_map(|pod| pod.secret_references()) {
        by_name.entry(reference.name).or_default().push(reference);
    }
    by_name.iter().map(|(name, references)| look_up(state, account, name, references)).collect()
}

fn look_up(
    state: &State,
    account: &AccountId,
    name: &str,
    references: &[SecretReference<'_>],
) -> SecretLookup {
    let used: BTreeSet<&str> = references.iter().map(|reference| reference.key).collect();
    let mut keys = keys_of(state, account, name);
    keys.retain(|key, _| used.contains("") || used.contains(key.as_str()));
    if let Some(only) = used.first().filter(|key| used.len() == 1 && is_key(key))
        && credentials::nearest(&state.secrets, account, name).is_some()
        && let Ok(secret) = SecretName::new(name)
    {
        keys.entry(String::from(*only)).or_insert(secret);
    }
    let required = references.iter().filter(|it| !it.is_optional).map(|it| it.key);
    let missing =
        required.filter(|key| keys.is_empty() || !(key.is_empty() || keys.contains_key(*key)));
    let missing = missing.map(|key| secret_name(name, key)).collect();
    let keys = keys.into_iter().map(|(key, secret)| AccountSecretKey { key, secret }).collect();
    SecretLookup { found: AccountSecret { name: name.into(), keys }, missing }
}

/// The secrets `NAME.KEY` of the account and of those above it, by KEY.
fn keys_of(state: &State, account: &AccountId, name: &str) -> BTreeMap<String, SecretName> {
    let prefix = format!("{name}.");
    let mut keys = BTreeMap::new();
    for owner in account.line() {
        let first = CredentialKey { account: owner.clone(), name: prefix.clone() };
        for (stored, _) in state.secrets.range(first..).take_while(|(it, _)| it.account == owner) {
            let Some(key) = stored.name.strip_prefix(&prefix) else { break };
            let secret = SecretName::new(&stored.name).ok().filter(|_| is_key(key));
            keys.extend(secret.map(|secret| (key.into(), secret)));
        }
    }
    keys
}

fn secret_name(name: &str, key: &str) -> String {
    format!("{name}.{}", if key.is_empty() { "KEY" } else { key })
}

fn command(secret: &str, account: &AccountId) -> String {
    match SecretName::new(secret) {
        Ok(_) => format!("federation secret set {secret} --account {account}"),
        Err(error) => format!("rename the Secret or its key: {error}"),
    }
}
