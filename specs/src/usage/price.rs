//! What a site charges its own tenants. None of it is sent to a peer. See
//! `specs/decisions/0110-tenant-prices.md`.

use crate::id::{AccountId, GpuClass};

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
}
