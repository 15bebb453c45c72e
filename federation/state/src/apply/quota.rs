//! Commands that set quotas, and the charging of running jobs.

use alloc::string::String;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, GpuClass, JobId};
use specs::job::PRIORITY_MAX;
use specs::quota::{LIMITS_MAX, Limit, Quota, WEIGHT_MAX};
use specs::unit::GpuCount;
use specs::version::ClusterVersion;

use super::effect::{Effect, Effects};
use super::uid_pool;
use crate::command::{
    PartPlan, RemoveQuota, Reply, SetCpuQuota, SetPriceLimit, SetPriorities, SetQuota,
};
use crate::state::charge::{ArrayLimit, Charge, GpuUse, add, charge_of, keys};
use crate::state::{Job, JobPhase, State};

/// Maximum number of accounts with a quota.
pub(crate) const QUOTAS_MAX: usize = 65_536;

/// The class of a lease's GPUs. The caller has checked that they are all of one.
pub fn class_of(state: &State, parts: &[PartPlan]) -> Option<GpuClass> {
    let part = parts.first()?;
    let gpus = &state.nodes.get(&part.node)?.gpus;
    let first = part.gpus.first()?;
    gpus.iter().find(|gpu| gpu.info.index == *first).map(|gpu| gpu.info.class.clone())
}

/// Charges a job that has just been placed.
pub(crate) fn charge(state: &mut State, job: &Job) {
    if let Some(charge) = charge_of(job) {
        add(&mut state.used, &mut state.running, &charge);
    }
}

/// Removes the job's charge, and returns it.
pub(crate) fn discharge(state: &mut State, id: JobId) -> Option<Charge> {
    let charge = state.jobs.get(&id).and_then(charge_of)?;
    for key in keys(&charge) {
        let left = state.used.get(&key).copied().unwrap_or_default().minus(charge.held);
        if left == GpuUse::default() {
            state.used.remove(&key);
        } else {
            state.used.insert(key, left);
        }
    }
    if let Some(ArrayLimit { admission, .. }) = charge.array {
        let left = state.running.get(&admission).copied().unwrap_or_default().saturating_sub(1);
        if left == 0 {
            state.running.remove(&admission);
        } else {
            state.running.insert(admission, left);
        }
    }
    Some(charge)
}

fn refuse(message: String) -> Reply {
    Reply::Refused(Fault::new(FaultCode::InvalidArgument, message))
}

pub(crate) fn set(state: &mut State, fx: &mut Effects, command: &SetQuota) -> Reply {
    if state.version < ClusterVersion::QUEUEING {
        return Reply::NoOp("the site's version has no quota");
    }
    if command.weight > WEIGHT_MAX {
        return refuse(alloc::format!("a weight of {} is more than {WEIGHT_MAX}", command.weight));
    }
    let mut quota = state.quotas.get(&command.account).cloned().unwrap_or_else(unlimited);
    if let Some(limit) = &command.limit {
        if let Some(max) = limit.max.filter(|max| limit.guaranteed > *max) {
            let guaranteed = limit.guaranteed;
            return refuse(alloc::format!(
                "{guaranteed} GPUs cannot be guaranteed: no more than {max} may be held"
            ));
        }
        put(&mut quota, limit.clone());
    }
    if quota.limits.len() > LIMITS_MAX {
        return refuse(alloc::format!("an account has at most {LIMITS_MAX} limits"));
    }
    if command.weight > 0 {
        quota.weight = command.weight;
    }
    store(state, fx, &command.account, quota)
}

fn store(state: &mut State, fx: &mut Effects, account: &AccountId, quota: Quota) -> Reply {
    if state.quotas.len() >= QUOTAS_MAX && !state.quotas.contains(account) {
        return refuse(alloc::format!("a site has at most {QUOTAS_MAX} accounts"));
    }
    state.agreed.quotas.insert(account.clone(), quota);
    uid_pool::allocate(state, account);
    fx.insert(Effect::Plan);
    Reply::Done
}

/// Affects only jobs that are admitted later.
pub(crate) fn set_priorities(
    state: &mut State,
    fx: &mut Effects,
    command: &SetPriorities,
) -> Reply {
    if state.version < ClusterVersion::ENDINGS {
        return Reply::NoOp("the site's version has no priorities of accounts");
    }
    if let Some(high) =
        command.max.into_iter().chain(command.default).find(|value| *value > PRIORITY_MAX)
    {
        return refuse(alloc::format!("a priority of {high} is more than {PRIORITY_MAX}"));
    }
    let mut quota = state.quotas.get(&command.account).cloned().unwrap_or_else(unlimited);
    quota.priority_max = command.max.or(quota.priority_max).filter(|max| *max < PRIORITY_MAX);
    if command.removes_default {
        quota.priority_default = None;
    }
    quota.priority_default = command.default.or(quota.priority_default);
    store(state, fx, &command.account, quota)
}

pub(crate) fn set_cpus(state: &mut State, fx: &mut Effects, command: &SetCpuQuota) -> Reply {
    if state.version < ClusterVersion::ISOLATION {
        return Reply::NoOp("the site's version has no quota of CPUs");
    }
    let mut quota = state.quotas.get(&command.account).cloned().unwrap_or_else(unlimited);
    quota.cpus_max = command.max;
    store(state, fx, &command.account, quota)
}

pub(crate) fn set_price_limit(
    state: &mut State,
    fx: &mut Effects,
    command: &SetPriceLimit,
) -> Reply {
    if state.version < ClusterVersion::V35 {
        return Reply::NoOp("the site's version has no limits on prices");
    }
    let mut quota = state.quotas.get(&command.account).cloned().unwrap_or_else(unlimited);
    quota.price_max = command.max;
    store(state, fx, &command.account, quota)
}

fn unlimited() -> Quota {
    Quota {
        limits: Vec::new(),
        weight: 0,
        priority_max: None,
        priority_default: None,
        cpus_max: None,
        price_max: None,
    }
}

fn put(quota: &mut Quota, limit: Limit) {
    quota.limits.retain(|it| it.class != limit.class);
    if limit.max.is_some() || limit.guaranteed > GpuCount::ZERO {
        quota.limits.push(limit);
        quota.limits.sort_by(|one, other| one.class.cmp(&other.class));
    }
}

pub(crate) fn remove(state: &mut State, fx: &mut Effects, command: &RemoveQuota) -> Reply {
    if !state.agreed.quotas.remove(&command.account) {
        return Reply::NoOp("the account has no quota");
    }
    state.agreed.storage_limits.remove(&command.account);
    state.agreed.budgets.remove(&command.account);
    fx.insert(Effect::Plan);
    Reply::Done
}

/// Recharges all running local jobs with the current class of their GPUs.
pub(crate) fn charge_running(state: &mut State) {
    let leased: Vec<(JobId, Option<GpuClass>)> = state
        .leases
        .values()
        .filter(|lease| state.is_own(&lease.home))
        .map(|lease| {
            let parts: Vec<PartPlan> = lease.parts.iter().map(part_plan).collect();
            (lease.job, class_of(state, &parts))
        })
        .collect();
    for (id, class) in leased {
        discharge(state, id);
        let Some(job) = state.agreed.jobs.get_mut(&id) else { continue };
        if let JobPhase::Leased(leased) = &mut job.phase {
            leased.class = class;
        }
        let job = job.clone();
        charge(state, &job);
    }
}

fn part_plan(part: &crate::state::NodeAllocation) -> PartPlan {
    PartPlan { node: part.node.clone(), gpus: part.gpus.clone() }
}
