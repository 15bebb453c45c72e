//! Finds the reruns that take the place of an array's failed elements.

use std::borrow::Cow;
use std::collections::BTreeMap;

use federation_core::{Job, JobQuery, State, is_replaceable, needs_rerun};
use specs::fault::Fault;
use specs::id::JobId;
use specs::job::dependency::rerun_name;
use specs::job::files::SOURCE_JOBS_MAX;

use super::lookup::{FoundJob, archive_fault};
use crate::request::ClientRequest;
use crate::shared::Shared;

/// Most archived reruns of one element that are considered.
const ARCHIVED_MAX: usize = 16;

/// For each replaced element, its latest rerun that has not failed.
#[derive(Default)]
pub(super) struct ElementReruns<'a>(BTreeMap<JobId, Cow<'a, Job>>);

impl<'a> ElementReruns<'a> {
    /// `found` are the jobs that `text` names. The id of one element means that job itself.
    pub(super) async fn find(
        shared: &Shared,
        request: &ClientRequest,
        state: &'a State,
        text: &str,
        found: &[FoundJob<'_>],
    ) -> Result<Self, Fault> {
        let mut reruns = Self::default();
        if found.len() == 1 && !JobQuery::parse(text).has_elements() {
            return Ok(reruns);
        }
        let failed =
            found.iter().map(|it| it.job.as_ref()).filter(|job| is_replaceable(state, job));
        let failed: BTreeMap<JobId, &Job> = failed.map(|job| (job.id, job)).collect();
        if failed.is_empty() {
            return Ok(reruns);
        }
        let archived = archived_reruns(shared, state, &failed).await?;
        let in_state = state.jobs.values().map(Cow::Borrowed);
        let principal = request.principal()?;
        for job in in_state.chain(archived.into_iter().map(Cow::Owned)) {
            let Some(element) = job.spec.repeats().and_then(|id| failed.get(&id)) else { continue };
            // Any user can claim to repeat an element.
            let is_trusted = job.submitter == element.submitter || principal.owns(&job);
            let is_latest = reruns.0.get(&element.id).is_none_or(|it| it.order < job.order);
            if is_trusted && is_latest && principal.sees(state, &job) && !needs_rerun(state, &job) {
                reruns.0.insert(element.id, job);
            }
        }
        Ok(reruns)
    }

    pub(super) fn of(&self, element: JobId) -> Option<&Job> {
        self.0.get(&element).map(Cow::as_ref)
    }

    pub(super) fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.0.values().map(Cow::as_ref)
    }
}

/// The archive is indexed by name, so a rerun that its user has renamed is not found there.
async fn archived_reruns(
    shared: &Shared,
    state: &State,
    failed: &BTreeMap<JobId, &Job>,
) -> Result<Vec<Job>, Fault> {
    let mut reruns = Vec::new();
    // Jobs are archived in the order of their ends.
    let archived = failed.values().filter(|element| !state.jobs.contains(&element.id));
    for element in archived.take(SOURCE_JOBS_MAX) {
        let id = element.id;
        let Some(name) = rerun_name(element.spec().name(), element.array_index) else { continue };
        let found = shared.group.archived_named(name.as_str(), ARCHIVED_MAX, move |job| {
            job.spec.repeats() == Some(id) && job.has_succeeded()
        });
        reruns.extend(found.await.map_err(|error| archive_fault(&error))?);
    }
    Ok(reruns)
}
