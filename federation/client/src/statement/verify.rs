//! Verifies a statement with the keys in its first line.

use fabric_quic::crypto::Crypto;
use fabric_quic::trust::site_key::SiteKey;
use serde::{Deserialize, Serialize};
use specs::id::SiteId;

use super::close::{BatchChains, SignedClose};
use super::frame::{CLOSED_FORMAT, DEPARTURE_FORMAT, FrameLine, KeyText};
use super::signed_text::{FORMAT, SignedBatch, digest};

const RECORD_START: &str = r#"{"kind":"record","#;

#[derive(Debug)]
pub struct VerifiedStatement {
    pub month: String,
    pub sites: [SiteId; 2],
    /// A site has several if it has replaced its key.
    pub keys: Vec<SiteKey>,
    /// What each of these sites has lent to the other.
    pub lent: [StatementTotals; 2],
    /// The digest of all lines but the last.
    pub sha256: String,
    /// Both sites have signed that the month has no other records.
    pub is_closed: bool,
    /// The end of the peering, if the close was made then.
    pub departed_at: Option<String>,
}

/// The figures of a record, or their sums.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StatementTotals {
    #[serde(default)]
    pub records: u64,
    pub gpu_hours: f64,
    pub energy_kwh: f64,
    pub estimated_kwh: f64,
    pub co2_kg: Option<f64>,
    pub water_litres: Option<f64>,
    pub cost_eur: Option<f64>,
}

struct StatementReader<'a> {
    crypto: &'a Crypto,
    statement: VerifiedStatement,
    batches: BatchChains,
    has_close: bool,
    /// The records since the last signatures.
    unsigned: Vec<&'a str>,
}

/// # Errors
/// The first defect, with its line.
pub fn verify(crypto: &Crypto, text: &str) -> Result<VerifiedStatement, String> {
    let lines: Vec<&str> = text.trim_end().lines().collect();
    let statement =
        read_header(lines.first().unwrap_or(&"")).map_err(|why| format!("line 1: {why}"))?;
    let last = lines.len() - 1;
    let Ok(FrameLine::End { records, sha256 }) = serde_json::from_str(lines[last]) else {
        return Err(format!("line {}: the statement's last line is missing", last + 1));
    };
    let mut reader = StatementReader {
        crypto,
        statement,
        batches: BatchChains::default(),
        has_close: false,
        unsigned: Vec::new(),
    };
    for (number, line) in (2..).zip(&lines[1..last]) {
        reader.read(line).map_err(|why| format!("line {number}: {why}"))?;
    }
    let StatementReader { statement, unsigned, has_close, .. } = reader;
    if !unsigned.is_empty() {
        return Err(format!("line {last}: the record has no signatures"));
    }
    if statement.is_closed && !has_close {
        return Err(format!("line {}: the month's close was removed", last + 1));
    }
    let found: u64 = statement.lent.iter().map(|totals| totals.records).sum();
    if found != records || digest(crypto, &(lines[..last].join("\n") + "\n")) != sha256 {
        return Err(format!("line {}: lines before it were removed or changed", last + 1));
    }
    Ok(VerifiedStatement { sha256, ..statement })
}

fn read_header(line: &str) -> Result<VerifiedStatement, &'static str> {
    let Ok(FrameLine::Statement { format: format @ FORMAT..=DEPARTURE_FORMAT, month, keys }) =
        serde_json::from_str(line)
    else {
        return Err("it is not the first line of a statement that this release can read");
    };
    let keys = keys.into_iter().map(|KeyText { site, key }| {
        Some(SiteKey { site: site.parse().ok()?, der: hex::decode(key).ok()? })
    });
    let keys = keys.collect::<Option<Vec<_>>>().ok_or("a key is malformed")?;
    let mut sites: Vec<SiteId> = keys.iter().map(|key| key.site.clone()).collect();
    sites.dedup();
    Ok(VerifiedStatement {
        month,
        sites: sites.try_into().map_err(|_| "the keys are not those of two sites")?,
        keys,
        lent: Default::default(),
        sha256: String::new(),
        is_closed: format >= CLOSED_FORMAT,
        departed_at: None,
    })
}

impl<'a> StatementReader<'a> {
    fn read(&mut self, line: &'a str) -> Result<(), &'static str> {
        if self.has_close {
            return Err("it follows the month's close");
        }
        if line.starts_with(RECORD_START) {
            self.unsigned.push(line);
            return Ok(());
        }
        match serde_json::from_str(line) {
            Ok(FrameLine::Signatures(batch)) => self.read_batch(&batch),
            Ok(FrameLine::Close(close)) if self.statement.is_closed => self.read_close(&close),
            Ok(_) | Err(_) => Err("it was changed or inserted"),
        }
    }

    fn read_close(&mut self, close: &SignedClose) -> Result<(), &'static str> {
        let VerifiedStatement { month, keys, .. } = &self.statement;
        if !close.has_month(month) || close.signers(self.crypto, keys).is_none() {
            return Err("the close is not that of both sites for this month");
        }
        let covered = close
            .batches(month, &self.batches)
            .ok_or("a batch of records that the close names is missing")?;
        if covered.len() != self.batches.count() {
            return Err("a batch before it is not part of the closed month");
        }
        self.has_close = true;
        self.statement.departed_at = close.departed_at().cloned();
        Ok(())
    }

    fn read_batch(&mut self, batch: &SignedBatch) -> Result<(), &'static str> {
        let VerifiedStatement { month, sites, keys, lent, .. } = &mut self.statement;
        if batch.month != *month || !batch.is_signed_by_both(self.crypto, keys) {
            return Err("the signatures are not those of both sites for this month");
        }
        // The signed text joins the digests, so one element could hide several.
        let is_well_formed = batch.digests.iter().all(|digest| !digest.contains(','));
        let signed =
            (0..).zip(&batch.digests).filter(|(position, _)| !batch.disputed.contains(position));
        let found = self.unsigned.iter().map(|line| digest(self.crypto, line));
        if !is_well_formed || !found.eq(signed.map(|(_, digest)| digest.as_str())) {
            return Err("a record before these signatures was changed, added or removed");
        }
        let host = usize::from(batch.host == sites[1].as_str());
        if self.batches.lacks_previous(batch) {
            return Err("an earlier batch of records is missing");
        }
        if !self.batches.insert(batch) {
            return Err("the batch is repeated");
        }
        for line in self.unsigned.drain(..) {
            lent[host].add(&serde_json::from_str(line).map_err(|_| "a record is malformed")?);
        }
        Ok(())
    }
}

impl StatementTotals {
    fn add(&mut self, record: &Self) {
        self.records += 1;
        self.gpu_hours += record.gpu_hours;
        self.energy_kwh += record.energy_kwh;
        self.estimated_kwh += record.estimated_kwh;
        for (sum, value) in [
            (&mut self.co2_kg, record.co2_kg),
            (&mut self.water_litres, record.water_litres),
            (&mut self.cost_eur, record.cost_eur),
        ] {
            *sum = value.map(|value| sum.unwrap_or(0.0) + value).or(*sum);
        }
    }
}
