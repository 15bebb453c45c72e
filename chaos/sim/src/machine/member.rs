//! A controller as a Raft member: proposing, committing, applying, changes of role, crashes and
//! restarts.

use std::collections::BTreeMap;
use std::sync::Arc;

use federation_core::{Command, Leader, Standby, State, apply};
use specs::id::Revision;

use super::log::Ticket;
use crate::invariant::quiet_nodes::QuietNodes;
use crate::world::controller::LeaderTerm;
use crate::world::coverage::Mark;
use crate::world::{CtlRef, Event, World};

impl World {
    /// Draws the upper bound for one consensus round trip.
    pub(crate) fn round_trip(&mut self, slow: u64, usual: u64) -> u64 {
        if self.knobs.is_tight {
            1
        } else if self.rng_log.chance(self.knobs.slow_commits_permille) {
            slow
        } else {
            usual
        }
    }

    /// Proposes a command at the site's leader. Does nothing while the site has none.
    pub(crate) fn propose_at_leader(&mut self, site: usize, command: Command) {
        if let Some(ctl) = self.sites[site].log.leader {
            self.propose(CtlRef { site, ctl }, command);
        }
    }

    /// Proposes a command. Only the true leader's proposals enter the log.
    pub(crate) fn propose(&mut self, at: CtlRef, command: Command) -> Ticket {
        let ticket = self.sites[at.site].log.ticket();
        if !self.is_true_leader(at) {
            self.mark(Mark::ProposalsToNobody);
            return ticket;
        }
        let high = self.round_trip(400, 40);
        let takes = self.rng_log.range(0, high);
        let at_least = self.now.after(specs::unit::Millis(takes));
        let log = &mut self.sites[at.site].log;
        let when = log.propose(command, ticket, at_least);
        let term = log.term;
        self.schedule(when, Event::Commit { site: at.site, term });
        ticket
    }

    pub(crate) fn commit_due(&mut self, site: usize, term: u64) {
        let log = &self.sites[site].log;
        let Some(leader) = log.leader.filter(|_| log.term == term) else { return };
        let machine = self.sites[site].controllers[leader].machine;
        if self.is_suspended(machine) || !self.has_quorum(site) {
            self.schedule_in(100, Event::Commit { site, term });
            return;
        }
        let now = self.now;
        while let Some(it) = self.sites[site].log.pop_due(now) {
            self.sites[site].log.commit(it);
            self.check_commit(site);
        }
        self.apply_soon(CtlRef { site, ctl: leader });
    }

    pub(crate) fn apply_soon(&mut self, at: CtlRef) {
        let high = self.round_trip(100, 5);
        let lag = self.rng_log.range(0, high);
        let controller = self.controller_mut(at);
        let generation = controller.generation;
        if !core::mem::replace(&mut controller.applies, true) {
            self.schedule_in(lag, Event::Apply { at, generation });
        }
    }

    pub(crate) fn apply_at(&mut self, at: CtlRef, generation: u64) {
        if self.controller(at).generation != generation {
            return;
        }
        self.controller_mut(at).applies = false;
        let leader = self.sites[at.site].log.leader;
        if self.controller(at).leads() && leader.is_some_and(|leader| leader != at.ctl) {
            // A member that has no contact with the current leader does not receive its commits.
            return;
        }
        let committed = self.sites[at.site].log.committed();
        let first = self.controller(at).applied;
        self.catch_up(at, committed);
        let entries = self.sites[at.site].log.entries[first..committed].to_vec();
        let mut effects = std::collections::BTreeSet::new();
        for entry in entries {
            effects.extend(entry.effects);
            let controller = self.controller_mut(at);
            if let Some(leadership) = &mut controller.leadership {
                leadership.proposed.retain(|ticket| *ticket != entry.ticket);
            }
            for it in controller.requests.values_mut() {
                let before = it.tickets.len();
                it.tickets.retain(|ticket| *ticket != entry.ticket);
                if it.tickets.len() < before {
                    it.reply = Some(entry.reply.clone());
                }
            }
        }
        let waiting: Vec<u64> = self.controller(at).requests.keys().copied().collect();
        for request in waiting {
            self.progress(at, request);
        }
        if self.knobs.prompt {
            self.run_effects(at, effects.into_iter().collect());
        }
    }

    /// Applies entries up to `upto`, and compares the results with the log's.
    pub(crate) fn catch_up(&mut self, at: CtlRef, upto: usize) {
        let site = &mut self.sites[at.site];
        let controller = &mut site.controllers[at.ctl];
        let mut diverged = None;
        if let Some(own) = &mut controller.own {
            for (nth, entry) in
                site.log.entries.iter().enumerate().take(upto).skip(controller.applied)
            {
                let (reply, _) = apply(own, &entry.command);
                if reply != entry.reply {
                    diverged = Some(format!("entry {nth}: {reply:?}, not {:?}", entry.reply));
                }
            }
            let distance = upto / 64 > controller.applied / 64;
            if distance && own.encode() != site.log.state(upto).encode() {
                diverged = Some(format!("after entry {upto}"));
            }
        }
        controller.applied = controller.applied.max(upto);
        if let Some(detail) = diverged {
            let detail = format!("{}: {detail}", self.controller_name(at));
            self.violate("replicas are equal", detail);
        }
    }

    /// Makes a member the leader of this term, after it has applied all committed entries.
    pub(crate) fn become_leader(&mut self, at: CtlRef, term: u64) {
        self.catch_up(at, self.sites[at.site].log.committed());
        let now = self.clock(self.machine_of(at));
        let retention = self.knobs.retention;
        let patience = self.knobs.patience;
        let bytes_max = self.knobs.answer_bytes_max;
        let long_interval = self.knobs.long_interval;
        let applied = self.controller(at).applied;
        // In even terms the leader starts from a standby that has followed an older state.
        let mut standby = self.controller(at).standby.clone();
        if term.is_multiple_of(2) {
            standby.follow(self.sites[at.site].log.state(applied / 2));
            standby.follow(self.sites[at.site].log.state(applied));
        }
        let state = self.state_at(at);
        let controller = self.controller_mut(at);
        controller.forget_all();
        let mut leader = Leader::new(now, term).prepared(standby).patient(patience);
        leader = leader.watching_for_rollback(&state);
        if let Some(retention) = retention {
            leader = leader.archiving(retention);
        }
        if let Some(bytes_max) = bytes_max {
            leader = leader.answering_in(bytes_max);
        }
        if let Some(interval) = long_interval {
            leader = leader.with_report_interval(interval);
        }
        controller.leadership = Some(LeaderTerm {
            term,
            leader,
            proposed: vec![],
            checked: Revision(0),
            exchanges: BTreeMap::new(),
            quiet_nodes: QuietNodes::default(),
            useless_claims: BTreeMap::new(),
        });
        controller.targets.clear();
        let generation = controller.generation;
        self.note(|world| format!("{} leads in term {term}", world.controller_name(at)));
        let lag = if self.rng_log.chance(100) { 1_600 } else { 40 };
        let lag = self.rng_log.range(0, lag);
        self.controller_mut(at).applies = true;
        self.schedule_in(lag, Event::Apply { at, generation });
        self.schedule_in(1, Event::Poll { at, generation, periodic: true });
        self.schedule_in(2, Event::AskPeers { at, generation });
    }

    /// Lets each running member note the suspicions that the leader has applied, on its own clock.
    pub(crate) fn note_suspicions(&mut self, leader: CtlRef, state: &State) {
        for ctl in 0..self.sites[leader.site].controllers.len() {
            let member = CtlRef { site: leader.site, ctl };
            let machine = self.machine_of(member);
            if self.controller(member).is_up && !self.is_suspended(machine) {
                let now = self.clock(machine);
                self.controller_mut(member).standby.note_suspicions(now, state);
            }
        }
    }

    /// The controller learns that it is no longer the leader.
    pub(crate) fn become_follower(&mut self, at: CtlRef, generation: u64) {
        if self.controller(at).generation != generation {
            return;
        }
        if self.controller_mut(at).forget_all() > 0 {
            self.mark(Mark::DeposedWithQuestions);
        }
        self.note(|world| format!("{} no longer leads", world.controller_name(at)));
    }

    /// A crash: memory is lost, the log is not.
    pub(crate) fn crash_controller(&mut self, at: CtlRef) {
        let controller = self.controller_mut(at);
        controller.forget_all();
        controller.is_up = false;
        controller.standby = Standby::default();
        self.note(|world| format!("{} crashes", world.controller_name(at)));
    }

    /// Restarts the controller from a snapshot and applies the later entries.
    pub(crate) fn controller_returns(&mut self, at: CtlRef) {
        if self.controller(at).is_up {
            return;
        }
        let committed = self.sites[at.site].log.committed();
        let snapshot = self.rng_log.index(committed + 1);
        self.mark(Mark::SnapshotsRestored);
        match State::decode(&self.sites[at.site].log.state(snapshot).encode()) {
            Ok(state) => {
                let controller = self.controller_mut(at);
                controller.is_up = true;
                controller.applied = snapshot;
                if controller.own.is_some() {
                    controller.own = Some(state);
                }
                self.note(|world| format!("{} is back", world.controller_name(at)));
                self.catch_up(at, committed);
            }
            Err(error) => self.violate("a snapshot reads back", error.to_string()),
        }
    }

    pub(crate) fn append_directly(&mut self, site: usize, command: Command) {
        let ticket = self.sites[site].log.ticket();
        self.sites[site].log.append(Arc::new(command), ticket);
        self.check_commit(site);
    }
}
