//! GPUs fail, are detected, repaired, uncordoned by an operator, and burnt in again. The state
//! machine is the real agent's. A burn-in detects the true condition of its GPU.

use std::collections::BTreeSet;

use federation_core::{Command, CordonGpu, RequestBurnIns};
use gpu_agent_core::burn_in::measured::Compared;
use gpu_agent_core::health::{BurnIn, Evidence, Health, PROOF_SPAN};
use specs::codec::{Blob, Message};
use specs::gpu::measure::{ComparisonGroup, Digests, MEMORY};
use specs::gpu::{BurnInTier, GpuReport, GpuState, HealthProof, SignedProof};
use specs::id::GpuIndex;
use specs::unit::Millis;
use specs::wire::agent::NodeReport;

use crate::invariant::burn_ins;
use crate::workload::proofs::OLD;
use crate::world::coverage::Mark;
use crate::world::oracle::Burning;
use crate::world::{self, Event, NodeRef, World};

/// How long a resumed agent may need to catch up on overdue work.
const AWAKE: Millis = Millis(5_000);
/// Mean interval between an operator's burn-in requests, in milliseconds.
const REQUEST_EVERY: u64 = 6_000;
/// Mean interval between GPU failures, in milliseconds.
const FAIL_EVERY: u64 = 9_000;

/// Reduces a report to what an agent of a release without permits would send.
pub(crate) fn forget_permits(report: &mut NodeReport) {
    report.supports_permits = false;
    for gpu in &mut report.health {
        (gpu.due, gpu.last, gpu.passed, gpu.earlier) = (None, None, None, None);
    }
}

fn is_quarantined(state: GpuState) -> bool {
    matches!(state, GpuState::Quarantined | GpuState::Rma)
}

fn reports_bad(reports: &[GpuReport], gpu: GpuIndex) -> bool {
    reports.iter().any(|it| it.health.index == gpu && is_quarantined(it.health.state))
}

impl World {
    /// A new incarnation may have lost the stored health records. A resumed one always has them.
    pub(crate) fn load_health(&mut self, at: NodeRef, is_resumed: bool) {
        let machine = self.node(at).machine;
        let now = self.clock(machine);
        let wall = self.wall(machine);
        let keeps = self.rng_health.chance(700) || is_resumed;
        self.oracle.burning.retain(|(node, _), _| *node != at);
        let is_old_proof =
            self.knobs.limits.is_some() && self.rng_burn_ins.chance(500) && !is_resumed;
        let node = self.node_mut(at);
        let mut kept = node.health.kept(now);
        // The monotonic clock restarts with the machine, so a proof's age uses the wall clock.
        for kept in &mut kept {
            let decoded = kept.proof.as_ref().and_then(|it| HealthProof::decode(&it.body.0).ok());
            kept.valid_for = decoded
                .map_or(Millis::ZERO, |it| it.valid_for.minus(Millis(wall.0 - it.passed_at.0)));
        }
        for kept in kept.iter_mut().filter(|kept| is_old_proof && kept.valid_for > OLD) {
            let older = kept.valid_for.minus(OLD);
            kept.valid_for = OLD;
            kept.proof.iter_mut().for_each(|proof| world::proofs::make_older(proof, older));
        }
        let gpus = node.gpus.iter().map(|gpu| {
            let record = kept.iter().find(|it| keeps && it.health.index == gpu.index);
            (gpu.index, record.cloned())
        });
        node.health = Health::new(now, gpus.collect::<Vec<_>>());
    }

    /// Runs the health work that is due, before the agent reports.
    pub(crate) fn poll_health(&mut self, at: NodeRef) {
        if !self.knobs.requires_proofs {
            return;
        }
        let machine = self.node(at).machine;
        let now = self.clock(machine);
        let wall = self.wall(machine);
        let node = self.node_mut(at);
        let busy = node.processes.values().flat_map(|it| it.gpus.iter().copied()).collect();
        let Some(runner) = &mut node.runner else { return };
        let withheld = runner.withheld();
        let released = runner.released();
        node.health.handle_orders(runner.is_asked_for_proofs(), withheld, released, busy);
        node.health.set_sends_history(runner.sends_history());
        node.health.handle_timeout(now);
        let permits = runner.permits(now).filter(|_| !node.is_old);
        node.health.handle_permits(now, wall, permits);
        let interrupted = node.health.poll_interrupt();
        if let Some(gpu) = interrupted {
            node.health.handle_interrupted(now, gpu);
        }
        let burn_in = node.health.poll_burn_in(now);
        let begun = burn_in.map(|it| (it.gpu, it.tier));
        let permit =
            permits.and_then(|all| all.iter().find(|it| Some((it.index, it.tier)) == begun));
        let number = permit.map(|it| it.number);
        runner.set_health(node.health.reports());
        let generation = node.generation;
        if let Some(gpu) = interrupted {
            self.oracle.burning.remove(&(at, gpu));
            self.mark(Mark::BurnInsInterrupted);
        }
        if let Some(burn_in) = burn_in {
            self.mark(Mark::BurnIns);
            let span = self.rng_health.range(100, 2_000);
            let run = self.coverage.count(Mark::BurnIns);
            self.schedule_in(span, Event::BurnInEnded { at, generation, burn_in, run });
            let burning = Burning { run, gpu: burn_in.gpu, number, since: self.now };
            // Idle-time tests need no permit: they stop as soon as their GPU is needed.
            if burn_in.tier != BurnInTier::T4 {
                let found = burn_ins::on_start(self, at, &burning);
                self.violate_all(found);
            }
            self.oracle.burning.insert((at, burn_in.gpu), burning);
        }
    }

    /// Schedules the agent's wakeup for the expiry of its orders.
    pub(crate) fn poll_at_expiry(&mut self, at: NodeRef, lease_term: Millis) {
        let generation = self.node(at).generation;
        let span = lease_term.0 * 1_006 / 1_000 + 5;
        self.schedule_in(span, Event::PollHealth { at, generation });
    }

    pub(crate) fn poll_health_again(&mut self, at: NodeRef, generation: u64) {
        if self.node(at).generation == generation {
            self.poll_health(at);
        }
    }

    pub(crate) fn finish_burn_in(
        &mut self,
        at: NodeRef,
        generation: u64,
        burn_in: BurnIn,
        run: u64,
    ) {
        let key = (at, burn_in.gpu);
        let is_current = self.oracle.burning.get(&key).is_some_and(|it| it.run == run);
        if self.node(at).generation != generation || !is_current {
            return;
        }
        let Some(burning) = self.oracle.burning.remove(&key) else { return };
        let proof = self.proof_of(at, &burn_in);
        let may_be_unknown = self.knobs.limits.is_some() && !self.healing;
        let is_unknown = may_be_unknown && self.rng_burn_ins.chance(100);
        let evidence = if self.node(at).faulty.contains(&burn_in.gpu) {
            Evidence::Fault("it is sick".into())
        } else if is_unknown {
            Evidence::Unknown("nobody knows".into())
        } else {
            Evidence::Passed { tier: burn_in.tier, proof, warning: String::new() }
        };
        self.add_evidence(at, burn_in.gpu, evidence);
        self.measures(at, burn_in.gpu);
        if !is_unknown || reports_bad(&self.node(at).health.reports(), burn_in.gpu) {
            burn_ins::on_result(self, at, &burning);
        }
    }

    /// Records a measurement and a digest. All GPUs perform alike, so none becomes an outlier.
    fn measures(&mut self, at: NodeRef, gpu: GpuIndex) {
        let digests = Some(Digests { recipe: 1, by_kernel: [("golden".into(), 7)].into() });
        let mut it =
            Compared { make: Some(ComparisonGroup::default()), digests, ..Compared::default() };
        it.measured.add(MEMORY, 1_000 + u64::from(gpu.0 % 3));
        self.node_mut(at).health.handle_numbers(gpu, it);
    }

    fn proof_of(&self, at: NodeRef, burn_in: &BurnIn) -> SignedProof {
        let node = self.node(at);
        let proof = HealthProof {
            site: self.sites[at.site].name.clone(),
            node: node.id.clone(),
            index: burn_in.gpu,
            uuid: String::new(),
            product: String::new(),
            tier: burn_in.tier,
            kernels: Blob::default(),
            passed_at: self.wall(node.machine),
            valid_for: PROOF_SPAN,
            agent: String::new(),
            baseline: String::new(),
        };
        let signature = world::proofs::signature(&proof.site, &proof.node);
        SignedProof { body: Blob(proof.encode()), signature, certificate: Blob::default().into() }
    }

    /// An operator requests a burn-in, or cordons a GPU and uncordons it after a while.
    pub(crate) fn request_burn_in(&mut self) {
        if self.healing {
            return;
        }
        let rng = &mut self.rng_burn_ins;
        let next = rng.range(REQUEST_EVERY / 4, REQUEST_EVERY * 2);
        let site = rng.index(self.sites.len());
        let node = rng.index(self.sites[site].nodes.len());
        let all = &self.sites[site].nodes[node].all_gpus;
        let gpu = all.get(rng.index(all.len())).map(|gpu| gpu.index);
        let holds = rng.chance(400);
        let is_short = rng.chance(300);
        let uncordon_in = rng.range(200, 5_000);
        self.schedule_in(next, Event::RequestBurnIn);
        let Some(gpu) = gpu else { return };
        let at = NodeRef { site, node };
        let id = self.node(at).id.clone();
        let tier = if is_short { BurnInTier::T1 } else { BurnInTier::T2 };
        let command = if holds {
            self.schedule_in(uncordon_in, Event::Uncordon { at, gpu });
            let why = Some("an operator looks at it".into());
            Command::CordonGpu(CordonGpu { node: id, index: gpu, why })
        } else {
            Command::RequestBurnIns(RequestBurnIns { node: id, gpus: vec![gpu], tier })
        };
        self.propose_at_leader(at.site, command);
    }

    /// The operator uncordons a GPU, and retries until that has taken effect.
    pub(crate) fn uncordon(&mut self, at: NodeRef, gpu: GpuIndex) {
        let id = self.node(at).id.clone();
        let state = self.sites[at.site].log.latest();
        let mut gpus =
            state.nodes.get(&id).into_iter().flat_map(|node| node.gpus.iter().chain(&node.absent));
        if !gpus.any(|it| it.info.index == gpu && it.withheld.is_some()) {
            return;
        }
        self.schedule_in(1_000, Event::Uncordon { at, gpu });
        let command = CordonGpu { node: id, index: gpu, why: None };
        self.propose_at_leader(at.site, Command::CordonGpu(command));
    }

    /// True if the node's agent is paused or suspended, or has only just resumed.
    pub(crate) fn is_still(&self, at: NodeRef) -> bool {
        let node = self.node(at);
        let suspended = self.machines[node.machine.0].suspended_until;
        // A resumed agent needs a moment for overdue work. The end of faults resumes every agent.
        let woken = self.healing.then_some(self.knobs.heal_at);
        let still_until = node.paused_until.max(suspended).max(woken);
        still_until.is_some_and(|until| until.after(AWAKE) >= self.now)
    }

    /// A symptom of the failure appears in the counters or in the kernel log.
    pub(crate) fn show_symptom(&mut self, at: NodeRef, generation: u64, gpu: GpuIndex) {
        if self.node(at).generation == generation && self.node(at).faulty.contains(&gpu) {
            self.add_evidence(at, gpu, Evidence::event(48));
        }
    }

    fn add_evidence(&mut self, at: NodeRef, gpu: GpuIndex, evidence: Evidence) {
        let now = self.clock(self.node(at).machine);
        let node = self.node_mut(at);
        node.health.handle_evidence(now, gpu, evidence);
        let reports = node.health.reports();
        let is_bad = reports_bad(&reports, gpu);
        if let Some(runner) = &mut node.runner {
            runner.set_health(reports);
        }
        if is_bad {
            self.mark(Mark::GpusQuarantined);
            self.oracle.bad_gpu_nodes.insert(at);
            self.note(|world| format!("{} finds GPU {gpu} bad", world.node_name(at)));
        }
    }

    /// Fails one GPU and schedules the next failure.
    pub(crate) fn fail_gpu(&mut self) {
        if self.healing || !self.knobs.requires_proofs {
            return;
        }
        let next = self.rng_health.range(FAIL_EVERY / 4, FAIL_EVERY * 2);
        self.schedule_in(next, Event::FailGpu);
        let site = self.rng_health.index(self.sites.len());
        let node = self.rng_health.index(self.sites[site].nodes.len());
        let at = NodeRef { site, node };
        let nth = self.rng_health.index(self.node(at).all_gpus.len());
        let Some(gpu) = self.node(at).all_gpus.get(nth).map(|gpu| gpu.index) else { return };
        self.node_mut(at).faulty.insert(gpu);
        let generation = self.node(at).generation;
        let shows = self.rng_health.range(10, 4_000);
        let ends = self.rng_health.range(1_000, 12_000);
        self.schedule_in(shows, Event::GpuSymptom { at, generation, gpu });
        self.schedule_in(ends, Event::Repair { at, gpu });
    }

    /// The operator repairs a GPU, and uncordons it repeatedly until it is out of quarantine.
    pub(crate) fn repair(&mut self, at: NodeRef, gpu: GpuIndex) {
        self.node_mut(at).faulty.remove(&gpu);
        let id = self.node(at).id.clone();
        let knows = reports_bad(&self.node(at).health.reports(), gpu);
        let state = self.sites[at.site].log.latest();
        let gpus = state.nodes.get(&id).map(|node| node.gpus.as_slice()).unwrap_or_default();
        let is_reported = gpus.iter().any(|it| {
            it.info.index == gpu
                && it.condition.as_ref().is_some_and(|condition| is_quarantined(condition.state))
        });
        if !knows && !is_reported {
            return;
        }
        self.schedule_in(1_000, Event::Repair { at, gpu });
        let command = CordonGpu { node: id, index: gpu, why: None };
        self.propose_at_leader(at.site, Command::CordonGpu(command));
    }

    /// Faults stop: repairs and uncordons every GPU.
    pub(crate) fn repair_all_gpus(&mut self) {
        for site in 0..self.sites.len() {
            for node in 0..self.sites[site].nodes.len() {
                let at = NodeRef { site, node };
                let gpus: BTreeSet<GpuIndex> =
                    self.node(at).all_gpus.iter().map(|gpu| gpu.index).collect();
                for gpu in gpus {
                    self.schedule_in(100, Event::Repair { at, gpu });
                    if self.knobs.limits.is_some() {
                        self.schedule_in(100, Event::Uncordon { at, gpu });
                    }
                }
                // Agents are upgraded in the end.
                self.node_mut(at).is_old = false;
            }
        }
    }
}
