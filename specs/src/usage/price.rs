//! What a site charges its own tenants. None of it is sent to a peer. See
//! `specs/decisions/usage.md`.

use alloc::string::String;

use crate::id::{AccountId, GpuClass, RequestId};
use crate::unit::Timestamp;

crate::message! {
    /// The GPU-hours to which a tenant price applies.
    #[derive(Default, PartialOrd, Ord)]
    pub struct PriceScope {
        /// Includes its subaccounts. None for all accounts.
        1 => account: Option<AccountId>,
        /// Only attempts at peers.
        2 => is_spilled: bool,
        /// None for all classes.
        3 => class: Option<GpuClass>,
    }

    /// What a credit gives back to an account.
    #[derive(Copy, Default)]
    pub struct CreditAmount {
        1 => nano_euros: u64,
        /// Only budgets count it.
        2 => gpu_micros: u64,
        /// It takes an earlier credit back.
        3 => is_reversal: bool,
    }

    #[derive(PartialOrd, Ord)]
    pub struct CreditKey {
        1 => account: AccountId,
        /// A repeated request has the same one.
        2 => id: RequestId,
    }

    pub struct AccountCredit {
        1 => key: CreditKey,
        2 => amount: CreditAmount,
        3 => reason: String,
        4 => entered_at: Timestamp,
        5 => reversed_at: Option<Timestamp>,
    }
}

impl PriceScope {
    /// True if it applies to its account's attempts of that kind. No class stands for all classes.
    #[must_use]
    pub fn covers(&self, is_spilled: bool, class: Option<&GpuClass>) -> bool {
        (is_spilled || !self.is_spilled)
            && self.class.as_ref().is_none_or(|own| class.is_some_and(|class| own.covers(class)))
    }
}
