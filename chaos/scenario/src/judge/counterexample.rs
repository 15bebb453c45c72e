//! The shortest history that shows a breach: its job, and the faults around it.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Breach;
use crate::history::{History, RunTime};

/// A fault is still relevant for this many node leases after its end, because leases expire later.
const WAKE_LEASES: u64 = 3;

/// Events in order, each with its time.
#[must_use]
pub fn counterexample(history: &History, breach: &Breach) -> Vec<(RunTime, String)> {
    let mut events: Vec<(RunTime, String)> = Vec::new();
    for it in history.submissions.iter().filter(|it| it.job == breach.job) {
        events.push((it.asked_at, format!("{} is submitted at {}", it.job, it.site)));
        events.push((it.acknowledged_at, "the site acknowledges it".into()));
        events.extend(it.cancelled_at.map(|at| (at, "its cancellation is acknowledged".into())));
    }
    let mut traces = history.attempts.iter().filter(|it| it.job == breach.job).peekable();
    let begun = traces.peek().map_or(breach.at, |it| it.first());
    for it in traces {
        let place = format!("epoch {} on {} of {}", it.epoch, it.node, it.site);
        for (nth, (first, last)) in it.stretches.iter().enumerate() {
            events
                .push((*first, format!("{place} {}", if nth == 0 { "begins" } else { "goes on" })));
            let is_end = it.has_ended && nth + 1 == it.stretches.len();
            events
                .push((*last, format!("{place} {}", if is_end { "ends with 0" } else { "stops" })));
        }
    }
    let wake = history.rules.node_lease * WAKE_LEASES;
    let last = events.iter().map(|(at, _)| *at).max().unwrap_or_default().max(breach.at);
    for it in &history.faults {
        if it.from <= last && it.until + wake >= begun {
            events.push((it.from, format!("fault: {} ({})", it.fault, it.hit.join(", "))));
            events.push((it.until, format!("over: {}", it.fault)));
        }
    }
    if let Some(end) = history.ends.iter().find(|it| it.job == breach.job) {
        events
            .push((last, format!("its home says in the end: {} (epoch {})", end.state, end.epoch)));
    }
    events.sort_by_key(|(at, _)| *at);
    events
}
