//! `federation job usage`.

use std::cmp::Reverse;

use federation_client::display::span;
use federation_client::documents::to_json;
use federation_client::documents::usage::{GoodputDocument, RowMoney, UsageDocument, figure_text};
use specs::unit::Millis;
use specs::usage::{Efficiency, Goodput, GoodputLoss, TimeSpan};
use specs::wire::client::{UsageQuery, UsageRow, UsageView};

use super::query::{self, UsageRows};
use crate::app::App;
use crate::error::Outcome;
use crate::options::Format;
use crate::output::{self, Output};

pub(crate) async fn run(app: &App, job: String, output: Output) -> Outcome<()> {
    let query = UsageQuery {
        job: Some(job.clone()),
        ..query::unfiltered(TimeSpan::ALWAYS, UsageView::ByJob)
    };
    let UsageRows { rows, missing, goodput } = query::rows(app, query).await?;
    let mut sum = UsageRow::default();
    rows.iter().for_each(|row| sum.add(row));
    let money = RowMoney::from(&sum);
    let efficiency =
        rows.iter().map(|row| row.efficiency).fold(Efficiency::default(), Efficiency::plus);
    let name = if let [only] = rows.as_slice() { only.name.clone() } else { job };
    let usage = UsageDocument::from(&sum.totals);
    let mut goodput = goodput.filter(|goodput| goodput.elapsed() > Millis::ZERO);
    if let Some(goodput) = &mut goodput {
        goodput.losses.sort_by_key(|loss| Reverse(loss.total()));
    }
    let losses: Vec<String> = goodput.iter().flat_map(|it| &it.losses).map(loss_text).collect();
    match output.format() {
        Format::Name => output.list(&rows, None)?,
        Format::Json => {
            let mut json = to_json(usage);
            money.insert_into(&mut json);
            json["name"] = name.into();
            json["idle_gpus"] = efficiency.idle_gpus.into();
            json["gpu_memory_peak_mib"] = efficiency.gpu_memory_peak_mib.into();
            json["memory_peak_mib"] = efficiency.memory_peak_mib.into();
            json["goodput"] = to_json(goodput.as_ref().map(GoodputDocument::from));
            output.document("JobUsage", json)?;
        }
        Format::Table => output::pairs(&[
            ("Job", name),
            ("GPU-hours", figure_text(Some(usage.gpu_hours))),
            ("Of them used", figure_text(Some(usage.used_gpu_hours))),
            ("Energy", with_unit(Some(usage.energy_kwh), "kWh")),
            ("Of it estimated", with_unit(Some(usage.estimated_kwh), "kWh")),
            ("Carbon", with_unit(usage.co2_kg, "kg")),
            ("Water", with_unit(usage.water_litres, "l")),
            ("Cost", if rows.is_empty() { "0 EUR".into() } else { cost_text(&money) }),
            ("GPU utilization", measured(usage.gpu_utilization.map(f64::round), " %")),
            ("Idle GPUs", measured(efficiency.idle_gpus, "")),
            ("GPU memory peak", measured(efficiency.gpu_memory_peak_mib, " MiB")),
            ("Memory peak", measured(efficiency.memory_peak_mib, " MiB")),
            ("Goodput", measured(goodput.as_ref().map(goodput_text), "")),
            ("Lost time", losses.join("\n")),
            ("Lost to faults", fault_text(&usage)),
        ])?,
    }
    query::check_complete(missing)
}

/// Empty if no fault of a site has destroyed any work.
fn fault_text(usage: &UsageDocument) -> String {
    if usage.lost_gpu_hours <= 0.0 {
        return String::new();
    }
    let cost = usage.lost_eur.map(|eur| format!(", {} EUR", figure_text(Some(eur))));
    format!("{} GPU-hours{}", figure_text(Some(usage.lost_gpu_hours)), cost.unwrap_or_default())
}

fn cost_text(money: &RowMoney) -> String {
    let cost = with_unit(money.cost_eur, "EUR");
    if !money.has_margin() {
        return cost;
    }
    format!("{cost}; its account pays {}", with_unit(money.revenue_eur, "EUR"))
}

fn goodput_text(goodput: &Goodput) -> String {
    let percent = GoodputDocument::from(goodput).percent;
    format!("{percent:.1} % ({} of {})", span(goodput.kept), span(goodput.elapsed()))
}

fn loss_text(loss: &GoodputLoss) -> String {
    let GoodputLoss { cause, attempts, unsaved, waiting } = loss;
    let noun = if *attempts == 1 { "attempt" } else { "attempts" };
    if cause == GoodputLoss::SHRUNK {
        return format!("{cause}: {} for the missing nodes ({attempts} {noun})", span(*waiting));
    }
    format!("{cause}: {} unsaved, {} waiting ({attempts} {noun})", span(*unsaved), span(*waiting))
}

fn with_unit(value: Option<f64>, unit: &str) -> String {
    value.map_or_else(|| "unknown".into(), |_| format!("{} {unit}", figure_text(value)))
}

fn measured(value: Option<impl ToString>, unit: &str) -> String {
    value.map_or_else(|| "not measured".into(), |value| value.to_string() + unit)
}
