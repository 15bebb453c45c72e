//! Usage records, and their sums.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;

use super::calendar::TimeSpan;
use super::price::CreditAmount;
use super::reading::{Efficiency, scale};
use crate::id::{AccountId, Epoch, GpuClass, JobId, Revision, SiteId};
use crate::unit::MicroEuro;

/// Microseconds in an hour, and millijoules in a kilowatt-hour.
pub const MICROS_PER_HOUR: u64 = 3_600_000_000;
/// Stands for a name that a home withholds from its host.
pub const WITHHELD: &str = "withheld";

crate::message! {
    /// An attempt, with the terms on which it was placed.
    pub struct BilledAttempt {
        1 => home: SiteId,
        2 => host: SiteId,
        3 => job: JobId,
        4 => epoch: Epoch,
        5 => class: GpuClass,
        /// The thousandths of a GPU that it holds, on all its nodes.
        6 => gpu_milli: u64,
        /// The price of a GPU-hour.
        7 => price: Option<MicroEuro>,
    }

    /// A host's figures for a kilowatt-hour, each in millionths of its unit.
    #[derive(Copy, Default)]
    pub struct EnergyRates {
        /// Euros.
        1 => price: Option<u64>,
        /// Kilograms.
        2 => carbon: Option<u64>,
        /// Litres.
        3 => water: Option<u64>,
    }

    /// What an attempt has used within one UTC day.
    pub struct UsageRecord {
        1 => attempt: BilledAttempt,
        2 => period: TimeSpan,
        3 => gpu_micros: u64,
        /// With PUE.
        4 => millijoules: u64,
        /// The part of `millijoules` for which no counter was read.
        5 => estimated_millijoules: u64,
        /// The means over the period.
        6 => rates: EnergyRates,
        /// As in [`Consumption`](super::Consumption), like the next field.
        7 => sampled_micros: u64,
        8 => busy_micros: u64,
        9 => efficiency: Efficiency,
        /// The attempt has no later record.
        10 => is_last: bool,
        /// The part of `gpu_micros` that was only kept from others. It has no energy.
        1500 => unused_micros: u64,
        /// In the last record: the attempt's GPU time whose work a fault of the host has destroyed,
        /// including that of earlier days. It changes no cost, and no signature covers it.
        1501 => lost_micros: u64,
    }

    /// The attributes of a job by which reports group and hide its records.
    pub struct UsageTags {
        1 => account: AccountId,
        2 => user: String,
        3 => name: String,
        4 => labels: BTreeMap<String, String>,
        /// The revision of the job's admission; zero for a guest.
        5 => admitted_in: Revision,
        /// The account was purged, and its name is in use again. Only responses set it.
        6 => is_purged: bool,
        /// None for an attempt.
        1520 => kind: Option<UsageKind>,
        /// The tenant's price of a GPU-hour, with energy. Without one, it pays the host's costs.
        /// Only the home has it.
        1560 => price: Option<MicroEuro>,
        /// Present if the kind is [`UsageKind::Credit`].
        1561 => credit: Option<CreditAmount>,
        /// Present if the home withholds the names from the host. It stands for the account there.
        1590 => alias: Option<u32>,
    }

    /// A record as one site keeps it.
    pub struct TaggedRecord {
        1 => record: UsageRecord,
        /// None for a disputed record of an unknown attempt.
        2 => tags: Option<Arc<UsageTags>>,
        3 => status: RecordStatus,
    }

    /// The sum of records. A figure is absent if no record has it.
    #[derive(Copy, Default)]
    pub struct UsageTotals {
        1 => gpu_micros: u64,
        2 => millijoules: u64,
        3 => estimated_millijoules: u64,
        4 => sampled_micros: u64,
        5 => busy_micros: u64,
        6 => nano_euros: Option<u64>,
        7 => co2_micrograms: Option<u64>,
        8 => water_nanolitres: Option<u64>,
        1500 => unused_micros: u64,
        1501 => lost_micros: u64,
        /// The cost of `lost_micros`.
        1502 => lost_nano_euros: u64,
    }
}

crate::enumeration! {
    pub enum RecordStatus {
        /// Its attempt still runs on that day, or the other site has yet to send or answer it.
        1 => Provisional = "provisional",
        /// Final without signatures, as for every attempt that ran at its home.
        2 => Unsigned = "unsigned",
        3 => Countersigned = "countersigned",
        /// It counts in no sum.
        4 => Disputed = "disputed",
    }
}

crate::enumeration! {
    /// The subject of a record that is no attempt. Such a record has the terms of
    /// [`BilledAttempt::without_job`], and is never sent to a peer. Since `ClusterVersion::BILLING`.
    pub enum UsageKind {
        /// The GPUs of a reservation that no job has held. The tags have its name, and no user.
        1 => Reservation = "reservation",
        2 => Credit = "credit",
    }
}

impl BilledAttempt {
    /// The terms of a record with a [`UsageKind`]. `number` is the revision that created its
    /// subject. An older client shows it as a job id, which no job has.
    #[must_use]
    pub fn without_job(site: &SiteId, number: Revision, class: GpuClass) -> Self {
        Self {
            home: site.clone(),
            host: site.clone(),
            job: JobId(number.0.into()),
            epoch: Epoch(0),
            class,
            gpu_milli: 0,
            price: None,
        }
    }
}

impl TaggedRecord {
    /// The record at the tenant's price, without the host's prices. If the tenant has no price,
    /// that is the record itself.
    #[must_use]
    pub fn charged(&self) -> UsageRecord {
        let mut record = self.record.clone();
        if let Some(price) = self.tags.as_ref().and_then(|tags| tags.price) {
            record.attempt.price = Some(price);
            record.rates.price = None;
        }
        record
    }

    /// Removes what concerns only a site and its own tenant, for an exchange with a peer.
    pub fn remove_tenant_terms(&mut self) {
        if let Some(tags) = self.tags.as_mut().map(Arc::make_mut) {
            tags.price = None;
            tags.credit = None;
            tags.withhold_names();
        }
    }

    #[must_use]
    pub fn credit(&self) -> Option<CreditAmount> {
        self.tags.as_ref()?.credit
    }

    /// None for an attempt.
    #[must_use]
    pub fn kind(&self) -> Option<UsageKind> {
        self.tags.as_ref()?.kind
    }

    /// The id of its job, or a text such as `reservation/launch` or `credit/812`.
    #[must_use]
    pub fn subject(&self) -> String {
        let job = self.record.attempt.job;
        let name = self.tags.as_ref().map_or("", |tags| &tags.name);
        match self.kind() {
            None => alloc::format!("{job}"),
            Some(UsageKind::Reservation) => alloc::format!("reservation/{name}"),
            Some(UsageKind::Credit) => alloc::format!("credit/{}", job.0),
        }
    }
}

impl UsageTags {
    /// Replaces the names and removes the labels, if the tags have an alias.
    pub fn withhold_names(&mut self) {
        let Some(alias) = self.alias else { return };
        let account = AccountId::new(&alloc::format!("{WITHHELD}-{alias}"));
        self.account = account.expect("a word and a number are a valid name");
        self.user = WITHHELD.into();
        self.name = WITHHELD.into();
        self.labels.clear();
    }

    /// The account as reports show it.
    #[must_use]
    pub fn account_name(&self) -> String {
        let remark = if self.is_purged { " (purged)" } else { "" };
        alloc::format!("{}{remark}", self.account)
    }
}

impl UsageRecord {
    #[must_use]
    pub fn totals(&self) -> UsageTotals {
        let lost_millijoules = scale(self.millijoules, self.lost_micros, self.gpu_micros);
        UsageTotals {
            gpu_micros: self.gpu_micros,
            millijoules: self.millijoules,
            estimated_millijoules: self.estimated_millijoules,
            sampled_micros: self.sampled_micros,
            busy_micros: self.busy_micros,
            nano_euros: self.cost(self.gpu_micros, self.millijoules),
            co2_micrograms: billionths(self.millijoules, self.rates.carbon),
            water_nanolitres: billionths(self.millijoules, self.rates.water),
            unused_micros: self.unused_micros,
            lost_micros: self.lost_micros,
            lost_nano_euros: self.cost(self.lost_micros, lost_millijoules).unwrap_or(0),
        }
    }

    fn cost(&self, gpu_micros: u64, millijoules: u64) -> Option<u64> {
        let for_gpus = billionths(gpu_micros, self.attempt.price.map(|price| price.0));
        sum(for_gpus, billionths(millijoules, self.rates.price))
    }

    #[must_use]
    pub fn month(&self) -> TimeSpan {
        TimeSpan::month_of(self.period.start)
    }
}

impl UsageTotals {
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            gpu_micros: self.gpu_micros.saturating_add(other.gpu_micros),
            millijoules: self.millijoules.saturating_add(other.millijoules),
            estimated_millijoules: self
                .estimated_millijoules
                .saturating_add(other.estimated_millijoules),
            sampled_micros: self.sampled_micros.saturating_add(other.sampled_micros),
            busy_micros: self.busy_micros.saturating_add(other.busy_micros),
            nano_euros: sum(self.nano_euros, other.nano_euros),
            co2_micrograms: sum(self.co2_micrograms, other.co2_micrograms),
            water_nanolitres: sum(self.water_nanolitres, other.water_nanolitres),
            unused_micros: self.unused_micros.saturating_add(other.unused_micros),
            lost_micros: self.lost_micros.saturating_add(other.lost_micros),
            lost_nano_euros: self.lost_nano_euros.saturating_add(other.lost_nano_euros),
        }
    }

    /// The part of `gpu_micros` in which jobs had the GPUs for their tasks.
    #[must_use]
    pub fn used_micros(self) -> u64 {
        self.gpu_micros.saturating_sub(self.unused_micros)
    }
}

/// Applies a rate in millionths per GPU-hour or kilowatt-hour to microseconds or millijoules.
fn billionths(quantity: u64, rate: Option<u64>) -> Option<u64> {
    Some(scale(quantity, rate?, MICROS_PER_HOUR / 1_000))
}

fn sum(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).reduce(u64::saturating_add)
}
