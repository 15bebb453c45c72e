//! UTC days and months.

use crate::unit::{Millis, Timestamp};

pub const DAY: Millis = Millis(86_400_000);
/// The Gregorian calendar repeats after this many days, which are 400 years.
const CYCLE_DAYS: u64 = 146_097;

crate::message! {
    /// A span of wall-clock time that excludes its end.
    #[derive(Copy, Default)]
    pub struct TimeSpan {
        1 => start: Timestamp,
        2 => end: Timestamp,
    }
}

impl TimeSpan {
    pub const ALWAYS: Self = Self { start: Timestamp(0), end: Timestamp(u64::MAX) };

    #[must_use]
    pub fn starting(start: Timestamp, length: Millis) -> Self {
        Self { start, end: start.after(length) }
    }

    #[must_use]
    pub fn day_of(at: Timestamp) -> Self {
        Self::starting(Timestamp(at.0 - at.0 % DAY.0), DAY)
    }

    #[must_use]
    pub fn month_of(at: Timestamp) -> Self {
        let mut day = at.0 / DAY.0 % CYCLE_DAYS;
        let mut year = 1970;
        while day >= 337 + days_of_february(year) {
            day -= 337 + days_of_february(year);
            year += 1;
        }
        let mut length = 0;
        for days in [31, days_of_february(year), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31] {
            length = days;
            if day < days {
                break;
            }
            day -= days;
        }
        Self::starting(Self::day_of(at).start.before(DAY.times(day)), DAY.times(length))
    }

    #[must_use]
    pub fn length(self) -> Millis {
        self.end.since(self.start)
    }

    #[must_use]
    pub fn contains(self, at: Timestamp) -> bool {
        self.start <= at && at < self.end
    }

    /// Its length is zero if the periods do not overlap.
    #[must_use]
    pub fn intersection(self, other: Self) -> Self {
        Self { start: self.start.max(other.start), end: self.end.min(other.end) }
    }

    /// The shortest period that covers both.
    #[must_use]
    pub fn hull(self, other: Self) -> Self {
        Self { start: self.start.min(other.start), end: self.end.max(other.end) }
    }

    /// Splits the period at each midnight.
    pub fn days(mut self) -> impl Iterator<Item = Self> {
        core::iter::from_fn(move || {
            let first = self.intersection(Self::day_of(self.start));
            self.start = first.end;
            (first.length() > Millis::ZERO).then_some(first)
        })
    }
}

fn days_of_february(year: u64) -> u64 {
    let is_leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    28 + u64::from(is_leap)
}
