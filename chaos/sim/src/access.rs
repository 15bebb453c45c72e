//! A second, smaller world for every seed: users, removals, revocation lists, restores and
//! rollbacks. The main world cannot hold these, because its properties assume that no committed
//! entry is ever lost.
//!
//! ```text
//!   users ─▶ envelopes, delayed ─▶ site ◀─ reports, orders, lists ─▶ its agents, its peer
//!                                   ▲
//!                 restarts, restores from backups, rollbacks to snapshots
//! ```
//!
//! It drives the real `apply`, `restore`, `Leader`, `Runner` and `HeldList`. Each site has one
//! controller. Time advances in ticks. One seed in three has single sign-on. A second run, at a
//! later site version, adds key rotations, several providers and users' own tokens.
//!
//! Deliberately absent: elections and clock drift (the main world has them), cryptography, and the
//! transfer of a key between controllers (the suite `key-rotation` has them).

mod agents;
mod faults;
mod lists;
mod model_updates;
mod network;
mod own_tokens;
mod peers;
mod providers;
mod rotations;
mod sign_on;
mod site;
mod stolen_key;
mod usage;
mod users;
pub(crate) mod world;

use specs::unit::{Instant, Millis, Timestamp};

use crate::invariant::access::{convergence, groups, rollback, settlement, site_keys, tokens};
use crate::run::Run;
use world::{AccessWorld, FAULTS_END, MAIN, PEER, REPORT_INTERVAL};

const TICK: Millis = Millis(100);
/// Leaders poll at this interval.
const POLL_INTERVAL: Millis = Millis(300);
/// By this time all delayed messages have arrived.
const NETWORK_CALM: Instant = Instant(FAULTS_END.0 + 8_000);
const RECOVERY_DEADLINE: Instant = Instant(FAULTS_END.0 + 300_000);

/// Runs only the world of access control for one seed.
#[must_use]
pub fn run_access(seed: u64, with_trace: bool) -> Run {
    let mut run = run_users(seed, with_trace);
    if run.violation.is_none() {
        run.append(run_rotations(seed, with_trace));
    }
    run
}

/// Runs that world at the site versions before key rotations.
pub(crate) fn run_users(seed: u64, with_trace: bool) -> Run {
    run_world(seed, AccessWorld::new(seed, with_trace))
}

/// Runs that world with key rotations, and with rights and tokens that end.
pub(crate) fn run_rotations(seed: u64, with_trace: bool) -> Run {
    let mut world = AccessWorld { has_rotations: true, ..AccessWorld::new(seed, with_trace) };
    world.sign_on.is_enabled = true;
    world.rotation.has_thief = world.rng.one_in(2);
    run_world(seed, world)
}

/// Runs that world with sites that sign usage records, and recover them after a restore.
pub(crate) fn run_restored_usage(seed: u64, with_trace: bool) -> Run {
    run_world(seed, AccessWorld { has_usage: true, ..AccessWorld::new(seed, with_trace) })
}

/// Runs that world across the end of a month, which its sites close.
pub(crate) fn run_restored_closes(seed: u64, with_trace: bool) -> Run {
    let mut world = AccessWorld { has_rotations: true, ..AccessWorld::new(seed, with_trace) };
    world.sign_on.is_enabled = true;
    world.watch_month();
    run_world(seed, world)
}

fn run_world(seed: u64, mut world: AccessWorld) -> Run {
    world.found_sites();
    while world.violation.is_none() && !world.has_recovered() {
        world.tick();
    }
    Run {
        seed,
        hash: world.hash,
        violation: world.violation,
        coverage: world.coverage,
        faults: world.faults,
        events: world.events,
        simulated: world.now.since(Instant(0)),
        trace: world.trace.unwrap_or_default(),
    }
}

impl AccessWorld {
    fn tick(&mut self) {
        self.now = self.now.after(TICK);
        self.wall = Timestamp(self.wall.0 + TICK.0);
        // Deadlines come first: a supervisor enforces them without its agent.
        for agent in 0..self.agents.len() {
            self.run_agent(agent);
        }
        if self.has_faults() {
            self.pass_month_end();
            self.inject_faults();
            self.run_users();
            self.run_sign_on();
        }
        if self.has_rotations {
            self.run_rotation();
            self.run_thief();
            self.run_tokens();
        }
        if self.has_rotations && self.now.0.is_multiple_of(REPORT_INTERVAL.0) {
            self.count_overdue_members();
            self.violate_all(groups::check(self));
            self.violate_all(tokens::check(self));
            self.violate_all(site_keys::check(self));
        }
        if self.now == FAULTS_END {
            self.enrol_spare_node();
        }
        for site in [MAIN, PEER] {
            if self.now.0.is_multiple_of(POLL_INTERVAL.0) {
                self.poll_leader(site);
            }
            if self.now.0.is_multiple_of(REPORT_INTERVAL.0) {
                self.report_to_home(site);
            }
        }
        self.fetch_batches();
        self.deliver_due();
        self.violate_all(rollback::on_tick(self));
    }

    fn has_recovered(&mut self) -> bool {
        if self.now < NETWORK_CALM || !self.now.0.is_multiple_of(REPORT_INTERVAL.0) {
            return false;
        }
        let mut pending = site_keys::pending(self);
        pending.extend(convergence::pending(self));
        pending.extend(settlement::pending(self));
        if pending.is_empty() {
            self.check_final_state();
            return true;
        }
        if self.now >= RECOVERY_DEADLINE {
            self.violate_all(pending);
        }
        false
    }
}
