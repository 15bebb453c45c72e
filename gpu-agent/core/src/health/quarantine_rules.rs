//! Lifts quarantines whose reason no longer counts. The rules change between releases. A new
//! incarnation evaluates each stored reason again, and burns the GPU in if the reason is obsolete.

use specs::released::gpu::QuarantineCause;

use crate::xid::{Class, DriverEvent};

/// The version of the rules. It increases whenever a reason stops leading to a quarantine, and with
/// each new event catalogue.
pub const RULES: u32 = 1;

/// True if a GPU would be quarantined for one of these causes today.
pub(super) fn counts(causes: &[QuarantineCause]) -> bool {
    causes.iter().any(|cause| match cause {
        QuarantineCause::DriverRequest | QuarantineCause::Other => true,
        QuarantineCause::Obsolete => false,
        QuarantineCause::Xid(code) => match DriverEvent::of(*code).class {
            Class::Note | Class::Application | Class::Warning | Class::Drain => false,
            Class::Reset | Class::Restart | Class::Machine => true,
        },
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
            assert!(!counts(&QuarantineCause::read_all(why)), "{why}");
        }
        for why in [
            "the driver reported Xid 149; then bit 3",
            "bit 3",
            "the driver reported Xid 79",
            "the driver reported Xid 95; x",
            "",
        ] {
            assert!(counts(&QuarantineCause::read_all(why)), "{why}");
        }
    }
}
