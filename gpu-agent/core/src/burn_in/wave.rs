//! Judges a load that is switched on and off at several frequencies. Steps in power draw reveal
//! faults that a steady load does not. Meanwhile the SMs vote, and throttle reasons are sampled.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::counters;
use super::measured::{self, Measured};
use super::{Finding, Severity};

/// The check's name in findings.
pub const CHECK: &str = "wave";

/// How often the load was switched on within a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Sweep {
    /// The target frequency.
    pub hertz: u32,
    pub turns: u32,
    pub nanos: u64,
}

/// The measurements of the wave. None where the GPU reports no value, or the load was too short.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Wave {
    pub sweeps: Vec<Sweep>,
    /// All bits of reasons for low clocks that were seen.
    pub throttle: Option<u64>,
    /// The bits that were there all the time. None if that was too short.
    #[serde(default)]
    pub throttle_held: Option<u64>,
    pub idle_celsius: Option<u32>,
    /// At the end of a steady load; power and clock are means.
    pub load_celsius: Option<u32>,
    pub load_milliwatts: Option<u64>,
    pub load_megahertz: Option<u64>,
    /// The peak power.
    pub most_milliwatts: Option<u64>,
}

/// The findings about throttle reasons other than the software power cap. A reason that appears
/// only briefly is a warning, because switching the load changes the clocks.
#[must_use]
pub fn judge(wave: &Wave) -> Vec<Finding> {
    let held = wave.throttle_held.unwrap_or(0);
    let mut findings = counters::throttled(CHECK, Some(held), Severity::Fault);
    let passing = wave.throttle.map(|bits| bits & !held);
    findings.extend(counters::throttled(CHECK, passing, Severity::Warning));
    findings
}

/// Records the metrics that are compared.
pub fn measure(wave: &Wave, into: &mut Measured) {
    let (Some(milliwatts), Some(megahertz)) = (wave.load_milliwatts, wave.load_megahertz) else {
        return;
    };
    into.add(measured::POWER, milliwatts);
    into.add(measured::CLOCK, megahertz.saturating_mul(1_000));
    if let (Some(idle), Some(load)) = (wave.idle_celsius, wave.load_celsius) {
        let microkelvin = u64::from(load.saturating_sub(idle)) * 1_000_000;
        into.add(measured::WARMTH, microkelvin.checked_div(milliwatts).unwrap_or(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_brake_that_holds_is_a_fault_and_one_for_a_moment_a_warning() {
        let with = |bits, held| {
            let wave = Wave { throttle: Some(bits), throttle_held: held, ..Wave::default() };
            judge(&wave).iter().map(|it| it.severity).collect::<Vec<Severity>>()
        };
        assert_eq!(with(0x4, Some(0x4)), []);
        assert_eq!(with(0x4 | 0x80 | 0x40, Some(0x80)), [Severity::Fault, Severity::Warning]);
        assert_eq!(with(0x80, None), [Severity::Warning]);
        assert_eq!(judge(&Wave::default()), []);
    }

    #[test]
    fn warmth_is_reported_per_watt_of_a_steady_load() {
        let mut it = Measured::default();
        measure(&Wave::default(), &mut it);
        assert_eq!(it, Measured::default());
        let wave = Wave {
            idle_celsius: Some(40),
            load_celsius: Some(70),
            load_milliwatts: Some(600_000),
            load_megahertz: Some(1_500),
            ..Wave::default()
        };
        measure(&wave, &mut it);
        let read = [measured::CLOCK, measured::POWER, measured::WARMTH].map(|name| it.0[name]);
        assert_eq!(read, [1_500_000, 600_000, 50]);
    }
}
