//! The progress of jobs between two versions of the state, with its latencies. This is in the
//! leader's memory only and decides nothing; the shell turns the events into metrics.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use federation_state::state::table::Table;
use federation_state::state::{Job, JobPhase, Lease, State};
use specs::id::{Epoch, GpuClass, JobId, LeaseId, SiteId};
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{AttemptPhase, Cause};
use specs::wire::client::JobState;
use specs::wire::peer::GuestPhase;

/// A step in a job's lifecycle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobEvent {
    /// It was placed for the first time, `after` its submission. There is no class for a job
    /// without GPUs, or for one that had already ended at a peer.
    Placed { class: Option<GpuClass>, after: Millis },
    /// It started for the first time, `after` its submission.
    Started { host: SiteId, after: Millis },
    /// It started at a peer, `after` it was lent.
    HandedOver { peer: SiteId, after: Millis },
    /// It ended. It has succeeded if its command exited with zero.
    Ended { state: JobState, succeeded: bool },
    /// It ended without success, for this cause. Follows its [`JobEvent::Ended`].
    Failed { cause: Cause },
}

/// Follows the jobs of a home.
#[derive(Debug, Clone)]
pub struct JobProgress {
    jobs: Table<JobId, Job>,
    leases: Table<LeaseId, Lease>,
    lent: BTreeMap<JobId, UnstartedLoan>,
}

/// A loan that has not started at its host yet.
#[derive(Debug, Clone)]
struct UnstartedLoan {
    epoch: Epoch,
    since: Timestamp,
}

impl JobProgress {
    /// Reports the events after this state.
    #[must_use]
    pub fn new(state: &State) -> Self {
        let jobs = state.jobs.clone();
        let leases = state.leases.clone();
        Self { jobs, leases, lent: BTreeMap::new() }
    }

    /// The events since the last call. The cost is proportional to the writes.
    pub fn follow(&mut self, state: &State, at: Timestamp) -> Vec<JobEvent> {
        let mut changed = BTreeSet::new();
        state.jobs.diff(&self.jobs, |id, job| {
            // A submission is no event.
            if !job.is_some_and(|job| job.is_queued() && job.epoch == Epoch(0)) {
                changed.insert(*id);
            }
        });
        state.leases.changed_since(&self.leases, |id| {
            let lease = state.leases.get(id).filter(|lease| state.is_own(&lease.home));
            changed.extend(lease.map(|lease| lease.job));
        });
        let mut events = Vec::new();
        for id in changed {
            let Some(job) = state.jobs.get(&id) else {
                self.lent.remove(&id);
                continue;
            };
            let before = self.jobs.get(&id);
            let had_run = before.is_some_and(|job| has_run(&self.leases, job));
            let after = Millis(at.minus(job.submitted_at).0);
            if job.epoch != Epoch(0) && before.is_none_or(|job| job.epoch == Epoch(0)) {
                events.push(JobEvent::Placed { class: class_of(state, job), after });
            }
            if !had_run && has_run(&state.leases, job) {
                let host = job.attempts.last().map(|it| it.host.clone());
                events.extend(host.map(|host| JobEvent::Started { host, after }));
            }
            let had_ended = before.is_some_and(Job::has_ended);
            events.extend(self.hand_over(job, at));
            if let JobPhase::Ended(ended) = &job.phase
                && !had_ended
            {
                let succeeded = ended.state == JobState::Finished && ended.outcome.is_success();
                events.push(JobEvent::Ended { state: ended.state, succeeded });
                events.extend(ended.outcome.cause().map(|cause| JobEvent::Failed { cause }));
            }
        }
        self.jobs = state.jobs.clone();
        self.leases = state.leases.clone();
        events
    }

    /// Records when a job is lent, and returns the event once it has started.
    fn hand_over(&mut self, job: &Job, at: Timestamp) -> Option<JobEvent> {
        if let JobPhase::Loaned(loan) = &job.phase
            && loan.phase == GuestPhase::Admitted
        {
            if self.lent.get(&job.id).is_none_or(|lent| lent.epoch != job.epoch) {
                self.lent.insert(job.id, UnstartedLoan { epoch: job.epoch, since: at });
            }
            return None;
        }
        let UnstartedLoan { epoch, since } = self.lent.remove(&job.id)?;
        let ran = job.attempt(epoch).filter(|it| it.started_at != Timestamp(0))?;
        Some(JobEvent::HandedOver { peer: ran.host.clone(), after: Millis(at.minus(since).0) })
    }
}

/// True if any attempt of a job has begun.
fn has_run(leases: &Table<LeaseId, Lease>, job: &Job) -> bool {
    let is_running = match &job.phase {
        JobPhase::Leased(leased) => leases.get(&leased.lease).is_some_and(|lease| {
            lease.parts.iter().all(|part| match part.phase {
                AttemptPhase::Starting => false,
                AttemptPhase::Running | AttemptPhase::Stopping | AttemptPhase::Ended => true,
            })
        }),
        JobPhase::Loaned(loan) => match loan.phase {
            GuestPhase::Admitted => false,
            GuestPhase::Running | GuestPhase::Ended => true,
        },
        JobPhase::Queued(_) | JobPhase::Ended(_) => false,
    };
    is_running || job.attempts.iter().any(|it| it.started_at != Timestamp(0))
}

/// The class of the GPUs that a job has, or had last.
fn class_of(state: &State, job: &Job) -> Option<GpuClass> {
    if job.spec().gpus_per_node.0 == 0 {
        return None;
    }
    match &job.phase {
        JobPhase::Leased(leased) if leased.class.is_some() => leased.class.clone(),
        JobPhase::Loaned(loan) => loan.slots.first().map(|slot| slot.class.clone()),
        JobPhase::Leased(_) | JobPhase::Queued(_) | JobPhase::Ended(_) => {
            let node = state.nodes.get(job.attempts.last()?.nodes.first()?)?;
            node.gpus.first().map(|gpu| gpu.info.class.clone())
        }
    }
}
