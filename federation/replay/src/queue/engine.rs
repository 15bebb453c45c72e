//! The model of one cluster with a queue: a discrete-event simulation.
//!
//! The *standing* of a running job is the time at which its work would be done, and the *claim* of
//! a waiting job is that time if it started now. A job evicts only jobs whose standing is above its
//! claim.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use crate::node_pool::{Piece, Place, Pool};
use crate::protocol::{FinishedJob, JobEvent, ProtocolJob, ProtocolOutcome, restart_cost};
use crate::queue::eviction_costs::{EvictionCost, EvictionCosts, Victim};
use crate::queue::policies::ServiceRule;
use crate::trace::WHOLE;

#[derive(Debug, Clone)]
enum QueuePhase {
    Unsubmitted,
    Waiting,
    Running { place: Place, cost: u64 },
    Ended,
}

#[derive(Debug, Clone)]
struct QueueEntry {
    job: ProtocolJob,
    phase: QueuePhase,
    /// Seconds of work before the current run.
    attained: u64,
    /// The start of the current run or wait.
    since: u64,
    /// Grows with each start and stop, which invalidates earlier events.
    run: u32,
    was_evicted: bool,
    end: u64,
    longest_wait: u64,
}

impl QueueEntry {
    fn new(job: ProtocolJob) -> Self {
        Self {
            job,
            phase: QueuePhase::Unsubmitted,
            attained: 0,
            since: job.submit,
            run: 0,
            was_evicted: false,
            end: 0,
            longest_wait: 0,
        }
    }

    fn result(&self) -> FinishedJob {
        let jct = self.end.saturating_sub(self.job.submit);
        let wait = jct.saturating_sub(self.job.duration);
        FinishedJob { jct, wait, longest_wait: self.longest_wait }
    }
}

/// A place in the queue. The lowest is served first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    key: u64,
    id: u32,
}

struct QueueEngine {
    rule: ServiceRule,
    pool: Pool,
    entries: Vec<QueueEntry>,
    waiting: BTreeSet<Position>,
    /// The running jobs of each node, with their GPUs on that node.
    on_node: Vec<BTreeMap<u32, u32>>,
    /// The ends of jobs.
    events: BinaryHeap<Reverse<JobEvent>>,
    evictions: u64,
    /// `None` if the policy never evicts.
    costs: Option<EvictionCosts>,
    /// Nodes whose entries in `costs` are outdated.
    stale_nodes: BTreeSet<u32>,
    /// Jobs that are restarting, by the end of the restart. Their standing changes until then.
    restarting: BTreeSet<(u64, u32)>,
}

/// Runs the jobs until the last has ended. They must be sorted by submission, and none may be
/// larger than the cluster.
pub(super) fn serve(
    jobs: &[ProtocolJob],
    nodes: u32,
    per_node: u32,
    rule: ServiceRule,
) -> ProtocolOutcome {
    let gangs = jobs.iter().map(|job| job.gpus);
    let mut engine = QueueEngine {
        rule,
        pool: Pool::new(nodes, per_node),
        entries: jobs.iter().copied().map(QueueEntry::new).collect(),
        waiting: BTreeSet::new(),
        on_node: vec![BTreeMap::new(); nodes as usize],
        events: BinaryHeap::new(),
        evictions: 0,
        costs: rule.evicts().then(|| EvictionCosts::new(nodes, per_node, gangs)),
        stale_nodes: BTreeSet::new(),
        restarting: BTreeSet::new(),
    };
    engine.run();
    ProtocolOutcome {
        jobs: engine.entries.iter().map(QueueEntry::result).collect(),
        evictions: engine.evictions,
        ..ProtocolOutcome::default()
    }
}

impl QueueEngine {
    fn run(&mut self) {
        let mut next = 0;
        loop {
            let next_submit = self.entries.get(next).map(|entry| entry.job.submit);
            let next_event = self.events.peek().map(|Reverse(event)| event.at);
            let Some(now) = next_submit.into_iter().chain(next_event).min() else { break };
            while let Some(&Reverse(event)) = self.events.peek()
                && event.at <= now
            {
                self.events.pop();
                self.handle_event(event, now);
            }
            while self.entries.get(next).is_some_and(|entry| entry.job.submit == now) {
                let id = u32::try_from(next).unwrap_or(u32::MAX);
                self.begin_wait(id, now);
                self.enqueue(id, now);
                next += 1;
            }
            // An evicted job may fit on other nodes.
            while self.serve(now) {}
        }
    }

    fn begin_wait(&mut self, id: u32, now: u64) {
        let entry = &mut self.entries[id as usize];
        entry.phase = QueuePhase::Waiting;
        entry.since = now;
    }

    fn enqueue(&mut self, id: u32, now: u64) {
        self.waiting.insert(Position { key: self.rule.key(self.remaining(id, now)), id });
    }

    /// Seconds of work left.
    fn remaining(&self, id: u32, now: u64) -> u64 {
        let entry = &self.entries[id as usize];
        let worked = match entry.phase {
            QueuePhase::Running { cost, .. } => now.saturating_sub(entry.since + cost),
            QueuePhase::Unsubmitted | QueuePhase::Waiting | QueuePhase::Ended => 0,
        };
        entry.job.duration.saturating_sub(entry.attained + worked)
    }

    /// Ends a job, unless it was evicted since the event was scheduled.
    fn handle_event(&mut self, event: JobEvent, now: u64) {
        if self.entries[event.id as usize].run != event.run {
            return;
        }
        self.release(event.id);
        let entry = &mut self.entries[event.id as usize];
        entry.phase = QueuePhase::Ended;
        entry.end = now;
    }

    /// Marks the eviction costs on the nodes of a running job as outdated.
    fn invalidate_costs(&mut self, id: u32) {
        if self.costs.is_none() {
            return;
        }
        if let QueuePhase::Running { place, .. } = &self.entries[id as usize].phase {
            self.stale_nodes.extend(self.pool.nodes_of(place));
        }
    }

    /// Frees the GPUs of a running job.
    fn release(&mut self, id: u32) {
        self.invalidate_costs(id);
        let entry = &mut self.entries[id as usize];
        entry.run += 1;
        if let QueuePhase::Running { place, .. } = &entry.phase {
            self.pool.release(place);
            if let Place::Pieces(pieces) = place {
                for piece in pieces {
                    self.on_node[piece.node as usize].remove(&id);
                }
            }
        }
    }

    fn start(&mut self, id: u32, place: Place, now: u64) {
        if let Place::Pieces(pieces) = &place {
            for piece in pieces {
                *self.on_node[piece.node as usize].entry(id).or_default() += piece.gpus;
            }
        }
        let remaining = self.remaining(id, now);
        let entry = &mut self.entries[id as usize];
        let cost = if entry.was_evicted { restart_cost(entry.job.gpus) } else { 0 };
        entry.longest_wait = entry.longest_wait.max(now - entry.since);
        entry.phase = QueuePhase::Running { place, cost };
        entry.since = now;
        entry.run += 1;
        self.events.push(Reverse(JobEvent { at: now + cost + remaining, id, run: entry.run }));
        self.invalidate_costs(id);
        if cost > 0 {
            self.restarting.insert((now + cost, id));
        }
    }

    fn evict(&mut self, id: u32, now: u64) {
        let remaining = self.remaining(id, now);
        self.release(id);
        let entry = &mut self.entries[id as usize];
        entry.attained = entry.job.duration - remaining;
        entry.was_evicted = true;
        self.evictions += 1;
        self.begin_wait(id, now);
    }

    /// Starts jobs until the first of the queue does not fit. Returns true if a job was evicted.
    fn serve(&mut self, now: u64) -> bool {
        for (until, id) in self.restarting.clone() {
            self.invalidate_costs(id);
            if until <= now {
                self.restarting.remove(&(until, id));
            }
        }
        let mut evicted = Vec::new();
        while let Some(&Position { id, .. }) = self.waiting.first() {
            self.update_costs(now);
            if !self.can_start(id, now) {
                break;
            }
            let place = self.pool.place(self.entries[id as usize].job.gpus, WHOLE);
            let Some(place) = place.or_else(|| self.evict_for(id, now, &mut evicted)) else {
                break;
            };
            self.waiting.pop_first();
            self.start(id, place, now);
        }
        for &id in &evicted {
            self.enqueue(id, now);
        }
        !evicted.is_empty()
    }

    /// Recomputes the outdated eviction costs.
    fn update_costs(&mut self, now: u64) {
        let Some(mut costs) = self.costs.take() else { return };
        while let Some(node) = self.stale_nodes.pop_first() {
            costs.set(node, self.pool.free_on(node), self.victims(node, now).into_iter());
        }
        self.costs = Some(costs);
    }

    /// The jobs on a node, in the order of eviction.
    fn victims(&self, node: u32, now: u64) -> Vec<Victim> {
        let mut victims = Vec::new();
        for (&id, &node_gpus) in &self.on_node[node as usize] {
            let job = &self.entries[id as usize].job;
            let standing = now + self.remaining(id, now);
            victims.push(Victim { id, standing, tie_break: job.submit, node_gpus, gpus: job.gpus });
        }
        victims.sort_unstable_by_key(|job| (Reverse(job.standing), job.tie_break, job.id));
        victims
    }

    /// True if the job fits, if necessary after evictions.
    fn can_start(&self, id: u32, now: u64) -> bool {
        let gpus = self.entries[id as usize].job.gpus;
        match &self.costs {
            Some(costs) => costs.fits(gpus, now + self.remaining(id, now)),
            None => self.pool.fits(gpus, WHOLE),
        }
    }

    /// Places a job by evicting as few GPUs as the policy allows. Appends the victims to `evicted`.
    fn evict_for(&mut self, id: u32, now: u64, evicted: &mut Vec<u32>) -> Option<Place> {
        let claim = now + self.remaining(id, now);
        let mut left = self.entries[id as usize].job.gpus;
        let mut chosen = BTreeSet::new();
        let mut pieces: Vec<Piece> = Vec::new();
        // Nodes whose entries in `costs` do not apply, because they hold a piece or a victim.
        let mut touched: BTreeSet<u32> = BTreeSet::new();
        while left > 0 {
            let want = left.min(self.pool.per_node());
            let untouched = self.costs.as_ref()?.cheapest(want, claim, &touched);
            let (cost, node) = touched
                .iter()
                .filter(|&&node| !pieces.iter().any(|piece| piece.node == node))
                .filter_map(|&node| Some((self.cost(node, want, claim, &chosen, now)?.0, node)))
                .chain(untouched)
                .min()?;
            let (actual, victims) = self.cost(node, want, claim, &chosen, now)?;
            debug_assert_eq!(actual, cost, "the eviction costs are outdated");
            for &victim in &victims {
                if let QueuePhase::Running { place, .. } = &self.entries[victim as usize].phase {
                    touched.extend(self.pool.nodes_of(place));
                }
            }
            touched.insert(node);
            chosen.extend(victims);
            pieces.push(Piece { node, gpus: want });
            left -= want;
        }
        for &victim in &chosen {
            self.evict(victim, now);
        }
        evicted.extend(chosen);
        // The evictions have freed the GPUs of all pieces.
        self.pool.allocate(&pieces).then_some(Place::Pieces(pieces))
    }

    /// The cost of `want` GPUs on a node, and the jobs to evict in addition to `chosen`.
    fn cost(
        &self,
        node: u32,
        want: u32,
        claim: u64,
        chosen: &BTreeSet<u32>,
        now: u64,
    ) -> Option<(EvictionCost, Vec<u32>)> {
        let freed = self.on_node[node as usize].iter().filter(|(id, _)| chosen.contains(id));
        let mut free = self.pool.free_on(node) + freed.map(|(_, gpus)| gpus).sum::<u32>();
        let candidates = self.victims(node, now).into_iter();
        let candidates = candidates.filter(|job| !chosen.contains(&job.id) && job.standing > claim);
        let mut evicted_gpus = 0u32;
        let mut victims = Vec::new();
        for victim in candidates {
            if free >= want {
                break;
            }
            free += victim.node_gpus;
            evicted_gpus = evicted_gpus.saturating_add(victim.gpus);
            victims.push(victim.id);
        }
        let spare_gpus = free.checked_sub(want)?;
        Some((EvictionCost { evicted_gpus, spare_gpus }, victims))
    }
}
