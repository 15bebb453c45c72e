//! `federation usage report`.

use clap::{Args, ValueEnum};
use federation_client::documents::price::MarginRow;
use federation_client::documents::usage::{PeerUsage, RowMoney, figure_text};
use federation_client::usage::period::{parse_day, parse_month};
use federation_client::usage::report::{UsageGrouping, parse_grouping};
use federation_client::usage::{self, UsageRows};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::{self, line, note};
use specs::id::AccountId;
use specs::unit::Timestamp;
use specs::usage::TimeSpan;
use specs::wire::client::{UsageQuery, UsageRow, UsageView};

use super::query;

#[derive(Debug, Args)]
pub(crate) struct UsageReportArgs {
    /// The rows: `account`, `user`, `job`, `peer` or `label:NAME`; only `peer` includes guests
    #[arg(long, value_parser = parse_grouping, default_value = "account", value_name = "GROUP")]
    by: UsageGrouping,
    /// A month in UTC, such as `2026-12` [default: this month]
    #[arg(long, value_parser = parse_month, value_name = "YYYY-MM", conflicts_with_all = ["from", "to"])]
    month: Option<TimeSpan>,
    /// The first day, in UTC
    #[arg(long, value_parser = parse_day, value_name = "YYYY-MM-DD")]
    from: Option<TimeSpan>,
    /// The last day, which is included [default: today]
    #[arg(long, value_parser = parse_day, value_name = "YYYY-MM-DD", requires = "from")]
    to: Option<TimeSpan>,
    /// Only the jobs of this account and its subaccounts
    #[arg(long)]
    account: Option<AccountId>,
    /// Only the jobs of this user
    #[arg(long)]
    user: Option<String>,
    /// Output format
    #[arg(
        short = 'o',
        long = "format",
        alias = "output",
        value_enum,
        default_value = "table",
        value_name = "FORMAT"
    )]
    format: UsageFormat,
    /// Omit the header row
    #[arg(long)]
    no_headers: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum UsageFormat {
    /// A table for reading; its layout may change
    Table,
    /// JSON for scripts; its keys are stable
    Json,
    /// The same keys as columns
    Csv,
}

pub(super) async fn run(app: &App, args: UsageReportArgs) -> Outcome<()> {
    let query = UsageQuery {
        label: args.by.label.clone(),
        account: args.account.clone(),
        user: args.user.clone(),
        ..usage::unfiltered(period(&args, app.env().clock.wall())?, args.by.view)
    };
    let UsageRows { rows, missing, .. } = query::rows(app, query).await?;
    print(app, &args, &rows)?;
    if matches!(args.format, UsageFormat::Table) && !args.no_headers {
        print_margins(app, &rows)?;
    }
    Ok(missing.check()?)
}

fn print(app: &App, args: &UsageReportArgs, rows: &[UsageRow]) -> Outcome<()> {
    let format = match args.format {
        UsageFormat::Table => Format::Table,
        UsageFormat::Json => Format::Json,
        UsageFormat::Csv => {
            let header = if args.no_headers { Vec::new() } else { args.by.csv_header() };
            return output::bytes(&[header, args.by.csv_rows(rows)].concat());
        }
    };
    let output = app.output(FormatArgs { format, no_headers: args.no_headers, is_wide: false });
    if args.by.view == UsageView::ByPeer {
        return output.list(&Vec::from_iter(rows.iter().cloned().map(PeerUsage)), None);
    }
    output.list(rows, None)
}

/// Prints a second table for an operator, and a note on credits for a tenant.
fn print_margins(app: &App, rows: &[UsageRow]) -> Outcome<()> {
    if rows.iter().any(|row| RowMoney::from(row).has_margin()) {
        let own: Vec<_> = rows.iter().filter(|row| !row.is_lent).map(MarginRow).collect();
        line("", "\n")?;
        return app.output(FormatArgs::TABLE).list(&own, None);
    }
    let credit: f64 = rows.iter().map(|row| RowMoney::from(row).credit_eur).sum();
    if credit != 0.0 {
        let amount = figure_text(Some(credit));
        note(&format!("credits of {amount} EUR are deducted; see `federation usage credit ls`"));
    }
    Ok(())
}

fn period(args: &UsageReportArgs, now: Timestamp) -> Outcome<TimeSpan> {
    let Some(from) = args.from else { return Ok(args.month.unwrap_or(TimeSpan::month_of(now))) };
    let end = args.to.unwrap_or(TimeSpan::ALWAYS).end;
    if end <= from.start {
        return Err(Failure::usage("--to is before --from").with_hint(
            "write the earlier day first, each as YYYY-MM-DD: `--from 2026-12-01 --to 2026-12-31`",
        ));
    }
    Ok(TimeSpan { end, ..from })
}
