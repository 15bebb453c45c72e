//! The signals that users send to running batch scripts (`specs/decisions/batch-scripts.md`).

use crate::id::Revision;

/// The highest signal number. Real-time signals are not supported.
pub const SIGNAL_NUMBER_MAX: u32 = 31;
/// Most orders of one attempt: one for each number and each choice of receivers.
pub const SIGNAL_ORDERS_MAX: usize = 3 * SIGNAL_NUMBER_MAX as usize;

crate::message! {
    /// A signal and its receivers. With both flags it goes to every process, as for `scancel --full`.
    #[derive(Copy, PartialOrd, Ord)]
    pub struct UserSignal {
        /// The Linux signal number.
        1 => number: u32,
        2 => to_script: bool,
        /// The tasks of `srun` receive it.
        3 => to_steps: bool,
    }

    /// A signal that the job's home has recorded for an attempt.
    #[derive(Copy)]
    pub struct SignalOrder {
        /// The home's revision. A supervisor sends only signals that are later than its last one.
        1 => revision: Revision,
        2 => signal: UserSignal,
    }
}

impl UserSignal {
    #[must_use]
    pub fn is_valid(self) -> bool {
        (1..=SIGNAL_NUMBER_MAX).contains(&self.number) && (self.to_script || self.to_steps)
    }
}
