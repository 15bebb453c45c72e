//! Reads a running site into the form of its file.

use std::collections::BTreeMap;

use federation_client::Client;
use federation_terminal::error::{Failure, Outcome};
use specs::id::{SiteId, UserId};
use specs::signals::{CostFigure, SiteCosts};
use specs::site::{LendRule, LendTerms, SiteSettings};
use specs::unit::Millis;
use specs::usage::{Budget, MICROS_PER_HOUR};
use specs::wire::client::{
    Empty, PrincipalView, QuotaListRequest, QuotaView, SsoProvider, SsoSettings, TenantPrice,
    UserRole, UserView, provider_name,
};
use specs::wire::method::rpc;

use super::defaults::{normalize, weights_entry};
use super::format::{
    AccountEntry, BudgetEntry, CostsEntry, GroupEntry, IdentityEntry, LendEntries, LendEntry,
    LimitEntry, PricesEntry, ProviderEntry, SettingsEntry, SiteFile, SsoEntry, UserEntry, written,
};
use super::values::{
    Decimal, OneOrAll, Refuses, Renews, Separates, SpanOrNone, Stops, Withholds, Written,
    WrittenRole, WrittenSize, WrittenSpan, WrittenTime,
};
use crate::access::all_users;
use crate::site::settings;

/// A budget's unit of GPU time in a millionth of an hour.
pub(super) const MICROS_PER_MILLIONTH: u64 = MICROS_PER_HOUR / 1_000_000;
/// The same for money.
pub(super) const NANOS_PER_MILLIONTH: u64 = 1_000;

/// A site as a file, with the facts that no file manages.
pub(super) struct CurrentSite {
    pub(super) file: SiteFile,
    pub(super) settings: SiteSettings,
    /// With the figures that expire, which a program keeps up to date.
    pub(super) costs: SiteCosts,
    /// The users whose rights come from their groups.
    pub(super) group_users: BTreeMap<UserId, UserView>,
    pub(super) peers: Vec<SiteId>,
    pub(super) caller: PrincipalView,
}

pub(super) async fn read(client: &mut Client) -> Outcome<CurrentSite> {
    // Other users get partial listings, so this request, which they may not make, is the first.
    let users = all_users(client).await?.users;
    let (group_users, users): (Vec<_>, Vec<_>) =
        users.into_iter().partition(|it| it.follows_groups);
    let settings = settings::current(client).await?;
    let (own, peers): (Vec<_>, Vec<_>) =
        client.call(rpc::SiteList, &Empty {}).await?.sites.into_iter().partition(|it| it.own);
    let own =
        own.into_iter().next().ok_or_else(|| Failure::internal("the answer lacks the site"))?;
    let costs = own.signals.unwrap_or_default();
    let quotas =
        client.call(rpc::QuotaList, &QuotaListRequest { with_guests: false }).await?.quotas;
    let accounts = quotas.iter().filter_map(|it| Some((Written(it.account.clone()), account(it)?)));
    let mut file = SiteFile {
        settings: Some(settings_entry(&settings)),
        weights: Some(weights_entry(&own.weights.unwrap_or_default())),
        costs: Some(costs_entry(&costs)),
        lend: Some(lend_entries(&settings)),
        accounts: Some(accounts.collect()),
        prices: Some(prices_entry(client.call(rpc::PriceList, &Empty {}).await?.prices)),
        users: Some(users.iter().map(|it| (Written(it.user.clone()), user_entry(it))).collect()),
        sso: Some(sso_entry(&client.call(rpc::SsoShow, &Empty {}).await?)),
        ..SiteFile::empty()
    };
    normalize(&mut file);
    Ok(CurrentSite {
        file,
        settings,
        costs,
        group_users: group_users.into_iter().map(|view| (view.user.clone(), view)).collect(),
        peers: peers.into_iter().map(|view| view.site).collect(),
        caller: client.call(rpc::UserWhoami, &Empty {}).await?,
    })
}

fn span(span: Millis) -> Option<Written<WrittenSpan>> {
    Some(Written(WrittenSpan(span)))
}

fn settings_entry(settings: &SiteSettings) -> SettingsEntry {
    let terms = &settings.terms;
    let policy = settings.isolation.clone().map(|it| it.policy).unwrap_or_default();
    SettingsEntry {
        node_lease: span(terms.node_lease),
        loan_term: span(terms.loan_term),
        suspect_node_after: span(terms.suspect_node_after),
        suspect_peer_after: span(terms.suspect_peer_after),
        grant_idle: span(terms.grant_idle),
        grant_term: span(terms.grant_term),
        heard_percent_min: Some(terms.heard_percent_min),
        spill_after: span(terms.spill_after),
        repair_preemption: Some(settings.repair_preemption),
        network_check_nodes: Some(settings.network_check_nodes),
        token_ttl_max: span(settings.token_ttl_max),
        uid_range: Some(Written(policy.uids)),
        guests: Some(Written(policy.guests)),
        guest_sessions: Some(Written(Refuses(policy.refuses_guest_sessions))),
        names_at_peers: Some(Written(Withholds(policy.withholds_names))),
        credentials_at_peers: Some(Written(Withholds(policy.withholds_credentials))),
        job_networks: Some(Written(Separates(policy.network.is_separate))),
        jobs_may_reach: written(&policy.network.jobs_may_reach),
        guests_may_reach: written(&policy.network.guests_may_reach),
        site_networks: written(&policy.network.site_networks),
        run_as: Some(Written(policy.run_as)),
    }
}

fn costs_entry(costs: &SiteCosts) -> CostsEntry {
    let prices = costs.prices.iter().filter_map(|price| {
        Some((Written(OneOrAll(price.class.clone())), Decimal(lasting(Some(price.signal))?)))
    });
    CostsEntry {
        prices: Some(prices.collect()),
        energy: lasting(costs.energy).map(Decimal),
        pue: lasting(costs.pue).map(Decimal),
        carbon: lasting(costs.carbon),
        water: lasting(costs.water).map(Decimal),
    }
}

fn lasting(figure: Option<CostFigure>) -> Option<u64> {
    figure.filter(|it| it.expires_after == Millis::ZERO).map(|it| it.value)
}

/// Leaves out the rules behind a more general one. They have no effect, and would get one in a file.
fn lend_entries(settings: &SiteSettings) -> LendEntries {
    let mut entries = LendEntries::new();
    for (position, rule) in settings.lend.iter().enumerate() {
        if settings.lend[..position].iter().any(|earlier| shadows(earlier, rule)) {
            continue;
        }
        let terms = rule.terms.unwrap_or(LendTerms::with_notice(settings.default_notice));
        let entry = LendEntry {
            gpus: rule.gpus_max.0,
            keep: Some(rule.keep_free.0),
            notice: Some(Written(SpanOrNone(terms.notice))),
            min_run: span(terms.min_run),
            weight: Some(terms.weight),
        };
        let of_peer = entries.entry(Written(OneOrAll(rule.to.clone()))).or_default();
        of_peer.insert(Written(OneOrAll(rule.class.clone())), entry);
    }
    entries
}

/// The site sorts rules, except those of `--lend`, which are for all peers.
fn shadows(earlier: &LendRule, rule: &LendRule) -> bool {
    let covers = match (&earlier.class, &rule.class) {
        (None, _) => true,
        (Some(name), Some(class)) => name.covers(class) && !class.covers(name) || name == class,
        (Some(_), None) => false,
    };
    earlier.to == rule.to && covers
}

/// None for an account that is listed only for its usage or its Unix user id.
fn account(view: &QuotaView) -> Option<AccountEntry> {
    let quota = view.quota.as_ref()?;
    let limits = quota.limits.iter().map(|limit| {
        let max = limit.max.map(|gpus| gpus.0);
        let entry = LimitEntry { max, guaranteed: Some(limit.guaranteed.0) };
        (Written(OneOrAll(limit.class.clone())), entry)
    });
    Some(AccountEntry {
        limits: Some(limits.collect()),
        weight: Some(quota.weight()),
        priority_max: quota.priority_max,
        priority_default: quota.priority_default,
        cpus: quota.cpus_max,
        storage: view.storage_max_bytes.map(|bytes| Written(WrittenSize(bytes))),
        max_price: quota.price_max.map(|price| Decimal(price.0)),
        budget: view.budget.as_ref().map(budget_entry),
    })
}

fn budget_entry(budget: &Budget) -> BudgetEntry {
    BudgetEntry {
        hours: budget.gpu_micros.map(|micros| Decimal(micros / MICROS_PER_MILLIONTH)),
        eur: budget.nano_euros.map(|nanos| Decimal(nanos / NANOS_PER_MILLIONTH)),
        period: Some(Written(Renews(budget.since.is_none()))),
        mode: Some(Written(Stops(budget.is_hard))),
    }
}

fn prices_entry(prices: Vec<TenantPrice>) -> PricesEntry {
    let mut entry = PricesEntry::default();
    for TenantPrice { scope, price } in prices {
        let accounts = entry.accounts.get_or_insert_default();
        let (models, spilled) = match scope.account {
            Some(account) => {
                let list = accounts.entry(Written(account)).or_default();
                (&mut list.models, &mut list.spilled)
            }
            None => (&mut entry.models, &mut entry.spilled),
        };
        let table = if scope.is_spilled { spilled } else { models };
        let price = price.map(|price| (Written(OneOrAll(scope.class)), Decimal(price.0)));
        table.get_or_insert_default().extend(price);
    }
    entry
}

pub(super) fn user_entry(view: &UserView) -> UserEntry {
    let rights = &view.rights;
    let identity = view.open_id.clone();
    UserEntry {
        role: Written(WrittenRole(rights.role)),
        accounts: written(&rights.accounts),
        expires: rights.expires_at.map(|end| Written(WrittenTime(end))),
        unix_name: view.unix_name.clone().map(Written),
        email: Some(view.email.clone()),
        sends: view.sends.filter(|_| rights.role == UserRole::Gateway).map(Written),
        oidc: identity.map(|it| IdentityEntry { issuer: it.issuer, subject: it.subject }),
    }
}

fn sso_entry(settings: &SsoSettings) -> SsoEntry {
    let mut providers = BTreeMap::new();
    for provider in settings.providers() {
        providers.insert(provider_name(&provider.name).to_owned(), provider_entry(provider));
    }
    for mapping in &settings.mappings {
        let provider: &mut ProviderEntry =
            providers.entry(provider_name(&mapping.provider).to_owned()).or_default();
        let group = GroupEntry {
            role: Written(WrittenRole(mapping.role)),
            accounts: written(&mapping.accounts),
            subgroups: Some(mapping.includes_subgroups),
        };
        provider.groups.get_or_insert_default().insert(mapping.group.clone(), group);
    }
    // A site that has begun with an earlier release has a provider without a limit.
    let is_set = settings.sign_in_within.is_some() || settings.providers().next().is_some();
    SsoEntry {
        require_sign_in: is_set.then(|| Written(SpanOrNone(settings.sign_in_limit()))),
        providers: Some(providers),
    }
}

fn provider_entry(provider: &SsoProvider) -> ProviderEntry {
    ProviderEntry {
        issuer: Some(provider.issuer.clone()),
        client_id: Some(provider.client_id.clone()),
        label: Some(provider.label.clone()),
        groups_claim: Some(provider.groups_claim.clone()),
        groups_separator: Some(provider.groups_separator.clone()),
        scopes: Some(provider.scopes.clone()),
        userinfo: Some(!provider.skips_user_info),
        trust_names: Some(provider.trusts_names),
        max_role: provider.role_max.map(|role| Written(WrittenRole(role))),
        accounts: written(&provider.accounts),
        groups: None,
    }
}
