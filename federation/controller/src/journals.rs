//! The background tasks of the audit log and the usage journal: they write, fetch and delete
//! entries.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use federation_raft::journal::segment::{self, EntryHead, Frames};
use federation_raft::journal::store::{EntryRange, Journal, JournalKind};
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::unit::{Millis, Timestamp};
use specs::wire::method::Method;

use crate::reachability::controller_calls::{call_controller, other_controllers};
use crate::request::decode;
use crate::shared::Shared;

pub(crate) const FLUSH_INTERVAL: Millis = Millis(250);
/// Until entries are synced, a restart replays them from the site's log.
const SYNC_INTERVAL: Millis = Millis(10_000);
const FETCH_INTERVAL: Millis = Millis(1_000);
/// The pause after a round in which no controller had any wanted entry.
const FETCH_RETRY_DELAY: Millis = Millis(10_000);
const FETCH_TIMEOUT: Millis = Millis(10_000);
/// The size of a fetched page, unless its first entry is larger.
const FETCH_BYTES: usize = 2 << 20;
const RETENTION_INTERVAL: Millis = Millis(600_000);

specs::message! {
    /// The answer to a request for an [`EntryRange`].
    pub struct FetchedEntries {
        /// Consecutive frames; possibly none.
        1 => frames: Blob,
        /// The controller has deleted the entries up to this number.
        2 => dropped: u64,
    }
}

pub(crate) fn start(shared: &Arc<Shared>) {
    let journals = shared.group.journals();
    for journal in [&journals.audit, &journals.usage] {
        shared.env.spawn(write(shared.clone(), journal.clone()));
        shared.env.spawn(fetch(shared.clone(), journal.clone()));
    }
}

async fn write(shared: Arc<Shared>, store: Arc<Journal>) {
    let mut synced_at = shared.env.clock.now();
    let mut retention_due = synced_at;
    let mut is_dirty = false;
    loop {
        shared.env.sleep(FLUSH_INTERVAL).await;
        let now = shared.env.clock.now();
        let applied = shared.group.inspect(|state| store.kind().newest(state));
        let is_behind = store.is_behind(applied);
        is_dirty |= is_behind;
        let syncs = is_dirty && now.since(synced_at) >= SYNC_INTERVAL;
        let is_retention_due = store.kind() == JournalKind::Audit && now >= retention_due;
        let keep = shared.audit_settings.lock().keep.filter(|_| is_retention_due);
        let before = keep.map(|keep| shared.env.clock.wall().minus(Timestamp(keep.0)));
        if !is_behind && !syncs && before.is_none() {
            continue;
        }
        let written = store.off_thread(move |store| {
            store.flush(applied);
            if syncs {
                store.sync();
            }
            before.map_or(Ok(()), |before| store.drop_older(before))
        });
        if let Err(error) = written.await {
            tracing::warn!(
                %error, journal = store.kind().name(),
                "cannot flush or prune a journal; its files are out of date until a retry succeeds"
            );
        }
        if syncs {
            synced_at = now;
            is_dirty = !store.status().error.is_empty();
        }
        if before.is_some() {
            retention_due = now.after(RETENTION_INTERVAL);
        }
    }
}

/// Fetches the entries that this controller has skipped.
async fn fetch(shared: Arc<Shared>, store: Arc<Journal>) {
    loop {
        let wanted = store.status().index.wanted;
        let mut has_progressed = false;
        for range in &wanted {
            has_progressed |= fetch_range(&shared, &store, *range).await;
        }
        if !has_progressed {
            if store.kind() == JournalKind::Usage && !wanted.is_empty() {
                skip_unused_numbers(&shared, &store).await;
            }
            shared
                .env
                .sleep(if wanted.is_empty() { FETCH_INTERVAL } else { FETCH_RETRY_DELAY })
                .await;
        }
    }
}

/// No controller has the entries between a backup and its restore.
async fn skip_unused_numbers(shared: &Shared, store: &Arc<Journal>) {
    let restores = shared.group.inspect(|state| state.usage.restores.clone());
    let skipping = store.off_thread(move |store| {
        for restore in restores.iter().filter(|it| it.backup.is_some()) {
            store
                .skip(EntryRange { first: restore.last_in_backup + 1, last: restore.last_skipped });
        }
        Ok(())
    });
    // The next round repeats it.
    let _ = skipping.await;
}

/// Returns true if fewer entries are wanted afterwards.
async fn fetch_range(shared: &Shared, store: &Arc<Journal>, range: EntryRange) -> bool {
    let method = match store.kind() {
        JournalKind::Audit => Method::AuditFetch,
        JournalKind::Usage => Method::UsageFetch,
    };
    let missing = store.status().index.missing();
    let mut dropped_everywhere = None;
    for other in other_controllers(shared) {
        let call = call_controller(shared, &other, method, range.encode(), FETCH_TIMEOUT);
        let answer = call.await.ok().and_then(|answer| FetchedEntries::decode(&answer).ok());
        let FetchedEntries { frames, dropped } =
            answer.unwrap_or(FetchedEntries { frames: Blob::default(), dropped: 0 });
        dropped_everywhere = Some(dropped.min(dropped_everywhere.unwrap_or(u64::MAX)));
        if !frames.0.is_empty()
            && store
                .off_thread(move |store| store.fill(&frames.0))
                .await
                .is_ok_and(|count| count > 0)
        {
            return true;
        }
    }
    let Some(dropped) = dropped_everywhere.filter(|last| *last >= range.first) else {
        return false;
    };
    let given_up = store.off_thread(move |store| {
        store.give_up(dropped);
        store.sync();
        Ok(())
    });
    given_up.await.is_ok() && store.status().index.missing() < missing
}

/// Answers another controller's request for entries.
pub(crate) async fn answer_fetch(store: &Arc<Journal>, body: &[u8]) -> Result<Bytes, Fault> {
    let range: EntryRange = decode(body)?;
    let frames = store.off_thread(move |store| {
        store.flush(0);
        frames(store, range)
    });
    let frames = Blob(frames.await.map_err(|error| unreadable(&error))?);
    Ok(FetchedEntries { frames, dropped: store.status().index.dropped }.encode().into())
}

pub(crate) fn unreadable(error: &io::Error) -> Fault {
    Fault::new(FaultCode::Internal, format!("cannot read this controller's journal: {error}"))
}

/// The frames of the first file that has entries in `range`, limited to that range and to a page.
pub(crate) fn frames(store: &Journal, range: EntryRange) -> io::Result<Vec<u8>> {
    let mut found = Vec::new();
    for first in segment::list_from(store.dir(), range.first)? {
        if first > range.last || !found.is_empty() {
            break;
        }
        let file = segment::read(store.dir(), first)?;
        for frame in
            Frames::<EntryHead>::of(&file).filter(|frame| frame.entry.number >= range.first)
        {
            if frame.entry.number > range.last || found.len() >= FETCH_BYTES {
                break;
            }
            found.extend(frame.bytes);
        }
    }
    Ok(found)
}
