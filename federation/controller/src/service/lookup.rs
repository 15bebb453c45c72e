//! Finds the jobs that a text names, in the state and in the archive.
//!
//! A complete id and a job's number have precedence. A text that is both a name and a
//! prefix of another id is an error. The state is searched before the archive. A name refers to the
//! user's own jobs first.
//!
//! Only jobs that the user may see are considered, so a hidden job is reported like an unknown one.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;

use federation_core::{
    Job, JobQuery, JobScope, NumberSet, Principal, State, array_elements, ids_from, numbered_jobs,
    resolve_jobs_for,
};
use federation_raft::ScriptSearch;
use specs::fault::{Fault, FaultCode};
use specs::id::JobId;
use specs::job::ARRAY_MAX;
use specs::job::script_number::ScriptNumber;

use crate::access::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

/// A job of the state, or one that was read from the archive.
pub(crate) struct FoundJob<'a> {
    pub(crate) job: Cow<'a, Job>,
    pub(crate) archived: bool,
}

impl<'a> FoundJob<'a> {
    pub(crate) fn in_state(job: &'a Job) -> Self {
        Self { job: Cow::Borrowed(job), archived: false }
    }
}

/// Most archived jobs with one prefix that are searched for a visible one.
const PREFIX_MATCHES_MAX: usize = 256;
/// Most arrays of which one request names single elements. Each may need a search of the archive.
const INDEXED_ARRAYS_MAX: usize = 1_000;

/// The jobs that `text` names, ordered by array index; at least one.
pub(crate) async fn find<'a>(
    shared: &Shared,
    request: &ClientRequest,
    state: &'a State,
    text: &str,
) -> Result<Vec<FoundJob<'a>>, Fault> {
    if state.archived == 0 {
        return find_in_state(shared, request, state, text);
    }
    let found = find_anywhere(shared, request.principal()?, state, text).await;
    found.inspect_err(|fault| note_miss(shared, request, text, fault))
}

/// The job with that id, in the state or in the archive.
pub(crate) async fn find_by_id<'a>(
    shared: &Shared,
    request: &ClientRequest,
    state: &'a State,
    id: JobId,
) -> Result<FoundJob<'a>, Fault> {
    let principal = request.principal()?;
    let found = match state.jobs.get(&id) {
        Some(job) => Some(FoundJob::in_state(job)),
        None => shared.group.archived_job(id).await.map_err(|it| archive_fault(&it))?.map(archived),
    };
    found.filter(|found| principal.sees(state, &found.job)).ok_or_else(|| {
        let fault =
            not_here(shared, Fault::new(FaultCode::NotFound, format!("there is no job {id}")));
        note_miss(shared, request, &id.to_string(), &fault);
        fault
    })
}

/// Records a failed lookup of a user that does not see all jobs. The entry is the same whether the
/// job is hidden or unknown.
fn note_miss(shared: &Shared, request: &ClientRequest, text: &str, fault: &Fault) {
    let is_restricted = request.principal.as_ref().is_some_and(|it| !it.sees_all_accounts);
    if is_restricted && fault.code == FaultCode::NotFound {
        audited::note_refusal(shared, request, &format!("job/{text}"), fault.code);
    }
}

async fn find_anywhere<'a>(
    shared: &Shared,
    principal: &Principal,
    state: &'a State,
    text: &str,
) -> Result<Vec<FoundJob<'a>>, Fault> {
    let query = JobQuery::parse(text).within(JobScope::Visible(principal));
    if let Some(number) = query.number() {
        let mut found = find_by_number(shared, state, number).await?;
        found.retain(|it| query.elements().include(&it.job) && principal.sees(state, &it.job));
        if !found.is_empty() {
            return Ok(found);
        }
    }
    if query.complete_id().is_none() {
        for owner in [Owner::User, Owner::Any] {
            if let Some(found) = find_by_name(shared, principal, owner, state, query).await? {
                if let Some(named) = found.first() {
                    let archived =
                        archived_by_prefix(shared, principal, state, query.name()).await?;
                    query.check_unambiguous(state, &named.job, &archived)?;
                }
                return add_archived_elements(shared, query, found).await;
            }
        }
    }
    let found = match query.by_id(state) {
        Ok(ids) => in_state(state, &ids),
        Err(fault) if fault.code == FaultCode::NotFound => {
            let job = find_archived_by_id(shared, principal, state, query.name()).await?;
            let job = job.ok_or_else(|| not_here(shared, fault.clone()))?;
            if !query.has_elements() {
                return Ok(vec![archived(job)]);
            }
            return elements_of(shared, state, query, &job).await?.ok_or(fault);
        }
        Err(fault) => return Err(fault),
    };
    if query.has_elements() { add_archived_elements(shared, query, found).await } else { Ok(found) }
}

/// The jobs that a number names, including hidden ones.
async fn find_by_number<'a>(
    shared: &Shared,
    state: &'a State,
    number: ScriptNumber,
) -> Result<Vec<FoundJob<'a>>, Fault> {
    let jobs = numbered_jobs(state, number);
    let is_array = number.index.is_none() && array_elements(state, number.number).next().is_some();
    let expected = jobs.first().filter(|_| is_array).map_or(1, |job| job.spec().array as usize);
    let mut found: Vec<FoundJob<'a>> = jobs.into_iter().map(FoundJob::in_state).collect();
    if found.len() < expected {
        let numbers = number_set(shared, state, &[number]).await?;
        let more = archived_numbers(shared, state, numbers, ARRAY_MAX as usize).await?;
        found.extend(more.into_iter().map(archived));
        found.sort_by_key(|it| it.job.array_index);
    }
    Ok(found)
}

/// Replaces each index by the number of its element. That needs one member of each such array.
pub(crate) async fn number_set(
    shared: &Shared,
    state: &State,
    numbers: &[ScriptNumber],
) -> Result<NumberSet, Fault> {
    let mut set = NumberSet::default();
    let mut indexed: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
    for number in numbers {
        match number.index {
            Some(index) => indexed.entry(number.number).or_default().push(index),
            None => set.add(number.number),
        }
    }
    if indexed.len() > INDEXED_ARRAYS_MAX {
        let message = format!("a request names elements of at most {INDEXED_ARRAYS_MAX} arrays");
        return Err(Fault::new(FaultCode::InvalidArgument, message).with_hint("name whole arrays"));
    }
    for (first, indexes) in indexed {
        if let Some((_, member)) = array_elements(state, first).next() {
            set.add_elements(member, &indexes);
            continue;
        }
        let array = NumberSet { arrays: [first].into(), ..NumberSet::default() };
        if let Some(member) = archived_numbers(shared, state, array, 1).await?.first() {
            set.add_elements(member, &indexes);
        }
    }
    Ok(set)
}

async fn archived_numbers(
    shared: &Shared,
    state: &State,
    numbers: NumberSet,
    most: usize,
) -> Result<Vec<Job>, Fault> {
    let numbers = Some(numbers);
    let search =
        ScriptSearch { numbers, archived: state.archived, most, ..ScriptSearch::default() };
    let found = shared.group.archived_scripts(search).await.map_err(|it| archive_fault(&it))?;
    Ok(found.jobs.into_values().collect())
}

/// As [`find`], without the archive.
pub(crate) fn find_in_state<'a>(
    shared: &Shared,
    request: &ClientRequest,
    state: &'a State,
    text: &str,
) -> Result<Vec<FoundJob<'a>>, Fault> {
    let ids = resolve_jobs_for(state, request.principal()?, text, shared.env.clock.wall());
    Ok(in_state(state, &ids.inspect_err(|fault| note_miss(shared, request, text, fault))?))
}

/// Adds a hint to the error for a missing job, if the archive has dropped old jobs.
fn not_here(shared: &Shared, fault: Fault) -> Fault {
    if shared.group.archive().dropped == 0 {
        return fault;
    }
    fault.with_hint(
        "if it ended long ago, it was dropped from the archive, whose size `archive_max_mib` in \
         `controller.toml` limits",
    )
}

pub(crate) fn archive_fault(error: &io::Error) -> Fault {
    Fault::new(FaultCode::Internal, format!("the archive cannot be read: {error}"))
}

/// Whose jobs a name may refer to.
#[derive(Clone, Copy)]
enum Owner {
    User,
    Any,
}

impl Owner {
    fn scope(self, principal: &Principal) -> JobScope<'_> {
        match self {
            Self::User => JobScope::Own(principal),
            Self::Any => JobScope::Visible(principal),
        }
    }
}

/// The jobs of that name in the state, or else the one that was archived last.
async fn find_by_name<'a>(
    shared: &Shared,
    principal: &Principal,
    owner: Owner,
    state: &'a State,
    query: JobQuery<'_>,
) -> Result<Option<Vec<FoundJob<'a>>>, Fault> {
    let missing_element =
        match query.within(owner.scope(principal)).by_name(state, shared.env.clock.wall()) {
            Ok(Some(ids)) => return Ok(Some(in_state(state, &ids))),
            Ok(None) => None,
            Err(fault) if fault.code == FaultCode::NotFound => Some(fault),
            Err(fault) => return Err(fault),
        };
    let elements = query.elements();
    let principal = principal.clone();
    let state = state.clone();
    let latest = shared.group.archived_named(query.name(), 1, move |job| {
        elements.include(job) && owner.scope(&principal).includes(&state, job)
    });
    match latest.await.map_err(|error| archive_fault(&error))?.pop() {
        Some(job) => Ok(Some(vec![archived(job)])),
        None => missing_element.map_or(Ok(None), Err),
    }
}

async fn find_archived_by_id(
    shared: &Shared,
    principal: &Principal,
    state: &State,
    text: &str,
) -> Result<Option<Job>, Fault> {
    if let Ok(id) = text.parse::<JobId>() {
        let job = shared.group.archived_job(id).await.map_err(|error| archive_fault(&error))?;
        return Ok(job.filter(|job| principal.sees(state, job)));
    }
    let mut found = archived_by_prefix(shared, principal, state, text).await?;
    if found.len() > 1 {
        let message = format!("several archived jobs have ids that begin with `{text}`");
        return Err(Fault::new(FaultCode::Conflict, message).with_hint("give more of the id"));
    }
    Ok(found.pop())
}

/// The first archived jobs whose ids begin with the text.
async fn archived_by_prefix(
    shared: &Shared,
    principal: &Principal,
    state: &State,
    text: &str,
) -> Result<Vec<Job>, Fault> {
    let Some((from, to)) = ids_from(text) else { return Ok(Vec::new()) };
    let most = if principal.sees_all_accounts { 2 } else { PREFIX_MATCHES_MAX };
    let found = shared.group.archived_between(from, to, most).await;
    let mut found = found.map_err(|error| archive_fault(&error))?;
    found.retain(|job| principal.sees(state, job));
    Ok(found)
}

/// The selected elements of the array that the archived `member` belongs to; none if there are
/// none.
async fn elements_of<'a>(
    shared: &Shared,
    state: &'a State,
    query: JobQuery<'_>,
    member: &Job,
) -> Result<Option<Vec<FoundJob<'a>>>, Fault> {
    let found = in_state(state, &query.elements().in_array_of(state, member));
    let found = complete_array(shared, query, member, found).await?;
    Ok(Some(found).filter(|found| !found.is_empty()))
}

async fn add_archived_elements<'a>(
    shared: &Shared,
    query: JobQuery<'_>,
    found: Vec<FoundJob<'a>>,
) -> Result<Vec<FoundJob<'a>>, Fault> {
    let Some(member) = found.first().map(|first| first.job.clone()) else { return Ok(found) };
    complete_array(shared, query, &member, found).await
}

/// Adds the selected elements of `member`'s array that `found` lacks. Elements are archived one by
/// one, so an array can be in both places.
async fn complete_array<'a>(
    shared: &Shared,
    query: JobQuery<'_>,
    member: &Job,
    mut found: Vec<FoundJob<'a>>,
) -> Result<Vec<FoundJob<'a>>, Fault> {
    let spec = member.spec();
    let elements = query.elements();
    let missing = elements.count(spec.array).saturating_sub(found.len());
    if missing == 0 {
        return Ok(found);
    }
    let order = member.order;
    let known: Vec<u32> = found.iter().map(|it| it.job.array_index).collect();
    let more = shared.group.archived_named(spec.name(), missing, move |job| {
        job.order == order
            && elements.include(job)
            && known.binary_search(&job.array_index).is_err()
    });
    found.extend(more.await.map_err(|error| archive_fault(&error))?.into_iter().map(archived));
    found.sort_by_key(|it| it.job.array_index);
    Ok(found)
}

fn in_state<'a>(state: &'a State, ids: &[JobId]) -> Vec<FoundJob<'a>> {
    let jobs = ids.iter().filter_map(|id| state.jobs.get(id));
    jobs.map(FoundJob::in_state).collect()
}

fn archived<'a>(job: Job) -> FoundJob<'a> {
    FoundJob { job: Cow::Owned(job), archived: true }
}
