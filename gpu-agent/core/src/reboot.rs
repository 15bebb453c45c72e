//! The agent's part in a reboot: it runs the command at most once for each order
//! (`specs/decisions/node-health.md`).

use alloc::format;
use alloc::string::String;

use specs::id::Revision;
use specs::unit::{Instant, Millis};
use specs::wire::node::{RebootOrder, RebootReport};

/// A reboot has failed if the machine is still up this long after the command was started.
pub const REBOOT_TIMEOUT: Millis = Millis(600_000);

/// One run of the reboot command. The shell stores it before it starts the command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebootAttempt {
    pub order: RebootOrder,
    pub started: Instant,
    pub failure: Option<String>,
}

/// The reboot state of one boot of the machine.
#[derive(Debug, Clone, Default)]
pub struct Rebooter {
    boot_id: String,
    has_command: bool,
    /// Invariant: its order is for this boot.
    attempt: Option<RebootAttempt>,
}

impl Rebooter {
    /// `stored` is the last attempt of an earlier agent process, during whichever boot.
    #[must_use]
    pub fn new(boot_id: String, has_command: bool, stored: Option<RebootAttempt>) -> Self {
        let attempt = stored.filter(|attempt| attempt.order.boot_id == boot_id);
        Self { boot_id, has_command, attempt }
    }

    #[must_use]
    pub fn attempt(&self) -> Option<&RebootAttempt> {
        self.attempt.as_ref()
    }

    /// True while the machine is expected to go down.
    #[must_use]
    pub fn is_rebooting(&self) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.failure.is_none())
    }

    /// Returns true if the command has to be started.
    pub(crate) fn handle_order(&mut self, now: Instant, order: RebootOrder) -> bool {
        if !self.has_command || order.boot_id != self.boot_id {
            return false;
        }
        if let Some(attempt) = &mut self.attempt {
            if order.request <= attempt.order.request {
                return false;
            }
            // The reboot that is under way serves the later request, too.
            if attempt.failure.is_none() {
                attempt.order = order;
                return false;
            }
        }
        self.attempt = Some(RebootAttempt { order, started: now, failure: None });
        true
    }

    /// The command could not be started, or has ended with an error.
    pub fn handle_failure(&mut self, failure: String) {
        if let Some(attempt) = &mut self.attempt {
            attempt.failure.get_or_insert(failure);
        }
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        let started = self.attempt.as_ref().map(|attempt| attempt.started);
        if self.is_rebooting() && started.is_some_and(|at| now.since(at) >= REBOOT_TIMEOUT) {
            let minutes = REBOOT_TIMEOUT.0 / 60_000;
            self.handle_failure(format!(
                "the machine is still up {minutes} minutes after the reboot command"
            ));
        }
    }

    pub(crate) fn report(&self) -> RebootReport {
        let failed = self.attempt.as_ref().filter(|attempt| attempt.failure.is_some());
        RebootReport {
            boot_id: self.boot_id.clone(),
            has_command: self.has_command,
            failed: failed.map_or(Revision(0), |attempt| attempt.order.request),
            failure: failed.and_then(|attempt| attempt.failure.clone()).unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant(1_000);

    fn order(request: u64, boot_id: &str) -> RebootOrder {
        RebootOrder { request: Revision(request), boot_id: boot_id.into() }
    }

    fn rebooting() -> Rebooter {
        let mut rebooter = Rebooter::new("first".into(), true, None);
        assert!(rebooter.handle_order(NOW, order(7, "first")));
        rebooter
    }

    #[test]
    fn a_repeated_order_does_not_run_the_command_again() {
        let mut rebooter = rebooting();
        assert!(!rebooter.handle_order(NOW, order(7, "first")));
        let mut restarted = Rebooter::new("first".into(), true, rebooter.attempt().cloned());
        assert!(!restarted.handle_order(NOW, order(7, "first")));
        assert!(restarted.is_rebooting());
    }

    #[test]
    fn an_order_for_an_earlier_boot_is_ignored() {
        let mut rebooter = Rebooter::new("second".into(), true, rebooting().attempt().cloned());
        assert!(!rebooter.handle_order(NOW, order(7, "first")));
        assert!(!rebooter.is_rebooting());
    }

    #[test]
    fn a_reboot_times_out_and_only_a_new_request_retries_it() {
        let mut rebooter = rebooting();
        assert!(!rebooter.handle_order(NOW, order(8, "first")));
        rebooter.handle_timeout(NOW.after(REBOOT_TIMEOUT));
        assert_eq!(rebooter.report().failed, Revision(8));
        assert!(!rebooter.handle_order(NOW, order(8, "first")));
        assert!(rebooter.handle_order(NOW, order(9, "first")));
    }
}
