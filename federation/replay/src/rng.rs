//! Seeded random numbers that are the same on every machine and in every release.

use std::time::Duration;

use specs::random;

/// Most copies of one job.
pub(crate) const COPIES_MAX: f64 = 1_000.0;
/// The submission of a copy differs from that of its job by at most this many seconds.
const JITTER_SECONDS: u32 = 1_800;

/// A stream of random numbers. The published figures depend on its seeding, and on ranges that are
/// reduced by multiplication where [`random::Rng::below`] takes a remainder.
#[derive(Debug, Clone)]
pub(crate) struct Rng(random::Rng);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(random::Rng::new(seed))
    }

    /// An independent stream for each use of a seed, so that the uses do not affect each other.
    pub(crate) fn stream(seed: u64, name: u64) -> Self {
        Self::new(random::Rng::new(seed).draw() ^ random::Rng::new(!name).draw())
    }

    /// A number below `bound`, which must be at least 1. The bias is less than `bound` in 2^64.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        let wide = u128::from(self.0.draw()) * bound as u128;
        usize::try_from(wide >> 64).unwrap_or(0)
    }

    /// Draws from the exponential distribution. `None` if the result is too long, or infinite.
    pub(crate) fn exponential(&mut self, mean_seconds: f64) -> Option<Duration> {
        let uniform = self.0.draw() as f64 / u64::MAX as f64;
        Duration::try_from_secs_f64(-uniform.ln() * mean_seconds).ok()
    }

    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.below(last + 1));
        }
    }

    /// Draws the number of copies of a job: `mean`, rounded up or down at random. `None` if `mean`
    /// is not between 0 and [`COPIES_MAX`].
    pub(crate) fn copies(&mut self, mean: f64) -> Option<u32> {
        if !(0.0..=COPIES_MAX).contains(&mean) {
            return None;
        }
        let whole = (0u32..).take_while(|&count| f64::from(count + 1) <= mean).count();
        let rounds_up = self.below(1_000_000) < millionths(mean - whole as f64);
        Some(u32::try_from(whole).unwrap_or(u32::MAX) + u32::from(rounds_up))
    }

    /// Draws the submission time of a copy. A second has `per_second` units of `time`.
    pub(crate) fn jitter(&mut self, time: u64, per_second: u64) -> u64 {
        let offset = self.below(2 * JITTER_SECONDS as usize + 1) as u64;
        (time + offset * per_second).saturating_sub(u64::from(JITTER_SECONDS) * per_second)
    }
}

/// A fraction of 1 in millionths, rounded down.
fn millionths(fraction: f64) -> usize {
    (0..=20).rev().fold(0, |sum, bit| {
        let next = sum + (1usize << bit);
        if next as f64 <= fraction * 1e6 { next } else { sum }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_seeds_shuffle_equally() {
        let shuffled = |seed| {
            let mut items: Vec<u32> = (0..100).collect();
            Rng::new(seed).shuffle(&mut items);
            items
        };
        assert_eq!(shuffled(1), shuffled(1));
        assert_ne!(shuffled(1), shuffled(2));
        let mut sorted = shuffled(3);
        sorted.sort_unstable();
        assert_eq!(sorted, (0..100).collect::<Vec<u32>>());
    }

    #[test]
    fn draws_cover_the_range_below_the_bound() {
        let mut rng = Rng::new(7);
        let mut seen = [0u32; 5];
        for _ in 0..1_000 {
            seen[rng.below(5)] += 1;
        }
        assert!(seen.iter().all(|&count| count > 150), "{seen:?}");
    }
}
