//! The setup step of a process. The tasks of a gang start on the leader's order, after the step has
//! succeeded on all nodes.

use specs::id::LeaseId;
use specs::job::setup::SetupPhase;
use specs::unit::Millis;
use specs::wire::agent::{Cause, Outcome};
use specs::wire::failure::AttemptActivity;

use super::supervisor::FOR_EVER;
use crate::invariant::data::setup_barrier;
use crate::world::coverage::Mark;
use crate::world::data::SetupRun;
use crate::world::process::Next;
use crate::world::{NodeRef, World};

impl World {
    pub(super) fn begin_setup(&mut self, at: NodeRef, lease: LeaseId) {
        let process = self.node_mut(at).processes.get_mut(&lease);
        let Some(process) = process.filter(|it| it.spec.setup.is_some()) else { return };
        let tasks_run_for = std::mem::replace(&mut process.runs_for, FOR_EVER);
        let may_start_tasks = process.spec.nodes == 1;
        let ends_at = self.now.after(Millis(self.data.rng.range(100, 4_000)));
        let setup =
            SetupRun { phase: SetupPhase::Running, ends_at, may_start_tasks, tasks_run_for };
        self.data.setups.insert((at, lease), setup);
    }

    pub(super) fn allow_tasks(&mut self, at: NodeRef, lease: LeaseId) {
        if let Some(setup) = self.data.setups.get_mut(&(at, lease)) {
            setup.may_start_tasks = true;
        }
    }

    pub(crate) fn advance_setup(&mut self, at: NodeRef, lease: LeaseId, setup: SetupRun) {
        let Some(process) = self.node(at).processes.get(&lease) else {
            self.data.setups.remove(&(at, lease));
            return;
        };
        let is_running =
            process.frozen.is_none() && matches!(process.next, Next::Exit | Next::Limit);
        if !is_running || self.now < setup.ends_at {
            return;
        }
        match setup.phase {
            SetupPhase::Running if self.data.rng.chance(70) => {
                self.mark(Mark::SetupsFailed);
                self.end_process(at, lease, Outcome::exited(1, 0).by(Cause::Setup));
            }
            SetupPhase::Running => {
                self.note(|world| format!("{} has set up {lease}", world.node_name(at)));
                *self.data.oracle.set_up_nodes.entry((at.site, lease)).or_default() += 1;
                self.data
                    .setups
                    .insert((at, lease), SetupRun { phase: SetupPhase::Waiting, ..setup });
            }
            SetupPhase::Waiting if setup.may_start_tasks => {
                self.start_tasks(at, lease, setup.tasks_run_for)
            }
            SetupPhase::Waiting => {}
        }
    }

    fn start_tasks(&mut self, at: NodeRef, lease: LeaseId, run_for: Millis) {
        self.data.setups.remove(&(at, lease));
        let now = self.now;
        let Some(process) = self.node_mut(at).processes.get_mut(&lease) else { return };
        process.runs_for = now.since(process.spawned_at).plus(run_for);
        let nodes = process.spec.nodes;
        self.coverage.add(Mark::SetupBarriersPassed, u64::from(nodes > 1));
        self.violate_all(setup_barrier::on_tasks_start(self, at, lease, nodes));
        self.turn_to_end(at, lease);
    }

    pub(super) fn setup_activity(&self, at: NodeRef) -> Vec<AttemptActivity> {
        let processes = self.node(at).processes.iter();
        let started = processes.filter(|(_, it)| it.is_alive() && it.spec.setup.is_some());
        let activity = started.map(|(lease, process)| AttemptActivity {
            lease: *lease,
            since_start: self.now.since(process.spawned_at),
            since_output: None,
            since_touch: None,
            since_checkpoint: None,
            setup: self.data.setups.get(&(at, *lease)).map(|setup| setup.phase),
        });
        activity.collect()
    }
}
