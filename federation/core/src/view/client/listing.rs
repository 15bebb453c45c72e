//! Listings of jobs and loans: filters, counts and positions for pagination.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::rules::quota::refuses;
use federation_state::state::charge::account_of;
use federation_state::state::{Job, JobPhase, State};
use specs::fault::{Fault, FaultCode};
use specs::id::{Epoch, GrantId, JobId, Revision, SiteId, UserId};
use specs::job::JobSpec;
use specs::job::packed::PackedSpec;
use specs::unit::Timestamp;
use specs::wire::agent::Cause;
use specs::wire::client::{GrantView, JobState, LoanView};
use specs::wire::listing::{JobFilter, StateCount};

use super::job_state;

/// Decodes the specs of jobs, and caches the last one: the jobs of an array share a spec and are
/// adjacent in a listing.
#[derive(Debug, Default)]
pub struct Outlines(Option<(PackedSpec, Arc<JobSpec>)>);

impl Outlines {
    /// As [`Job::spec`].
    pub fn of(&mut self, job: &Job) -> Arc<JobSpec> {
        match &self.0 {
            Some((packed, spec)) if packed.is_same(&job.spec) => spec.clone(),
            _ => {
                let spec = job.spec();
                self.0 = Some((job.spec.clone(), spec.clone()));
                spec
            }
        }
    }
}

/// The state shown for a job that ended at its time limit. On the wire it has the state of an
/// earlier release.
const TIMEOUT: &str = "timeout";
/// A part of the state `starting`.
const PULLING: &str = "pulling";

/// The state name in filters for a job that has ended without success, and was not cancelled.
const FAILED: &str = "failed";

pub(in crate::view) fn has_failed(state: &State, job: &Job) -> bool {
    job.has_ended()
        && !job.has_succeeded()
        && state_word(state, job) != JobState::Cancelled.as_str()
}

/// The state of a job as listings show it and filters name it.
fn state_word(state: &State, job: &Job) -> &'static str {
    match &job.phase {
        JobPhase::Ended(ended)
            if ended.state == JobState::Cancelled
                && !job.cancel
                && ended.outcome.cause() == Some(Cause::TimeLimit) =>
        {
            TIMEOUT
        }
        JobPhase::Queued(_) | JobPhase::Leased(_) | JobPhase::Loaned(_) | JobPhase::Ended(_) => {
            job_state(state, job).as_str()
        }
    }
}

/// Refuses a filter that could match nothing by mistake.
///
/// # Errors
/// It names a state that does not exist.
pub fn check_filter(filter: &JobFilter) -> Result<(), Fault> {
    let known = JobState::ALL.iter().map(|state| state.as_str());
    let known: Vec<&str> = known.chain([PULLING, TIMEOUT, FAILED]).collect();
    let unknown = filter.states.iter().find(|word| !known.contains(&word.as_str()));
    let Some(unknown) = unknown else { return Ok(()) };
    let message = alloc::format!("`{unknown}` is not a state of a job");
    let hint = alloc::format!("states are {}", known.join(", "));
    Err(Fault::new(FaultCode::InvalidArgument, message).with_hint(hint))
}

/// True if the job matches all conditions of the filter.
#[must_use]
pub fn matches(state: &State, job: &Job, spec: &JobSpec, filter: &JobFilter) -> bool {
    (filter.states.is_empty() || filter.states.iter().any(|word| has_state(state, job, word)))
        && (filter.submitter.is_empty() || is_submitted_by(job, &filter.submitter))
        && filter.labels.iter().all(|(name, value)| spec.labels.get(name) == Some(value))
        && filter.account.as_ref().is_none_or(|account| {
            let own = spec.account.clone().unwrap_or_else(|| account_of(&job.submitter));
            own.line().any(|above| above == *account)
        })
}

/// A text that cannot be a user's name is compared with the Unix name.
fn is_submitted_by(job: &Job, name: &str) -> bool {
    job.submitter == name || (job.unix_user() == name && UserId::new(name).is_err())
}

fn has_state(state: &State, job: &Job, word: &str) -> bool {
    word == state_word(state, job)
        || (word == FAILED && has_failed(state, job))
        || (word == PULLING && super::is_pulling(state, job))
}

/// How many of the jobs are in which state.
#[must_use]
pub fn count_states<'a>(state: &State, jobs: impl Iterator<Item = &'a Job>) -> Vec<StateCount> {
    let mut counts: BTreeMap<(JobState, &str), u32> = BTreeMap::new();
    for job in jobs {
        *counts.entry((job_state(state, job), state_word(state, job))).or_default() += 1;
    }
    counts.into_iter().map(|((_, word), jobs)| StateCount { state: word.into(), jobs }).collect()
}

specs::message! {
    /// The position of a grant in a listing: made grants precede held ones.
    #[derive(PartialOrd, Ord)]
    pub struct GrantPlace {
        1 => is_held: bool,
        2 => host: SiteId,
        3 => grant: GrantId,
    }

    /// The position of a loan in a listing: outgoing loans precede incoming ones.
    #[derive(PartialOrd, Ord)]
    pub struct LoanPlace {
        1 => is_taken: bool,
        /// The host of an outgoing loan, or the home of an incoming one.
        2 => peer: SiteId,
        3 => job: JobId,
        4 => epoch: Epoch,
    }
}

impl GrantPlace {
    #[must_use]
    pub fn of(state: &State, view: &GrantView) -> Self {
        let host = view.host.clone();
        let grant = view.grant;
        Self { is_held: !state.is_own(&host), host, grant }
    }
}

impl LoanPlace {
    #[must_use]
    pub fn of(state: &State, view: &LoanView) -> Self {
        let is_taken = state.is_own(&view.host);
        let peer = if is_taken { &view.home } else { &view.host };
        Self { is_taken, peer: peer.clone(), job: view.job, epoch: view.epoch }
    }
}

/// The job that a submission would create now, and the reason if its account would refuse it. The
/// job is not added to the state.
#[must_use]
pub fn if_submitted(
    state: &State,
    spec: &JobSpec,
    submitter: &str,
    at: Timestamp,
) -> (Job, Option<Fault>) {
    let order = Revision(state.revision.0.saturating_add(1));
    let job =
        Job::queued(JobId(u128::MAX), PackedSpec::from(spec).at_min_size(), submitter, at, order);
    (job, refuses(state, spec.account.as_ref(), submitter, spec.priority))
}
