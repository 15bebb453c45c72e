//! Faults, leaders, and the attempts on each node over time, as a drawing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use chaos_scenario::history::{AttemptTrace, History, RunTime};

use super::{escape, seconds};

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

/// A period on the time axis, and what it shows.
struct Bar<T> {
    from: RunTime,
    until: RunTime,
    item: T,
}

struct Chart {
    text: String,
    y: u64,
    end: RunTime,
}

impl Chart {
    fn x(&self, at: RunTime) -> u64 {
        LEFT + at.min(self.end) * (WIDTH - LEFT) / self.end.max(1)
    }

    fn label(&mut self, class: &str, text: &str) {
        let y = self.y + BAR;
        let _ = writeln!(
            self.text,
            "<text class=\"{class}\" x=\"0\" y=\"{y}\">{}</text>",
            escape(text)
        );
    }

    fn bar(&mut self, class: &str, from: RunTime, until: RunTime, name: &str, hint: &str) {
        let x = self.x(from);
        let y = self.y + (LANE - BAR) / 2;
        let width = self.x(until).saturating_sub(x).max(2);
        let _ = write!(
            self.text,
            "<g><title>{}</title><rect class=\"{class}\" x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"{BAR}\" rx=\"3\"/>",
            escape(hint)
        );
        if width >= NAMED_WIDTH {
            let x = x + 4;
            let y = y + BAR - 3;
            let _ =
                write!(self.text, "<text class=\"on\" x=\"{x}\" y=\"{y}\">{}</text>", escape(name));
        }
        self.text.push_str("</g>\n");
    }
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

pub(super) fn draw(history: &History) -> String {
    let ends = history.attempts.iter().map(AttemptTrace::last);
    let faults = history.faults.iter().map(|it| it.until);
    let reads = history.reads.iter().map(|it| it.answered_at);
    let end = ends.chain(faults).chain(reads).max().unwrap_or_default() + 500;
    let mut chart = Chart { text: String::new(), y: 0, end };
    let fault_bars =
        history.faults.iter().map(|it| Bar { from: it.from, until: it.until, item: it });
    for (nth, lane) in lanes(fault_bars.collect()).into_iter().enumerate() {
        if nth == 0 {
            chart.label("site", "faults");
        }
        for Bar { from, until, item: it } in lane {
            let hint = format!(
                "{}, {} to {}: {}",
                it.fault,
                seconds(from),
                seconds(until),
                it.hit.join(", ")
            );
            chart.bar("fault", from, until, &it.fault, &hint);
        }
        chart.y += LANE;
    }
    let mut sites: BTreeMap<&str, BTreeSet<(&str, &str)>> =
        history.reads.iter().map(|it| (it.site.as_str(), BTreeSet::new())).collect();
    for it in &history.attempts {
        sites.entry(&it.site).or_default().insert((&it.node, &it.machine));
    }
    for (site, nodes) in sites {
        chart.y += LANE / 2;
        chart.label("site", &format!("{site}: leader"));
        for Bar { from, until, item: leader } in leaders(history, site) {
            let hint = format!("{leader} led from {} to {}", seconds(from), seconds(until));
            chart.bar("leader", from, until, leader, &hint);
        }
        chart.y += LANE;
        for (node, machine) in nodes {
            draw_node(&mut chart, history, site, node, machine);
        }
    }
    finish(&chart, history)
}

fn draw_node(chart: &mut Chart, history: &History, site: &str, node: &str, machine: &str) {
    let here = history
        .attempts
        .iter()
        .filter(|it| it.site == site && it.node == node && it.machine == machine);
    let bars: Vec<_> =
        here.map(|it| Bar { from: it.first(), until: it.last(), item: it }).collect();
    for (nth, lane) in lanes(bars).into_iter().enumerate() {
        if nth == 0 {
            chart.label("soft", node);
        }
        for Bar { item: it, .. } in lane {
            let class = if it.has_ended { "ended" } else { "cut" };
            let short = it.job.get(it.job.len().saturating_sub(NAME_END)..).unwrap_or(&it.job);
            let name =
                if it.epoch > 1 { format!("{short} · {}", it.epoch) } else { short.to_owned() };
            let how = if it.has_ended { "ended with 0" } else { "was stopped" };
            for &(from, until) in &it.stretches {
                let hint = format!(
                    "{} (epoch {}), {} to {}, {how}",
                    it.job,
                    it.epoch,
                    seconds(from),
                    seconds(until)
                );
                chart.bar(class, from, until, &name, &hint);
            }
        }
        chart.y += LANE;
    }
}

/// Adds the axis, and shades the periods of faults behind everything else.
fn finish(chart: &Chart, history: &History) -> String {
    let height = chart.y + LANE + 6;
    let mut drawing =
        format!("<div class=\"chart\"><svg viewBox=\"0 0 {WIDTH} {height}\" role=\"img\">\n");
    for it in &history.faults {
        let x = chart.x(it.from);
        let until = chart.x(it.until);
        let width = until.saturating_sub(x).max(1);
        let height = chart.y;
        let _ = writeln!(
            drawing,
            "<rect class=\"during\" x=\"{x}\" y=\"0\" width=\"{width}\" height=\"{height}\"/>"
        );
    }
    let whole = chart.end / 1_000;
    let step = STEPS.into_iter().find(|step| whole / step <= TICKS).unwrap_or(whole.max(1));
    for second in (0..=whole).step_by(usize::try_from(step).unwrap_or(1)) {
        let x = chart.x(second * 1_000);
        let y = chart.y;
        let _ = writeln!(
            drawing,
            "<line class=\"grid\" x1=\"{x}\" y1=\"0\" x2=\"{x}\" y2=\"{y}\"/><text class=\"soft\" x=\"{x}\" y=\"{}\">{second} s</text>",
            y + LANE
        );
    }
    drawing.push_str(&chart.text);
    drawing.push_str(
        "</svg></div>\n<p class=\"key\"><span style=\"background:var(--ended)\"></span>attempt that ended with 0\
         <span style=\"background:var(--cut)\"></span>attempt that was stopped\
         <span style=\"background:var(--fault)\"></span>fault. Names are the ends of job ids, with the epoch from the second on.</p>\n",
    );
    drawing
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
