//! Attributes the driver's hardware events to the attempts that use the GPU.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use specs::id::{GpuIndex, LeaseId};
use specs::unit::{Instant, Millis};
use specs::wire::agent::{Cause, Outcome};
use specs::wire::failure::GpuFault;

use crate::xid::{self, DriverEvent};

/// An event counts for this long after an attempt's end: a task often exits before the driver's
/// report arrives.
pub const LATE_EVENT_SPAN: Millis = Millis(2_000);
/// A fault is reported for this much longer, because the other nodes of a gang may still run.
const REPORT_SPAN: Millis = Millis(30_000);

/// The attempts on monitored GPUs, and their faults.
#[derive(Debug, Clone, Default)]
pub struct GpuFaults {
    attempts: BTreeMap<LeaseId, MonitoredAttempt>,
}

specs::collections!(GpuFaults: attempts);

#[derive(Debug, Clone)]
struct MonitoredAttempt {
    gpus: Vec<GpuIndex>,
    fault: Option<GpuFault>,
    /// Events count until then. None while the attempt runs.
    until: Option<Instant>,
    /// It has failed, and its end is not reported while an event may still explain that.
    is_withheld: bool,
}

impl GpuFaults {
    /// Monitors an attempt. `fault` is the one that an earlier process of the agent has stored.
    pub fn add(&mut self, lease: LeaseId, gpus: &[GpuIndex], fault: Option<GpuFault>) {
        if gpus.is_empty() {
            return;
        }
        let attempt =
            MonitoredAttempt { gpus: gpus.to_vec(), fault, until: None, is_withheld: false };
        self.attempts.insert(lease, attempt);
    }

    /// Returns the new faults, which the shell stores and reports.
    pub fn handle_event(
        &mut self,
        now: Instant,
        gpu: GpuIndex,
        event: DriverEvent,
    ) -> Vec<GpuFault> {
        let mut faults = Vec::new();
        if !event.is_hardware_fault() {
            return faults;
        }
        let why = match xid::name(event.code) {
            "" => format!("Xid {}", event.code),
            name => format!("Xid {} ({name})", event.code),
        };
        for (lease, attempt) in &mut self.attempts {
            let is_over = attempt.until.is_some_and(|until| until <= now);
            if is_over || attempt.fault.is_some() || !attempt.gpus.contains(&gpu) {
                continue;
            }
            attempt.fault = Some(GpuFault { lease: *lease, gpu, why: why.clone() });
            attempt.is_withheld = false;
            faults.extend(attempt.fault.clone());
        }
        faults
    }

    /// Records the end of an attempt's processes.
    pub fn handle_end(&mut self, now: Instant, lease: LeaseId, outcome: &Outcome) {
        let Some(attempt) = self.attempts.get_mut(&lease) else { return };
        attempt.until = Some(now.after(LATE_EVENT_SPAN));
        attempt.is_withheld = attempt.fault.is_none() && outcome.cause() == Some(Cause::Exit);
    }

    /// When the next withheld end is due. None if no end is withheld.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.attempts.values().filter(|it| it.is_withheld).filter_map(|it| it.until).min()
    }

    /// `is_listed` selects the attempts whose end the site has not acknowledged.
    pub(crate) fn handle_timeout(&mut self, now: Instant, is_listed: impl Fn(LeaseId) -> bool) {
        self.attempts.retain(|lease, attempt| {
            let Some(until) = attempt.until.filter(|until| *until <= now) else { return true };
            attempt.fault.is_some() && (is_listed(*lease) || now.since(until) < REPORT_SPAN)
        });
    }

    pub(crate) fn withholds(&self, lease: LeaseId) -> bool {
        self.attempts.get(&lease).is_some_and(|attempt| attempt.is_withheld)
    }

    pub(crate) fn reports(&self) -> Vec<GpuFault> {
        self.attempts.values().filter_map(|attempt| attempt.fault.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: LeaseId = LeaseId(1);

    fn after_exit(exit_code: i32) -> GpuFaults {
        let mut faults = GpuFaults::default();
        faults.add(LEASE, &[GpuIndex(0)], None);
        faults.handle_end(Instant(0), LEASE, &Outcome::exited(exit_code, 0));
        faults
    }

    #[test]
    fn a_failure_is_withheld_until_a_hardware_event_explains_it() {
        for code in [48, 63, 64, 74, 79, 92, 94, 95, 119, 145, 149] {
            let mut faults = after_exit(1);
            assert!(faults.withholds(LEASE));
            faults.handle_event(Instant(1_999), GpuIndex(0), DriverEvent::of(code));
            assert!(!faults.withholds(LEASE) && faults.reports().len() == 1, "{code}");
        }
    }

    #[test]
    fn events_of_programs_of_other_gpus_and_of_later_times_do_not_count() {
        let mut faults = after_exit(1);
        for code in [8, 13, 31, 43, 45, 68, 137] {
            faults.handle_event(Instant(1), GpuIndex(0), DriverEvent::of(code));
        }
        faults.handle_event(Instant(1), GpuIndex(1), DriverEvent::of(79));
        faults.handle_event(Instant(2_000), GpuIndex(0), DriverEvent::of(79));
        faults.handle_timeout(Instant(2_000), |_| true);
        assert!(faults.attempts.is_empty());
    }

    #[test]
    fn a_success_is_not_withheld_but_its_gang_learns_of_the_fault() {
        let mut faults = after_exit(0);
        assert!(!faults.withholds(LEASE));
        faults.handle_event(Instant(100), GpuIndex(0), DriverEvent::of(94));
        faults.handle_timeout(Instant(5_000), |_| false);
        faults.handle_timeout(Instant(60_000), |_| true);
        assert_eq!(faults.reports().len(), 1);
        faults.handle_timeout(Instant(60_000), |_| false);
        assert!(faults.attempts.is_empty());
    }
}
