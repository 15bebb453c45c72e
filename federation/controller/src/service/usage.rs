//! Answers the pages of usage reports, exports and statements.

use federation_core::{
    UsageSelection, awaited_peers, closes_of, departure_closes_of, job_goodput, lacks_batches,
    open_reason,
};
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::usage::{DAY, Goodput, TaggedRecord, TimeSpan};
use specs::version::ClusterVersion;
use specs::wire::client::{
    BatchPage, BatchQuery, SiteCertificates, StatementPage, StatementQuery, UsagePage, UsageQuery,
    UsageView,
};

use super::lookup;
use super::peer::calling_site;
use crate::access::peer_keys::{certificates_of, earlier_certificates};
use crate::journals::unreadable;
use crate::request::ClientRequest;
use crate::shared::Shared;
use crate::usage::batches;
use crate::usage::reader::cursor_in;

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
    let state = selection.state.clone();
    let page = shared.usage_reader.read(journal, cursor, period, &state, move |page| {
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
    page.omitted = truncate_to_response(&mut page.records);
    let mut awaited_peers = awaited_peers(state, selection.query.period);
    awaited_peers.retain(|_| selection.jobs.is_none());
    Ok(UsagePage {
        missing: awaited_peers.len() as u64,
        departed_peers: awaited_peers
            .iter()
            .filter(|it| !state.peers.contains(*it))
            .cloned()
            .collect(),
        awaited_peers,
        cursor: Some(cursor_in(state, None)),
        unknown: selection.unknown(),
        goodput: selection.goodput.clone(),
        ..page
    })
}

fn page_of(selection: &UsageSelection, mut records: Vec<TaggedRecord>) -> UsagePage {
    records.retain(|record| selection.selects(record));
    records.iter_mut().for_each(|record| selection.redact_costs(record));
    for tags in records.iter_mut().filter_map(|record| record.tags.as_mut()) {
        selection.mark_purged(tags);
    }
    if matches!(selection.query.view, UsageView::OwnRecords | UsageView::LentRecords) {
        return UsagePage { records, ..UsagePage::default() };
    }
    UsagePage { rows: selection.rows(&records), ..UsagePage::default() }
}

pub(crate) async fn statement(
    shared: &Shared,
    query: StatementQuery,
) -> Result<StatementPage, Fault> {
    let StatementQuery { peer, month, cursor } = query;
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::USAGE, "recording usage")?;
    let mut signers =
        Vec::from([&shared.site, &peer].map(|it| certificates_of(shared, &state, it)));
    if peer == shared.site || signers.iter().any(Vec::is_empty) {
        return Err(Fault::new(FaultCode::NotFound, format!("there is no peer {peer}"))
            .with_hint("see `federation site ls`"));
    }
    let authorities = signers.iter().filter_map(|all| all.last().cloned()).collect();
    signers.extend(earlier_certificates(&state, &peer));
    let page = batches::read(shared, &state, &peer, month, cursor).await?;
    let is_awaited = cursor.is_none() && lacks_batches(&state, &peer, month);
    // A later page could have a close whose batches are beyond the cursor's end.
    let is_first = cursor.is_none();
    let mut closes = closes_of(&state, &peer, month.start);
    closes.extend(departure_closes_of(&state, &peer, month.start));
    let has_departed = is_awaited && !state.peers.contains(&peer);
    Ok(StatementPage {
        closes: if is_first { closes } else { Vec::new() },
        departed_peers: Vec::from_iter(has_departed.then(|| peer.clone())),
        open_reason: open_reason(&state, &peer, month, shared.env.clock.wall())
            .filter(|_| is_first),
        authorities,
        signers: signers
            .into_iter()
            .map(|certificates| SiteCertificates { certificates })
            .collect(),
        batches: page.batches,
        cursor: page.cursor,
        missing: page.missing + u64::from(is_awaited),
        awaited_peers: Vec::from_iter(is_awaited.then_some(peer)),
    })
}

/// Answers a restored peer. It receives only records of its own loans and guests.
pub(crate) async fn batches_for_peer(
    shared: &Shared,
    request: &ClientRequest,
    BatchQuery { since, cursor }: BatchQuery,
) -> Result<BatchPage, Fault> {
    let peer = calling_site(request)?;
    let state = shared.confirm().await?;
    if !state.peers.contains(peer) {
        return Err(Fault::new(FaultCode::Forbidden, format!("{peer} is not joined")));
    }
    if cursor.is_some() {
        let period = TimeSpan { start: since, ..TimeSpan::ALWAYS };
        return batches::read(shared, &state, peer, period, cursor).await;
    }
    let mut unsettled = shared
        .run_long(|| shared.with_leader(|leader, now| leader.unsettled_usage(now, &state, peer)))?;
    truncate_to_response(&mut unsettled);
    Ok(BatchPage { unsettled, cursor: Some(cursor_in(&state, None)), ..BatchPage::default() })
}

/// Returns the number of records that do not fit into one response.
fn truncate_to_response(records: &mut Vec<TaggedRecord>) -> u64 {
    let count = records.len();
    let mut bytes = 0;
    records.retain(|record| {
        bytes += record.encode().len();
        bytes <= PROVISIONAL_BYTES_MAX
    });
    (count - records.len()) as u64
}
