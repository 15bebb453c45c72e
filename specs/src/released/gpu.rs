//! The reasons of quarantines in an agent's directory, and of cordons in the replicated state.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Display;

/// The separator between two reasons of a quarantine.
pub const THEN: &str = "; then ";
const REQUEST: &str = "the driver asks for ";
const XID: &str = "the driver reported Xid ";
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

/// Why an agent has quarantined a GPU, as far as that decides when the quarantine ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuarantineCause {
    /// The driver recommends a reset or a reboot.
    DriverRequest,
    /// The driver has reported the event with this code.
    Xid(u32),
    /// A rule that only earlier releases have.
    Obsolete,
    Other,
}

/// Why a site has cordoned a GPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CordonKind {
    Operator,
    /// Its results differ from those of similar GPUs.
    Differs,
    /// It is slower than similar GPUs.
    Behind,
}

impl QuarantineCause {
    /// The causes of a quarantine of which only the reason was stored. There is at least one.
    #[must_use]
    pub fn read_all(reasons: &str) -> Vec<Self> {
        reasons.split(THEN).map(Self::read).collect()
    }

    fn read(reason: &str) -> Self {
        if reason.starts_with(REQUEST) {
            return Self::DriverRequest;
        }
        if FORMER.iter().any(|it| reason.starts_with(it)) {
            return Self::Obsolete;
        }
        let Some((_, rest)) = reason.split_once(XID) else { return Self::Other };
        let digits = rest.split(|it: char| !it.is_ascii_digit()).next().unwrap_or_default();
        digits.parse().map_or(Self::Other, Self::Xid)
    }
}

impl CordonKind {
    /// The reason to store for a cordon of this kind.
    #[must_use]
    pub fn write(self, description: &dyn Display) -> String {
        format!("{}{description}", self.prefix())
    }

    #[must_use]
    pub fn read(reason: &str) -> Self {
        let mut automatic = [Self::Differs, Self::Behind].into_iter();
        automatic.find(|kind| reason.starts_with(kind.prefix())).unwrap_or(Self::Operator)
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Operator => "",
            Self::Differs => "differs from its fleet: ",
            Self::Behind => "behind its fleet: ",
        }
    }
}

/// The reason for [`QuarantineCause::DriverRequest`].
#[must_use]
pub fn driver_request(action: &str) -> String {
    format!("{REQUEST}{action}")
}

/// The reason for [`QuarantineCause::Xid`].
#[must_use]
pub fn xid_reported(code: u32) -> String {
    format!("{XID}{code}")
}
