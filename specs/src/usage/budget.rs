//! The budgets of accounts.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::reading::scale;
use super::record::MICROS_PER_HOUR;
use crate::unit::Timestamp;

crate::message! {
    /// What counts against a budget.
    #[derive(Copy, Default)]
    pub struct Spending {
        1 => gpu_micros: u64,
        2 => nano_euros: u64,
    }

    /// The budget of an account and its subaccounts.
    #[derive(Copy, Default)]
    pub struct Budget {
        1 => gpu_micros: Option<u64>,
        2 => nano_euros: Option<u64>,
        /// The start of a budget that never renews. None for a monthly one.
        3 => since: Option<Timestamp>,
        /// In the replicated state: the final records after `since`. In a view: all that counts.
        4 => used: Spending,
    }

    /// An absent field keeps its value. A change without any field removes the budget.
    #[derive(Copy, Default)]
    pub struct BudgetChange {
        1 => gpu_micros: Option<u64>,
        2 => nano_euros: Option<u64>,
        3 => is_monthly: Option<bool>,
    }
}

impl Spending {
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            gpu_micros: self.gpu_micros.saturating_add(other.gpu_micros),
            nano_euros: self.nano_euros.saturating_add(other.nano_euros),
        }
    }
}

impl Budget {
    /// The used share of the limit that is closest to being spent, rounded down.
    #[must_use]
    pub fn used_percent(&self) -> u64 {
        let of_time = self.gpu_micros.map(|limit| percent(self.used.gpu_micros, limit));
        let of_money = self.nano_euros.map(|limit| percent(self.used.nano_euros, limit));
        of_time.max(of_money).unwrap_or(0)
    }

    /// Such as "500 GPU-hours and 900 EUR a month".
    #[must_use]
    pub fn limits_text(&self) -> String {
        let period = if self.since.is_none() { " a month" } else { "" };
        amounts_text(self.gpu_micros, self.nano_euros) + period
    }

    #[must_use]
    pub fn used_text(&self) -> String {
        let Spending { gpu_micros, nano_euros } = self.used;
        amounts_text(self.gpu_micros.map(|_| gpu_micros), self.nano_euros.map(|_| nano_euros))
    }
}

fn percent(used: u64, limit: u64) -> u64 {
    if limit == 0 { 100 } else { scale(used, 100, limit) }
}

fn amounts_text(gpu_micros: Option<u64>, nano_euros: Option<u64>) -> String {
    let hours =
        gpu_micros.map(|it| millionths_text(scale(it, 1_000_000, MICROS_PER_HOUR)) + " GPU-hours");
    let euros = nano_euros.map(|it| millionths_text(it / 1_000) + " EUR");
    hours.into_iter().chain(euros).collect::<Vec<_>>().join(" and ")
}

/// A decimal number without trailing zeros.
#[must_use]
pub fn millionths_text(millionths: u64) -> String {
    let text = format!("{}.{:06}", millionths / 1_000_000, millionths % 1_000_000);
    text.trim_end_matches('0').trim_end_matches('.').into()
}
