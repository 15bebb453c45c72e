//! Sets budgets, and charges final records to them.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use specs::id::AccountId;
use specs::usage::{BudgetChange, RecordStatus, Spending, TaggedRecord, TimeSpan};

use crate::apply::effect::{Effect, Effects};
use crate::apply::quota;
use crate::command::{Reply, SetBudget, SetQuota, SetSpentBudgets};
use crate::rules::metering::budgets::{payers, spending_in};
use crate::state::State;

/// More than one month is kept, because a host's clock may be ahead.
const MONTHS_MAX: usize = 4;

pub(crate) fn set(state: &mut State, fx: &mut Effects, command: &SetBudget) -> Reply {
    let SetBudget { account, change, at } = command;
    fx.insert(Effect::Plan);
    if *change == BudgetChange::default() {
        let had_one = state.agreed.budgets.remove(account);
        return if had_one { Reply::Done } else { Reply::NoOp("the account has no budget") };
    }
    let mut budget = state.budgets.get(account).copied().unwrap_or_default();
    budget.gpu_micros = change.gpu_micros.or(budget.gpu_micros);
    budget.nano_euros = change.nano_euros.or(budget.nano_euros);
    if budget.gpu_micros.or(budget.nano_euros).is_none() {
        return Reply::NoOp("the account has no budget");
    }
    if let Some(is_monthly) = change.is_monthly {
        budget.since = (!is_monthly).then_some(*at);
        budget.used = Spending::default();
    }
    budget.is_hard = change.is_hard.unwrap_or(budget.is_hard);
    if state.budgets.get(account).is_some_and(|old| !old.has_terms_of(&budget)) {
        budget.stopped_at = None;
    }
    let reply =
        quota::set(state, fx, &SetQuota { account: account.clone(), limit: None, weight: 0 });
    if reply == Reply::Done {
        state.agreed.budgets.insert(account.clone(), budget);
    }
    reply
}

pub(crate) fn set_spent(state: &mut State, fx: &mut Effects, command: &SetSpentBudgets) -> Reply {
    let revision = state.revision;
    // The command may have been planned before a mark.
    let marked = state.budgets.iter().filter(|(_, budget)| budget.stopped_at.is_some());
    let accounts = command.accounts.iter().chain(marked.map(|(account, _)| account));
    let spent: BTreeSet<AccountId> = accounts.cloned().collect();
    state.agreed.spent_budgets = spent.into_iter().map(|it| (it, revision)).collect();
    fx.insert(Effect::Plan);
    Reply::Done
}

pub(super) fn charge(state: &mut State, tagged: &TaggedRecord) {
    let TaggedRecord { record, tags: Some(tags), status } = tagged else { return };
    if *status == RecordStatus::Disputed || !state.is_own(&record.attempt.home) {
        return;
    }
    let record = &tagged.charged();
    let month = record.month();
    for account in payers(state, tags).collect::<Vec<_>>() {
        if let Some(start) = state.budgets.get(&account).and_then(|budget| budget.since)
            && let Some(budget) = state.agreed.budgets.get_mut(&account)
        {
            budget.used =
                budget.used.plus(spending_in(record, TimeSpan { start, ..TimeSpan::ALWAYS }));
        }
        // Users can invent any number of subaccounts.
        let is_known = state.spending.contains(&account) || state.quotas.contains(&account);
        if !is_known && state.spending.len() >= quota::QUOTAS_MAX {
            continue;
        }
        let mut spending = state.agreed.spending.take(&account).unwrap_or_default();
        let sum = spending.months.entry(month.start).or_default();
        *sum = sum.plus(spending_in(record, month));
        if spending.months.len() > MONTHS_MAX {
            spending.months.pop_first();
        }
        state.agreed.spending.insert(account, spending);
    }
}

pub(crate) fn handle_purge(state: &mut State, account: &AccountId) {
    state.agreed.budgets.remove(account);
    let within = state.spending.keys().filter(|it| it.is_within(account));
    for account in within.cloned().collect::<Vec<_>>() {
        state.agreed.spending.remove(&account);
    }
}
