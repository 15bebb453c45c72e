//! Enters and reverses credits. Each of the two appends a record, so no earlier record changes.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, GpuClass};
use specs::unit::Millis;
use specs::usage::{
    AccountCredit, BilledAttempt, Consumption, CreditAmount, CreditKey, Efficiency, EnergyRates,
    RecordStatus, TaggedRecord, TimeSpan, UsageKind, UsageRecord, UsageTags,
};
use specs::wire::client::CreditRequest;

use super::{budget_stops, journal, prices};
use crate::apply::effect::{Effect, Effects};
use crate::command::{EnterCredit, Reply};
use crate::rules::metering::credits::{counted_amount, credits_within};
use crate::rules::metering::tariffs::record_of;
use crate::state::State;
use crate::state::metering::MeteredDay;

/// The credits that the state keeps. They fit into one response.
const CREDITS_MAX: usize = 16_384;
const REASON_BYTES_MAX: usize = 256;

pub(crate) fn enter(state: &mut State, fx: &mut Effects, command: &EnterCredit) -> Reply {
    let credit = match changed_credit(state, command) {
        Ok(Some(credit)) => credit,
        Ok(None) => return Reply::NoOp("the request is repeated"),
        Err(fault) => return Reply::Refused(fault),
    };
    let amount = CreditAmount { is_reversal: credit.reversed_at.is_some(), ..credit.amount };
    let Some(record) = credit_record(state, command, amount) else {
        return Reply::NoOp("the site is not founded");
    };
    journal::append_unsigned(state, fx, record);
    if state.credits.len() >= CREDITS_MAX && !amount.is_reversal {
        remove_oldest(state);
    }
    budget_stops::handle_credit(state, &credit.key.account);
    state.agreed.credits.insert(credit.key.clone(), credit);
    fx.insert(Effect::Plan);
    Reply::Done
}

/// Returns false if the account had no credits.
pub(crate) fn handle_purge(state: &mut State, account: &AccountId) -> bool {
    let keys: Vec<_> = credits_within(state, account).map(|it| it.key.clone()).collect();
    for key in &keys {
        state.agreed.credits.remove(key);
    }
    !keys.is_empty()
}

/// The credit after the command. None if the request is repeated.
fn changed_credit(state: &State, command: &EnterCredit) -> Result<Option<AccountCredit>, Fault> {
    let CreditRequest { key, amount, reason } = command.request.clone();
    check_reason(&reason)?;
    if amount.is_reversal {
        let credit = state.credits.get(&key).ok_or_else(|| unknown(&key))?;
        let reversed = AccountCredit { reversed_at: Some(command.at), ..credit.clone() };
        return Ok(credit.reversed_at.is_none().then_some(reversed));
    }
    if let Some(known) = state.credits.get(&key) {
        if known.amount == amount && known.reason == reason {
            return Ok(None);
        }
        let message =
            format!("{} has a credit {} with another amount or reason", key.account, key.id);
        return Err(Fault::new(FaultCode::Conflict, message)
            .with_hint("choose another --id; `federation usage credit reverse` undoes a mistake"));
    }
    if amount == CreditAmount::default() {
        return Err(Fault::new(FaultCode::InvalidArgument, "a credit needs an amount above zero"));
    }
    prices::check_account(state, &key.account)?;
    Ok(Some(AccountCredit { key, amount, reason, entered_at: command.at, reversed_at: None }))
}

fn check_reason(reason: &str) -> Result<(), Fault> {
    if reason.trim().is_empty()
        || reason.len() > REASON_BYTES_MAX
        || reason.contains(char::is_control)
    {
        let message = format!("the reason must be one line of 1 to {REASON_BYTES_MAX} bytes");
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    Ok(())
}

fn unknown(key: &CreditKey) -> Fault {
    Fault::new(FaultCode::NotFound, format!("{} has no credit {}", key.account, key.id))
        .with_hint("see `federation usage credit ls`")
}

fn credit_record(
    state: &State,
    command: &EnterCredit,
    amount: CreditAmount,
) -> Option<TaggedRecord> {
    let CreditRequest { key, reason, .. } = &command.request;
    let class = GpuClass::new("none").expect("a constant that keeps the rules of names");
    let attempt = BilledAttempt::without_job(state.own()?, state.revision, class);
    let period = TimeSpan::starting(command.at, Millis(1));
    let day = MeteredDay { period, consumption: Consumption::default() };
    let record = UsageRecord {
        rates: EnergyRates::default(),
        is_last: true,
        ..record_of(state, &attempt, day, Efficiency::default())
    };
    let tags = UsageTags {
        account: key.account.clone(),
        user: String::new(),
        name: reason.clone(),
        labels: [("credit".into(), key.id.to_string())].into(),
        admitted_in: state.revision,
        is_purged: false,
        alias: None,
        kind: Some(UsageKind::Credit),
        price: None,
        credit: Some(amount),
    };
    Some(TaggedRecord { record, tags: Some(Arc::new(tags)), status: RecordStatus::Unsigned })
}

/// A budget that never renews keeps the credit's effect.
fn remove_oldest(state: &mut State) {
    let Some(oldest) = state.credits.values().min_by_key(|it| it.entered_at).cloned() else {
        return;
    };
    state.agreed.credits.remove(&oldest.key);
    for account in oldest.key.account.line() {
        if let Some(budget) = state.agreed.budgets.get_mut(&account) {
            budget.used = budget.used.minus(counted_amount(budget, &oldest, oldest.entered_at));
        }
    }
}
