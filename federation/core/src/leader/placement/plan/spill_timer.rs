//! When a waiting job may spill, and to which hosts.

use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::rules::engines;
use federation_state::state::{Job, State};
use specs::id::{GpuClass, JobId};
use specs::job::JobSpec;
use specs::unit::{GpuCount, Millis, Timestamp};

use crate::leader::placement::sites::{SiteCandidate, SiteScores};

/// A job is about to start if a peer has room and its [`SpillTimer`] is this close to expiry.
pub(super) const STARTS_SOON: Millis = Millis(5_000);

/// How long a job waits before it may spill to a peer.
pub(crate) struct SpillTimer {
    /// All hosts.
    pub scores: Arc<SiteScores>,
    /// The hosts whose price the job's wait justifies, now or when the timer expires.
    pub(super) affordable: Arc<SiteScores>,
    pub waited: Millis,
    /// The waiting time at which the timer expires for the first host.
    pub patience: Millis,
    could_run_at_home: bool,
    /// The position of the host with the lowest cost.
    cheapest: Option<usize>,
    /// The classes that the job's quota excludes.
    closed: Vec<GpuClass>,
    /// The job may soon get nodes from an engine of its home.
    awaits_engine: bool,
    /// The nodes that the plan keeps for an elastic job while it waits for more.
    pub(super) available_nodes: u32,
}

/// A waiting job whose timer has expired.
#[derive(Debug, Clone)]
pub(crate) struct SpillingJob {
    pub job: JobId,
    pub gpus_per_node: GpuCount,
    pub expired_for: Millis,
    affordable: Arc<SiteScores>,
    closed: Vec<GpuClass>,
}

impl SpillingJob {
    /// The hosts that the job may ask for GPUs, the best first. Granted GPUs that its quota
    /// excludes would be idle, and would prevent the host from granting others.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &SiteCandidate> + Clone {
        let all = self.affordable.candidates.iter();
        all.filter(|host| host.could_hold && !self.closed.contains(&host.class))
    }
}

impl SpillTimer {
    pub(crate) fn new(
        scores: Arc<SiteScores>,
        waited: Millis,
        could_run_at_home: bool,
        closed: &[GpuClass],
    ) -> Self {
        let mut timer = Self {
            affordable: scores.clone(),
            patience: scores.patience.least,
            could_run_at_home,
            cheapest: if could_run_at_home { None } else { cheapest(&scores, closed) },
            closed: closed.to_vec(),
            waited,
            awaits_engine: false,
            available_nodes: 0,
            scores,
        };
        let all = &timer.scores.candidates;
        let usable = all.iter().filter(|host| !closed.contains(&host.class));
        timer.patience =
            usable.map(|host| timer.patience_for(host)).min().unwrap_or(timer.patience);
        let justified = waited.max(timer.patience);
        let affordable = all.iter().filter(|host| timer.patience_for(host) <= justified);
        if affordable.clone().count() < all.len() {
            let candidates = affordable.cloned().collect();
            timer.affordable =
                Arc::new(SiteScores { candidates, is_partial: true, ..*timer.scores });
        }
        timer
    }

    /// The waiting time from which the job may go to the host. A host that has refused the job, or
    /// would end it too late, does not come first for its price.
    pub(crate) fn patience_for(&self, host: &SiteCandidate) -> Millis {
        let best = self.scores.candidates.first().unwrap_or(host);
        let is_worse = (host.has_refused, host.is_late) > (best.has_refused, best.is_late);
        let least = if is_worse { self.wait_for_price(best) } else { Millis::ZERO };
        self.wait_for_price(host).max(least).max(self.patience)
    }

    fn wait_for_price(&self, host: &SiteCandidate) -> Millis {
        if self.could_run_at_home {
            return self.scores.patience.at_home(host);
        }
        self.scores.patience.for_cheapest(host, self.cheapest_host().unwrap_or(host))
    }

    /// The host that a job waits for, if its home could not run it.
    pub(crate) fn cheapest_host(&self) -> Option<&SiteCandidate> {
        self.scores.candidates.get(self.cheapest?)
    }

    /// Gives the engines of the job's home their time.
    pub(crate) fn with_engines(self, state: &State, spec: &JobSpec) -> Self {
        if self.waited >= engines::SPILL_AFTER || !engines::is_any_ready(state, spec) {
            return self;
        }
        Self { patience: self.patience.max(engines::SPILL_AFTER), awaits_engine: true, ..self }
    }

    /// Makes an elastic job wait for more nodes than those that it has at home.
    pub(super) fn settling(self, patience: Millis, available_nodes: u32) -> Self {
        Self { patience, available_nodes, ..self }
    }

    /// For how long the job has been allowed to spill; none while it has to wait at home.
    pub(crate) fn expired_for(&self) -> Option<Millis> {
        (self.waited >= self.patience).then(|| self.waited.minus(self.patience))
    }

    pub(super) fn remaining(&self) -> Millis {
        self.patience.minus(self.waited)
    }

    /// None while the job has to wait at home.
    pub(super) fn spilling(&self, job: JobId, spec: &JobSpec) -> Option<SpillingJob> {
        Some(SpillingJob {
            job,
            gpus_per_node: spec.gpus_per_node,
            expired_for: self.expired_for()?,
            affordable: self.affordable.clone(),
            closed: self.closed.clone(),
        })
    }

    /// True if the job is about to start at a peer or on an engine.
    pub(super) fn starts_soon(&self, job: &Job, at: Timestamp) -> bool {
        if self.awaits_engine || self.available_nodes > 0 {
            return true;
        }
        let is_near_expiry = match self.expired_for() {
            None => self.remaining() <= STARTS_SOON,
            Some(expired_for) => expired_for < STARTS_SOON,
        };
        let mut candidates = self.affordable.candidates.iter();
        is_near_expiry
            && candidates.any(|it| it.has_room && job.avoids(&it.site, at) == Millis::ZERO)
    }
}

/// The position of the host with the lowest cost, among those that could take the job in time.
fn cheapest(scores: &SiteScores, closed: &[GpuClass]) -> Option<usize> {
    let usable = scores.candidates.iter().enumerate().filter(|(_, host)| {
        host.could_hold && !host.has_refused && !host.is_late && !closed.contains(&host.class)
    });
    usable.min_by_key(|(_, host)| scores.patience.cost_at(host)).map(|(position, _)| position)
}
