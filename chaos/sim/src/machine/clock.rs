//! The true time of the simulation, which no machine can read, and each machine's clock.

use core::fmt;

use specs::random::Rng;
use specs::site::CLOCK_DRIFT_PERMILLE_MAX;
use specs::unit::{Instant, Millis, Timestamp};
use specs::usage::TimeSpan;

/// Clock rates are in parts per million.
const PPM: u64 = 1_000_000;
/// Wall clocks begin here, in 2026.
const EPOCH_MILLIS: u64 = 1_780_000_000_000;

/// Milliseconds of true time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Time(pub(crate) u64);

impl Time {
    pub(crate) fn after(self, span: Millis) -> Self {
        Self(self.0.saturating_add(span.0))
    }

    pub(crate) fn since(self, earlier: Self) -> Millis {
        Millis(self.0.saturating_sub(earlier.0))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>3}.{:03}", self.0 / 1_000, self.0 % 1_000)
    }
}

/// A machine's clock: its own offset and its own rate.
#[derive(Debug, Clone)]
pub(crate) struct Clock {
    offset: u64,
    /// Ticks per million ticks of true time.
    rate: u64,
    wall_skew: u64,
}

impl Clock {
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        let drift = CLOCK_DRIFT_PERMILLE_MAX * PPM / 1_000;
        // Safety margins fail at the extremes.
        let rate = match rng.below(4) {
            0 => PPM - drift,
            1 => PPM + drift,
            _ => rng.range(PPM - drift, PPM + drift),
        };
        Self { offset: rng.range(0, 1 << 40), rate, wall_skew: rng.range(0, 600_000) }
    }

    /// The same clock at the fastest or the slowest allowed rate.
    pub(crate) fn at_end(self, is_fast: bool) -> Self {
        let drift = CLOCK_DRIFT_PERMILLE_MAX * PPM / 1_000;
        Self { rate: if is_fast { PPM + drift } else { PPM - drift }, ..self }
    }

    /// A reboot resets the monotonic clock to an unrelated value.
    pub(crate) fn restart(&mut self, rng: &mut Rng) {
        self.offset = rng.range(0, 1 << 40);
    }

    pub(crate) fn read(&self, now: Time) -> Instant {
        Instant(self.offset + now.0 * self.rate / PPM)
    }

    /// The earliest time at which the clock shows at least `at`.
    pub(crate) fn when(&self, at: Instant) -> Time {
        Time((at.0.saturating_sub(self.offset) * PPM).div_ceil(self.rate))
    }

    /// Sets the wall clock to that long before the end of a month, at the start of the run.
    pub(crate) fn set_before_month_end(&mut self, span: Millis) {
        self.wall_skew =
            TimeSpan::month_of(Timestamp(EPOCH_MILLIS)).end.before(span).0 - EPOCH_MILLIS;
    }

    pub(crate) fn advance_wall(&mut self, span: Millis) {
        self.wall_skew += span.0;
    }

    pub(crate) fn wall(&self, now: Time) -> Timestamp {
        Timestamp(EPOCH_MILLIS + self.wall_skew + now.0)
    }
}
