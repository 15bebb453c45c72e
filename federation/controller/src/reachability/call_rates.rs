//! Limits the calls that running jobs send to the leader.

use std::collections::BTreeMap;

use specs::fault::{Fault, FaultCode};
use specs::id::JobId;
use specs::unit::{Instant, Millis};

const WINDOW: Millis = Millis(1_000);
/// Most calls of one job in a window, from all of its nodes.
const CALLS_MAX: u32 = 50;

/// The calls in the current window.
#[derive(Default)]
pub(crate) struct CallRates {
    began: Instant,
    counts: BTreeMap<JobId, u32>,
}

impl CallRates {
    pub(crate) fn admit(&mut self, now: Instant, job: JobId) -> Result<(), Fault> {
        if now.since(self.began) >= WINDOW {
            *self = Self { began: now, counts: BTreeMap::new() };
        }
        let count = self.counts.entry(job).or_default();
        if *count == CALLS_MAX {
            let message = format!("a job sends at most {CALLS_MAX} requests a second");
            return Err(Fault::new(FaultCode::Busy, message));
        }
        *count += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_at_its_limit_waits_and_delays_no_other() {
        let mut rates = CallRates::default();
        for _ in 0..CALLS_MAX {
            rates.admit(Instant(5_000), JobId(1)).unwrap();
        }
        assert!(rates.admit(Instant(5_999), JobId(1)).is_err());
        assert!(rates.admit(Instant(5_999), JobId(2)).is_ok());
        assert!(rates.admit(Instant(6_000), JobId(1)).is_ok());
    }
}
