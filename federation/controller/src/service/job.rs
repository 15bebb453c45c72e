//! Shows, explains, changes, cancels and waits for jobs.

use std::collections::BTreeSet;
use std::sync::Arc;

use federation_core::{
    CancelJob, CancelJobs, Command, Job, Outlines, Principal, Redaction, SetJobPriority,
    SetTimeLimit, State, check_filter, count_states, is_purged, job_state, keep_old_limits,
    last_failure, matches, queue_why, why,
};
use specs::fault::{Fault, FaultCode};
use specs::id::JobId;
use specs::job::{JobSpec, PRIORITY_MAX, TIME_LIMIT_MAX};
use specs::site::PeeringStage;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{
    JobCancelled, JobSelector, JobSet, JobView, JobViews, JobWait, JobWhy, JobsSet,
};
use specs::wire::listing::{JobCancel, JobFilter, JobLookup, Page};

use crate::access::audited;
use crate::access::authenticate::check_unchanged;
use crate::request::{ClientRequest, Encoded};
use crate::service::listing::{self, JobPlace, matching};
use crate::service::logs;
use crate::service::lookup::{self, FoundJob};
use crate::service::pages::{PageBudget, fill, place};
use crate::shared::Shared;

/// The maximum duration of a long poll.
const WAIT_MAX: Millis = Millis(30_000);
/// The part of a long poll's deadline that is reserved for the answer.
const MARGIN: Millis = Millis(1_000);
/// A long poll checks the state at least this often.
const POLL_INTERVAL: Millis = Millis(250);

/// Cancels jobs, all in one log entry.
pub(crate) async fn cancel(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: JobCancel,
) -> Result<Encoded<JobCancelled>, Fault> {
    check_filter(&args.filter)?;
    let state = shared.confirm().await?;
    let principal = request.principal()?;
    let found = to_cancel(shared, request, &state, &args).await?;
    let at = shared.env.clock.wall();
    let open: Vec<JobId> =
        found.iter().filter(|it| !it.job.has_ended()).map(|it| it.job.id).collect();
    let ended_before = found.len() - open.len();
    if !open.is_empty() && state.version >= ClusterVersion::ENDINGS {
        let command = CancelJobs { jobs: open, at };
        audited::propose(shared, request, Command::CancelJobs(command)).await?;
    } else {
        let commands: Vec<Command> =
            open.into_iter().map(|job| Command::CancelJob(CancelJob { job, at })).collect();
        shared.propose_all(&commands).await?;
    }
    Ok(shared.run_long(|| Encoded::new(cancelled(shared, principal, found, ended_before))))
}

/// The answer to a cancellation, with the jobs as they are now.
fn cancelled(
    shared: &Shared,
    principal: &Principal,
    found: Vec<FoundJob<'_>>,
    ended_before: usize,
) -> JobCancelled {
    let after = shared.group.state();
    let found: Vec<FoundJob<'_>> = found
        .into_iter()
        .map(|before| after.jobs.get(&before.job.id).map_or(before, FoundJob::in_state))
        .collect();
    let mut outlines = Outlines::default();
    let views =
        found.iter().map(|it| found_view(shared, principal, &after, it, outlines.of(&it.job)));
    let views = views.map(|view| (Page::default(), view));
    JobCancelled {
        jobs: fill(PageBudget::new(&Page::default(), 0), views).items,
        ended_before: u32::try_from(ended_before).unwrap_or(u32::MAX),
        states: count_states(&after, found.iter().map(|it| it.job.as_ref())),
    }
}

/// Changes the time limit of jobs that have not ended, and the priority of queued ones. The answer
/// names the agents and sites that are too old to apply a limit.
pub(crate) async fn set(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: JobSet,
) -> Result<JobsSet, Fault> {
    check_time_limit(args.time_limit)?;
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::ENDINGS, "changing a time limit")?;
    let found = lookup::find(shared, request, &state, &args.text).await?;
    let jobs: Vec<JobId> =
        found.iter().filter(|it| !it.job.has_ended()).map(|it| it.job.id).collect();
    if jobs.is_empty() {
        return Err(Fault::new(FaultCode::Conflict, format!("`{}` has ended", args.text)));
    }
    let mut remarks = Vec::new();
    if let Some(priority) = args.priority {
        remarks.extend(set_priority(shared, request, &state, &jobs, priority).await?);
    }
    if !args.keeps_time_limit {
        let command = SetTimeLimit { jobs: jobs.clone(), time_limit: args.time_limit };
        audited::propose(shared, request, Command::SetTimeLimit(command)).await?;
        remarks.extend(old_limit_remarks(shared, &shared.group.state(), &jobs)?);
    }
    let state = shared.group.state();
    let mut outlines = Outlines::default();
    let views = jobs.iter().filter_map(|id| state.jobs.get(id));
    let principal = request.principal()?;
    let views = views.map(|job| listing::view(shared, principal, &state, job, outlines.of(job)));
    let budget = PageBudget::new(&Page::default(), 0);
    Ok(JobsSet { jobs: fill(budget, views.map(|it| (Page::default(), it))).items, remarks })
}

/// Returns a remark if some of the jobs are not queued.
async fn set_priority(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    state: &State,
    jobs: &[JobId],
    priority: u32,
) -> Result<Option<String>, Fault> {
    state.version.require(ClusterVersion::V35, "changing a priority")?;
    if priority > PRIORITY_MAX {
        let message = format!("a priority is at most {PRIORITY_MAX}");
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    let command = SetJobPriority { jobs: jobs.to_vec(), priority };
    audited::propose(shared, request, Command::SetJobPriority(command)).await?;
    let after = shared.group.state();
    let known = jobs.iter().filter_map(|id| after.jobs.get(id));
    let unchanged = known.filter(|job| job.spec.priority() != priority).count();
    Ok((unchanged > 0)
        .then(|| format!("the priority of placed jobs stays: {unchanged} of {}", jobs.len())))
}

pub(super) fn check_time_limit(time_limit: Millis) -> Result<(), Fault> {
    if time_limit > TIME_LIMIT_MAX {
        return Err(Fault::new(FaultCode::InvalidArgument, "a time limit is at most a year"));
    }
    Ok(())
}

pub(super) fn old_limit_remarks(
    shared: &Shared,
    state: &State,
    jobs: &[JobId],
) -> Result<Vec<String>, Fault> {
    let old = shared.with_leader(|leader, _| keep_old_limits(state, leader, jobs))?;
    let note = "is of an earlier release: what runs there keeps the limit it began with";
    Ok(old.into_iter().map(|name| format!("{name} {note}")).collect())
}

/// The jobs to cancel, in their current state. All references are resolved before any job is
/// cancelled.
async fn to_cancel<'a>(
    shared: &Shared,
    request: &ClientRequest,
    state: &'a State,
    args: &'a JobCancel,
) -> Result<Vec<FoundJob<'a>>, Fault> {
    let texts: Vec<&String> =
        Some(&args.text).filter(|text| !text.is_empty()).into_iter().chain(&args.texts).collect();
    let filter: &JobFilter = &args.filter;
    if texts.is_empty() {
        if *filter == JobFilter::default() {
            let message = "neither a job nor a filter is given";
            return Err(Fault::new(FaultCode::InvalidArgument, message));
        }
        let principal = request.principal()?;
        let mut jobs: Vec<FoundJob<'_>> = shared.run_long(|| {
            matching(principal, state, filter, |job| !job.has_ended())
                .map(|listed| FoundJob::in_state(listed.job))
                .collect()
        });
        jobs.reverse();
        return Ok(jobs);
    }
    let mut jobs = Vec::new();
    let mut outlines = Outlines::default();
    let mut seen = BTreeSet::new();
    for text in &texts {
        let found = match lookup::find(shared, request, state, text).await {
            Err(fault) if texts.len() > 1 && fault.code == FaultCode::NotFound => {
                return Err(fault.with_hint("none of them was cancelled"));
            }
            found => found?,
        };
        for found in found {
            let spec = outlines.of(&found.job);
            if !matches(state, &found.job, &spec, filter) || !seen.insert(found.job.id) {
                continue;
            }
            jobs.push(found);
        }
    }
    Ok(jobs)
}

/// Shows the jobs that a text names, without the archive.
pub(crate) fn show(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    args: JobLookup,
) -> Result<JobViews, Fault> {
    let principal = request.principal()?;
    let found = lookup::find_in_state(shared, request, state, &args.text)?;
    if args.spec && args.values && state.version >= ClusterVersion::USERS {
        let message =
            "the values of variables are shown only after the audit log has recorded the request";
        return Err(Fault::new(FaultCode::Forbidden, message)
            .with_hint("repeat the command without --stale"));
    }
    show_page(shared, principal, state, &args, &found)
}

/// Shows the jobs that a text names, in the state or in the archive.
pub(crate) async fn show_any(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: JobLookup,
) -> Result<JobViews, Fault> {
    let state = shared.confirm().await?;
    let found = lookup::find(shared, request, &state, &args.text).await?;
    let principal = request.principal()?;
    if let Some(first) = found.first().filter(|_| args.spec && args.values) {
        principal.authorize_secrets()?;
        // `job rerun` would give them to the next account of the name.
        if is_purged(&state, &first.job) {
            let message = format!("the account of {} was purged", first.job.id);
            let hint = "its jobs cannot be run again, and their variables are not shown";
            return Err(Fault::new(FaultCode::Forbidden, message).with_hint(hint));
        }
        let spec = first.job.whole_spec();
        if !spec.env.is_empty() || !spec.config_maps.is_empty() {
            audited::record(shared, request, vec![format!("job/{}/env", first.job.id)]).await?;
        }
    }
    show_page(shared, principal, &state, &args, &found)
}

fn show_page(
    shared: &Shared,
    principal: &Principal,
    state: &State,
    args: &JobLookup,
    found: &[FoundJob<'_>],
) -> Result<JobViews, Fault> {
    let after: Option<JobPlace> = place(&args.page.after)?;
    let is_first = after.is_none();
    let mut outlines = Outlines::default();
    let rest = found.iter().filter(|it| after.is_none_or(|after| JobPlace::of(&it.job) > after));
    let rest = rest.map(|it| {
        (JobPlace::of(&it.job), found_view(shared, principal, state, it, outlines.of(&it.job)))
    });
    let page = fill(PageBudget::new(&args.page, args.limit), rest);
    let first = found.first().filter(|_| is_first && args.spec);
    let jobs = found.iter().map(|it| it.job.as_ref());
    Ok(JobViews {
        revision: state.revision,
        jobs: page.items,
        cut: !page.next.0.is_empty(),
        next: page.next,
        is_filtered: false,
        states: if is_first { count_states(state, jobs) } else { Vec::new() },
        spec: first
            .map(|first| visible_spec(Redaction::new(state, principal), &first.job, args.values)),
    })
}

fn found_view(
    shared: &Shared,
    principal: &Principal,
    state: &State,
    found: &FoundJob<'_>,
    spec: Arc<JobSpec>,
) -> JobView {
    JobView {
        archived: found.archived,
        ..listing::view(shared, principal, state, &found.job, spec)
    }
}

/// The job's whole spec, at the requested size. The values of its environment and its ConfigMaps
/// may be secrets, so they are included only on request.
fn visible_spec(redaction: Redaction<'_>, job: &Job, with_values: bool) -> Arc<JobSpec> {
    let mut spec = job.whole_spec();
    let nodes = spec.max_nodes();
    Arc::make_mut(&mut spec).nodes = nodes;
    redaction.spec(job, &mut spec);
    if !with_values {
        let spec = Arc::make_mut(&mut spec);
        spec.env.values_mut().for_each(String::clear);
        spec.pod.iter_mut().for_each(|pod| pod.clear_values());
        let maps = spec.config_maps.iter_mut();
        maps.flat_map(|map| map.data.values_mut()).for_each(|value| value.0.clear());
    }
    spec
}

/// Answers as soon as the job differs from the state that the caller knows, or after the wait.
pub(crate) async fn wait(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: JobWait,
) -> Result<JobView, Fault> {
    let wait = args.wait.min(request.deadline.minus(MARGIN)).min(WAIT_MAX);
    let until = shared.env.clock.now().after(wait);
    let mut applied = shared.applied.subscribe();
    let mut state = shared.confirm().await?;
    loop {
        applied.borrow_and_update();
        let found = lookup::find_by_id(shared, request, &state, args.job).await?;
        let job = found.job.as_ref();
        let same_state = args.state.is_none_or(|known| known == job_state(&state, job));
        let same_epoch = args.epoch.0 == 0 || args.epoch == job.epoch;
        let has_changed = job.has_ended() || !same_epoch || (args.state.is_some() && !same_state);
        let left = until.since(shared.env.clock.now());
        if has_changed || left == Millis::ZERO {
            check_unchanged(shared, request)?;
            return Ok(found_view(shared, request.principal()?, &state, &found, job.spec()));
        }
        drop(found);
        let _ = shared.env.timeout(left.min(POLL_INTERVAL), applied.changed()).await;
        state = shared.group.state();
    }
}

pub(crate) async fn why_not(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: JobSelector,
) -> Result<JobWhy, Fault> {
    let state = shared.confirm().await?;
    let at = shared.env.clock.wall();
    let found = lookup::find(shared, request, &state, &args.text).await?;
    // For an array, a queued element is the most informative, and then one that has failed.
    let queued = found.iter().find(|it| it.job.is_queued());
    let found = queued
        .or_else(|| found.iter().find(|it| last_failure(&it.job).is_some()))
        .or(found.first());
    let found = found.ok_or_else(|| Fault::new(FaultCode::NotFound, "the job is gone"))?;
    let job = found.job.as_ref();
    let (mut sites, mut queue) = shared.with_leader(|leader, now| {
        (why(&state, leader, now, job), queue_why(&state, leader, at, job))
    })?;
    for site in &mut sites {
        let trouble = shared.alarms.of_site(&site.site);
        if !trouble.is_empty() && state.peering(&site.site).stage != PeeringStage::Forced {
            site.constraint = trouble;
            site.start = None;
            site.change = "see `federation doctor`".into();
        }
    }
    let principal = request.principal()?;
    let redaction = Redaction::new(&state, principal);
    redaction.why(&mut sites, &mut queue);
    let mut view = found_view(shared, principal, &state, found, job.spec());
    let of_sites = sites.iter().flat_map(|why| [&why.constraint, &why.change]);
    let texts = of_sites.chain(queue.iter().flat_map(|why| [&why.constraint, &why.change]));
    view.mentioned.extend(texts.flat_map(|text| redaction.mentioned(text)));
    let mut failure = last_failure(job);
    if let Some(failure) = &mut failure {
        failure.stderr = logs::error_tail(shared, request, job, failure).await.unwrap_or_default();
    }
    Ok(JobWhy { job: view, sites, queue, failure })
}
