//! Finds the budgets that are spent, and the loans whose records are overdue.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use federation_state::command::{
    Command, CountReservations, MarkBudget, ReviewMeters, SetSpentBudgets,
};
use federation_state::rules::metering::batches::overdue;
use federation_state::rules::metering::budgets::{
    payers, period_of, spending_in, with_final_records,
};
use federation_state::rules::metering::credits::after_credits;
use federation_state::rules::metering::reservations::is_count_due;
use federation_state::state::State;
use specs::id::AccountId;
use specs::unit::{Instant, Millis, Timestamp};
use specs::usage::Budget;

use super::provisional::ProvisionalUsage;

const BUDGET_INTERVAL: Millis = Millis(500);
/// The interval grows by a millisecond for this many attempts, because a review visits each.
const ATTEMPTS_PER_MILLI: usize = 40;
const OVERDUE_INTERVAL: Millis = Millis(3_600_000);

#[derive(Debug, Clone, Default)]
pub(crate) struct UsageReview {
    /// With all that counted against them at the last review.
    budgets: BTreeMap<AccountId, Budget>,
    budgets_due: Instant,
    overdue_checked_at: Option<Instant>,
}

specs::collections!(UsageReview: budgets);

impl UsageReview {
    /// Precedes the plan, so that a new budget applies to it.
    pub(crate) fn poll(&mut self, usage: &ProvisionalUsage<'_>, commands: &mut Vec<Command>) {
        let ProvisionalUsage { clock, state, .. } = *usage;
        let mut needs_review = state.usage.has_unmetered;
        if clock.now.since(self.overdue_checked_at.unwrap_or(clock.reign)) >= OVERDUE_INTERVAL {
            self.overdue_checked_at = Some(clock.now);
            needs_review |= !overdue(state, clock.at).is_empty();
        }
        if is_count_due(state, clock.at) {
            commands.push(Command::CountReservations(CountReservations { at: clock.at }));
        }
        if needs_review {
            commands.push(Command::ReviewMeters(ReviewMeters { at: clock.at }));
        }
        if clock.now >= self.budgets_due || !self.has_limits_of(state) {
            let attempts = state.meters.len() + state.unbilled.len();
            let interval = BUDGET_INTERVAL.plus(Millis((attempts / ATTEMPTS_PER_MILLI) as u64));
            self.budgets_due = clock.now.after(interval);
            self.budgets = count(usage);
            self.update_marks(state, clock.at, commands);
        }
        let spent = self.budgets.iter().filter(|(_, budget)| budget.is_spent());
        let accounts = spent.map(|(account, _)| account);
        if !accounts.clone().eq(state.spent_budgets.keys()) {
            let accounts = accounts.cloned().collect();
            commands.push(Command::SetSpentBudgets(SetSpentBudgets { accounts }));
        }
    }

    /// The account's budget, with its use at the last review.
    pub(crate) fn budget(&self, state: &State, account: &AccountId) -> Option<Budget> {
        let budget = state.budgets.get(account)?;
        let reviewed = self.budgets.get(account).filter(|it| it.since == budget.since)?;
        Some(Budget { used: reviewed.used, unspent_credit: reviewed.unspent_credit, ..*budget })
    }

    /// An estimate may fall after a cut or a change of leader, so only final records lift a mark.
    fn update_marks(&mut self, state: &State, at: Timestamp, commands: &mut Vec<Command>) {
        for (account, budget) in self.budgets.iter_mut().filter(|(_, budget)| budget.is_hard) {
            let current = budget.stopped_at.filter(|since| at < period_of(budget, *since).end);
            let stopped_at = if budget.used_percent() >= 100 {
                current.or(Some(at))
            } else {
                current.filter(|_| has_open_attempts(state, account))
            };
            if stopped_at != budget.stopped_at {
                budget.stopped_at = stopped_at;
                let mark = MarkBudget { account: account.clone(), reviewed: *budget };
                commands.push(Command::MarkBudget(mark));
            }
        }
    }

    fn has_limits_of(&self, state: &State) -> bool {
        self.budgets.keys().eq(state.budgets.keys())
            && self.budgets.values().zip(state.budgets.values()).all(|(reviewed, budget)| {
                Budget { used: budget.used, unspent_credit: None, ..*reviewed } == *budget
            })
    }
}

/// True if an attempt of the account lacks its last record.
fn has_open_attempts(state: &State, account: &AccountId) -> bool {
    let own = state.meters.values().filter(|meter| state.is_own(&meter.attempt.home));
    let loans = state.unbilled.values().map(|loan| &loan.tags);
    own.map(|meter| &meter.tags).chain(loans).any(|tags| tags.account.is_within(account))
}

fn count(usage: &ProvisionalUsage<'_>) -> BTreeMap<AccountId, Budget> {
    let ProvisionalUsage { clock, state, .. } = *usage;
    let mut budgets = BTreeMap::new();
    if state.budgets.is_empty() {
        return budgets;
    }
    for account in state.budgets.keys() {
        budgets
            .extend(with_final_records(state, account, clock.at).map(|it| (account.clone(), it)));
    }
    usage.visit(
        |attempt, tags| {
            state.is_own(&attempt.home) && tags.account.line().any(|it| state.budgets.contains(&it))
        },
        |tagged| {
            let record = tagged.charged();
            for account in tagged.tags.iter().flat_map(|tags| payers(state, tags)) {
                let Some(budget) = budgets.get_mut(&account) else { continue };
                budget.used = budget.used.plus(spending_in(&record, period_of(budget, clock.at)));
            }
        },
    );
    for (account, budget) in &mut budgets {
        *budget = after_credits(state, account, *budget, clock.at);
    }
    budgets
}
