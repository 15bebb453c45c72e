//! Errors and warnings for a file that the site's rules alone would not find.

use federation_client::Client;
use federation_oidc::Provider;
use federation_terminal::error::Outcome;
use serde_json::Value;
use specs::fault::FaultCode;
use specs::jobfile::{JobFileError, Path};
use specs::unit::Millis;
use specs::wire::client::UserRole;

use super::current::CurrentSite;
use super::desired::named_accounts;
use super::format::{SiteFile, entries, pairs};
use super::plan::{drops_amount, named_models};
use super::values::Written;
use crate::gpu::classes::{ClassScope, SiteClasses};

/// Finds the changes that no request can express.
pub(super) fn check_changes(before: &SiteFile, after: &SiteFile) -> Result<(), JobFileError> {
    for (Written(name), old, new) in pairs(&before.accounts, &after.accounts) {
        let path = Path::of("accounts").key(name.as_str());
        let Some(new) = new else { continue };
        if new.weight == Some(0) {
            return Err(JobFileError::new(path.key("weight"), "is at least 1"));
        }
        let Some(budget) = &new.budget else { continue };
        if budget.hours.is_none() && budget.eur.is_none() {
            return Err(JobFileError::new(path.key("budget"), "needs `hours` or `eur`"));
        }
        let old = old.and_then(|old| old.budget.as_ref()).filter(|old| old.period == budget.period);
        if budget.period.is_some() && old.is_some_and(|old| drops_amount(old, budget)) {
            let reason = "does not renew, and would be counted from zero if it lost an amount";
            let hint = format!("if you mean that: `federation account set {name} --no-budget`");
            return Err(JobFileError::new(path.key("budget"), reason).with_hint(hint));
        }
    }
    for (Written(name), old, new) in pairs(&before.users, &after.users) {
        let Some((old, new)) = old.zip(new) else { continue };
        let is_gateway = new.role.0.0 == UserRole::Gateway;
        let reason = match (old.sends, new.sends) {
            (Some(_), None) if is_gateway => {
                "cannot stop being a sender; remove it and add it again"
            }
            (_, Some(_)) if !is_gateway => "is a sender, which has to be a gateway",
            _ => continue,
        };
        return Err(JobFileError::new(Path::of("users").key(name.as_str()), reason));
    }
    let limit = after.sso.as_ref().and_then(|sso| sso.require_sign_in);
    if limit.is_some_and(|limit| limit.0.0 == Some(Millis::ZERO)) {
        let reason = "is more than zero, or `none`";
        return Err(JobFileError::new(Path::of("sso.requireSignIn"), reason));
    }
    Ok(())
}

/// Finds a new issuer that the site would refuse. One that cannot be reached from here may work.
pub(super) async fn check_issuers(before: &SiteFile, after: &SiteFile) -> Result<(), JobFileError> {
    let [before, after] =
        [before, after].map(|file| file.sso.clone().and_then(|sso| sso.providers));
    for (name, old, new) in pairs(&before, &after) {
        let [old, new] = [old, new].map(|entry| entry.and_then(|entry| entry.issuer.as_ref()));
        let Some(issuer) = new.filter(|_| old != new) else { continue };
        if let Err(fault) = Provider::discover(issuer).await
            && fault.code == FaultCode::InvalidArgument
        {
            let path = Path::of("sso.providers").key(name).key("issuer");
            return Err(JobFileError::new(path, fault.message).with_hint(fault.hint));
        }
    }
    Ok(())
}

/// Names that may be misspelt. They are no errors, because a new site has no nodes or peers yet.
pub(super) async fn warnings(
    client: &mut Client,
    current: &CurrentSite,
    desired: &SiteFile,
) -> Outcome<Vec<String>> {
    let mut warnings = Vec::new();
    let models = named_models(desired);
    if !models.is_empty() {
        let classes = SiteClasses::read(client, ClassScope::WithPeers).await?;
        warnings.extend(models.iter().filter_map(|model| classes.warning(model)));
    }
    for peer in entries(&desired.lend).filter_map(|(peer, _)| peer.0.0.as_ref()) {
        if !current.peers.contains(peer) {
            warnings.push(format!("{peer} is not a peer; its lend rules apply once it has joined"));
        }
    }
    let accounts = desired.accounts.clone().unwrap_or_default();
    for (removed, _) in entries(&current.file.accounts).filter(|(it, _)| !accounts.contains_key(it))
    {
        let mut below = accounts.range(removed..).map(|(account, _)| &account.0);
        if let Some(kept) = below.find(|account| account.is_within(&removed.0)) {
            warnings.push(format!("{kept} loses the limits of {}, which is removed", removed.0));
        }
    }
    for (account, user) in named_accounts(desired) {
        if !account.line().any(|it| accounts.contains_key(&Written(it))) {
            warnings
                .push(format!("{user} has the account {account}, which is new and has no limit"));
        }
    }
    Ok(warnings)
}

/// Refuses two spellings of one key, such as `H100` and `h100`, of which `parsed` has kept one.
pub(super) fn check_spellings(
    written: &Value,
    parsed: &Value,
    path: &Path,
) -> Result<(), JobFileError> {
    let Some((written, parsed)) = written.as_object().zip(parsed.as_object()) else {
        return Ok(());
    };
    if let Some(key) = written.keys().find(|key| !parsed.contains_key(*key))
        && parsed.len() < written.len()
    {
        return Err(JobFileError::new(
            path.clone().key(key),
            "is another spelling of a key beside it",
        ));
    }
    for (key, value) in written {
        check_spellings(value, parsed.get(key).unwrap_or(&Value::Null), &path.clone().key(key))?;
    }
    Ok(())
}
