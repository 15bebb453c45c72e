//! Faults, leaders, and the attempts on each node over time, as a drawing.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use askama::filters::HtmlSafe;
use chaos_scenario::history::{AttemptTrace, History, RunTime};

use super::seconds;

/// Sizes in SVG units.
const WIDTH: u64 = 1_120;
const LEFT: u64 = 190;
const LANE: u64 = 20;
const BAR: u64 = 14;
const TICKS: u64 = 12;
/// Steps between the marks of the axis, in seconds.
const STEPS: [u64; 12] = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 1_800, 3_600];
/// The number of final characters shown of a job id. Whole ids do not fit into bars.
const NAME_END: usize = 4;
/// A narrower bar has no label.
const NAMED_WIDTH: u64 = 34;

#[derive(Default, Template)]
#[template(path = "timeline.html")]
pub(super) struct Timeline {
    end: RunTime,
    /// The lower edge of the last lane.
    bottom: u64,
    /// The periods of faults, which are shaded behind everything else.
    shades: Vec<Extent>,
    rows: Vec<Row>,
}

impl HtmlSafe for Timeline {}

struct Extent {
    x: u64,
    width: u64,
}

/// The faults, the leaders of a site, or the attempts on a node: one or more lanes.
struct Row {
    class: &'static str,
    y: u64,
    label: String,
    bars: Vec<PlacedBar>,
}

struct PlacedBar {
    class: &'static str,
    extent: Extent,
    y: u64,
    name: Option<String>,
    hint: String,
}

/// A period on the time axis, and what it shows.
struct Bar<T> {
    from: RunTime,
    until: RunTime,
    item: T,
}

impl Timeline {
    pub(super) fn new(history: &History) -> Self {
        let ends = history.attempts.iter().map(AttemptTrace::last);
        let faults = history.faults.iter().map(|it| it.until);
        let reads = history.reads.iter().map(|it| it.answered_at);
        let end = ends.chain(faults).chain(reads).max().unwrap_or_default() + 500;
        let mut timeline = Self { end, ..Self::default() };
        if !history.faults.is_empty() {
            timeline.add_faults(history);
        }
        let mut sites: BTreeMap<&str, BTreeSet<(&str, &str)>> =
            history.reads.iter().map(|it| (it.site.as_str(), BTreeSet::new())).collect();
        for it in &history.attempts {
            sites.entry(&it.site).or_default().insert((&it.node, &it.machine));
        }
        for (site, nodes) in sites {
            timeline.add_leaders(history, site);
            for (node, machine) in nodes {
                timeline.add_node(history, site, node, machine);
            }
        }
        timeline
    }

    fn add_faults(&mut self, history: &History) {
        self.shades = history.faults.iter().map(|it| self.extent(it.from, it.until, 1)).collect();
        let bars = history.faults.iter().map(|it| Bar { from: it.from, until: it.until, item: it });
        let mut row = self.row("site", "faults");
        for lane in lanes(bars.collect()) {
            for Bar { from, until, item: it } in lane {
                let hint = format!("{}, {}: {}", it.fault, period(from, until), it.hit.join(", "));
                row.bars.push(self.place("fault", from, until, &it.fault, hint));
            }
            self.bottom += LANE;
        }
        self.rows.push(row);
    }

    fn add_leaders(&mut self, history: &History, site: &str) {
        self.bottom += LANE / 2;
        let mut row = self.row("site", &format!("{site}: leader"));
        for Bar { from, until, item: leader } in leaders(history, site) {
            let hint = format!("{leader} led from {}", period(from, until));
            row.bars.push(self.place("leader", from, until, leader, hint));
        }
        self.bottom += LANE;
        self.rows.push(row);
    }

    fn add_node(&mut self, history: &History, site: &str, node: &str, machine: &str) {
        let here = history
            .attempts
            .iter()
            .filter(|it| it.site == site && it.node == node && it.machine == machine);
        let bars = here.map(|it| Bar { from: it.first(), until: it.last(), item: it });
        let mut row = self.row("soft", node);
        for lane in lanes(bars.collect()) {
            row.bars.extend(lane.iter().flat_map(|bar| self.place_attempt(bar.item)));
            self.bottom += LANE;
        }
        self.rows.push(row);
    }

    fn row(&self, class: &'static str, label: &str) -> Row {
        Row { class, y: self.bottom + BAR, label: label.to_owned(), bars: Vec::new() }
    }

    fn place_attempt(&self, it: &AttemptTrace) -> Vec<PlacedBar> {
        let class = if it.has_ended { "ended" } else { "cut" };
        let how = if it.has_ended { "ended with 0" } else { "was stopped" };
        let short = it.job.get(it.job.len().saturating_sub(NAME_END)..).unwrap_or(&it.job);
        let name = if it.epoch > 1 { format!("{short} · {}", it.epoch) } else { short.to_owned() };
        let bars = it.stretches.iter().map(|&(from, until)| {
            let hint = format!("{} (epoch {}), {}, {how}", it.job, it.epoch, period(from, until));
            self.place(class, from, until, &name, hint)
        });
        bars.collect()
    }

    /// A bar in the lane that begins at `bottom`.
    fn place(
        &self,
        class: &'static str,
        from: RunTime,
        until: RunTime,
        name: &str,
        hint: String,
    ) -> PlacedBar {
        let extent = self.extent(from, until, 2);
        let name = (extent.width >= NAMED_WIDTH).then(|| name.to_owned());
        PlacedBar { class, extent, y: self.bottom + (LANE - BAR) / 2, name, hint }
    }

    fn x(&self, at: RunTime) -> u64 {
        LEFT + at.min(self.end) * (WIDTH - LEFT) / self.end.max(1)
    }

    fn extent(&self, from: RunTime, until: RunTime, width_min: u64) -> Extent {
        let x = self.x(from);
        Extent { x, width: self.x(until).saturating_sub(x).max(width_min) }
    }

    /// The second and the x of each mark of the axis.
    fn ticks(&self) -> Vec<(u64, u64)> {
        let whole = self.end / 1_000;
        let step = STEPS.into_iter().find(|step| whole / step <= TICKS).unwrap_or(whole.max(1));
        let marks = (0..=whole).step_by(usize::try_from(step).unwrap_or(1));
        marks.map(|second| (second, self.x(second * 1_000))).collect()
    }
}

fn period(from: RunTime, until: RunTime) -> String {
    format!("{} to {}", seconds(from), seconds(until))
}

/// Puts bars that overlap into lanes of their own.
fn lanes<T>(mut bars: Vec<Bar<T>>) -> Vec<Vec<Bar<T>>> {
    bars.sort_by_key(|bar| bar.from);
    let mut lanes: Vec<Vec<Bar<T>>> = Vec::new();
    for bar in bars {
        let free =
            lanes.iter_mut().find(|lane| lane.last().is_none_or(|last| last.until <= bar.from));
        match free {
            Some(lane) => lane.push(bar),
            None => lanes.push(vec![bar]),
        }
    }
    lanes
}

/// The periods in which the site's responses named the same leader.
fn leaders<'a>(history: &'a History, site: &str) -> Vec<Bar<&'a str>> {
    let mut spans: Vec<Bar<&str>> = Vec::new();
    for read in history.reads.iter().filter(|read| read.site == site) {
        let Some(leader) = read.leader.as_deref() else { continue };
        match spans.last_mut() {
            Some(last) if last.item == leader => last.until = read.answered_at,
            _ => spans.push(Bar { from: read.answered_at, until: read.answered_at, item: leader }),
        }
    }
    spans
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_that_overlap_do_not_hide_each_other() {
        let bars = [(0, 10, 'a'), (5, 15, 'b'), (10, 20, 'c')];
        let lanes = lanes(bars.map(|(from, until, item)| Bar { from, until, item }).into());
        let names = lanes.iter().map(|lane| lane.iter().map(|it| it.item).collect::<String>());
        assert_eq!(names.collect::<Vec<_>>(), ["ac", "b"]);
    }
}
