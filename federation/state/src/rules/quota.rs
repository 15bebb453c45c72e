//! Quota: how many GPUs an account's jobs may hold, here and at peers together. It is counted at
//! the jobs' home, where leases and loans are agreed on, so it holds during a partition.
//! Jobs without GPUs count only against a limit of CPUs.
//! The unused GPUs of reservations count too, except for a job that starts inside one.
//!
//! A plan may be stale, so [`check`] runs again when an assignment is committed.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, GpuClass, NodeId, RequestId, Revision};
use specs::job::JobSpec;
use specs::quota::{Limit, Priorities, Quota};
use specs::unit::GpuCount;
use specs::usage::millionths_text;
use specs::version::ClusterVersion;

use super::metering::budgets::spent_budget;
use super::metering::reservations::unused_milli;
use super::reservation::serving;
use super::suggestions::meant_account;
use crate::state::charge::{
    ArrayLimit, Charge, GpuUse, UseKey, account_of, is_own, keys, to_milli,
};
use crate::state::{Job, State};

/// Why a charge exceeds the quota.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QuotaExceeded {
    /// A limit of the account named. `used` is rounded up; `milli` has the same in thousandths.
    Account {
        account: AccountId,
        class: Option<GpuClass>,
        max: GpuCount,
        used: GpuCount,
        milli: u64,
        /// The job's charge, rounded up.
        asked: GpuCount,
        /// As in [`Charge`].
        has_unused: bool,
        /// The part of `milli` that is reserved, and that no job holds.
        reserved_milli: u64,
    },
    /// The CPU limit of the account named.
    Cpus { account: AccountId, max: u32, used_milli: u64 },
    /// The array has reached its limit of running jobs.
    Array { max: u32 },
    /// The account was removed, and has no parent account.
    Closed { account: AccountId },
    /// The budget of the account named is spent.
    Budget { account: AccountId },
}

impl QuotaExceeded {
    /// True if the job alone exceeds a limit of GPUs.
    pub fn is_permanent(&self) -> bool {
        matches!(self, Self::Account { max, asked, .. } if asked > max)
    }
}

impl fmt::Display for QuotaExceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Account {
                account, class, max, milli, reserved_milli, asked, has_unused, ..
            } => {
                let of = class.as_ref().map(ToString::to_string);
                let of = of.map_or_else(String::new, |class| alloc::format!(" of {class}"));
                let used = millionths_text(milli.saturating_mul(1_000));
                write!(f, "{account} may hold {max} GPUs{of} and holds {used}")?;
                if *reserved_milli > 0 {
                    let reserved = millionths_text(reserved_milli.saturating_mul(1_000));
                    write!(f, " ({reserved} reserved and unused)")?;
                }
                if *has_unused {
                    write!(f, "; the job would hold {asked}, because its nodes are exclusive")?;
                }
                Ok(())
            }
            Self::Cpus { account, max, used_milli } => {
                let used = used_milli.div_ceil(1_000);
                write!(f, "{account} may hold {max} CPUs in jobs without GPUs and holds {used}")
            }
            Self::Array { max } => write!(f, "{max} jobs of its array run, and no more may"),
            Self::Budget { account } => write!(f, "{account} has spent its budget"),
            Self::Closed { account } => {
                write!(f, "the account {account} was removed, so none of its jobs start")
            }
        }
    }
}

/// Checks that the account and all its parents may hold the additional GPUs or CPUs.
///
/// # Errors
/// The first limit that is exceeded.
pub fn check(state: &State, charge: &Charge) -> Result<(), QuotaExceeded> {
    check_beside(state, charge, &PlannedUse::default())
}

fn check_beside(state: &State, charge: &Charge, taken: &PlannedUse) -> Result<(), QuotaExceeded> {
    if let Some(account) = spent_budget(state, &charge.account) {
        return Err(QuotaExceeded::Budget { account });
    }
    if let Some(ArrayLimit { admission, max }) = charge.array {
        let running = state.running.get(&admission).copied().unwrap_or_default();
        let more = taken.arrays.get(&admission).copied().unwrap_or_default();
        if running.saturating_add(more) >= max {
            return Err(QuotaExceeded::Array { max });
        }
    }
    let mut is_known = charge.is_own || state.version < ClusterVersion::ENDINGS;
    if state.quotas.is_empty() && is_known {
        return Ok(());
    }
    for account in charge.account.line() {
        let Some(quota) = state.quotas.get(&account) else { continue };
        is_known = true;
        if charge.is_cpu_only() {
            check_cpus(state, account, quota, charge, taken)?;
            continue;
        }
        for limit in quota.limits_of(state.version, charge.class.as_ref()) {
            let Some(max) = limit.max else { continue };
            let key = UseKey { account: account.clone(), class: limit.class.clone() };
            let reserved_milli =
                if charge.is_reserved { 0 } else { unused_beside(state, &key, &taken.reserved) };
            let used =
                use_beside(state, &key, &taken.gpus).plus(GpuUse::from_milli(reserved_milli));
            if used.plus(charge.held).milli(state.version) > to_milli(max) {
                let milli = used.milli(state.version);
                let used = used.gpus(state.version);
                return Err(QuotaExceeded::Account {
                    account,
                    class: key.class,
                    max,
                    used,
                    milli,
                    asked: charge.held.gpus(state.version),
                    has_unused: charge.has_unused,
                    reserved_milli,
                });
            }
        }
    }
    if is_known { Ok(()) } else { Err(QuotaExceeded::Closed { account: charge.account.clone() }) }
}

fn check_cpus(
    state: &State,
    account: AccountId,
    quota: &Quota,
    charge: &Charge,
    taken: &PlannedUse,
) -> Result<(), QuotaExceeded> {
    let Some(max) = quota.cpus_max else { return Ok(()) };
    let key = UseKey { account, class: None };
    let used_milli = exact_use(state, &key, &taken.gpus).cpu_milli;
    if used_milli.saturating_add(charge.held.cpu_milli) > u64::from(max) * 1_000 {
        return Err(QuotaExceeded::Cpus { account: key.account, max, used_milli });
    }
    Ok(())
}

/// Checks that a job without GPUs would be within its CPU quota if nothing else ran.
///
/// # Errors
/// The lowest limit of the account and its parents, if the job alone exceeds it.
pub fn check_cpu_quota(state: &State, spec: &JobSpec, submitter: &str) -> Result<(), Fault> {
    if !spec.is_cpu_only() {
        return Ok(());
    }
    let account = spec.account.clone().unwrap_or_else(|| account_of(submitter));
    let asked = (u64::from(spec.needs.cpu_milli) * u64::from(spec.min_nodes())).div_ceil(1_000);
    let limits =
        account.line().filter_map(|above| Some((state.quotas.get(&above)?.cpus_max?, above)));
    let Some((max, above)) = limits.min().filter(|(max, _)| u64::from(*max) < asked) else {
        return Ok(());
    };
    let message = alloc::format!(
        "`{}` could never run: {above} may hold {max} CPUs in jobs without GPUs, and the job asks \
         {asked}",
        spec.name()
    );
    let hint = alloc::format!(
        "ask for fewer CPUs, or have an operator run `federation account set {above} --cpus {asked}`"
    );
    Err(Fault::new(FaultCode::Unplaceable, message).with_hint(hint))
}

/// True if the account is entitled to more GPUs of a class; none if it has no guarantee. `is_under`
/// returns whether the account holds less than a limit guarantees.
///
/// An account is never entitled to more than its parents, so their guarantees apply to it as well.
pub fn is_due(
    state: &State,
    account: &AccountId,
    class: Option<&GpuClass>,
    is_under: impl Fn(&Limit) -> bool,
) -> Option<bool> {
    let is_under_own = is_under_guarantee(state, account, class, &is_under)?;
    if !is_under_own || state.version < ClusterVersion::ENDINGS {
        return Some(is_under_own);
    }
    let mut line = account.line();
    Some(line.all(|above| is_under_guarantee(state, &above, class, &is_under).unwrap_or(true)))
}

/// None if the account itself has no guarantee for the class.
fn is_under_guarantee(
    state: &State,
    account: &AccountId,
    class: Option<&GpuClass>,
    is_under: impl Fn(&Limit) -> bool,
) -> Option<bool> {
    let limits = state.quotas.get(account)?.limits_of(state.version, class);
    let mut guarantees = limits.filter(|limit| limit.guaranteed > GpuCount::ZERO).peekable();
    guarantees.peek()?;
    Some(guarantees.any(is_under))
}

/// The classes for which the account or one of its parents has a maximum.
fn limited_classes(state: &State, account: &AccountId) -> Vec<GpuClass> {
    if state.quotas.is_empty() {
        return Vec::new();
    }
    let quotas = account.line().filter_map(|it| state.quotas.get(&it));
    let limits = quotas.flat_map(|quota| quota.limits.iter().filter(|it| it.max.is_some()));
    let names = limits.filter_map(|it| it.class.as_ref());
    let mut classes: Vec<GpuClass> = names.flat_map(|name| name.covered(state.version)).collect();
    classes.sort();
    classes.dedup();
    classes
}

/// The classes in which the job requests more than its account may ever hold.
pub fn never(state: &State, job: &Job, spec: &JobSpec) -> Vec<GpuClass> {
    let charge = Charge::new(job, spec, None);
    let requested = charge.milli(state.version);
    let mut classes = limited_classes(state, &charge.account);
    classes.retain(|class| {
        let mut quotas = charge.account.line().filter_map(|above| state.quotas.get(&above));
        quotas.any(|quota| {
            let mut limits = quota.limits_of(state.version, Some(class));
            limits.any(|limit| limit.max.is_some_and(|max| to_milli(max) < requested))
        })
    });
    classes
}

pub(crate) fn held(state: &State, key: &UseKey) -> GpuCount {
    held_beside(state, key, &BTreeMap::new())
}

/// The held GPUs, including those that a plan has assigned so far.
pub fn held_beside(state: &State, key: &UseKey, taken: &BTreeMap<UseKey, GpuUse>) -> GpuCount {
    let unused = GpuUse::from_milli(unused_beside(state, key, &BTreeMap::new()));
    use_beside(state, key, taken).plus(unused).gpus(state.version)
}

/// The unused thousandths of GPUs in reservations, without those that a plan has assigned.
fn unused_beside(state: &State, key: &UseKey, taken: &BTreeMap<UseKey, GpuUse>) -> u64 {
    if state.reservation_meters.is_empty() {
        return 0;
    }
    let left = key.covered(state.version).into_iter().map(|key| {
        let assigned = taken.get(&key).map_or(0, |it| it.milli(state.version));
        unused_milli(state, &key).saturating_sub(assigned)
    });
    left.sum()
}

/// True if unused GPUs of reservations count for the account or one of its parents.
pub fn counts_reservations(state: &State, account: &AccountId) -> bool {
    !state.reservation_meters.is_empty()
        && account.line().any(|account| unused_milli(state, &UseKey { account, class: None }) > 0)
}

/// The charge of an attempt whose first node at this site is that one.
pub fn on_node(state: &State, mut charge: Charge, node: Option<&NodeId>) -> Charge {
    charge.is_reserved |= node.is_some_and(|node| serving(state, node, &charge.account).is_some());
    charge
}

fn use_beside(state: &State, key: &UseKey, taken: &BTreeMap<UseKey, GpuUse>) -> GpuUse {
    if key.class.is_none() {
        return exact_use(state, key, taken);
    }
    let keys = key.covered(state.version);
    keys.iter().fold(GpuUse::default(), |sum, key| sum.plus(exact_use(state, key, taken)))
}

/// The use of the key's own class, without the classes that it covers.
pub fn exact_use(state: &State, key: &UseKey, taken: &BTreeMap<UseKey, GpuUse>) -> GpuUse {
    let used = state.used.get(key).copied().unwrap_or_default();
    used.plus(taken.get(key).copied().unwrap_or_default())
}

/// Counts the GPUs that a plan assigns to a job.
pub fn take(taken: &mut BTreeMap<UseKey, GpuUse>, charge: &Charge) {
    for key in keys(charge) {
        let sum = taken.entry(key).or_default();
        *sum = sum.plus(charge.held);
    }
}

/// The GPUs that a plan has assigned so far, in addition to the agreed usage.
#[derive(Debug, Clone, Default)]
pub struct PlannedUse {
    gpus: BTreeMap<UseKey, GpuUse>,
    /// The part of `gpus` that is in reservations.
    reserved: BTreeMap<UseKey, GpuUse>,
    arrays: BTreeMap<Revision, u32>,
}

impl PlannedUse {
    /// True if the account's guarantee covers that many further GPUs.
    pub fn is_guaranteed(
        &self,
        state: &State,
        account: &AccountId,
        class: &GpuClass,
        gpus: GpuCount,
    ) -> bool {
        let is_due = is_due(state, account, Some(class), |limit| {
            let key = UseKey { account: account.clone(), class: limit.class.clone() };
            held_beside(state, &key, &self.gpus).plus(gpus) <= limit.guaranteed
        });
        is_due.unwrap_or(false)
    }

    /// The classes that quota currently closes to the job.
    ///
    /// # Errors
    /// The binding limit, if no acceptable class is left.
    pub fn closed(
        &self,
        state: &State,
        job: &Job,
        spec: &JobSpec,
    ) -> Result<Vec<GpuClass>, QuotaExceeded> {
        self.closed_to(state, &Charge::new(job, spec, None), spec)
    }

    /// Like [`Self::closed`], for a job whose charge (without a class) is already computed.
    ///
    /// # Errors
    /// The binding limit, if no acceptable class is left.
    pub fn closed_to(
        &self,
        state: &State,
        charge: &Charge,
        spec: &JobSpec,
    ) -> Result<Vec<GpuClass>, QuotaExceeded> {
        check_beside(state, charge, self)?;
        let mut bound = None;
        let mut closed = Vec::new();
        for class in limited_classes(state, &charge.account) {
            let charge = charge.of(class.clone());
            if let Err(binds) = check_beside(state, &charge, self) {
                bound = Some(binds);
                closed.push(class);
            }
        }
        let mut classes = spec.gpu_classes.iter().flat_map(|name| name.covered(state.version));
        let open = spec.gpu_classes.is_empty() || classes.any(|class| !closed.contains(&class));
        match bound {
            Some(bound) if !open => Err(bound),
            _ => Ok(closed),
        }
    }

    /// Like [`Self::closed_to`], for a start inside a reservation.
    ///
    /// # Errors
    /// The binding limit, if no acceptable class is left.
    pub fn closed_inside(
        &self,
        state: &State,
        charge: &Charge,
        spec: &JobSpec,
    ) -> Result<Vec<GpuClass>, QuotaExceeded> {
        self.closed_to(state, &Charge { is_reserved: true, ..charge.clone() }, spec)
    }

    /// Like [`check`], beside what is taken.
    pub fn check(&self, state: &State, charge: &Charge) -> Result<(), QuotaExceeded> {
        check_beside(state, charge, self)
    }

    /// Counts the GPUs that the plan assigns to a job.
    pub fn take(&mut self, charge: &Charge) {
        take(&mut self.gpus, charge);
        if charge.is_reserved {
            take(&mut self.reserved, charge);
        }
        if let Some(array) = charge.array {
            *self.arrays.entry(array.admission).or_default() += 1;
        }
    }
}

/// Why a job is not admitted for the account: the account does not exist (a misspelt one would have
/// no limits), or does not allow the priority.
pub fn refuses(
    state: &State,
    account: Option<&AccountId>,
    submitter: &str,
    priority: u32,
) -> Option<Fault> {
    let Some(account) = account else {
        if state.quotas.is_empty() {
            return None;
        }
        return refuses_priority(state, &account_of(submitter), priority);
    };
    refuses_unknown(state, account, submitter)
        .or_else(|| refuses_priority(state, account, priority))
}

pub(crate) fn refuses_priority(state: &State, account: &AccountId, priority: u32) -> Option<Fault> {
    let maxima =
        account.line().filter_map(|above| Some((state.quotas.get(&above)?.priority_max?, above)));
    let (max, above) = maxima.filter(|(max, _)| *max < priority).min()?;
    let message = alloc::format!(
        "jobs of the account {above} may have priorities up to {max}, and this one asks for {priority}"
    );
    let hint = alloc::format!(
        "write `priority: {max}` or less, or leave it out; see `federation account show {account}`"
    );
    Some(Fault::new(FaultCode::Forbidden, message).with_hint(hint))
}

/// The spec of a submission with its effective priority: the account's default if the job file sets
/// none, and the earlier priority for a repeated request.
#[must_use]
pub fn with_priority(
    state: &State,
    submitter: &str,
    request: Option<&RequestId>,
    mut spec: Arc<JobSpec>,
) -> Arc<JobSpec> {
    if !spec.is_priority_default {
        return spec;
    }
    let record = request.and_then(|request| state.requests.get(request));
    let jobs = record.iter().flat_map(|record| record.jobs.as_slice());
    let known = jobs.filter_map(|id| state.jobs.get(id)).map(|job| job.spec.priority()).next();
    let account = spec.account.clone().unwrap_or_else(|| account_of(submitter));
    let priority = known.unwrap_or_else(|| {
        Priorities::of(account.line().filter_map(|above| state.quotas.get(&above))).default
    });
    let resolved = Arc::make_mut(&mut spec);
    resolved.priority = priority;
    resolved.is_priority_default = false;
    spec
}

pub(crate) fn refuses_unknown(
    state: &State,
    account: &AccountId,
    submitter: &str,
) -> Option<Fault> {
    if is_own(account, submitter) || account.line().any(|it| state.quotas.contains(&it)) {
        return None;
    }
    let message = alloc::format!("the account {account} is not known here, nor one above it");
    let hint = alloc::format!(
        "{}see `federation account ls`; an operator makes accounts with `federation account set`",
        meant_account(state, account)
    );
    Some(Fault::new(FaultCode::NotFound, message).with_hint(hint))
}
