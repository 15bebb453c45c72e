//! S6: quota holds federation-wide, also during partitions. No plan takes an account or its
//! ancestors past their limits, with usage recounted from the jobs. An account never executes on
//! more GPUs, at all sites together, than its home counts. Source: the design, promise S6; Kueue's
//! phantom quota, where a manager and its workers count separately.

use std::collections::BTreeMap;

use federation_core::{Command, Job, JobPhase, State};
use gpu_agent_core::KnownAttempt;
use specs::id::{AccountId, GpuClass};
use specs::job::JobSpec;
use specs::unit::GpuCount;

use super::BrokenProperties;
use crate::workload::accounts;
use crate::world::World;

const QUOTA: &str = "S6: quota holds federation-wide";

pub(crate) type HeldGpus = BTreeMap<(AccountId, Option<GpuClass>), GpuCount>;

/// The class and the number of GPUs that a running job holds.
fn holds(state: &State, job: &Job) -> Option<(Option<GpuClass>, GpuCount)> {
    match &job.phase {
        JobPhase::Leased(leased) => {
            let lease = state.leases.get(&leased.lease)?;
            let gpus: usize = lease.parts.iter().map(|part| part.gpus.len()).sum();
            Some((leased.class.clone(), GpuCount(u32::try_from(gpus).unwrap_or(u32::MAX))))
        }
        JobPhase::Loaned(loan) => {
            let gpus = loan.slots.iter().fold(GpuCount::ZERO, |sum, slot| sum.plus(slot.gpus));
            Some((loan.slots.first().map(|slot| slot.class.clone()), gpus))
        }
        JobPhase::Queued(_) | JobPhase::Ended(_) => None,
    }
}

/// The GPUs that each account holds, counted from the jobs.
pub(crate) fn count(state: &State) -> HeldGpus {
    let mut held = HeldGpus::new();
    for job in state.jobs.values() {
        let Some((class, gpus)) = holds(state, job) else { continue };
        for account in accounts::of(&job.spec()).line() {
            for class in [Some(None), class.clone().map(Some)].into_iter().flatten() {
                let sum = held.entry((account.clone(), class)).or_default();
                *sum = sum.plus(gpus);
            }
        }
    }
    held
}

pub(crate) fn on_commit(command: &Command, before: &State, after: &State) -> BrokenProperties {
    let Command::CommitPlan(_) = command else { return BrokenProperties::new() };
    if after.quotas.is_empty() {
        return BrokenProperties::new();
    }
    let before = count(before);
    let now = count(after);
    let mut found = BrokenProperties::new();
    for (account, quota) in after.quotas.iter() {
        for limit in &quota.limits {
            let key = (account.clone(), limit.class.clone());
            let held_before = before.get(&key).copied().unwrap_or_default();
            let now = now.get(&key).copied().unwrap_or_default();
            if let Some(max) = limit.max.filter(|max| now > *max && now > held_before) {
                let detail = format!("{account} holds {now} of {:?}, may hold {max}", limit.class);
                found.push((QUOTA, detail));
            }
        }
    }
    found
}

/// Processes of a job begin to execute somewhere.
pub(crate) fn on_start(world: &World, known: &KnownAttempt) -> BrokenProperties {
    let Some(home) = world.site_index(&known.home) else { return BrokenProperties::new() };
    let state = world.sites[home].log.latest();
    if state.quotas.is_empty() {
        return BrokenProperties::new();
    }
    let Some(job) = state.jobs.get(&known.job) else { return BrokenProperties::new() };
    let counted = count(state);
    let mut found = BrokenProperties::new();
    for account in accounts::of(&job.spec()).line() {
        let executing = world
            .oracle
            .gpus
            .values()
            .filter(|(_, other)| other.home == known.home)
            .filter_map(|(_, other)| state.jobs.get(&other.job))
            .filter(|job| accounts::of(&job.spec()).line().any(|it| it == account))
            .count();
        let counted = counted.get(&(account.clone(), None)).copied().unwrap_or_default();
        if executing as u64 > u64::from(counted.0) {
            let detail = format!("{executing} GPUs execute for {account}, {counted} are counted");
            found.push((QUOTA, detail));
        }
    }
    found
}

/// True if the quota limits could ever admit the job on that class.
pub(crate) fn allows(home: &State, spec: &JobSpec, class: &GpuClass) -> bool {
    let line = accounts::of(spec).line().filter_map(|it| home.quotas.get(&it)).collect::<Vec<_>>();
    let mut limits = line.iter().flat_map(|quota| quota.limits_of(home.version, Some(class)));
    limits.all(|limit| limit.max.is_none_or(|max| spec.gpus() <= max))
}

/// The number of queued jobs that quota alone blocks, on every class.
pub(crate) fn bound(state: &State) -> u64 {
    if state.quotas.is_empty() {
        return 0;
    }
    let held = count(state);
    state.queued().filter(|job| is_blocked(state, &held, &job.spec())).count() as u64
}

fn is_blocked(state: &State, held: &HeldGpus, spec: &JobSpec) -> bool {
    accounts::of(spec).line().any(|account| {
        let Some(quota) = state.quotas.get(&account) else { return false };
        let now = held.get(&(account, None)).copied().unwrap_or_default();
        let mut maxima =
            quota.limits.iter().filter(|it| it.class.is_none()).filter_map(|it| it.max);
        maxima.any(|max| now.plus(spec.gpus()) > max && spec.gpus() <= max)
    })
}
