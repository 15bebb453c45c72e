//! The model of a home with a queue and a remote site: a discrete-event simulation.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::time::Duration;

use federation_core::spill::WorkPatience;

use crate::node_pool::{Place, Pool};
use crate::protocol::{FinishedJob, JobEvent, ProtocolJob, ProtocolOutcome, restart_cost};
use crate::spill::call_back;
use crate::trace::WHOLE;

/// Upper bound of any patience, in seconds. No experiment runs longer.
const PATIENCE_MAX: u64 = 1 << 40;

/// Decides a job's *patience*: how long it waits at home before it may spill.
#[derive(Debug, Clone, Copy)]
pub(super) enum SpillRule {
    NoWait,
    /// Seconds.
    Constant(f64),
    /// Seconds per GPU.
    Resource(f64),
    /// Seconds per GPU-hour that the job will use.
    Compute(f64),
    /// The only rule that moves running jobs.
    CallBack(WorkPatience),
}

impl SpillRule {
    fn first_patience(&self, job: &ProtocolJob) -> u64 {
        let hours = job.duration as f64 / 3_600.0;
        match self {
            Self::NoWait => 0,
            Self::Constant(seconds) => whole_seconds(*seconds),
            Self::Resource(seconds) => whole_seconds(seconds * job.held_gpus()),
            Self::Compute(seconds) => whole_seconds(seconds * job.held_gpus() * hours),
            Self::CallBack(patience) => patience.seconds(job.gpus, 0),
        }
    }

    fn call_back(&self) -> Option<&WorkPatience> {
        match self {
            Self::CallBack(patience) => Some(patience),
            Self::NoWait | Self::Constant(_) | Self::Resource(_) | Self::Compute(_) => None,
        }
    }
}

pub(super) fn whole_seconds(seconds: f64) -> u64 {
    if seconds >= PATIENCE_MAX as f64 {
        return PATIENCE_MAX;
    }
    Duration::try_from_secs_f64(seconds).map_or(0, |span| span.as_secs())
}

/// The jobs and the empty sites of an experiment. Times are seconds.
pub(super) struct SpillWorld<'a> {
    /// Sorted by submission.
    pub(super) jobs: &'a [ProtocolJob],
    pub(super) home: Pool,
    pub(super) remote: Pool,
    pub(super) last_submit: u64,
    /// A spill counts as wrong if the job could have started at home within this time.
    pub(super) transfer: u64,
}

impl SpillWorld<'_> {
    /// Runs all jobs to their end.
    pub(super) fn run(&self, rule: SpillRule) -> ProtocolOutcome {
        let results = vec![FinishedJob::default(); self.jobs.len()];
        let mut engine = SpillEngine {
            rule,
            jobs: self.jobs,
            last_submit: self.last_submit,
            transfer: self.transfer,
            home: self.home.clone(),
            remote: self.remote.clone(),
            entries: vec![SpillEntry::default(); self.jobs.len()],
            waiting: BTreeMap::new(),
            called_back: BTreeMap::new(),
            spillable: BTreeMap::new(),
            starved: BTreeSet::new(),
            at_remote: BTreeMap::new(),
            at_home: vec![BTreeSet::new(); self.home.nodes() as usize],
            events: BinaryHeap::new(),
            recent_spills: VecDeque::new(),
            outcome: ProtocolOutcome { jobs: results, ..ProtocolOutcome::default() },
        };
        engine.run();
        engine.outcome
    }
}

#[derive(Debug, Clone, Default)]
enum SpillPhase {
    #[default]
    Waiting,
    Home {
        place: Place,
    },
    Remote {
        place: Place,
    },
    Ended,
}

#[derive(Debug, Clone, Default)]
struct SpillEntry {
    phase: SpillPhase,
    /// Seconds of work before the current run.
    attained: u64,
    /// The start of the current run or wait.
    since: u64,
    /// The restart cost of the current run.
    cost: u64,
    /// Grows with each change of phase, which invalidates earlier events.
    run: u32,
    has_spilled: bool,
    was_starved: bool,
}

/// The size of a job. Jobs of equal size fit in the same places.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct JobSize {
    gpus: u32,
    milli: u32,
}

impl JobSize {
    fn of(job: &ProtocolJob) -> Self {
        Self { gpus: job.gpus, milli: job.milli }
    }

    fn fits(self, pool: &Pool) -> bool {
        pool.fits(self.gpus, self.milli)
    }
}

type JobsBySize<T> = BTreeMap<JobSize, BTreeSet<T>>;

struct SpillEngine<'a> {
    rule: SpillRule,
    jobs: &'a [ProtocolJob],
    last_submit: u64,
    transfer: u64,
    home: Pool,
    remote: Pool,
    entries: Vec<SpillEntry>,
    /// Jobs that have never run.
    waiting: JobsBySize<u32>,
    /// Jobs that were stopped and wait again.
    called_back: JobsBySize<u32>,
    /// Jobs of both queues whose patience has ended.
    spillable: JobsBySize<u32>,
    /// Starved jobs, by the start of their wait.
    starved: BTreeSet<(u64, u32)>,
    /// Jobs at the remote site, by the start of their run.
    at_remote: JobsBySize<(u64, u32)>,
    /// The jobs on each node of the home.
    at_home: Vec<BTreeSet<u32>>,
    /// The ends of runs, of turns and of patience.
    events: BinaryHeap<Reverse<JobEvent>>,
    /// Jobs that spilled within the transfer time, by the time of the spill.
    recent_spills: VecDeque<(u64, u32)>,
    outcome: ProtocolOutcome,
}

fn insert<T: Ord>(queue: &mut JobsBySize<T>, job: &ProtocolJob, item: T) {
    queue.entry(JobSize::of(job)).or_default().insert(item);
}

fn remove<T: Ord>(queue: &mut JobsBySize<T>, job: &ProtocolJob, item: &T) {
    let size = JobSize::of(job);
    if let Some(items) = queue.get_mut(&size) {
        items.remove(item);
        if items.is_empty() {
            queue.remove(&size);
        }
    }
}

/// The earliest submitted job that fits.
fn first_fitting(queue: &JobsBySize<u32>, pool: &Pool) -> Option<u32> {
    let free = pool.free_total();
    queue
        .iter()
        .take_while(|(size, _)| u64::from(size.gpus) <= free || size.milli < WHOLE)
        .filter(|(size, _)| size.fits(pool))
        .filter_map(|(_, ids)| ids.first().copied())
        .min()
}

impl SpillEngine<'_> {
    fn run(&mut self) {
        let mut next = 0;
        loop {
            let next_submit = self.jobs.get(next).map(|job| job.submit);
            let next_event = self.events.peek().map(|Reverse(event)| event.at);
            let Some(now) = next_submit.into_iter().chain(next_event).min() else { break };
            self.handle_due_events(now);
            while self.jobs.get(next).is_some_and(|job| job.submit == now) {
                let id = u32::try_from(next).unwrap_or(u32::MAX);
                insert(&mut self.waiting, &self.jobs[next], id);
                self.begin_wait(id, self.rule.first_patience(&self.jobs[next]), now);
                next += 1;
            }
            self.start_starved(now);
            self.start_waiting(now);
            // A patience of zero ends at the moment of submission.
            self.handle_due_events(now);
            self.start_called_back(now);
            self.spill(now);
            self.count_wrong_way(now);
            self.move_home(now);
        }
    }

    fn handle_due_events(&mut self, now: u64) {
        while let Some(&Reverse(event)) = self.events.peek()
            && event.at <= now
        {
            self.events.pop();
            self.handle_event(event, now);
        }
    }

    fn handle_event(&mut self, event: JobEvent, now: u64) {
        let id = event.id;
        let entry = &self.entries[id as usize];
        if entry.run != event.run {
            return;
        }
        match &entry.phase {
            SpillPhase::Waiting => self.end_patience(id),
            SpillPhase::Home { .. } | SpillPhase::Remote { .. } => {
                self.end_run(id, now);
                let job = self.jobs[id as usize];
                if self.entries[id as usize].attained < job.duration {
                    self.call_back(id, now);
                    return;
                }
                self.entries[id as usize].phase = SpillPhase::Ended;
                let result = &mut self.outcome.jobs[id as usize];
                result.jct = now - job.submit;
                result.wait = result.jct.saturating_sub(job.duration);
            }
            SpillPhase::Ended => {}
        }
    }

    /// Schedules the moments at which a waiting job may spill and at which it is starved.
    fn begin_wait(&mut self, id: u32, patience: u64, now: u64) {
        let entry = &mut self.entries[id as usize];
        entry.since = now;
        let at = now.saturating_add(patience);
        self.events.push(Reverse(JobEvent { at, id, run: entry.run }));
        if self.rule.call_back().is_some() {
            let at = at.saturating_add(call_back::STARVED_AFTER);
            self.events.push(Reverse(JobEvent { at, id, run: entry.run }));
        }
    }

    /// The first event of a wait lets the job spill. The second marks it as starved.
    fn end_patience(&mut self, id: u32) {
        let job = &self.jobs[id as usize];
        let is_second = self.spillable.get(&JobSize::of(job)).is_some_and(|ids| ids.contains(&id));
        if is_second && self.rule.call_back().is_some() && u64::from(job.gpus) <= self.home.gpus() {
            self.starved.insert((self.entries[id as usize].since, id));
        }
        insert(&mut self.spillable, job, id);
    }

    /// Queues a stopped job at home again.
    fn call_back(&mut self, id: u32, now: u64) {
        let job = &self.jobs[id as usize];
        let entry = &mut self.entries[id as usize];
        entry.phase = SpillPhase::Waiting;
        entry.run += 1;
        let patience = self.rule.call_back();
        let patience = patience.map_or(0, |patience| patience.seconds(job.gpus, entry.attained));
        insert(&mut self.called_back, job, id);
        self.begin_wait(id, patience, now);
        self.outcome.called_back += 1;
    }

    /// Records the work of the current run and frees its GPUs.
    fn end_run(&mut self, id: u32, now: u64) {
        let job = self.jobs[id as usize];
        let entry = &mut self.entries[id as usize];
        entry.attained += now.saturating_sub(entry.since + entry.cost);
        let gpus = job.held_gpus();
        let until_last_submit = now.min(self.last_submit).saturating_sub(entry.since);
        match &entry.phase {
            SpillPhase::Home { place } => {
                self.outcome.home_work += gpus * until_last_submit as f64;
                for node in self.home.nodes_of(place) {
                    self.at_home[node as usize].remove(&id);
                }
                self.home.release(place);
            }
            SpillPhase::Remote { place } => {
                self.outcome.remote_work += gpus * until_last_submit as f64;
                self.outcome.remote_work_all += gpus * (now - entry.since) as f64;
                self.remote.release(place);
                remove(&mut self.at_remote, &job, &(entry.since, id));
            }
            SpillPhase::Waiting | SpillPhase::Ended => {}
        }
    }

    fn begin_run(&mut self, id: u32, phase: SpillPhase, now: u64) {
        let job = &self.jobs[id as usize];
        let entry = &mut self.entries[id as usize];
        entry.cost = if entry.run > 0 { restart_cost(job.gpus) } else { 0 };
        entry.since = now;
        entry.run += 1;
        if let SpillPhase::Home { place } = &phase {
            for node in self.home.nodes_of(place) {
                self.at_home[node as usize].insert(id);
            }
        }
        let remaining = job.duration.saturating_sub(entry.attained);
        let turn = match (&phase, self.rule.call_back()) {
            (SpillPhase::Remote { .. }, Some(patience)) => {
                remaining.min(call_back::remote_turn(patience, job.gpus, entry.attained))
            }
            _ => remaining,
        };
        entry.phase = phase;
        self.events.push(Reverse(JobEvent { at: now + entry.cost + turn, id, run: entry.run }));
    }

    /// Removes a job from all queues, records its wait, and runs it.
    fn start(&mut self, id: u32, phase: SpillPhase, now: u64) {
        let job = &self.jobs[id as usize];
        remove(&mut self.waiting, job, &id);
        remove(&mut self.called_back, job, &id);
        remove(&mut self.spillable, job, &id);
        let entry = &mut self.entries[id as usize];
        let wait = now - entry.since;
        entry.was_starved = self.starved.remove(&(entry.since, id));
        let result = &mut self.outcome.jobs[id as usize];
        result.longest_wait = result.longest_wait.max(wait);
        if entry.run == 0 {
            self.outcome.longest_first_wait = self.outcome.longest_first_wait.max(wait);
        }
        self.begin_run(id, phase, now);
    }

    /// Starts starved jobs at home, the longest waiting first, and evicts other jobs if necessary.
    fn start_starved(&mut self, now: u64) {
        for (_, id) in self.starved.clone() {
            let job = self.jobs[id as usize];
            if !self.home.fits(job.gpus, job.milli) && !self.evict_for(&job, now) {
                continue;
            }
            if let Some(place) = self.home.place(job.gpus, job.milli) {
                self.start(id, SpillPhase::Home { place }, now);
            }
        }
    }

    /// Clears enough nodes for the job, the emptiest first. False if too few may be cleared.
    fn evict_for(&mut self, job: &ProtocolJob, now: u64) -> bool {
        let needed = job.gpus.div_ceil(self.home.per_node()) as usize;
        let mut nodes: Vec<u32> = (0..self.home.nodes()).collect();
        nodes.sort_by_key(|&node| Reverse(self.home.free_on(node)));
        let nodes: Vec<u32> =
            nodes.into_iter().filter(|&node| self.may_clear(node, now)).take(needed).collect();
        if nodes.len() < needed {
            return false;
        }
        for node in nodes {
            for id in self.at_home[node as usize].clone() {
                self.end_run(id, now);
                self.call_back(id, now);
                self.outcome.evictions += 1;
            }
        }
        true
    }

    fn may_clear(&self, node: u32, now: u64) -> bool {
        let mut entries = self.at_home[node as usize].iter().map(|&id| &self.entries[id as usize]);
        entries.all(|entry| call_back::may_evict(now - entry.since, entry.was_starved))
    }

    fn start_waiting(&mut self, now: u64) {
        while let Some(id) = first_fitting(&self.waiting, &self.home) {
            let job = &self.jobs[id as usize];
            let Some(place) = self.home.place(job.gpus, job.milli) else { break };
            self.start(id, SpillPhase::Home { place }, now);
        }
    }

    /// Starts the narrowest jobs first, so that the free GPUs end as many waits as possible.
    fn start_called_back(&mut self, now: u64) {
        loop {
            let free = self.home.free_total();
            let narrowest = self
                .called_back
                .iter()
                .take_while(|(size, _)| u64::from(size.gpus) <= free)
                .filter(|(size, _)| size.fits(&self.home))
                .find_map(|(_, ids)| ids.first().copied());
            let Some(id) = narrowest else { break };
            let job = &self.jobs[id as usize];
            let Some(place) = self.home.place(job.gpus, job.milli) else { break };
            self.start(id, SpillPhase::Home { place }, now);
            self.outcome.returned += 1;
        }
    }

    fn spill(&mut self, now: u64) {
        while let Some(id) = first_fitting(&self.spillable, &self.remote) {
            let job = &self.jobs[id as usize];
            let Some(place) = self.remote.place(job.gpus, job.milli) else { break };
            insert(&mut self.at_remote, job, (now, id));
            self.start(id, SpillPhase::Remote { place }, now);
            let entry = &mut self.entries[id as usize];
            self.outcome.spilled += u64::from(!entry.has_spilled);
            entry.has_spilled = true;
            self.recent_spills.push_back((now, id));
        }
    }

    /// Counts the jobs that spilled within the transfer time and would fit at home.
    fn count_wrong_way(&mut self, now: u64) {
        while self.recent_spills.front().is_some_and(|(at, _)| at + self.transfer < now) {
            self.recent_spills.pop_front();
        }
        if self.home.free_total() == 0 {
            return;
        }
        let before = self.recent_spills.len();
        self.recent_spills
            .retain(|&(_, id)| !JobSize::of(&self.jobs[id as usize]).fits(&self.home));
        self.outcome.wrong_way += (before - self.recent_spills.len()) as u64;
    }

    /// Moves remote jobs to free GPUs at home: the widest that fits, and among equals the one that
    /// has run there longest. Room for a wide job is rare, while narrow jobs soon find room again.
    fn move_home(&mut self, now: u64) {
        if self.rule.call_back().is_none() {
            return;
        }
        loop {
            let free = self.home.free_total();
            let widest = self
                .at_remote
                .iter()
                .rev()
                .filter(|(size, _)| u64::from(size.gpus) <= free && size.fits(&self.home))
                .filter_map(|(_, runs)| runs.first().copied())
                .find(|(since, _)| call_back::may_return(now - since));
            let Some((_, id)) = widest else { break };
            let job = self.jobs[id as usize];
            self.end_run(id, now);
            let Some(place) = self.home.place(job.gpus, job.milli) else { break };
            self.begin_run(id, SpillPhase::Home { place }, now);
            self.outcome.returned += 1;
        }
    }
}
