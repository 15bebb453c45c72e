//! Retries and time limits, which each kind states in fields of its own.

use specs::job::{RETRIES_MAX, TIME_LIMIT_MAX};
use specs::jobfile::parse_span;
use specs::wire::agent::Cause;

use crate::field::Field;
use crate::findings::Findings;
use crate::template::Template;

/// The default `backoffLimit` of a Job. It also bounds the kinds that would restart without end.
pub(super) const RETRIES_DEFAULT: u64 = 6;

/// How often, and after which failures, a job starts again.
#[derive(Debug, Clone)]
pub(super) struct Retries {
    pub(super) count: u64,
    pub(super) causes: Vec<Cause>,
}

impl Retries {
    pub(super) fn up_to(count: u64) -> Self {
        Self { count, causes: vec![Cause::Exit, Cause::Node, Cause::Lease] }
    }

    pub(super) fn after_losses(count: u64) -> Self {
        Self { count, causes: vec![Cause::Node, Cause::Lease] }
    }

    pub(super) fn apply(&self, template: &mut Template) {
        let retry = &mut template.spec.retry;
        if self.causes.is_empty() {
            retry.max = Some(0);
            return;
        }
        retry.max = Some(self.count.min(RETRIES_MAX.into()));
        retry.on = Some(self.causes.iter().map(ToString::to_string).collect());
    }
}

/// Applies an `activeDeadlineSeconds`.
pub(super) fn read_deadline(field: &Field<'_>, template: &mut Template, findings: &mut Findings) {
    match findings.number(field) {
        None => {}
        Some(0) => findings.error(field, "zero leaves no time to run", "remove it for no limit"),
        Some(seconds) => limit_time(seconds, template),
    }
}

/// Keeps the shortest of all limits. A job that reaches this one is not retried.
pub(super) fn limit_time(seconds: u64, template: &mut Template) {
    let spec = &mut template.spec;
    let earlier = spec.time.limit.as_deref().and_then(parse_span).unwrap_or(TIME_LIMIT_MAX);
    spec.time.limit = Some(format!("{}s", seconds.min(earlier.0 / 1_000)));
    if let Some(causes) = &mut spec.retry.on {
        causes.retain(|cause| cause != Cause::TimeLimit.as_str());
    }
}
