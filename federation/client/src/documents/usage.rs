//! Sums of usage records, and budgets. Their figures have six decimals.

use serde_json::Value;
use specs::unit::Timestamp;
use specs::usage::{Budget, Goodput, GoodputLoss, HighestCost, MICROS_PER_HOUR, UsageTotals};
use specs::wire::client::UsageRow;

use super::{Item, Listed, to_json};
use crate::display::span;

pub(super) const BILLION: u64 = 1_000_000_000;

/// A row of a report by peer.
pub struct PeerUsage(pub UsageRow);

/// The euros of a row, as its reader sees them.
pub struct RowMoney {
    pub credit_eur: f64,
    /// For a tenant: what it pays after credits. For an operator: what the hosts charge.
    pub cost_eur: Option<f64>,
    /// Only for an operator, like the margin: what the tenants pay after credits.
    pub revenue_eur: Option<f64>,
    pub margin_eur: Option<f64>,
}

impl From<&UsageRow> for RowMoney {
    fn from(row: &UsageRow) -> Self {
        let credited = in_units(row.credited_nano_euros, BILLION);
        let credit_eur = six_decimals(credited - in_units(row.reversed_nano_euros, BILLION));
        let has_credits = row.credited_nano_euros > 0 || row.reversed_nano_euros > 0;
        let charged = row.charged.unwrap_or(row.totals).nano_euros.or(has_credits.then_some(0));
        let due = charged.map(|it| six_decimals(in_units(it, BILLION) - credit_eur));
        if row.charged.is_none() {
            return Self { credit_eur, cost_eur: due, revenue_eur: None, margin_eur: None };
        }
        let cost_eur = row.totals.nano_euros.map(|it| in_units(it, BILLION));
        let margin_eur = due.map(|due| six_decimals(due - cost_eur.unwrap_or(0.0)));
        Self { credit_eur, cost_eur, revenue_eur: due, margin_eur }
    }
}

impl RowMoney {
    /// What the accounts pay after credits, whoever reads the row.
    pub fn due_eur(&self) -> Option<f64> {
        self.revenue_eur.or(self.cost_eur)
    }

    /// True if a tenant price or a credit makes the revenue differ from the cost.
    pub fn has_margin(&self) -> bool {
        self.margin_eur.is_some_and(|margin| margin != 0.0 || self.credit_eur != 0.0)
    }
}

pub fn six_decimals(value: f64) -> f64 {
    (value * 1e6).round() / 1e6
}

#[expect(clippy::cast_precision_loss, reason = "JSON numbers have 53 bits")]
fn ratio(value: u64, unit: u64) -> f64 {
    value as f64 / unit as f64
}

pub(super) fn in_units(value: u64, unit: u64) -> f64 {
    six_decimals(ratio(value, unit))
}

document! {
    /// The sums of usage records.
    pub struct UsageDocument(totals: &UsageTotals) {
        /// All that was kept from others, including exclusive nodes and reservations.
        gpu_hours: f64 = in_units(totals.gpu_micros, MICROS_PER_HOUR),
        /// The part of it that jobs had requested for their tasks.
        used_gpu_hours: f64 = in_units(totals.used_micros(), MICROS_PER_HOUR),
        /// The billed time whose work a fault of its site has destroyed.
        lost_gpu_hours: f64 = in_units(totals.lost_micros, MICROS_PER_HOUR),
        /// The cost of that time.
        lost_eur: Option<f64> = totals.nano_euros.map(|_| in_units(totals.lost_nano_euros, BILLION)),
        energy_kwh: f64 = in_units(totals.millijoules, MICROS_PER_HOUR),
        /// The part of the energy for which no counter was read.
        estimated_kwh: f64 = in_units(totals.estimated_millijoules, MICROS_PER_HOUR),
        co2_kg: Option<f64> = totals.co2_micrograms.map(|it| in_units(it, BILLION)),
        water_litres: Option<f64> = totals.water_nanolitres.map(|it| in_units(it, BILLION)),
        cost_eur: Option<f64> = totals.nano_euros.map(|it| in_units(it, BILLION)),
        /// In percent.
        gpu_utilization: Option<f64> = (totals.sampled_micros > 0)
            .then(|| six_decimals(100.0 * ratio(totals.busy_micros, totals.sampled_micros).min(1.0))),
    }
}

document! {
    /// The usage of one group. For a tenant, `cost_eur` is what it pays after credits. For a user
    /// that sees all accounts, it is what the hosts charge.
    pub struct UsageRowDocument(row: &UsageRow) {
        name: String = row.name.clone(),
        /// In a report by job: the name of the job or the reservation, or a credit's reason.
        #[serde(skip_serializing_if = "Option::is_none")]
        resource_name: Option<String> = row.resource_name.clone(),
        #[serde(flatten)]
        usage: UsageDocument =
            UsageDocument { cost_eur: RowMoney::from(row).cost_eur, ..(&row.totals).into() },
        credit_eur: f64 = RowMoney::from(row).credit_eur,
        /// What the tenants pay after credits; null for a tenant, like the margin.
        revenue_eur: Option<f64> = RowMoney::from(row).revenue_eur,
        margin_eur: Option<f64> = RowMoney::from(row).margin_eur,
    }
}

document! {
    /// The usage of all attempts of a job, or of all elements of an array.
    pub struct JobUsageDocument(row: &UsageRow) {
        #[serde(flatten)]
        sum: UsageRowDocument = row.into(),
        /// The GPUs with a mean utilization below 5 %.
        idle_gpus: Option<u32> = row.efficiency.idle_gpus,
        gpu_memory_peak_mib: Option<u64> = row.efficiency.gpu_memory_peak_mib,
        memory_peak_mib: Option<u64> = row.efficiency.memory_peak_mib,
        /// Null before the first start.
        goodput: Option<GoodputDocument> = None,
    }
}

document! {
    /// The budget of an account and its subaccounts, at all sites.
    pub struct BudgetDocument(budget: &Budget) {
        /// GPU-hours; null for no limit.
        hours: Option<f64> = budget.gpu_micros.map(|it| in_units(it, MICROS_PER_HOUR)),
        used_hours: f64 = in_units(budget.used.gpu_micros, MICROS_PER_HOUR),
        /// Null for no limit.
        eur: Option<f64> = budget.nano_euros.map(|it| in_units(it, BILLION)),
        used_eur: f64 = in_units(budget.used.nano_euros, BILLION),
        /// The credited GPU-hours that exceed the use. They add to the limit.
        credit_hours: f64 = in_units(budget.unspent_credit.unwrap_or_default().gpu_micros, MICROS_PER_HOUR),
        /// The same in euros.
        credit_eur: f64 = in_units(budget.unspent_credit.unwrap_or_default().nano_euros, BILLION),
        /// `month` or `once`.
        period: &'static str = if budget.since.is_none() { "month" } else { "once" },
        /// The start of a budget that does not renew, in milliseconds since 1970.
        since_ms: Option<u64> = budget.since.map(|at| at.0),
        /// `stop` if running jobs are stopped when it is spent, and otherwise `queue`.
        mode: &'static str = if budget.is_hard { "stop" } else { "queue" },
        /// No job of the account starts.
        spent: bool = budget.is_spent(),
    }
}

document! {
    /// The most that a job or an array costs within its time limit.
    pub struct HighestCostDocument(cost: &HighestCost) {
        gpu_hours: f64 = in_units(cost.gpu_micros, MICROS_PER_HOUR),
        /// Null if no price applies, or if the user may not see it.
        eur: Option<f64> = cost.nano_euros.map(|it| in_units(it, BILLION)),
        /// The attempts of each job that are included.
        attempts: u32 = cost.attempts,
    }
}

document! {
    /// How much of the time since a job's first start went into work that was kept.
    pub struct GoodputDocument(goodput: &Goodput) {
        percent: f64 = six_decimals(100.0 * ratio(goodput.kept.0, goodput.elapsed().0.max(1))),
        elapsed_ms: u64 = goodput.elapsed().0,
        kept_ms: u64 = goodput.kept.0,
        losses: Vec<GoodputLossDocument> = goodput.losses.iter().map(Into::into).collect(),
    }
}

document! {
    /// The time that was lost with the attempts that ended for one cause.
    pub struct GoodputLossDocument(loss: &GoodputLoss) {
        cause: String = loss.cause.clone(),
        attempts: u32 = loss.attempts,
        /// From their last checkpoints to their ends.
        unsaved_ms: u64 = loss.unsaved.0,
        /// From their ends to the next starts; for the cause `shrunk`, the share of the missing nodes.
        waiting_ms: u64 = loss.waiting.0,
    }
}

pub fn loss_text(loss: &GoodputLoss) -> String {
    let GoodputLoss { cause, attempts, unsaved, waiting } = loss;
    let noun = if *attempts == 1 { "attempt" } else { "attempts" };
    if cause == GoodputLoss::SHRUNK {
        return format!("{cause}: {} for the missing nodes ({attempts} {noun})", span(*waiting));
    }
    format!("{cause}: {} unsaved, {} waiting ({attempts} {noun})", span(*unsaved), span(*waiting))
}

/// A figure for a table: two decimals, or all six below one.
pub fn figure_text(value: Option<f64>) -> String {
    match value {
        None => "-".into(),
        Some(value) if value.abs() < 1.0 => six_decimals(value).to_string(),
        Some(value) => format!("{value:.2}"),
    }
}

impl Listed for UsageRow {
    const KIND: &'static str = "Usage";
    const HEADERS: &'static [&'static str] = &[
        "NAME",
        "GPU-HOURS",
        "USED",
        "KWH",
        "ESTIMATED KWH",
        "CO2 KG",
        "WATER L",
        "EUR",
        "UTILIZATION",
        "LOST HOURS",
        "LOST EUR",
    ];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let it = UsageDocument::from(&self.totals);
        let figures = [
            Some(it.gpu_hours),
            Some(it.used_gpu_hours),
            Some(it.energy_kwh),
            Some(it.estimated_kwh),
            it.co2_kg,
            it.water_litres,
            RowMoney::from(self).cost_eur,
        ];
        let mut row = vec![Item::maybe(Some(&self.name).filter(|name| !name.is_empty()))];
        row.extend(figures.map(|figure| Item::of(figure_text(figure))));
        row.push(Item::maybe(it.gpu_utilization.map(|percent| format!("{percent:.0} %"))));
        row.extend([Some(it.lost_gpu_hours), it.lost_eur].map(|lost| Item::of(figure_text(lost))));
        row
    }

    fn name(&self) -> String {
        self.name.clone()
    }

    fn json(&self) -> Value {
        to_json(UsageRowDocument::from(self))
    }
}

impl PeerUsage {
    fn direction(&self) -> &'static str {
        if self.0.is_lent { "lent" } else { "borrowed" }
    }
}

impl Listed for PeerUsage {
    const KIND: &'static str = "Usage";
    const HEADERS: &'static [&'static str] = &[
        "PEER",
        "DIRECTION",
        "GPU-HOURS",
        "USED",
        "KWH",
        "ESTIMATED KWH",
        "CO2 KG",
        "WATER L",
        "EUR",
        "UTILIZATION",
        "LOST HOURS",
        "LOST EUR",
        "UNSIGNED",
        "DISPUTED",
    ];

    fn row(&self, now: Timestamp) -> Vec<Item> {
        let mut row = self.0.row(now);
        row.insert(1, Item::of(self.direction()));
        row.extend([self.0.unsigned, self.0.disputed].map(Item::of));
        row
    }

    fn name(&self) -> String {
        self.0.name()
    }

    fn json(&self) -> Value {
        let mut json = self.0.json();
        json["direction"] = self.direction().into();
        json["unsigned"] = self.0.unsigned.into();
        json["disputed"] = self.0.disputed.into();
        json
    }
}
