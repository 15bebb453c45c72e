//! The model of a home with a queue and a remote site: a discrete-event simulation.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::time::Duration;

use crate::node_pool::{Place, Pool};
use crate::protocol::{FinishedJob, JobEvent, ProtocolJob, ProtocolOutcome};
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
}

impl SpillRule {
    fn patience(&self, job: &ProtocolJob) -> u64 {
        let hours = job.duration as f64 / 3_600.0;
        match self {
            Self::NoWait => 0,
            Self::Constant(seconds) => whole_seconds(*seconds),
            Self::Resource(seconds) => whole_seconds(seconds * job.held_gpus()),
            Self::Compute(seconds) => whole_seconds(seconds * job.held_gpus() * hours),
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
            phases: vec![SpillPhase::Waiting; self.jobs.len()],
            waiting: BTreeMap::new(),
            spillable: BTreeMap::new(),
            events: BinaryHeap::new(),
            recent_spills: VecDeque::new(),
            outcome: ProtocolOutcome { jobs: results, ..ProtocolOutcome::default() },
        };
        engine.run();
        engine.outcome
    }
}

#[derive(Debug, Clone)]
enum SpillPhase {
    Waiting,
    Home { place: Place },
    Remote { place: Place },
    Ended,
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

type JobsBySize = BTreeMap<JobSize, BTreeSet<u32>>;

struct SpillEngine<'a> {
    rule: SpillRule,
    jobs: &'a [ProtocolJob],
    last_submit: u64,
    transfer: u64,
    home: Pool,
    remote: Pool,
    phases: Vec<SpillPhase>,
    waiting: JobsBySize,
    /// Waiting jobs whose patience has ended.
    spillable: JobsBySize,
    /// The ends of patience, as run 0, and the ends of jobs, as run 1.
    events: BinaryHeap<Reverse<JobEvent>>,
    /// Jobs that spilled within the transfer time, by the time of the spill.
    recent_spills: VecDeque<(u64, u32)>,
    outcome: ProtocolOutcome,
}

fn insert(queue: &mut JobsBySize, job: &ProtocolJob, id: u32) {
    queue.entry(JobSize::of(job)).or_default().insert(id);
}

fn remove(queue: &mut JobsBySize, job: &ProtocolJob, id: u32) {
    let size = JobSize::of(job);
    if let Some(ids) = queue.get_mut(&size) {
        ids.remove(&id);
        if ids.is_empty() {
            queue.remove(&size);
        }
    }
}

/// The earliest submitted job that fits.
fn first_fitting(queue: &JobsBySize, pool: &Pool) -> Option<u32> {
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
                let at = now.saturating_add(self.rule.patience(&self.jobs[next]));
                self.events.push(Reverse(JobEvent { at, id, run: 0 }));
                next += 1;
            }
            self.start_waiting(now);
            // A patience of zero ends at the moment of submission.
            self.handle_due_events(now);
            self.spill(now);
            self.count_wrong_way(now);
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
        if event.run > 0 {
            self.end(id, now);
        } else if let SpillPhase::Waiting = self.phases[id as usize] {
            insert(&mut self.spillable, &self.jobs[id as usize], id);
        }
    }

    /// Records the work of a job and frees its GPUs.
    fn end(&mut self, id: u32, now: u64) {
        let job = self.jobs[id as usize];
        let until_last_submit = now.min(self.last_submit).saturating_sub(now - job.duration);
        let work = job.held_gpus() * until_last_submit as f64;
        match std::mem::replace(&mut self.phases[id as usize], SpillPhase::Ended) {
            SpillPhase::Home { place } => {
                self.outcome.home_work += work;
                self.home.release(&place);
            }
            SpillPhase::Remote { place } => {
                self.outcome.remote_work += work;
                self.outcome.remote_work_all += job.gpu_seconds();
                self.remote.release(&place);
            }
            SpillPhase::Waiting | SpillPhase::Ended => {}
        }
    }

    /// Removes a job from the queues, records its result, and runs it.
    fn start(&mut self, id: u32, phase: SpillPhase, now: u64) {
        let job = &self.jobs[id as usize];
        remove(&mut self.waiting, job, id);
        remove(&mut self.spillable, job, id);
        let wait = now - job.submit;
        let jct = wait + job.duration;
        self.outcome.jobs[id as usize] = FinishedJob { jct, wait, longest_wait: wait };
        self.outcome.longest_first_wait = self.outcome.longest_first_wait.max(wait);
        self.phases[id as usize] = phase;
        self.events.push(Reverse(JobEvent { at: now + job.duration, id, run: 1 }));
    }

    fn start_waiting(&mut self, now: u64) {
        while let Some(id) = first_fitting(&self.waiting, &self.home) {
            let job = &self.jobs[id as usize];
            let Some(place) = self.home.place(job.gpus, job.milli) else { break };
            self.start(id, SpillPhase::Home { place }, now);
        }
    }

    fn spill(&mut self, now: u64) {
        while let Some(id) = first_fitting(&self.spillable, &self.remote) {
            let job = &self.jobs[id as usize];
            let Some(place) = self.remote.place(job.gpus, job.milli) else { break };
            self.start(id, SpillPhase::Remote { place }, now);
            self.outcome.spilled += 1;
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
}
