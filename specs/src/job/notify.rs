//! `spec.notify`: the events of a job about which its submitter gets a message.

use alloc::vec::Vec;

use super::JobSpec;

crate::enumeration! {
    /// An event of a job. It travels in a bit set, so that a later release can add more.
    pub enum NotifyEvent {
        1 => Start = "start",
        /// Any end.
        2 => End = "end",
        /// An end without success, unless a user has cancelled the job.
        3 => Fail = "fail",
        4 => Stall = "stall",
        /// An attempt has ended, and the job is queued again.
        5 => Requeue = "requeue",
        6 => TimeLimit = "time-limit",
        /// The job has ended because a condition of `spec.after` cannot be met.
        7 => Dependency = "dependency",
    }
}

impl NotifyEvent {
    #[must_use]
    pub fn bit(self) -> u32 {
        1 << self.number()
    }

    #[must_use]
    pub fn is_in(self, set: u32) -> bool {
        set & self.bit() != 0
    }

    #[must_use]
    pub fn set_of(events: &[Self]) -> u32 {
        events.iter().fold(0, |set, event| set | event.bit())
    }
}

impl JobSpec {
    #[must_use]
    pub fn notify_events(&self) -> Vec<NotifyEvent> {
        NotifyEvent::ALL.iter().copied().filter(|event| event.is_in(self.notify)).collect()
    }
}
