//! Decides when the agent runs a probe, which is a short job of its own.
//!
//! ```text
//!   three quick failures ─┐           ┌─ passes ─▶ the node takes jobs
//!   a refused start ──────┴─▶ probe ──┴─ fails ──▶ the node is out of service, and probes again
//! ```
//!
//! A job's exit code cannot show whether the job or the node is at fault. So failed jobs only cause
//! a probe, and never take the node out of service.

use alloc::string::String;
use alloc::vec::Vec;

use specs::id::GpuIndex;
use specs::unit::{Instant, Millis};
use specs::wire::agent::{Cause, Outcome};

/// A failure within this time is quick. Frameworks take up to a minute until they call CUDA.
const QUICK_SPAN: Millis = Millis(120_000);
/// This many quick failures cause a probe. Jobs that succeed in between do not reset the count,
/// because the fault may affect only GPUs or containers.
const QUICK_FAILURES_MAX: u32 = 3;
/// The shortest pause between two probes.
const PAUSE: Millis = Millis(10_000);

/// What failed jobs have used, and what a probe therefore uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProbeTarget {
    pub gpus: Vec<GpuIndex>,
    pub is_isolated: bool,
    pub has_image: bool,
}

/// The failures since the last probe, and that probe's result.
#[derive(Debug, Default)]
pub struct ProbeSchedule {
    target: ProbeTarget,
    quick_failures: u32,
    is_running: bool,
    not_before: Instant,
    /// Why the last probe failed.
    failure: Option<String>,
}

impl ProbeSchedule {
    /// An attempt that used `target` has ended after `ran`.
    pub fn handle_end(&mut self, outcome: &Outcome, ran: Millis, target: ProbeTarget) {
        let cause = outcome.cause();
        if matches!(cause, Some(Cause::Start | Cause::User)) {
            return self.request(target);
        }
        // `Node` is the cause if a supervisor dies.
        if matches!(cause, Some(Cause::Exit | Cause::Container | Cause::Node)) && ran <= QUICK_SPAN
        {
            self.add(target);
            self.quick_failures = self.quick_failures.saturating_add(1);
        }
    }

    /// Makes a probe due.
    pub fn request(&mut self, target: ProbeTarget) {
        self.add(target);
        self.quick_failures = QUICK_FAILURES_MAX;
    }

    /// After a failed probe the target stays, so that only the same probe ends the outage.
    fn add(&mut self, target: ProbeTarget) {
        if self.failure.is_some() {
            return;
        }
        self.target.is_isolated |= target.is_isolated;
        self.target.has_image |= target.has_image;
        if !target.gpus.is_empty() {
            self.target.gpus = target.gpus;
        }
    }

    /// When the next probe is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let is_wanted = self.failure.is_some() || self.quick_failures >= QUICK_FAILURES_MAX;
        (is_wanted && !self.is_running).then_some(self.not_before)
    }

    /// The probe to start, if one is due. It counts as running from now on.
    pub fn poll_probe(&mut self, now: Instant) -> Option<ProbeTarget> {
        self.poll_timeout().filter(|due| *due <= now)?;
        self.is_running = true;
        self.quick_failures = 0;
        Some(self.target.clone())
    }

    /// The running probe has ended.
    pub fn handle_result(&mut self, now: Instant, result: Result<(), String>) {
        self.is_running = false;
        self.not_before = now.after(PAUSE);
        self.failure = result.err();
        if self.failure.is_none() && self.quick_failures == 0 {
            self.target = ProbeTarget::default();
        }
    }

    /// Why the node is out of service.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use specs::wire::agent::Ending;

    use super::*;

    fn on_gpu() -> ProbeTarget {
        ProbeTarget { gpus: [GpuIndex(2)].into(), is_isolated: true, has_image: false }
    }

    fn fail(schedule: &mut ProbeSchedule, times: u32, target: &ProbeTarget) {
        for _ in 0..times {
            schedule.handle_end(&Outcome::exited(1, 0), Millis(100), target.clone());
        }
    }

    #[test]
    fn failing_jobs_cause_probes_and_no_outage() {
        let mut schedule = ProbeSchedule::default();
        fail(&mut schedule, 2, &on_gpu());
        schedule.handle_end(&Outcome::exited(0, 0), Millis(100), ProbeTarget::default());
        schedule.handle_end(&Outcome::exited(1, 0), Millis(3_600_000), on_gpu());
        assert_eq!(schedule.poll_probe(Instant(0)), None);
        fail(&mut schedule, 1, &ProbeTarget::default());
        assert_eq!(schedule.poll_probe(Instant(0)), Some(on_gpu()));
        fail(&mut schedule, 100, &on_gpu());
        assert_eq!(schedule.poll_probe(Instant(0)), None, "one is running");
        schedule.handle_result(Instant(0), Ok(()));
        assert_eq!(schedule.failure(), None);
        assert_eq!(schedule.poll_probe(Instant(PAUSE.0 - 1)), None);
        assert_eq!(schedule.poll_probe(Instant(PAUSE.0)), Some(on_gpu()));
    }

    #[test]
    fn failed_probe_is_repeated_until_it_passes() {
        let mut schedule = ProbeSchedule::default();
        let refused = Outcome::of(Ending::Refused, "no CUDA").by(Cause::Start);
        schedule.handle_end(&refused, Millis::ZERO, on_gpu());
        for round in 0..3 {
            let now = Instant(round * PAUSE.0);
            assert_eq!(schedule.poll_probe(now), Some(on_gpu()));
            schedule.handle_result(now, Err("no CUDA".into()));
            assert_eq!(schedule.failure(), Some("no CUDA"));
            fail(&mut schedule, 1, &ProbeTarget { gpus: [GpuIndex(0)].into(), ..on_gpu() });
        }
        assert_eq!(schedule.poll_probe(Instant(3 * PAUSE.0)), Some(on_gpu()));
        schedule.handle_result(Instant(3 * PAUSE.0), Ok(()));
        assert_eq!(schedule.failure(), None);
        assert_eq!(schedule.poll_timeout(), None);
    }
}
