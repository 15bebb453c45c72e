//! Sets, removes and lists the quotas of accounts.

use std::sync::Arc;

use federation_core::{
    Command, Redaction, RemoveAccount, RemoveQuota, SetCpuQuota, SetPriceLimit, SetPriorities,
    SetQuota, State, guest_uid_views, no_quota, quota_remarks, quota_views,
};
use federation_core::{SetBudget, SetStorageLimit, rehearse_purge};
use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, Revision};
use specs::quota::Limit;
use specs::unit::GpuCount;
use specs::usage::BudgetChange;
use specs::version::ClusterVersion;
use specs::wire::client::{
    AccountContents, Empty, PurgeRequest, QuotaChanged, QuotaListRequest, QuotaViews,
    RemoveQuotaRequest, SetQuotaRequest,
};

use crate::access::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

pub(crate) fn list(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    QuotaListRequest { with_guests }: QuotaListRequest,
) -> Result<QuotaViews, Fault> {
    let quotas = quota_views(state, shared.env.clock.wall());
    let principal = request.principal()?;
    let mut quotas = Redaction::new(state, principal).quotas(quotas);
    for view in quotas.iter_mut().filter(|view| view.budget.is_some()) {
        // Only the leader knows what running attempts have used.
        view.budget =
            shared.with_view(|leader| leader?.0.budget(state, &view.account)).or(view.budget);
    }
    let lists_guests = with_guests && principal.sees_all_accounts;
    let guests = if lists_guests { guest_uid_views(state) } else { Vec::new() };
    Ok(QuotaViews { revision: state.revision, quotas, guests })
}

pub(crate) async fn set(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: SetQuotaRequest,
) -> Result<QuotaChanged, Fault> {
    let SetQuotaRequest {
        account,
        limit,
        weight,
        priority_max: max,
        priority_default: default,
        cpus,
        storage,
        budget,
        price,
        removes_priority_default: removes_default,
    } = args;
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::QUEUEING, "quota")?;
    let has_priority = max.is_some() || default.is_some() || removes_default;
    if has_priority {
        state.version.require(ClusterVersion::ENDINGS, "a priority of an account")?;
        check_priorities(&state, &account, max, default)?;
    }
    let features = [
        (cpus.is_some(), ClusterVersion::ISOLATION, "a quota of CPUs"),
        (storage.is_some(), ClusterVersion::FILES, "a storage limit"),
        (price.is_some(), ClusterVersion::V35, "a highest price"),
        (removes_default, ClusterVersion::V35, "removing a default priority"),
    ];
    for (_, version, name) in features.into_iter().filter(|(is_used, ..)| *is_used) {
        state.version.require(version, name)?;
    }
    if let Some(change) = budget {
        state.version.require(ClusterVersion::USAGE, "a budget")?;
        check_budget_change(&state, &account, change)?;
    }
    let mut remarks = Vec::new();
    if let Some(limit) = &limit {
        check_removed(&state, &account, limit)?;
        remarks = shared.with_leader(|leader, _| quota_remarks(&state, leader, &account, limit))?;
    }
    let creates_account = has_priority || cpus.is_some() || price.is_some();
    if limit.is_some()
        || weight > 0
        || (!creates_account && (budget.is_none() || storage.is_some()))
    {
        let account = account.clone();
        audited::propose(shared, request, Command::SetQuota(SetQuota { account, limit, weight }))
            .await?;
    }
    if let Some(change) = budget {
        remarks.push(set_budget(shared, request, &account, change).await?);
    }
    if let Some(storage) = storage {
        let command = SetStorageLimit { account: account.clone(), max_bytes: storage.max_bytes };
        audited::propose(shared, request, Command::SetStorageLimit(command)).await?;
    }
    if let Some(cpus) = cpus {
        let command = SetCpuQuota { account: account.clone(), max: cpus.max };
        audited::propose(shared, request, Command::SetCpuQuota(command)).await?;
    }
    if let Some(price) = price {
        let command = SetPriceLimit { account: account.clone(), max: price.max };
        audited::propose(shared, request, Command::SetPriceLimit(command)).await?;
    }
    if has_priority {
        let command = SetPriorities { account, max, default, removes_default };
        audited::propose(shared, request, Command::SetPriorities(command)).await?;
    }
    Ok(QuotaChanged { remarks, knows_priorities: true })
}

/// Returns a description of the resulting budget.
async fn set_budget(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    account: &AccountId,
    change: BudgetChange,
) -> Result<String, Fault> {
    let command = SetBudget { account: account.clone(), change, at: shared.env.clock.wall() };
    audited::propose(shared, request, Command::SetBudget(command)).await?;
    let Some(budget) = shared.confirm().await?.budgets.get(account).copied() else {
        return Ok(format!("{account} has no budget of its own"));
    };
    let limits = budget.limits_text();
    let start = if change.is_monthly == Some(false) { ", counted from now" } else { "" };
    let effect = if budget.is_hard { "stop" } else { "continue" };
    Ok(format!(
        "the budget of {account} is {limits}{start}; running jobs {effect} when it is spent"
    ))
}

/// A change without an amount needs an existing budget, or for a removal an existing account.
fn check_budget_change(
    state: &State,
    account: &AccountId,
    change: BudgetChange,
) -> Result<(), Fault> {
    if change.is_hard.is_some() {
        state.version.require(ClusterVersion::BILLING, "a budget's mode")?;
    }
    if change.gpu_micros.or(change.nano_euros).is_some() || state.budgets.contains(account) {
        return Ok(());
    }
    if change != BudgetChange::default() {
        let fault = Fault::new(FaultCode::InvalidArgument, format!("{account} has no budget"));
        return Err(fault.with_hint("add --budget-hours or --budget-eur"));
    }
    if state.quotas.contains(account) { Ok(()) } else { Err(no_quota(state, account, None)) }
}

/// Refuses a default priority above the account's effective maximum.
fn check_priorities(
    state: &State,
    account: &AccountId,
    max: Option<u32>,
    default: Option<u32>,
) -> Result<(), Fault> {
    let Some(default) = default else { return Ok(()) };
    let limits = account.line().filter_map(|ancestor| {
        let new = max.filter(|_| ancestor == *account);
        new.or_else(|| state.quotas.get(&ancestor)?.priority_max)
    });
    let Some(most) = limits.min() else { return Ok(()) };
    if default <= most {
        return Ok(());
    }
    let message = format!(
        "jobs of {account} may have priorities up to {most}, so the default cannot be {default}"
    );
    let hint = format!("give --priority-default {most} or less, or a higher --priority-max");
    Err(Fault::new(FaultCode::InvalidArgument, message).with_hint(hint))
}

/// Refuses to remove the limit of a class that has none: the user probably meant another class.
fn check_removed(state: &State, account: &AccountId, limit: &Limit) -> Result<(), Fault> {
    let is_removal = limit.max.is_none() && limit.guaranteed == GpuCount::ZERO;
    let Some(class) = limit.class.as_ref().filter(|_| is_removal) else { return Ok(()) };
    let mut limits = state.quotas.get(account).into_iter().flat_map(|quota| &quota.limits);
    if limits.any(|it| it.class == limit.class) {
        return Ok(());
    }
    Err(no_quota(state, account, Some(class)))
}

pub(crate) async fn remove(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    RemoveQuotaRequest { account }: RemoveQuotaRequest,
) -> Result<Empty, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::QUEUEING, "quota")?;
    if !state.quotas.contains(&account) {
        return Err(no_quota(&state, &account, None));
    }
    audited::propose(shared, request, Command::RemoveQuota(RemoveQuota { account })).await?;
    Ok(Empty {})
}

/// Purges an account, or lists what that would delete. The answer to a purge is empty.
pub(crate) async fn purge(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    PurgeRequest { account, mut listed_in, list }: PurgeRequest,
) -> Result<AccountContents, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::WORKFLOWS, "purging an account")?;
    if let Some(account) = list {
        return shared.run_long(|| rehearse_purge(&state, &account));
    }
    let account = account
        .ok_or_else(|| Fault::new(FaultCode::InvalidArgument, "the request names no account"))?;
    if state.version < ClusterVersion::TENANTS {
        listed_in = Revision(0);
    }
    if listed_in == Revision(0) {
        shared.run_long(|| rehearse_purge(&state, &account))?;
    }
    let command = Command::RemoveAccount(RemoveAccount { account, listed_in });
    audited::propose(shared, request, command).await?;
    Ok(AccountContents::default())
}
