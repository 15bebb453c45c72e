//! Measures how long the tasks of an attempt run, and the peak of their memory.

use std::fs;

use gpu_agent_machine::process_table::{own_descendants, processes};
use specs::unit::{Instant, Millis};

use crate::isolation::sandbox::Sandbox;

/// The interval between samples is a quarter of the run time, within these bounds.
const INTERVAL_MIN: Millis = Millis(400);
const INTERVAL_MAX: Millis = Millis(10_000);

#[derive(Default)]
pub(super) struct TaskUsage {
    pub(super) since: Option<Instant>,
    /// None until the tasks have ended.
    pub(super) ran: Option<Millis>,
    pub(super) memory_peak_mib: Option<u64>,
    sample_at: Instant,
}

impl TaskUsage {
    pub(super) fn start(now: Instant) -> Self {
        Self { since: Some(now), sample_at: now.after(INTERVAL_MIN), ..Self::default() }
    }

    /// Takes a sample if one is due. Returns true for a new peak.
    pub(super) fn poll(&mut self, now: Instant, sandbox: Option<&Sandbox>) -> bool {
        let Some(since) = self.since.filter(|_| now >= self.sample_at) else { return false };
        self.sample_at =
            now.after(Millis(now.since(since).0 / 4).clamp(INTERVAL_MIN, INTERVAL_MAX));
        let before = self.memory_peak_mib;
        self.memory_peak_mib =
            sandbox.and_then(Sandbox::memory_peak_mib).or_else(resident_mib).max(before);
        self.memory_peak_mib > before
    }

    pub(super) fn finish(&mut self, now: Instant, sandbox: Option<&Sandbox>) {
        self.ran = self.since.map(|since| now.since(since));
        self.memory_peak_mib = sandbox.and_then(Sandbox::memory_peak_mib).max(self.memory_peak_mib);
    }
}

/// The resident memory of all processes below this one, or the peak of one if that is larger.
fn resident_mib() -> Option<u64> {
    let mut sum = 0;
    let mut peak = None;
    for process in own_descendants(&processes()) {
        let status =
            fs::read_to_string(format!("/proc/{}/status", process.pid)).unwrap_or_default();
        sum += kib(&status, "VmRSS:").unwrap_or(0);
        peak = peak.max(kib(&status, "VmHWM:"));
    }
    Some(peak?.max(sum).div_ceil(1_024))
}

fn kib(status: &str, name: &str) -> Option<u64> {
    status.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}
