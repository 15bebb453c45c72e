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
//! controller. Time advances in ticks.
//!
//! Deliberately absent: elections and clock drift (the main world has them), and signatures.

pub(crate) mod agents;
mod faults;
pub(crate) mod lists;
pub(crate) mod model;
mod network;
mod peers;
pub(crate) mod rights;
pub(crate) mod site;
mod users;

use std::collections::BTreeMap;

use federation_core::AuditRecord;
use specs::id::{JobId, KeyId};
use specs::unit::{Instant, Millis, Timestamp};

use crate::invariant::BrokenProperties;
use crate::invariant::access::{convergence, rollback};
use crate::run::Run;
use crate::world::Violation;
use crate::world::coverage::Coverage;
use crate::world::rng::Rng;
use agents::Agent;
use faults::Backup;
use model::{AccessModel, KnownLosses, Loss};
use network::Transit;
use site::SingleSite;

/// The site that has the users and suffers the faults.
pub(crate) const MAIN: usize = 0;
/// Its peer. The two lend GPUs to each other.
pub(crate) const PEER: usize = 1;

const TICK: Millis = Millis(100);
/// Agents and hosts report at this interval.
const REPORT_INTERVAL: Millis = Millis(700);
/// Leaders poll at this interval.
const POLL_INTERVAL: Millis = Millis(300);
const FAULTS_END: Instant = Instant(60_000);
/// By this time all delayed messages have arrived.
const NETWORK_CALM: Instant = Instant(FAULTS_END.0 + 8_000);
const RECOVERY_DEADLINE: Instant = Instant(FAULTS_END.0 + 300_000);
const WALL_CLOCK_START: Timestamp = Timestamp(1_800_000_000_000);

pub(crate) struct AccessWorld {
    pub(crate) now: Instant,
    pub(crate) wall: Timestamp,
    rng: Rng,
    last_id: u64,
    pub(crate) sites: Vec<SingleSite>,
    /// Every machine that was ever enrolled. A removed one keeps running.
    pub(crate) agents: Vec<Agent>,
    transit: Transit,
    /// Every key that a user ever had, and every login token.
    pub(crate) user_keys: Vec<KeyId>,
    login_tokens: Vec<KeyId>,
    /// The key of the administrator that the controller's directory has created.
    admin_key: KeyId,
    /// The account of each job of the main site, as an index into [`rights::ACCOUNTS`].
    job_accounts: BTreeMap<JobId, usize>,
    /// The rights that the main site may grant. It is restored together with the site.
    pub(crate) model: AccessModel,
    /// Every loss of rights, in the order of real time. It is never restored.
    pub(crate) losses: Vec<Loss>,
    /// The losses that the peer has received with its list.
    pub(crate) peer_losses: KnownLosses,
    /// The main site's audit log.
    pub(crate) audit: Vec<AuditRecord>,
    backups: Vec<Backup>,
    pub(crate) rollback: rollback::RollbackTruth,
    pub(crate) coverage: Coverage,
    violation: Option<Violation>,
    faults: u64,
    events: u64,
    hash: u64,
    trace: Option<Vec<String>>,
}

/// Runs only the world of access control for one seed.
#[must_use]
pub fn run_access(seed: u64, with_trace: bool) -> Run {
    let mut world = AccessWorld::new(seed, with_trace);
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
    fn new(seed: u64, with_trace: bool) -> Self {
        Self {
            now: Instant(0),
            wall: WALL_CLOCK_START,
            rng: Rng::of(seed, "access control"),
            last_id: 0,
            sites: Vec::new(),
            agents: Vec::new(),
            transit: Transit::default(),
            user_keys: Vec::new(),
            login_tokens: Vec::new(),
            admin_key: KeyId(0),
            job_accounts: BTreeMap::new(),
            model: AccessModel::default(),
            losses: Vec::new(),
            peer_losses: KnownLosses::new(),
            audit: Vec::new(),
            backups: Vec::new(),
            rollback: rollback::RollbackTruth::default(),
            coverage: Coverage::default(),
            violation: None,
            faults: 0,
            events: 0,
            hash: 0,
            trace: with_trace.then(Vec::new),
        }
    }

    fn tick(&mut self) {
        self.now = self.now.after(TICK);
        self.wall = Timestamp(self.wall.0 + TICK.0);
        // Deadlines come first: a supervisor enforces them without its agent.
        for agent in 0..self.agents.len() {
            self.run_agent(agent);
        }
        if self.has_faults() {
            self.inject_faults();
            self.run_users();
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
        self.deliver_due();
        self.violate_all(rollback::on_tick(self));
    }

    fn has_faults(&self) -> bool {
        self.now < FAULTS_END
    }

    fn has_recovered(&mut self) -> bool {
        if self.now < NETWORK_CALM || !self.now.0.is_multiple_of(REPORT_INTERVAL.0) {
            return false;
        }
        let pending = convergence::pending(self);
        if pending.is_empty() {
            self.check_final_state();
            return true;
        }
        if self.now >= RECOVERY_DEADLINE {
            self.violate_all(pending);
        }
        false
    }

    /// A number that no key, job, token or incarnation has had. It grows with real time.
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn next_key(&mut self) -> KeyId {
        KeyId(self.next_id().into())
    }

    fn note(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!(
                "access {}.{:03}  {}",
                self.now.0 / 1_000,
                self.now.0 % 1_000,
                line()
            ));
        }
    }

    /// Records the violations. Only the first one of a run is reported.
    fn violate_all(&mut self, found: BrokenProperties) {
        for (property, detail) in found {
            self.note(|| format!("VIOLATION {property}: {detail}"));
            self.violation.get_or_insert(Violation { property, detail, at_millis: self.now.0 });
        }
    }
}

/// Parses a name that the simulator has chosen.
fn name<T: std::str::FromStr>(text: &str) -> T {
    text.parse().ok().expect("a constant that keeps the rules of names")
}
