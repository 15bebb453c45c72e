//! The price that a tenant pays.

use alloc::sync::Arc;

use specs::id::{AccountId, GpuClass, SiteId};
use specs::unit::MicroEuro;
use specs::usage::{BilledAttempt, PriceScope, UsageTags};

use crate::state::State;
use crate::state::table::Index;

type PriceList = Index<PriceScope, MicroEuro>;

/// The account's current price of a GPU-hour at the host, with energy. None if it pays the host's
/// costs.
pub fn tenant_price(
    state: &State,
    account: &AccountId,
    host: &SiteId,
    class: &GpuClass,
) -> Option<MicroEuro> {
    listed_price(&state.prices, account, class, !state.is_own(host))
}

/// Fixes the tenant's current price in the tags. A guest has none.
pub(crate) fn with_price(
    state: &State,
    attempt: &BilledAttempt,
    mut tags: Arc<UsageTags>,
) -> Arc<UsageTags> {
    if state.is_own(&attempt.home) {
        let price = tenant_price(state, &tags.account, &attempt.host, &attempt.class);
        Arc::make_mut(&mut tags).price = price;
    }
    tags
}

/// The same for a loan that a restore has lost. It gets the price that the backup had.
pub(crate) fn with_restored_price(
    state: &State,
    attempt: &BilledAttempt,
    mut tags: Arc<UsageTags>,
) -> Arc<UsageTags> {
    let price = listed_price(&state.restored_prices, &tags.account, &attempt.class, true);
    Arc::make_mut(&mut tags).price = price;
    tags
}

/// The most specific price: by the account, then by the place, and then by the class.
fn listed_price(
    prices: &PriceList,
    account: &AccountId,
    class: &GpuClass,
    is_spilled: bool,
) -> Option<MicroEuro> {
    if prices.is_empty() {
        return None;
    }
    let owners = core::iter::once(None).chain(account.line().map(Some));
    let applicable = owners
        .flat_map(|owner| prices_of(prices, owner))
        .filter(|(scope, _)| scope.covers(is_spilled, Some(class)));
    // An account sorts after its ancestors.
    let best = applicable.max_by_key(|&(scope, _)| {
        (&scope.account, scope.is_spilled, scope.class.as_ref().map(|it| it == class))
    });
    best.map(|(_, price)| *price)
}

/// The prices that are set for exactly this account, or for all accounts.
pub fn prices_of(
    prices: &PriceList,
    account: Option<AccountId>,
) -> impl Iterator<Item = (&PriceScope, &MicroEuro)> {
    let first = PriceScope { account: account.clone(), ..PriceScope::default() };
    prices.range(first..).take_while(move |(scope, _)| scope.account == account)
}
