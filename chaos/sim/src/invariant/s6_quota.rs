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

use super::{BrokenProperties, held_gpus, reserved_nodes};
use crate::workload::accounts;
use crate::world::World;
use crate::world::coverage::Mark;
use crate::world::process::share_of;

const QUOTA: &str = "S6: quota holds federation-wide";

pub(crate) type HeldGpus = BTreeMap<(AccountId, Option<GpuClass>), GpuCount>;
type HeldMilli = BTreeMap<(AccountId, Option<GpuClass>), u64>;

/// The class and the thousandths of GPUs that a running job holds. `held_gpus` checks the number
/// that an exclusive job has recorded.
fn holds(state: &State, job: &Job) -> Option<(Option<GpuClass>, u64)> {
    match &job.phase {
        JobPhase::Leased(leased) => {
            let lease = state.leases.get(&leased.lease)?;
            let gpus: usize = lease.parts.iter().map(|part| part.gpus.len()).sum();
            let requested = gpus as u64 * share_of(&lease.spec);
            Some((leased.class.clone(), requested.max(u64::from(leased.held_gpus.0) * 1_000)))
        }
        JobPhase::Loaned(loan) => {
            let milli = loan.slots.iter().map(|slot| u64::from(slot.gpus.0) * 1_000).sum();
            Some((loan.slots.first().map(|slot| slot.class.clone()), milli))
        }
        JobPhase::Queued(_) | JobPhase::Ended(_) => None,
    }
}

/// The GPUs that each account holds, counted from the jobs and rounded up.
fn count(state: &State) -> HeldGpus {
    round_up(count_milli(state))
}

/// Like [`count`], with the unused GPUs of reservations as the site has last counted them.
pub(crate) fn count_for_guarantees(state: &State) -> HeldGpus {
    let mut held = count_milli(state);
    for (key, meter) in state.reservation_meters.iter() {
        for unused in &meter.classes {
            add(&mut held, &key.account, Some(&unused.terms.class), unused.terms.gpu_milli);
        }
    }
    round_up(held)
}

fn count_milli(state: &State) -> HeldMilli {
    let mut held = HeldMilli::new();
    for job in state.jobs.values() {
        let Some((class, milli)) = holds(state, job) else { continue };
        add(&mut held, &accounts::of(&job.spec()), class.as_ref(), milli);
    }
    held
}

fn add(held: &mut HeldMilli, account: &AccountId, class: Option<&GpuClass>, milli: u64) {
    for account in account.line() {
        for class in [Some(None), class.cloned().map(Some)].into_iter().flatten() {
            *held.entry((account.clone(), class)).or_default() += milli;
        }
    }
}

fn round_up(held: HeldMilli) -> HeldGpus {
    let gpus = held.into_iter().map(|(key, milli)| (key, u32::try_from(milli.div_ceil(1_000))));
    gpus.map(|(key, gpus)| (key, GpuCount(gpus.unwrap_or(u32::MAX)))).collect()
}

/// The unused GPUs of an account's reservations count for a start outside reservations.
pub(super) fn with_reservations(
    world: &mut World,
    command: &Command,
    before: &State,
    after: &State,
) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let Command::CommitPlan(plan) = command else { return found };
    if reserved_nodes::starts(command, before, after) > 0 {
        return found;
    }
    let mut reserved = HeldMilli::new();
    for (account, milli) in held_gpus::unused_milli(after, plan.at) {
        add(&mut reserved, &account, None, milli);
    }
    let earlier = count_milli(before);
    for (key, milli) in count_milli(after) {
        let Some((unused, quota)) = reserved.get(&key).zip(after.quotas.get(&key.0)) else {
            continue;
        };
        let max = quota.limits.iter().find(|it| it.class.is_none()).and_then(|it| it.max);
        let Some(max) = max.filter(|_| earlier.get(&key) < Some(&milli)) else { continue };
        world.mark(Mark::QuotasWithReservations);
        if milli + unused > u64::from(max.0) * 1_000 {
            found.push((QUOTA, format!("{} holds {milli} and {unused} unused, of {max}", key.0)));
        }
    }
    found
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

/// True if the quota limits could ever admit the job on that many GPUs of the class.
pub(crate) fn allows(home: &State, spec: &JobSpec, gpus: GpuCount, class: &GpuClass) -> bool {
    let line = accounts::of(spec).line().filter_map(|it| home.quotas.get(&it)).collect::<Vec<_>>();
    let mut limits = line.iter().flat_map(|quota| quota.limits_of(home.version, Some(class)));
    limits.all(|limit| limit.max.is_none_or(|max| gpus <= max))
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
