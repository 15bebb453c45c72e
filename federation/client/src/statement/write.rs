//! Writes a statement in an order on which both sites agree.

use std::collections::BTreeSet;

use fabric_quic::crypto::Crypto;
use fabric_quic::trust::site_key::SiteKey;
use specs::usage::{RecordStatus, TimeSpan, UsageEntry};

use super::signed_text::{
    FORMAT, FrameLine, KeyText, SignedBatch, digest, month_text, record_line,
};

pub struct WrittenStatement {
    pub text: String,
    /// The batches that other keys have signed: those of an earlier site of the peer's name.
    pub foreign_batches: usize,
    /// The batches whose predecessor is missing. The statement does not verify with any.
    pub gaps: usize,
}

/// `keys` has all keys of both sites, the oldest of each site first.
pub fn write(
    crypto: &Crypto,
    mut keys: Vec<SiteKey>,
    month: TimeSpan,
    mut batches: Vec<UsageEntry>,
) -> WrittenStatement {
    keys.sort_by(|one, other| one.site.cmp(&other.site));
    batches.sort_by_cached_key(|entry| {
        let host = entry.records.first().map(|it| it.record.attempt.host.clone());
        (host, entry.receipt.as_ref().map(|receipt| receipt.number))
    });
    let mut text = String::new();
    let mut used = BTreeSet::new();
    let mut records = 0;
    let mut foreign_batches = 0;
    let mut written = BTreeSet::new();
    let mut gaps = 0;
    for entry in batches {
        let all = entry.records.iter().map(|it| &it.record);
        let signed = entry.receipt.and_then(|receipt| SignedBatch::new(crypto, &receipt, all));
        let signers = signed.as_ref().and_then(|it| it.signers(crypto, &keys));
        let Some((signed, signers)) = signed.zip(signers) else {
            foreign_batches += 1;
            continue;
        };
        if !written.insert((signed.host.clone(), signed.batch)) {
            continue;
        }
        used.extend(signers);
        let has_previous = written.contains(&(signed.host.clone(), signed.previous));
        gaps += usize::from(signed.previous != 0 && !has_previous);
        for tagged in entry.records.iter().filter(|it| it.status == RecordStatus::Countersigned) {
            text += &(record_line(&tagged.record) + "\n");
            records += 1;
        }
        text += &line_of(&FrameLine::Signatures(signed));
    }
    text.insert_str(0, &header(month, &keys, &used));
    text += &line_of(&FrameLine::End { records, sha256: digest(crypto, &text) });
    WrittenStatement { text, foreign_batches, gaps }
}

/// The first line names only keys that have signed, so a later rotation does not change a statement.
/// A statement without batches names the current keys.
fn header(month: TimeSpan, keys: &[SiteKey], used: &BTreeSet<usize>) -> String {
    let mut named: Vec<&SiteKey> = used.iter().map(|position| &keys[*position]).collect();
    if named.is_empty() {
        named.extend(keys.chunk_by(|one, other| one.site == other.site).filter_map(<[_]>::last));
    }
    let texts =
        named.iter().map(|key| KeyText { site: key.site.to_string(), key: hex::encode(&key.der) });
    line_of(&FrameLine::Statement {
        format: FORMAT,
        month: month_text(month),
        keys: texts.collect(),
    })
}

fn line_of(line: &FrameLine) -> String {
    serde_json::to_string(line).expect("a line has only strings and integers") + "\n"
}
