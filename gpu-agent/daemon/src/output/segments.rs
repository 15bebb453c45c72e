//! Sends a long log to the stores of the job's home, in segments. The home says where to continue,
//! so nothing is recorded on the node.
//!
//! Logs never enter the outboxes of checkpoints and results.

use std::ops::Range;
use std::sync::Arc;

use fabric_files::directory::run_blocking;
use fabric_files::pack::segment::PackedSegment;
use fabric_files::protocol::connect;
use fabric_files::send::{Delivery, Progress};
use fabric_quic::backoff::Backoff;
use specs::fault::{Fault, FaultCode};
use specs::job::files::{Digest, FolderId};
use specs::unit::Millis;
use specs::wire::output::{LOG_BYTES_MAX, LogRange, LogSegment, LogStatus, SEGMENT_BYTES_MAX};
use specs::wire::parts::{Part, PartKind};
use specs::wire::store::WriteRequest;

use super::streams::Streams;
use super::upload::UploadContext;

/// This much new output is worth a segment.
const SEGMENT_BYTES_MIN: u64 = 256 << 10;
const BUSY_RETRY: Backoff = Backoff { base: Millis(100), cap: Millis(4_000) };
const BUSY_TRIES: u32 = 40;

pub(super) struct SegmentSender {
    context: Arc<UploadContext>,
    streams: Arc<Streams>,
    /// For each stream, the offset up to which the home has accepted it.
    pub(super) stored: Vec<u64>,
    /// The home has not confirmed yet that each segment has all its copies.
    pub(super) awaits_copies: bool,
    /// Where each of the last segments begins. A later segment may include them.
    recent_starts: Vec<Vec<u64>>,
}

impl SegmentSender {
    pub(super) fn new(context: Arc<UploadContext>, streams: Arc<Streams>) -> Self {
        let stored = vec![0; streams.count()];
        Self { context, streams, stored, awaits_copies: false, recent_starts: Vec::new() }
    }

    pub(super) fn unsent_bytes(&self, lengths: &[u64]) -> u64 {
        distance(&self.stored, lengths)
    }

    /// True if there is much new output, or if a tail will soon not reach back to the last segment.
    pub(super) fn is_due(&self, lengths: &[u64]) -> bool {
        let mut unsent = self.stored.iter().zip(lengths).map(|(at, len)| len.saturating_sub(*at));
        self.unsent_bytes(lengths) >= SEGMENT_BYTES_MIN
            || unsent.any(|bytes| bytes > self.streams.tail_bytes() / 2)
    }

    /// Sends the segments that the home has lost, and the output up to `lengths`.
    pub(super) async fn send(&mut self, lengths: &[u64]) -> Result<(), Fault> {
        let status = self.context.log_status(&self.streams.record).await?;
        self.awaits_copies = status.awaits_copies;
        self.stored.fill(0);
        for range in &status.last_ranges {
            if let Some(stored) = self.stored.get_mut(range.stream as usize) {
                *stored = range.end();
            }
        }
        for lost in status.lost.iter().filter(|lost| lost.bytes() <= SEGMENT_BYTES_MAX) {
            let ranges = (0..).take(self.stored.len()).map(|stream| lost.range_of(stream));
            let ranges = ranges.map(|range| range.map_or(0..0, |it| it.offset..it.end())).collect();
            self.send_segment(&status, lost.position, ranges, lost.bytes()).await?;
        }
        self.send_new(&status, lengths).await
    }

    async fn send_new(&mut self, status: &LogStatus, lengths: &[u64]) -> Result<(), Fault> {
        // Each node of a gang can keep its first and its last segment within the job's limit.
        let share = LOG_BYTES_MAX / 4 / u64::from(self.streams.record.nodes.max(1));
        let mut bytes_max = share.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX);
        while self.unsent_bytes(lengths) > 0 {
            let starts = skip_middle(&self.stored, lengths);
            let ends = next_ends(&starts, lengths, bytes_max);
            let mut recent = self.recent_starts.clone();
            let starts = merge(&mut recent, starts, &ends, bytes_max / 2);
            let ranges = starts.iter().zip(&ends).map(|(start, end)| *start..*end).collect();
            match self.send_segment(status, starts.iter().sum(), ranges, 1).await {
                // A smaller segment may fit.
                Err(fault)
                    if fault.code == FaultCode::DiskFull && bytes_max > SEGMENT_BYTES_MIN =>
                {
                    bytes_max /= 4;
                    continue;
                }
                sent => sent?,
            }
            recent.push(starts);
            recent.retain(|starts| distance(starts, &ends) < bytes_max / 2);
            self.recent_starts = recent;
            self.stored = ends;
        }
        Ok(())
    }

    /// Sends nothing if the node has less than `bytes_min` of the ranges.
    async fn send_segment(
        &mut self,
        status: &LogStatus,
        position: u64,
        ranges: Vec<Range<u64>>,
        bytes_min: u64,
    ) -> Result<(), Fault> {
        let context = &self.context;
        let _permit = context.segment_permits.acquire().await;
        let streams = self.streams.clone();
        let record = &self.streams.record;
        let name = format!("{}.{}.{position}", record.epoch.0, status.rank);
        let ReadSegment { ranges, packed } =
            run_blocking(move || Ok(read(&streams, &name, ranges))).await?;
        let segment = LogSegment { position, ranges };
        if segment.bytes() < bytes_min {
            return Ok(());
        }
        let home = record.home.clone();
        let owner = FolderId {
            home: home.clone(),
            account: status.account.clone(),
            job: Some(record.job),
            digest: Digest::default(),
        };
        let part = Part {
            rank: status.rank,
            folder: Some(packed.folder(owner)),
            segment: Some(segment),
            ..Part::empty(PartKind::Log, home, record.job, record.epoch, context.node.clone())
        };
        let delivery = Delivery {
            write: &WriteRequest::of_part(part),
            source: Some(Arc::new(packed)),
            progress: &Progress::default(),
        };
        Box::pin(deliver(context, &delivery, status)).await?;
        context.record_progress();
        self.awaits_copies = true;
        Ok(())
    }
}

/// Waits for its turn at a busy store: the nodes of a gang all send at once.
async fn deliver(
    context: &UploadContext,
    delivery: &Delivery<'_>,
    status: &LogStatus,
) -> Result<(), Fault> {
    let env = context.pool.endpoint().env();
    let mut tries = 0;
    loop {
        let sent = delivery.send_to_any(&context.site, status.stores.clone(), |store| async move {
            connect(&context.pool, &context.site, &store).await
        });
        match sent.await {
            Err(fault) if fault.code == FaultCode::Busy && tries < BUSY_TRIES => {}
            sent => return sent,
        }
        env.sleep(BUSY_RETRY.delay(tries, env.random_u64())).await;
        tries += 1;
    }
}

struct ReadSegment {
    ranges: Vec<LogRange>,
    packed: PackedSegment,
}

/// Blocks on the disk.
fn read(streams: &Streams, name: &str, wanted: Vec<Range<u64>>) -> ReadSegment {
    let mut ranges = Vec::new();
    let mut content = Vec::new();
    for piece in streams.read(wanted).into_iter().filter(|piece| !piece.data.0.is_empty()) {
        let bytes = piece.data.0.len() as u64;
        ranges.push(LogRange { stream: piece.stream_index(), offset: piece.offset, bytes });
        content.extend_from_slice(&piece.data.0);
    }
    ReadSegment { ranges, packed: PackedSegment::new(name, content) }
}

/// The bytes between two offsets, summed over all streams.
fn distance(starts: &[u64], ends: &[u64]) -> u64 {
    starts.iter().zip(ends).map(|(start, end)| end.saturating_sub(*start)).sum()
}

/// Skips output that the home would delete at the job's limit.
fn skip_middle(stored: &[u64], lengths: &[u64]) -> Vec<u64> {
    let half = LOG_BYTES_MAX / 2;
    let streams = stored.iter().zip(lengths);
    streams
        .map(|(at, len)| if *at < half { *at } else { len.saturating_sub(half).max(*at) })
        .collect()
}

/// Divides `bytes_max` among the streams, so that a long one does not hold back the others.
fn next_ends(starts: &[u64], lengths: &[u64], bytes_max: u64) -> Vec<u64> {
    let unsent: Vec<_> =
        starts.iter().zip(lengths).map(|(at, len)| len.saturating_sub(*at)).collect();
    let mut order: Vec<usize> = (0..starts.len()).collect();
    order.sort_by_key(|index| unsent[*index]);
    let mut ends = starts.to_vec();
    let mut left = bytes_max;
    for (served, index) in order.into_iter().enumerate() {
        let bytes = unsent[index].min(left / (starts.len() - served) as u64);
        ends[index] += bytes;
        left -= bytes;
    }
    ends
}

/// Extends a segment backwards over recent ones of a similar size, and returns its starts. The
/// number of small segments and the repetitions of a byte both stay logarithmic.
fn merge(
    recent: &mut Vec<Vec<u64>>,
    mut starts: Vec<u64>,
    ends: &[u64],
    bytes_max: u64,
) -> Vec<u64> {
    while let Some(earlier) = recent.pop_if(|earlier| {
        earlier.iter().zip(&starts).all(|(earlier, start)| earlier <= start)
            && distance(earlier, &starts) < 2 * distance(&starts, ends)
            && distance(earlier, ends) <= bytes_max
    }) {
        starts = earlier;
    }
    starts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_streams_are_sent_whole_beside_long_ones() {
        assert_eq!(next_ends(&[5, 0, 0, 9], &[900, 10, 900, 7], 100), [50, 10, 45, 9]);
    }

    #[test]
    fn only_output_beyond_the_limit_is_skipped() {
        let half = LOG_BYTES_MAX / 2;
        let starts = skip_middle(&[0, half, half], &[9 * half, 2 * half, 9 * half]);
        assert_eq!(starts, [0, half, 8 * half]);
    }

    #[test]
    fn a_slow_log_has_few_segments_and_repeats_little() {
        let mut recent = Vec::new();
        let mut sent = 0;
        for offset in 0..3_200 {
            let starts = merge(&mut recent, vec![offset], &[offset + 1], 32);
            sent += distance(&starts, &[offset + 1]);
            recent.push(starts);
        }
        assert_eq!(recent.len(), 100);
        assert!(sent < 4 * 3_200, "{sent}");
    }
}
