//! Lists the jobs in the state or in the archive: the newest first, in pages.

use std::iter::Peekable;
use std::sync::Arc;

use federation_core::{
    Job, Outlines, Principal, Redaction, State, check_filter, job_reason, job_view_of, matches,
};
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::Revision;
use specs::job::JobSpec;
use specs::wire::client::{JobList, JobView, JobViews};
use specs::wire::listing::{JobCount, JobFilter};

use crate::request::{ClientRequest, Encoded};
use crate::service::lookup::archive_fault;
use crate::service::pages::{PageBudget, fill, place};
use crate::shared::Shared;

/// The limit of archive reads for one page: an archived job includes its whole script.
const PIECES_MAX: u32 = 16;
/// The number of jobs in one archive read.
const PIECE_JOBS: usize = 1_000;

specs::message! {
    /// The position of a job in a listing. It is stable when other jobs are added or removed.
    #[derive(Copy, PartialOrd, Ord)]
    pub struct JobPlace {
        /// The revision of its admission; in the archive, its number there.
        1 => order: Revision,
        2 => array_index: u32,
    }
}

impl JobPlace {
    pub(crate) fn of(job: &Job) -> Self {
        Self { order: job.order, array_index: job.array_index }
    }
}

/// The view of a job whose spec has been read. The leader's state is locked for one job at a time,
/// so that other requests are not blocked.
pub(crate) fn view(
    shared: &Shared,
    principal: &Principal,
    state: &State,
    job: &Job,
    spec: Arc<JobSpec>,
) -> JobView {
    let mut view = shared.with_view(|leader| job_view_of(state, job, spec.clone(), leader));
    if !job.has_ended()
        && let Ok(reason) = shared.with_leader(|leader, now| {
            job_reason(state, leader, now, job, &spec, view.reason.clone())
        })
    {
        view.reason = reason;
    }
    let url = super::exposed::url_of(shared, principal, job).unwrap_or_default();
    let redaction = Redaction::new(state, principal);
    let view = redaction.job(JobView { url, ..view });
    JobView { mentioned: redaction.mentioned(&view.reason).collect(), ..view }
}

/// A job in a listing.
pub(crate) struct ListedJob<'a> {
    place: JobPlace,
    pub(crate) job: &'a Job,
    spec: Arc<JobSpec>,
    /// The number of further array elements that this entry stands for.
    further: u32,
}

/// The matching jobs in the state that the principal may see, the newest first.
pub(crate) fn matching<'a>(
    principal: &Principal,
    state: &'a State,
    filter: &'a JobFilter,
    is_selected: impl Fn(&Job) -> bool,
) -> impl Iterator<Item = ListedJob<'a>> {
    let jobs = state.jobs.values().filter(|job| is_selected(job) && principal.sees(state, job));
    let mut jobs: Vec<(JobPlace, &Job)> = jobs.map(|job| (JobPlace::of(job), job)).collect();
    jobs.sort_unstable_by(|(left, _), (right, _)| right.cmp(left));
    let mut outlines = Outlines::default();
    jobs.into_iter().filter_map(move |(place, job)| {
        let spec = outlines.of(job);
        matches(state, job, &spec, filter).then_some(ListedJob { place, job, spec, further: 0 })
    })
}

pub(crate) fn list(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    args: JobList,
) -> Result<JobViews, Fault> {
    if args.archived {
        let message = "the archive is not listed without the leader";
        return Err(Fault::new(FaultCode::InvalidArgument, message)
            .with_hint("repeat the command without --stale"));
    }
    check_filter(&args.filter)?;
    let before: Option<JobPlace> = place(&args.page.after)?;
    let principal = request.principal()?;
    let found = matching(principal, state, &args.filter, |job| {
        !(args.active_only && job.has_ended())
            && before.is_none_or(|before| JobPlace::of(job) < before)
    });
    let found = Folded { jobs: found.peekable(), is_on: args.folded };
    let found = found.map(|ListedJob { place, job, spec, further }| {
        (place, JobView { further, ..view(shared, principal, state, job, spec) })
    });
    let mut page = fill(PageBudget::new(&args.page, args.limit), found);
    page.items.reverse();
    Ok(answer(state, page.items, page.next))
}

/// If `is_on`, folds each run of consecutive queued array elements into its first element.
struct Folded<I: Iterator> {
    jobs: Peekable<I>,
    is_on: bool,
}

impl<'a, I: Iterator<Item = ListedJob<'a>>> Iterator for Folded<I> {
    type Item = ListedJob<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut first = self.jobs.next()?;
        while self.is_on
            && is_waiting(first.job)
            && let Some(next) = self.jobs.next_if(|next| {
                next.place.order == first.place.order
                    && next.place.array_index + 1 == first.place.array_index
                    && is_waiting(next.job)
            })
        {
            first = ListedJob { further: first.further + 1, ..next };
        }
        Some(first)
    }
}

fn is_waiting(job: &Job) -> bool {
    job.is_queued() && !job.cancel
}

fn answer(state: &State, jobs: Vec<JobView>, next: Blob) -> JobViews {
    JobViews {
        revision: state.revision,
        jobs,
        cut: !next.0.is_empty(),
        next,
        is_filtered: true,
        states: Vec::new(),
        spec: None,
    }
}

/// Lists the jobs in the state or in the archive.
pub(crate) async fn list_any(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: JobList,
) -> Result<Encoded<JobViews>, Fault> {
    let state = shared.confirm().await?;
    if !args.archived {
        return shared.run_long(|| list(shared, request, &state, args).map(Encoded::new));
    }
    check_filter(&args.filter)?;
    let before: Option<JobPlace> = place(&args.page.after)?;
    let mut before = before.map_or(u64::MAX, |place| place.order.0);
    let mut budget = PageBudget::new(&args.page, args.limit);
    let principal = request.principal()?;
    let mut jobs = Vec::new();
    for _ in 0..PIECES_MAX {
        let found = shared.group.archived_before(before, PIECE_JOBS).await;
        let found = found.map_err(|error| archive_fault(&error))?;
        if found.is_empty() {
            return Ok(Encoded::new(answer(&state, jobs, Blob::default())));
        }
        for (number, job) in found {
            let spec = job.spec();
            if principal.sees(&state, &job) && matches(&state, &job, &spec, &args.filter) {
                let view =
                    JobView { archived: true, ..view(shared, principal, &state, &job, spec) };
                if !budget.try_add(&view) {
                    return Ok(Encoded::new(answer(&state, jobs, next_before(before))));
                }
                jobs.push(view);
            }
            before = number;
        }
    }
    Ok(Encoded::new(answer(&state, jobs, next_before(before))))
}

/// Counts the jobs on all pages of a listing.
pub(crate) async fn count(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: JobList,
) -> Result<JobCount, Fault> {
    check_filter(&args.filter)?;
    let state = shared.confirm().await?;
    let principal = request.principal()?;
    if args.archived {
        let archive = shared.group.archive();
        let held = archive.archived.saturating_sub(archive.dropped + archive.missing);
        let is_all = principal.sees_all_accounts && *args.filter == JobFilter::default();
        return Ok(JobCount { total: is_all.then_some(held) });
    }
    let total = shared.run_long(|| {
        matching(principal, &state, &args.filter, |job| !(args.active_only && job.has_ended()))
            .count()
    });
    Ok(JobCount { total: Some(total as u64) })
}

fn next_before(number: u64) -> Blob {
    Blob(JobPlace { order: Revision(number), array_index: 0 }.encode())
}
