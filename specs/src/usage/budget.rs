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
        /// Running jobs are stopped when it is spent. Since `ClusterVersion::BILLING`.
        1540 => is_hard: bool,
        /// When it stopped the jobs. It counts as spent while it has this mark.
        1541 => stopped_at: Option<Timestamp>,
        /// Only in a view: the credits that exceed the use. They add to the limits.
        1560 => unspent_credit: Option<Spending>,
    }

    /// An absent field keeps its value. A change without any field removes the budget.
    #[derive(Copy, Default)]
    pub struct BudgetChange {
        1 => gpu_micros: Option<u64>,
        2 => nano_euros: Option<u64>,
        3 => is_monthly: Option<bool>,
        1540 => is_hard: Option<bool>,
    }

    /// The most that a job or an array costs its account within its time limit.
    #[derive(Copy)]
    pub struct HighestCost {
        1 => gpu_micros: u64,
        /// None if no place for the job has a price, or if the user may not see one of them.
        2 => nano_euros: Option<u64>,
        /// The attempts of each job that are included.
        3 => attempts: u32,
    }
}

impl Spending {
    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        Self {
            gpu_micros: self.gpu_micros.saturating_sub(other.gpu_micros),
            nano_euros: self.nano_euros.saturating_sub(other.nano_euros),
        }
    }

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
        let of_time = self.time_limit().map(|limit| percent(self.used.gpu_micros, limit));
        let of_money = self.money_limit().map(|limit| percent(self.used.nano_euros, limit));
        of_time.max(of_money).unwrap_or(0)
    }

    #[must_use]
    pub fn is_spent(&self) -> bool {
        self.stopped_at.is_some() || self.used_percent() >= 100
    }

    /// True if its use, together with `more`, is above a limit.
    #[must_use]
    pub fn is_exceeded_with(&self, more: Spending) -> bool {
        let total = self.used.plus(more);
        self.time_limit().is_some_and(|limit| total.gpu_micros > limit)
            || self.money_limit().is_some_and(|limit| total.nano_euros > limit)
    }

    /// True if both have the same limits, period and mode.
    #[must_use]
    pub fn has_terms_of(&self, other: &Self) -> bool {
        self.gpu_micros == other.gpu_micros
            && self.nano_euros == other.nano_euros
            && self.since == other.since
            && self.is_hard == other.is_hard
    }

    #[must_use]
    pub fn left_text(&self) -> String {
        amounts_text(
            self.time_limit().map(|limit| limit.saturating_sub(self.used.gpu_micros)),
            self.money_limit().map(|limit| limit.saturating_sub(self.used.nano_euros)),
        )
    }

    /// Such as "40 % of 900 EUR a month, hard".
    #[must_use]
    pub fn summary(&self) -> String {
        let mode = if self.is_hard { ", hard" } else { "" };
        format!("{} % of {}{mode}", self.used_percent(), self.limits_text())
    }

    /// Such as "500 GPU-hours and 900 EUR a month".
    #[must_use]
    pub fn limits_text(&self) -> String {
        let period = if self.since.is_none() { " a month" } else { "" };
        let limits = amounts_text(self.gpu_micros, self.nano_euros) + period;
        let credit = self.unspent_credit.unwrap_or_default();
        let credit = amounts_text(
            self.gpu_micros.and(Some(credit.gpu_micros)).filter(|it| *it > 0),
            self.nano_euros.and(Some(credit.nano_euros)).filter(|it| *it > 0),
        );
        if credit.is_empty() { limits } else { format!("{limits} plus a credit of {credit}") }
    }

    fn time_limit(&self) -> Option<u64> {
        Some(self.gpu_micros?.saturating_add(self.unspent_credit.unwrap_or_default().gpu_micros))
    }

    fn money_limit(&self) -> Option<u64> {
        Some(self.nano_euros?.saturating_add(self.unspent_credit.unwrap_or_default().nano_euros))
    }

    #[must_use]
    pub fn used_text(&self) -> String {
        let Spending { gpu_micros, nano_euros } = self.used;
        amounts_text(self.gpu_micros.map(|_| gpu_micros), self.nano_euros.map(|_| nano_euros))
    }
}

impl HighestCost {
    /// The cost of two submissions.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        let euros = self.nano_euros.into_iter().chain(other.nano_euros);
        Self {
            gpu_micros: self.gpu_micros.saturating_add(other.gpu_micros),
            nano_euros: euros.reduce(u64::saturating_add),
            attempts: self.attempts.max(other.attempts),
        }
    }

    /// Such as "16 GPU-hours and 40 EUR in up to 2 attempts".
    #[must_use]
    pub fn text(&self) -> String {
        let amounts = amounts_text(Some(self.gpu_micros), self.nano_euros);
        if self.attempts <= 1 {
            return amounts;
        }
        format!("{amounts} in up to {} attempts", self.attempts)
    }
}

fn percent(used: u64, limit: u64) -> u64 {
    if limit == 0 { 100 } else { scale(used, 100, limit) }
}

fn amounts_text(gpu_micros: Option<u64>, nano_euros: Option<u64>) -> String {
    let hours =
        gpu_micros.map(|it| millionths_text(scale(it, 1_000_000, MICROS_PER_HOUR)) + " GPU-hours");
    let euros = nano_euros.map(|it| euros_text(it) + " EUR");
    hours.into_iter().chain(euros).collect::<Vec<_>>().join(" and ")
}

/// Whole euros, or two decimals. An amount below a cent has up to six.
fn euros_text(nano_euros: u64) -> String {
    const CENT: u64 = 10_000_000;
    if nano_euros < CENT {
        return millionths_text(nano_euros / 1_000);
    }
    let cents = nano_euros.saturating_add(CENT / 2) / CENT;
    format!("{}.{:02}", cents / 100, cents % 100).trim_end_matches(".00").into()
}

/// A decimal number without trailing zeros.
#[must_use]
pub fn millionths_text(millionths: u64) -> String {
    let text = format!("{}.{:06}", millionths / 1_000_000, millionths % 1_000_000);
    text.trim_end_matches('0').trim_end_matches('.').into()
}
