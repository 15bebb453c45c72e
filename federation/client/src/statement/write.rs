//! Writes a statement in an order on which both sites agree.

use std::collections::BTreeSet;

use fabric_quic::crypto::Crypto;
use fabric_quic::trust::site_key::SiteKey;
use specs::usage::{MonthClose, RecordStatus, TaggedRecord, TimeSpan, UsageEntry};

use super::close::{BatchChains, BatchName, SignedClose};
use super::frame::{CLOSED_FORMAT, DEPARTURE_FORMAT, FrameLine, KeyText};
use super::signed_text::{FORMAT, SignedBatch, digest, month_text, record_line};

pub struct WrittenStatement {
    pub text: String,
    /// The batches that other keys have signed: those of an earlier site of the peer's name.
    pub foreign_batches: usize,
    /// The batches whose predecessor is missing. The statement does not verify with any.
    pub gaps: usize,
    pub close: CloseStatus,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseStatus {
    Open,
    Closed,
    /// The close is left out, because it covers other batches than the given ones.
    Mismatched,
}

/// A batch that both sites have signed.
struct CheckedBatch {
    signed: SignedBatch,
    /// Positions in the list of keys.
    signers: [usize; 2],
    /// Without the disputed ones.
    records: Vec<TaggedRecord>,
}

/// `keys` has all keys of both sites, the oldest of each site first. Of the month's `closes`, the
/// first with their signatures counts.
pub fn write(
    crypto: &Crypto,
    mut keys: Vec<SiteKey>,
    month: TimeSpan,
    entries: Vec<UsageEntry>,
    closes: &[MonthClose],
) -> WrittenStatement {
    keys.sort_by(|one, other| one.site.cmp(&other.site));
    let count = entries.len();
    let mut batches: Vec<_> =
        entries.into_iter().filter_map(|it| check(crypto, &keys, it)).collect();
    let foreign_batches = count - batches.len();
    // Of two answers to one batch, the one that has countersigned records counts.
    batches.sort_by_cached_key(|batch| (batch.name(), batch.records.is_empty()));
    batches.dedup_by_key(|batch| batch.name());
    let mut close =
        closes.iter().map(SignedClose::new).find(|it| it.signers(crypto, &keys).is_some());
    let mut status = if close.is_some() { CloseStatus::Closed } else { CloseStatus::Open };
    if close.take_if(|close| !retain_covered(&mut batches, close, month)).is_some() {
        status = CloseStatus::Mismatched;
    }
    let mut text = String::new();
    let mut used = BTreeSet::new();
    let mut records = 0;
    let mut written = BatchChains::default();
    let mut gaps = 0;
    for batch in batches {
        used.extend(batch.signers);
        gaps += usize::from(written.lacks_previous(&batch.signed));
        written.insert(&batch.signed);
        for tagged in &batch.records {
            text += &(record_line(&tagged.record) + "\n");
            records += 1;
        }
        text += &line_of(&FrameLine::Signatures(batch.signed));
    }
    let format = match &close {
        Some(close) if close.departed_at().is_some() => DEPARTURE_FORMAT,
        Some(_) => CLOSED_FORMAT,
        None => FORMAT,
    };
    if let Some(close) = close {
        used.extend(close.signers(crypto, &keys).into_iter().flatten());
        text += &line_of(&FrameLine::Close(close));
    }
    text.insert_str(0, &header(format, month, &keys, &used));
    text += &line_of(&FrameLine::End { records, sha256: digest(crypto, &text) });
    WrittenStatement { text, foreign_batches, gaps, close: status }
}

impl CheckedBatch {
    fn name(&self) -> BatchName {
        (self.signed.host.clone(), self.signed.batch)
    }
}

fn check(crypto: &Crypto, keys: &[SiteKey], entry: UsageEntry) -> Option<CheckedBatch> {
    let UsageEntry { mut records, receipt, .. } = entry;
    let signed = SignedBatch::new(crypto, &receipt?, records.iter().map(|it| &it.record))?;
    records.retain(|it| it.status == RecordStatus::Countersigned);
    Some(CheckedBatch { signers: signed.signers(crypto, keys)?, signed, records })
}

/// Removes the batches that came after the close, which have only disputed records. Returns false,
/// and removes none, if the others are not exactly those of the close.
fn retain_covered(batches: &mut Vec<CheckedBatch>, close: &SignedClose, month: TimeSpan) -> bool {
    let mut chains = BatchChains::default();
    for batch in batches.iter() {
        chains.insert(&batch.signed);
    }
    let Some(covered) = close.batches(&month_text(month), &chains) else { return false };
    if batches.iter().any(|it| !it.records.is_empty() && !covered.contains(&it.name())) {
        return false;
    }
    batches.retain(|it| covered.contains(&it.name()));
    true
}

/// The first line names only keys that have signed, so a later rotation does not change a statement.
/// A statement without signatures names the current keys.
fn header(format: u32, month: TimeSpan, keys: &[SiteKey], used: &BTreeSet<usize>) -> String {
    let mut named: Vec<&SiteKey> = used.iter().map(|position| &keys[*position]).collect();
    if named.is_empty() {
        named.extend(keys.chunk_by(|one, other| one.site == other.site).filter_map(<[_]>::last));
    }
    let texts =
        named.iter().map(|key| KeyText { site: key.site.to_string(), key: hex::encode(&key.der) });
    line_of(&FrameLine::Statement { format, month: month_text(month), keys: texts.collect() })
}

fn line_of(line: &FrameLine) -> String {
    serde_json::to_string(line).expect("a line has only strings and integers") + "\n"
}
