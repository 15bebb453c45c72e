//! Hardware Xids that leave their GPU in service: while a process runs, or just after it has failed.

use gpu_agent_core::xid::DriverEvent;
use specs::id::{GpuIndex, LeaseId};
use specs::unit::Millis;
use specs::version::ClusterVersion;

use crate::machine::clock::Time;
use crate::world::coverage::Mark;
use crate::world::{Event, NodeRef, Notice, World};

const CONTAINED_ECC_ERROR: u32 = 94;
/// The longest delay of the driver's report.
const DELAY_MAX: Millis = Millis(1_500);

impl World {
    pub(crate) fn monitor_gpus(&mut self, at: NodeRef, lease: LeaseId, gpus: &[GpuIndex]) {
        if !self.blames_gpus(at) {
            return;
        }
        let node = self.node_mut(at);
        let Some(runner) = &mut node.runner else { return };
        runner.gpu_faults().add(lease, gpus, node.gpu_faults.get(&lease).cloned());
    }

    /// A new agent process monitors the adopted attempts, and reads the stored faults.
    pub(crate) fn load_gpu_faults(&mut self, at: NodeRef) {
        for (lease, process) in self.node(at).processes.clone() {
            self.monitor_gpus(at, lease, &process.gpus);
        }
        let now = self.clock(self.node(at).machine);
        let node = self.node_mut(at);
        let Some(runner) = &mut node.runner else { return };
        for (lease, fault) in &node.gpu_faults {
            let Some(outcome) = node.durable.get(lease).and_then(|it| it.outcome.as_ref()) else {
                continue;
            };
            runner.gpu_faults().add(*lease, &[fault.gpu], Some(fault.clone()));
            runner.gpu_faults().handle_end(now, *lease, outcome);
        }
    }

    /// Sometimes schedules an Xid for a process that starts or fails now.
    pub(crate) fn draw_xid(&mut self, at: NodeRef, lease: LeaseId, has_failed: bool) {
        let at_start = if self.knobs.has_elastic_jobs { 25 } else { 100 };
        let permille = if has_failed { 400 } else { at_start };
        if self.healing || !self.blames_gpus(at) || !self.rng_health.chance(permille) {
            return;
        }
        let node = self.node(at);
        let Some(&gpu) = node.processes.get(&lease).and_then(|it| it.gpus.last()) else { return };
        let generation = node.generation;
        let notice =
            Notice::Xid { gpu, counts_until: has_failed.then(|| self.now.after(DELAY_MAX)) };
        let delay = self.rng_health.skewed(1, DELAY_MAX.0);
        self.schedule_in(delay, Event::Notice { at, generation, lease, notice });
    }

    pub(crate) fn read_xid(
        &mut self,
        at: NodeRef,
        lease: LeaseId,
        gpu: GpuIndex,
        counts_until: Option<Time>,
    ) {
        let now = self.clock(self.node(at).machine);
        let node = self.node_mut(at);
        let Some(runner) = &mut node.runner else { return };
        for fault in
            runner.gpu_faults().handle_event(now, gpu, DriverEvent::of(CONTAINED_ECC_ERROR))
        {
            node.gpu_faults.insert(fault.lease, fault);
        }
        if node.processes.contains_key(&lease)
            || counts_until.is_some_and(|until| self.now <= until)
        {
            self.oracle.xids.insert((at, lease));
            self.mark(Mark::XidsOnAttempts);
        }
    }

    fn blames_gpus(&self, at: NodeRef) -> bool {
        self.sites[at.site].log.latest().version >= ClusterVersion::REPAIRS
    }
}
