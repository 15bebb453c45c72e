//! The rule for every resource: a tenant holds at most as much as it leaves free.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use specs::fault::FaultCode;
use specs::id::AccountId;
use specs::wire::client::PrincipalView;

use crate::error::{ApiError, ApiResult};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tenant {
    /// A top-level account, with its subaccounts and all their users.
    Account(String),
    /// A caller that is signing in.
    Address(String),
    /// The site has not confirmed the token, or the server is a personal one.
    Unknown,
}

pub(crate) struct SharePool {
    /// The unit in messages, as a plural.
    unit: &'static str,
    /// Absent if nothing is refused.
    capacity: Option<u64>,
    // Invariant: no value is zero.
    held: Mutex<BTreeMap<Tenant, u64>>,
}

specs::collections!(SharePool: held.lock());

/// A part of a pool. It returns on drop.
pub(crate) struct Share {
    pool: Arc<SharePool>,
    tenant: Tenant,
    amount: u64,
}

impl Tenant {
    pub(crate) fn of_account(account: &AccountId) -> Self {
        Self::Account(account.as_str().split('/').next().unwrap_or_default().to_owned())
    }

    /// A user without accounts has one of its own name.
    pub(crate) fn of_user(user: &PrincipalView) -> Self {
        user.accounts.first().map_or_else(|| Self::Account(user.user.to_string()), Self::of_account)
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Account(name) => write!(f, "the account {name}"),
            Self::Address(address) => write!(f, "the address {address}"),
            Self::Unknown => f.write_str("the caller"),
        }
    }
}

impl SharePool {
    pub(crate) fn divided(unit: &'static str, capacity: u64) -> Arc<Self> {
        Arc::new(Self { unit, capacity: Some(capacity), held: Mutex::default() })
    }

    pub(crate) fn undivided(unit: &'static str, _capacity: u64) -> Arc<Self> {
        Arc::new(Self { unit, capacity: None, held: Mutex::default() })
    }

    pub(crate) fn empty_share(self: &Arc<Self>, tenant: &Tenant) -> Share {
        Share { pool: self.clone(), tenant: tenant.clone(), amount: 0 }
    }

    pub(crate) fn take(self: &Arc<Self>, tenant: &Tenant, amount: u64) -> ApiResult<Share> {
        let mut share = self.empty_share(tenant);
        share.grow(amount, None)?;
        Ok(share)
    }
}

impl Share {
    /// `measured` is the free amount of a resource that other programs use too.
    pub(crate) fn grow(&mut self, amount: u64, measured: Option<u64>) -> ApiResult<()> {
        let Some(capacity) = self.pool.capacity.filter(|_| amount > 0) else { return Ok(()) };
        let mut held = self.pool.held.lock();
        let total: u64 = held.values().sum();
        let free = measured.unwrap_or(capacity - total);
        let own = held.get(&self.tenant).copied().unwrap_or_default();
        if own.saturating_add(amount) <= free.saturating_sub(amount) {
            held.insert(self.tenant.clone(), own + amount);
            self.amount += amount;
            return Ok(());
        }
        let unit = self.pool.unit;
        let half = free.saturating_add(total) / 2;
        if self.amount.saturating_add(amount) > half {
            let message = format!("this server gives one account at most {half} {unit}");
            return Err(ApiError::new(FaultCode::DiskFull, message)
                .with_hint("transfer less at a time, or use the command `federation`"));
        }
        let message = format!("{} has reached its share of this server: {own} {unit}", self.tenant);
        Err(ApiError::new(FaultCode::Busy, message)
            .with_hint("repeat the request when others have ended"))
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut held = self.pool.held.lock();
        let Some(own) = held.get_mut(&self.tenant) else { return };
        *own -= self.amount;
        if *own == 0 {
            held.remove(&self.tenant);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenant(account: &str) -> Tenant {
        Tenant::of_account(&account.parse().unwrap())
    }

    fn take_all(pool: &Arc<SharePool>, account: &str) -> Vec<Share> {
        std::iter::from_fn(|| pool.take(&tenant(account), 1).ok()).collect()
    }

    #[test]
    fn each_tenant_leaves_half_of_the_rest_and_a_subaccount_gets_no_more() {
        let pool = SharePool::divided("requests", 64);
        let shares = ["acme/a", "acme/b", "uni", "lab"].map(|account| take_all(&pool, account));
        assert_eq!(shares.each_ref().map(Vec::len), [32, 0, 16, 8]);
        drop(shares);
        assert!(pool.held.lock().is_empty());
    }

    #[test]
    fn only_a_request_that_can_fit_later_is_told_to_repeat() {
        let pool = SharePool::divided("bytes", u64::MAX);
        let mut first = pool.empty_share(&tenant("acme"));
        first.grow(40, Some(100)).unwrap();
        let mut second = pool.empty_share(&tenant("acme"));
        assert!(second.grow(11, Some(60)).unwrap_err().summary().starts_with("503 "));
        assert!(first.grow(11, Some(60)).unwrap_err().summary().starts_with("507 "));
    }
}
