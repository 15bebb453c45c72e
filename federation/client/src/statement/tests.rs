use fabric_quic::env::Env;
use fabric_quic::pki::Authority;
use fabric_quic::trust::site_key::SiteKey;
use specs::codec::Blob;
use specs::unit::Timestamp;
use specs::usage::{
    BatchReceipt, LastBatch, MonthClose, RecordStatus, TaggedRecord, TimeSpan, UsageEntry,
};

use super::signed_text::digest;
use super::signed_text::tests::record;
use super::*;

struct Signers {
    env: Env,
    sites: [Authority; 2],
}

impl Signers {
    fn new() -> Self {
        let env = Env::system();
        let sites =
            ["berlin", "giga"].map(|it| Authority::create(&env, &it.parse().unwrap()).unwrap());
        Self { env, sites }
    }

    fn sign(&self, site: usize, text: &str) -> Blob {
        Blob(self.sites[site].sign(text.as_bytes()).unwrap())
    }

    fn batch(&self, host: usize, number: u64, previous: u64) -> UsageEntry {
        let mut record = record();
        record.attempt.host.clone_from(self.sites[host].site());
        record.attempt.home.clone_from(self.sites[1 - host].site());
        let mut receipt = BatchReceipt { number, previous, ..BatchReceipt::default() };
        let signed = SignedBatch::new(&self.env.crypto, &receipt, [&record]).unwrap();
        receipt.host_signature = self.sign(host, &signed.host_text());
        receipt.home_signature = self.sign(1 - host, &signed.home_text());
        let records =
            vec![TaggedRecord { record, tags: None, status: RecordStatus::Countersigned }];
        UsageEntry { number, previous: Blob::default(), records, receipt: Some(receipt) }
    }

    /// The batches of giga fork after the first, as after a restore.
    fn batches(&self) -> Vec<UsageEntry> {
        let all = [(0, 1, 0), (1, 1, 0), (1, 2, 1), (1, 3, 2), (1, 9, 1)];
        all.map(|(host, number, previous)| self.batch(host, number, previous)).into()
    }

    fn close(&self) -> MonthClose {
        let month = record().month();
        let last = [(0, 1), (1, 3), (1, 9)].map(|(host, number): (usize, u64)| LastBatch {
            month: month.start,
            host: self.sites[host].site().clone(),
            number,
        });
        let close = MonthClose {
            departed_at: None,
            first: self.sites[0].site().clone(),
            second: self.sites[1].site().clone(),
            months: TimeSpan { start: Timestamp(0), ..month },
            last_batches: last.into(),
            first_signature: Blob::default(),
            second_signature: Blob::default(),
        };
        let text = SignedClose::new(&close).text();
        MonthClose {
            first_signature: self.sign(0, &text),
            second_signature: self.sign(1, &text),
            ..close
        }
    }

    fn write(&self, batches: Vec<UsageEntry>, close: MonthClose) -> WrittenStatement {
        let keys = self.sites.iter().filter_map(|it| SiteKey::of_authority(it.certificate()));
        write(&self.env.crypto, keys.collect(), record().month(), batches, &[close])
    }

    /// The lines of the closed statement, without the last.
    fn lines(&self) -> Vec<String> {
        let text = self.write(self.batches(), self.close()).text;
        text.lines().take(12).map(String::from).collect()
    }

    /// Adds a matching last line, and returns whether the statement is closed.
    fn verify(&self, lines: &[String]) -> Result<bool, String> {
        let text = lines.join("\n") + "\n";
        let records = text.matches(r#""kind":"record""#).count();
        let sha256 = digest(&self.env.crypto, &text);
        let text = format!(r#"{text}{{"kind":"end","records":{records},"sha256":"{sha256}"}}"#);
        verify(&self.env.crypto, &text).map(|it| it.is_closed)
    }
}

#[test]
fn text_of_a_close_never_changes() {
    let mut close = Signers::new().close();
    close.last_batches.truncate(1);
    let text = concat!(
        r#"spillway close 1 {"sites":["berlin","giga"],"first_month":"1970-01","#,
        r#""last_month":"2026-12","last_batches":[{"month":"2026-12","host":"berlin","batch":1}]}"#
    );
    assert_eq!(SignedClose::new(&close).text(), text);
}

#[test]
fn statement_has_the_countersigned_answer_to_a_repeated_batch() {
    let signers = Signers::new();
    let mut repeated = signers.batch(1, 2, 1);
    repeated.records[0].status = RecordStatus::Disputed;
    let receipt = repeated.receipt.as_mut().unwrap();
    receipt.disputes.insert(0, "its day is billed already".into());
    let signed = SignedBatch::new(&signers.env.crypto, receipt, [&repeated.records[0].record]);
    receipt.home_signature = signers.sign(0, &signed.unwrap().home_text());
    for position in [0, 5] {
        let mut batches = signers.batches();
        batches.insert(position, repeated.clone());
        let written = signers.write(batches, signers.close());
        assert_eq!(written.foreign_batches, 0);
        assert_eq!(written.text.matches(r#""kind":"record""#).count(), 5);
        assert!(verify(&signers.env.crypto, &written.text).unwrap().is_closed);
    }
}

#[test]
fn closed_statement_needs_every_batch() {
    let signers = Signers::new();
    assert_eq!(signers.verify(&signers.lines()), Ok(true));
    for removed in [1..3, 3..5, 5..7, 7..9, 9..11, 3..11, 1..11] {
        let mut lines = signers.lines();
        lines.drain(removed);
        assert!(signers.verify(&lines).unwrap_err().ends_with("is missing"));
    }
}

#[test]
fn statement_without_its_close_is_not_closed() {
    let signers = Signers::new();
    let mut lines = signers.lines();
    lines.pop();
    assert!(signers.verify(&lines).unwrap_err().contains("close was removed"));
    lines[0] = lines[0].replace(r#""format":2"#, r#""format":1"#);
    assert_eq!(signers.verify(&lines), Ok(false));
}

#[test]
fn close_proves_only_its_empty_months_empty() {
    let signers = Signers::new();
    let lines = signers.lines();
    for month in ["2026-11", "2026-12", "2027-01", "2026-012", "2026-11 "] {
        let empty = [lines[0].replace("2026-12", month), lines[11].clone()];
        assert_eq!(signers.verify(&empty).is_ok(), month == "2026-11", "{month}");
    }
}

#[test]
fn close_is_written_only_with_its_own_batches_and_keys() {
    let signers = Signers::new();
    let close = signers.close();
    let mut batches = signers.batches();
    let closed = signers.write(batches.clone(), close.clone()).text;
    assert_eq!(signers.write(batches.clone(), Signers::new().close()).close, CloseStatus::Open);
    assert_eq!(signers.write(batches[1..].to_vec(), close.clone()).close, CloseStatus::Mismatched);
    batches.push(signers.batch(1, 10, 9));
    assert_eq!(signers.write(batches.clone(), close.clone()).close, CloseStatus::Mismatched);
    batches[5].records[0].status = RecordStatus::Disputed;
    assert_eq!(signers.write(batches, close).text, closed);
}
