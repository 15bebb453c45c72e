//! Which endpoint and which keys a URL gets, and whether data residency allows that endpoint.

use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, Country, SecretName};
use specs::job::JobSpec;
use specs::job::buckets::BucketUrl;
use specs::version::ClusterVersion;
use specs::wire::bucket::BucketKeys;
use specs::wire::client::{BucketEndpoint, BucketKeyNames};
use specs::wire::secret::AttemptSecret;

use crate::rules::credentials::{nearest, no_secret};
use crate::rules::residency;
use crate::state::buckets::JobResidency;
use crate::state::charge::account_of;
use crate::state::{BucketTask, CredentialKey, State};

/// Most imports and exports of one submission, multiplied by the elements of its array.
const URL_USES_MAX: usize = 50_000;

/// How an account reaches a bucket.
pub struct BucketAccess<'a> {
    pub endpoint: &'a BucketEndpoint,
    pub keys: Option<AccountKeys>,
}

/// Sealed keys, and the account that has them.
pub struct AccountKeys {
    pub owner: AccountId,
    pub sealed: BucketKeys,
}

/// Checks that each URL of a job has an endpoint that its residency allows, and keys.
///
/// # Errors
/// The first problem, with its URL.
pub fn check_buckets(state: &State, spec: &JobSpec, submitter: &str) -> Result<(), Fault> {
    let Some(files) = spec.files.as_ref().filter(|files| files.uses_buckets()) else {
        return Ok(());
    };
    state.version.require(ClusterVersion::DATA, "a job that uses a bucket")?;
    let urls = files.imports.iter().map(|it| &it.from).chain(files.exports.iter().map(|it| &it.to));
    if urls.clone().count().saturating_mul(spec.array as usize) > URL_USES_MAX {
        let message = format!("the elements of the array have more than {URL_USES_MAX} URLs");
        return Err(Fault::new(FaultCode::InvalidArgument, message)
            .with_hint("put the files into one folder, or split the array"));
    }
    let countries = allowed_countries(state, &JobResidency::of(spec))?;
    let account = spec.account.clone().unwrap_or_else(|| account_of(submitter));
    for url in urls {
        resolve(state, &account, url, &countries)
            .map_err(|fault| Fault { message: format!("{url}: {}", fault.message), ..fault })?;
    }
    Ok(())
}

/// The countries in which a job's buckets may be; empty for all. An endpoint is no site, so a data
/// set that is bound to sites allows only the home's country.
fn allowed_countries(state: &State, job: &JobResidency) -> Result<Vec<Country>, Fault> {
    let home = state.site.as_ref().map(|site| site.country);
    let mut countries = job.countries.clone();
    for set in job.data_sets.iter().flat_map(|name| residency::rules_of(state, name)) {
        let of_sites = home.filter(|_| !set.sites.is_empty());
        if !residency::narrow_countries(&mut countries, &set.countries)
            || !residency::narrow_countries(&mut countries, of_sites.as_slice())
        {
            let message = "the residency rules of the job's data sets forbid every endpoint";
            return Err(Fault::new(FaultCode::Forbidden, message));
        }
    }
    Ok(countries)
}

/// As `resolve`, with the present rules of the task's data sets.
pub fn resolve_task<'a>(state: &'a State, task: &BucketTask) -> Result<BucketAccess<'a>, Fault> {
    resolve(state, &task.account, &task.url, &allowed_countries(state, &task.residency)?)
}

/// Fails with `forbidden` for the endpoint's country, and with `not-found` for what is missing.
fn resolve<'a>(
    state: &'a State,
    account: &AccountId,
    url: &BucketUrl,
    countries: &[Country],
) -> Result<BucketAccess<'a>, Fault> {
    let Some(endpoint) = endpoint_of(state, &url.bucket) else {
        let message = format!("no endpoint serves the bucket `{}`", url.bucket);
        return Err(Fault::new(FaultCode::NotFound, message)
            .with_hint("see `federation store s3 ls`; an admin adds one with `store s3 add`"));
    };
    check_country(endpoint, countries)?;
    let keys = endpoint.keys.as_ref().map(|names| keys_of(state, account, names)).transpose()?;
    Ok(BucketAccess { endpoint, keys })
}

/// The endpoint that names the bucket, or else the one with the longest matching prefix.
pub(crate) fn endpoint_of<'a>(state: &'a State, bucket: &str) -> Option<&'a BucketEndpoint> {
    let serving = state.endpoints.values().filter(|it| precedence(it, bucket).is_some());
    serving.max_by_key(|it| precedence(it, bucket))
}

fn precedence(endpoint: &BucketEndpoint, bucket: &str) -> Option<usize> {
    let matches = endpoint.buckets.iter().filter_map(|pattern| match pattern.strip_suffix('*') {
        Some(prefix) => bucket.starts_with(prefix).then_some(prefix.len()),
        None => (pattern == bucket).then_some(usize::MAX),
    });
    matches.max()
}

fn check_country(endpoint: &BucketEndpoint, countries: &[Country]) -> Result<(), Fault> {
    let BucketEndpoint { name, country, .. } = endpoint;
    if residency::allows(countries, *country) {
        return Ok(());
    }
    let allowed = Vec::from_iter(countries.iter().map(Country::as_str)).join(", ");
    let message =
        format!("the endpoint {name} is in {country}, and data residency allows only {allowed}");
    Err(Fault::new(FaultCode::Forbidden, message)
        .with_hint("use a bucket in an allowed country; see `federation store s3 ls`"))
}

/// All keys come from the nearest account that has the key id, because only they fit together.
fn keys_of(
    state: &State,
    account: &AccountId,
    names: &BucketKeyNames,
) -> Result<AccountKeys, Fault> {
    let key_id = nearest(&state.secrets, account, names.access_key_id.as_str());
    let owner = key_id.map_or_else(|| account.clone(), |found| found.key.account);
    let token = names.session_token.as_ref();
    let sealed = BucketKeys {
        access_key_id: secret_of(state, &owner, &names.access_key_id)?,
        secret_access_key: secret_of(state, &owner, &names.secret_access_key)?,
        session_token: token.and_then(|name| secret_of(state, &owner, name).ok()),
    };
    Ok(AccountKeys { owner, sealed })
}

fn secret_of(state: &State, owner: &AccountId, name: &SecretName) -> Result<AttemptSecret, Fault> {
    let key = CredentialKey { account: owner.clone(), name: name.as_str().into() };
    let secret = state.secrets.get(&key).ok_or_else(|| no_secret(owner, name.as_str()))?;
    Ok(AttemptSecret::stored(name.clone(), secret.value.sealed.clone()))
}
