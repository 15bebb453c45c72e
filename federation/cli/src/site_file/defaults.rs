//! Gives equal settings one spelling, so that a comparison finds only real differences.

use std::collections::BTreeMap;

use specs::job::PRIORITY_MAX;
use specs::quota::Quota;
use specs::signals::Weights;
use specs::site::NOTICE_MAX;
use specs::unit::Millis;
use specs::wire::client::UserRole;

use super::format::{
    AccountEntry, LendEntry, LimitEntry, PriceListEntry, ProviderEntry, SiteFile, UserEntry,
    WeightsEntry,
};
use super::values::{Decimal, Renews, SpanOrNone, Stops, Written, WrittenSpan};

pub(super) const GROUPS_CLAIM: &str = "groups";

/// Leaves out the values that equal their defaults. Notices and weights are written out instead.
pub(super) fn normalize(file: &mut SiteFile) {
    if let Some(weights) = &mut file.weights {
        complete_weights(weights);
    }
    if let Some(costs) = &mut file.costs {
        omit_empty(&mut costs.prices);
    }
    if let Some(lend) = &mut file.lend {
        lend.retain(|_, rules| !rules.is_empty());
        lend.values_mut().flat_map(BTreeMap::values_mut).for_each(normalize_rule);
    }
    values(&mut file.accounts).for_each(normalize_account);
    if let Some(prices) = &mut file.prices {
        omit_empty(&mut prices.models);
        omit_empty(&mut prices.spilled);
        for list in values(&mut prices.accounts) {
            omit_empty(&mut list.models);
            omit_empty(&mut list.spilled);
        }
        remove_entries(&mut prices.accounts, &PriceListEntry::default());
    }
    values(&mut file.users).for_each(normalize_user);
    if let Some(sso) = &mut file.sso {
        values(&mut sso.providers).for_each(normalize_provider);
        remove_entries(&mut sso.providers, &ProviderEntry::default());
    }
}

pub(super) fn weights_entry(weights: &Weights) -> WeightsEntry {
    WeightsEntry {
        wait: Some(Decimal(weights.wait.0)),
        price: Some(Decimal(weights.price_permille.into())),
        energy: Some(Decimal(weights.energy_permille.into())),
        carbon: Some(Decimal(weights.carbon.0)),
        water: Some(Decimal(weights.water.0)),
        gpu_watts: Some(weights.gpu_watts),
        stale_after: Some(Written(WrittenSpan(weights.stale_after))),
        unknown_wait: Some(Written(WrittenSpan(weights.unknown_wait))),
        work_rate: Some(Decimal(weights.work_rate_micro.into())),
        max_home_wait: Some(Written(WrittenSpan(weights.patience_max))),
        max_price: weights.price_max.map(|price| Decimal(price.0)),
    }
}

fn complete_weights(weights: &mut WeightsEntry) {
    let default = weights_entry(&Weights::default());
    *weights = WeightsEntry {
        wait: weights.wait.or(default.wait),
        price: weights.price.or(default.price),
        energy: weights.energy.or(default.energy),
        carbon: weights.carbon.or(default.carbon),
        water: weights.water.or(default.water),
        gpu_watts: weights.gpu_watts.or(default.gpu_watts),
        stale_after: weights.stale_after.or(default.stale_after),
        unknown_wait: weights.unknown_wait.or(default.unknown_wait),
        work_rate: weights.work_rate.or(default.work_rate),
        max_home_wait: weights.max_home_wait.or(default.max_home_wait),
        max_price: weights.max_price,
    };
}

fn normalize_rule(rule: &mut LendEntry) {
    omit(&mut rule.keep, &0);
    rule.notice.get_or_insert(Written(SpanOrNone(Some(NOTICE_MAX))));
    omit(&mut rule.min_run, &Written(WrittenSpan(Millis::ZERO)));
    omit(&mut rule.weight, &1);
}

fn normalize_account(account: &mut AccountEntry) {
    values(&mut account.limits).for_each(|limit| omit(&mut limit.guaranteed, &0));
    remove_entries(&mut account.limits, &LimitEntry::default());
    omit(&mut account.weight, &Quota::WEIGHT);
    omit(&mut account.priority_max, &PRIORITY_MAX);
    if let Some(budget) = &mut account.budget {
        omit(&mut budget.period, &Written(Renews(true)));
        omit(&mut budget.mode, &Written(Stops(false)));
    }
}

fn normalize_user(user: &mut UserEntry) {
    remove_repeats(&mut user.accounts);
    omit(&mut user.email, &String::new());
}

fn normalize_provider(provider: &mut ProviderEntry) {
    omit(&mut provider.label, &String::new());
    omit(&mut provider.groups_claim, &GROUPS_CLAIM.into());
    omit(&mut provider.groups_separator, &String::new());
    remove_repeats(&mut provider.scopes);
    omit(&mut provider.userinfo, &true);
    omit(&mut provider.trust_names, &false);
    provider.max_role.take_if(|role| role.0.0 == UserRole::Admin);
    remove_repeats(&mut provider.accounts);
    for group in values(&mut provider.groups) {
        remove_repeats(&mut group.accounts);
        omit(&mut group.subgroups, &false);
    }
    omit_empty(&mut provider.groups);
}

fn values<K, V>(map: &mut Option<BTreeMap<K, V>>) -> impl Iterator<Item = &mut V> {
    map.iter_mut().flat_map(BTreeMap::values_mut)
}

fn omit<T: PartialEq>(field: &mut Option<T>, default: &T) {
    field.take_if(|value| value == default);
}

fn omit_empty<K, V>(map: &mut Option<BTreeMap<K, V>>) {
    map.take_if(|map| map.is_empty());
}

fn remove_entries<K: Ord, V: PartialEq>(map: &mut Option<BTreeMap<K, V>>, empty: &V) {
    map.iter_mut().for_each(|map| map.retain(|_, value| value != empty));
    omit_empty(map);
}

fn remove_repeats<T: PartialEq>(list: &mut Option<Vec<T>>) {
    let mut unique = Vec::new();
    for item in list.take().into_iter().flatten() {
        if !unique.contains(&item) {
            unique.push(item);
        }
    }
    *list = Some(unique).filter(|unique| !unique.is_empty());
}
