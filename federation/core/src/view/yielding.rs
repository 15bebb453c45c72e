//! The texts for an attempt that yielded under its job's resume policy.

use alloc::format;
use alloc::string::String;

use federation_state::state::yielding::YieldReason;
use federation_state::state::{Attempt, Job};

/// Completes "the attempt was …". None if the attempt did not yield.
pub(super) fn in_words(attempt: &Attempt) -> Option<String> {
    let host = &attempt.host;
    Some(match attempt.yielded? {
        YieldReason::Displaced => {
            let by = attempt.preempted.as_ref()?.by;
            format!("stopped for {by}, a job of its account that has used less GPU time")
        }
        YieldReason::Returning => format!("called back from {host}, because its home has room"),
        YieldReason::Deferred => {
            format!("called back from {host} to wait at home, because of the site's work rate")
        }
    })
}

/// Why the job's last attempt yielded, and what follows for its next one.
pub(super) fn why(job: &Job) -> Option<String> {
    let what = in_words(job.attempts.last()?)?;
    let has_lost_work = job.service.as_ref().is_some_and(|service| service.has_lost_work);
    let next = if has_lost_work {
        "; it reported no recent checkpoint, so that does not happen again"
    } else {
        ""
    };
    Some(format!("it was {what} (spec.resume){next}"))
}
