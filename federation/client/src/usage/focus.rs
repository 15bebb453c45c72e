//! Usage records as CSV. The columns are those of the FinOps Open Cost and Usage Specification 1.2:
//! <https://focus.finops.org/focus-specification/v1-2/>.

use specs::unit::Timestamp;
use specs::usage::{BilledAttempt, MICROS_PER_HOUR, RecordStatus, TaggedRecord, UsageKind, scale};

use super::csv_text::{self, text_cell};
use crate::display::{decimal, moment};
use crate::documents::to_json;

/// An empty cell is null.
type CellOf = fn(&TaggedRecord) -> String;

/// Columns are only appended, because a script may select them by position.
const COLUMNS: [(&str, CellOf); 43] = [
    ("BilledCost", cost),
    ("BillingAccountId", home),
    ("BillingAccountName", home),
    ("BillingCurrency", |_| "EUR".into()),
    ("BillingPeriodEnd", |it| second(it.record.month().end)),
    ("BillingPeriodStart", |it| second(it.record.month().start)),
    ("ChargeCategory", |it| if is_credit(it) { "Credit" } else { "Usage" }.into()),
    ("ChargeClass", |_| String::new()),
    ("ChargeDescription", description),
    ("ChargePeriodEnd", |it| second(Timestamp(it.record.period.end.0.saturating_add(999)))),
    ("ChargePeriodStart", |it| second(it.record.period.start)),
    ("ContractedCost", cost),
    ("EffectiveCost", cost),
    ("InvoiceIssuerName", seller),
    ("ListCost", cost),
    ("PricingQuantity", |it| quantity(it, it.record.gpu_micros)),
    ("PricingUnit", unit),
    ("ProviderName", seller),
    ("PublisherName", host),
    ("ServiceCategory", |_| "Compute".into()),
    ("ServiceName", |_| "Spillway GPU jobs".into()),
    ("SubAccountId", account),
    ("ResourceId", TaggedRecord::subject),
    ("ResourceName", |it| text_cell(it.tags.as_ref().map_or("", |tags| &tags.name))),
    ("Tags", |it| {
        let labels = it.tags.as_ref().map(|tags| to_json(&tags.labels).to_string());
        // A German spreadsheet begins a new cell at a semicolon.
        labels.unwrap_or_default().replace(';', r"\u003b")
    }),
    ("x_EnergyKwh", |it| hours(it.record.millijoules)),
    ("x_Co2Kg", |it| billionths(it.record.totals().co2_micrograms)),
    ("x_WaterLitres", |it| billionths(it.record.totals().water_nanolitres)),
    ("CapacityReservationId", |it| if is_reservation(it) { it.subject() } else { String::new() }),
    ("CapacityReservationStatus", |it| if is_reservation(it) { "Unused" } else { "" }.into()),
    ("ChargeFrequency", |it| if is_credit(it) { "One-Time" } else { "Usage-Based" }.into()),
    ("ConsumedQuantity", |it| quantity(it, it.record.totals().used_micros())),
    ("ConsumedUnit", unit),
    // A site issues no invoices.
    ("InvoiceId", |_| String::new()),
    ("ResourceType", |it| it.kind().map_or("job", UsageKind::as_str).into()),
    ("ServiceSubcategory", |_| "Other (Compute)".into()),
    ("SubAccountName", account),
    ("x_LostGpuHours", |it| hours(it.record.lost_micros)),
    ("x_LostCost", |it| billionths(Some(it.charged().totals().lost_nano_euros))),
    ("ContractedUnitPrice", unit_price),
    ("ListUnitPrice", unit_price),
    ("SkuId", sku),
    ("SkuPriceId", sku_price),
];

pub fn header() -> Vec<u8> {
    csv_text::write([COLUMNS.map(|(name, _)| name)])
}

pub fn rows(records: &[TaggedRecord]) -> Vec<u8> {
    csv_text::write(records.iter().map(|record| COLUMNS.map(|(_, cell)| cell(record))))
}

fn is_credit(tagged: &TaggedRecord) -> bool {
    tagged.kind() == Some(UsageKind::Credit)
}

fn is_reservation(tagged: &TaggedRecord) -> bool {
    tagged.kind() == Some(UsageKind::Reservation)
}

/// What the account pays.
fn cost(tagged: &TaggedRecord) -> String {
    let Some(credit) = tagged.credit() else {
        return billionths(tagged.charged().totals().nano_euros.or(Some(0)));
    };
    let sign = if credit.is_reversal || credit.nano_euros == 0 { "" } else { "-" };
    format!("{sign}{}", billionths(Some(credit.nano_euros)))
}

/// The cost of a GPU-hour, including the energy that a host charges separately.
fn unit_price(tagged: &TaggedRecord) -> String {
    if is_credit(tagged) {
        return String::new();
    }
    let record = tagged.charged();
    let for_gpus = record.attempt.price.map_or(0, |price| price.0.saturating_mul(1_000));
    let energy_price = record.rates.price.unwrap_or(0).saturating_mul(1_000);
    let for_energy = scale(energy_price, record.millijoules, record.gpu_micros);
    billionths(Some(for_gpus.saturating_add(for_energy)))
}

fn sku(tagged: &TaggedRecord) -> String {
    if is_credit(tagged) { String::new() } else { text_cell(tagged.record.attempt.class.as_str()) }
}

fn sku_price(tagged: &TaggedRecord) -> String {
    if is_credit(tagged) {
        return String::new();
    }
    format!("{}/{}", seller(tagged), tagged.record.attempt.class)
}

fn quantity(tagged: &TaggedRecord, gpu_micros: u64) -> String {
    if is_credit(tagged) { String::new() } else { hours(gpu_micros) }
}

fn unit(tagged: &TaggedRecord) -> String {
    if is_credit(tagged) { String::new() } else { "GPU-Hours".into() }
}

fn account(tagged: &TaggedRecord) -> String {
    tagged.tags.as_ref().map(|tags| text_cell(&tags.account_name())).unwrap_or_default()
}

/// The site that has set the price. FOCUS allows a cost only if the provider issues the invoice.
fn seller(tagged: &TaggedRecord) -> String {
    let has_tenant_price = tagged.tags.as_ref().is_some_and(|tags| tags.price.is_some());
    if has_tenant_price { home(tagged) } else { host(tagged) }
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
    let gpus = format!("{} x {class}{status}", decimal(*gpu_milli, 3));
    let is_reversal = tagged.credit().is_some_and(|credit| credit.is_reversal);
    match tagged.kind() {
        None => format!("Attempt {epoch} on {gpus}"),
        Some(UsageKind::Reservation) => format!("Reserved and unused: on average {gpus}"),
        Some(UsageKind::Credit) if is_reversal => "Reversal of a credit".into(),
        Some(UsageKind::Credit) => "Credit".into(),
    }
}

/// Microseconds as hours, or millijoules as kilowatt-hours.
fn hours(value: u64) -> String {
    billionths(Some(scale(value, 1_000_000_000, MICROS_PER_HOUR)))
}

/// Nine decimals keep the sum of many short jobs exact. A whole number has a decimal point too,
/// because readers infer a column's type from its values.
fn billionths(value: Option<u64>) -> String {
    let Some(text) = value.map(|value| decimal(value, 9)) else { return String::new() };
    if text.contains('.') { text } else { text + ".0" }
}

fn second(at: Timestamp) -> String {
    format!("{:.19}Z", moment(at))
}
