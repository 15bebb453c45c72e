//! Results that a job reads although they may lack files.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::id::JobId;
use specs::job::files::FileSpec;
use specs::wire::client::ResultState;

use super::gaps::lost_files;
use super::parts::{folder_of, result_state};
use crate::state::{Job, JobFiles, State};

/// Most inputs that one notice names.
const NAMED_MAX: usize = 5;

/// True if the job has ended, and has failed or no longer has its results.
#[must_use]
pub fn needs_rerun(state: &State, job: &Job) -> bool {
    if !job.has_succeeded() {
        return job.has_ended();
    }
    let has_outputs = job.spec.files().is_some_and(|files| !files.outputs.is_empty());
    has_outputs && matches!(result_state(state, job.id), ResultState::Lost | ResultState::Gone)
}

/// True if a rerun takes the job's place. That includes a success that lacks outputs.
#[must_use]
pub fn is_replaceable(state: &State, job: &Job) -> bool {
    needs_rerun(state, job) || (job.has_ended() && problem(state, job.id).is_some())
}

/// What an attempt is told about incomplete results among its inputs.
pub(crate) fn notice(state: &State, files: &FileSpec) -> Option<String> {
    let mut seen = BTreeSet::new();
    let mut problems = Vec::new();
    for input in &files.job_inputs {
        for source in input.sources.iter().filter(|source| seen.insert(source.job)) {
            let Some(problem) = problem(state, source.job) else { continue };
            let element = source.array_index.map(|index| format!("element {index} of "));
            problems.push(format!("{}`{}` {problem}", element.unwrap_or_default(), input.job));
        }
    }
    if problems.is_empty() {
        return None;
    }
    let unnamed = problems.len().saturating_sub(NAMED_MAX);
    problems.truncate(NAMED_MAX);
    problems.extend((unnamed > 0).then(|| format!("and {unnamed} more")));
    Some(format!("warning: the inputs may be incomplete: {}", problems.join(", ")))
}

fn problem(state: &State, job: JobId) -> Option<&'static str> {
    let record = state.job_files.get(&job)?;
    if record.has_failed || state.jobs.get(&job).is_some_and(|job| !job.has_succeeded()) {
        return Some("did not succeed");
    }
    if lacks_earlier_outputs(state, job, record) {
        return Some("has lost outputs of earlier attempts");
    }
    if record.output_rules().has_default_results {
        return None;
    }
    if record.carried.is_some() && !lost_files(state, job, record).is_empty() {
        return Some("has lost files");
    }
    let has_notes =
        !record.results.is_empty() && record.results.iter().all(|part| !part.note.is_empty());
    has_notes.then_some("did not send all its outputs")
}

/// True if outputs of the job's interrupted attempts were dropped or evicted.
pub fn lacks_earlier_outputs(state: &State, job: JobId, record: &JobFiles) -> bool {
    record.earlier.as_ref().is_some_and(|kept| kept.is_incomplete)
        || record.earlier_parts().any(|part| folder_of(state, job, record, part).is_none())
}
