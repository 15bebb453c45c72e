//! The GPUs of a reservation that no job holds. See `specs/decisions/usage.md`.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::id::{AccountId, GpuClass, NodeId, ReservationName, Revision};
use specs::unit::{Millis, Timestamp};
use specs::usage::{
    BilledAttempt, Consumption, Efficiency, RecordStatus, TaggedRecord, TimeSpan, UsageKind,
    UsageTags,
};
use specs::version::ClusterVersion;

use super::{prices, tariffs};
use crate::state::charge::UseKey;
use crate::state::metering::MeteredDay;
use crate::state::{Reservation, ReservationKey, ReservationMeter, State, UnusedDay, UnusedGpus};

/// The leader commits a count at least this often while GPUs are unused.
const COUNT_INTERVAL: Millis = Millis(30_000);
/// The rest of a longer time between two counts is free: the site had no leader, or a clock jumped.
const GAP_MAX: Millis = Millis(60_000);

/// Thousandths of GPUs, by class. No value is zero.
pub(crate) type MilliByClass = BTreeMap<GpuClass, u64>;

impl ReservationMeter {
    /// Counts the time up to `at` at the stored rates, and returns its length.
    pub fn advance(&mut self, at: Timestamp) -> Millis {
        let start = self.counted_until;
        let span = TimeSpan { start, end: at.min(self.end).min(start.after(GAP_MAX)) };
        self.counted_until = start.max(at);
        for unused in self.classes.iter_mut().filter(|it| it.terms.gpu_milli > 0) {
            span.days().for_each(|period| unused.add(period));
        }
        span.length()
    }

    /// The unused thousandths of GPUs at the last count.
    pub fn rates(&self) -> impl Iterator<Item = (&GpuClass, u64)> {
        let rates = self.classes.iter().map(|it| (&it.terms.class, it.terms.gpu_milli));
        rates.filter(|(_, milli)| *milli > 0)
    }
}

impl UnusedGpus {
    /// An empty count at the current prices. None before the site is founded.
    pub(crate) fn new(
        state: &State,
        name: &ReservationName,
        reservation: &Reservation,
        class: &GpuClass,
    ) -> Option<Self> {
        let site = state.own()?;
        let terms = BilledAttempt {
            price: tariffs::price(state, site, class),
            ..BilledAttempt::without_job(site, reservation.number, class.clone())
        };
        let tags = Arc::new(UsageTags {
            account: reservation.account.clone(),
            user: String::new(),
            name: name.to_string(),
            labels: BTreeMap::new(),
            admitted_in: reservation.number,
            is_purged: false,
            alias: None,
            kind: Some(UsageKind::Reservation),
            price: prices::tenant_price(state, &reservation.account, site, class),
            credit: None,
        });
        Some(Self { terms, tags, days: Vec::new() })
    }

    /// False if the open record has to end. A budget that began within it counts a proportional
    /// share, although the unused time may all precede it.
    pub(crate) fn may_continue(&self, state: &State, at: Timestamp) -> bool {
        let mut budget_starts =
            self.tags.account.line().filter_map(|it| state.budgets.get(&it)?.since);
        let opened_at = self.days.last().map_or(at, |day| day.period.start);
        self.has_current_prices(state) && !budget_starts.any(|it| opened_at < it && it <= at)
    }

    fn has_current_prices(&self, state: &State) -> bool {
        let BilledAttempt { host, class, price, .. } = &self.terms;
        *price == tariffs::price(state, host, class)
            && self.tags.price == prices::tenant_price(state, &self.tags.account, host, class)
    }

    /// The number of leading days that are over at that time.
    pub(crate) fn complete_days(&self, at: Timestamp) -> usize {
        self.days.partition_point(|day| TimeSpan::day_of(day.period.start).end <= at)
    }

    /// The provisional record of a day. It has the mean number of unused GPUs, and no energy.
    pub fn record(&self, state: &State, day: UnusedDay) -> TaggedRecord {
        let UnusedDay { period, gpu_micros } = day;
        let gpu_milli = gpu_micros / period.length().0.max(1);
        let terms = BilledAttempt { gpu_milli, ..self.terms.clone() };
        let consumption =
            Consumption { gpu_micros, unused_micros: gpu_micros, ..Consumption::default() };
        let day = MeteredDay { period, consumption };
        let record = tariffs::record_of(state, &terms, day, Efficiency::default());
        TaggedRecord { record, tags: Some(self.tags.clone()), status: RecordStatus::Provisional }
    }

    fn add(&mut self, period: TimeSpan) {
        let gpu_micros = period.length().0.saturating_mul(self.terms.gpu_milli);
        let today = TimeSpan::day_of(period.start);
        let Some(day) = self.days.last_mut().filter(|it| today.contains(it.period.start)) else {
            return self.days.push(UnusedDay { period, gpu_micros });
        };
        day.period.end = period.end;
        day.gpu_micros = day.gpu_micros.saturating_add(gpu_micros);
    }
}

/// The GPUs for which the reservation's account pays at that time, although no job holds them.
pub fn charged(state: &State, reservation: &Reservation, at: Timestamp) -> MilliByClass {
    let is_free = state.version < ClusterVersion::BILLING
        || !reservation.is_on(at)
        || reservation.is_maintenance
        || state.recovering.is_some()
        || is_stopped(state, &reservation.account);
    if is_free { MilliByClass::new() } else { available_on(state, &reservation.nodes) }
}

/// True if a hard budget is spent. A further charge would exceed it without bound.
pub fn is_stopped(state: &State, account: &AccountId) -> bool {
    account.line().any(|it| state.budgets.get(&it).is_some_and(|it| it.stopped_at.is_some()))
}

/// The GPUs of these nodes on which a job could start.
pub(crate) fn available_on(state: &State, nodes: &[NodeId]) -> MilliByClass {
    let nodes = nodes.iter().filter_map(|id| state.nodes.get(id));
    let open = nodes.filter(|node| node.is_usable() && node.alone.is_none());
    let mut available = MilliByClass::new();
    for gpu in open.flat_map(|node| &node.gpus).filter(|gpu| gpu.milli_left() > 0) {
        *available.entry(gpu.info.class.clone()).or_default() += u64::from(gpu.milli_left());
    }
    available
}

/// True if the leader has to commit a count. Linear in the reserved GPUs.
pub fn is_count_due(state: &State, at: Timestamp) -> bool {
    state.version >= ClusterVersion::BILLING
        && state.reservations.values().any(|reservation| needs_count(state, reservation, at))
}

fn needs_count(state: &State, reservation: &Reservation, at: Timestamp) -> bool {
    let Some(meter) = state.reservation_meters.get(&reservation.key()) else {
        return reservation.is_on(at);
    };
    let charged = charged(state, reservation, at);
    let mut counted = meter.clone();
    counted.advance(at);
    !meter.rates().eq(charged.iter().map(|(class, milli)| (class, *milli)))
        || (!charged.is_empty() && at.since(meter.counted_until) >= COUNT_INTERVAL)
        || counted.classes.iter().any(|it| it.complete_days(at) > 0 || !it.may_continue(state, at))
}

/// The unused thousandths of GPUs in the reservations of an account and its subaccounts. A class
/// stands only for itself.
pub fn unused_milli(state: &State, key: &UseKey) -> u64 {
    let within = meters_from(state, &key.account).filter(|(it, _)| it.is_within(&key.account));
    let rates = within.flat_map(|(_, meter)| meter.rates());
    let of_class = rates.filter(|(class, _)| key.class.as_ref().is_none_or(|it| it == *class));
    of_class.map(|(_, milli)| milli).sum()
}

/// The unused thousandths of GPUs in the reservations that the account's jobs may use.
pub(crate) fn open_milli(state: &State, account: &AccountId) -> u64 {
    let serving = state.reservation_meters.iter().filter(|(it, _)| account.is_within(&it.account));
    serving.flat_map(|(_, meter)| meter.rates()).map(|(_, milli)| milli).sum()
}

/// The meters of the accounts whose names begin with this one's.
fn meters_from<'a>(
    state: &'a State,
    account: &'a AccountId,
) -> impl Iterator<Item = (&'a AccountId, &'a ReservationMeter)> {
    let first = ReservationKey { account: account.clone(), number: Revision(0) };
    let meters = state.reservation_meters.range(first..).map(|(key, meter)| (&key.account, meter));
    meters.take_while(move |(other, _)| other.as_str().starts_with(account.as_str()))
}
