//! The terms on which a site lends GPUs, and the stages of a peering.

use alloc::format;
use alloc::string::String;

use crate::job::JobSpec;
use crate::unit::Millis;

/// The longest notice, which is also that of new sites.
pub const NOTICE_MAX: Millis = Millis(600_000);
const MIN_RUN_MAX: Millis = Millis(30 * 86_400_000);
const LEND_WEIGHT_MAX: u32 = 1_000_000;

crate::message! {
    /// How long a guest has to save its work after a recall.
    #[derive(Default, Copy)]
    pub struct Notice {
        /// None if the host's own jobs never recall it.
        1 => span: Option<Millis>,
    }

    /// The terms of a lend rule besides its limits.
    #[derive(Copy)]
    pub struct LendTerms {
        1 => notice: Option<Millis>,
        /// A guest is not recalled until it has run this long.
        2 => min_run: Millis,
        /// The home's share of what the site lends, relative to other homes.
        3 => weight: u32,
    }
}

crate::enumeration! {
    /// How far one side has restricted a peering. Each stage includes the earlier ones.
    pub enum PeeringStage {
        1 => Active = "active",
        /// Nothing new is sent or lent.
        2 => Paused = "paused",
        /// Guests are recalled.
        3 => Draining = "draining",
        /// The peering ends once both sides are drained.
        4 => Leaving = "leaving",
        /// The side has no loan, no guest and no output left. Only in reports.
        5 => Drained = "drained",
        /// The side has recorded that both are drained.
        6 => Agreed = "agreed",
        /// The peering ends without waiting for the other side.
        7 => Forced = "forced",
    }
}

impl Notice {
    /// True if a home may send the job to a host with this notice.
    #[must_use]
    pub fn suits(self, spec: &JobSpec) -> bool {
        self.span.is_none_or(|span| spec.is_preemptible() && spec.grace <= span)
    }

    #[must_use]
    pub fn is_shorter_than(self, other: Self) -> bool {
        self.span.is_some_and(|span| other.span.is_none_or(|other| span < other))
    }

    #[must_use]
    pub fn shorter(self, other: Self) -> Self {
        if other.is_shorter_than(self) { other } else { self }
    }
}

impl LendTerms {
    #[must_use]
    pub const fn with_notice(notice: Option<Millis>) -> Self {
        Self { notice, min_run: Millis::ZERO, weight: 1 }
    }

    /// # Errors
    /// The term that is out of its range.
    pub fn check(&self) -> Result<(), String> {
        if self.notice.is_some_and(|notice| notice > NOTICE_MAX) {
            let minutes = NOTICE_MAX.0 / 60_000;
            return Err(format!("a notice is at most {minutes} minutes, or `none`"));
        }
        if self.min_run > MIN_RUN_MAX {
            return Err(format!("a minimum run is at most {} days", MIN_RUN_MAX.0 / 86_400_000));
        }
        if !(1..=LEND_WEIGHT_MAX).contains(&self.weight) {
            return Err(format!("a weight is between 1 and {LEND_WEIGHT_MAX}"));
        }
        Ok(())
    }
}
