//! Partitions, and the three ways in which the main site's controller starts again: from its own
//! disk, from a snapshot of that disk, and from a backup.

use federation_core::{RestorePlan, State, adopt_authority, restore};
use specs::unit::{Millis, Timestamp};

use super::world::backup::Backup;
use super::world::model::Admission;
use super::world::site::SingleSite;
use super::world::transit::Holder;
use super::world::{AccessWorld, MAIN, PEER};
use crate::invariant::access::revocations;
use crate::invariant::agreed_state;
use crate::world::coverage::Mark;
use crate::world::names::name;

/// The chances of each fault in a tick, in thousandths.
const CUTS: u64 = 12;
const BACKUPS: u64 = 20;
const RESTARTS: u64 = 2;
const RESTORES: u64 = 2;
const ROLLBACKS: u64 = 2;
/// Longer than a recovery, so that some lists arrive after it.
const CUT_MAX: Millis = Millis(35_000);
/// The wall-clock time that a restore or a rollback takes. Eras are counted in minutes.
pub(super) const REPAIR_TIME: Millis = Millis(180_000);
/// The bits of a revision below its era.
const ERA_SHIFT: u32 = 36;

impl AccessWorld {
    pub(super) fn inject_faults(&mut self) {
        if self.rng.chance(CUTS) {
            self.cut_link();
        }
        if self.backups.is_empty() || self.rng.chance(BACKUPS) {
            self.back_up();
        }
        if self.rng.chance(RESTARTS) {
            self.restart_from_disk();
        } else if self.rng.chance(RESTORES) {
            self.restore_backup();
        } else if self.rng.chance(ROLLBACKS) {
            self.roll_back();
        }
    }

    /// Follows the manual: the operator restarts a controller that was rolled back, and whose only
    /// witness was not the first machine to report under its name.
    pub(super) fn handle_revision_alarm(&mut self, site: usize) {
        if site == MAIN && !self.has_faults() && self.rollback.is_rolled_back {
            self.restart_from_disk();
        }
    }

    pub(super) fn restart_from_disk(&mut self) {
        self.note(|| "the controller restarts".into());
        self.restart(self.sites[MAIN].state.clone(), self.sites[MAIN].term + 1);
    }

    fn cut_link(&mut self) {
        let index = self.rng.index(self.agents.len() + 1);
        let holder = if index < self.agents.len() { Holder::Agent(index) } else { Holder::Peer };
        let span = Millis(self.rng.skewed(500, CUT_MAX.0));
        self.note(|| format!("{holder:?} is cut off for {} ms", span.0));
        self.faults += 1;
        self.transit.cut(holder, self.now.after(span));
    }

    fn back_up(&mut self) {
        self.backups.push(Backup {
            state: self.sites[MAIN].state.clone(),
            term: self.sites[MAIN].term,
            audit: self.audit.clone(),
            usage: self.usage[MAIN].clone(),
            model: self.model.clone(),
            admin_key: self.admin_key,
        });
    }

    fn restore_backup(&mut self) {
        let index = self.rng.index(self.backups.len());
        let backup = self.return_to(index);
        self.note(|| format!("the site is restored from {}", backup.state.revision));
        self.coverage.mark(Mark::SitesRestored);
        let plan = RestorePlan { at: self.wall, address: "0:1".into(), request: name("restore") };
        let (mut state, _) = restore(&backup.state, &plan);
        self.restore_keys(&mut state);
        self.violate_all(agreed_state::check(&state));
        self.restart(state, 1);
        self.rollback.begin_recovery(self.now);
        self.model.begin_recovery(Admission::NewAdmin(None));
        self.violate_all(revocations::check(self));
        self.create_admin();
    }

    /// Mostly uses the lost controller's keys, and otherwise a copy that is as old as the backup.
    fn restore_keys(&mut self, state: &mut State) {
        if self.has_rotated_since(state) {
            if !self.rotation.has_thief && self.rng.one_in(2) {
                return self.coverage.mark(Mark::RotationsLost);
            }
            self.coverage.mark(Mark::RotationsAdopted);
        }
        let keys = &self.sites[MAIN].state.authority;
        let former: Vec<_> = keys.former.iter().map(|key| key.ca.clone()).collect();
        adopt_authority(state, &keys.chain, &former);
    }

    fn has_rotated_since(&self, state: &State) -> bool {
        state.authority.former.len() < self.sites[MAIN].state.authority.former.len()
    }

    fn roll_back(&mut self) {
        let index = self.rng.index(self.backups.len());
        if self.has_rotated_since(&self.backups[index].state) {
            if self.rotation.has_thief {
                return;
            }
            self.coverage.mark(Mark::RotationsLost);
        }
        let backup = self.return_to(index);
        // Until the rollback is noticed, revisions are issued a second time. Lists order their
        // entries by revision, so later copies of the disk cannot be used any more.
        self.backups.truncate(index + 1);
        self.note(|| format!("the controller is rolled back to {}", backup.state.revision));
        self.coverage.mark(Mark::ControllersRolledBack);
        self.restart(backup.state, backup.term + 1);
        self.rollback.begin_rollback();
    }

    /// Returns all but the site's state to the time of a backup.
    fn return_to(&mut self, index: usize) -> Backup {
        let backup = self.backups[index].clone();
        let loses_close = backup.state.closes != self.sites[MAIN].state.closes;
        self.coverage.add(Mark::ClosesLost, loses_close.into());
        // A recovery that a thief has caused begins an era that is ahead of the clock.
        let era = self.sites[MAIN].state.revision.0 >> ERA_SHIFT;
        self.wall = self.wall.max(Timestamp(era * 60_000)).after(REPAIR_TIME);
        self.audit.clone_from(&backup.audit);
        self.usage[MAIN].clone_from(&backup.usage);
        self.model.clone_from(&backup.model);
        self.admin_key = backup.admin_key;
        backup
    }

    fn restart(&mut self, state: State, term: u64) {
        self.faults += 1;
        self.transit.close_connections();
        self.sites[PEER].is_proposing = false;
        self.sites[MAIN] = SingleSite::start(self.now, state, term);
        self.rollback.handle_restart();
    }
}
