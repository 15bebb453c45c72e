//! Lists batch scripts for `squeue` and `sacct`, and describes the site for `sinfo`.
//!
//! Pages follow the numbers of scripts through both the state and the archive. A job that is archived
//! between two pages is therefore listed exactly once.

use std::collections::BTreeMap;

use federation_core::{
    Job, NumberSet, Principal, Redaction, State, account_of, matches_script, script_group,
    script_job, scripts_from,
};
use federation_raft::{FoundScripts, ScriptSearch, name_hash};
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::wire::listing::Page;
use specs::wire::script_jobs::{
    QUERY_NAMES_MAX, QUERY_NUMBERS_MAX, ScriptPage, ScriptQuery, ScriptSite,
};

use crate::request::{ClientRequest, Encoded};
use crate::service::lookup::{archive_fault, number_set};
use crate::service::pages::PageBudget;
use crate::service::site;
use crate::shared::Shared;

/// Most jobs of the state in one page.
const PAGE_JOBS_MAX: usize = 20_000;
/// Most archived jobs that are read for one page. Each includes its script and its environment.
const PAGE_ARCHIVED_MAX: usize = 1_000;

pub(crate) async fn list(
    shared: &Shared,
    request: &ClientRequest,
    query: ScriptQuery,
) -> Result<Encoded<ScriptPage>, Fault> {
    check_size(&query)?;
    let state = shared.confirm().await?;
    let principal = request.principal()?;
    let numbers = number_set(shared, &state, &query.numbers).await?;
    let numbers = (!query.numbers.is_empty()).then_some(numbers);
    let archived = search_archive(shared, &state, &query, numbers.as_ref()).await?;
    let at = shared.env.clock.wall();
    Ok(shared.run_long(|| {
        let in_state: Box<dyn Iterator<Item = (u64, &Job)>> = match &numbers {
            Some(numbers) => Box::new(numbers.in_state(&state).split_off(&query.from).into_iter()),
            None => Box::new(scripts_from(&state, query.from, query.ended_since.is_some())),
        };
        let mut jobs: BTreeMap<u64, &Job> = in_state
            .take_while(|(number, _)| archived.next.is_none_or(|next| *number < next))
            .filter(|(_, job)| matches_script(&state, principal, job, &query))
            .take(PAGE_JOBS_MAX + 1)
            .collect();
        let next = jobs.keys().nth(PAGE_JOBS_MAX).copied().or(archived.next);
        let more = archived.jobs.iter().map(|(number, job)| (*number, job));
        jobs.extend(more.filter(|(_, job)| matches_script(&state, principal, job, &query)));
        jobs.retain(|number, _| next.is_none_or(|next| *number < next));
        let next = next.unwrap_or_default();
        let mut page = ScriptPage { revision: state.revision, at, groups: Vec::new(), next };
        fill(&mut page, &state, principal, jobs);
        Encoded::new(page)
    }))
}

pub(crate) async fn describe_site(
    shared: &Shared,
    request: &ClientRequest,
    page: Page,
) -> Result<ScriptSite, Fault> {
    let state = shared.confirm().await?;
    let principal = request.principal()?;
    let user = principal.user.clone();
    let unix_name = state.users.get(&user).and_then(|user| user.unix_name.as_ref());
    let mut accounts = principal.accounts.clone();
    if accounts.is_empty() && principal.has_own_account {
        accounts.push(account_of(user.as_str()));
    }
    let caller = ScriptSite {
        site: shared.site.clone(),
        unix_user: unix_name.map_or(user.as_str(), |name| name.as_str()).to_owned(),
        user,
        accounts,
        nodes: Vec::new(),
        next: Blob::default(),
    };
    if principal.attempt.as_ref().is_some_and(|attempt| attempt.peer.is_some()) {
        return Ok(caller);
    }
    let views = shared.run_long(|| site::nodes(shared, request, &state, page))?;
    Ok(ScriptSite { nodes: views.nodes, next: views.next, ..caller })
}

fn check_size(query: &ScriptQuery) -> Result<(), Fault> {
    let others = [query.names.len(), query.users.len(), query.states.len()];
    if query.numbers.len() <= QUERY_NUMBERS_MAX && others.iter().all(|it| *it <= QUERY_NAMES_MAX) {
        return Ok(());
    }
    let message = format!(
        "a listing takes at most {QUERY_NUMBERS_MAX} jobs, and {QUERY_NAMES_MAX} names or users"
    );
    Err(Fault::new(FaultCode::InvalidArgument, message).with_hint("divide it into several"))
}

async fn search_archive(
    shared: &Shared,
    state: &State,
    query: &ScriptQuery,
    numbers: Option<&NumberSet>,
) -> Result<FoundScripts, Fault> {
    let wants_ended = query.states.is_empty() || query.states.iter().any(|it| it.is_terminal());
    let Some(ended_since) = query.ended_since.filter(|_| wants_ended) else {
        return Ok(FoundScripts::default());
    };
    let search = ScriptSearch {
        numbers: numbers.cloned(),
        name_hashes: query.names.iter().map(|name| name_hash(name)).collect(),
        ended_since,
        from: query.from,
        archived: state.archived,
        most: PAGE_ARCHIVED_MAX,
    };
    shared.group.archived_scripts(search).await.map_err(|error| archive_fault(&error))
}

/// Adds the jobs to the page, and lowers its `next` if not all of them fit.
fn fill(page: &mut ScriptPage, state: &State, principal: &Principal, jobs: BTreeMap<u64, &Job>) {
    let mut budget = PageBudget::new(&Page { is_paged: true, ..Page::default() }, 0);
    let mut previous: Option<&Job> = None;
    let mut indexes = Vec::new();
    for (number, job) in jobs {
        let is_same =
            previous.replace(job).is_some_and(|previous| previous.spec.is_same(&job.spec));
        let fits = if let Some(group) = page.groups.last_mut().filter(|_| is_same) {
            let row = script_job(state, job, &group.spec, &indexes);
            budget.try_add(&row).then(|| group.jobs.push(row))
        } else {
            let mut group = script_group(Redaction::new(state, principal), job);
            indexes = group.spec.script.as_ref().map(|it| it.indexes()).unwrap_or_default();
            group.jobs.push(script_job(state, job, &group.spec, &indexes));
            budget.try_add(&group).then(|| page.groups.push(group))
        };
        if fits.is_none() {
            page.next = number;
            return;
        }
    }
}
