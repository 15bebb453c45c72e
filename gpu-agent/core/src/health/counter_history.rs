//! What follows from a GPU's counters while it does other work than a burn-in's. Clocks may be low and a link narrow
//! for reasons that pass, a number may be missing once, and what was corrected was right in the end.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Evidence, Recovery};
use crate::burn_in::counters::{self, Counters};
use crate::burn_in::{FaultLocation, Severity};

/// Readings in a row that must say so before low clocks or a narrow link mean something.
const IN_A_ROW: u32 = 3;

/// The readings of one GPU.
#[derive(Debug, Clone, Default)]
pub struct CounterHistory {
    /// The last that was read of each number.
    last: Option<Counters>,
    /// Whether the driver asked for a reset, when it last said.
    asks: Option<bool>,
    hot: u32,
    narrow: u32,
}

/// What stays until a reset, or for ever: it is told when it is first seen.
fn is_new(now: Option<bool>, before: Option<&Counters>, of: fn(&Counters) -> Option<bool>) -> bool {
    now == Some(true) && before.and_then(of) != Some(true)
}

impl CounterHistory {
    /// Takes in a reading, with what the driver recommends.
    pub fn handle_reading(&mut self, now: &Counters, recovery: Option<u64>) -> Vec<Evidence> {
        let old = self.last.take();
        let mut told = Vec::from([Evidence::Answered]);
        for finding in counters::counted(old.as_ref().unwrap_or(now), now) {
            // The flags, below, stay up.
            let is_growth = matches!(&finding.blame, FaultLocation::Counter { name, .. }
                if !matches!(name.as_str(), "remapPending" | "remapFailed" | "sramThresholdExceeded"));
            if finding.severity == Severity::Fault && is_growth {
                told.push(Evidence::Fault(finding.message));
            }
        }
        if is_new(now.sram_exceeded, old.as_ref(), |it| it.sram_exceeded) {
            let why = "errors of its caches have passed the maker's limit: run the field diagnosis";
            told.push(Evidence::Fault(why.into()));
        }
        if is_new(now.remap_failed, old.as_ref(), |it| it.remap_failed) {
            let why = "the driver says remapFailed: its memory has no spare rows left";
            told.push(Evidence::WornOut(why.into()));
        }
        if is_new(now.remap_pending, old.as_ref(), |it| it.remap_pending) {
            told.push(Evidence::RemapPending);
        }
        told.extend(self.strain(now).map(Evidence::Warning));
        // As long as the driver asks for a reset, nothing else makes it unnecessary.
        let asks = recovery.and_then(Recovery::of).filter(|it| *it != Recovery::None);
        // An earlier life may have heard it ask.
        if recovery == Some(0) && self.asks != Some(false) {
            told.push(Evidence::Recovery(Recovery::None));
        }
        self.asks = recovery.map(|_| asks.is_some()).or(self.asks);
        told.extend(asks.map(Evidence::Recovery));
        self.last = Some(merged(now, old));
        told
    }

    fn strain(&mut self, now: &Counters) -> Option<String> {
        let lanes = now.lanes.zip(now.lanes_max);
        let is_narrow = lanes.is_some_and(|(lanes, lanes_max)| lanes < lanes_max);
        let count = |is_so: bool, before: u32| if is_so { before.saturating_add(1) } else { 0 };
        self.hot = count(counters::is_hot(now.throttle), self.hot);
        self.narrow = count(is_narrow, self.narrow);
        if self.hot >= IN_A_ROW {
            return Some("heat holds its clocks down".into());
        }
        let (lanes, lanes_max) = lanes.filter(|_| self.narrow >= IN_A_ROW)?;
        Some(format!("its link to the host has {lanes} of {lanes_max} lanes"))
    }
}

/// The latest of each number.
fn merged(now: &Counters, old: Option<Counters>) -> Counters {
    let old = old.unwrap_or_default();
    Counters {
        ecc_corrected: now.ecc_corrected.or(old.ecc_corrected),
        ecc_uncorrected: now.ecc_uncorrected.or(old.ecc_uncorrected),
        remapped_correctable: now.remapped_correctable.or(old.remapped_correctable),
        remapped_uncorrectable: now.remapped_uncorrectable.or(old.remapped_uncorrectable),
        remap_pending: now.remap_pending.or(old.remap_pending),
        remap_failed: now.remap_failed.or(old.remap_failed),
        sram_exceeded: now.sram_exceeded.or(old.sram_exceeded),
        ..now.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(history: &mut CounterHistory, it: &Counters) -> Vec<Evidence> {
        let mut told = history.handle_reading(it, Some(0));
        told.retain(|it| *it != Evidence::Recovery(Recovery::None));
        told
    }

    #[test]
    fn a_first_reading_blames_nobody_for_what_happened_before() {
        let old = Counters { ecc_uncorrected: Some(4), ..Counters::default() };
        let mut it = CounterHistory::default();
        assert_eq!(read(&mut it, &old), [Evidence::Answered]);
        // One call that failed, and the number is back.
        assert_eq!(read(&mut it, &Counters::default()), [Evidence::Answered]);
        assert_eq!(read(&mut it, &old), [Evidence::Answered]);
        let new = Counters { ecc_uncorrected: Some(5), ..old };
        let told = read(&mut it, &new);
        assert!(matches!(told[..], [Evidence::Answered, Evidence::Fault(_)]), "{told:?}");
        assert_eq!(read(&mut it, &new), [Evidence::Answered]);
    }

    #[test]
    fn a_remap_is_told_once_and_what_the_driver_asks_for_as_long_as_it_does() {
        let pending = Counters { remap_pending: Some(true), ..Counters::default() };
        let mut it = CounterHistory::default();
        let told = it.handle_reading(&pending, Some(4));
        let asked = Evidence::Recovery(Recovery::DrainAndReset);
        let expected = [Evidence::Answered, Evidence::RemapPending, asked];
        assert_eq!(told, expected);
        let expected = [Evidence::Answered, Evidence::Recovery(Recovery::DrainAndReset)];
        assert_eq!(it.handle_reading(&pending, Some(4)), expected);
        assert_eq!(it.handle_reading(&Counters::default(), None), [Evidence::Answered]);
        assert_eq!(it.handle_reading(&pending, Some(4)), expected);
        // Of a number that is not known, nothing follows.
        assert_eq!(it.handle_reading(&pending, Some(5)), [Evidence::Answered]);
        let failed = Counters { remap_failed: Some(true), ..pending };
        assert!(matches!(read(&mut it, &failed)[..], [_, Evidence::WornOut(_)]));
    }

    #[test]
    fn heat_and_a_narrow_link_count_after_three_readings_and_power_never() {
        let with = |throttle, lanes| Counters {
            throttle: Some(throttle),
            lanes: Some(lanes),
            lanes_max: Some(16),
            ..Counters::default()
        };
        for (strained, is_told) in
            [(with(0x40, 16), true), (with(0, 8), true), (with(0x88, 16), false)]
        {
            let mut it = CounterHistory::default();
            for _ in 1..IN_A_ROW {
                assert_eq!(read(&mut it, &strained), [Evidence::Answered]);
            }
            let told = read(&mut it, &strained);
            assert_eq!(matches!(told[..], [_, Evidence::Warning(_)]), is_told, "{told:?}");
            assert_eq!(read(&mut it, &with(0, 16)), [Evidence::Answered]);
            assert_eq!(read(&mut it, &strained), [Evidence::Answered]);
        }
    }
}
