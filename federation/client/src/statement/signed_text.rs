//! The line of a record, and the texts that the two sites sign.

use fabric_quic::crypto::Crypto;
use fabric_quic::trust::site_key::SiteKey;
use serde::{Deserialize, Serialize};
use specs::unit::Timestamp;
use specs::usage::{BatchReceipt, BilledAttempt, MICROS_PER_HOUR, TimeSpan, UsageRecord, scale};

use crate::display::{decimal, moment};

pub(super) const FORMAT: u32 = 1;

/// A batch as the sites sign it.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SignedBatch {
    pub(super) host: String,
    pub(super) home: String,
    pub(super) month: String,
    pub(super) batch: u64,
    pub(super) previous: u64,
    /// The digests of the lines of all its records.
    pub(super) digests: Vec<String>,
    /// The positions of the records that the home has not signed.
    pub(super) disputed: Vec<u32>,
    host_signature: String,
    home_signature: String,
}

impl SignedBatch {
    /// None without records.
    pub fn new<'a>(
        crypto: &Crypto,
        receipt: &BatchReceipt,
        records: impl IntoIterator<Item = &'a UsageRecord>,
    ) -> Option<Self> {
        let mut records = records.into_iter().peekable();
        let first = *records.peek()?;
        Some(Self {
            host: first.attempt.host.to_string(),
            home: first.attempt.home.to_string(),
            month: month_text(first.month()),
            batch: receipt.number,
            previous: receipt.previous,
            digests: records.map(|record| digest(crypto, &record_line(record))).collect(),
            disputed: receipt.disputes.keys().copied().collect(),
            host_signature: hex::encode(&receipt.host_signature.0),
            home_signature: hex::encode(&receipt.home_signature.0),
        })
    }

    /// What the host signs.
    pub fn host_text(&self) -> String {
        let Self { host, home, month, batch, previous, .. } = self;
        let digests = self.digests.join(",");
        format!("spillway usage {FORMAT} {host} {home} {month} {batch} {previous} {digests}")
    }

    /// What the home signs.
    pub fn home_text(&self) -> String {
        let disputed: Vec<String> = self.disputed.iter().map(u32::to_string).collect();
        format!("{} disputed={}", self.host_text(), disputed.join(","))
    }

    pub fn is_signed_by_host(&self, crypto: &Crypto, keys: &[SiteKey]) -> bool {
        signer(crypto, keys, &self.host, &self.host_text(), &self.host_signature).is_some()
    }

    pub fn is_signed_by_both(&self, crypto: &Crypto, keys: &[SiteKey]) -> bool {
        self.signers(crypto, keys).is_some()
    }

    /// The positions of the host's and the home's signing key in `keys`.
    pub(super) fn signers(&self, crypto: &Crypto, keys: &[SiteKey]) -> Option<[usize; 2]> {
        let host = signer(crypto, keys, &self.host, &self.host_text(), &self.host_signature)?;
        let home = signer(crypto, keys, &self.home, &self.home_text(), &self.home_signature)?;
        (self.host != self.home).then_some([host, home])
    }
}

pub(super) fn signer(
    crypto: &Crypto,
    keys: &[SiteKey],
    site: &str,
    text: &str,
    signature: &str,
) -> Option<usize> {
    let signature = hex::decode(signature).ok()?;
    keys.iter().rposition(|key| {
        key.site.as_str() == site && key.has_signed(crypto, text.as_bytes(), &signature)
    })
}

pub fn fingerprint(crypto: &Crypto, key: &SiteKey) -> String {
    format!("sha256:{}", hex::encode(crypto.sha256(&key.der)))
}

/// Such as `2026-12`.
pub fn month_text(month: TimeSpan) -> String {
    // The first moment of 1970 has no text.
    format!("{:.7}", moment(month.start.max(Timestamp(1))))
}

pub(super) fn digest(crypto: &Crypto, text: &str) -> String {
    hex::encode(crypto.sha256(text.as_bytes()))
}

/// Written by hand, so that no library decides the form of a number. No name needs an escape.
pub(super) fn record_line(record: &UsageRecord) -> String {
    let BilledAttempt { home, host, job, epoch, class, gpu_milli, price } = &record.attempt;
    let [start, end] = [record.period.start, record.period.end].map(moment);
    let totals = record.totals();
    let mut line = format!(
        r#"{{"kind":"record","host":"{host}","home":"{home}","job":"{job}","attempt":{epoch},"start":"{start}","end":"{end}","class":"{class}""#
    );
    let [hours, energy, estimated] =
        [totals.gpu_micros, totals.millijoules, totals.estimated_millijoules]
            .map(|value| Some(scale(value, 1_000_000_000, MICROS_PER_HOUR)));
    for (key, value, places) in [
        ("gpus", Some(*gpu_milli), 3),
        ("gpu_hours", hours, 9),
        ("eur_per_gpu_hour", price.map(|price| price.0), 6),
        ("energy_kwh", energy, 9),
        ("estimated_kwh", estimated, 9),
        ("eur_per_kwh", record.rates.price, 6),
        ("co2_kg", totals.co2_micrograms, 9),
        ("water_litres", totals.water_nanolitres, 9),
        ("cost_eur", totals.nano_euros, 9),
    ] {
        let number = value.map_or_else(|| "null".into(), |value| decimal(value, places));
        line += &format!(r#","{key}":{number}"#);
    }
    line + "}"
}

#[cfg(test)]
pub(super) mod tests {
    use specs::id::{Epoch, JobId};
    use specs::unit::{MicroEuro, Millis};
    use specs::usage::{Efficiency, EnergyRates};

    use super::*;

    pub(crate) fn record() -> UsageRecord {
        UsageRecord {
            attempt: BilledAttempt {
                home: "berlin".parse().unwrap(),
                host: "giga".parse().unwrap(),
                job: JobId(7),
                epoch: Epoch(2),
                class: "b200".parse().unwrap(),
                gpu_milli: 500,
                price: Some(MicroEuro(2_350_000)),
            },
            period: TimeSpan::starting(Timestamp(1_798_675_200_000), Millis(3_600_000)),
            gpu_micros: MICROS_PER_HOUR / 2,
            millijoules: MICROS_PER_HOUR / 4,
            estimated_millijoules: 36,
            rates: EnergyRates { price: Some(200_000), carbon: Some(400_000), water: None },
            sampled_micros: 0,
            busy_micros: 0,
            efficiency: Efficiency::default(),
            is_last: true,
            unused_micros: 1,
            lost_micros: 2,
        }
    }

    #[test]
    fn line_of_a_record_never_changes() {
        let record = record();
        let line = concat!(
            r#"{"kind":"record","host":"giga","home":"berlin","#,
            r#""job":"job_00000000000000000000000000000007","attempt":2,"#,
            r#""start":"2026-12-31T00:00:00.000Z","end":"2026-12-31T01:00:00.000Z","class":"b200","#,
            r#""gpus":0.5,"gpu_hours":0.5,"eur_per_gpu_hour":2.35,"energy_kwh":0.25,"#,
            r#""estimated_kwh":0.00000001,"eur_per_kwh":0.2,"co2_kg":0.1,"water_litres":null,"#,
            r#""cost_eur":1.225}"#
        );
        assert_eq!(record_line(&record), line);
    }
}
