//! Requests and views for tenant prices and credits.

use alloc::string::String;
use alloc::vec::Vec;

use crate::unit::MicroEuro;
use crate::usage::{AccountCredit, CreditAmount, CreditKey, PriceScope};

crate::message! {
    pub struct TenantPrice {
        1 => scope: PriceScope,
        /// For a GPU-hour, with energy. In a request, none removes the price.
        2 => price: Option<MicroEuro>,
    }

    pub struct TenantPrices {
        1 => prices: Vec<TenantPrice>,
    }

    pub struct CreditRequest {
        1 => key: CreditKey,
        /// A reversal ignores the figures, and takes back the whole credit.
        2 => amount: CreditAmount,
        3 => reason: String,
    }

    pub struct CreditEntered {
        1 => credit: AccountCredit,
        /// An earlier request has had the effect.
        2 => is_repeated: bool,
    }

    pub struct AccountCredits {
        /// The oldest first.
        1 => credits: Vec<AccountCredit>,
    }
}
