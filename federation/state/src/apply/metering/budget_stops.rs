//! Stops the jobs of an account whose hard budget is spent. See
//! `specs/decisions/usage.md`.
//!
//! # Invariants
//! * No job of the account is placed while its budget has the mark, so one command stops them all.
//! * A command that was planned for other terms does nothing.

use alloc::vec::Vec;

use specs::id::{AccountId, JobId};

use crate::apply::effect::Effects;
use crate::apply::job::stop_current;
use crate::command::{MarkBudget, Reply};
use crate::state::{State, StopReason};

pub(crate) fn mark(state: &mut State, fx: &mut Effects, command: &MarkBudget) -> Reply {
    let MarkBudget { account, reviewed } = command;
    let budget = state.agreed.budgets.get_mut(account).filter(|it| it.has_terms_of(reviewed));
    let Some(budget) = budget else { return Reply::NoOp("the budget has changed") };
    budget.stopped_at = reviewed.stopped_at;
    if reviewed.stopped_at.is_none() {
        return Reply::Done;
    }
    let revision = state.revision;
    state.agreed.spent_budgets.insert(account.clone(), revision);
    for id in spending_jobs(state, account) {
        if let Some(attempt) = state.agreed.jobs.get_mut(&id).and_then(|it| it.attempts.last_mut())
        {
            attempt.is_over_budget = true;
        }
        stop_current(state, fx, id, StopReason::Preempted);
    }
    Reply::Done
}

/// Lets the leader decide again whether the budgets that count the credit are spent.
pub(crate) fn handle_credit(state: &mut State, account: &AccountId) {
    for payer in account.line() {
        if let Some(budget) = state.agreed.budgets.get_mut(&payer) {
            budget.stopped_at = None;
        }
    }
}

/// The account's jobs that are billed for GPUs, and are not being stopped.
fn spending_jobs(state: &State, account: &AccountId) -> Vec<JobId> {
    let leases = state.meters.keys().filter_map(|id| state.leases.get(id));
    let own = leases.filter(|lease| lease.stop.is_none() && state.is_own(&lease.home));
    let here = own.filter_map(|lease| state.jobs.get(&lease.job));
    let loans = state.peers.keys().flat_map(|peer| state.loans_to(peer));
    let there = loans.filter(|(_, loan)| loan.stop.is_none()).map(|(job, _)| job);
    here.chain(there).filter(|job| job.account().is_within(account)).map(|job| job.id).collect()
}
