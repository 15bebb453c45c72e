//! The GPUs that jobs hold, and the CPUs of jobs without GPUs, charged to their accounts.
//!
//! # Invariants
//! * An account's GPUs are counted once for itself and once for each account above it.
//! * A job is charged from the command that creates its lease or loan until the command that
//!   records the attempt's end, so nothing runs uncharged.

use alloc::vec::Vec;

use specs::id::{AccountId, GpuClass, Revision};
use specs::job::{GPU_MILLI, JobSpec};
use specs::unit::GpuCount;
use specs::version::ClusterVersion;
use specs::wire::peer::LoanBody;

use super::job::{Job, JobPhase};
use super::table::Index;

/// The key of a count: GPUs of a class, or of all classes, that an account's jobs hold.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct UseKey {
    pub account: AccountId,
    /// None means all classes, and sorts first.
    pub class: Option<GpuClass>,
}

impl UseKey {
    /// The keys whose counts add up to the use under a limit with this key.
    pub(crate) fn covered(&self, version: ClusterVersion) -> Vec<Self> {
        let Some(name) = &self.class else { return alloc::vec![self.clone()] };
        let classes = name.covered(version).into_iter();
        classes.map(|class| Self { account: self.account.clone(), class: Some(class) }).collect()
    }
}

/// GPUs that jobs hold, and CPUs that jobs without GPUs hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GpuUse {
    whole: GpuCount,
    /// The number of fractional GPUs that jobs hold, and their sum in thousandths.
    sharing: GpuCount,
    pub milli: u64,
    /// Zero in the count of a class.
    pub cpu_milli: u64,
}

impl GpuUse {
    /// Only for versions that count fractions exactly.
    pub fn from_milli(milli: u64) -> Self {
        Self { milli, ..Self::default() }
    }

    pub fn plus(self, other: Self) -> Self {
        Self {
            whole: self.whole.plus(other.whole),
            sharing: self.sharing.plus(other.sharing),
            milli: self.milli.saturating_add(other.milli),
            cpu_milli: self.cpu_milli.saturating_add(other.cpu_milli),
        }
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self {
            whole: self.whole.minus(other.whole),
            sharing: self.sharing.minus(other.sharing),
            milli: self.milli.saturating_sub(other.milli),
            cpu_milli: self.cpu_milli.saturating_sub(other.cpu_milli),
        }
    }

    /// Thousandths of GPUs. Below [`ClusterVersion::ENDINGS`] a fraction counts as a whole GPU.
    pub(crate) fn milli(self, version: ClusterVersion) -> u64 {
        let fractions =
            if version < ClusterVersion::ENDINGS { to_milli(self.sharing) } else { self.milli };
        to_milli(self.whole).saturating_add(fractions)
    }

    /// GPUs, rounded up.
    pub fn gpus(self, version: ClusterVersion) -> GpuCount {
        let gpus = self.milli(version).div_ceil(GPU_MILLI.into());
        GpuCount(u32::try_from(gpus).unwrap_or(u32::MAX))
    }
}

pub(crate) fn to_milli(gpus: GpuCount) -> u64 {
    u64::from(gpus.0) * u64::from(GPU_MILLI)
}

/// GPUs that a job holds, or would hold.
#[derive(Debug, Clone)]
pub struct Charge {
    pub account: AccountId,
    /// None for a job without GPUs, and if the job started before the site recorded classes.
    pub class: Option<GpuClass>,
    pub held: GpuUse,
    /// None unless the job is in an array with a limit.
    pub array: Option<ArrayLimit>,
    /// The account is its submitter's own, which exists without a quota.
    pub is_own: bool,
    /// `held` exceeds the job's request, because its nodes are exclusive.
    pub has_unused: bool,
    /// The GPUs are in a reservation, so they count in the quota before the job takes them.
    pub is_reserved: bool,
}

/// How many jobs of an array may run at once.
#[derive(Debug, Clone, Copy)]
pub struct ArrayLimit {
    /// The revision at which the array was admitted.
    pub admission: Revision,
    pub max: u32,
}

impl Charge {
    pub fn new(job: &Job, spec: &JobSpec, class: Option<GpuClass>) -> Self {
        let max = spec.array_running_max;
        let array = (max > 0).then_some(ArrayLimit { admission: job.order, max });
        let own = account_of(&job.submitter);
        let account = spec.account.clone().unwrap_or_else(|| own.clone());
        let is_own = account == own || account.as_str() == job.submitter;
        let held = match spec.needs.gpu_milli {
            0 if spec.is_cpu_only() => GpuUse {
                cpu_milli: u64::from(spec.needs.cpu_milli) * u64::from(spec.nodes),
                ..GpuUse::default()
            },
            0 => GpuUse { whole: spec.gpus(), ..GpuUse::default() },
            milli => GpuUse {
                sharing: GpuCount(spec.nodes),
                milli: u64::from(milli) * u64::from(spec.nodes),
                ..GpuUse::default()
            },
        };
        let is_reserved = spec.reservation.is_some();
        Self { account, class, held, array, is_own, has_unused: false, is_reserved }
    }

    /// The charge on exclusive nodes with that many GPUs. It is never less than the request.
    pub fn holding(self, gpus: GpuCount) -> Self {
        if to_milli(gpus) <= to_milli(self.held.whole) + self.held.milli {
            return self;
        }
        Self { held: GpuUse { whole: gpus, ..GpuUse::default() }, has_unused: true, ..self }
    }

    /// The same charge for the given class.
    pub fn of(&self, class: GpuClass) -> Self {
        Self { class: (!self.is_cpu_only()).then_some(class), ..self.clone() }
    }

    pub(crate) fn is_cpu_only(&self) -> bool {
        self.held.cpu_milli > 0
    }

    /// Thousandths of GPUs, as [`GpuUse`] counts them.
    pub(crate) fn milli(&self, version: ClusterVersion) -> u64 {
        self.held.milli(version)
    }
}

/// The account of a job that names none: its submitter's.
#[must_use]
pub fn account_of(submitter: &str) -> AccountId {
    AccountId::new(submitter)
        .unwrap_or_else(|_| AccountId::new("nobody").expect("the constant is a valid account name"))
}

/// The account of a guest at its home.
pub(crate) fn account_of_loan(loan: &LoanBody) -> AccountId {
    loan.spec.account().unwrap_or_else(|| account_of(&loan.submitter))
}

/// True if the account is the submitter's own, which needs no setup.
pub(crate) fn is_own(account: &AccountId, submitter: &str) -> bool {
    account.as_str() == submitter || *account == account_of(submitter)
}

/// GPUs that the job holds; none if it does not run.
pub(crate) fn charge_of(job: &Job) -> Option<Charge> {
    match &job.phase {
        JobPhase::Leased(leased) => {
            Some(Charge::new(job, &job.spec(), leased.class.clone()).holding(leased.held_gpus))
        }
        JobPhase::Loaned(loan) => {
            let class = loan.slots.first().map(|slot| slot.class.clone());
            Some(Charge::new(job, &job.spec(), class))
        }
        JobPhase::Queued(_) | JobPhase::Ended(_) => None,
    }
}

/// The GPUs of a running job with that spec. A fraction counts as one.
pub(crate) fn charged_gpus(job: &Job, spec: &JobSpec) -> GpuCount {
    let JobPhase::Leased(leased) = &job.phase else { return spec.gpus() };
    leased.held_gpus.max(spec.gpus())
}

/// The keys of all counts that include the charge.
pub(crate) fn keys(charge: &Charge) -> impl Iterator<Item = UseKey> + '_ {
    charge.account.line().flat_map(|account| {
        let class = charge.class.clone().map(Some);
        let classes = [Some(None), class].into_iter().flatten();
        classes.map(move |class| UseKey { account: account.clone(), class })
    })
}

pub(crate) fn add(
    used: &mut Index<UseKey, GpuUse>,
    running: &mut Index<Revision, u32>,
    charge: &Charge,
) {
    for key in keys(charge) {
        let before = used.get(&key).copied().unwrap_or_default();
        used.insert(key, before.plus(charge.held));
    }
    if let Some(array) = charge.array {
        let before = running.get(&array.admission).copied().unwrap_or_default();
        running.insert(array.admission, before.saturating_add(1));
    }
}
