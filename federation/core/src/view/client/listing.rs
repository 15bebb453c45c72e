//! Listings of many jobs and loans: which of them match, and where each stands.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, Epoch, GrantId, JobId, Revision, SiteId};
use specs::job::JobSpec;
use specs::packed::PackedSpec;
use specs::unit::Timestamp;
use specs::wire::agent::Cause;
use specs::wire::client::{GrantView, JobState, LoanView};
use specs::wire::listing::{JobFilter, StateCount};

use super::job_state;
use crate::rules::quota::refuses;
use crate::state::charge::account_of;
use crate::state::{Job, JobPhase, State};

/// Reads what jobs ask for. Jobs of an array have one spec and stand together in a listing, so the
/// one that was read last is kept.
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

/// What filters call a job that finished with another exit code than 0.
const FAILED: &str = "failed";

fn has_failed(job: &Job) -> bool {
    match &job.phase {
        JobPhase::Ended(ended) => ended.state == JobState::Finished && !ended.outcome.is_success(),
        JobPhase::Queued(_) | JobPhase::Leased(_) | JobPhase::Loaned(_) => false,
    }
}

/// The state of a job as people read it and filters name it.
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
    let known: Vec<&str> = known.chain([TIMEOUT, FAILED]).collect();
    let is_known = |word: &&String| known.contains(&word.as_str());
    let Some(unknown) = filter.states.iter().find(|word| !is_known(word)) else { return Ok(()) };
    let message = alloc::format!("`{unknown}` is not a state of a job");
    let hint = alloc::format!("states are {}", known.join(", "));
    Err(Fault::new(FaultCode::InvalidArgument, message).with_hint(hint))
}

/// True if a job matches all that a filter says.
#[must_use]
pub fn matches(state: &State, job: &Job, spec: &JobSpec, filter: &JobFilter) -> bool {
    let is_in = |account: &AccountId| {
        let own = spec.account.clone().unwrap_or_else(|| account_of(&job.submitter));
        own.line().any(|above| above == *account)
    };
    let is_so =
        |word: &String| word == state_word(state, job) || (word == FAILED && has_failed(job));
    (filter.states.is_empty() || filter.states.iter().any(is_so))
        && (filter.submitter.is_empty() || filter.submitter == job.submitter)
        && filter.labels.iter().all(|(name, value)| spec.labels.get(name) == Some(value))
        && filter.account.as_ref().is_none_or(is_in)
}

/// How many of the jobs are in which state.
#[must_use]
pub fn count_states<'a>(state: &State, jobs: impl Iterator<Item = &'a Job>) -> Vec<StateCount> {
    let mut counts: BTreeMap<(JobState, &str), u32> = BTreeMap::new();
    for job in jobs {
        *counts.entry((job_state(state, job), state_word(state, job))).or_default() += 1;
    }
    let count =
        |((_, word), jobs): ((JobState, &str), u32)| StateCount { state: word.into(), jobs };
    counts.into_iter().map(count).collect()
}

specs::message! {
    /// Where a grant stands in a listing: those made before those held.
    #[derive(PartialOrd, Ord)]
    pub struct GrantPlace {
        1 => is_held: bool,
        2 => host: SiteId,
        3 => grant: GrantId,
    }

    /// Where a loan stands in a listing: those given before those taken.
    #[derive(PartialOrd, Ord)]
    pub struct LoanPlace {
        1 => is_taken: bool,
        /// The host of one given, the home of one taken.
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

/// The job that a submission would admit now, and why its account would not let it in. It is in no
/// state.
#[must_use]
pub fn if_submitted(
    state: &State,
    spec: &JobSpec,
    submitter: &str,
    at: Timestamp,
) -> (Job, Option<Fault>) {
    let order = Revision(state.revision.0.saturating_add(1));
    let job = Job::queued(JobId(u128::MAX), PackedSpec::from(spec), submitter, at, order);
    (job, refuses(state, spec.account.as_ref(), submitter, spec.priority))
}
