//! The files of jobs: resolves the inputs of a submission, and lists and deletes stored files.

use std::sync::Arc;

use federation_core::{
    Command, DeleteJobFiles, Job, PackedSpec, RequestSnapshots, State, account_of, check_buckets,
    check_home, check_notebook_access, imported_folders, inherit_residency, job_files_view,
    notebook_sources, storage_items, upload_placement,
};
use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, RequestId};
use specs::job::files::{FileSpec, JobInput, SOURCE_JOBS_MAX, SourceJob};
use specs::job::{JobSpec, PlacementSpec};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{
    Empty, JobFilesQuery, JobFilesView, JobFilesViews, JobSelector, StorageItems, StorageQuery,
    UploadPrepare, UploadTarget,
};

use super::lookup::{self, FoundJob};
use super::reruns::ElementReruns;
use super::stores::check_store_started;
use crate::access::audited;
use crate::access::authenticate::check_unchanged;
use crate::request::ClientRequest;
use crate::shared::Shared;

/// A page of a listing ends after this many folders or jobs.
const PAGE_ITEMS: usize = 10_000;
const WAIT_MAX: Millis = Millis(30_000);
/// A long poll checks the leader's memory at least this often.
const POLL_INTERVAL: Millis = Millis(250);

/// Resolves the jobs that `spec.inputs` names, and adds their restrictions to the job's.
pub(super) async fn resolve_inputs(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    id: &RequestId,
    mut spec: Arc<JobSpec>,
) -> Result<Arc<JobSpec>, Fault> {
    let Some(mut files) = spec.files.clone().filter(|_| state.version >= ClusterVersion::FILES)
    else {
        return Ok(spec);
    };
    if let Some(record) = state.requests.get(id) {
        let known = record.jobs.as_slice().iter().find_map(|job| state.jobs.get(job));
        return Ok(known.map_or(spec.clone(), |job| as_resolved_before(&spec, job)));
    }
    let count = files.continues.len();
    if count > SOURCE_JOBS_MAX || (count > 0 && count != spec.array as usize) {
        let message =
            format!("a resumed array keeps its size, and has at most {SOURCE_JOBS_MAX} elements");
        return Err(Fault::new(FaultCode::InvalidArgument, message)
            .with_hint("resume some of its elements, as in `job rerun --resume 'sweep[3-9]'`"));
    }
    let resolved = Arc::make_mut(&mut spec);
    for input in &mut files.job_inputs {
        let text = resolved.after.bound(&input.job);
        let found = lookup::find(shared, request, state, &text).await;
        let found =
            found.map_err(|it| Fault { message: format!("spec.inputs: {}", it.message), ..it })?;
        let reruns = ElementReruns::find(shared, request, state, &text, &found).await?;
        add_sources(state, input, &found, &reruns, resolved)?;
    }
    for source in &files.continues {
        for found in lookup::find(shared, request, state, &source.to_string()).await? {
            check_continued(state, &found.job, &files, resolved)?;
        }
    }
    if resolved.is_notebook() {
        inherit_from_folder(shared, request, state, resolved).await?;
    }
    resolved.files = Some(files);
    check_store_started(shared, state)?;
    check_home(state, resolved)?;
    Ok(spec)
}

/// Adds the restrictions of the jobs that have written a notebook's folder.
async fn inherit_from_folder(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    spec: &mut JobSpec,
) -> Result<(), Fault> {
    let sources = notebook_sources(state, &PackedSpec::from(&*spec), &request.user());
    for source in sources {
        for found in lookup::find(shared, request, state, &source.to_string()).await? {
            if !inherit_residency(state, &found.job.spec(), spec) {
                let message = "data residency forbids the notebook's folder at each of its sites";
                return Err(Fault::new(FaultCode::Unplaceable, message)
                    .with_hint("a notebook inherits the restrictions of its earlier starts"));
            }
        }
    }
    Ok(())
}

/// The names in a repeated request may refer to other jobs by now.
fn as_resolved_before(spec: &JobSpec, job: &Job) -> Arc<JobSpec> {
    let known = job.spec();
    let mut spec = spec.clone();
    let resolved = known.files.iter().flat_map(|files| &files.job_inputs);
    for (input, before) in spec.files.iter_mut().flat_map(|it| &mut it.job_inputs).zip(resolved) {
        input.sources.clone_from(&before.sources);
    }
    let mounts = known.files.iter().flat_map(|files| &files.data);
    for (mount, before) in spec.files.iter_mut().flat_map(|it| &mut it.data).zip(mounts) {
        mount.version.clone_from(&before.version);
    }
    if spec.is_notebook()
        || spec
            .files
            .as_ref()
            .is_some_and(|it| !it.job_inputs.is_empty() || !it.continues.is_empty())
    {
        spec.placement = known.placement.clone();
        spec.data.clone_from(&known.data);
    }
    Arc::new(spec)
}

/// Checks that the job can start from the checkpoint of `source`, and adds that job's restrictions.
fn check_continued(
    state: &State,
    source: &Job,
    files: &FileSpec,
    spec: &mut JobSpec,
) -> Result<(), Fault> {
    let id = source.id;
    if !source.has_ended() {
        return Err(Fault::new(FaultCode::Conflict, format!("{id} has not ended"))
            .with_hint(format!("wait for it, or use `federation job restart {id}`")));
    }
    if spec.has_auto_nodes && files.restores_own() {
        *spec = spec.with_shape(source.spec().shape());
    }
    let saved = source.spec.files().and_then(|files| files.checkpoint);
    let has_shard_per_node = saved.as_ref().is_some_and(|it| it.is_sharded)
        && source.spec.elastic().is_none()
        && (!source.spec.has_auto_nodes()
            || source.spec.files().is_some_and(|it| it.restores_own()))
        && source.spec.nodes() == spec.nodes;
    if saved.zip(files.checkpoint.as_ref()).is_none_or(|(old, new)| old.path != new.path) {
        let message = format!("a job that continues {id} needs the same `spec.checkpoint.path`");
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    if files.restores_own() && !has_shard_per_node {
        let message = format!(
            "`restore: own` needs a shard for each node, but {id} is not sharded, is elastic, \
             or has another number of nodes"
        );
        return Err(Fault::new(FaultCode::InvalidArgument, message)
            .with_hint("add `--checkpoint-restore all`"));
    }
    if !inherit_residency(state, &source.spec(), spec) {
        let message = format!(
            "data residency forbids the checkpoint of {id} at every site where this job may run"
        );
        return Err(Fault::new(FaultCode::Unplaceable, message));
    }
    Ok(())
}

fn add_sources(
    state: &State,
    input: &mut JobInput,
    found: &[FoundJob<'_>],
    reruns: &ElementReruns<'_>,
    spec: &mut JobSpec,
) -> Result<(), Fault> {
    // The elements of an array have one spec.
    for source in found.iter().take(1).map(|first| first.job.as_ref()).chain(reruns.jobs()) {
        check_source(state, input, &source.spec(), spec)?;
    }
    let sources = found.iter().map(|it| SourceJob {
        job: reruns.of(it.job.id).unwrap_or(&it.job).id,
        array_index: (found.len() > 1).then_some(it.job.array_index),
    });
    input.sources = sources.collect();
    Ok(())
}

/// Checks that `source` has the input among its outputs, and adds its restrictions to the job's.
fn check_source(
    state: &State,
    input: &JobInput,
    source: &JobSpec,
    spec: &mut JobSpec,
) -> Result<(), Fault> {
    input.check_source(source.files.as_deref())?;
    let name = &input.job;
    if !inherit_residency(state, source, spec) {
        let message = format!(
            "spec.inputs: data residency forbids the results of `{name}` at every site where \
                 this job may run"
        );
        return Err(Fault::new(FaultCode::Unplaceable, message).with_hint(
            "a job inherits `dataResidency` and the data sets of the jobs that it reads",
        ));
    }
    Ok(())
}

/// Checks a job before its first byte is uploaded, and names the stores.
pub(crate) async fn prepare_upload(
    shared: &Shared,
    request: &ClientRequest,
    UploadPrepare { spec }: UploadPrepare,
) -> Result<UploadTarget, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::FILES, "a job with files")?;
    let spec = super::submit::in_scope(shared, request, &state, spec)?;
    let spec = super::submit::with_data_sets(shared, request, &state, spec)?;
    check_store_started(shared, &state)?;
    check_home(&state, &spec)?;
    check_buckets(&state, &spec, &request.user())?;
    let spec = super::submit::fitted(shared, request, &state, spec)?;
    let spec = federation_core::with_account_secrets(&state, &request.user(), spec)?;
    super::submit::placeable(shared, &state, &spec)?;
    let account = spec.account.clone().unwrap_or_else(|| account_of(&request.user()));
    upload_target(shared, &state, account, upload_placement(&state, &PackedSpec::from(&*spec)))
}

pub(super) fn upload_target(
    shared: &Shared,
    state: &State,
    account: AccountId,
    placement: PlacementSpec,
) -> Result<UploadTarget, Fault> {
    let stores = shared.with_leader(|leader, _| leader.writable_stores(state))?;
    if stores.is_empty() {
        let message = format!("every store of {} is being removed", shared.site);
        let fault = Fault::new(FaultCode::Unreachable, message);
        return Err(fault.with_hint("see `federation store ls`"));
    }
    Ok(UploadTarget { account, stores, placement, awaits_copies: state.stores.len() > 1 })
}

pub(crate) async fn list(
    shared: &Shared,
    request: &ClientRequest,
    query: JobFilesQuery,
) -> Result<JobFilesViews, Fault> {
    let until = shared.env.clock.now().after(query.wait.min(WAIT_MAX));
    let mut applied = shared.applied.subscribe();
    let mut state = shared.confirm().await?;
    loop {
        applied.borrow_and_update();
        let found = lookup::find(shared, request, &state, &query.text).await?;
        let mut page = page_of(shared, &state, &found, query.first_index)?;
        let waits = page.jobs.first().is_some_and(JobFilesView::is_in_transit);
        if !waits || shared.env.clock.now() >= until {
            let reruns = ElementReruns::find(shared, request, &state, &query.text, &found).await?;
            for view in &mut page.jobs {
                view.rerun = reruns.of(view.job).filter(|it| it.has_succeeded()).map(|it| it.id);
                if let Err(fault) = check_notebook_access(&state, request.principal()?, view.job) {
                    view.checkpoints.clear();
                    view.last_discard = None;
                    view.checkpoint_note = fault.message;
                }
            }
            check_unchanged(shared, request)?;
            return Ok(page);
        }
        drop(found);
        let _ = shared.env.timeout(POLL_INTERVAL, applied.changed()).await;
        state = shared.group.state();
    }
}

fn page_of(
    shared: &Shared,
    state: &State,
    found: &[FoundJob<'_>],
    first_index: u32,
) -> Result<JobFilesViews, Fault> {
    let stores = shared.with_leader(|leader, _| leader.store_addresses(state))?;
    let mut page =
        JobFilesViews { revision: state.revision, jobs: Vec::new(), stores, next_index: None };
    let mut items = 0;
    for FoundJob { job, .. } in found.iter().filter(|it| it.job.array_index >= first_index) {
        if items >= PAGE_ITEMS {
            page.next_index = Some(job.array_index);
            break;
        }
        let view = shared.with_leader(|leader, now| job_files_view(state, leader, now, job))?;
        let checkpoints: usize = view.checkpoints.iter().map(|it| it.parts.len()).sum();
        items +=
            1 + view.uploads.len() + view.all_results().count() + view.snapshot.len() + checkpoints;
        page.jobs.push(view);
    }
    Ok(page)
}

pub(crate) async fn request_snapshots(
    shared: &Shared,
    request: &ClientRequest,
    JobSelector { text }: JobSelector,
) -> Result<Empty, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::FILES, "managing the files of jobs")?;
    let found = lookup::find(shared, request, &state, &text).await?;
    let running = found.iter().filter(|it| !it.job.has_ended() && !it.job.is_queued());
    let jobs: Vec<_> = running.map(|it| it.job.id).collect();
    if !jobs.is_empty() {
        audited::propose(shared, request, Command::RequestSnapshots(RequestSnapshots { jobs }))
            .await?;
    }
    Ok(Empty {})
}

pub(crate) async fn list_storage(
    shared: &Shared,
    request: &ClientRequest,
    query: StorageQuery,
) -> Result<StorageItems, Fault> {
    let state = shared.confirm().await?;
    let principal = request.principal()?;
    Ok(shared.run_long(|| storage_items(&state, principal, &query)))
}

pub(crate) async fn remove(
    shared: &Shared,
    request: &ClientRequest,
    JobSelector { text }: JobSelector,
) -> Result<Empty, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::FILES, "managing the files of jobs")?;
    let found = lookup::find(shared, request, &state, &text).await?;
    let files = found.first().and_then(|first| first.job.spec.files()).unwrap_or_default();
    let imported = found.iter().take(1).flat_map(|first| imported_folders(&state, &first.job));
    let uploads = files.uploaded().chain(imported).map(|folder| folder.id.clone()).collect();
    let jobs = found.iter().map(|it| it.job.id).collect();
    audited::propose(shared, request, Command::DeleteJobFiles(DeleteJobFiles { jobs, uploads }))
        .await?;
    Ok(Empty {})
}
