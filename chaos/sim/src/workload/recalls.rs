//! Operators who change lend rules and countries, recall guests, and pause, drain or leave peers, in
//! the runs that enable them.

use federation_core::{
    Command, RecallGuests, RecallReason, SetCountry, SetLendRule, SetPeering, State,
};
use specs::id::{LeaseId, SiteId};
use specs::random::Rng;
use specs::site::{LendRule, LendTerms, PeeringStage};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::Outcome;

use crate::world::client::Operation;
use crate::world::{CtlRef, Event, World, names};

/// No job that names countries allows this one.
const WRONG_COUNTRY: &str = "CH";

impl World {
    /// Schedules operations at any site while a new job may be on loan.
    pub(super) fn schedule_lending(&mut self) {
        if !self.knobs.has_recalls {
            return;
        }
        let site = self.rng_recalls.index(self.sites.len());
        let soon = self.rng_recalls.range(1, 20_000);
        self.schedule_in(soon, Event::Operate { site, operation: Operation::Lend });
    }

    /// Schedules operations and own jobs at a host that has a new guest.
    pub(crate) fn on_new_guest(&mut self, site: usize) {
        // Most elastic guests should last until they can grow.
        if self.healing || (self.knobs.has_elastic_jobs && self.rng_recalls.chance(750)) {
            return;
        }
        for _ in 0..3 {
            let soon = self.rng_recalls.skewed(1, 3_000);
            self.schedule_in(soon, Event::Operate { site, operation: Operation::Lend });
        }
        if self.rng_recalls.chance(500) {
            let soon = self.rng_recalls.skewed(1, 1_000);
            self.schedule_in(soon, Event::Submit { site });
        }
    }

    /// Recalls a guest whose exit is not reported yet.
    pub(crate) fn recall_at_exit(&mut self, site: usize, lease: LeaseId, outcome: &Outcome) {
        let may_recall = self.sites[site].log.latest().version >= ClusterVersion::RECALLS;
        if self.healing || !may_recall || !outcome.is_own() {
            return;
        }
        let Some(ctl) = self.sites[site].log.leader else { return };
        let leader = CtlRef { site, ctl };
        let at = self.wall(self.machine_of(leader));
        let reason = RecallReason::Operator;
        let recall = RecallGuests {
            reason,
            stopped: vec![lease],
            ending: Vec::new(),
            nodes: Vec::new(),
            job: None,
            at,
        };
        self.propose(leader, Command::RecallGuests(recall));
    }

    /// Lets a recall coincide with a cut, a change of leader or a departure.
    pub(crate) fn disturb_recall(&mut self, site: usize, home: &SiteId) {
        let Some(other) = self.sites.iter().position(|it| it.name == *home) else { return };
        if self.healing {
            return;
        }
        if self.rng_recalls.chance(250) {
            let span = self.rng_recalls.range(2_000, self.knobs.terms.loan_term.0.max(2_000) * 2);
            self.cut(self.controllers_of(site), self.controllers_of(other), span);
        }
        if self.rng_recalls.chance(250) {
            self.schedule_in(1, Event::Operate { site, operation: Operation::Depose });
        }
        if self.rng_recalls.chance(150) {
            self.schedule_in(
                0,
                Event::Operate { site, operation: Operation::Leave { peer: other } },
            );
        }
    }

    pub(super) fn leave_peer(&mut self, site: usize, peer: usize) {
        let peer = self.sites[peer].name.clone();
        let command = SetPeering { peer, stage: PeeringStage::Leaving, deadline: None };
        self.propose_at_leader(site, Command::SetPeering(command));
    }

    /// Corrects a wrong country. False if the site has the right one.
    pub(crate) fn restore_country(&mut self, site: usize) -> bool {
        let country = self.sites[site].country;
        let stated = self.sites[site].log.latest().site.as_ref().map(|spec| spec.country);
        let is_wrong = stated.is_some_and(|stated| stated != country);
        if is_wrong {
            self.propose_at_leader(site, Command::SetCountry(SetCountry { country }));
        }
        is_wrong
    }

    pub(super) fn change_lending(&mut self, site: usize) {
        let state = self.sites[site].log.latest().clone();
        let leader =
            self.sites[site].log.leader.filter(|_| state.version >= ClusterVersion::RECALLS);
        let Some(ctl) = leader else { return };
        let at = CtlRef { site, ctl };
        let wall = self.wall(self.machine_of(at));
        let peer = self.rng_recalls.index(self.sites.len());
        let name = self.sites[peer].name.clone();
        let has_left =
            self.sites[peer].log.latest().former_peers.iter().any(|it| state.is_own(&it.site));
        if has_left && state.former_peers.iter().any(|it| it.site == name) {
            self.operate(site, Operation::Join { peer });
            return self.operate(peer, Operation::Join { peer: site });
        }
        if self.restore_country(site) {
            return;
        }
        if state.version >= ClusterVersion::V35 && !self.healing && self.rng_recalls.chance(60) {
            let soon = self.rng_recalls.skewed(1, 10_000);
            self.schedule_in(soon, Event::Operate { site, operation: Operation::Lend });
            let country = names::country(WRONG_COUNTRY);
            self.propose(at, Command::SetCountry(SetCountry { country }));
            return;
        }
        let rng = &mut self.rng_recalls;
        let has_guests = state.leases.values().any(|lease| lease.home == name && peer != site);
        let command = match rng.below(10) {
            0..=2 => draw_rule(rng, &state, wall),
            3..=7 => Some(draw_recall(rng, &state, wall)),
            _ => draw_stage(rng, &state, name, has_guests, wall),
        };
        if let Some(command) = command {
            self.propose(at, command);
        }
    }
}

/// Changes the terms of a rule, and sometimes its limit.
fn draw_rule(rng: &mut Rng, state: &State, at: Timestamp) -> Option<Command> {
    let rules = &state.site.as_ref()?.lend;
    let before = rules.get(rng.index(rules.len().max(1)))?;
    let terms = LendTerms {
        notice: rng.chance(850).then(|| Millis(rng.range(300, 4_000))),
        min_run: Millis(if rng.chance(300) { rng.range(1, 5_000) } else { 0 }),
        weight: u32::try_from(rng.range(1, 4)).ok()?,
    };
    let gpus_max = if rng.chance(300) { GpuCount(4 << rng.below(4)) } else { before.gpus_max };
    let rule = Some(LendRule { gpus_max, terms: Some(terms), ..before.clone() });
    let LendRule { to, class, .. } = before.clone();
    Some(Command::SetLendRule(SetLendRule { to, class, rule, checkpoints: Vec::new(), at }))
}

/// Names any leases for any reason, as a leader with an old state might. The log has to check them.
fn draw_recall(rng: &mut Rng, state: &State, at: Timestamp) -> Command {
    let stopped = state.leases.keys().copied().filter(|_| rng.chance(500)).collect();
    let reason = if rng.chance(200) { RecallReason::Drain } else { RecallReason::OwnJob };
    let reason = if rng.chance(400) { RecallReason::Operator } else { reason };
    let is_partial = state.version >= ClusterVersion::ELASTIC;
    let nodes = state.nodes.keys().filter(|_| is_partial && rng.chance(300)).cloned().collect();
    Command::RecallGuests(RecallGuests {
        reason,
        stopped,
        ending: Vec::new(),
        nodes,
        job: None,
        at,
    })
}

fn draw_stage(
    rng: &mut Rng,
    state: &State,
    peer: SiteId,
    has_guests: bool,
    at: Timestamp,
) -> Option<Command> {
    let stages =
        [PeeringStage::Paused, PeeringStage::Paused, PeeringStage::Draining, PeeringStage::Leaving];
    let stage = if state.peering(&peer).stage == PeeringStage::Active {
        rng.chance(if has_guests { 300 } else { 50 }).then(|| stages[rng.index(stages.len())])?
    } else {
        PeeringStage::Active
    };
    let deadline = rng.chance(600).then(|| Timestamp(at.0 + rng.range(0, 4_000)));
    Some(Command::SetPeering(SetPeering { peer, stage, deadline }))
}
