//! Answers the sender of notifications from the change log, the state and the archive.

use std::collections::BTreeSet;
use std::ops::Bound;

use federation_core::{ChangedObject, State, job_view, low_budget, sender_channel, watched_job};
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, JobId};
use specs::version::ClusterVersion;
use specs::wire::client::NotifyChannel;
use specs::wire::listing::{EventPosition, Page};
use specs::wire::notification::{
    LowBudgets, LowBudgetsQuery, WatchedEvents, WatchedEventsQuery, WatchedJobs, WatchedJobsQuery,
};

use super::lookup::archive_fault;
use super::pages::{PageBudget, place};
use crate::request::ClientRequest;
use crate::shared::Shared;

/// Most changes or jobs that one answer examines.
const EXAMINED_MAX: usize = 1_000;
/// Beyond this many lookups in the archive, a listing is faster and keeps within the deadline.
const LOOKUPS_MAX: usize = 50;
/// Most budgets of one answer. Each takes a pass over the users.
const BUDGETS_MAX: u32 = 100;

specs::message! {
    #[derive(Default)]
    pub struct WatchedPlace {
        1 => after_job: Option<JobId>,
        /// Present once the state is listed.
        2 => archived_before: Option<u64>,
    }
}

pub(crate) async fn events(
    shared: &Shared,
    request: &ClientRequest,
    query: WatchedEventsQuery,
) -> Result<WatchedEvents, Fault> {
    let confirmed = confirm_sender(shared, request, Some(query.channel)).await?;
    let position = query.after.unwrap_or(EventPosition { revision: confirmed.revision, skip: 0 });
    let (changes, end) =
        shared.with_changes(&confirmed, |log| (log.after(position, EXAMINED_MAX), log.end()))?;
    let Some(changes) = changes else { return Ok(WatchedEvents::default()) };
    let cut_at = changes.get(EXAMINED_MAX - 1).map(|change| change.position);
    // A view must not be older than its change, and the log may be ahead of the confirmed state.
    let state = shared.group.state();
    let mut ids = BTreeSet::from_iter(changes.iter().filter_map(|change| match change.object {
        ChangedObject::Job(id) => Some(id),
        ChangedObject::Node(_) => None,
    }));
    let blocked = shared.with_leader(|leader, now| leader.jobs_with_blocked_files(now))?;
    ids.extend(blocked.iter().filter(|id| state.jobs.contains(*id)).take(EXAMINED_MAX));
    if ids.iter().filter(|id| !state.jobs.contains(*id)).count() > LOOKUPS_MAX {
        return Ok(WatchedEvents::default());
    }
    let at = shared.env.clock.wall();
    let mut jobs = Vec::new();
    for id in ids {
        let mut archived = None;
        if !state.jobs.contains(&id) {
            archived = shared.group.archived_job(id).await.map_err(|it| archive_fault(&it))?;
        }
        let job = state.jobs.get(&id).or(archived.as_ref());
        let Some((job, mut watched)) = job.and_then(|it| Some((it, watched_job(&state, it, at)?)))
        else {
            continue;
        };
        if blocked.contains(&id) {
            watched.gaps = shared
                .with_leader(|leader, now| job_view(&state, job, Some((leader, now))).gaps)?;
        }
        jobs.push(watched);
    }
    let archived = cut_at.is_none().then_some(confirmed.archived);
    Ok(WatchedEvents { next: cut_at.or(Some(end)), jobs, archived })
}

/// The archive comes last, so that a job which moves there during the listing is not missed.
pub(crate) async fn jobs(
    shared: &Shared,
    request: &ClientRequest,
    query: WatchedJobsQuery,
) -> Result<WatchedJobs, Fault> {
    let state = confirm_sender(shared, request, None).await?;
    let at = shared.env.clock.wall();
    let place: WatchedPlace = place(&query.after)?.unwrap_or_default();
    if let Some(before) = place.archived_before {
        return archived_jobs(shared, &state, &query, before).await;
    }
    let from = place.after_job.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
    let mut jobs = Vec::new();
    let mut after_job = None;
    for (id, job) in state.jobs.range::<JobId, _>((from, Bound::Unbounded)).take(EXAMINED_MAX) {
        after_job = Some(*id);
        if !job.has_ended() || job.order >= query.admitted_from {
            jobs.extend(watched_job(&state, job, at));
        }
    }
    let next = WatchedPlace { after_job, archived_before: after_job.is_none().then_some(u64::MAX) };
    Ok(WatchedJobs { jobs, next: Blob(next.encode()) })
}

async fn archived_jobs(
    shared: &Shared,
    state: &State,
    query: &WatchedJobsQuery,
    before: u64,
) -> Result<WatchedJobs, Fault> {
    // A restored site uses the numbers of its archive again.
    let is_restored = state.last_restore.is_some_and(|it| it.revision > query.revision);
    let known = if is_restored { 0 } else { query.archived };
    let found = shared.group.archived_before(before, EXAMINED_MAX).await;
    let mut found = found.map_err(|error| archive_fault(&error))?;
    found.retain(|(number, _)| *number > known);
    let next = found.last().map(|(number, _)| {
        WatchedPlace { after_job: None, archived_before: Some(*number) }.encode()
    });
    found.retain(|(_, job)| job.order >= query.admitted_from);
    let at = shared.env.clock.wall();
    let jobs = found.iter().filter_map(|(_, job)| watched_job(state, job, at)).collect();
    Ok(WatchedJobs { jobs, next: Blob(next.unwrap_or_default()) })
}

pub(crate) async fn budgets(
    shared: &Shared,
    request: &ClientRequest,
    query: LowBudgetsQuery,
) -> Result<LowBudgets, Fault> {
    let state = confirm_sender(shared, request, None).await?;
    let at = shared.env.clock.wall();
    let from = query.after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
    let accounts = state.budgets.range::<AccountId, _>((from, Bound::Unbounded));
    let low = accounts.filter_map(|(account, _)| {
        let budget = shared.with_view(|leader| leader?.0.budget(&state, account))?;
        low_budget(&state, account, budget, at)
    });
    let mut page = PageBudget::new(&Page { is_paged: true, ..Page::default() }, BUDGETS_MAX);
    Ok(LowBudgets { budgets: low.take_while(|budget| page.try_add(budget)).collect() })
}

/// Refuses other gateways, such as the web server. Submitters are warned according to the recorded
/// channel, so the sender has to use that one.
async fn confirm_sender(
    shared: &Shared,
    request: &ClientRequest,
    channel: Option<NotifyChannel>,
) -> Result<State, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::BILLING, "sending notifications")?;
    let name = &request.principal()?.user;
    let recorded = state.users.get(name).and_then(sender_channel);
    let channel = channel.or(recorded).unwrap_or(NotifyChannel::Mail);
    if recorded == Some(channel) {
        return Ok(state);
    }
    Err(Fault::new(FaultCode::Forbidden, format!("{name} may not send notifications by {channel}"))
        .with_hint(format!("as an admin: `federation user set {name} --sends {channel}`")))
}
