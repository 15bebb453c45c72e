//! What counts against a budget.

use specs::id::AccountId;
use specs::unit::Timestamp;
use specs::usage::{Budget, Spending, TimeSpan, UsageRecord, UsageTags, scale};

use crate::state::State;

/// The account, or the ancestor, whose spent budget keeps its jobs queued.
pub fn spent_budget(state: &State, account: &AccountId) -> Option<AccountId> {
    if state.spent_budgets.is_empty() {
        return None;
    }
    account.line().find(|it| state.spent_budgets.contains(it))
}

/// True if the account was purged after the job's admission. Its name may be another tenant's now.
pub fn is_purged_since(state: &State, account: &AccountId, tags: &UsageTags) -> bool {
    !state.purges.is_empty()
        && account.line().any(|it| state.purges.get(&it).is_some_and(|at| *at > tags.admitted_in))
}

/// The accounts that pay for a job.
pub fn payers(state: &State, tags: &UsageTags) -> impl Iterator<Item = AccountId> {
    tags.account.line().filter(|account| !is_purged_since(state, account, tags))
}

/// The period that counts against the budget at that time.
pub fn period_of(budget: &Budget, at: Timestamp) -> TimeSpan {
    budget
        .since
        .map_or_else(|| TimeSpan::month_of(at), |start| TimeSpan { start, ..TimeSpan::ALWAYS })
}

/// The share of a record that lies in the period.
pub fn spending_in(record: &UsageRecord, period: TimeSpan) -> Spending {
    let part = record.period.intersection(period).length().0;
    let whole = record.period.length().0;
    Spending {
        gpu_micros: scale(record.gpu_micros, part, whole),
        nano_euros: scale(record.totals().nano_euros.unwrap_or(0), part, whole),
    }
}

/// The account's budget with the final records that count at that time.
pub fn with_final_records(state: &State, account: &AccountId, at: Timestamp) -> Option<Budget> {
    let budget = *state.budgets.get(account)?;
    if budget.since.is_some() {
        return Some(budget);
    }
    let used =
        state.spending.get(account).and_then(|it| it.months.get(&TimeSpan::month_of(at).start));
    Some(Budget { used: used.copied().unwrap_or_default(), ..budget })
}
