//! The steps from one state of a site to another. Their order keeps each state between them valid.

use std::collections::{BTreeMap, BTreeSet};

use specs::codec::OrDefault;
use specs::id::{AccountId, GpuClass};
use specs::isolation::destination::Destination;
use specs::isolation::network::{DestinationList, NetworkChange};
use specs::job::PRIORITY_MAX;
use specs::jobfile::Path;
use specs::quota::{Limit, Quota};
use specs::signals::{CostFigure, SiteCosts, Weights};
use specs::site::{IsolationChange, LendRule, LendRules, LendTerms, SiteSetRequest, TermsChange};
use specs::unit::{GpuCount, MicroEuro, Millis};
use specs::usage::{BudgetChange, PriceScope};
use specs::wire::client::{
    CpuLimit, LendRuleRequest, PriceLimit, RemoveQuotaRequest, SetCostsRequest, SetPriceRequest,
    SetQuotaRequest, SetWeightsRequest, StorageLimit, TenantPrice, TenantPrices,
};

use super::access_plan;
use super::current::{MICROS_PER_MILLIONTH, NANOS_PER_MILLIONTH};
use super::format::{
    AccountEntry, BudgetEntry, ByModel, CostsEntry, Euros, LendEntries, PriceListEntry,
    SettingsEntry, SiteFile, WeightsEntry, entries, pairs,
};
use super::step::{ApplyStep, SiteRequest, StepAction};
use super::values::{Decimal, Written, WrittenSpan};

/// `costs` are the site's present figures, including those that no file manages.
pub(super) fn steps(before: &SiteFile, after: &SiteFile, costs: &SiteCosts) -> Vec<ApplyStep> {
    let mut steps = Vec::new();
    steps.extend(section("settings", &before.settings, &after.settings, settings_requests));
    steps.extend(section("weights", &before.weights, &after.weights, weights_requests));
    steps.extend(section("costs", &before.costs, &after.costs, |old, new| {
        costs_requests(old, new, costs)
    }));
    steps.extend(section("lend", &before.lend, &after.lend, lend_requests));
    let (removals, changes): (Vec<_>, Vec<_>) = account_steps(before, after)
        .into_iter()
        .partition(|step| step.action == StepAction::Remove);
    steps.extend(changes);
    steps.extend(access_plan::user_steps(before, after));
    steps.extend(price_steps(before, after));
    steps.extend(access_plan::sso_steps(before, after));
    steps.extend(removals);
    steps
}

/// The step for a section that is one object.
fn section<T: serde::Serialize + PartialEq + Default + Clone>(
    name: &str,
    before: &Option<T>,
    after: &Option<T>,
    requests: impl FnOnce(&T, &T) -> Vec<SiteRequest>,
) -> Option<ApplyStep> {
    let before = before.clone().unwrap_or_default();
    let after = after.as_ref()?;
    let step = ApplyStep::between(name.into(), Path::of(name), Some(&before), Some(after))?;
    Some(step.sending(requests(&before, after)))
}

/// The new value, if it differs.
fn changed<T: PartialEq + Clone>(old: &Option<T>, new: &Option<T>) -> Option<T> {
    if old == new { None } else { new.clone() }
}

fn span(value: Option<Written<WrittenSpan>>) -> Option<Millis> {
    value.map(|span| span.0.0)
}

fn euros(value: Option<Euros>) -> Option<MicroEuro> {
    value.map(|amount| MicroEuro(amount.0))
}

fn destinations(list: Vec<Written<Destination>>) -> DestinationList {
    DestinationList { entries: list.into_iter().map(|entry| entry.0).collect() }
}

fn settings_requests(old: &SettingsEntry, new: &SettingsEntry) -> Vec<SiteRequest> {
    let terms = TermsChange {
        node_lease: span(changed(&old.node_lease, &new.node_lease)),
        loan_term: span(changed(&old.loan_term, &new.loan_term)),
        suspect_node_after: span(changed(&old.suspect_node_after, &new.suspect_node_after)),
        suspect_peer_after: span(changed(&old.suspect_peer_after, &new.suspect_peer_after)),
        grant_idle: span(changed(&old.grant_idle, &new.grant_idle)),
        grant_term: span(changed(&old.grant_term, &new.grant_term)),
        heard_percent_min: changed(&old.heard_percent_min, &new.heard_percent_min),
        spill_after: span(changed(&old.spill_after, &new.spill_after)),
    };
    let network = NetworkChange {
        is_separate: changed(&old.job_networks, &new.job_networks).map(|it| it.0.0),
        site_networks: changed(&old.site_networks, &new.site_networks).map(destinations),
        jobs_may_reach: changed(&old.jobs_may_reach, &new.jobs_may_reach).map(destinations),
        guests_may_reach: changed(&old.guests_may_reach, &new.guests_may_reach).map(destinations),
    };
    let credentials = changed(&old.credentials_at_peers, &new.credentials_at_peers);
    let isolation = IsolationChange {
        run_as: changed(&old.run_as, &new.run_as).map(|it| it.0),
        uids: changed(&old.uid_range, &new.uid_range).map(|it| it.0),
        guests: changed(&old.guests, &new.guests).map(|it| it.0),
        refuses_guest_sessions: changed(&old.guest_sessions, &new.guest_sessions).map(|it| it.0.0),
        withholds_names: changed(&old.names_at_peers, &new.names_at_peers).map(|it| it.0.0),
        withholds_credentials: credentials.map(|it| it.0.0),
        network: OrDefault(network),
    };
    vec![SiteRequest::Settings(Box::new(SiteSetRequest {
        terms,
        isolation: OrDefault(isolation),
        repair_preemption: changed(&old.repair_preemption, &new.repair_preemption),
        network_check_nodes: changed(&old.network_check_nodes, &new.network_check_nodes),
        token_ttl_max: span(changed(&old.token_ttl_max, &new.token_ttl_max)),
        ..SiteSetRequest::default()
    }))]
}

/// A factor beyond 32 bits becomes the largest one, which the site refuses.
fn factor<const PLACES: usize>(value: Option<Decimal<PLACES>>) -> u32 {
    value.map_or(0, |it| u32::try_from(it.0).unwrap_or(u32::MAX))
}

/// The entry has all weights.
fn weights_requests(_: &WeightsEntry, new: &WeightsEntry) -> Vec<SiteRequest> {
    let weights = Weights {
        wait: euros(new.wait).unwrap_or_default(),
        price_permille: factor(new.price),
        energy_permille: factor(new.energy),
        carbon: euros(new.carbon).unwrap_or_default(),
        water: euros(new.water).unwrap_or_default(),
        gpu_watts: new.gpu_watts.unwrap_or_default(),
        stale_after: span(new.stale_after).unwrap_or_default(),
        unknown_wait: span(new.unknown_wait).unwrap_or_default(),
        work_rate_micro: factor(new.work_rate),
        patience_max: span(new.max_home_wait).unwrap_or_default(),
        price_max: euros(new.max_price),
    };
    vec![SiteRequest::Weights(SetWeightsRequest { weights })]
}

/// A site can only clear all figures at once. Those that expire are then set again.
fn costs_requests(old: &CostsEntry, new: &CostsEntry, present: &SiteCosts) -> Vec<SiteRequest> {
    let has_fewer_prices = pairs(&old.prices, &new.prices).any(|(_, _, price)| price.is_none());
    let lacks_figure = old.energy.is_some() && new.energy.is_none()
        || old.pue.is_some() && new.pue.is_none()
        || old.carbon.is_some() && new.carbon.is_none()
        || old.water.is_some() && new.water.is_none();
    let prices = entries(&new.prices).map(|(model, price)| SetPriceRequest {
        class: model.0.0.clone(),
        price: MicroEuro(price.0),
    });
    let request = SetCostsRequest {
        prices: prices.collect(),
        energy: euros(new.energy),
        pue: new.pue.map(|it| it.0),
        carbon: new.carbon,
        water: new.water.map(|it| it.0),
        clear: has_fewer_prices || lacks_figure,
        expires_after: Millis::ZERO,
    };
    let expiring = request.clear.then(|| expiring_figures(present, &request)).flatten();
    [request].into_iter().chain(expiring).map(SiteRequest::Costs).collect()
}

/// Sets the expiring figures that `replacement` lacks, until the first of them would expire.
fn expiring_figures(costs: &SiteCosts, replacement: &SetCostsRequest) -> Option<SetCostsRequest> {
    let figures = costs.prices.iter().map(|price| price.signal);
    let figures =
        figures.chain([costs.energy, costs.pue, costs.carbon, costs.water].into_iter().flatten());
    let expires_after = figures.filter_map(time_left).min()?;
    let prices = costs.prices.iter().filter(|price| {
        time_left(price.signal).is_some()
            && replacement.prices.iter().all(|new| new.class != price.class)
    });
    let prices = prices
        .map(|it| SetPriceRequest { class: it.class.clone(), price: MicroEuro(it.signal.value) });
    Some(SetCostsRequest {
        prices: prices.collect(),
        energy: expiring(costs.energy, replacement.energy.is_some()).map(MicroEuro),
        pue: expiring(costs.pue, replacement.pue.is_some()),
        carbon: expiring(costs.carbon, replacement.carbon.is_some()),
        water: expiring(costs.water, replacement.water.is_some()),
        clear: false,
        expires_after,
    })
}

fn expiring(figure: Option<CostFigure>, is_replaced: bool) -> Option<u64> {
    figure.filter(|it| !is_replaced && time_left(*it).is_some()).map(|it| it.value)
}

/// None for a figure that has expired, or never does.
fn time_left(figure: CostFigure) -> Option<Millis> {
    (figure.age < figure.expires_after).then(|| figure.expires_after.minus(figure.age))
}

fn lend_requests(_: &LendEntries, new: &LendEntries) -> Vec<SiteRequest> {
    let mut rules = Vec::new();
    for (peer, of_peer) in new {
        for (model, entry) in of_peer {
            let terms = LendTerms {
                notice: entry.notice.and_then(|notice| notice.0.0),
                min_run: span(entry.min_run).unwrap_or_default(),
                weight: entry.weight.unwrap_or(1),
            };
            rules.push(LendRule {
                to: peer.0.0.clone(),
                class: model.0.0.clone(),
                gpus_max: GpuCount(entry.gpus),
                keep_free: GpuCount(entry.keep.unwrap_or(0)),
                terms: Some(terms),
            });
        }
    }
    let all = Some(LendRules { rules });
    vec![SiteRequest::Lend(LendRuleRequest { all, ..LendRuleRequest::default() })]
}

/// Parents precede their subaccounts, whose priorities they limit.
fn account_steps(before: &SiteFile, after: &SiteFile) -> Vec<ApplyStep> {
    let mut steps = Vec::new();
    for (Written(account), old, new) in pairs(&before.accounts, &after.accounts) {
        let path = Path::of("accounts").key(account.as_str());
        let Some(step) = ApplyStep::between(format!("account {account}"), path, old, new) else {
            continue;
        };
        let removal = RemoveQuotaRequest { account: account.clone() };
        steps.push(step.sending(match new {
            Some(new) => account_requests(account, &old.cloned().unwrap_or_default(), new),
            None => vec![SiteRequest::RemoveAccount(removal)],
        }));
    }
    steps
}

fn account_requests(
    account: &AccountId,
    old: &AccountEntry,
    new: &AccountEntry,
) -> Vec<SiteRequest> {
    let limits = pairs(&old.limits, &new.limits).filter(|(_, old, new)| old != new);
    let limits = limits.map(|(model, _, limit)| Limit {
        class: model.0.0.clone(),
        guaranteed: GpuCount(limit.and_then(|it| it.guaranteed).unwrap_or(0)),
        max: limit.and_then(|it| it.max).map(GpuCount),
    });
    let mut limits: Vec<Limit> = limits.collect();
    // Removals are last, so that the account is never less limited than before or after.
    limits.sort_by_key(|limit| limit.max.is_none());
    let mut limits = limits.into_iter();
    let mut budgets = budget_changes(old.budget.as_ref(), new.budget.as_ref()).into_iter();
    let unchanged = SetQuotaRequest {
        account: account.clone(),
        limit: None,
        weight: 0,
        priority_max: None,
        priority_default: None,
        cpus: None,
        storage: None,
        budget: None,
        price: None,
        removes_priority_default: false,
    };
    let max_bytes = new.storage.map(|size| size.0.0);
    let priority_max = new.priority_max.unwrap_or(PRIORITY_MAX);
    // The first request also creates the account.
    let mut requests = vec![SetQuotaRequest {
        limit: limits.next(),
        weight: new.weight.unwrap_or(Quota::WEIGHT),
        priority_max: (old.priority_max != new.priority_max).then_some(priority_max),
        priority_default: changed(&old.priority_default, &new.priority_default),
        removes_priority_default: old.priority_default.is_some() && new.priority_default.is_none(),
        cpus: (old.cpus != new.cpus).then_some(CpuLimit { max: new.cpus }),
        storage: (old.storage != new.storage).then_some(StorageLimit { max_bytes }),
        price: (old.max_price != new.max_price).then_some(PriceLimit { max: euros(new.max_price) }),
        budget: budgets.next(),
        ..unchanged.clone()
    }];
    requests.extend(budgets.map(|it| SetQuotaRequest { budget: Some(it), ..unchanged.clone() }));
    requests.extend(limits.map(|it| SetQuotaRequest { limit: Some(it), ..unchanged.clone() }));
    requests.into_iter().map(Box::new).map(SiteRequest::Account).collect()
}

/// A site can remove an amount only with the whole budget.
pub(super) fn drops_amount(old: &BudgetEntry, new: &BudgetEntry) -> bool {
    (old.hours.is_some() && new.hours.is_none()) || (old.eur.is_some() && new.eur.is_none())
}

fn budget_changes(old: Option<&BudgetEntry>, new: Option<&BudgetEntry>) -> Vec<BudgetChange> {
    let removal = BudgetChange::default();
    let Some(new) = new.filter(|new| old != Some(new)) else {
        return Vec::from_iter((old != new).then_some(removal));
    };
    let is_replaced = old.is_some_and(|old| drops_amount(old, new));
    // Naming the period restarts the count of a budget that does not renew.
    let keeps_period = !is_replaced && old.is_some_and(|old| old.period == new.period);
    let change = BudgetChange {
        gpu_micros: new.hours.map(|hours| hours.0 * MICROS_PER_MILLIONTH),
        nano_euros: new.eur.map(|eur| eur.0 * NANOS_PER_MILLIONTH),
        is_monthly: (!keeps_period).then(|| new.period.is_none_or(|renews| renews.0.0)),
        is_hard: Some(new.mode.is_some_and(|stops| stops.0.0)),
    };
    is_replaced.then_some(removal).into_iter().chain([change]).collect()
}

/// One step for the site's prices, and one for those of each account.
fn price_steps(before: &SiteFile, after: &SiteFile) -> Vec<ApplyStep> {
    let [old_lists, new_lists] = [before, after].map(price_lists).map(Some);
    let mut steps = Vec::new();
    for (account, old, new) in pairs(&old_lists, &new_lists) {
        let (object, path) = match account {
            Some(it) => (format!("prices of {it}"), Path::of("prices.accounts").key(it.as_str())),
            None => ("prices".into(), Path::of("prices")),
        };
        let Some(step) = ApplyStep::between(object, path, old, new) else { continue };
        let [old, new] = [old, new].map(|list| list.cloned().unwrap_or_default());
        let mut prices = Vec::new();
        let tables = [(false, &old.models, &new.models), (true, &old.spilled, &new.spilled)];
        for (is_spilled, old, new) in tables {
            for (model, _, price) in pairs(old, new).filter(|(_, old, new)| old != new) {
                let class = model.0.0.clone();
                let scope = PriceScope { account: account.clone(), is_spilled, class };
                prices.push(TenantPrice { scope, price: euros(price.copied()) });
            }
        }
        steps.push(step.sending(vec![SiteRequest::Prices(TenantPrices { prices })]));
    }
    steps
}

fn price_lists(file: &SiteFile) -> BTreeMap<Option<AccountId>, PriceListEntry> {
    let prices = file.prices.clone().unwrap_or_default();
    let of_site = PriceListEntry { models: prices.models, spilled: prices.spilled };
    let of_accounts =
        prices.accounts.into_iter().flatten().map(|(name, list)| (Some(name.0), list));
    of_accounts.chain([(None, of_site)]).collect()
}

/// The GPU models that a file names.
pub(super) fn named_models(file: &SiteFile) -> BTreeSet<GpuClass> {
    let mut models = BTreeSet::new();
    entries(&file.lend).for_each(|(_, rules)| add_models(&mut models, Some(rules)));
    entries(&file.accounts).for_each(|(_, it)| add_models(&mut models, it.limits.as_ref()));
    file.costs.iter().for_each(|costs| add_models(&mut models, costs.prices.as_ref()));
    for list in price_lists(file).values() {
        add_models(&mut models, list.models.as_ref());
        add_models(&mut models, list.spilled.as_ref());
    }
    models
}

fn add_models<T>(models: &mut BTreeSet<GpuClass>, table: Option<&ByModel<T>>) {
    models.extend(table.into_iter().flatten().filter_map(|(model, _)| model.0.0.clone()));
}
