//! What credits give back to budgets.

use specs::id::{AccountId, RequestId};
use specs::unit::Timestamp;
use specs::usage::{AccountCredit, Budget, CreditKey, Spending};

use super::budgets::{period_of, with_final_records};
use crate::state::State;

/// The credits of the account and its subaccounts.
pub fn credits_within<'a>(
    state: &'a State,
    account: &'a AccountId,
) -> impl Iterator<Item = &'a AccountCredit> {
    let id = RequestId::new("!").expect("the first printable character is a request id");
    let from = state.credits.range(CreditKey { account: account.clone(), id }..);
    let prefixed = from.take_while(|(key, _)| key.account.as_str().starts_with(account.as_str()));
    prefixed.map(|(_, credit)| credit).filter(|credit| credit.key.account.is_within(account))
}

/// The account's budget with its final records and its credits, but without running attempts.
pub fn recorded_budget(state: &State, account: &AccountId, at: Timestamp) -> Option<Budget> {
    Some(after_credits(state, account, with_final_records(state, account, at)?, at))
}

/// Deducts the account's credits. A use cannot be negative, so all usage must be added first.
pub fn after_credits(state: &State, account: &AccountId, budget: Budget, at: Timestamp) -> Budget {
    let amounts = credits_within(state, account).map(|credit| counted_amount(&budget, credit, at));
    let credited = amounts.fold(Spending::default(), Spending::plus);
    let unspent_credit = Some(credited.minus(budget.used)).filter(|it| *it != Spending::default());
    Budget { used: budget.used.minus(credited), unspent_credit, ..budget }
}

/// What the credit gives back to the budget at that time.
pub(crate) fn counted_amount(budget: &Budget, credit: &AccountCredit, at: Timestamp) -> Spending {
    if credit.reversed_at.is_some() || !period_of(budget, at).contains(credit.entered_at) {
        return Spending::default();
    }
    Spending { gpu_micros: credit.amount.gpu_micros, nano_euros: credit.amount.nano_euros }
}
