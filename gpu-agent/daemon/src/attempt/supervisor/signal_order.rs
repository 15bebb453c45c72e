//! Which processes of an attempt are asked to end, and in which order.
//!
//! A trainer that catches SIGTERM saves its work, and needs its neighbours for that: a `tee` that ends first breaks the
//! pipe to which it writes, and a process that loads data for it may be needed to the end. So whoever catches the signal for
//! itself comes first, and the others when none of these is left. If those that catch it only wait for a process below them, as a shell with
//! a trap does, that process is asked at once.
//!
//! A leader of such a trainer is asked after it, too: a shell would run its trap, or a launcher pass the signal on, and
//! many trainers take a second signal for an order to quit at once. Such shells are held meanwhile, or they would go on with the next command
//! of their script as if the trainer had finished.
//!
//! A launcher gets time to exit by itself after its trainers. The launchers of a gang wait for each other before they exit, and
//! `torchrun` does not handle signals while it waits for one that was terminated. The trainers of an MPI launcher are those of all
//! nodes.

use std::collections::BTreeSet;

use specs::unit::{Instant, Millis};

use crate::attempt::process_table::{self, Process};

/// How long a launcher may take to exit after its trainers.
const LAUNCHER_EXIT_SPAN: Millis = Millis(10_000);
/// The end of the grace period, which is kept for the traps of shells.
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

/// The state of a request to end.
#[derive(Debug, Default)]
pub(super) struct EndRequest {
    /// Alive when it began. What was started since may be part of saving.
    present: Option<BTreeSet<(i32, u64)>>,
    /// Leaders among them: shells and launchers of those who catch the signal.
    leaders: BTreeSet<(i32, u64)>,
    /// Workers among them: they only work for another process.
    workers: BTreeSet<(i32, u64)>,
    asked: BTreeSet<(i32, u64)>,
    /// Caught it when they were asked. Many ignore further signals from then on.
    saving: BTreeSet<(i32, u64)>,
    /// True if a leader belongs to MPI.
    uses_mpi: bool,
    /// True once the trainers of this node have exited.
    has_saved: bool,
    /// Since when no process has been saving.
    saved_at: Option<Instant>,
}

/// The processes to which something is to be done now.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Asks {
    /// Shells that are to execute nothing until they are asked.
    pub(super) hold: Vec<Process>,
    pub(super) ask: Vec<Process>,
}

/// What a process does with the request, and whether it waits for one below it meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Conduct {
    pub(super) catches: bool,
    pub(super) waits: bool,
    /// It only works for another process that catches it.
    pub(super) works: bool,
    pub(super) leads: Leads,
}

/// What a process does for others that it has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Leads {
    Nobody,
    /// A shell that waits for a command, and goes on with the next one.
    AsShell,
    /// It passes signals on, and ends with its command.
    AsLauncher,
    /// An MPI launcher or daemon: it kills the ranks on all nodes when it or one of its children is terminated.
    AsMpi,
}

fn key(process: &Process) -> (i32, u64) {
    (process.pid, process.started)
}

impl EndRequest {
    /// True once it has begun.
    pub(super) fn has_begun(&self) -> bool {
        self.present.is_some()
    }

    /// What is to be done now, of those that are alive.
    pub(super) fn next(
        &mut self,
        grace: GracePeriod,
        alive: &[Process],
        all: &[Process],
        conduct: impl Fn(&Process) -> Conduct,
        are_other_nodes_saving: impl FnOnce() -> bool,
    ) -> Asks {
        let mut hold = Vec::new();
        if self.present.is_none() {
            // Later it may look as if the other one had nothing more to do.
            self.workers = alive.iter().filter(|it| conduct(it).works).map(key).collect();
            let leaders = leaders(alive, all, &conduct);
            self.leaders = leaders.iter().map(key).collect();
            self.uses_mpi = leaders.iter().any(|it| conduct(it).leads == Leads::AsMpi);
            hold.extend(leaders.into_iter().filter(|it| conduct(it).leads == Leads::AsShell));
        }
        let present = self.present.get_or_insert_with(|| alive.iter().map(key).collect());
        let was_there = |it: &&Process| present.contains(&key(it));
        let is_unasked = |it: &&Process| {
            let known = [&self.asked, &self.workers, &self.leaders];
            !known.iter().any(|known| known.contains(&key(it)))
        };
        for process in alive.iter().filter(was_there).filter(is_unasked) {
            if conduct(process).catches {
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
        let is_next = |it: &&Process| {
            if catching.is_empty() || catching.contains(&it.pid) {
                return true;
            }
            let above = process_table::ancestors(it.pid, all);
            only_wait && was_there(it) && catching.iter().all(|pid| above.contains(pid))
        };
        let mut ask: Vec<Process> = alive
            .iter()
            .filter(|it| !self.asked.contains(&key(it)))
            .filter(is_next)
            .copied()
            .collect();
        self.saved_at = catching.is_empty().then(|| self.saved_at.unwrap_or(grace.now));
        if self.awaits_launchers(grace) {
            self.spare_launchers(&mut ask, all, &conduct);
        }
        self.asked.extend(ask.iter().map(key));
        // What a shell's trap starts is part of saving.
        let trapped =
            ask.iter().filter(|it| self.leaders.contains(&key(it)) && conduct(it).catches);
        self.saving.extend(trapped.map(key));
        Asks { hold, ask }
    }

    fn awaits_launchers(&self, grace: GracePeriod) -> bool {
        let had_trainers = !self.saving.is_empty();
        had_trainers
            && grace.allows_waiting()
            && self.saved_at.is_some_and(|at| grace.now.since(at) < LAUNCHER_EXIT_SPAN)
    }

    /// While a launcher is left, only the held shells that it waits for are signalled.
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

    /// True for one that was held, perhaps.
    pub(super) fn leads(&self, process: &Process) -> bool {
        self.leaders.contains(&key(process))
    }
}

/// The processes that started one, by way of others.
pub(super) fn above(process: &Process, all: &[Process]) -> impl Iterator<Item = i32> + use<> {
    let own = process.pid;
    process_table::ancestors(own, all).into_iter().filter(move |pid| *pid != own)
}

/// Shells and launchers above a process that catches the signal for itself. MPI always leads, because its trainers may be on
/// other nodes.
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
    fn a_signal_comes_once_to_a_trainer_whose_shell_and_launcher_would_pass_it_on() {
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
        // Who has nobody below that catches it is asked itself.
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
    fn neighbours_of_a_trainer_that_saves_are_asked_after_it() {
        let shell = of(SHELL, 1);
        let trainer = of(TRAINER, SHELL);
        let tee = of(TEE, SHELL);
        let mut request = EndRequest::default();
        assert_eq!(asked(&mut request, &[shell, trainer, tee], &[TRAINER]), [TRAINER]);
        // It saves by way of another program.
        let helper = of(HELPER, TRAINER);
        assert!(asked(&mut request, &[shell, trainer, tee, helper], &[TRAINER]).is_empty());
        assert_eq!(asked(&mut request, &[shell, tee], &[TRAINER]), [SHELL, TEE]);
        assert!(asked(&mut request, &[shell], &[]).is_empty());
    }

    #[test]
    fn who_loads_data_for_a_trainer_is_asked_after_it_though_it_ignores_further_signals() {
        let shell = of(SHELL, 1);
        let trainer = of(TRAINER, SHELL);
        let loader = of(HELPER, TRAINER);
        let mut request = EndRequest::default();
        assert_eq!(asked(&mut request, &[shell, trainer, loader], &[SHELL, TRAINER]), [TRAINER]);
        assert!(asked(&mut request, &[shell, trainer, loader], &[]).is_empty());
        assert_eq!(asked(&mut request, &[shell, of(HELPER, 1)], &[]), [SHELL, HELPER]);
    }

    #[test]
    fn who_works_for_a_trainer_is_asked_after_it_though_it_catches_the_signal() {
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
    fn where_nobody_catches_it_all_are_asked() {
        let mut request = EndRequest::default();
        assert!(!request.has_begun());
        assert_eq!(asked(&mut request, &[of(SHELL, 1), of(TEE, SHELL)], &[]), [SHELL, TEE]);
        assert!(request.has_begun());
    }
}
