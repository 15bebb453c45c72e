//! The model of one cluster with a queue: a discrete-event simulation.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use crate::node_pool::{Piece, Place, Pool};
use crate::protocol::{FinishedJob, JobEvent, ProtocolJob, ProtocolOutcome, restart_cost};
use crate::queue::eviction_costs::{EvictionCost, EvictionCosts, Victim};
use crate::queue::least_service::QueueInputs;
use crate::queue::waiting_jobs::{Position, WaitingJobs};
use crate::trace::WHOLE;

/// The facts about a job that a policy may use.
#[derive(Debug, Clone, Copy)]
pub(super) struct JobView {
    pub(super) inputs: QueueInputs,
    /// Seconds of work left. Only for policies that know durations.
    pub(super) remaining: u64,
}

/// A queueing policy. The key and the grade of a waiting job change only when it becomes starved.
pub(super) trait ServiceRule {
    /// Orders the waiting jobs of one grade: the lowest is served first.
    type Key: Ord + Copy;
    /// True if the first job of a grade blocks all later jobs while it does not fit. Otherwise all
    /// jobs of a grade must have the same claim.
    const BLOCKS: bool = true;

    fn key(&self, waiting: &JobView, now: u64) -> Self::Key;
    /// Jobs of a lower grade are served before all jobs of a higher grade.
    fn grade(&self, _waiting: &JobView, _now: u64) -> u32 {
        0
    }
    /// `None` if the policy never evicts.
    fn eviction(&self) -> Option<&dyn Eviction> {
        None
    }
    /// Seconds of work after which the standing of a running job changes.
    fn changes_after(&self, _running: &JobView) -> Option<u64> {
        None
    }
    /// Seconds after which a waiting job is starved.
    fn starved_after(&self) -> Option<u64> {
        None
    }
    fn is_starved(&self, _waiting: &JobView, _now: u64) -> bool {
        false
    }
}

/// The eviction rules of a policy. A waiting job may evict a running job if and only if its *claim*
/// is below the running job's *standing*, and the running job is not protected.
pub(super) trait Eviction {
    fn may_evict(&self, waiting: &JobView, running: &JobView, now: u64) -> bool;
    fn claim(&self, waiting: &JobView, now: u64) -> u64;
    fn standing(&self, running: &JobView, now: u64) -> u64;
    /// The time before which the job is not evicted.
    fn protected_until(&self, _running: &JobView) -> Option<u64> {
        None
    }
    /// True if a job's standing changes continuously during its restart.
    fn drifts(&self) -> bool {
        false
    }
    /// The highest standing is evicted first, and among equals the lowest of these values.
    fn tie_break(&self, running: &JobView) -> u64;
}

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
    was_starved: bool,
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
            was_starved: false,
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

struct QueueEngine<'a, R: ServiceRule> {
    rule: &'a R,
    pool: Pool,
    entries: Vec<QueueEntry>,
    waiting: WaitingJobs<R::Key>,
    /// The running jobs of each node, with their GPUs on that node.
    on_node: Vec<BTreeMap<u32, u32>>,
    /// The ends of jobs and the changes of their order. Both trigger a pass over the queue.
    events: BinaryHeap<Reverse<JobEvent>>,
    evictions: u64,
    /// `None` if the policy never evicts.
    costs: Option<EvictionCosts>,
    /// Nodes whose entries in `costs` are outdated.
    stale_nodes: BTreeSet<u32>,
    /// Running jobs whose standing changes without an event, by the end of that change.
    unsettled: BTreeSet<(u64, u32)>,
}

/// Runs the jobs until the last has ended. They must be sorted by submission, and none may be
/// larger than the cluster.
pub(super) fn serve<R: ServiceRule>(
    jobs: &[ProtocolJob],
    nodes: u32,
    per_node: u32,
    rule: &R,
) -> ProtocolOutcome {
    let gangs = jobs.iter().map(|job| job.gpus);
    let mut engine = QueueEngine {
        rule,
        pool: Pool::new(nodes, per_node),
        entries: jobs.iter().copied().map(QueueEntry::new).collect(),
        waiting: WaitingJobs::new(jobs.len()),
        on_node: vec![BTreeMap::new(); nodes as usize],
        events: BinaryHeap::new(),
        evictions: 0,
        costs: rule.eviction().map(|_| EvictionCosts::new(nodes, per_node, gangs)),
        stale_nodes: BTreeSet::new(),
        unsettled: BTreeSet::new(),
    };
    engine.run();
    ProtocolOutcome {
        jobs: engine.entries.iter().map(QueueEntry::result).collect(),
        evictions: engine.evictions,
        ..ProtocolOutcome::default()
    }
}

impl<R: ServiceRule> QueueEngine<'_, R> {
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
        if let Some(starved_after) = self.rule.starved_after() {
            let at = now.saturating_add(starved_after);
            self.events.push(Reverse(JobEvent { at, id, run: entry.run }));
        }
    }

    /// Inserts a waiting job at its current position in the queue.
    fn enqueue(&mut self, id: u32, now: u64) {
        let job = self.view(id, now);
        let grade = self.rule.grade(&job, now);
        let key = self.rule.key(&job, now);
        // Sizes do not matter if the first job blocks all others.
        let size = if R::BLOCKS { 0 } else { job.inputs.gpus };
        self.waiting.insert(Position { grade, key, id }, size);
    }

    fn view(&self, id: u32, now: u64) -> JobView {
        let entry = &self.entries[id as usize];
        let worked = match entry.phase {
            QueuePhase::Running { cost, .. } => now.saturating_sub(entry.since + cost),
            QueuePhase::Unsubmitted | QueuePhase::Waiting | QueuePhase::Ended => 0,
        };
        let attained = entry.attained + worked;
        let inputs = QueueInputs {
            submitted: entry.job.submit,
            gpus: entry.job.gpus,
            attained,
            since: entry.since,
            was_starved: entry.was_starved,
        };
        JobView { inputs, remaining: entry.job.duration.saturating_sub(attained) }
    }

    /// Handles the end of a job, or a change of its position or standing.
    fn handle_event(&mut self, event: JobEvent, now: u64) {
        let id = event.id;
        let entry = &self.entries[id as usize];
        if entry.run != event.run {
            return;
        }
        match entry.phase {
            QueuePhase::Waiting => self.enqueue(id, now),
            QueuePhase::Running { .. } => {
                let job = self.view(id, now);
                if job.remaining > 0 {
                    self.invalidate_costs(id);
                    self.schedule_next_event(id, &job, now);
                    return;
                }
                self.release(id);
                let entry = &mut self.entries[id as usize];
                entry.phase = QueuePhase::Ended;
                entry.end = now;
            }
            QueuePhase::Unsubmitted | QueuePhase::Ended => {}
        }
    }

    /// Schedules the end of a running job, or the next change of its standing if that is earlier.
    fn schedule_next_event(&mut self, id: u32, job: &JobView, now: u64) {
        let entry = &self.entries[id as usize];
        let QueuePhase::Running { cost, .. } = entry.phase else { return };
        let from = now.max(entry.since + cost);
        let changes = self.rule.changes_after(job).filter(|&after| after < job.remaining);
        let at = from + changes.unwrap_or(job.remaining);
        self.events.push(Reverse(JobEvent { at, id, run: entry.run }));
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
        let is_starved = self.rule.is_starved(&self.view(id, now), now);
        let entry = &mut self.entries[id as usize];
        entry.was_starved = is_starved;
        let cost = if entry.was_evicted { restart_cost(entry.job.gpus) } else { 0 };
        entry.longest_wait = entry.longest_wait.max(now - entry.since);
        entry.phase = QueuePhase::Running { place, cost };
        entry.since = now;
        entry.run += 1;
        self.waiting.remove(id);
        self.invalidate_costs(id);
        let job = self.view(id, now);
        if let Some(rule) = self.rule.eviction() {
            let restarted = (rule.drifts() && cost > 0).then_some(now + cost);
            self.unsettled.extend(restarted.or(rule.protected_until(&job)).map(|at| (at, id)));
        }
        self.schedule_next_event(id, &job, now);
    }

    fn evict(&mut self, id: u32, now: u64) {
        let attained = self.view(id, now).inputs.attained;
        self.release(id);
        let entry = &mut self.entries[id as usize];
        entry.attained = attained;
        entry.was_evicted = true;
        self.evictions += 1;
        self.begin_wait(id, now);
    }

    /// Makes one pass over the queue. Returns true if a job was evicted.
    fn serve(&mut self, now: u64) -> bool {
        self.invalidate_unsettled(now);
        let mut evicted = Vec::new();
        let mut last_started = None;
        loop {
            self.update_costs(now);
            let Some(position) = self.next_to_start(last_started, now) else { break };
            let gpus = self.entries[position.id as usize].job.gpus;
            let place = self.pool.place(gpus, WHOLE);
            let place = place.or_else(|| self.evict_for(position.id, now, &mut evicted));
            let Some(place) = place else { break };
            self.start(position.id, place, now);
            last_started = Some(position);
        }
        for &id in &evicted {
            self.enqueue(id, now);
        }
        !evicted.is_empty()
    }

    /// Invalidates the costs on the nodes of jobs whose standing has changed without an event.
    fn invalidate_unsettled(&mut self, now: u64) {
        let Some(rule) = self.rule.eviction() else { return };
        let until = if rule.drifts() { u64::MAX } else { now };
        let due: Vec<(u64, u32)> = self.unsettled.range(..=(until, u32::MAX)).copied().collect();
        for (at, id) in due {
            self.invalidate_costs(id);
            if at <= now {
                self.unsettled.remove(&(at, id));
            }
        }
    }

    /// Recomputes the outdated eviction costs.
    fn update_costs(&mut self, now: u64) {
        let Some(rule) = self.rule.eviction() else { return };
        let Some(mut costs) = self.costs.take() else { return };
        while let Some(node) = self.stale_nodes.pop_first() {
            let victims = self.victims(rule, node, now, |_, job| {
                rule.protected_until(job).is_none_or(|until| until <= now)
            });
            costs.set(node, self.pool.free_on(node), victims.into_iter());
        }
        self.costs = Some(costs);
    }

    /// The jobs on a node that pass `is_evictable`, in the order of eviction.
    fn victims(
        &self,
        rule: &dyn Eviction,
        node: u32,
        now: u64,
        is_evictable: impl Fn(u32, &JobView) -> bool,
    ) -> Vec<Victim> {
        let mut victims = Vec::new();
        for (&id, &node_gpus) in &self.on_node[node as usize] {
            let job = self.view(id, now);
            if is_evictable(id, &job) {
                let standing = rule.standing(&job, now);
                let tie_break = rule.tie_break(&job);
                victims.push(Victim { id, standing, tie_break, node_gpus, gpus: job.inputs.gpus });
            }
        }
        victims.sort_unstable_by_key(|job| (Reverse(job.standing), job.tie_break, job.id));
        victims
    }

    /// True if the job fits, if necessary after evictions.
    fn can_start(&self, id: u32, now: u64) -> bool {
        let gpus = self.entries[id as usize].job.gpus;
        match (&self.costs, self.rule.eviction()) {
            (Some(costs), Some(rule)) => costs.fits(gpus, rule.claim(&self.view(id, now), now)),
            _ => self.pool.fits(gpus, WHOLE),
        }
    }

    /// The first job behind `after` in the queue that can start.
    fn next_to_start(&self, after: Option<Position<R::Key>>, now: u64) -> Option<Position<R::Key>> {
        let mut from = after.map_or(0, |position| position.grade);
        while let Some(grade) = self.waiting.first_grade_from(from) {
            let mut heads = self.waiting.heads(grade, after);
            if R::BLOCKS {
                if let Some(first) = heads.next() {
                    return self.can_start(first.id, now).then_some(first);
                }
            } else {
                // If a gang does not fit, no larger gang does.
                let first = heads.take_while(|head| self.can_start(head.id, now)).min();
                if first.is_some() {
                    return first;
                }
            }
            from = grade + 1;
        }
        None
    }

    /// Places a job by evicting as few GPUs as the policy allows. Appends the victims to `evicted`.
    fn evict_for(&mut self, id: u32, now: u64, evicted: &mut Vec<u32>) -> Option<Place> {
        let rule = self.rule.eviction()?;
        let waiting = self.view(id, now);
        let claim = rule.claim(&waiting, now);
        let mut left = waiting.inputs.gpus;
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
                .filter_map(|&node| Some((self.cost(node, want, &waiting, &chosen, now)?.0, node)))
                .chain(untouched)
                .min()?;
            let (actual, victims) = self.cost(node, want, &waiting, &chosen, now)?;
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
        waiting: &JobView,
        chosen: &BTreeSet<u32>,
        now: u64,
    ) -> Option<(EvictionCost, Vec<u32>)> {
        let rule = self.rule.eviction()?;
        let freed = self.on_node[node as usize].iter().filter(|(id, _)| chosen.contains(id));
        let mut free = self.pool.free_on(node) + freed.map(|(_, gpus)| gpus).sum::<u32>();
        let candidates = self.victims(rule, node, now, |id, job| {
            !chosen.contains(&id) && rule.may_evict(waiting, job, now)
        });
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
