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
//! A launcher gets time to exit by itself after its trainers. The launchers of a gang wait for each
//! other before they exit, and `torchrun` does not handle signals while it waits for one that was
//! terminated. The trainers of an MPI launcher are those of all nodes.

use std::collections::BTreeSet;

use gpu_agent_machine::process_table::{self, Process};
use specs::unit::{Instant, Millis};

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
pub(super) struct Termination {
    /// The processes at the beginning. Processes that started later may be part of saving.
    present: Option<BTreeSet<ProcessKey>>,
    /// The shells and launchers above processes that catch the signal.
    wrappers: BTreeSet<ProcessKey>,
    /// The processes that only work for another process.
    workers: BTreeSet<ProcessKey>,
    signalled: BTreeSet<ProcessKey>,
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
pub(super) struct Signals {
    /// Shells to pause until they are terminated.
    pub(super) pause: Vec<Process>,
    pub(super) terminate: Vec<Process>,
}

/// The properties of a process that decide when it is signalled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ProcessTraits {
    pub(super) catches: bool,
    pub(super) waits: bool,
    /// It only works for another process that catches the signal.
    pub(super) is_worker: bool,
    pub(super) role: Role,
}

/// The role of a process towards the processes that it has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Plain,
    /// A shell that waits for a command, and then runs the next one.
    Shell,
    /// A launcher that forwards signals, and exits with its command.
    Launcher,
    /// An MPI launcher or daemon: it kills the ranks on all nodes when it or one of its children is
    /// terminated.
    Mpi,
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

impl Termination {
    pub(super) fn has_begun(&self) -> bool {
        self.present.is_some()
    }

    /// Records that another sender has signalled the processes.
    pub(super) fn begin_elsewhere(&mut self) {
        self.present.get_or_insert_default();
    }

    /// The signals to send now to the processes in `alive`.
    pub(super) fn next(
        &mut self,
        grace: GracePeriod,
        alive: &[Process],
        all: &[Process],
        traits: impl Fn(&Process) -> ProcessTraits,
        are_other_nodes_saving: impl FnOnce() -> bool,
    ) -> Signals {
        let pause = if self.has_begun() { Vec::new() } else { self.begin(alive, all, &traits) };
        for process in alive {
            if self.was_present(process) && !self.is_classified(process) && traits(process).catches
            {
                self.saving.insert(key(process));
            }
        }
        let saving = alive.iter().filter(|process| self.saving.contains(&key(process)));
        let only_wait = saving.clone().all(|process| traits(process).waits);
        let catching: BTreeSet<i32> = saving.map(|process| process.pid).collect();
        self.has_saved |= catching.is_empty();
        if catching.is_empty()
            && self.uses_mpi
            && grace.allows_waiting()
            && are_other_nodes_saving()
        {
            return Signals { pause, terminate: Vec::new() };
        }
        let mut terminate = Vec::new();
        for process in alive.iter().filter(|process| !self.signalled.contains(&key(process))) {
            let is_next = catching.is_empty()
                || catching.contains(&process.pid)
                || (only_wait
                    && self.was_present(process)
                    && catching.is_subset(&process_table::ancestors(process.pid, all)));
            if is_next {
                terminate.push(*process);
            }
        }
        self.saved_at = catching.is_empty().then(|| self.saved_at.unwrap_or(grace.now));
        if self.awaits_launchers(grace) {
            self.spare_launchers(&mut terminate, all, &traits);
        }
        self.signalled.extend(terminate.iter().map(key));
        // Commands that a shell's trap starts are part of saving.
        let trapped = terminate
            .iter()
            .filter(|process| self.wrappers.contains(&key(process)) && traits(process).catches);
        self.saving.extend(trapped.map(key));
        Signals { pause, terminate }
    }

    /// Classifies the processes, and returns the shells to pause. This happens only once: a process
    /// may later look as if it had nothing more to do.
    fn begin(
        &mut self,
        alive: &[Process],
        all: &[Process],
        traits: impl Fn(&Process) -> ProcessTraits,
    ) -> Vec<Process> {
        self.present = Some(alive.iter().map(key).collect());
        self.workers = alive.iter().filter(|process| traits(process).is_worker).map(key).collect();
        let mut wrappers = wrappers(alive, all, &traits);
        self.wrappers = wrappers.iter().map(key).collect();
        self.uses_mpi = wrappers.iter().any(|process| traits(process).role == Role::Mpi);
        wrappers.retain(|process| traits(process).role == Role::Shell);
        wrappers
    }

    fn was_present(&self, process: &Process) -> bool {
        self.present.as_ref().is_some_and(|present| present.contains(&key(process)))
    }

    /// True if the process was signalled already, or is a worker or a wrapper.
    fn is_classified(&self, process: &Process) -> bool {
        [&self.signalled, &self.workers, &self.wrappers]
            .iter()
            .any(|set| set.contains(&key(process)))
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
        terminate: &mut Vec<Process>,
        all: &[Process],
        traits: impl Fn(&Process) -> ProcessTraits,
    ) {
        let launchers = terminate.iter().filter(|process| self.is_wrapper(process));
        let launchers =
            launchers.filter(|process| matches!(traits(process).role, Role::Launcher | Role::Mpi));
        let launchers: BTreeSet<i32> = launchers.map(|process| process.pid).collect();
        if launchers.is_empty() {
            return;
        }
        let spared: BTreeSet<i32> =
            launchers.iter().flat_map(|pid| process_table::ancestors(*pid, all)).collect();
        let below = process_table::descendants(&launchers, all);
        terminate.retain(|process| {
            self.is_wrapper(process)
                && below.contains(&process.pid)
                && !spared.contains(&process.pid)
        });
    }

    pub(super) fn has_saved(&self) -> bool {
        self.has_saved
    }

    /// True for a wrapper, which may have been paused.
    pub(super) fn is_wrapper(&self, process: &Process) -> bool {
        self.wrappers.contains(&key(process))
    }
}

/// The ancestors of a process, without the process itself.
pub(super) fn above(process: &Process, all: &[Process]) -> impl Iterator<Item = i32> + use<> {
    let own = process.pid;
    process_table::ancestors(own, all).into_iter().filter(move |pid| *pid != own)
}

/// Shells and launchers above a process that handles the signal for itself. MPI always counts,
/// because its trainers may be on other nodes.
fn wrappers(
    alive: &[Process],
    all: &[Process],
    traits: impl Fn(&Process) -> ProcessTraits,
) -> Vec<Process> {
    let catching = alive.iter().filter(|process| {
        let own = traits(process);
        (own.catches && !own.is_worker) || own.role == Role::Mpi
    });
    let above: BTreeSet<i32> = catching.flat_map(|process| above(process, all)).collect();
    let wrappers = alive.iter().filter(|process| match traits(process).role {
        Role::Plain => false,
        Role::Shell | Role::Launcher => above.contains(&process.pid),
        Role::Mpi => true,
    });
    wrappers.copied().collect()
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
        Process { pid, parent, started: 1, ..Process::default() }
    }

    fn asked(termination: &mut Termination, alive: &[Process], catching: &[i32]) -> Vec<i32> {
        asked_at(0, termination, alive, catching)
    }

    /// Only the shell waits for others, and only the loader works for another. The grace period is
    /// 120 s, and other nodes save for 30 s.
    fn asked_at(
        seconds: u64,
        termination: &mut Termination,
        alive: &[Process],
        catching: &[i32],
    ) -> Vec<i32> {
        let grace = GracePeriod { now: Instant(seconds * 1_000), kill_at: Instant(120_000) };
        let traits = move |process: &Process| ProcessTraits {
            catches: catching.contains(&process.pid),
            waits: process.pid == SHELL,
            is_worker: process.pid == LOADER,
            role: match process.pid {
                SHELL => Role::Shell,
                LAUNCHER => Role::Launcher,
                MPI => Role::Mpi,
                _ => Role::Plain,
            },
        };
        termination
            .next(grace, alive, alive, traits, || seconds < 30)
            .terminate
            .iter()
            .map(|process| process.pid)
            .collect()
    }

    #[test]
    fn trainer_below_a_shell_and_a_launcher_is_signalled_once() {
        let shell = of(SHELL, 1);
        let launcher = of(LAUNCHER, SHELL);
        let all = [shell, launcher, of(TRAINER, LAUNCHER)];
        let catching = &[SHELL, LAUNCHER, TRAINER];
        let mut termination = Termination::default();
        assert_eq!(asked(&mut termination, &all, catching), [TRAINER]);
        assert!(termination.is_wrapper(&shell) && termination.is_wrapper(&launcher));
        assert!(asked(&mut termination, &all, catching).is_empty());
        assert_eq!(asked(&mut termination, &all[..1], catching), [SHELL]);
        // Its trap copies the checkpoint.
        let copy = of(HELPER, SHELL);
        assert!(asked(&mut termination, &[shell, copy], catching).is_empty());
        // A launcher without a handler below it is signalled itself.
        let mut termination = Termination::default();
        assert_eq!(asked(&mut termination, &all, &[LAUNCHER]), [LAUNCHER]);
    }

    #[test]
    fn a_launcher_has_ten_seconds_after_its_trainers_unless_the_grace_period_ends() {
        let all = [of(SHELL, 1), of(TEE, SHELL), of(LAUNCHER, SHELL), of(TRAINER, LAUNCHER)];
        let catching = &[LAUNCHER, TRAINER];
        for (saved, signalled) in [(60, 70), (112, 118)] {
            let mut termination = Termination::default();
            assert_eq!(asked(&mut termination, &all, catching), [TRAINER]);
            assert!(asked_at(saved, &mut termination, &all[..3], catching).is_empty());
            assert!(asked_at(signalled - 1, &mut termination, &all[..3], catching).is_empty());
            let rest = asked_at(signalled, &mut termination, &all[..3], catching);
            assert_eq!(rest, [SHELL, TEE, LAUNCHER]);
        }
    }

    #[test]
    fn a_shell_below_a_launcher_is_released_so_that_the_launcher_can_exit() {
        let all = [of(LAUNCHER, 1), of(SHELL, LAUNCHER), of(TRAINER, SHELL)];
        let catching = &[LAUNCHER, TRAINER];
        let mut termination = Termination::default();
        assert_eq!(asked(&mut termination, &all, catching), [TRAINER]);
        assert_eq!(asked(&mut termination, &all[..2], catching), [SHELL]);
        assert!(asked(&mut termination, &all[..1], catching).is_empty());
    }

    #[test]
    fn mpi_ranks_without_a_handler_are_signalled_when_other_nodes_have_saved() {
        let all = [of(MPI, 1), of(TRAINER, MPI)];
        let mut termination = Termination::default();
        assert!(asked_at(29, &mut termination, &all, &[MPI]).is_empty());
        assert!(termination.has_saved());
        assert_eq!(asked_at(30, &mut termination, &all, &[MPI]), [MPI, TRAINER]);
    }

    #[test]
    fn neighbours_are_signalled_after_a_saving_trainer() {
        let shell = of(SHELL, 1);
        let trainer = of(TRAINER, SHELL);
        let tee = of(TEE, SHELL);
        let mut termination = Termination::default();
        assert_eq!(asked(&mut termination, &[shell, trainer, tee], &[TRAINER]), [TRAINER]);
        // The trainer saves through another program.
        let helper = of(HELPER, TRAINER);
        assert!(asked(&mut termination, &[shell, trainer, tee, helper], &[TRAINER]).is_empty());
        assert_eq!(asked(&mut termination, &[shell, tee], &[TRAINER]), [SHELL, TEE]);
        assert!(asked(&mut termination, &[shell], &[]).is_empty());
    }

    #[test]
    fn loader_waits_for_a_trainer_that_ignores_further_signals() {
        let shell = of(SHELL, 1);
        let trainer = of(TRAINER, SHELL);
        let loader = of(HELPER, TRAINER);
        let mut termination = Termination::default();
        assert_eq!(
            asked(&mut termination, &[shell, trainer, loader], &[SHELL, TRAINER]),
            [TRAINER]
        );
        assert!(asked(&mut termination, &[shell, trainer, loader], &[]).is_empty());
        assert_eq!(asked(&mut termination, &[shell, of(HELPER, 1)], &[]), [SHELL, HELPER]);
    }

    #[test]
    fn worker_with_a_handler_is_signalled_after_its_trainer() {
        let trainer = of(TRAINER, 1);
        let loader = of(LOADER, TRAINER);
        let mut termination = Termination::default();
        assert_eq!(asked(&mut termination, &[trainer, loader], &[TRAINER, LOADER]), [TRAINER]);
        assert!(asked(&mut termination, &[trainer, loader], &[TRAINER, LOADER]).is_empty());
        assert_eq!(asked(&mut termination, &[loader], &[LOADER]), [LOADER]);
    }

    #[test]
    fn a_shell_with_a_trap_does_not_wait_in_vain() {
        let shell = of(SHELL, 1);
        let sleeper = of(TRAINER, SHELL);
        let mut termination = Termination::default();
        assert_eq!(asked(&mut termination, &[shell, sleeper], &[SHELL]), [SHELL, TRAINER]);
    }

    #[test]
    fn without_a_handler_all_are_signalled_at_once() {
        let mut termination = Termination::default();
        assert!(!termination.has_begun());
        assert_eq!(asked(&mut termination, &[of(SHELL, 1), of(TEE, SHELL)], &[]), [SHELL, TEE]);
        assert!(termination.has_begun());
    }
}
