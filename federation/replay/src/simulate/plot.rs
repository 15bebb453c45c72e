//! Computes the coordinates of plots. Their templates draw them as SVG, and the page styles them.

use std::iter::successors;

use askama::Template;
use askama::filters::HtmlSafe;

const WIDTH: f64 = 640.0;
const HEIGHT: f64 = 220.0;
/// The edges of the area that holds the lines. The labels of both axes are outside it.
const LEFT: f64 = 80.0;
const RIGHT: f64 = WIDTH - 14.0;
const TOP: f64 = 10.0;
const BOTTOM: f64 = HEIGHT - 42.0;
/// A line with more points has no dots.
const DOTS_MAX: usize = 40;
/// The approximate number of labels on an axis.
const TICKS: f64 = 5.0;
/// Height of a bar, and of the gap between two groups of them.
const BAR: f64 = 15.0;
const GAP: f64 = 10.0;
/// The widths of the names of bars, and of their values.
const NAMES: f64 = 130.0;
const VALUES: f64 = 76.0;

/// An entry of a legend.
#[derive(Clone, Copy)]
pub(super) struct Key<'a> {
    pub(super) name: &'a str,
    /// The number of one of the page's colours, from 1.
    pub(super) colour: usize,
}

/// One line of a plot.
pub(super) struct PlotLine<'a> {
    key: Key<'a>,
    is_filled: bool,
    points: Vec<(f64, f64)>,
}

/// A plot of lines over one axis.
#[derive(Template)]
#[template(path = "line_chart.html")]
pub(super) struct LineChart<'a> {
    pub(super) title: String,
    pub(super) x_unit: &'a str,
    pub(super) y_unit: &'a str,
    /// The y axis reaches at least this value.
    pub(super) y_least: f64,
    /// Higher values are clipped.
    pub(super) y_most: f64,
    /// The value and the label of a horizontal line.
    pub(super) bound: Option<(f64, &'a str)>,
    pub(super) lines: Vec<PlotLine<'a>>,
}

/// Groups of bars, one below the other, each bar with its value.
#[derive(Template)]
#[template(path = "bar_chart.html")]
pub(super) struct BarChart<'a> {
    pub(super) title: &'a str,
    pub(super) keys: Vec<Key<'a>>,
    pub(super) groups: Vec<BarGroup>,
    pub(super) format_value: fn(Option<f64>) -> String,
}

pub(super) struct BarGroup {
    pub(super) name: String,
    /// One for each key. `None` is an infinite value.
    pub(super) values: Vec<Option<f64>>,
}

impl HtmlSafe for LineChart<'_> {}
impl HtmlSafe for BarChart<'_> {}

impl<'a> PlotLine<'a> {
    pub(super) fn new(key: Key<'a>, points: Vec<(f64, f64)>) -> Self {
        Self { key, is_filled: false, points }
    }

    pub(super) fn filled(self) -> Self {
        Self { is_filled: true, ..self }
    }
}

impl<'a> LineChart<'a> {
    /// A plot that has no bound and clips nothing.
    pub(super) fn new(
        title: &str,
        x_unit: &'a str,
        y_unit: &'a str,
        y_least: f64,
        lines: Vec<PlotLine<'a>>,
    ) -> Self {
        let title = title.to_owned();
        Self { title, x_unit, y_unit, y_least, y_most: f64::INFINITY, bound: None, lines }
    }

    fn scale(&self) -> Scale {
        let points = self.lines.iter().flat_map(|line| &line.points);
        let least = points.clone().map(|(x, _)| *x).fold(f64::INFINITY, f64::min);
        let from = if least.is_finite() { least } else { 0.0 };
        let to = points.clone().map(|(x, _)| *x).fold(from, f64::max);
        // An axis that would begin near the origin begins there.
        let x_from = if from < to / 2.0 { from.min(0.0) } else { from };
        let x_to = if to > x_from { to } else { x_from + 1.0 };
        let bound = self.bound.as_ref().map_or(0.0, |(value, _)| *value);
        let most = points.map(|(_, y)| *y).fold(self.y_least.max(bound), f64::max);
        let most = most.min(self.y_most).max(1e-6);
        let y_step = tick(most);
        Scale { x_from, x_to, y_step, y_to: (most / y_step).ceil() * y_step }
    }

    fn bound_tick(&self, scale: &Scale) -> Option<Tick> {
        self.bound.map(|(value, label)| Tick { at: scale.y(value), label: label.to_owned() })
    }
}

impl BarChart<'_> {
    /// The top of the group with this index.
    fn top(&self, nth: usize) -> f64 {
        GAP + nth as f64 * (self.keys.len() as f64 * BAR + GAP)
    }

    fn height(&self) -> f64 {
        self.top(self.groups.len())
    }

    fn layout(&self) -> Vec<PlacedGroup<'_>> {
        let values = self.groups.iter().flat_map(|group| group.values.iter().flatten());
        let most = values.copied().fold(1e-9, f64::max);
        let full = WIDTH - NAMES - VALUES;
        let groups = self.groups.iter().enumerate().map(|(nth, group)| {
            let top = self.top(nth);
            let bars = self.keys.iter().zip(&group.values).enumerate();
            let bars = bars.map(|(row, (key, value))| PlacedBar {
                colour: key.colour,
                top: top + row as f64 * BAR,
                width: value.map_or(full, |value| value / most * full),
                is_infinite: value.is_none(),
                label: (self.format_value)(*value),
            });
            let middle = top + self.keys.len() as f64 * BAR / 2.0;
            PlacedGroup { name: &group.name, middle, bars: bars.collect() }
        });
        groups.collect()
    }
}

struct PlacedGroup<'a> {
    name: &'a str,
    middle: f64,
    bars: Vec<PlacedBar>,
}

struct PlacedBar {
    colour: usize,
    top: f64,
    width: f64,
    is_infinite: bool,
    label: String,
}

/// A line in coordinates. `path` and `area` are SVG path data.
struct PlacedLine {
    path: String,
    area: Option<String>,
    dots: Vec<(f64, f64)>,
}

/// A label and its coordinate on an axis.
struct Tick {
    at: f64,
    label: String,
}

/// The ranges of both axes. Maps values to coordinates.
struct Scale {
    x_from: f64,
    x_to: f64,
    /// The distance between labels on the y axis, which starts at zero.
    y_step: f64,
    y_to: f64,
}

impl Scale {
    fn x(&self, value: f64) -> f64 {
        LEFT + (value - self.x_from) / (self.x_to - self.x_from) * (RIGHT - LEFT)
    }

    fn y(&self, value: f64) -> f64 {
        BOTTOM - value.min(self.y_to) / self.y_to * (BOTTOM - TOP)
    }

    fn x_ticks(&self) -> Vec<Tick> {
        let step = tick(self.x_to - self.x_from);
        let values = steps((self.x_from / step).ceil() * step, step, self.x_to + step * 1e-6);
        values.map(|value| Tick { at: self.x(value), label: number(value) }).collect()
    }

    fn y_ticks(&self) -> Vec<Tick> {
        let values = steps(0.0, self.y_step, self.y_to + self.y_step / 2.0);
        values.map(|value| Tick { at: self.y(value), label: number(value) }).collect()
    }

    fn place(&self, line: &PlotLine<'_>) -> PlacedLine {
        let points: Vec<_> = line.points.iter().map(|&(x, y)| (self.x(x), self.y(y))).collect();
        let corners: Vec<_> = points.iter().map(|(x, y)| format!("{x:.1} {y:.1}")).collect();
        let (Some((left, _)), Some((right, _))) = (points.first(), points.last()) else {
            return PlacedLine { path: String::new(), area: None, dots: Vec::new() };
        };
        let path = format!("M{}", corners.join("L"));
        let area = format!("{path}L{right:.1} {BOTTOM:.1}L{left:.1} {BOTTOM:.1}Z");
        let dots = if points.len() <= DOTS_MAX { points } else { Vec::new() };
        PlacedLine { path, area: line.is_filled.then_some(area), dots }
    }
}

fn steps(from: f64, step: f64, to: f64) -> impl Iterator<Item = f64> {
    successors(Some(from), move |value| Some(value + step)).take_while(move |value| *value <= to)
}

/// A distance between labels: 1, 2 or 5 times a power of ten.
fn tick(most: f64) -> f64 {
    let mut step = 1e-6;
    for factor in [2.0, 2.5, 2.0].into_iter().cycle().take(80) {
        if step * TICKS >= most {
            break;
        }
        step *= factor;
    }
    step
}

/// Formats a number with only as many digits as it needs.
pub(super) fn number(value: f64) -> String {
    let text = match value.abs() {
        size if size >= 100.0 || (value - value.round()).abs() < 1e-9 => format!("{value:.0}"),
        size if size >= 1.0 => format!("{value:.1}"),
        _ => format!("{value:.3}"),
    };
    if text.contains('.') {
        return text.trim_end_matches('0').trim_end_matches('.').to_owned();
    }
    grouped(&text)
}

/// Digits in groups of three.
fn grouped(digits: &str) -> String {
    let (sign, digits) = digits.strip_prefix('-').map_or(("", digits), |rest| ("-", rest));
    let mut text = String::new();
    for (nth, c) in digits.chars().enumerate() {
        if nth > 0 && (digits.len() - nth).is_multiple_of(3) {
            text.push(',');
        }
        text.push(c);
    }
    format!("{sign}{text}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_few_and_round() {
        for most in [0.003, 0.9, 1.0, 7.0, 61.0, 999.0, 1_000.0, 123_456.0] {
            let step = tick(most);
            let count = (most / step).ceil();
            assert!((2.0..=5.0).contains(&count), "{most}: {step}");
        }
        assert_eq!((tick(100.0), tick(1.0)), (20.0, 0.2));
    }

    #[test]
    fn numbers_have_no_needless_digits() {
        let texts = [0.0, 0.25, 1.5, 20.0, 1_234.6, 1_234_567.0].map(number);
        assert_eq!(texts, ["0", "0.25", "1.5", "20", "1,235", "1,234,567"]);
    }

    #[test]
    fn a_plot_has_finite_coordinates_and_escapes_text() {
        for points in [vec![], vec![(3.0, 0.0)], vec![(0.0, 1.0), (5.0, 9.0)]] {
            let line = PlotLine::new(Key { name: "<b>", colour: 1 }, points).filled();
            let chart = LineChart::new("a & b", "days", "GPUs", 0.0, vec![line]);
            let drawn = LineChart { bound: Some((2.0, "at most")), ..chart }.to_string();
            assert!(drawn.contains("a &#38; b") && drawn.contains("&#60;b&#62;"));
            assert!(!drawn.contains("NaN") && !drawn.contains("inf"), "{drawn}");
        }
    }
}
