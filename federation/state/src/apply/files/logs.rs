//! Records the segments of logs, and keeps each job's log within its limit.

use alloc::vec::Vec;

use specs::id::{AccountId, JobId, StoreId};
use specs::job::files::{Digest, FolderId};
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::output::{LOG_BYTES_MAX, LogRange};
use specs::wire::parts::Part;

use super::folders;
use crate::rules::files::logs::{LogSender, check, folder_of, id_of};
use crate::state::logs::StoredSegment;
use crate::state::{Job, LogKey, NodeLog, State};

/// A smaller segment counts as this size, which limits the number of a job's segments.
const SEGMENT_BYTES_MIN: u64 = 32 << 10;
/// Most jobs that are marked as deleted. The oldest job loses its mark first.
const DELETED_MAX: usize = 100_000;

/// Records that the store has the segment.
pub(super) fn add(state: &mut State, store: &StoreId, part: &Part, at: Timestamp) {
    let Ok(LogSender { key, account, host }) = check(state, None, part) else { return };
    let Some((folder, segment)) = part.folder.as_ref().zip(part.segment.clone()) else { return };
    folders::insert(state, store, folder, at, Millis::ZERO);
    if let Some(stored) = state.agreed.folders.get_mut(&folder.id) {
        stored.log = Some(key);
    }
    let mut log = state.agreed.logs.take(&key).unwrap_or_else(|| NodeLog {
        account,
        host,
        node: part.node.clone(),
        segments: Vec::new(),
        last_ranges: Vec::new(),
        written_at: at,
    });
    log.written_at = at;
    for range in &segment.ranges {
        advance(&mut log.last_ranges, *range);
    }
    let digest = folder.id.digest;
    log.segments.retain(|known| known.digest != digest);
    let index = log.segments.partition_point(|known| known.segment.position <= segment.position);
    log.segments.insert(index, StoredSegment { digest, segment });
    state.agreed.logs.insert(key, log);
    remove_covered(state, &folder.id);
    trim(state, key.job);
}

fn advance(last_ranges: &mut Vec<LogRange>, range: LogRange) {
    match last_ranges.binary_search_by_key(&range.stream, |last| last.stream) {
        Ok(index) if last_ranges[index].end() < range.end() => last_ranges[index] = range,
        Ok(_) => {}
        Err(index) => last_ranges.insert(index, range),
    }
}

/// Removes the segments that a node has merged into this folder, unless they have more copies.
pub(super) fn remove_covered(state: &mut State, id: &FolderId) {
    let Some(folder) = state.folders.get(id) else { return };
    let Some(key) = folder.log else { return };
    let Some(log) = state.logs.get(&key) else { return };
    let Some(merged) = log.segments.iter().find(|it| it.digest == id.digest) else { return };
    let others = log.segments.iter().filter(|it| it.digest != id.digest);
    let covered = others.filter(|it| {
        merged.segment.covers(&it.segment)
            && folder_of(state, key, log, it.digest)
                .is_none_or(|old| old.stores.len() <= folder.stores.len())
    });
    for digest in covered.map(|it| it.digest).collect::<Vec<_>>() {
        remove_segment(state, key, digest);
    }
}

/// Removes segments from the middle of the job's longest logs, until it is within its limit.
fn trim(state: &mut State, job: JobId) {
    loop {
        let logs: Vec<_> = state.logs.range(LogKey::all_of(job)).collect();
        if logs.iter().map(|(_, log)| counted_bytes(log)).sum::<u64>() <= LOG_BYTES_MAX {
            return;
        }
        let longest = logs.into_iter().max_by_key(|(_, log)| counted_bytes(log));
        let Some((key, log)) = longest else { return };
        // Rounded, so that the gap begins at the same place each time.
        let head_bytes = counted_bytes(log).next_power_of_two() / 4;
        let after_head = log.segments.partition_point(|it| it.segment.position < head_bytes);
        let index = after_head.min(log.segments.len().saturating_sub(2)).max(1);
        let Some(surplus) = log.segments.get(index).or(log.segments.first()) else { return };
        let key = *key;
        let digest = surplus.digest;
        remove_segment(state, key, digest);
    }
}

fn counted_bytes(log: &NodeLog) -> u64 {
    log.segments.iter().map(|it| it.segment.bytes().max(SEGMENT_BYTES_MIN)).sum()
}

fn remove_segment(state: &mut State, key: LogKey, digest: Digest) {
    if let Some(id) = state.logs.get(&key).and_then(|log| id_of(state, key, log, digest)) {
        folders::remove(state, &id);
    }
    if let Some(log) = state.agreed.logs.get_mut(&key) {
        log.segments.retain(|it| it.digest != digest);
    }
}

/// Removes the segments among the folders. Their nodes do not send them again.
pub(super) fn evict(state: &mut State, ids: &[FolderId]) {
    for id in ids {
        if let Some(key) = state.folders.get(id).and_then(|folder| folder.log) {
            remove_segment(state, key, id.digest);
        }
    }
}

/// Removes those records of an archived job that have no folder.
pub(super) fn collect_garbage(state: &mut State, job: JobId) {
    if state.jobs.contains(&job) {
        return;
    }
    let empty = state.logs.range(LogKey::all_of(job)).filter(|(key, log)| {
        log.segments.iter().all(|it| folder_of(state, **key, log, it.digest).is_none())
    });
    remove_logs(state, empty.map(|(key, _)| *key).collect());
}

/// Deletes the output of an ended job. The mark keeps its nodes from sending it again, and makes
/// the controllers delete their tails.
pub(super) fn delete_of_job(state: &mut State, job: JobId) {
    if state.version < ClusterVersion::COPIES {
        return;
    }
    remove_logs(state, state.logs.range(LogKey::all_of(job)).map(|(key, _)| *key).collect());
    let oldest = state.deleted_logs.keys().next().copied();
    if let Some(oldest) = oldest.filter(|_| state.deleted_logs.len() >= DELETED_MAX) {
        state.agreed.deleted_logs.remove(&oldest);
    }
    let revision = state.revision;
    state.agreed.deleted_logs.insert(job, revision);
}

/// True if the job may still add to its log.
pub(super) fn is_open(state: &State, job: JobId) -> bool {
    state.version >= ClusterVersion::COPIES && !state.jobs.get(&job).is_none_or(Job::has_ended)
}

pub(super) fn delete_of_account(state: &mut State, account: &AccountId) {
    let logs = state.logs.iter().filter(|(_, log)| log.account.is_within(account));
    remove_logs(state, logs.map(|(key, _)| *key).collect());
}

fn remove_logs(state: &mut State, keys: Vec<LogKey>) {
    for key in keys {
        let Some(log) = state.agreed.logs.take(&key) else { continue };
        for stored in &log.segments {
            if let Some(id) = id_of(state, key, &log, stored.digest) {
                folders::remove(state, &id);
            }
        }
    }
}
