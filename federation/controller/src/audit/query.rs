//! Reads entries for `audit ls`.

use std::io;

use federation_raft::journal::segment::{self, Frames};
use federation_raft::journal::store::Journal;
use specs::wire::client::{AuditEntries, AuditEntry, AuditList};

/// Most files that are searched for one page.
const FILES_MAX: usize = 8;
/// The size of a page, unless its first entry is larger.
const PAGE_BYTES: usize = 2 << 20;

/// One page of the matching entries up to the entry `newest`, the newest first.
pub(crate) fn list(store: &Journal, query: &AuditList, newest: u64) -> io::Result<AuditEntries> {
    let mut page = AuditEntries { entries: Vec::new(), next: 0, missing: 0 };
    let mut before = if query.before == 0 { newest + 1 } else { query.before.min(newest + 1) };
    let mut bytes = 0;
    let mut firsts = segment::list(store.dir())?;
    firsts.retain(|first| *first < before);
    for (searched, first) in firsts.into_iter().rev().enumerate() {
        if searched == FILES_MAX {
            return Ok(AuditEntries { next: before, ..page });
        }
        let file = segment::read(store.dir(), first)?;
        let frames: Vec<_> = Frames::<AuditEntry>::of(&file).collect();
        let is_last = frames.iter().any(|frame| frame.entry.at < query.since);
        for frame in frames.into_iter().rev() {
            let number = frame.entry.number;
            if number >= before {
                continue;
            }
            if matches(query, &frame.entry) {
                let is_full = bytes >= PAGE_BYTES
                    || (query.limit > 0 && page.entries.len() >= query.limit as usize);
                if is_full {
                    return Ok(AuditEntries { next: before, ..page });
                }
                bytes += frame.bytes.len();
                page.entries.push(frame.entry);
            }
            page.missing += before - number - 1;
            before = number;
        }
        if is_last {
            return Ok(page);
        }
    }
    page.missing += before.saturating_sub(store.status().index.dropped + 1);
    Ok(page)
}

fn matches(query: &AuditList, entry: &AuditEntry) -> bool {
    let mut actors = [&entry.actor].into_iter().chain(&entry.gateway);
    let noun = entry.verb.split('.').next();
    entry.at >= query.since
        && (query.user.is_empty() || actors.any(|actor| actor.name == query.user))
        && (query.verb.is_empty() || entry.verb == query.verb || noun == Some(&query.verb))
}
