//! Reads the usage journal, one file for each page.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::{fs, io};

use federation_core::State;
use federation_raft::journal::segment::{self, Frames};
use federation_raft::journal::store::Journal;
use specs::unit::Millis;
use specs::usage::{TimeSpan, UsageEntry};
use specs::wire::client::UsageCursor;
use tokio::sync::Mutex;

use super::copied::CopiedBatches;

/// A page ends when its entries have this size.
const PAGE_BYTES: usize = 4 << 20;

/// Reads one page at a time, so that reports take at most one processor.
#[derive(Default)]
pub(crate) struct UsageReader {
    cache: Arc<Mutex<ReaderCache>>,
}

#[derive(Default)]
struct ReaderCache {
    /// Summaries of the intact files that were read, by their first entry.
    summaries: BTreeMap<u64, FileSummary>,
    copied: CopiedBatches,
}

#[derive(Clone, Copy)]
struct FileSummary {
    bytes: u64,
    last: u64,
    /// Covers the starts of all its records.
    period: TimeSpan,
}

pub(crate) struct JournalPage {
    /// The entries with a record in the period.
    pub(crate) entries: Vec<UsageEntry>,
    pub(crate) missing: u64,
    cursor: UsageCursor,
    /// Only these entries count as missing.
    required: Vec<Range<u64>>,
}

impl UsageReader {
    /// Reads a page, and passes it to `finish` on the same thread.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        journal: &Arc<Journal>,
        cursor: UsageCursor,
        period: TimeSpan,
        state: &State,
        finish: impl FnOnce(JournalPage) -> T + Send + 'static,
    ) -> io::Result<T> {
        let head = state.usage.0.clone();
        let mut cache = self.cache.clone().lock_owned().await;
        journal
            .off_thread(move |journal| {
                let required = head.required_entries(period);
                let mut page = read_page(journal, &mut cache.summaries, cursor, period, required)?;
                cache.copied.refresh(journal.dir(), &Vec::from_iter(head.unrecovered_entries()))?;
                page.entries.retain(|entry| !cache.copied.is_duplicate(entry));
                page.entries.iter_mut().for_each(|entry| head.remove_duplicates(entry));
                Ok(finish(page))
            })
            .await
    }
}

/// The cursor, or one for the whole journal. It ends with the state's last entry at the latest.
pub(crate) fn cursor_in(state: &State, cursor: Option<UsageCursor>) -> UsageCursor {
    let cursor = cursor.unwrap_or(UsageCursor { next: 1, last: u64::MAX });
    UsageCursor { last: cursor.last.min(state.usage.entries), ..cursor }
}

fn read_page(
    journal: &Journal,
    summaries: &mut BTreeMap<u64, FileSummary>,
    cursor: UsageCursor,
    period: TimeSpan,
    required: Vec<Range<u64>>,
) -> io::Result<JournalPage> {
    journal.flush(0);
    let mut page = JournalPage { entries: Vec::new(), missing: 0, cursor, required };
    let firsts = segment::list_from(journal.dir(), cursor.next)?;
    for first in firsts.into_iter().take_while(|first| *first <= cursor.last) {
        let bytes = fs::metadata(segment::path(journal.dir(), first))?.len();
        if let Some(summary) = summaries.get(&first).filter(|it| it.bytes == bytes)
            && summary.period.intersection(period).length() == Millis::ZERO
        {
            page.pass(first, summary.last);
            continue;
        }
        let next = page.cursor.next;
        let summary = page.add_file(&segment::read(journal.dir(), first)?, first, period);
        summaries.extend(summary.map(|summary| (first, summary)));
        if page.cursor.next > next {
            return Ok(page);
        }
    }
    page.pass(cursor.last + 1, cursor.last);
    Ok(page)
}

impl JournalPage {
    /// None after the last page.
    pub(crate) fn next_cursor(&self) -> Option<UsageCursor> {
        (self.cursor.next <= self.cursor.last).then_some(self.cursor)
    }

    /// Returns the file's summary, if it is intact and was read to its end.
    fn add_file(&mut self, file: &[u8], first: u64, period: TimeSpan) -> Option<FileSummary> {
        let mut covered = None;
        let mut count = 0;
        let mut last = 0;
        let mut page_bytes = 0;
        for frame in Frames::<UsageEntry>::of(file) {
            last = frame.entry.number;
            if last > self.cursor.last || page_bytes >= PAGE_BYTES {
                return None;
            }
            count += 1;
            let mut starts = frame.entry.records.iter().map(|it| it.record.period.start);
            covered = starts.clone().map(TimeSpan::day_of).chain(covered).reduce(TimeSpan::hull);
            if last >= self.cursor.next && starts.any(|start| period.contains(start)) {
                page_bytes += frame.bytes.len();
                self.entries.push(frame.entry);
            }
            self.pass(last, last);
        }
        let period = covered.filter(|_| first + count == last + 1)?;
        Some(FileSummary { bytes: file.len() as u64, last, period })
    }

    /// Advances beyond entries that exist. Those that it skips before them are missing.
    fn pass(&mut self, first: u64, last: u64) {
        for range in &self.required {
            self.missing += first.min(range.end).saturating_sub(self.cursor.next.max(range.start));
        }
        self.cursor.next = self.cursor.next.max(last + 1);
    }
}
