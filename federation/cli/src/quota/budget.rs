//! The budget flags of `federation account set`.

use clap::{Args, ValueEnum};
use federation_client::display::moment;
use federation_client::{Client, ClientResult};
use specs::usage::{Budget, BudgetChange, MICROS_PER_HOUR};
use specs::version::ClusterVersion;

use crate::decimal::parse_millionths;

/// A billion hours or euros, in millionths.
const AMOUNT_MAX: u64 = 1_000_000_000_000_000;

#[derive(Debug, Args)]
pub(crate) struct BudgetFlags {
    /// GPU-hours after which no further job of the account starts, such as `5000`
    #[arg(long, value_parser = parse_amount, value_name = "N", allow_negative_numbers = true)]
    budget_hours: Option<u64>,
    /// The same in euros, such as `1250.50`
    #[arg(long, value_parser = parse_amount, value_name = "N", allow_negative_numbers = true)]
    budget_eur: Option<u64>,
    /// What counts against the budget [default: unchanged, or `month`]
    #[arg(long, value_enum, value_name = "PERIOD")]
    budget_period: Option<BudgetPeriod>,
    /// What happens when the budget is spent [default: unchanged, or `queue`]
    #[arg(long, value_enum, value_name = "MODE")]
    budget_mode: Option<BudgetMode>,
    /// Remove the budget
    #[arg(long, conflicts_with_all = ["budget_hours", "budget_eur", "budget_period", "budget_mode"])]
    no_budget: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum BudgetPeriod {
    /// The usage of the current UTC month
    Month,
    /// All usage from now on
    Once,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum BudgetMode {
    /// No further job starts, and running jobs continue
    Queue,
    /// Running jobs also get their grace period to save, and wait
    Stop,
}

impl BudgetFlags {
    pub(super) fn change(&self) -> Option<BudgetChange> {
        let change = BudgetChange {
            gpu_micros: self.budget_hours.map(|it| it * (MICROS_PER_HOUR / 1_000_000)),
            nano_euros: self.budget_eur.map(|it| it * 1_000),
            is_monthly: self.budget_period.map(|period| period == BudgetPeriod::Month),
            is_hard: self.budget_mode.map(|mode| mode == BudgetMode::Stop),
        };
        (self.no_budget || change != BudgetChange::default()).then_some(change)
    }
}

/// A controller of an earlier release would take a change of only the mode for a removal.
pub(super) async fn check_version(client: &mut Client, change: BudgetChange) -> ClientResult<()> {
    if change.is_hard.is_some() {
        return client.require_version(ClusterVersion::BILLING, "a budget's mode").await;
    }
    client.require_version(ClusterVersion::USAGE, "a budget").await
}

pub(super) fn describe(budget: &Budget) -> String {
    let since = budget.since.map(|at| format!(" since {}", moment(at))).unwrap_or_default();
    let mode = if budget.is_hard { "; running jobs stop when it is spent" } else { "" };
    format!(
        "{}; used{since}: {} ({} %){mode}",
        budget.limits_text(),
        budget.used_text(),
        budget.used_percent()
    )
}

/// In millionths.
pub(crate) fn parse_amount(text: &str) -> Result<u64, String> {
    let amount = parse_millionths(text).ok().filter(|amount| *amount <= AMOUNT_MAX).ok_or(
        "write a number from 0 to 1000000000 without thousands separators and with at most six \
         decimals, such as `5000` or `12.5`",
    )?;
    if let Some((whole, part)) = text.split_once('.')
        && part.len() == 3
        && whole.len() <= 3
        && !whole.starts_with('0')
    {
        return Err(format!(
            "it is ambiguous: write `{whole}{part}`, or `{text}0` if the point is a decimal point"
        ));
    }
    Ok(amount)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_that_two_countries_read_differently_are_refused() {
        for text in [
            "5,000",
            "5.000",
            "125.500",
            "5,5",
            "1.000.000",
            "5 000",
            "-1",
            "1e3",
            "NaN",
            "",
            "1000000001",
        ] {
            assert!(parse_amount(text).is_err(), "{text}");
        }
        for (text, millionths) in
            [("0", 0), ("0.005", 5_000), ("5.0000", 5_000_000), ("1000.125", 1_000_125_000)]
        {
            assert_eq!(parse_amount(text), Ok(millionths));
        }
    }
}
