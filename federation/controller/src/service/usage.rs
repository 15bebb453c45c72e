//! Answers the pages of usage reports, exports and statements.

use federation_core::{State, UsageSelection, job_goodput};
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::usage::{DAY, Goodput, TaggedRecord};
use specs::version::ClusterVersion;
use specs::wire::client::{
    StatementPage, StatementQuery, UsageCursor, UsagePage, UsageQuery, UsageView,
};

use super::lookup;
use crate::journals::unreadable;
use crate::request::ClientRequest;
use crate::shared::Shared;
use crate::usage::signatures::authority_of;

/// The provisional records of an export are one response.
const PROVISIONAL_BYTES_MAX: usize = 15 << 20;

pub(crate) async fn report(
    shared: &Shared,
    request: &ClientRequest,
    query: UsageQuery,
) -> Result<UsagePage, Fault> {
    let selection = select(shared, request, query).await?;
    if selection.query.cursor.is_none() {
        return shared.run_long(|| first_page(shared, &selection));
    }
    let cursor = cursor_in(&selection.state, selection.query.cursor);
    let journal = &shared.group.journals().usage;
    let period = selection.query.period;
    let required = selection.state.usage.required_entries(period);
    let page = shared.usage_reader.read(journal, cursor, period, required, move |page| {
        let cursor = page.next_cursor();
        let records = page.entries.into_iter().flat_map(|entry| entry.records).collect();
        UsagePage { cursor, missing: page.missing, ..page_of(&selection, records) }
    });
    page.await.map_err(|error| unreadable(&error))
}

async fn select(
    shared: &Shared,
    request: &ClientRequest,
    mut query: UsageQuery,
) -> Result<UsageSelection, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::USAGE, "recording usage")?;
    let principal = request.principal()?.clone();
    if query.view == UsageView::LentRecords && !principal.sees_all_accounts {
        let message = format!("{} may not see the usage of guests", principal.user);
        return Err(Fault::new(FaultCode::Forbidden, message)
            .with_hint("that needs access to all accounts"));
    }
    let mut jobs = None;
    let mut goodput = None;
    if let Some(text) = &query.job {
        let found = lookup::find(shared, request, &state, text).await?;
        jobs = Some(found.iter().map(|it| it.job.id).collect());
        let at = shared.env.clock.wall();
        goodput = found.iter().map(|it| job_goodput(&state, &it.job, at)).reduce(Goodput::plus);
        // Older files need not be read, unless a host's clock is far behind.
        let submitted_at = found.first().map(|it| it.job.submitted_at).unwrap_or_default();
        query.period.start = query.period.start.max(submitted_at.before(DAY.times(2)));
    }
    Ok(UsageSelection { state, principal, query, jobs, goodput })
}

/// The provisional records, and the entries of the journal that precede them.
fn first_page(shared: &Shared, selection: &UsageSelection) -> Result<UsagePage, Fault> {
    let state = &selection.state;
    let records = shared.with_leader(|leader, now| {
        leader.provisional_records(now, state, |attempt, tags| {
            selection.selects_attempt(attempt, Some(tags))
        })
    })?;
    let mut page = page_of(selection, records);
    let mut bytes = 0;
    page.records.retain(|record| {
        bytes += record.encode().len();
        page.omitted += u64::from(bytes > PROVISIONAL_BYTES_MAX);
        page.omitted == 0
    });
    Ok(UsagePage {
        cursor: Some(cursor_in(state, None)),
        unknown: selection.unknown(),
        goodput: selection.goodput.clone(),
        ..page
    })
}

fn page_of(selection: &UsageSelection, mut records: Vec<TaggedRecord>) -> UsagePage {
    records.retain(|record| selection.selects(record));
    for tags in records.iter_mut().filter_map(|record| record.tags.as_mut()) {
        selection.mark_purged(tags);
    }
    if matches!(selection.query.view, UsageView::OwnRecords | UsageView::LentRecords) {
        return UsagePage { records, ..UsagePage::default() };
    }
    UsagePage { rows: selection.rows(&records), ..UsagePage::default() }
}

fn cursor_in(state: &State, cursor: Option<UsageCursor>) -> UsageCursor {
    let cursor = cursor.unwrap_or(UsageCursor { next: 1, last: u64::MAX });
    UsageCursor { last: cursor.last.min(state.usage.entries), ..cursor }
}

pub(crate) async fn statement(
    shared: &Shared,
    query: StatementQuery,
) -> Result<StatementPage, Fault> {
    let StatementQuery { peer, month, cursor } = query;
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::USAGE, "recording usage")?;
    let of_peer =
        authority_of(shared, &state, &peer).filter(|_| peer != shared.site).ok_or_else(|| {
            Fault::new(FaultCode::NotFound, format!("there is no peer {peer}"))
                .with_hint("see `federation site ls`")
        })?;
    let authorities = vec![Blob(shared.authority.certificate().to_vec()), Blob(of_peer.to_vec())];
    let journal = &shared.group.journals().usage;
    let cursor = cursor_in(&state, cursor);
    let required = state.usage.required_entries(month);
    let page = shared.usage_reader.read(journal, cursor, month, required, move |mut page| {
        page.entries.retain(|entry| {
            let attempt = entry.records.first().map(|it| &it.record.attempt);
            entry.receipt.is_some() && attempt.is_some_and(|it| it.home == peer || it.host == peer)
        });
        StatementPage {
            authorities,
            cursor: page.next_cursor(),
            missing: page.missing,
            batches: page.entries,
        }
    });
    page.await.map_err(|error| unreadable(&error))
}
