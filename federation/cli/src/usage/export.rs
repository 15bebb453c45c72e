//! `federation usage export`. The columns are those of the FinOps Open Cost and Usage Specification
//! 1.2: <https://focus.finops.org/focus-specification/v1-2/>.

use clap::Args;
use federation_client::display::{decimal, moment};
use federation_client::documents::to_json;
use specs::unit::Timestamp;
use specs::usage::{BilledAttempt, MICROS_PER_HOUR, RecordStatus, TaggedRecord, TimeSpan, scale};
use specs::wire::client::UsageView;

use super::csv_output::{self, text_cell};
use super::period::parse_month;
use super::query;
use crate::app::App;
use crate::error::Outcome;
use crate::output::note;

#[derive(Debug, Args)]
pub(crate) struct UsageExportArgs {
    /// A month in UTC, such as `2026-12`
    #[arg(long, value_parser = parse_month, value_name = "YYYY-MM")]
    month: TimeSpan,
    /// Export the records of guests instead of those of this site's jobs
    #[arg(long)]
    lent: bool,
}

/// An empty cell is null.
type CellOf = fn(&TaggedRecord) -> String;

const COLUMNS: [(&str, CellOf); 28] = [
    ("BilledCost", cost),
    ("BillingAccountId", home),
    ("BillingAccountName", home),
    ("BillingCurrency", |_| "EUR".into()),
    ("BillingPeriodEnd", |it| second(it.record.month().end)),
    ("BillingPeriodStart", |it| second(it.record.month().start)),
    ("ChargeCategory", |_| "Usage".into()),
    ("ChargeClass", |_| String::new()),
    ("ChargeDescription", description),
    ("ChargePeriodEnd", |it| second(Timestamp(it.record.period.end.0.saturating_add(999)))),
    ("ChargePeriodStart", |it| second(it.record.period.start)),
    ("ContractedCost", cost),
    ("EffectiveCost", cost),
    ("InvoiceIssuerName", host),
    ("ListCost", cost),
    ("PricingQuantity", |it| hours(it.record.gpu_micros)),
    ("PricingUnit", |_| "GPU-Hours".into()),
    ("ProviderName", host),
    ("PublisherName", host),
    ("ServiceCategory", |_| "Compute".into()),
    ("ServiceName", |_| "Spillway GPU jobs".into()),
    ("SubAccountId", |it| {
        it.tags.as_ref().map(|tags| text_cell(&tags.account_name())).unwrap_or_default()
    }),
    ("ResourceId", |it| it.record.attempt.job.to_string()),
    ("ResourceName", |it| text_cell(it.tags.as_ref().map_or("", |tags| &tags.name))),
    ("Tags", |it| {
        let labels = it.tags.as_ref().map(|tags| to_json(&tags.labels).to_string());
        // A German spreadsheet begins a new cell at a semicolon.
        labels.unwrap_or_default().replace(';', r"\u003b")
    }),
    ("x_EnergyKwh", |it| hours(it.record.millijoules)),
    ("x_Co2Kg", |it| billionths(it.record.totals().co2_micrograms)),
    ("x_WaterLitres", |it| billionths(it.record.totals().water_nanolitres)),
];

pub(super) async fn run(app: &App, args: UsageExportArgs) -> Outcome<()> {
    let view = if args.lent { UsageView::LentRecords } else { UsageView::OwnRecords };
    let mut header = Some(COLUMNS.map(|(name, _)| name));
    let missing = query::each_page(app, query::unfiltered(args.month, view), |page| {
        if page.omitted > 0 {
            note(&format!("note: {} records of running attempts are left out", page.omitted));
        }
        csv_output::print(header.take())?;
        csv_output::print(page.records.iter().map(|record| COLUMNS.map(|(_, cell)| cell(record))))
    });
    query::check_complete(missing.await?)
}

fn cost(tagged: &TaggedRecord) -> String {
    billionths(tagged.record.totals().nano_euros.or(Some(0)))
}

fn home(tagged: &TaggedRecord) -> String {
    text_cell(tagged.record.attempt.home.as_str())
}

fn host(tagged: &TaggedRecord) -> String {
    text_cell(tagged.record.attempt.host.as_str())
}

fn description(tagged: &TaggedRecord) -> String {
    let BilledAttempt { epoch, class, gpu_milli, .. } = &tagged.record.attempt;
    let status = if tagged.status == RecordStatus::Provisional { " (provisional)" } else { "" };
    format!("Attempt {epoch} on {} x {class}{status}", decimal(*gpu_milli, 3))
}

/// Microseconds as hours, or millijoules as kilowatt-hours.
fn hours(value: u64) -> String {
    billionths(Some(scale(value, 1_000_000_000, MICROS_PER_HOUR)))
}

/// Nine decimals keep the sum of many short jobs exact.
fn billionths(value: Option<u64>) -> String {
    value.map(|value| decimal(value, 9)).unwrap_or_default()
}

fn second(at: Timestamp) -> String {
    format!("{:.19}Z", moment(at))
}
