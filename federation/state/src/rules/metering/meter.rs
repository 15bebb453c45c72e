//! Distributes an attempt's consumption over UTC days.

use specs::site::surely_over;
use specs::unit::{Millis, Timestamp};
use specs::usage::{Consumption, DAY, Efficiency, MeterReading, TimeSpan};

use crate::state::metering::{Meter, MeteredDay, MeteredPart, UnbilledLoan};

impl Meter {
    /// Counts what a reading adds to the earlier ones of its node. `at` is the time of its arrival.
    pub fn count(&mut self, rank: usize, reading: &MeterReading, at: Timestamp) {
        let used_milli = self.used_milli_per_node();
        let Some(part) = self.parts.get_mut(rank) else { return };
        let earliest = if self.is_inherited { Timestamp(0) } else { self.opened_at };
        let started_at = at.before(reading.ran.plus(reading.age)).max(earliest);
        let started_at = *part.started_at.get_or_insert(started_at);
        // A faulty agent must not fill the calendar. The day allows for a step of a leader's clock.
        let ran = reading.ran.min(surely_over(at.since(started_at)).plus(DAY));
        let before = part.reading;
        if ran <= before.ran {
            part.reading.efficiency = reading.efficiency.followed_by(before.efficiency);
            return;
        }
        let is_continued = reading.counted_from == before.counted_from;
        let counted = if is_continued { before.consumption } else { Consumption::default() };
        let measured = reading.consumption.combine(counted, u64::saturating_sub);
        let added = part.with_gpu_time(measured, ran.minus(before.ran), used_milli);
        part.reading = MeterReading {
            ran,
            consumption: Consumption {
                unused_micros: 0,
                ..reading.consumption.combine(counted, u64::max)
            },
            efficiency: before.efficiency.followed_by(reading.efficiency),
            ..*reading
        };
        if self.held.is_some() {
            // The run time covers an outage of the controllers, in which no leader has counted.
            self.hold(ran.min(at.since(self.opened_at)));
            return self.add_to_last_day(added);
        }
        self.add(
            TimeSpan { start: started_at.after(before.ran), end: started_at.after(ran) },
            added,
        );
    }

    /// Counts all GPUs of an allocation up to that time after the meter's opening.
    pub(crate) fn hold(&mut self, held: Millis) {
        let Some(before) = self.held.filter(|before| *before < held) else { return };
        self.held = Some(held);
        let span = TimeSpan::starting(self.opened_at.after(before), held.minus(before));
        let gpu_micros = span.length().0.saturating_mul(self.attempt.gpu_milli);
        let unused_micros = span.length().0.saturating_mul(self.unused_milli());
        self.add(span, Consumption { gpu_micros, unused_micros, ..Consumption::default() });
    }

    /// Adds energy and utilization, but no time.
    fn add_to_last_day(&mut self, added: Consumption) {
        if let Some(day) = self.days.last_mut() {
            day.consumption =
                day.consumption.plus(Consumption { gpu_micros: 0, unused_micros: 0, ..added });
        }
    }

    /// Assumes that a node has continued for `span` at its mean power. For provisional records.
    pub fn extrapolate(&mut self, rank: usize, span: Millis) {
        let Some(part) = self.parts.get(rank).filter(|_| self.held.is_none()) else { return };
        let Some(start) = part.counted_until() else { return };
        let MeterReading { ran, counted_from, consumption, .. } = part.reading;
        let assumed = consumption.scaled(span.0, ran.minus(counted_from).0);
        let added = part.with_gpu_time(assumed, span, self.used_milli_per_node());
        self.add(TimeSpan::starting(start, span), added);
    }

    pub fn efficiency(&self) -> Efficiency {
        self.parts
            .iter()
            .map(|part| part.reading.efficiency)
            .fold(Efficiency::default(), Efficiency::plus)
    }

    /// The GPU time that is counted after `since`, including that of days with a record.
    pub(crate) fn micros_since(&self, since: Timestamp) -> u64 {
        let since = since.max(self.opened_at);
        if let Some(held) = self.held {
            return self
                .opened_at
                .after(held)
                .since(since)
                .0
                .saturating_mul(self.attempt.gpu_milli);
        }
        let used_milli = self.used_milli_per_node();
        let by_node = self.parts.iter().filter_map(|part| {
            let span = part.counted_until()?.since(since).min(part.reading.ran);
            Some(span.0.saturating_mul(used_milli + part.unused_milli))
        });
        by_node.fold(0, u64::saturating_add)
    }

    fn unused_milli(&self) -> u64 {
        self.parts.iter().map(|part| part.unused_milli).sum()
    }

    fn used_milli_per_node(&self) -> u64 {
        self.attempt.gpu_milli.saturating_sub(self.unused_milli()) / self.parts.len().max(1) as u64
    }

    fn add(&mut self, whole: TimeSpan, added: Consumption) {
        for period in (TimeSpan { start: whole.start.max(self.opened_at), ..whole }).days() {
            let consumption = added.scaled(period.length().0, whole.length().0);
            let day = TimeSpan::day_of(period.start);
            let index = self.days.partition_point(|it| it.period.start < day.start);
            if let Some(known) = self.days.get_mut(index).filter(|it| day.contains(it.period.start))
            {
                known.period = known.period.hull(period);
                known.consumption = known.consumption.plus(consumption);
            } else {
                self.days.reserve_exact(1);
                self.days.insert(index, MeteredDay { period, consumption });
            }
        }
    }
}

impl MeteredPart {
    fn with_gpu_time(&self, measured: Consumption, span: Millis, used_milli: u64) -> Consumption {
        Consumption {
            gpu_micros: span.0.saturating_mul(used_milli + self.unused_milli),
            unused_micros: span.0.saturating_mul(self.unused_milli),
            ..measured
        }
    }
}

impl UnbilledLoan {
    /// The home's estimate of the days without a record, at the power and utilization of `sample`.
    pub fn estimate(&self, at: Timestamp, sample: Consumption) -> impl Iterator<Item = MeteredDay> {
        let unbilled = TimeSpan { start: self.billed_until, end: self.ended_at.unwrap_or(at) };
        self.ran.intersection(unbilled).days().map(move |period| MeteredDay {
            period,
            consumption: sample.over(period.length().0.saturating_mul(self.attempt.gpu_milli)),
        })
    }
}
