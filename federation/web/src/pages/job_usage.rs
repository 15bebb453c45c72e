//! The cost of a job or an array, its goodput, and the plots of its GPUs.

use askama::Template;
use askama::filters::HtmlSafe;
use federation_client::display::span;
use federation_client::documents::usage::{GoodputDocument, UsageDocument, loss_text};
use federation_client::usage::of_job;
use specs::job::files::size_text;
use specs::usage::Goodput;
use specs::wire::client::{HistoryView, JobSelector, UsageRow, series};
use specs::wire::method::rpc;

use super::request::PageRequest;
use super::usage_sums;
use crate::widgets::figure::Figure;
use crate::widgets::plot::{Layer, Plot};
use crate::widgets::text::{agree, amount, counted, euros, sentence};

/// A plot with a lower peak is in MiB.
const GIB_PLOT_MIB_MIN: u64 = 10 << 10;

#[derive(Template)]
#[template(path = "widgets/job_usage.html")]
pub(super) struct UsageSection {
    figures: Vec<Figure>,
    plots: Vec<Plot>,
    /// Why there are no plots.
    remark: String,
}

impl HtmlSafe for UsageSection {}

pub(super) struct UsageSubject {
    /// An id, or `ID[*]`. A name may mean another job later.
    pub(super) selector: String,
    pub(super) is_active: bool,
    pub(super) has_gpus: bool,
    /// A server keeps no work, so it has no goodput.
    pub(super) is_server: bool,
}

impl UsageSection {
    pub(super) async fn read(request: &mut PageRequest, subject: UsageSubject) -> Self {
        let sums = usage_sums::read(request, of_job(&subject.selector)).await;
        let label = if subject.is_active { "Cost so far" } else { "Cost" };
        let mut figures = vec![usage_sums::cost_figure(label, &sums)];
        if let Some(Ok(sums)) = &sums {
            figures.extend(
                sums.report
                    .goodput
                    .as_ref()
                    .filter(|_| !subject.is_server)
                    .map(|it| goodput_figure(it, &sums.total)),
            );
            figures.extend(gpu_figures(&sums.total));
        }
        let mut section = Self { figures, plots: Vec::new(), remark: String::new() };
        if !subject.has_gpus {
            section.remark = "This job has no GPUs, and only GPUs are billed.".into();
            return section;
        }
        let selector = JobSelector { text: subject.selector };
        match request.client().call(rpc::JobHistory, &selector).await {
            Ok(history) if !history.is_sampled.is_empty() => section.plots = plots(&history),
            Ok(_) => section.remark = no_samples(subject.is_active).into(),
            Err(error) => section.remark = sentence(error.message()),
        }
        section
    }
}

fn no_samples(is_active: bool) -> &'static str {
    if is_active {
        return "Plots appear within a minute of the start, unless the GPUs report no figures, are \
                shared with another job, or belong to a site with an older release.";
    }
    "There are no plots: the job was too short, is too old, or its GPUs reported no figures or \
     were shared."
}

fn goodput_figure(goodput: &Goodput, total: &UsageRow) -> Figure {
    let percent = GoodputDocument::from(goodput).percent;
    let kept = span(goodput.kept);
    let elapsed = span(goodput.elapsed());
    let mut figure = Figure::new("Goodput", format!("{percent:.1}\u{a0}%"))
        .with_note(format!("{kept} of {elapsed} went into work that was kept."));
    for loss in &goodput.losses {
        figure = figure.with_note(loss_text(loss));
    }
    let usage = UsageDocument::from(&total.charged.unwrap_or(total.totals));
    if usage.lost_gpu_hours > 0.0 {
        let cost = usage.lost_eur.map(|eur| format!(", {}", euros(Some(eur)))).unwrap_or_default();
        let hours = amount(usage.lost_gpu_hours);
        figure = figure.with_note(format!("Lost to faults of a site: {hours} GPU-hours{cost}."));
    }
    figure
}

fn gpu_figures(total: &UsageRow) -> Vec<Figure> {
    let mut figures = Vec::new();
    if let Some(percent) = UsageDocument::from(&total.totals).gpu_utilization {
        let mut figure = Figure::new("GPU utilization", format!("{:.0}\u{a0}%", percent.round()))
            .with_note("The share of the time in which the GPUs computed.");
        if let Some(idle) = total.efficiency.idle_gpus.filter(|idle| *idle > 0) {
            let verb = agree(idle, "has", "have");
            figure = figure.with_note(format!("{} {verb} been idle.", counted(idle, "GPU")));
        }
        figures.push(figure);
    }
    if let Some(mib) = total.efficiency.gpu_memory_peak_mib {
        let figure = Figure::new("GPU memory", size_text(mib.saturating_mul(1 << 20)));
        figures.push(figure.with_note("The peak of one GPU."));
    }
    figures
}

fn plots(history: &HistoryView) -> Vec<Plot> {
    let busy = Layer::sum(history, "%", "own", |name| name == series::UTILIZATION);
    let mut memory = Layer::sum(history, "MiB", "series-3", |name| name == series::MEMORY_MIB);
    if memory.milli.iter().any(|milli| *milli >= GIB_PLOT_MIB_MIN * 1_000) {
        memory.label = "GiB".into();
        memory.milli.iter_mut().for_each(|milli| *milli /= 1_024);
    }
    // A plot that is filled to its top would suggest that the memory is full.
    let top = memory.milli.iter().max().map_or(0, |peak| (peak + peak / 4) / 1_000);
    vec![
        Plot::reaching(100, "utilization-plot", "Mean utilization of the GPUs", history, &[busy]),
        Plot::reaching(top, "memory-plot", "Used memory of the fullest GPU", history, &[memory]),
    ]
}
