//! Lifts quarantines whose reason no longer counts. The rules change between releases. A new
//! incarnation evaluates each stored reason again, and burns the GPU in if the reason is obsolete.

use super::gpu::THEN;
use crate::xid::{Class, DriverEvent};

/// The version of the rules. It increases whenever a reason stops leading to a quarantine, and with
/// each new event catalogue.
pub const RULES: u32 = 1;

/// Prefixes of reasons that once led to a quarantine, although they are not the GPU's fault.
const FORMER: &[&str] = &[
    // This included drivers that were not ready or that rejected the kernels.
    "it could not be judged",
    "the driver does not answer for it",
    // Power, heat and crashes of programs, three times in a week.
    "it is suspect too often",
    // Caused by the environment, or warnings of tests that were never confirmed on a real GPU.
    "wave: clocks are low because of",
    "counters: clocks are low because of",
    "tensor_wgmma_",
    "tensor_tcgen05_",
];
const EVENT: &str = "the driver reported Xid ";

/// True if a GPU would be quarantined for this reason today.
pub(super) fn counts(why: &str) -> bool {
    why.split(THEN).any(counts_alone)
}

fn counts_alone(why: &str) -> bool {
    if FORMER.iter().any(|it| why.starts_with(it)) {
        return false;
    }
    let Some((_, rest)) = why.split_once(EVENT) else { return true };
    let end = rest.find(|it: char| !it.is_ascii_digit()).unwrap_or(rest.len());
    let code = rest.get(..end).and_then(|it| it.parse().ok());
    code.is_none_or(|code| match DriverEvent::of(code).class {
        Class::Note | Class::Application | Class::Warning | Class::Drain => false,
        Class::Reset | Class::Restart | Class::Machine => true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_from_earlier_releases_are_judged_by_the_current_rules() {
        for why in [
            "it could not be judged 3 times: the NVIDIA driver is not ready",
            "the driver does not answer for it",
            "it is suspect too often: the driver reported Xid 79",
            "wave: clocks are low because of a power brake",
            "tensor_wgmma_bf16: SM 3 says something else",
            "the driver reported Xid 149",
            "the driver reported Xid 162; reset the GPU and let it go",
        ] {
            assert!(!counts(why), "{why}");
        }
        for why in [
            "the driver reported Xid 149; then bit 3",
            "bit 3",
            "the driver reported Xid 79",
            "the driver reported Xid 95; x",
            "",
        ] {
            assert!(counts(why), "{why}");
        }
    }
}
