//! A supervisor's decisions: when to terminate the tasks, when to kill them, and which outcome to
//! report. Uses no processes and no clock.

use gpu_agent_core::Drain;
use specs::id::Revision;
use specs::job::LimitSignal;
use specs::job::user_signal::{SignalOrder, UserSignal};
use specs::unit::{Instant, Millis};
use specs::wire::agent::{Cause, Ending, Outcome};

use super::signal_order::GracePeriod;
use crate::lifecycle::refusal::Refusal;
use crate::protocol::{AllocationPlan, End, SupervisorOrders};

/// On a temporary node, an exit counts as an eviction if SIGTERM follows within this span. A cluster
/// signals all processes, in any order.
const EVICTION_SPAN: Millis = Millis(1_000);
/// An attempt whose allocation is about to expire has this long to set up its signal handlers.
const SIGNAL_DELAY: Millis = Millis(2_000);
/// SIGINT, SIGQUIT and SIGTERM. A server may continue after any other signal.
const ENDING_SIGNALS: [u32; 3] = [2, 3, 15];

/// The next action on the tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Nothing.
    LetRun,
    /// Send SIGTERM, once to each process.
    Terminate,
    /// Send SIGKILL, repeatedly.
    Kill,
}

/// The state of an attempt on this node.
#[derive(Debug)]
pub(super) struct AttemptState {
    /// Tasks that have not ended.
    left: u32,
    grace: Millis,
    deadline: Option<Instant>,
    /// When the tasks are terminated because the deadline is near.
    warn_at: Option<Instant>,
    time_limit: Millis,
    started_at: Option<Instant>,
    /// Set once: the first reason to end is the one that is reported.
    verdict: Option<Outcome>,
    kill_at: Option<Instant>,
    /// Sent before the time limit comes, once for each limit.
    signal: Option<LimitSignal>,
    /// The end of the time limit for which the signal was last sent.
    signalled: Option<Instant>,
    /// The revision of the last signal of a user that was sent.
    last_user_signal: Revision,
    pub(super) drain: Drain,
    terminate: bool,
    /// When the tasks were terminated.
    terminated_at: Option<Instant>,
    /// How long they had between SIGTERM and SIGKILL, if they had to be killed.
    overran: Option<Millis>,
    killed: bool,
    allocation: Option<AllocationPlan>,
    /// Until then an eviction replaces the verdict.
    provisional_until: Option<Instant>,
}

impl AttemptState {
    pub(super) fn new(tasks: u32, grace: Millis, time_limit: Millis) -> Self {
        Self {
            left: tasks,
            grace,
            deadline: None,
            warn_at: None,
            time_limit,
            started_at: None,
            verdict: None,
            kill_at: None,
            signal: None,
            signalled: None,
            last_user_signal: Revision(0),
            drain: Drain::new(false),
            terminate: false,
            terminated_at: None,
            overran: None,
            killed: false,
            allocation: None,
            provisional_until: None,
        }
    }

    pub(super) fn with_signal(self, signal: Option<LimitSignal>) -> Self {
        Self { signal, ..self }
    }

    pub(super) fn with_drain(self, is_exposed: bool) -> Self {
        Self { drain: Drain::new(is_exposed), ..self }
    }

    pub(super) fn with_allocation(self, allocation: Option<AllocationPlan>) -> Self {
        Self { allocation, kill_at: allocation.and_then(|it| it.kill_at), ..self }
    }

    fn signal_at(&self) -> Option<Instant> {
        let limit = self.time_limit_at().filter(|limit| self.signalled != Some(*limit))?;
        let due = Instant(limit.0.saturating_sub(self.signal?.before.0));
        let delay = if self.allocation.is_some() { SIGNAL_DELAY } else { Millis::ZERO };
        Some(due.max(self.started_at?.after(delay)))
    }

    /// The number of a signal that is due now.
    pub(super) fn poll_signal(&mut self, now: Instant) -> Option<u32> {
        if self.verdict.is_some() || !is_due(self.signal_at(), now) {
            return None;
        }
        let number = self.signal?.number;
        let limit = self.time_limit_at()?;
        if ENDING_SIGNALS.contains(&number) {
            self.drain.handle_stop(now, limit.min(now.after(self.grace)));
        }
        if self.drain.is_waiting() {
            return None;
        }
        self.signalled = Some(limit);
        Some(number)
    }

    /// The next of these signals that the tasks have not had. None is sent before they have started.
    pub(super) fn poll_user_signal(&mut self, orders: &[SignalOrder]) -> Option<UserSignal> {
        self.started_at?;
        let next = orders.iter().find(|order| order.revision > self.last_user_signal)?;
        self.last_user_signal = next.revision;
        Some(next.signal)
    }

    pub(super) fn handle_started(&mut self, now: Instant) {
        self.started_at = Some(now);
    }

    fn time_limit_at(&self) -> Option<Instant> {
        let expiry = self.allocation.and_then(|allocation| allocation.stop_at);
        self.own_limit_at().into_iter().chain(expiry).min()
    }

    fn own_limit_at(&self) -> Option<Instant> {
        let started_at = self.started_at.filter(|_| self.time_limit > Millis::ZERO);
        started_at.map(|at| at.after(self.time_limit))
    }

    /// A task ended, or could not be run: its exit is `outcome`.
    pub(super) fn handle_exit(&mut self, now: Instant, outcome: Outcome) {
        self.left = self.left.saturating_sub(1);
        if self.left == 0 || !outcome.is_success() {
            self.drain.skip();
        }
        if self.verdict.is_some() {
            return;
        }
        if !outcome.is_success() {
            self.end(now, outcome, self.grace);
        } else if self.left == 0 {
            self.verdict = Some(outcome);
        }
        if self.allocation.is_some() && self.verdict.is_some() {
            self.provisional_until = Some(now.after(EVICTION_SPAN));
        }
    }

    /// The cluster has sent SIGTERM to all processes, so the tasks must not get a second one.
    pub(super) fn handle_eviction(&mut self, now: Instant) {
        self.withdraw_exit(now);
        self.end(now, evicted(), self.grace);
        self.drain.skip();
        self.terminate = false;
    }

    fn withdraw_exit(&mut self, now: Instant) {
        if self.is_provisional(now) {
            self.verdict = None;
            self.provisional_until = None;
        }
    }

    /// True while the tasks may turn out to have exited because of an eviction.
    pub(super) fn is_provisional(&self, now: Instant) -> bool {
        self.provisional_until.is_some_and(|until| now < until)
    }

    /// The sessions of an interactive job have ended.
    pub(super) fn handle_session_end(&mut self, now: Instant, outcome: Outcome) {
        self.drain.skip();
        self.end(now, outcome, self.grace);
    }

    /// The tasks cannot be started.
    pub(super) fn handle_refusal(&mut self, now: Instant, why: Refusal) {
        self.end(now, why.outcome(), Millis::ZERO);
    }

    /// The attempt has exceeded a limit. It gets no grace period, in which it would use more.
    pub(super) fn handle_violation(&mut self, now: Instant, outcome: Outcome) {
        self.end(now, outcome, Millis::ZERO);
    }

    /// Applies the agent's latest orders.
    pub(super) fn handle_orders(&mut self, now: Instant, orders: SupervisorOrders) {
        self.deadline = orders.deadline;
        self.warn_at = orders.warn_at;
        self.time_limit = orders.time_limit.unwrap_or(self.time_limit);
        if let Some(End { outcome, grace }) = orders.end {
            if outcome.cause() == Some(Cause::Evicted) {
                self.withdraw_exit(now);
            }
            self.end(now, outcome, grace);
        }
        self.drain.handle_lease(now, orders.deadline);
    }

    /// The agent is gone.
    pub(super) fn handle_silence(&mut self, now: Instant) {
        self.end(now, Outcome::of(Ending::Lost, "its node's agent exited"), Millis::ZERO);
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        if is_due(self.deadline, now) {
            self.end(
                now,
                Outcome::of(Ending::Fenced, "its lease was not renewed in time"),
                Millis::ZERO,
            );
        }
        if is_due(self.warn_at, now) && self.verdict.is_none() {
            let why = "its lease was not renewed, and was about to expire";
            self.end(now, Outcome::of(Ending::Fenced, why), self.grace);
        }
        if is_due(self.time_limit_at(), now) {
            let seconds = self.time_limit.0 / 1_000;
            let why = if is_due(self.own_limit_at(), now) {
                format!("it ran for longer than its time limit of {seconds} s")
            } else {
                "its allocation was about to reach its time limit".into()
            };
            self.end(now, Outcome::of(Ending::Stopped, why).by(Cause::TimeLimit), self.grace);
        }
        if is_due(self.kill_at, now) {
            self.killed = true;
        }
        if self.killed && self.overran.is_none() {
            self.overran = self.terminated_at.map(|terminated_at| now.since(terminated_at));
        }
    }

    /// When [`AttemptState::handle_timeout`] is next due.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let [limit, warning, signal] = [self.time_limit_at(), self.warn_at, self.signal_at()]
            .map(|at| at.filter(|_| self.verdict.is_none()));
        let signal = signal.filter(|_| !self.drain.is_waiting());
        [self.deadline, limit, warning, signal, self.kill_at].into_iter().flatten().min()
    }

    pub(super) fn poll_step(&mut self) -> Step {
        if self.killed {
            Step::Kill
        } else if self.terminate && !self.drain.is_waiting() {
            Step::Terminate
        } else {
            Step::LetRun
        }
    }

    /// The time until all processes are killed.
    pub(super) fn grace_period(&self, now: Instant) -> GracePeriod {
        let kill_at = self.kill_at.into_iter().chain(self.deadline).min();
        GracePeriod { now, kill_at: kill_at.unwrap_or(now) }
    }

    /// True once the outcome is decided.
    pub(super) fn is_ending(&self) -> bool {
        self.verdict.is_some()
    }

    /// The outcome, once the tasks may be ended.
    pub(super) fn verdict(&self) -> Option<&Outcome> {
        self.verdict.as_ref().filter(|_| !self.drain.is_waiting())
    }

    pub(super) fn is_killing(&self) -> bool {
        self.killed
    }

    pub(super) fn into_outcome(self) -> Outcome {
        let Some(mut outcome) = self.verdict else {
            return Outcome::of(Ending::Lost, "its exit status was not recorded");
        };
        let was_stopped = matches!(outcome.ending, Ending::Stopped | Ending::Fenced);
        if let Some(span) = self.overran.filter(|_| was_stopped) {
            let dash = if outcome.detail.is_empty() { "" } else { "; " };
            let seconds = span.0.div_ceil(1_000);
            outcome.detail += &format!("{dash}it was killed {seconds} s after it was asked to end");
        }
        outcome
    }

    /// A later reason does not change the outcome; it can only shorten the remaining time.
    fn end(&mut self, now: Instant, outcome: Outcome, grace: Millis) {
        let is_first = self.verdict.is_none();
        self.verdict.get_or_insert(outcome);
        let kill_at = now.after(grace);
        let kill_at = self.kill_at.map_or(kill_at, |known| known.min(kill_at));
        self.kill_at = Some(kill_at);
        self.drain.handle_stop(now, kill_at);
        if grace == Millis::ZERO {
            self.killed = true;
        } else if is_first {
            self.terminate = true;
            self.terminated_at = Some(now);
        }
    }
}

/// The outcome of an attempt whose node leaves the site.
pub fn evicted() -> Outcome {
    Outcome::of(Ending::Lost, "its node was shutting down").by(Cause::Evicted)
}

fn is_due(at: Option<Instant>, now: Instant) -> bool {
    at.is_some_and(|at| at <= now)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Millis = Millis(100);

    fn started(tasks: u32) -> AttemptState {
        let mut attempt = AttemptState::new(tasks, GRACE, Millis(1_000));
        attempt.handle_started(Instant(0));
        attempt.handle_orders(Instant(0), until(500));
        attempt
    }

    fn until(deadline: u64) -> SupervisorOrders {
        SupervisorOrders {
            deadline: Some(Instant(deadline)),
            end: None,
            time_limit: None,
            signals: Vec::new(),
            is_set_up: false,
            limit: None,
            warn_at: None,
            image: None,
            network: None,
        }
    }

    fn stop(deadline: u64) -> SupervisorOrders {
        let outcome = Outcome::of(Ending::Stopped, "");
        SupervisorOrders { end: Some(End { outcome, grace: GRACE }), ..until(deadline) }
    }

    #[test]
    fn attempt_succeeds_when_all_tasks_succeed() {
        let mut attempt = started(2);
        attempt.handle_exit(Instant(1), Outcome::exited(0, 0));
        assert!(!attempt.is_ending());
        attempt.handle_exit(Instant(2), Outcome::exited(0, 0));
        assert!(attempt.is_ending());
        assert_eq!(attempt.into_outcome(), Outcome::exited(0, 0));
    }

    #[test]
    fn failed_task_ends_the_others_and_sets_the_exit_code() {
        let mut attempt = started(2);
        attempt.handle_exit(Instant(10), Outcome::exited(3, 0));
        attempt.handle_timeout(Instant(109));
        assert_eq!(attempt.poll_step(), Step::Terminate);
        attempt.handle_timeout(Instant(110));
        assert_eq!(attempt.poll_step(), Step::Kill);
        attempt.handle_exit(Instant(111), Outcome::exited(137, 9));
        assert_eq!(attempt.into_outcome(), Outcome::exited(3, 0));
    }

    #[test]
    fn the_deadline_kills_at_once_unless_it_moves() {
        let mut attempt = started(1);
        attempt.handle_orders(Instant(400), until(900));
        attempt.handle_timeout(Instant(899));
        assert_eq!(attempt.poll_step(), Step::LetRun);
        attempt.handle_timeout(Instant(900));
        assert_eq!(attempt.poll_step(), Step::Kill);
        attempt.handle_exit(Instant(901), Outcome::exited(137, 9));
        assert_eq!(attempt.into_outcome().ending, Ending::Fenced);
    }

    #[test]
    fn tasks_are_terminated_before_the_lease_expires() {
        let mut attempt = started(1);
        let warned =
            |at, deadline| SupervisorOrders { warn_at: Some(Instant(at)), ..until(deadline) };
        attempt.handle_orders(Instant(10), warned(400, 450));
        attempt.handle_orders(Instant(20), warned(700, 750));
        attempt.handle_timeout(Instant(699));
        assert_eq!(attempt.poll_step(), Step::LetRun);
        assert_eq!(attempt.poll_timeout(), Some(Instant(700)));
        attempt.handle_timeout(Instant(700));
        assert_eq!(attempt.poll_step(), Step::Terminate);
        attempt.handle_timeout(Instant(750));
        assert_eq!(attempt.poll_step(), Step::Kill);
        assert_eq!(attempt.into_outcome().ending, Ending::Fenced);
    }

    #[test]
    fn earlier_deadline_is_obeyed() {
        let mut attempt = started(1);
        attempt.handle_orders(Instant(100), until(200));
        assert_eq!(attempt.poll_timeout(), Some(Instant(200)));
        attempt.handle_timeout(Instant(200));
        assert_eq!(attempt.poll_step(), Step::Kill);
    }

    #[test]
    fn a_stop_that_is_repeated_does_not_move_the_kill() {
        let mut attempt = started(1);
        attempt.handle_orders(Instant(10), stop(500));
        attempt.handle_orders(Instant(90), stop(580));
        assert_eq!(attempt.poll_timeout(), Some(Instant(110)));
        attempt.handle_timeout(Instant(110));
        assert_eq!(attempt.poll_step(), Step::Kill);
    }

    #[test]
    fn exit_after_a_stop_counts_as_stopped_and_reports_an_overrun() {
        for (ended, detail) in [(20, ""), (120, "it was killed 1 s after it was asked to end")] {
            let mut attempt = started(1);
            attempt.handle_orders(Instant(10), stop(500));
            attempt.handle_timeout(Instant(ended));
            attempt.handle_exit(Instant(ended), Outcome::exited(0, 0));
            assert_eq!(attempt.into_outcome(), Outcome::of(Ending::Stopped, detail));
        }
    }

    #[test]
    fn exit_before_a_stop_counts_as_exited() {
        let mut attempt = started(1);
        attempt.handle_exit(Instant(10), Outcome::exited(0, 0));
        attempt.handle_orders(Instant(20), stop(500));
        assert_eq!(attempt.into_outcome(), Outcome::exited(0, 0));
    }

    #[test]
    fn time_limit_terminates_first_and_deadline_still_kills() {
        let mut attempt = started(1);
        attempt.handle_orders(Instant(900), until(1_050));
        attempt.handle_timeout(Instant(1_000));
        assert_eq!(attempt.poll_step(), Step::Terminate);
        attempt.handle_timeout(Instant(1_050));
        assert_eq!(attempt.poll_step(), Step::Kill);
        let outcome = attempt.into_outcome();
        assert_eq!((outcome.ending, outcome.cause()), (Ending::Stopped, Some(Cause::TimeLimit)));
    }

    #[test]
    fn repeated_and_late_orders_send_no_signal_twice() {
        let orders = [15, 12].map(|number| SignalOrder {
            revision: Revision((20 - number).into()),
            signal: UserSignal { number, to_script: false, to_steps: true },
        });
        assert_eq!(AttemptState::new(1, GRACE, Millis::ZERO).poll_user_signal(&orders), None);
        let mut attempt = started(1);
        assert_eq!(attempt.poll_user_signal(&orders), Some(orders[0].signal));
        assert_eq!(attempt.poll_user_signal(&orders), Some(orders[1].signal));
        assert_eq!(attempt.poll_user_signal(&orders), None);
        assert_eq!(attempt.poll_user_signal(&orders[..1]), None);
    }

    #[test]
    fn signal_is_sent_once_before_each_time_limit() {
        let signal = LimitSignal { number: 10, before: Millis(300) };
        let mut attempt = started(1).with_signal(Some(signal));
        attempt.handle_orders(Instant(10), until(9_000));
        assert_eq!(attempt.poll_timeout(), Some(Instant(700)));
        assert_eq!(attempt.poll_signal(Instant(699)), None);
        let later = SupervisorOrders { time_limit: Some(Millis(2_000)), ..until(9_000) };
        attempt.handle_orders(Instant(699), later);
        assert_eq!(attempt.poll_signal(Instant(1_699)), None);
        assert_eq!(attempt.poll_signal(Instant(1_700)), Some(10));
        assert_eq!(attempt.poll_signal(Instant(1_701)), None);
        let later = SupervisorOrders { time_limit: Some(Millis(3_000)), ..until(9_000) };
        attempt.handle_orders(Instant(1_800), later);
        assert_eq!(attempt.poll_signal(Instant(2_699)), None);
        assert_eq!(attempt.poll_signal(Instant(2_700)), Some(10), "the limit was extended");
    }

    #[test]
    fn a_time_limit_may_change_while_it_runs() {
        let mut attempt = started(1);
        let limited = |limit| SupervisorOrders { time_limit: Some(Millis(limit)), ..until(9_000) };
        attempt.handle_orders(Instant(900), limited(2_000));
        attempt.handle_timeout(Instant(1_999));
        assert!(!attempt.is_ending());
        attempt.handle_orders(Instant(1_999), limited(0));
        attempt.handle_timeout(Instant(8_000));
        assert!(!attempt.is_ending(), "it has none");
        attempt.handle_orders(Instant(8_000), limited(3_000));
        attempt.handle_timeout(Instant(8_000));
        assert_eq!(attempt.into_outcome().cause(), Some(Cause::TimeLimit));
    }

    fn allocated(stop_at: u64) -> AttemptState {
        let plan = AllocationPlan {
            stop_at: Some(Instant(stop_at)),
            kill_at: Some(Instant(stop_at + 50)),
            is_pod: false,
        };
        let mut attempt = AttemptState::new(1, GRACE, Millis::ZERO).with_allocation(Some(plan));
        attempt.handle_started(Instant(0));
        attempt
    }

    #[test]
    fn an_exit_just_before_the_clusters_signal_is_an_eviction() {
        for (signalled_at, expected) in [(900, evicted()), (1_010, Outcome::exited(0, 0))] {
            let mut attempt = allocated(9_000);
            attempt.handle_exit(Instant(10), Outcome::exited(0, 0));
            attempt.handle_eviction(Instant(signalled_at));
            assert_eq!(attempt.poll_step(), Step::LetRun, "the tasks have their signal");
            assert_eq!(attempt.into_outcome(), expected);
        }
    }

    #[test]
    fn a_signal_that_is_due_when_the_allocation_begins_waits_for_the_tasks() {
        let plan = AllocationPlan { stop_at: Some(Instant(9_000)), kill_at: None, is_pod: false };
        let signal = LimitSignal { number: 10, before: Millis(60_000) };
        let attempt = AttemptState::new(1, GRACE, Millis::ZERO).with_signal(Some(signal));
        let mut attempt = attempt.with_allocation(Some(plan));
        assert_eq!(attempt.poll_signal(Instant(5)), None);
        attempt.handle_started(Instant(10));
        assert_eq!(attempt.poll_signal(Instant(10)), None);
        assert_eq!(attempt.poll_signal(Instant(10).after(SIGNAL_DELAY)), Some(10));
    }

    #[test]
    fn the_end_of_the_allocation_is_a_time_limit_with_a_shorter_grace_period() {
        let mut attempt = allocated(500);
        attempt.handle_timeout(Instant(500));
        assert_eq!(attempt.poll_step(), Step::Terminate);
        attempt.handle_eviction(Instant(520));
        attempt.handle_timeout(Instant(550));
        assert_eq!(attempt.poll_step(), Step::Kill);
        assert_eq!(attempt.into_outcome().cause(), Some(Cause::TimeLimit));
    }

    #[test]
    fn each_kind_of_stop_drains_for_half_the_grace_period_and_kills_on_time() {
        let warned = SupervisorOrders { warn_at: Some(Instant(10)), ..until(500) };
        let limited = SupervisorOrders { time_limit: Some(Millis(10)), ..until(500) };
        for orders in [stop(500), warned, limited] {
            let mut attempt = started(1).with_drain(true);
            attempt.handle_orders(Instant(10), orders);
            let steps = [10, 59, 60, 110].map(Instant).map(|now| {
                attempt.handle_timeout(now);
                attempt.drain.handle_requests(now, true);
                attempt.poll_step()
            });
            assert_eq!(steps, [Step::LetRun, Step::LetRun, Step::Terminate, Step::Kill]);
        }
    }

    #[test]
    fn a_failed_task_needs_no_drain() {
        let mut attempt = started(2).with_drain(true);
        attempt.handle_exit(Instant(10), Outcome::exited(3, 0));
        assert_eq!(attempt.poll_step(), Step::Terminate);
    }

    #[test]
    fn the_signal_before_the_limit_waits_for_requests_only_if_it_ends_a_server() {
        for (number, expected) in [(10, [Some(10), None]), (15, [None, Some(15)])] {
            let signal = LimitSignal { number, before: Millis(900) };
            let mut attempt = started(1).with_drain(true).with_signal(Some(signal));
            let before = attempt.poll_signal(Instant(100));
            assert_eq!(attempt.poll_timeout(), Some(Instant(500)));
            attempt.drain.handle_requests(Instant(101), false);
            assert_eq!([before, attempt.poll_signal(Instant(101))], expected);
            assert_eq!(attempt.drain.is_serving(), number == 10);
        }
    }

    #[test]
    fn without_its_agent_it_is_killed_and_lost() {
        let mut attempt = started(1);
        attempt.handle_silence(Instant(5));
        assert_eq!(attempt.poll_step(), Step::Kill);
        assert_eq!(attempt.into_outcome().ending, Ending::Lost);
    }
}
