//! `federation job usage`.

use federation_client::display::span;
use federation_client::documents::to_json;
use federation_client::documents::usage::{
    GoodputDocument, RowMoney, UsageDocument, figure_text, loss_text,
};
use federation_client::usage::{UsageRows, of_job};
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::Format;
use federation_terminal::output::{self, Output};
use specs::usage::Goodput;

use super::query;

pub(crate) async fn run(app: &App, job: String, output: Output) -> Outcome<()> {
    let report = query::rows(app, of_job(&job)).await?;
    let UsageRows { rows, missing, goodput } = &report;
    let document = report.job_document(&job);
    let sum = report.total();
    let money = RowMoney::from(&sum);
    let efficiency = sum.efficiency;
    let usage = UsageDocument::from(&sum.totals);
    let losses: Vec<String> = goodput.iter().flat_map(|it| &it.losses).map(loss_text).collect();
    match output.format() {
        Format::Name => output.list(rows, None)?,
        Format::Json => output.document("JobUsage", to_json(document))?,
        Format::Table => output::pairs(&[
            ("Job", document.sum.name),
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
    Ok(missing.check()?)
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

fn with_unit(value: Option<f64>, unit: &str) -> String {
    value.map_or_else(|| "unknown".into(), |_| format!("{} {unit}", figure_text(value)))
}

fn measured(value: Option<impl ToString>, unit: &str) -> String {
    value.map_or_else(|| "not measured".into(), |value| value.to_string() + unit)
}
