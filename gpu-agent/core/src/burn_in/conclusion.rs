//! What a burn-in says of its GPU. Only what follows from the GPU counts against it: a driver that refuses, a
//! process that has the GPU, and a machine that is too hot or short of power say nothing of it.

use alloc::format;
use alloc::string::String;

use super::counters::is_of_surroundings;
use super::{FaultLocation, Finding, Severity, baseline};

/// All findings of a burn-in, in one word.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BurnInConclusion {
    /// Nothing is wrong. The warning is empty if there is none, and is for people.
    Sound {
        warning: String,
    },
    Fault(String),
    /// Nothing is wrong that a reset would not cure.
    NeedsReset(String),
    /// The GPU answered, and it cannot be said what.
    Unclear(String),
    /// It could not be tried, and nobody knows more of the GPU than before.
    Hindered {
        why: String,
        /// What hindered the burn-in would hinder jobs as well.
        stops_jobs: bool,
    },
}

/// Rows of memory that a reset replaces by spare ones.
const PENDING: &str = "remapPending";

/// The conclusion of all findings.
#[must_use]
pub fn conclude(findings: &[Finding]) -> BurnInConclusion {
    let of = |severity| findings.iter().filter(move |it| it.severity == severity);
    let said = |it: &Finding| format!("{}: {}", it.check, it.message);
    let strain = of(Severity::Fault).find(|it| is_of_surroundings(&it.blame));
    // Clocks that are held down also make memory slow.
    let is_explained = |it: &&Finding| strain.is_some() && it.check == baseline::CHECK;
    let is_pending =
        |it: &&Finding| matches!(&it.blame, FaultLocation::Counter { name, .. } if name == PENDING);
    let mut own =
        of(Severity::Fault).filter(|it| !is_of_surroundings(&it.blame) && !is_explained(it));
    if let Some(fault) = own.clone().find(|it| !is_pending(it)) {
        return BurnInConclusion::Fault(said(fault));
    }
    if let Some(pending) = own.next() {
        return BurnInConclusion::NeedsReset(said(pending));
    }
    let is_hindrance = |it: &&Finding| {
        matches!(it.blame, FaultLocation::Test { .. } | FaultLocation::Driver { .. })
    };
    if let Some(unclear) = of(Severity::Unknown).find(|it| !is_hindrance(it)) {
        return BurnInConclusion::Unclear(said(unclear));
    }
    let driver = of(Severity::Unknown).find(|it| matches!(it.blame, FaultLocation::Driver { .. }));
    if let Some(first) = driver.or_else(|| of(Severity::Unknown).next()) {
        return BurnInConclusion::Hindered { why: said(first), stops_jobs: driver.is_some() };
    }
    // Slower is not wrong. Heat that stays shows in the counters.
    let warning = strain.or_else(|| of(Severity::Warning).next());
    BurnInConclusion::Sound { warning: warning.map(said).unwrap_or_default() }
}

#[cfg(test)]
mod tests {
    use super::super::counters::{self, Counters};
    use super::*;

    fn device(severity: Severity, what: &str) -> Finding {
        Finding::new("x", severity, FaultLocation::Device { what: what.into() }, what)
    }

    #[test]
    fn only_what_follows_from_the_gpu_is_a_fault() {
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
