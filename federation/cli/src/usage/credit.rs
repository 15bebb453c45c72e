//! `federation usage credit`.

use clap::{ArgGroup, Args, Subcommand};
use federation_client::Client;
use federation_client::usage::period::parse_month;
use federation_client::usage::{self, UsageRows};
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::FormatArgs;
use federation_terminal::output::note;
use specs::id::{AccountId, RequestId};
use specs::usage::{AccountCredit, CreditAmount, CreditKey, MICROS_PER_HOUR, TimeSpan};
use specs::version::ClusterVersion;
use specs::wire::client::{CreditRequest, Empty, UsageQuery, UsageRow, UsageView};
use specs::wire::method::rpc;

use super::query;
use crate::quota::budget::parse_amount;

#[derive(Debug, Subcommand)]
pub(crate) enum CreditCommand {
    /// List credits, the oldest first
    Ls {
        /// Only this account and its subaccounts
        #[arg(long)]
        account: Option<AccountId>,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Enter a credit; it counts in today's reports, exports and budgets
    Add(CreditAddArgs),
    /// Credit the time that was lost to faults of the sites, as far as it is not waived yet
    Waive(WaiveArgs),
    /// Take a credit back with an opposite record
    Reverse(CreditArgs),
}

#[derive(Debug, Args)]
pub(crate) struct CreditArgs {
    /// The account of the credit
    account: AccountId,
    /// Names the credit in its account, such as `ticket-4711`; a repeated command changes nothing
    #[arg(long)]
    id: RequestId,
    /// One line, which the tenant can read
    #[arg(long, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("amount").required(true).multiple(true).args(["eur", "hours"])))]
pub(crate) struct CreditAddArgs {
    /// Euros, such as `120.50`
    #[arg(long, value_parser = parse_amount, value_name = "N", allow_negative_numbers = true)]
    eur: Option<u64>,
    /// GPU-hours; only budgets count them
    #[arg(long, value_parser = parse_amount, value_name = "N", allow_negative_numbers = true)]
    hours: Option<u64>,
    #[command(flatten)]
    credit: CreditArgs,
}

#[derive(Debug, Args)]
pub(crate) struct WaiveArgs {
    /// The month in which the time was lost, in UTC, such as `2026-12`
    #[arg(long, value_parser = parse_named_month, value_name = "YYYY-MM")]
    month: NamedMonth,
    /// Only this account and its subaccounts [default: all accounts]
    #[arg(long)]
    account: Option<AccountId>,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Clone)]
struct NamedMonth {
    name: String,
    period: TimeSpan,
}

pub(super) async fn run(app: &App, command: CreditCommand) -> Outcome<()> {
    let mut client = app.client()?;
    client.require_version(ClusterVersion::BILLING, "a credit").await?;
    match command {
        CreditCommand::Ls { account, format } => {
            let mut credits = client.call(rpc::CreditList, &Empty {}).await?.credits;
            credits.retain(|it| account.as_ref().is_none_or(|own| it.key.account.is_within(own)));
            app.output(format).list(&credits, None)?;
        }
        CreditCommand::Add(CreditAddArgs { eur, hours, credit }) => {
            let amount = CreditAmount {
                nano_euros: eur.unwrap_or(0) * 1_000,
                gpu_micros: hours.unwrap_or(0) * (MICROS_PER_HOUR / 1_000_000),
                is_reversal: false,
            };
            enter(app, &mut client, credit, amount).await?;
        }
        CreditCommand::Reverse(credit) => {
            let amount = CreditAmount { is_reversal: true, ..CreditAmount::default() };
            enter(app, &mut client, credit, amount).await?;
        }
        CreditCommand::Waive(args) => waive(app, &mut client, args).await?,
    }
    client.close().await;
    Ok(())
}

async fn enter(
    app: &App,
    client: &mut Client,
    args: CreditArgs,
    amount: CreditAmount,
) -> Outcome<()> {
    let CreditArgs { account, id, reason, format } = args;
    let request = CreditRequest { key: CreditKey { account, id }, amount, reason };
    let entered = client.call(rpc::CreditEnter, &request).await?;
    if entered.is_repeated {
        let verb = if entered.credit.reversed_at.is_some() { "reversed" } else { "entered" };
        note(&format!("this credit was {verb} before, so nothing has changed"));
    }
    app.output(format).list(&[entered.credit], None)
}

async fn waive(app: &App, client: &mut Client, args: WaiveArgs) -> Outcome<()> {
    let WaiveArgs { month, account, format } = args;
    let earlier = client.call(rpc::CreditList, &Empty {}).await?.credits;
    let query = UsageQuery { account, ..usage::unfiltered(month.period, UsageView::ByAccount) };
    let UsageRows { rows, missing, .. } = query::rows(app, query).await?;
    let mut entered = Vec::new();
    for row in &rows {
        if let Some(request) = waiver(row, &month.name, &earlier) {
            entered.push(client.call(rpc::CreditEnter, &request).await?.credit);
        }
    }
    if entered.is_empty() {
        note(&format!("no lost time of {} is left to waive", month.name));
    }
    app.output(format).list(&entered, None)?;
    Ok(missing.check()?)
}

/// The credit for the row's lost time that the earlier credits leave. Two concurrent commands choose
/// the same id, so only one takes effect.
fn waiver(row: &UsageRow, month: &str, earlier: &[AccountCredit]) -> Option<CreditRequest> {
    let account: AccountId = row.name.parse().ok()?;
    let charged = row.charged.unwrap_or(row.totals);
    let mut amount = CreditAmount {
        nano_euros: charged.lost_nano_euros,
        gpu_micros: charged.lost_micros,
        is_reversal: false,
    };
    let prefix = format!("lost-{month}-");
    let mut number = 1;
    for credit in earlier.iter().filter(|it| it.key.account == account) {
        let suffix = credit.key.id.as_str().strip_prefix(&prefix);
        let Some(taken) = suffix.and_then(|it| it.parse::<u32>().ok()) else { continue };
        number = taken.saturating_add(1).max(number);
        if credit.reversed_at.is_none() {
            amount.nano_euros = amount.nano_euros.saturating_sub(credit.amount.nano_euros);
            amount.gpu_micros = amount.gpu_micros.saturating_sub(credit.amount.gpu_micros);
        }
    }
    let key = CreditKey { account, id: format!("{prefix}{number}").parse().ok()? };
    let reason = format!("time lost to faults in {month}");
    (amount != CreditAmount::default()).then_some(CreditRequest { key, amount, reason })
}

fn parse_named_month(text: &str) -> Result<NamedMonth, &'static str> {
    Ok(NamedMonth { name: text.into(), period: parse_month(text)? })
}

#[cfg(test)]
mod tests {
    use specs::unit::Timestamp;
    use specs::usage::UsageTotals;

    use super::*;

    fn waive_all(lost_nano_euros: u64, earlier: &mut Vec<AccountCredit>) -> Option<u64> {
        let charged = Some(UsageTotals { lost_nano_euros, ..UsageTotals::default() });
        let row = UsageRow { name: "acme".into(), charged, ..UsageRow::default() };
        let CreditRequest { key, amount, reason } = waiver(&row, "2026-12", earlier)?;
        earlier.push(AccountCredit {
            key,
            amount,
            reason,
            entered_at: Timestamp(1),
            reversed_at: None,
        });
        Some(amount.nano_euros)
    }

    #[test]
    fn lost_time_is_waived_once() {
        let mut credits = Vec::new();
        assert_eq!(waive_all(5, &mut credits), Some(5));
        assert_eq!(waive_all(5, &mut credits), None);
        assert_eq!(waive_all(7, &mut credits), Some(2));
        credits[0].reversed_at = Some(Timestamp(2));
        assert_eq!(waive_all(7, &mut credits), Some(5));
        assert_eq!(credits[2].key.id.as_str(), "lost-2026-12-3");
    }
}
