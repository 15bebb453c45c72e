//! A mix of exclusive, reserved, fractional, elastic and spilled jobs under hard budgets, across the
//! end of a month.

use federation_core::{Command, SetBudget};
use specs::job::JobSpec;
use specs::random::Rng;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::usage::{BudgetChange, TimeSpan};
use specs::version::ClusterVersion;

use super::accounts;
use crate::machine::clock::Time;
use crate::world::billing::CLOCK_JUMP;
use crate::world::elastic::ENDLESS_COMMAND;
use crate::world::setup::raise_to;
use crate::world::{Event, World};

const TICK: Millis = Millis(100);
const GPU_SECOND: u64 = 1_000_000;
/// The chance in a tick, in thousandths, that an operator raises a spent budget.
const RAISES: u64 = 6;

impl World {
    /// Some of the first site's peers keep the previous version. All wall clocks agree.
    pub(crate) fn enable_billing(&mut self, seed: u64) {
        let mut rng = Rng::of(seed, "billing");
        let mut upgrades = Rng::of(seed, "endpoints");
        for site in 0..self.sites.len() {
            raise_to(self, site, ClusterVersion::KEY_ROTATION);
            if site > 0 && rng.chance(150) {
                continue;
            }
            raise_to(self, site, ClusterVersion::BILLING);
            if upgrades.chance(600) {
                raise_to(self, site, ClusterVersion::ENDPOINTS);
            }
            let change = BudgetChange {
                gpu_micros: Some(rng.skewed(10, 300) * GPU_SECOND),
                is_monthly: Some(false),
                is_hard: Some(true),
                ..BudgetChange::default()
            };
            self.append_directly(site, set_budget(change));
        }
        self.enable_repairs(seed);
        self.enable_elastic_jobs(seed);
        let until_midnight = Millis(rng.range(15_000, 50_000));
        for machine in &mut self.machines {
            machine.clock.set_before_month_end(until_midnight);
        }
        self.oracle.billing.month.span = TimeSpan::month_of(self.common_wall());
        // A jump would end all reservations.
        if self.knobs.reservations.is_none() {
            self.oracle.billing.jumps_at = Some(Time(rng.range(15_000, 55_000)));
        }
        self.schedule_in(TICK.0, Event::Bill);
    }

    pub(crate) fn common_wall(&self) -> Timestamp {
        self.machines[0].clock.wall(self.now)
    }

    pub(super) fn draw_in_billing_world(&mut self, site: usize) -> JobSpec {
        let mut spec = self.draw_in_elastic_world(site);
        let rng = &mut self.rng_work;
        spec.needs.0.exclusive = rng.chance(250);
        if spec.nodes == 1 && rng.chance(400) {
            spec.gpus_per_node = GpuCount(1);
            spec.needs.0.gpu_milli = rng.pick(&[250, 300, 500]);
        } else if rng.chance(250) {
            spec.placement.spill = true;
            spec.placement.sites = vec![self.sites[usize::from(site == 0)].name.clone()];
            spec.needs.0.cpu_milli = 0;
            spec.needs.0.memory_mib = 0;
        }
        if rng.chance(250) {
            spec.command = vec![ENDLESS_COMMAND.into()];
            spec.time_limit = Millis::ZERO;
        }
        let reservations = &self.sites[site].log.latest().reservations;
        if let Some(reservation) = reservations.values().find(|_| rng.chance(500)) {
            spec.account = Some(reservation.account.clone());
        }
        self.note(|_| format!("that job has {:?} for {:?}", spec.needs, spec.account));
        spec
    }

    pub(crate) fn tick_billing(&mut self) {
        self.schedule_in(TICK.0, Event::Bill);
        if self.oracle.billing.jumps_at.is_some_and(|at| at <= self.now) {
            self.jump_wall_clocks();
        }
        for site in 0..self.sites.len() {
            self.count_unused(site);
            self.check_overdraft(site);
            self.raise_budget(site);
        }
    }

    /// Only the first call has an effect.
    pub(crate) fn jump_wall_clocks(&mut self) {
        if std::mem::replace(&mut self.oracle.billing.has_jumped, true) {
            return;
        }
        self.note(|_| "the wall clocks jump".into());
        for machine in &mut self.machines {
            machine.clock.advance_wall(CLOCK_JUMP);
        }
    }

    /// Some raises are smaller than the excess. The one after the faults suffices for all jobs.
    fn raise_budget(&mut self, site: usize) {
        let state = self.sites[site].log.latest();
        let Some(budget) = state.budgets.get(&accounts::with_budget()) else { return };
        if budget.stopped_at.is_none() || !(self.healing || self.rng_queue.chance(RAISES)) {
            return;
        }
        let seconds = if self.healing { 1_000_000 } else { self.rng_queue.range(1, 80) };
        let gpu_micros = budget.gpu_micros.map(|limit| limit + seconds * GPU_SECOND);
        let change = BudgetChange { gpu_micros, ..BudgetChange::default() };
        self.propose_at_leader(site, set_budget(change));
    }
}

/// The budget counts from before the run.
fn set_budget(change: BudgetChange) -> Command {
    Command::SetBudget(SetBudget { account: accounts::with_budget(), change, at: Timestamp(1) })
}
