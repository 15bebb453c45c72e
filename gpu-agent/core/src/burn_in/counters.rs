//! The driver's counters, before and after the GPU was made to work.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{FaultLocation, Finding, Severity};

/// The check's name in findings.
pub const CHECK: &str = "counters";

/// Reasons for low clocks, as NVML numbers them (nvml.h, `nvmlClocksEventReason*`). A cap of power
/// that software set (0x4) is normal at full load.
const REASONS: &[(u64, &str)] = &[
    (0x8, "hardware slowdown"),
    (THERMAL, "hardware thermal slowdown"),
    (0x80, "hardware power brake"),
];

/// The GPU protects itself from heat.
const THERMAL: u64 = 0x40;
/// Power that software limits.
const POWER_CAP: u64 = 0x4;

/// One reading. None where the GPU does not say.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Counters {
    pub ecc_corrected: Option<u64>,
    pub ecc_uncorrected: Option<u64>,
    pub remapped_correctable: Option<u64>,
    pub remapped_uncorrectable: Option<u64>,
    pub remap_pending: Option<bool>,
    pub remap_failed: Option<bool>,
    pub pcie_replay: Option<u64>,
    /// Bits of reasons for low clocks.
    pub throttle: Option<u64>,
    pub lanes: Option<u32>,
    pub lanes_max: Option<u32>,
    pub generation: Option<u32>,
    pub generation_max: Option<u32>,
    /// Errors of its memory are corrected, and counted.
    pub ecc_enabled: Option<bool>,
    /// Errors of its caches have passed the maker's limit for a field diagnosis.
    pub sram_exceeded: Option<bool>,
    /// NVLinks that are up, and as many as each other GPU like it has up on this node, if all others agree.
    pub nvlinks: Option<u32>,
    pub nvlinks_usual: Option<u32>,
}

/// The findings of two readings, the second under load or right after.
#[must_use]
pub fn judge(before: &Counters, after: &Counters) -> Vec<Finding> {
    let mut findings = counted(before, after);
    // One reading says that clocks are low at a moment.
    findings.extend(throttled(CHECK, after.throttle, Severity::Warning));
    let mut add = |severity, blame, message| {
        findings.push(Finding::new(CHECK, severity, blame, message));
    };
    if let (Some(lanes), Some(lanes_max)) = (after.lanes, after.lanes_max)
        && lanes < lanes_max
    {
        let message = format!("the link to the host has {lanes} of {lanes_max} lanes");
        add(Severity::Fault, FaultLocation::Link { lanes, lanes_max }, message);
    }
    if let (Some(up), Some(usual)) = (after.nvlinks, after.nvlinks_usual)
        && up < usual
    {
        let message = format!("{up} NVLinks are up, and {usual} of each other GPU here");
        add(Severity::Fault, FaultLocation::Device { what: "NVLink".into() }, message);
    }
    if after.ecc_enabled == Some(false) {
        let message = String::from("ECC is switched off: errors of its memory are not counted");
        add(Severity::Warning, FaultLocation::Device { what: "ECC".into() }, message);
    }
    findings
}

/// The findings of numbers that only grow, and of flags that stay. What one of two readings does not have says
/// nothing: a GPU that is cut into instances tells less, and any question can fail once.
#[must_use]
pub fn counted(before: &Counters, after: &Counters) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut grew = |name: &str, from: Option<u64>, to: Option<u64>, severity| {
        let by = from.zip(to).map_or(0, |(from, to)| to.saturating_sub(from));
        if by > 0 {
            let message = format!("{name} grew by {by} between two readings");
            let blame = FaultLocation::Counter { name: name.into(), by };
            findings.push(Finding::new(CHECK, severity, blame, message));
        }
    };
    use Severity::{Fault, Warning};
    let b = before;
    let a = after;
    grew("eccUncorrected", b.ecc_uncorrected, a.ecc_uncorrected, Fault);
    grew("eccCorrected", b.ecc_corrected, a.ecc_corrected, Warning);
    grew("remappedUncorrectable", b.remapped_uncorrectable, a.remapped_uncorrectable, Fault);
    grew("remappedCorrectable", b.remapped_correctable, a.remapped_correctable, Warning);
    grew("pcieReplay", b.pcie_replay, a.pcie_replay, Warning);
    let flags = [
        ("remapFailed", a.remap_failed),
        ("remapPending", a.remap_pending),
        ("sramThresholdExceeded", a.sram_exceeded),
    ];
    for (name, _) in flags.iter().filter(|(_, flag)| *flag == Some(true)) {
        let message = format!("the driver says {name}");
        let blame = FaultLocation::Counter { name: (*name).into(), by: 1 };
        findings.push(Finding::new(CHECK, Fault, blame, message));
    }
    findings
}

/// The findings of a check about reasons for low clocks.
#[must_use]
pub fn throttled(check: &str, bits: Option<u64>, severity: Severity) -> Vec<Finding> {
    let seen = REASONS.iter().filter(|(bit, _)| bits.is_some_and(|bits| bits & bit != 0));
    seen.map(|(_, name)| {
        let message = format!("clocks are low because of a {name}");
        let blame = FaultLocation::Device { what: (*name).into() };
        Finding::new(check, severity, blame, message)
    })
    .collect()
}

/// True for low clocks: heat and the machine's power supply hold them down, more often than the GPU itself does.
#[must_use]
pub fn is_of_surroundings(blame: &FaultLocation) -> bool {
    let is_reason = |what: &str| REASONS.iter().any(|(_, reason)| *reason == what);
    matches!(blame, FaultLocation::Device { what } if is_reason(what))
}

/// True if heat holds the clocks down.
#[must_use]
pub fn is_hot(bits: Option<u64>) -> bool {
    bits.is_some_and(|bits| bits & THERMAL != 0)
}

/// True if the reasons for low clocks name a cap of power that software set.
#[must_use]
pub fn is_capped(bits: Option<u64>) -> bool {
    bits.is_some_and(|bits| bits & POWER_CAP != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_grows_is_found_and_what_stays_or_was_missing_is_not() {
        let old =
            Counters { ecc_uncorrected: Some(7), ecc_corrected: Some(0), ..Counters::default() };
        assert!(judge(&old, &old).is_empty());
        let new = Counters { ecc_uncorrected: Some(8), ecc_corrected: Some(1), ..old.clone() };
        let found = judge(&old, &new);
        let severities: Vec<Severity> = found.iter().map(|it| it.severity).collect();
        assert_eq!(severities, [Severity::Fault, Severity::Warning]);
        let none = Counters::default();
        assert_eq!((judge(&none, &new), judge(&new, &none)), (Vec::new(), Vec::new()));
    }

    #[test]
    fn a_power_cap_is_nothing_and_a_power_brake_in_one_reading_a_warning() {
        let with = |throttle| Counters { throttle: Some(throttle), ..Counters::default() };
        assert!(judge(&with(0), &with(0x4 | 0x20)).is_empty());
        assert_eq!(judge(&with(0), &with(0x80))[0].severity, Severity::Warning);
    }

    #[test]
    fn a_gpu_with_fewer_nvlinks_than_all_others_is_not_sound() {
        let with = |nvlinks, usual| {
            let it = Counters { nvlinks, nvlinks_usual: usual, ..Counters::default() };
            judge(&it, &it).len()
        };
        assert_eq!(
            [with(Some(17), Some(18)), with(Some(18), Some(18)), with(Some(0), None)],
            [1, 0, 0]
        );
    }

    #[test]
    fn errors_of_caches_beyond_the_limit_are_a_fault_and_ecc_that_is_off_is_told() {
        let it = Counters { sram_exceeded: Some(true), ..Counters::default() };
        assert_eq!(judge(&it, &it)[0].severity, Severity::Fault);
        let it = Counters { ecc_enabled: Some(false), ..Counters::default() };
        assert_eq!(judge(&it, &it)[0].severity, Severity::Warning);
    }

    #[test]
    fn a_narrow_link_is_named_with_its_lanes() {
        let it = Counters { lanes: Some(8), lanes_max: Some(16), ..Counters::default() };
        let blame = &judge(&it, &it)[0].blame;
        assert_eq!(*blame, FaultLocation::Link { lanes: 8, lanes_max: 16 });
    }
}
