//! The close of a month: its line, its signatures, and the batches that it covers.

use std::collections::{BTreeMap, BTreeSet};

use fabric_quic::crypto::Crypto;
use fabric_quic::trust::site_key::SiteKey;
use serde::{Deserialize, Serialize};
use specs::unit::Millis;
use specs::usage::{MonthClose, TimeSpan};

use super::signed_text::{SignedBatch, month_text, signer};
use crate::display::moment;

/// A close as the sites sign it.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SignedClose {
    terms: CloseTerms,
    /// In the order of the sites.
    signatures: [String; 2],
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct CloseTerms {
    sites: [String; 2],
    first_month: String,
    last_month: String,
    last_batches: Vec<LastBatchText>,
    /// The end of the peering. Records of a later peering in the last month are not covered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    departed_at: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct LastBatchText {
    month: String,
    host: String,
    batch: u64,
}

/// The host and the number of a batch.
pub(super) type BatchName = (String, u64);

/// The batches of a statement, each with the number of its predecessor.
#[derive(Default)]
pub(super) struct BatchChains(BTreeMap<BatchName, u64>);

impl SignedClose {
    pub fn new(close: &MonthClose) -> Self {
        let last_batches = close.last_batches.iter().map(|it| LastBatchText {
            month: month_text(TimeSpan::month_of(it.month)),
            host: it.host.to_string(),
            batch: it.number,
        });
        let terms = CloseTerms {
            sites: [close.first.to_string(), close.second.to_string()],
            first_month: month_text(close.months),
            last_month: month_text(TimeSpan::month_of(close.months.end.before(Millis(1)))),
            last_batches: last_batches.collect(),
            departed_at: close.departed_at.map(moment),
        };
        let signatures =
            [&close.first_signature, &close.second_signature].map(|it| hex::encode(&it.0));
        Self { terms, signatures }
    }

    /// What both sites sign.
    pub fn text(&self) -> String {
        let terms = serde_json::to_string(&self.terms).expect("it has only strings and integers");
        format!("spillway close 1 {terms}")
    }

    pub fn is_signed_by_first(&self, crypto: &Crypto, keys: &[SiteKey]) -> bool {
        self.signer(crypto, keys, 0).is_some()
    }

    /// The positions of both signing keys in `keys`. None unless both sites have signed.
    pub fn signers(&self, crypto: &Crypto, keys: &[SiteKey]) -> Option<[usize; 2]> {
        let signers = [self.signer(crypto, keys, 0)?, self.signer(crypto, keys, 1)?];
        (self.terms.sites[0] != self.terms.sites[1]).then_some(signers)
    }

    pub(super) fn departed_at(&self) -> Option<&String> {
        self.terms.departed_at.as_ref()
    }

    /// Texts are compared, so another spelling of a month would pass for one without batches.
    pub(super) fn has_month(&self, month: &str) -> bool {
        let day = format!("{month}-01");
        day.parse::<jiff::civil::Date>().is_ok_and(|date| date.to_string() == day)
            && (self.terms.first_month.as_str()..=self.terms.last_month.as_str()).contains(&month)
    }

    /// The month's last batches and their predecessors. None if `chains` lacks one.
    pub(super) fn batches(&self, month: &str, chains: &BatchChains) -> Option<BTreeSet<BatchName>> {
        let mut covered = BTreeSet::new();
        for last in self.terms.last_batches.iter().filter(|it| it.month == month) {
            let mut number = last.batch;
            while number != 0 && covered.insert((last.host.clone(), number)) {
                number = *chains.0.get(&(last.host.clone(), number))?;
            }
        }
        Some(covered)
    }

    fn signer(&self, crypto: &Crypto, keys: &[SiteKey], position: usize) -> Option<usize> {
        signer(crypto, keys, &self.terms.sites[position], &self.text(), &self.signatures[position])
    }
}

impl BatchChains {
    /// Returns false for a repeated batch.
    pub(super) fn insert(&mut self, batch: &SignedBatch) -> bool {
        self.0.insert((batch.host.clone(), batch.batch), batch.previous).is_none()
    }

    pub(super) fn lacks_previous(&self, batch: &SignedBatch) -> bool {
        batch.previous != 0 && !self.0.contains_key(&(batch.host.clone(), batch.previous))
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }
}
