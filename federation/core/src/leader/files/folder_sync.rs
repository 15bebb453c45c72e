//! Proposes the collections and write-backs that are due. See [`specs::job::folder_sync`].

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use federation_state::command::{AdmitFolderSync, AdmitJobs, Command};
use federation_state::rules::files::inputs::results_at;
use federation_state::rules::files::parts::result_state;
use federation_state::rules::script_numbers::scripts_from;
use federation_state::state::scripts::PendingSync;
use federation_state::state::{Job, State};
use specs::id::{JobId, RequestId};
use specs::job::JobSpec;
use specs::job::folder_sync::{EndedScript, FolderSync};
use specs::job::packed::PackedSpec;
use specs::job::script_number::ScriptNumber;
use specs::unit::Timestamp;
use specs::wire::client::ResultState;

/// Most admissions of one check. The others follow at the next.
const ADMISSIONS_MAX: usize = 256;
/// Most earlier scripts that are read to find the start of a chain.
const CHAIN_JOBS_MAX: usize = 256;

/// A write-back is due when the script's results have arrived, or will not.
pub(crate) fn poll(state: &State, at: Timestamp) -> impl Iterator<Item = Command> {
    let due = state.folder_syncs.iter().filter(|(job, pending)| {
        let awaits_results =
            pending.kind == FolderSync::WriteBack && state.file_waits.contains(&pending.script);
        !awaits_results && !state.jobs.contains(*job)
    });
    due.take(ADMISSIONS_MAX).map(move |(job, pending)| {
        let admit = admission(state, *job, pending, at);
        Command::AdmitFolderSync(AdmitFolderSync { job: *job, admit, at })
    })
}

fn admission(state: &State, job: JobId, pending: &PendingSync, at: Timestamp) -> Option<AdmitJobs> {
    let script = state.synced_script(pending)?;
    let spec = match pending.kind {
        FolderSync::Collect => script.spec().collection(chain_start(state, script))?,
        FolderSync::WriteBack => write_back(state, script)?,
    };
    Some(AdmitJobs {
        request: RequestId::new(&format!("sync-{:032x}", job.0)).ok()?,
        jobs: vec![job],
        spec: PackedSpec::from(&spec),
        submitter: script.submitter.clone(),
        at,
    })
}

fn write_back(state: &State, script: &Job) -> Option<JobSpec> {
    let results = results_at(state, script.id, "");
    let parts = state.job_files.get(&script.id).into_iter().flat_map(|record| &record.results);
    let note = parts.map(|part| &part.note).find(|note| !note.is_empty());
    let mut spec = script.spec().write_back(EndedScript {
        id: script.id,
        element: script.array_index,
        result_bytes: results.all_parts().map(|part| part.folder.bytes).sum(),
        result_note: note.map_or("", String::as_str),
    })?;
    // Without the script's inputs, the write-back only keeps more of the files that it replaces.
    let files = spec.files.as_mut()?;
    files.uploads.retain(|it| it.folder.as_ref().is_some_and(|it| state.folders.contains(&it.id)));
    files.job_inputs.retain(|input| {
        let mut sources = input.sources.iter().map(|source| source.job);
        sources.all(|job| job == script.id || result_state(state, job) == ResultState::AtHome)
    });
    Some(spec)
}

/// The earliest submission among the script and the scripts that it follows, directly or not.
fn chain_start(state: &State, script: &Job) -> Timestamp {
    let mut start = script.submitted_at;
    let mut seen = BTreeSet::new();
    let mut unread = vec![script];
    while let Some(job) = unread.pop().filter(|_| seen.len() < CHAIN_JOBS_MAX) {
        start = start.min(job.submitted_at);
        let earlier = predecessors(state, job).into_iter();
        unread.extend(earlier.filter(|other| seen.insert(other.order)));
    }
    start
}

/// One element of each array that the job names, and the first recent script of a singleton's name.
fn predecessors<'a>(state: &'a State, job: &Job) -> Vec<&'a Job> {
    let spec = job.whole_spec();
    let numbers = spec.after.all.iter().filter_map(|it| ScriptNumber::parse(&it.job));
    let named = numbers.filter_map(|it| state.jobs.get(state.scripts.all.get(&it.number)?));
    let mut found: Vec<&Job> = named.filter(|other| other.spec.has_script()).collect();
    if let Some(script) = spec.script.as_ref().filter(|script| script.start.is_singleton) {
        let first = script.first_number;
        let recent = scripts_from(state, first.saturating_sub(CHAIN_JOBS_MAX as u64), true);
        let earlier = recent.take_while(|(number, _)| *number < first).map(|(_, other)| other);
        let namesakes = earlier.filter(|other| {
            other.submitter == job.submitter && other.script_name() == job.script_name()
        });
        found.extend(namesakes.take(1));
    }
    found
}
