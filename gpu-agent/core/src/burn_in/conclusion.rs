//! Reduces the findings of a burn-in to one conclusion. Only findings about the GPU itself count
//! against it: not a driver that refuses calls, another process on the GPU, or the machine's heat
//! and power.

use alloc::format;
use alloc::string::String;

use super::counters::is_of_surroundings;
use super::{FaultLocation, Finding, Severity, baseline};

/// The summary of all findings of a burn-in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BurnInConclusion {
    /// No fault was found. The warning is only informational, and empty if there is none.
    Sound {
        warning: String,
    },
    Fault(String),
    /// A reset fixes all faults that were found.
    NeedsReset(String),
    /// The GPU's answers were inconclusive.
    Unclear(String),
    /// The burn-in could not run, so nothing new is known of the GPU.
    Hindered {
        why: String,
        /// What hindered the burn-in would hinder jobs as well.
        stops_jobs: bool,
    },
}

/// The flag for memory rows that the next reset replaces with spares.
const PENDING: &str = "remapPending";

/// The conclusion of all findings.
#[must_use]
pub fn conclude(findings: &[Finding]) -> BurnInConclusion {
    let faults = findings.iter().filter(|finding| finding.severity == Severity::Fault);
    let throttling = faults.clone().find(|fault| is_of_surroundings(&fault.blame));
    let mut own = faults.filter(|fault| {
        // Throttled clocks also slow the memory down.
        let is_explained = throttling.is_some() && fault.check == baseline::CHECK;
        !is_of_surroundings(&fault.blame) && !is_explained
    });
    if let Some(fault) = own.clone().find(|fault| !is_pending_remap(fault)) {
        return BurnInConclusion::Fault(describe(fault));
    }
    if let Some(pending) = own.next() {
        return BurnInConclusion::NeedsReset(describe(pending));
    }
    let mut unknown = findings.iter().filter(|finding| finding.severity == Severity::Unknown);
    if let Some(unclear) = unknown.clone().find(|finding| !is_hindrance(finding)) {
        return BurnInConclusion::Unclear(describe(unclear));
    }
    let driver = unknown.clone().find(|it| matches!(it.blame, FaultLocation::Driver { .. }));
    if let Some(first) = driver.or_else(|| unknown.next()) {
        return BurnInConclusion::Hindered { why: describe(first), stops_jobs: driver.is_some() };
    }
    // A throttled GPU still computes correctly. Lasting heat shows in the counters.
    let warning =
        throttling.or_else(|| findings.iter().find(|it| it.severity == Severity::Warning));
    BurnInConclusion::Sound { warning: warning.map(describe).unwrap_or_default() }
}

fn is_pending_remap(finding: &Finding) -> bool {
    matches!(&finding.blame, FaultLocation::Counter { name, .. } if name == PENDING)
}

fn is_hindrance(finding: &Finding) -> bool {
    matches!(finding.blame, FaultLocation::Test { .. } | FaultLocation::Driver { .. })
}

fn describe(finding: &Finding) -> String {
    format!("{}: {}", finding.check, finding.message)
}

#[cfg(test)]
mod tests {
    use super::super::counters::{self, Counters};
    use super::*;

    fn device(severity: Severity, what: &str) -> Finding {
        Finding::new("x", severity, FaultLocation::Device { what: what.into() }, what)
    }

    #[test]
    fn only_findings_about_the_gpu_itself_are_faults() {
        use BurnInConclusion::{Fault, Hindered, NeedsReset, Sound, Unclear};
        let hot = counters::throttled("wave", Some(0x40), Severity::Fault).remove(0);
        let slow = Finding { check: baseline::CHECK.into(), ..device(Severity::Fault, "slow") };
        let bit = device(Severity::Fault, "bit 3");
        let old = Counters { remap_pending: Some(true), ..Counters::default() };
        let pending = counters::judge(&old, &old).remove(0);
        let driver = Finding::hindered("x", "not ready");
        let test = Finding::unknown("x", "no text");
        let is_hindered = |findings: &[Finding], stops: bool| matches!(conclude(findings), Hindered { stops_jobs, .. } if stops_jobs == stops);
        assert_eq!(conclude(&[]), Sound { warning: String::new() });
        assert_eq!(conclude(&[device(Severity::Warning, "y")]), Sound { warning: "x: y".into() });
        let all = [device(Severity::Warning, "y"), hot.clone(), slow.clone()];
        assert!(matches!(conclude(&all), Sound { warning } if warning.contains("clocks are low")));
        assert!(matches!(conclude(&[slow]), Fault(_)));
        assert_eq!(conclude(&[hot, pending.clone(), bit.clone()]), Fault("x: bit 3".into()));
        assert!(matches!(conclude(&[pending, driver.clone()]), NeedsReset(_)));
        assert!(is_hindered(&[test.clone(), driver.clone()], true) && is_hindered(&[test], false));
        assert_eq!(conclude(&[driver, Finding::unclear("x", "y")]), Unclear("x: y".into()));
    }
}
