//! Sets the prices of tenants. An attempt keeps the price with which it was placed.

use alloc::format;

use specs::fault::{Fault, FaultCode};
use specs::id::AccountId;
use specs::signals::PRICE_MAX;
use specs::usage::millionths_text;
use specs::wire::client::TenantPrice;

use crate::apply::effect::Effects;
use crate::command::{Reply, SetPrices};
use crate::state::State;

/// All prices fit into one response.
const TENANT_PRICES_MAX: usize = 16_384;

/// Applies all changes, or none.
pub(crate) fn set(state: &mut State, fx: &mut Effects, command: &SetPrices) -> Reply {
    let mut prices = state.prices.clone();
    for TenantPrice { scope, price } in &command.prices {
        let Some(price) = *price else {
            prices.remove(scope);
            continue;
        };
        if price > PRICE_MAX {
            let message = format!("a GPU-hour costs at most {} EUR", millionths_text(PRICE_MAX.0));
            return Reply::Refused(Fault::new(FaultCode::InvalidArgument, message));
        }
        if let Some(account) = &scope.account
            // A subaccount may get its price before its first job.
            && !account.line().any(|it| state.quotas.contains(&it))
            && let Err(fault) = check_account(state, account)
        {
            return Reply::Refused(fault);
        }
        prices.insert(scope.clone(), price);
    }
    if prices.len() > TENANT_PRICES_MAX {
        let message = format!("a site has at most {TENANT_PRICES_MAX} tenant prices");
        let fault = Fault::new(FaultCode::InvalidArgument, message);
        return Reply::Refused(fault.with_hint("subaccounts inherit the prices of their parents"));
    }
    super::startup::bill_all(state, fx);
    state.agreed.prices = prices;
    Reply::Done
}

/// Accepts an account with usage, a quota or an identity, and the ancestors of such accounts.
pub(super) fn check_account(state: &State, account: &AccountId) -> Result<(), Fault> {
    let mut known = state.quotas.keys().chain(state.identities.keys());
    if state.spending.contains(account) || known.any(|it| it.is_within(account)) {
        return Ok(());
    }
    Err(Fault::new(FaultCode::NotFound, format!("there is no account {account}")).with_hint(
        "`federation account ls` lists the accounts, and `federation account set` adds one",
    ))
}

/// Returns false if the account had no prices.
pub(crate) fn handle_purge(state: &mut State, account: &AccountId) -> bool {
    let before = state.prices.clone();
    for scope in before.keys() {
        if scope.account.as_ref().is_some_and(|it| it.is_within(account)) {
            state.agreed.prices.remove(scope);
        }
    }
    state.prices.len() < before.len()
}
