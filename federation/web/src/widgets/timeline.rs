//! The waits and the attempts of a job, with one lane for each site.

use askama::Template;
use askama::filters::HtmlSafe;
use specs::id::SiteId;
use specs::released::reason;
use specs::unit::Timestamp;
use specs::wire::client::{AttemptView, JobGroup, JobView};

use super::state::job_group;
use super::text::{Moment, duration, moment};

/// The width of a lane's coordinate system, and that of its narrowest period.
const WIDTH: u64 = 1_000;
const PERIOD_WIDTH_MIN: u64 = 4;

#[derive(Template)]
#[template(path = "widgets/timeline.html")]
pub(crate) struct Timeline {
    lanes: Vec<Lane>,
    start: Moment,
    end: Moment,
}

impl HtmlSafe for Timeline {}

struct Lane {
    site: SiteId,
    periods: Vec<Period>,
}

struct Period {
    colour: &'static str,
    label: String,
    x: u64,
    width: u64,
}

/// The colour of an attempt, and the word for its end.
pub(crate) fn attempt_state(job: &JobView, attempt: &AttemptView) -> (JobGroup, &'static str) {
    let group = job_group(job);
    if attempt.outcome.is_empty() && attempt.epoch == job.epoch && group == JobGroup::Running {
        return (JobGroup::Running, "running");
    }
    if attempt.epoch == job.epoch && job.state.is_terminal() && group != JobGroup::Cancelled {
        return (group, group.as_str());
    }
    if attempt.preempted_by.is_some() || reason::is_stopped(&attempt.outcome) {
        return (JobGroup::Cancelled, "stopped");
    }
    (JobGroup::Failed, "failed")
}

impl Timeline {
    pub(crate) fn new(job: &JobView, now: Timestamp) -> Self {
        let start = job.submitted_at;
        let end = if job.state.is_terminal() { job.finished_at } else { now }.max(start);
        let mut builder = LaneBuilder { lanes: Vec::new(), start, end };
        let mut waits_since = start;
        for attempt in &job.attempts {
            let until = Some(attempt.ended_at).filter(|at| *at != Timestamp::ZERO).unwrap_or(end);
            let from =
                Some(attempt.started_at).filter(|at| *at != Timestamp::ZERO).unwrap_or(until);
            builder.add(&job.home, JobGroup::Queued, "waited", waits_since..from);
            let label = format!("attempt {}:", attempt.epoch);
            builder.add(&attempt.host, attempt_state(job, attempt).0, &label, from..until);
            waits_since = until;
        }
        if waits_since < end || job.attempts.is_empty() {
            builder.add(&job.home, JobGroup::Queued, "waited", waits_since..end);
        }
        Self { lanes: builder.lanes, start: moment(start), end: moment(end) }
    }
}

struct LaneBuilder {
    lanes: Vec<Lane>,
    start: Timestamp,
    end: Timestamp,
}

impl LaneBuilder {
    /// The times come from the clocks of several machines, so they may be out of order.
    fn add(
        &mut self,
        site: &SiteId,
        group: JobGroup,
        verb: &str,
        times: std::ops::Range<Timestamp>,
    ) {
        let whole = self.end.since(self.start).0.max(1);
        let x = (times.start.since(self.start).0 * WIDTH / whole).min(WIDTH - PERIOD_WIDTH_MIN);
        let span = times.end.since(times.start);
        let period = Period {
            colour: group.as_str(),
            label: format!("{verb} {}", duration(span)),
            x,
            width: (span.0 * WIDTH / whole).clamp(PERIOD_WIDTH_MIN, WIDTH - x),
        };
        match self.lanes.iter_mut().find(|lane| lane.site == *site) {
            Some(lane) => lane.periods.push(period),
            None => self.lanes.push(Lane { site: site.clone(), periods: vec![period] }),
        }
    }
}
