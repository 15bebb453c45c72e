//! One cluster with a queue, in virtual time, event by event.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use crate::queue::least_service::QueueInputs;

use crate::node_pool::{Piece, Place, Pool};
use crate::queue::eviction_costs::{EvictionPrice, Room, Seat};
use crate::queue::waiting_jobs::{Spot, WaitingLine};
use crate::trace::WHOLE;

/// A job of a queue. Times are seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct QueueJob {
    pub(super) submit: u64,
    pub(super) gpus: u32,
    pub(super) duration: u64,
}

/// What a rule may know of a job when it decides.
#[derive(Debug, Clone, Copy)]
pub(super) struct KnownOfJob {
    pub(super) seen: QueueInputs,
    /// For rules that are told durations.
    pub(super) remaining: u64,
}

/// How a queue is served. What a rule says of a waiting job changes when its patience ends, and not
/// before.
pub(super) trait ServiceRule {
    /// The place among waiting jobs of one grade: lower goes first.
    type Key: Ord + Copy;
    fn key(&self, waiting: &KnownOfJob, now: u64) -> Self::Key;
    /// Jobs of a lower grade go before all of a higher one. Unless a grade blocks, its jobs have the
    /// same claim.
    fn grade(&self, _waiting: &KnownOfJob, _now: u64) -> u32 {
        0
    }
    /// True if the first of a grade that does not fit holds up all behind it.
    fn blocks(&self, grade: u32) -> bool;
    /// None for a rule that never evicts.
    fn eviction(&self) -> Option<&dyn Eviction> {
        None
    }
    /// After how many more seconds of work a running job's standing changes.
    fn changes_after(&self, _running: &KnownOfJob) -> Option<u64> {
        None
    }
    /// After how long a waiting job's place changes by itself.
    fn patience(&self) -> Option<u64> {
        None
    }
    fn is_starved(&self, _waiting: &KnownOfJob, _now: u64) -> bool {
        false
    }
}

/// How running jobs make room for waiting ones. A waiting job may evict a running one exactly if the
/// claim of the first is below the standing of the second, and the second is not guarded.
pub(super) trait Eviction {
    fn may_evict(&self, waiting: &KnownOfJob, running: &KnownOfJob, now: u64) -> bool;
    fn claim(&self, waiting: &KnownOfJob, now: u64) -> u64;
    fn standing(&self, running: &KnownOfJob, now: u64) -> u64;
    /// The moment before which nobody evicts the job.
    fn guarded_until(&self, _running: &KnownOfJob) -> Option<u64> {
        None
    }
    /// True if a job's standing changes all the time while it starts again.
    fn drifts(&self) -> bool {
        false
    }
    /// The order of eviction among jobs of equal standing: lower goes first. Otherwise the job with
    /// the higher standing does.
    fn evicted_first(&self, running: &KnownOfJob) -> u64;
}

/// Seconds that a start costs after the job was evicted: those of the published preemptive rule.
pub(crate) fn restart_cost(gpus: u32) -> u64 {
    match gpus {
        0..=1 => 7,
        2..=8 => 30,
        _ => 60,
    }
}

#[derive(Debug, Clone)]
enum QueuePhase {
    Unborn,
    Waiting,
    Running { place: Place, cost: u64 },
    Ended,
}

#[derive(Debug, Clone)]
struct QueueEntry {
    job: QueueJob,
    phase: QueuePhase,
    attained: u64,
    since: u64,
    /// Numbers its runs, so that an event of an earlier one is known.
    run: u32,
    was_evicted: bool,
    was_starved: bool,
    end: u64,
    longest_wait: u64,
}

/// What became of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FinishedJob {
    pub(super) jct: u64,
    /// All time between submission and end in which it did no work of its own.
    pub(super) queue: u64,
    /// The longest single wait.
    pub(super) longest_wait: u64,
}

/// What became of all.
#[derive(Debug, Clone, Default)]
pub(super) struct QueueOutcome {
    pub(super) jobs: Vec<FinishedJob>,
    pub(super) evictions: u64,
}

struct QueueEngine<'a, R: ServiceRule> {
    rule: &'a R,
    pool: Pool,
    entries: Vec<QueueEntry>,
    line: WaitingLine<R::Key>,
    /// Running jobs by node, with their GPUs there.
    on_node: Vec<BTreeMap<u32, u32>>,
    /// Time, job, run. Ends and changes of order alike: both make the queue be looked at.
    events: BinaryHeap<Reverse<(u64, u32, u32)>>,
    evictions: u64,
    /// Prices of room, if the rule evicts, and the nodes whose prices are old.
    room: Option<Room>,
    stirred: BTreeSet<u32>,
    /// Running jobs whose standing changes without an event, by the moment at which that ends.
    unsettled: BTreeSet<(u64, u32)>,
}

/// Serves all jobs, which are in the order of their submission, until the last has ended. A job
/// larger than the cluster must not be among them.
pub(super) fn serve<R: ServiceRule>(
    jobs: &[QueueJob],
    nodes: u32,
    per_node: u32,
    rule: &R,
) -> QueueOutcome {
    let entry = |&job: &QueueJob| QueueEntry {
        job,
        phase: QueuePhase::Unborn,
        attained: 0,
        since: job.submit,
        run: 0,
        was_evicted: false,
        was_starved: false,
        end: 0,
        longest_wait: 0,
    };
    let gangs = jobs.iter().map(|job| job.gpus);
    let mut engine = QueueEngine {
        rule,
        pool: Pool::new(nodes, per_node),
        entries: jobs.iter().map(entry).collect(),
        line: WaitingLine::new(jobs.len()),
        on_node: vec![BTreeMap::new(); nodes as usize],
        events: BinaryHeap::new(),
        evictions: 0,
        room: rule.eviction().map(|_| Room::new(nodes, per_node, gangs)),
        stirred: BTreeSet::new(),
        unsettled: BTreeSet::new(),
    };
    engine.run();
    let done = |entry: &QueueEntry| {
        let jct = entry.end.saturating_sub(entry.job.submit);
        let queue = jct.saturating_sub(entry.job.duration);
        FinishedJob { jct, queue, longest_wait: entry.longest_wait }
    };
    QueueOutcome { jobs: engine.entries.iter().map(done).collect(), evictions: engine.evictions }
}

impl<R: ServiceRule> QueueEngine<'_, R> {
    fn run(&mut self) {
        let mut next = 0;
        loop {
            let born = self.entries.get(next).map(|entry| entry.job.submit);
            let event = self.events.peek().map(|Reverse((at, ..))| *at);
            let Some(now) = born.into_iter().chain(event).min() else { break };
            while let Some(&Reverse((at, id, run))) = self.events.peek() {
                if at > now {
                    break;
                }
                self.events.pop();
                self.pass(id, run, now);
            }
            while self.entries.get(next).is_some_and(|entry| entry.job.submit == now) {
                let id = u32::try_from(next).unwrap_or(u32::MAX);
                self.entries[next].phase = QueuePhase::Waiting;
                self.wait(id, now);
                self.line_up(id, now);
                next += 1;
            }
            // Who was evicted may fit elsewhere.
            while self.serve(now) {}
        }
    }

    fn wait(&mut self, id: u32, now: u64) {
        self.entries[id as usize].since = now;
        if let Some(patience) = self.rule.patience() {
            let at = now.saturating_add(patience);
            self.events.push(Reverse((at, id, self.entries[id as usize].run)));
        }
    }

    /// Puts a waiting job where it stands now.
    fn line_up(&mut self, id: u32, now: u64) {
        let known = self.known(id, now);
        let grade = self.rule.grade(&known, now);
        let key = self.rule.key(&known, now);
        // Where the first holds up all, sizes do not matter.
        let size = if self.rule.blocks(grade) { 0 } else { known.seen.gpus };
        self.line.put(Spot { grade, key, id }, size);
    }

    fn known(&self, id: u32, now: u64) -> KnownOfJob {
        let entry = &self.entries[id as usize];
        let worked = match entry.phase {
            QueuePhase::Running { cost, .. } => now.saturating_sub(entry.since + cost),
            QueuePhase::Unborn | QueuePhase::Waiting | QueuePhase::Ended => 0,
        };
        let attained = entry.attained + worked;
        let seen = QueueInputs {
            submitted: entry.job.submit,
            gpus: entry.job.gpus,
            attained,
            since: entry.since,
            was_starved: entry.was_starved,
        };
        KnownOfJob { seen, remaining: entry.job.duration.saturating_sub(attained) }
    }

    /// A job's run has come to its end, or a job to where its order changes.
    fn pass(&mut self, id: u32, run: u32, now: u64) {
        let entry = &self.entries[id as usize];
        if entry.run != run {
            return;
        }
        match entry.phase {
            QueuePhase::Waiting => self.line_up(id, now),
            QueuePhase::Running { .. } => {
                let known = self.known(id, now);
                if known.remaining > 0 {
                    self.stir(id);
                    self.watch(id, &known, now);
                    return;
                }
                self.leave(id);
                let entry = &mut self.entries[id as usize];
                entry.phase = QueuePhase::Ended;
                entry.end = now;
            }
            QueuePhase::Unborn | QueuePhase::Ended => {}
        }
    }

    /// Sets the next moment at which this running job matters.
    fn watch(&mut self, id: u32, known: &KnownOfJob, now: u64) {
        let entry = &self.entries[id as usize];
        let QueuePhase::Running { cost, .. } = entry.phase else { return };
        let from = now.max(entry.since + cost);
        let changes = self.rule.changes_after(known).filter(|&after| after < known.remaining);
        let at = from + changes.unwrap_or(known.remaining);
        self.events.push(Reverse((at, id, entry.run)));
    }

    /// Marks the prices on the nodes of a running job as old.
    fn stir(&mut self, id: u32) {
        if self.room.is_none() {
            return;
        }
        if let QueuePhase::Running { place, .. } = &self.entries[id as usize].phase {
            self.stirred.extend(self.pool.nodes_of(place));
        }
    }

    /// Frees what a running job has.
    fn leave(&mut self, id: u32) {
        self.stir(id);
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
        let is_starved = self.rule.is_starved(&self.known(id, now), now);
        let entry = &mut self.entries[id as usize];
        entry.was_starved = is_starved;
        let cost = if entry.was_evicted { restart_cost(entry.job.gpus) } else { 0 };
        entry.longest_wait = entry.longest_wait.max(now - entry.since);
        entry.phase = QueuePhase::Running { place, cost };
        entry.since = now;
        entry.run += 1;
        self.line.remove(id);
        self.stir(id);
        let known = self.known(id, now);
        if let Some(rule) = self.rule.eviction() {
            let starts = (rule.drifts() && cost > 0).then_some(now + cost);
            self.unsettled.extend(starts.or(rule.guarded_until(&known)).map(|at| (at, id)));
        }
        self.watch(id, &known, now);
    }

    fn evict(&mut self, id: u32, now: u64) {
        let attained = self.known(id, now).seen.attained;
        self.leave(id);
        let entry = &mut self.entries[id as usize];
        entry.attained = attained;
        entry.phase = QueuePhase::Waiting;
        entry.was_evicted = true;
        self.evictions += 1;
        self.wait(id, now);
    }

    /// Looks through the queue once; true if somebody was evicted.
    fn serve(&mut self, now: u64) -> bool {
        self.settle(now);
        let mut evicted = Vec::new();
        let mut passed = None;
        loop {
            self.price(now);
            let Some(spot) = self.next(passed, now) else { break };
            let gpus = self.entries[spot.id as usize].job.gpus;
            let place = self.pool.place(gpus, WHOLE);
            let place = place.or_else(|| self.make_room(spot.id, now, &mut evicted));
            let Some(place) = place else { break };
            self.start(spot.id, place, now);
            passed = Some(spot);
        }
        for &id in &evicted {
            self.line_up(id, now);
        }
        !evicted.is_empty()
    }

    /// Marks the nodes of jobs whose standing has changed without an event.
    fn settle(&mut self, now: u64) {
        let Some(rule) = self.rule.eviction() else { return };
        let until = if rule.drifts() { u64::MAX } else { now };
        let due: Vec<(u64, u32)> = self.unsettled.range(..=(until, u32::MAX)).copied().collect();
        for (at, id) in due {
            self.stir(id);
            if at <= now {
                self.unsettled.remove(&(at, id));
            }
        }
    }

    /// Renews the prices that are old.
    fn price(&mut self, now: u64) {
        let (Some(rule), Some(mut room)) = (self.rule.eviction(), self.room.take()) else { return };
        while let Some(node) = self.stirred.pop_first() {
            let on_node = self.on_node[node as usize].iter();
            let mut seats: Vec<_> = on_node
                .map(|(&id, &here)| (id, here, self.known(id, now)))
                .filter(|(_, _, known)| rule.guarded_until(known).is_none_or(|until| until <= now))
                .map(|(id, here, known)| {
                    let standing = rule.standing(&known, now);
                    let seat = Seat { standing, here, gang: known.seen.gpus };
                    ((Reverse(standing), rule.evicted_first(&known), id), seat)
                })
                .collect();
            seats.sort_unstable_by_key(|&(order, _)| order);
            let seats = seats.into_iter().map(|(_, seat)| seat);
            room.set(node, self.pool.free_on(node), seats);
        }
        self.room = Some(room);
    }

    /// True if the job would find a place, also one that others must leave.
    fn finds_room(&self, id: u32, now: u64) -> bool {
        let gpus = self.entries[id as usize].job.gpus;
        match (&self.room, self.rule.eviction()) {
            (Some(room), Some(rule)) => room.has(gpus, rule.claim(&self.known(id, now), now)),
            _ => self.pool.fits(gpus, WHOLE),
        }
    }

    /// The next job that starts after `passed`.
    fn next(&self, passed: Option<Spot<R::Key>>, now: u64) -> Option<Spot<R::Key>> {
        let mut from = passed.map_or(0, |spot| spot.grade);
        while let Some(grade) = self.line.grade_from(from) {
            let mut heads = self.line.heads(grade, passed);
            if self.rule.blocks(grade) {
                if let Some(first) = heads.next() {
                    return self.finds_room(first.id, now).then_some(first);
                }
            } else {
                // Where a gang finds no room, a larger one does not either.
                let fit = heads.take_while(|spot| self.finds_room(spot.id, now)).min();
                if fit.is_some() {
                    return fit;
                }
            }
            from = grade + 1;
        }
        None
    }

    /// Evicts the fewest GPUs that make room, if the rule lets it, and notes the jobs.
    fn make_room(&mut self, id: u32, now: u64, evicted: &mut Vec<u32>) -> Option<Place> {
        let rule = self.rule.eviction()?;
        let waiting = self.known(id, now);
        let claim = rule.claim(&waiting, now);
        let mut left = waiting.seen.gpus;
        let mut chosen = BTreeSet::new();
        let mut pieces: Vec<Piece> = Vec::new();
        // Nodes whose prices in `room` do not hold: the gang has a piece there, or evicts somebody.
        let mut apart: BTreeSet<u32> = BTreeSet::new();
        while left > 0 {
            let want = left.min(self.pool.per_node());
            let others = self.room.as_ref()?.cheapest(want, claim, &apart);
            let is_free = |node: &&u32| !pieces.iter().any(|piece| piece.node == **node);
            let near = apart.iter().filter(is_free).filter_map(|&node| {
                self.cost(node, want, &waiting, &chosen, now).map(|(price, _)| (price, node))
            });
            let (price, node) = near.chain(others).min()?;
            let (found, whom) = self.cost(node, want, &waiting, &chosen, now)?;
            debug_assert_eq!(found, price, "the prices of room are old");
            for &victim in &whom {
                if let QueuePhase::Running { place, .. } = &self.entries[victim as usize].phase {
                    apart.extend(self.pool.nodes_of(place));
                }
            }
            apart.insert(node);
            chosen.extend(whom);
            pieces.push(Piece { node, gpus: want });
            left -= want;
        }
        for &victim in &chosen {
            self.evict(victim, now);
        }
        evicted.extend(chosen);
        // The pieces were counted on what is free now.
        self.pool.take_pieces(&pieces).then_some(Place::Pieces(pieces))
    }

    /// The price of room on a node, and the jobs that must go besides those `chosen` already.
    fn cost(
        &self,
        node: u32,
        want: u32,
        waiting: &KnownOfJob,
        chosen: &BTreeSet<u32>,
        now: u64,
    ) -> Option<(EvictionPrice, Vec<u32>)> {
        let rule = self.rule.eviction()?;
        let mut free = self.pool.free_on(node);
        let mut able = Vec::new();
        for (&id, &gpus) in &self.on_node[node as usize] {
            let known = self.known(id, now);
            if chosen.contains(&id) {
                free += gpus;
            } else if rule.may_evict(waiting, &known, now) {
                let standing = Reverse(rule.standing(&known, now));
                able.push((standing, rule.evicted_first(&known), id, gpus));
            }
        }
        able.sort_unstable();
        let mut cost = 0u32;
        let mut whom = Vec::new();
        for (_, _, id, gpus) in able {
            if free >= want {
                break;
            }
            free += gpus;
            cost = cost.saturating_add(self.entries[id as usize].job.gpus);
            whom.push(id);
        }
        (free >= want).then(|| ((cost, free - want), whom))
    }
}
