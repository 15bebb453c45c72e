//! Changes the providers, the mappings and the time limit of single sign-on.
//!
//! # Invariants
//! * Each mapping is within the limits of its provider.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;

use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{
    DEFAULT_PROVIDER, GroupMapping, SsoChange, SsoProvider, SsoSettings, UserRole, provider_name,
};

use super::group_rights::{self, new_rights};
use super::users;
use crate::apply::effect::Effects;
use crate::command::{Reply, SetSso};
use crate::rules::access::sees_all;
use crate::rules::sso::no_provider;
use crate::state::State;

/// Most groups with a mapping.
const MAPPINGS_MAX: usize = 10_000;
/// Longest name of a group, in bytes.
const GROUP_BYTES_MAX: usize = 512;
const PROVIDERS_MAX: usize = 64;
const PROVIDER_NAME_BYTES_MAX: usize = 32;
/// The time limit of a site that begins with single sign-on.
const SIGN_IN_WITHIN: Millis = Millis(30 * 86_400_000);

pub(crate) fn set(state: &mut State, fx: &mut Effects, command: &SetSso) -> Reply {
    let before = state.sso.0.clone();
    let list_number = state.access.list_number;
    match changed_settings(state, &command.change) {
        Ok(settings) => state.agreed.sso.0 = Arc::new(settings),
        Err(fault) => return Reply::Refused(fault),
    }
    if state.version >= ClusterVersion::KEY_ROTATION {
        for provider in named_providers(&command.change) {
            group_rights::review_provider(state, fx, &before, provider);
        }
        if before.sign_in_limit() != state.sso.sign_in_limit() {
            group_rights::move_deadlines(state, command.at);
        }
    }
    if before == state.sso.0 && list_number == state.access.list_number {
        return Reply::NoOp("the settings are unchanged");
    }
    Reply::Done
}

fn named_providers(change: &SsoChange) -> BTreeSet<&String> {
    let is_removal = change.removes_provider || change.unmapped_group.is_some();
    let mut names = BTreeSet::new();
    names.extend(is_removal.then_some(&change.provider_name));
    names.extend(change.provider.as_ref().map(|it| &it.name));
    names.extend(change.mapping.as_ref().map(|it| &it.provider));
    names
}

fn changed_settings(state: &State, change: &SsoChange) -> Result<SsoSettings, Fault> {
    let mut settings = SsoSettings::clone(&state.sso);
    let name = change.provider_name.as_str();
    if change.removes_provider && name.is_empty() {
        settings.provider = None;
    } else if change.removes_provider {
        settings.named_providers.retain(|it| it.name != name);
        settings.mappings.retain(|it| it.provider != name);
    }
    if let Some(provider) = &change.provider {
        insert_provider(&mut settings, provider)?;
        if is_first_use(state) {
            settings.sign_in_within.get_or_insert(SIGN_IN_WITHIN);
        }
    }
    if let Some(group) = &change.unmapped_group {
        settings.mappings.retain(|it| it.key() != (name, group.as_str()));
    }
    if let Some(mapping) = &change.mapping {
        if !mapping.provider.is_empty() && settings.provider_named(&mapping.provider).is_none() {
            return Err(no_provider(&mapping.provider));
        }
        settings.mappings.retain(|it| it.key() != mapping.key());
        check_mapping(mapping, settings.mappings.len())?;
        let position = settings.mappings.partition_point(|it| it.key() < mapping.key());
        settings.mappings.insert(position, mapping.clone());
    }
    for provider in settings.providers() {
        settings.mappings_of(&provider.name).try_for_each(|it| check_limits(provider, it))?;
    }
    settings.sign_in_within = change.sign_in_within.or(settings.sign_in_within);
    Ok(settings)
}

fn is_first_use(state: &State) -> bool {
    state.version >= ClusterVersion::KEY_ROTATION
        && state.sso.providers().next().is_none()
        && !state.users.values().any(|user| user.follows_groups)
}

fn insert_provider(settings: &mut SsoSettings, provider: &SsoProvider) -> Result<(), Fault> {
    check_provider(settings, provider)?;
    if provider.name.is_empty() {
        settings.provider = Some(provider.clone());
        return Ok(());
    }
    let named = &mut settings.named_providers;
    named.retain(|it| it.name != provider.name);
    let position = named.partition_point(|it| it.name < provider.name);
    named.insert(position, provider.clone());
    Ok(())
}

fn check_provider(settings: &SsoSettings, provider: &SsoProvider) -> Result<(), Fault> {
    let name = &provider.name;
    let is_valid = name.len() <= PROVIDER_NAME_BYTES_MAX
        && name != DEFAULT_PROVIDER
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    let twin = settings.providers().find(|it| it.name != *name && it.has_issuer(&provider.issuer));
    let message = if !is_valid {
        format!("the name of a provider has 1 to {PROVIDER_NAME_BYTES_MAX} of a-z, 0-9 and '-'")
    } else if let Some(twin) = twin {
        format!("the provider {} has this issuer already", provider_name(&twin.name))
    } else if provider.role_max == Some(UserRole::Gateway) {
        "a provider cannot grant the role gateway".into()
    } else if settings.providers().filter(|it| it.name != *name).count() >= PROVIDERS_MAX {
        format!("a site has at most {PROVIDERS_MAX} providers")
    } else {
        return Ok(());
    };
    Err(Fault::new(FaultCode::InvalidArgument, message))
}

fn check_mapping(mapping: &GroupMapping, others: usize) -> Result<(), Fault> {
    let message = if mapping.group.is_empty() || mapping.group.len() > GROUP_BYTES_MAX {
        format!("the name of a group has 1 to {GROUP_BYTES_MAX} bytes")
    } else if mapping.role == UserRole::Gateway {
        "a group cannot have the role gateway".into()
    } else if others >= MAPPINGS_MAX {
        format!("a site maps at most {MAPPINGS_MAX} groups")
    } else {
        return users::check_rights(&new_rights(mapping.role, &mapping.accounts));
    };
    Err(Fault::new(FaultCode::InvalidArgument, message))
}

fn check_limits(provider: &SsoProvider, mapping: &GroupMapping) -> Result<(), Fault> {
    let allowed = &provider.accounts;
    let foreign = mapping.accounts.iter().find(|it| !allowed.iter().any(|own| it.is_within(own)));
    let excess = if provider.role_max.is_some_and(|highest| !highest.includes(mapping.role)) {
        format!("the role {}", mapping.role)
    } else if allowed.is_empty() {
        return Ok(());
    } else if sees_all(mapping.role, &mapping.accounts) {
        format!("the role {} for all accounts", mapping.role)
    } else if let Some(account) = foreign {
        format!("the account {account}")
    } else {
        return Ok(());
    };
    let name = provider_name(&provider.name);
    let group = &mapping.group;
    let message = format!("the provider {name} may not grant {excess} to the group `{group}`");
    Err(Fault::new(FaultCode::InvalidArgument, message).with_hint(
        "change the group's mapping, or the provider's limits with `federation sso set`",
    ))
}
