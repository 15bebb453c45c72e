//! Forecasts when leases end, and which GPUs become free here within [`SPILL_DELAY`].
//!
//! A job that would receive those GPUs has no reason to spill to a peer. A wrong forecast costs at
//! most that delay. The index is derived from the leases, in time linear in the changes.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use federation_state::rules::fits;
use federation_state::state::table::Table;
use federation_state::state::{JobPhase, Lease, State};
use specs::id::{GpuClass, LeaseId};
use specs::job::{JobClass, JobSpec};
use specs::unit::{GpuCount, Millis, Timestamp};

use crate::leader::placement::capacity::Capacity;

/// The delay that a job sees when it spills: the grant, the orders to the host, and the start.
pub(crate) const SPILL_DELAY: Millis = Millis(3_000);

/// The forecast end of each lease of this site's own jobs.
#[derive(Debug, Clone, Default)]
pub(crate) struct LeaseEnds {
    /// The leases as of the last `follow`.
    seen: Table<LeaseId, Lease>,
    ends: BTreeMap<LeaseId, u64>,
    by_end: BTreeMap<(u64, LeaseId), (GpuClass, GpuCount)>,
}

specs::collections!(LeaseEnds: ends, by_end);

impl LeaseEnds {
    pub(crate) fn follow(&mut self, state: &State, at: Timestamp) {
        let changes = state.leases.changes(&mut self.seen);
        for id in changes.keys {
            if let Some(end) = self.ends.remove(&id) {
                self.by_end.remove(&(end, id));
            }
            let lease = state.leases.get(&id).filter(|lease| state.is_own(&lease.home));
            let Some(lease) = lease else { continue };
            let Some(job) = state.jobs.get(&lease.job) else { continue };
            if let JobPhase::Leased(leased) = &job.phase
                && let Some(class) = &leased.class
            {
                let end = end_of(state, lease, at);
                self.ends.insert(id, end);
                self.by_end.insert((end, id), (class.clone(), lease.spec.gpus()));
            }
        }
    }

    /// The GPUs that become free before a job that spills now would have started.
    pub(crate) fn soon(&self, at: Timestamp) -> FreeSoon {
        let until = at.0.saturating_add(SPILL_DELAY.0);
        let mut soon = BTreeMap::<GpuClass, GpuCount>::new();
        let upcoming = self.by_end.range((at.0, LeaseId(0))..);
        for (_, (class, gpus)) in upcoming.take_while(|((end, _), _)| *end <= until) {
            let sum = soon.entry(class.clone()).or_default();
            *sum = sum.plus(*gpus);
        }
        FreeSoon(soon)
    }
}

/// GPUs that become free soon, less those that waiting jobs already count on.
#[derive(Debug, Clone, Default)]
pub(crate) struct FreeSoon(BTreeMap<GpuClass, GpuCount>);

impl FreeSoon {
    /// Sets GPUs aside for a waiting job, if they are enough together with those that are free now.
    pub(crate) fn take(&mut self, spec: &JobSpec, capacity: &Capacity) -> bool {
        let gpus = spec.gpus();
        let enough = self.0.iter_mut().find(|(class, soon)| {
            fits::class_will_do(spec, class) && soon.plus(capacity.free(class)) >= gpus
        });
        let Some((_, soon)) = enough else { return false };
        *soon = soon.minus(gpus);
        true
    }
}

/// The end of a lease that will end by itself, at an unknown time.
pub(crate) const UNKNOWN: u64 = u64::MAX - 1;
/// The end of a lease that runs until it is cancelled.
pub(crate) const NEVER: u64 = u64::MAX;

/// The forecast end of the lease.
pub(crate) fn end_of(state: &State, lease: &Lease, at: Timestamp) -> u64 {
    let spec = &lease.spec;
    if lease.stop.is_some() {
        return at.0.saturating_add(spec.grace.0);
    }
    let started_at = start_of(lease, at);
    let limit = limit_of(lease, at);
    let ran = at.0.saturating_sub(started_at.0);
    // A job that has run longer than usual is assumed to run as long again.
    let usual = usual(state, lease).map(|usual| {
        if ran < usual.0 { started_at.0.saturating_add(usual.0) } else { at.0.saturating_add(ran) }
    });
    let forecast = match (limit, usual) {
        (Some(limit), Some(usual)) => limit.min(usual),
        (Some(known), None) | (None, Some(known)) => known,
        (None, None) => match spec.class {
            JobClass::Training | JobClass::Simulation => UNKNOWN,
            JobClass::Service | JobClass::Interactive => NEVER,
        },
    };
    forecast.max(at.0)
}

/// The latest possible end; none if the lease has no time limit or has outlived it.
pub(crate) fn latest_end_of(lease: &Lease, at: Timestamp) -> Option<u64> {
    if lease.stop.is_some() {
        return Some(at.0.saturating_add(lease.spec.grace.0));
    }
    limit_of(lease, at).filter(|end| *end >= at.0)
}

/// When the time limit and the grace period have passed.
fn limit_of(lease: &Lease, at: Timestamp) -> Option<u64> {
    let spec = &lease.spec;
    let end = start_of(lease, at).0.saturating_add(spec.time_limit.0).saturating_add(spec.grace.0);
    (spec.time_limit > Millis::ZERO).then_some(end)
}

/// `at` for a lease that has not started yet.
fn start_of(lease: &Lease, at: Timestamp) -> Timestamp {
    let starts = lease.parts.iter().map(|part| part.started_at);
    starts.filter(|it| *it != Timestamp(0)).min().unwrap_or(at).min(at)
}

/// The usual run time of jobs of this class, in the nearest account that has run any.
fn usual(state: &State, lease: &Lease) -> Option<Millis> {
    if state.recent.is_empty() || lease.spec.is_cpu_only() {
        return None;
    }
    let job = state.jobs.get(&lease.job).filter(|_| state.is_own(&lease.home))?;
    let line: Vec<_> = job.account().line().collect();
    line.iter().rev().find_map(|account| state.recent.get(account)?.usual(lease.spec.class))
}
