//! Plots of the history: stacked areas with steps. An interval without a sample stays empty.

use std::fmt::Write;

use askama::Template;
use askama::filters::HtmlSafe;
use serde_json::json;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::HistoryView;

use super::text::{Moment, link, moment, number};
use crate::error::{ApiError, ApiResult};

/// The height of the SVG's coordinate system. Its width is the number of points.
const HEIGHT: u64 = 1_000;
/// The ranges that a user can choose.
const RANGES: [(&str, Millis); 4] = [
    ("15m", Millis(900_000)),
    ("24h", Millis(86_400_000)),
    ("7d", Millis(7 * 86_400_000)),
    ("90d", Millis(90 * 86_400_000)),
];
const DEFAULT_RANGE: &str = "24h";

/// A series of a plot.
pub(crate) struct Layer {
    pub(crate) label: String,
    pub(crate) colour: &'static str,
    /// In thousandths, one for each interval.
    pub(crate) milli: Vec<u64>,
}

impl Layer {
    /// The sum of the series that `selects` accepts.
    pub(crate) fn sum(
        history: &HistoryView,
        label: &str,
        colour: &'static str,
        selects: impl Fn(&str) -> bool,
    ) -> Self {
        let mut milli = vec![0; history.is_sampled.len()];
        for series in history.series.iter().filter(|series| selects(&series.name)) {
            milli.iter_mut().zip(&series.milli).for_each(|(sum, value)| *sum += value);
        }
        Self { label: label.into(), colour, milli }
    }

    pub(crate) fn is_zero(&self) -> bool {
        self.milli.iter().all(|value| *value == 0)
    }
}

#[derive(Template)]
#[template(path = "widgets/plot.html")]
pub(crate) struct Plot {
    id: &'static str,
    title: &'static str,
    width: usize,
    /// The highest first.
    areas: Vec<PlotArea>,
    top: String,
    middle: String,
    start: Moment,
    end: Moment,
    /// The values as JSON, for the cursor.
    points: String,
}

impl HtmlSafe for Plot {}

struct PlotArea {
    label: String,
    colour: &'static str,
    path: String,
    /// The newest value.
    value: String,
}

impl Plot {
    /// The first layer is at the bottom.
    pub(crate) fn new(
        id: &'static str,
        title: &'static str,
        history: &HistoryView,
        layers: &[Layer],
    ) -> Self {
        Self::reaching(0, id, title, history, layers)
    }

    /// A plot whose axis ends at `top_min` or above.
    pub(crate) fn reaching(
        top_min: u64,
        id: &'static str,
        title: &'static str,
        history: &HistoryView,
        layers: &[Layer],
    ) -> Self {
        let sampled = &history.is_sampled;
        let totals = (0..sampled.len()).map(|at| layers.iter().map(|it| it.milli[at]).sum::<u64>());
        let top = round_up(totals.max().unwrap_or(0).div_ceil(1_000).max(top_min));
        let newest = sampled.iter().rposition(|is_sampled| *is_sampled);
        let mut lower = vec![0; sampled.len()];
        let mut areas = Vec::new();
        for layer in layers {
            let upper: Vec<u64> = lower.iter().zip(&layer.milli).map(|(a, b)| a + b).collect();
            areas.push(PlotArea {
                label: layer.label.clone(),
                colour: layer.colour,
                path: area_path(sampled, &lower, &upper, top * 1_000),
                value: number(newest.map_or(0, |at| (layer.milli[at] + 500) / 1_000)),
            });
            lower = upper;
        }
        areas.reverse();
        let values: Vec<&[u64]> = layers.iter().rev().map(|layer| layer.milli.as_slice()).collect();
        let gaps: Vec<usize> = (0..sampled.len()).filter(|at| !sampled[*at]).collect();
        let points = json!({ "start": history.start.0, "step": history.step.0, "gaps": gaps, "milli": values });
        Self {
            id,
            title,
            width: sampled.len(),
            areas,
            top: number(top),
            middle: number(top / 2),
            start: moment(history.start),
            end: moment(Timestamp(history.start.0 + history.step.0 * sampled.len() as u64)),
            points: points.to_string(),
        }
    }
}

/// A plot without axes, for a row of a table.
#[derive(Template)]
#[template(
    ext = "html",
    source = r#"<svg class="sparkline own" viewBox="0 0 {{ width }} 1000" preserveAspectRatio="none" role="img" aria-label="at most {{ peak }} GPUs"><path d="{{ path }}"/></svg>"#
)]
pub(crate) struct Sparkline {
    width: usize,
    peak: u64,
    path: String,
}

impl HtmlSafe for Sparkline {}

impl Sparkline {
    pub(crate) fn new(history: &HistoryView, milli: &[u64]) -> Self {
        let peak = milli.iter().copied().max().unwrap_or(0).max(1);
        let path = area_path(&history.is_sampled, &vec![0; milli.len()], milli, peak);
        Self { width: milli.len(), peak: peak.div_ceil(1_000), path }
    }
}

/// The top of an axis: an even number with at most two significant digits.
fn round_up(value: u64) -> u64 {
    let unit = 10_u64.pow(value.max(1).ilog10().saturating_sub(1));
    value.max(1).next_multiple_of(2 * unit)
}

/// One closed shape for each run of sampled intervals.
fn area_path(sampled: &[bool], lower: &[u64], upper: &[u64], top: u64) -> String {
    let mut path = String::new();
    let mut start = 0;
    for run in sampled.chunk_by(|one, next| one == next) {
        let end = start + run.len();
        if run[0] {
            // Writing to a string does not fail.
            let _ = write!(path, "M{start} {HEIGHT}");
            add_steps(&mut path, (start..end).map(|at| (at, upper[at])), top);
            let _ = write!(path, "H{end}");
            add_steps(&mut path, (start..end).rev().map(|at| (at + 1, lower[at])), top);
            let _ = write!(path, "H{start}Z");
        }
        start = end;
    }
    path
}

/// Each point is the position at which a value begins.
fn add_steps(path: &mut String, points: impl Iterator<Item = (usize, u64)>, top: u64) {
    let mut last = None;
    for (x, value) in points {
        let y = HEIGHT.saturating_sub((value * HEIGHT).div_ceil(top));
        if last.replace(y) != Some(y) {
            let _ = write!(path, "H{x}V{y}");
        }
    }
}

/// The links that choose the range of a page's plots.
#[derive(Template)]
#[template(path = "widgets/range_picker.html")]
pub(crate) struct RangePicker {
    pub(crate) span: Millis,
    choices: Vec<RangeChoice>,
}

impl HtmlSafe for RangePicker {}

struct RangeChoice {
    label: &'static str,
    link: String,
    is_current: bool,
}

impl RangePicker {
    /// `others` are the page's further parameters.
    pub(crate) fn new(chosen: &str, path: &str, others: &[(&str, &str)]) -> ApiResult<Self> {
        let chosen = if chosen.is_empty() { DEFAULT_RANGE } else { chosen };
        let (_, span) =
            RANGES.into_iter().find(|(label, _)| *label == chosen).ok_or_else(|| {
                ApiError::invalid(format!("`{chosen}` is not a range"))
                    .with_hint("use 15m, 24h, 7d or 90d")
            })?;
        let choices = RANGES.map(|(label, _)| RangeChoice {
            label,
            link: link(path, &[others, &[("range", label)]].concat()),
            is_current: label == chosen,
        });
        Ok(Self { span, choices: choices.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_separates_two_shapes() {
        let path = area_path(&[true, true, false, true], &[0; 4], &[1, 2, 0, 2], 2);
        assert_eq!(path, "M0 1000H0V500H1V0H2H2V1000H0ZM3 1000H3V0H4H4V1000H3Z");
    }

    #[test]
    fn an_axis_ends_at_a_round_number() {
        assert_eq!(
            [0, 5, 10, 212, 10_000, 100_001].map(round_up),
            [2, 6, 10, 220, 10_000, 120_000]
        );
    }
}
