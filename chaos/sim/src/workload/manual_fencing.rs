//! Operators power off silent machines and declare them fenced later, when they may be up again.

use federation_core::{Command, FenceNode};
use specs::id::Revision;
use specs::unit::Millis;

use crate::world::client::Operation;
use crate::world::coverage::Mark;
use crate::world::{CtlRef, Event, NodeRef, World};

/// The share of runs with manual fencing, in thousandths of the runs whose version supports it.
const WORLDS: u64 = 400;

impl World {
    pub(crate) fn plan_fences(&mut self) {
        if !self.knobs.records_causes || !self.rng_fences.chance(WORLDS) {
            return;
        }
        for _ in 0..self.rng_fences.range(4, 16) {
            let site = self.rng_fences.index(self.sites.len());
            let at = self.rng_fences.range(2_000, self.knobs.heal_at.0);
            self.schedule_in(at, Event::Operate { site, operation: Operation::SwitchOff });
        }
    }

    /// Powers off a random suspected node.
    pub(crate) fn switch_off(&mut self, site: usize) {
        let state = self.sites[site].log.latest();
        let nodes = self.sites[site].nodes.iter().enumerate();
        let silent: Vec<(usize, Revision)> = nodes
            .filter(|(_, it)| !self.is_suspended(it.machine))
            .filter_map(|(nth, it)| Some((nth, state.nodes.get(&it.id)?.suspicion?)))
            .collect();
        let Some(&(node, suspicion)) = silent.get(self.rng_fences.index(silent.len().max(1)))
        else {
            return;
        };
        let down = self.rng_fences.skewed(200, 8_000);
        self.lose_power(NodeRef { site, node }, Millis(down));
        let delay = self.rng_fences.skewed(1, 8_000);
        let operation = Operation::DeclareFenced { node, suspicion };
        self.schedule_in(delay, Event::Operate { site, operation });
    }

    pub(crate) fn declare_fenced(&mut self, site: usize, node: usize, suspicion: Revision) {
        let Some(ctl) = self.sites[site].log.leader else { return };
        let at = CtlRef { site, ctl };
        let wall = self.wall(self.machine_of(at));
        let node = self.sites[site].nodes[node].id.clone();
        self.mark(Mark::NodesFenced);
        self.propose(at, Command::FenceNode(FenceNode { node, suspicion, at: wall }));
    }
}
