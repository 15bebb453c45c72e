//! Decides when an interactive job ends. Uses no processes and no clock.

use specs::unit::{Instant, Millis};
use specs::wire::agent::{Cause, Ending, Outcome};

/// The meaning of a session's command for an interactive job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CommandRole {
    /// The command of `job run --interactive`. The job ends with it.
    Main,
    /// A further shell. Without a main command, the job ends with the last of these.
    Shell,
    /// It keeps the job only while it runs.
    Other,
}

/// A command that has exited while its user was connected.
pub(super) struct CommandEnd {
    pub(super) role: CommandRole,
    pub(super) code: i32,
}

pub(super) struct InteractiveJob {
    /// How long the job stays without a command.
    wait: Millis,
    idle_since: Option<Instant>,
}

impl InteractiveJob {
    pub(super) fn new(wait: Millis) -> Self {
        Self { wait, idle_since: None }
    }

    /// The job's outcome, if it has to end. `open` are the commands that still run.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        open: &[CommandRole],
        exits: &[CommandEnd],
    ) -> Option<Outcome> {
        let has_shell = open.iter().any(|role| *role != CommandRole::Other);
        let last = exits.iter().find(|exit| match exit.role {
            CommandRole::Main => true,
            CommandRole::Shell => !has_shell,
            CommandRole::Other => false,
        });
        if let Some(exit) = last {
            return Some(Outcome::exited(exit.code, 0));
        }
        if !open.is_empty() || !exits.is_empty() {
            self.idle_since = None;
            return None;
        }
        (now.since(*self.idle_since.get_or_insert(now)) >= self.wait).then(|| {
            let why = format!("it had no session for {} s", self.wait.0 / 1_000);
            Outcome::of(Ending::Stopped, why).by(Cause::TimeLimit)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::CommandRole::{Main, Other, Shell};
    use super::*;

    fn ends(open: &[CommandRole], role: CommandRole) -> bool {
        let mut job = InteractiveJob::new(Millis(5_000));
        job.poll(Instant(0), open, &[CommandEnd { role, code: 3 }]) == Some(Outcome::exited(3, 0))
    }

    #[test]
    fn job_ends_with_its_main_command_or_its_last_shell() {
        assert!(ends(&[Shell], Main) && ends(&[Other], Shell));
        assert!(!ends(&[Main], Shell) && !ends(&[Shell], Shell) && !ends(&[], Other));
    }

    #[test]
    fn wait_counts_from_the_last_command() {
        let mut job = InteractiveJob::new(Millis(5_000));
        assert_eq!(job.poll(Instant(0), &[], &[]), None);
        assert_eq!(job.poll(Instant(9_000), &[Other], &[]), None);
        assert_eq!(job.poll(Instant(10_000), &[], &[]), None);
        assert_eq!(job.poll(Instant(14_999), &[], &[]), None);
        assert_eq!(job.poll(Instant(15_000), &[], &[]).unwrap().cause(), Some(Cause::TimeLimit));
    }
}
