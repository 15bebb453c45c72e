//! Decides which processes of an attempt receive SIGTERM, and in which order.
//!
//! A trainer that catches SIGTERM saves its work, and needs its neighbours for that: a `tee` that
//! exits first breaks the trainer's pipe, and a data loader may be needed to the end. So processes
//! that handle the signal for themselves receive it first, and the others when none of these is
//! left. If the handlers only wait for a descendant, as a shell with a trap does, that descendant
//! receives it at once.
//!
//! A wrapper of such a trainer also receives it later. A shell would run its trap, or a launcher
//! would forward the signal, and many trainers quit at once on a second signal. Such shells are
//! paused meanwhile, or they would run the next command of their script as if the trainer had
//! finished.
//!
//! A launcher gets time to exit by itself after its trainers. The launchers of a gang wait for each other before they exit, and
//! `torchrun` does not handle signals while it waits for one that was terminated. The trainers of an MPI launcher are those of all
//! nodes.

use std::collections::BTreeSet;

use specs::unit::{Instant, Millis};

use crate::attempt::process_table::{self, Process};

/// How long a launcher may take to exit after its trainers.
const LAUNCHER_EXIT_SPAN: Millis = Millis(10_000);
/// The last part of the grace period, which is reserved for the traps of shells.
const TRAP_SPAN: Millis = Millis(2_000);

/// The rest of an attempt's grace period.
#[derive(Debug, Clone, Copy)]
pub(super) struct GracePeriod {
    pub(super) now: Instant,
    pub(super) kill_at: Instant,
}

impl GracePeriod {
    fn allows_waiting(self) -> bool {
        self.kill_at.since(self.now) > TRAP_SPAN
    }
}

/// The progress of terminating an attempt.
#[derive(Debug, Default)]
pub(super) struct EndRequest {
    /// The processes at the beginning. Processes that started later may be part of saving.
    present: Option<BTreeSet<ProcessKey>>,
    /// The shells and launchers above processes that catch the signal.
    leaders: BTreeSet<ProcessKey>,
    /// The processes that only work for another process.
    workers: BTreeSet<ProcessKey>,
    asked: BTreeSet<ProcessKey>,
    /// The processes that had a handler when they were signalled. Many ignore further signals.
    saving: BTreeSet<ProcessKey>,
    /// True if a wrapper belongs to MPI.
    uses_mpi: bool,
    /// True once the trainers of this node have exited.
    has_saved: bool,
    /// Since when no process has been saving.
    saved_at: Option<Instant>,
}

/// The signals to send now.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Asks {
    /// Shells to pause until they are terminated.
    pub(super) hold: Vec<Process>,
    pub(super) ask: Vec<Process>,
}

/// The properties of a process that decide when it is signalled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Conduct {
    pub(super) catches: bool,
    pub(super) waits: bool,
    /// It only works for another process that catches the signal.
    pub(super) works: bool,
    pub(super) leads: Leads,
}

/// The role of a process towards the processes that it has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Leads {
    Nobody,
    /// A shell that waits for a command, and then runs the next one.
    AsShell,
    /// A launcher that forwards signals, and exits with its command.
    AsLauncher,
    /// An MPI launcher or daemon: it kills the ranks on all nodes when it or one of its children is terminated.
    AsMpi,
}

/// Identifies a process even if its pid is reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ProcessKey {
    pid: i32,
    started: u64,
}

fn key(process: &Process) -> ProcessKey {
    ProcessKey { pid: process.pid, started: process.started }
}

impl EndRequest {
    pub(super) fn has_begun(&self) -> bool {
        self.present.is_some()
    }

    /// The signals to send now to the processes in `alive`.
    pub(super) fn next(
        &mut self,
        grace: GracePeriod,
        alive: &[Process],
        all: &[Process],
        conduct: impl Fn(&Process) -> Conduct,
        are_other_nodes_saving: impl FnOnce() -> bool,
    ) -> Asks {
        let hold = if self.has_begun() { Vec::new() } else { self.begin(alive, all, &conduct) };
        for process in alive {
            if self.was_present(process) && !self.is_classified(process) && conduct(process).catches
            {
                self.saving.insert(key(process));
            }
        }
        let saving = alive.iter().filter(|it| self.saving.contains(&key(it)));
        let only_wait = saving.clone().all(|it| conduct(it).waits);
        let catching: BTreeSet<i32> = saving.map(|it| it.pid).collect();
        self.has_saved |= catching.is_empty();
        if catching.is_empty()
            && self.uses_mpi
            && grace.allows_waiting()
            && are_other_nodes_saving()
        {
            return Asks { hold, ask: Vec::new() };
        }
        let mut ask = Vec::new();
        for process in alive.iter().filter(|process| !self.asked.contains(&key(process))) {
            let is_next = catching.is_empty()
                || catching.contains(&process.pid)
                || (only_wait
                    && self.was_present(process)
                    && catching.is_subset(&process_table::ancestors(process.pid, all)));
            if is_next {
                ask.push(*process);
            }
        }
        self.saved_at = catching.is_empty().then(|| self.saved_at.unwrap_or(grace.now));
        if self.awaits_launchers(grace) {
            self.spare_launchers(&mut ask, all, &conduct);
        }
        self.asked.extend(ask.iter().map(key));
        // Commands that a shell's trap starts are part of saving.
        let trapped =
            ask.iter().filter(|it| self.leaders.contains(&key(it)) && conduct(it).catches);
        self.saving.extend(trapped.map(key));
        Asks { hold, ask }
    }

    /// Classifies the processes, and returns the shells to pause. This happens only once: a process may
    /// later look as if it had nothing more to do.
    fn begin(
        &mut self,
        alive: &[Process],
        all: &[Process],
        conduct: impl Fn(&Process) -> Conduct,
    ) -> Vec<Process> {
        self.present = Some(alive.iter().map(key).collect());
        self.workers = alive.iter().filter(|process| conduct(process).works).map(key).collect();
        let mut leaders = leaders(alive, all, &conduct);
        self.leaders = leaders.iter().map(key).collect();
        self.uses_mpi = leaders.iter().any(|process| conduct(process).leads == Leads::AsMpi);
        leaders.retain(|process| conduct(process).leads == Leads::AsShell);
        leaders
    }

    fn was_present(&self, process: &Process) -> bool {
        self.present.as_ref().is_some_and(|present| present.contains(&key(process)))
    }

    /// True if the process was signalled already, or is a worker or a wrapper.
    fn is_classified(&self, process: &Process) -> bool {
        [&self.asked, &self.workers, &self.leaders].iter().any(|set| set.contains(&key(process)))
    }

    fn awaits_launchers(&self, grace: GracePeriod) -> bool {
        let had_trainers = !self.saving.is_empty();
        had_trainers
            && grace.allows_waiting()
            && self.saved_at.is_some_and(|at| grace.now.since(at) < LAUNCHER_EXIT_SPAN)
    }

    /// While a launcher is left, only the paused shells that it waits for are signalled.
    fn spare_launchers(
        &self,
        ask: &mut Vec<Process>,
        all: &[Process],
        conduct: impl Fn(&Process) -> Conduct,
    ) {
        let launchers = ask.iter().filter(|it| self.leads(it));
        let launchers =
            launchers.filter(|it| matches!(conduct(it).leads, Leads::AsLauncher | Leads::AsMpi));
        let launchers: BTreeSet<i32> = launchers.map(|it| it.pid).collect();
        if launchers.is_empty() {
            return;
        }
        let spared: BTreeSet<i32> =
            launchers.iter().flat_map(|pid| process_table::ancestors(*pid, all)).collect();
        let below = process_table::descendants(&launchers, all);
        ask.retain(|it| self.leads(it) && below.contains(&it.pid) && !spared.contains(&it.pid));
    }

    pub(super) fn has_saved(&self) -> bool {
        self.has_saved
    }

    /// True for a wrapper, which may have been paused.
    pub(super) fn leads(&self, process: &Process) -> bool {
        self.leaders.contains(&key(process))
    }
}

/// The ancestors of a process, without the process itself.
pub(super) fn above(process: &Process, all: &[Process]) -> impl Iterator<Item = i32> + use<> {
    let own = process.pid;
    process_table::ancestors(own, all).into_iter().filter(move |pid| *pid != own)
}

/// Shells and launchers above a process that handles the signal for itself. MPI always counts,
/// because its trainers may be on other nodes.
fn leaders(
    alive: &[Process],
    all: &[Process],
    conduct: impl Fn(&Process) -> Conduct,
) -> Vec<Process> {
    let catching = alive.iter().filter(|it| {
        let its = conduct(it);
        (its.catches && !its.works) || its.leads == Leads::AsMpi
    });
    let above: BTreeSet<i32> = catching.flat_map(|it| above(it, all)).collect();
    let leaders = alive.iter().filter(|it| match conduct(it).leads {
        Leads::Nobody => false,
        Leads::AsShell | Leads::AsLauncher => above.contains(&it.pid),
        Leads::AsMpi => true,
    });
    leaders.copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHELL: i32 = 10;
    const TRAINER: i32 = 11;
    const TEE: i32 = 12;
    const HELPER: i32 = 13;
    const LOADER: i32 = 14;
    const LAUNCHER: i32 = 15;
    const MPI: i32 = 16;

    fn of(pid: i32, parent: i32) -> Process {
        Process { pid, parent, started: 1, zombie: false }
    }

    fn asked(request: &mut EndRequest, alive: &[Process], catching: &[i32]) -> Vec<i32> {
        asked_at(0, request, alive, catching)
    }

    /// Only the shell waits for others, and only the loader works for another. The grace period is 120 s, and other nodes
    /// save for 30 s.
    fn asked_at(
        seconds: u64,
        request: &mut EndRequest,
        alive: &[Process],
        catching: &[i32],
    ) -> Vec<i32> {
        let grace = GracePeriod { now: Instant(seconds * 1_000), kill_at: Instant(120_000) };
        let conduct = move |it: &Process| Conduct {
            catches: catching.contains(&it.pid),
            waits: it.pid == SHELL,
            works: it.pid == LOADER,
            leads: match it.pid {
                SHELL => Leads::AsShell,
                LAUNCHER => Leads::AsLauncher,
                MPI => Leads::AsMpi,
                _ => Leads::Nobody,
            },
        };
        request
            .next(grace, alive, alive, conduct, || seconds < 30)
            .ask
            .iter()
            .map(|it| it.pid)
            .collect()
    }

    #[test]
    fn trainer_below_a_shell_and_a_launcher_is_signalled_once() {
        let shell = of(SHELL, 1);
        let launcher = of(LAUNCHER, SHELL);
        let all = [shell, launcher, of(TRAINER, LAUNCHER)];
        let catching = &[SHELL, LAUNCHER, TRAINER];
        let mut request = EndRequest::default();
        assert_eq!(asked(&mut request, &all, catching), [TRAINER]);
        assert!(request.leads(&shell) && request.leads(&launcher));
        assert!(asked(&mut request, &all, catching).is_empty());
        assert_eq!(asked(&mut request, &all[..1], catching), [SHELL]);
        // Its trap copies the checkpoint.
        let copy = of(HELPER, SHELL);
        assert!(asked(&mut request, &[shell, copy], catching).is_empty());
        // A launcher without a handler below it is signalled itself.
        let mut request = EndRequest::default();
        assert_eq!(asked(&mut request, &all, &[LAUNCHER]), [LAUNCHER]);
    }

    #[test]
    fn a_launcher_has_ten_seconds_after_its_trainers_unless_the_grace_period_ends() {
        let all = [of(SHELL, 1), of(TEE, SHELL), of(LAUNCHER, SHELL), of(TRAINER, LAUNCHER)];
        let catching = &[LAUNCHER, TRAINER];
        for (saved, signalled) in [(60, 70), (112, 118)] {
            let mut request = EndRequest::default();
            assert_eq!(asked(&mut request, &all, catching), [TRAINER]);
            assert!(asked_at(saved, &mut request, &all[..3], catching).is_empty());
            assert!(asked_at(signalled - 1, &mut request, &all[..3], catching).is_empty());
            let rest = asked_at(signalled, &mut request, &all[..3], catching);
            assert_eq!(rest, [SHELL, TEE, LAUNCHER]);
        }
    }

    #[test]
    fn a_shell_below_a_launcher_is_released_so_that_the_launcher_can_exit() {
        let all = [of(LAUNCHER, 1), of(SHELL, LAUNCHER), of(TRAINER, SHELL)];
        let catching = &[LAUNCHER, TRAINER];
        let mut request = EndRequest::default();
        assert_eq!(asked(&mut request, &all, catching), [TRAINER]);
        assert_eq!(asked(&mut request, &all[..2], catching), [SHELL]);
        assert!(asked(&mut request, &all[..1], catching).is_empty());
    }

    #[test]
    fn mpi_ranks_without_a_handler_are_signalled_when_other_nodes_have_saved() {
        let all = [of(MPI, 1), of(TRAINER, MPI)];
        let mut request = EndRequest::default();
        assert!(asked_at(29, &mut request, &all, &[MPI]).is_empty());
        assert!(request.has_saved());
        assert_eq!(asked_at(30, &mut request, &all, &[MPI]), [MPI, TRAINER]);
    }

    #[test]
    fn neighbours_are_signalled_after_a_saving_trainer() {
        let shell = of(SHELL, 1);
        let trainer = of(TRAINER, SHELL);
        let tee = of(TEE, SHELL);
        let mut request = EndRequest::default();
        assert_eq!(asked(&mut request, &[shell, trainer, tee], &[TRAINER]), [TRAINER]);
        // The trainer saves through another program.
        let helper = of(HELPER, TRAINER);
        assert!(asked(&mut request, &[shell, trainer, tee, helper], &[TRAINER]).is_empty());
        assert_eq!(asked(&mut request, &[shell, tee], &[TRAINER]), [SHELL, TEE]);
        assert!(asked(&mut request, &[shell], &[]).is_empty());
    }

    #[test]
    fn loader_waits_for_a_trainer_that_ignores_further_signals() {
        let shell = of(SHELL, 1);
        let trainer = of(TRAINER, SHELL);
        let loader = of(HELPER, TRAINER);
        let mut request = EndRequest::default();
        assert_eq!(asked(&mut request, &[shell, trainer, loader], &[SHELL, TRAINER]), [TRAINER]);
        assert!(asked(&mut request, &[shell, trainer, loader], &[]).is_empty());
        assert_eq!(asked(&mut request, &[shell, of(HELPER, 1)], &[]), [SHELL, HELPER]);
    }

    #[test]
    fn worker_with_a_handler_is_signalled_after_its_trainer() {
        let trainer = of(TRAINER, 1);
        let loader = of(LOADER, TRAINER);
        let mut request = EndRequest::default();
        assert_eq!(asked(&mut request, &[trainer, loader], &[TRAINER, LOADER]), [TRAINER]);
        assert!(asked(&mut request, &[trainer, loader], &[TRAINER, LOADER]).is_empty());
        assert_eq!(asked(&mut request, &[loader], &[LOADER]), [LOADER]);
    }

    #[test]
    fn a_shell_with_a_trap_does_not_wait_in_vain() {
        let shell = of(SHELL, 1);
        let sleeper = of(TRAINER, SHELL);
        let mut request = EndRequest::default();
        assert_eq!(asked(&mut request, &[shell, sleeper], &[SHELL]), [SHELL, TRAINER]);
    }

    #[test]
    fn without_a_handler_all_are_signalled_at_once() {
        let mut request = EndRequest::default();
        assert!(!request.has_begun());
        assert_eq!(asked(&mut request, &[of(SHELL, 1), of(TEE, SHELL)], &[]), [SHELL, TEE]);
        assert!(request.has_begun());
    }
}
