//! Reads the batches that this site has signed with a peer, and fetches those that a restore has
//! lost.

use fabric_quic::backoff::Backoff;
use federation_core::{BatchFetch, Reply, State, is_batch_with};
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::unit::Millis;
use specs::usage::{TaggedRecord, TimeSpan};
use specs::wire::client::{BatchPage, BatchQuery, UsageCursor};
use specs::wire::method::Method;

use super::reader::cursor_in;
use super::signatures;
use crate::access::peer_keys;
use crate::journals::unreadable;
use crate::reachability::peer_calls::call_peer;
use crate::request::decode;
use crate::shared::Shared;

const CHECK_INTERVAL: Millis = Millis(1_000);
const RETRY: Backoff = Backoff { base: Millis(250), cap: Millis(30_000) };

/// One page of this controller's journal.
pub(crate) async fn read(
    shared: &Shared,
    state: &State,
    peer: &SiteId,
    period: TimeSpan,
    cursor: Option<UsageCursor>,
) -> Result<BatchPage, Fault> {
    let journal = &shared.group.journals().usage;
    let peer = peer.clone();
    let cursor = cursor_in(state, cursor);
    let chain = Some(state.authority.chain.clone());
    let page = shared.usage_reader.read(journal, cursor, period, state, move |mut page| {
        page.entries.retain(|entry| is_batch_with(entry, &peer));
        let records = page.entries.iter_mut().flat_map(|entry| &mut entry.records);
        records.for_each(TaggedRecord::remove_tenant_terms);
        BatchPage {
            unsettled: Vec::new(),
            cursor: page.next_cursor(),
            missing: page.missing,
            batches: page.entries,
            chain,
        }
    });
    page.await.map_err(|error| unreadable(&error))
}

/// Runs at the leader, and never returns.
pub(crate) async fn fetch_loop(shared: &Shared, peer: &SiteId) {
    let mut failures = 0;
    let mut last_code = None;
    loop {
        if !shared.group.inspect(|state| state.batch_gaps.contains(peer)) {
            shared.env.sleep(CHECK_INTERVAL).await;
            continue;
        }
        let Err(fault) = fetch(shared, peer).await else {
            tracing::info!(%peer, "this site has all usage records that it has signed with the peer");
            continue;
        };
        if last_code.replace(fault.code) != Some(fault.code) {
            tracing::warn!(
                %peer, %fault,
                "cannot fetch signed usage records after a restore; reports and statements may be \
                 incomplete until a retry succeeds"
            );
        }
        shared.env.sleep(RETRY.delay(failures, shared.env.random_u64())).await;
        failures = failures.saturating_add(1);
    }
}

async fn fetch(shared: &Shared, peer: &SiteId) -> Result<(), Fault> {
    let state = shared.confirm().await?;
    let Some(mut fetch) = BatchFetch::new(&state, peer) else { return Ok(()) };
    let first = fetch_page(shared, peer, &mut fetch, None).await;
    if first.as_ref().is_err_and(|fault| fault.code == FaultCode::Unimplemented)
        && let Some(command) = fetch.defer(shared.env.clock.wall())
    {
        shared.propose(command).await?;
    }
    let mut cursor = first?;
    read_own_entries(shared, &state, peer, &mut fetch).await?;
    while cursor.is_some() {
        cursor = fetch_page(shared, peer, &mut fetch, cursor).await?;
    }
    if shared.group.state().batch_gaps.contains(peer) {
        return Err(Fault::new(FaultCode::Busy, "the peer's leader lacks entries of its journal"));
    }
    Ok(())
}

async fn read_own_entries(
    shared: &Shared,
    state: &State,
    peer: &SiteId,
    fetch: &mut BatchFetch,
) -> Result<(), Fault> {
    let mut cursor = Some(UsageCursor { next: fetch.first_own_entry(), ..cursor_in(state, None) });
    while cursor.is_some() {
        let page = read(shared, state, peer, fetch.period(), cursor).await?;
        // A batch would count twice if another controller has it.
        if page.missing > 0 && state.controllers.len() > 1 {
            return Err(Fault::new(FaultCode::Busy, "this leader lacks entries of its journal"));
        }
        page.batches.iter().for_each(|entry| fetch.handle_own_entry(entry));
        cursor = page.cursor;
    }
    Ok(())
}

/// Returns the cursor of the next page.
async fn fetch_page(
    shared: &Shared,
    peer: &SiteId,
    fetch: &mut BatchFetch,
    cursor: Option<UsageCursor>,
) -> Result<Option<UsageCursor>, Fault> {
    let query = BatchQuery { since: fetch.period().start, cursor };
    let answer = call_peer(shared, peer, Method::PeerBatches, query.encode(), Millis::ZERO).await?;
    let mut page: BatchPage = decode(&answer)?;
    peer_keys::follow(shared, peer, page.chain.as_ref()).await?;
    // No signature covers the tags, and a peer must not set prices or credits here.
    let signed = page.batches.iter_mut().flat_map(|entry| &mut entry.records);
    signed.chain(&mut page.unsettled).for_each(TaggedRecord::remove_tenant_terms);
    // This site's entries are read only after the first page.
    page.batches.retain(|_| cursor.is_some());
    shared.run_long(|| {
        signatures::check_fetched(shared, &shared.group.state(), peer, &mut page.batches)
    });
    let next = page.cursor;
    for command in fetch.handle_page(page, shared.env.clock.wall()) {
        if let Reply::NoOp(why) = shared.propose(command).await? {
            return Err(Fault::new(FaultCode::Conflict, why));
        }
    }
    Ok(next)
}
