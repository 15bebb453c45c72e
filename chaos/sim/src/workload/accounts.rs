//! The accounts of jobs, and the limits that operators set for them.

use federation_core::{Command, RemoveQuota, SetQuota, State, quota_views};
use specs::id::AccountId;
use specs::job::JobSpec;
use specs::quota::Limit;
use specs::random::Rng;
use specs::unit::{GpuCount, Millis, Timestamp};

use crate::world::names;

/// The submitter.
pub(crate) const TENANT: &str = "tenant";
/// The first two are top-level accounts, whose limits the others share.
const ACCOUNTS: [&str; 6] =
    ["acme", "beta", "acme/vision", "acme/vision/ada", "acme/speech/bob", "beta/eve"];

/// How operators change quotas.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QuotaHabits {
    /// The number of quota changes in a run.
    pub(crate) changes: u64,
    /// A quota also changes after every submission.
    pub(crate) is_nervous: bool,
}

impl QuotaHabits {
    /// Half of the runs have no accounts, so that quota does not mask other behaviour.
    pub(crate) fn draw(seed: u64) -> Option<Self> {
        let mut rng = Rng::of(seed, "accounts");
        let habits = Self { changes: rng.below(5), is_nervous: rng.chance(400) };
        rng.chance(500).then_some(habits)
    }
}

fn account(name: &str) -> AccountId {
    AccountId::new(name).expect("a constant that keeps the rules of names")
}

/// The account that gets a hard budget.
pub(crate) fn with_budget() -> AccountId {
    account(ACCOUNTS[0])
}

pub(crate) fn top_level() -> impl Iterator<Item = AccountId> {
    [ACCOUNTS[0], ACCOUNTS[1], TENANT].into_iter().map(account)
}

/// Draws one of the accounts that jobs use.
pub(crate) fn some(rng: &mut Rng) -> AccountId {
    let nth = rng.index(ACCOUNTS.len() + 1);
    account(ACCOUNTS.get(nth).copied().unwrap_or(TENANT))
}

/// The account of a job whose spec may name none.
pub(crate) fn of(spec: &JobSpec) -> AccountId {
    spec.account.clone().unwrap_or_else(|| account(TENANT))
}

/// A site's initial commands: they create the top-level accounts, so that jobs can use subaccounts.
pub(crate) fn found(rng: &mut Rng) -> Vec<Command> {
    ACCOUNTS[..2].iter().map(|name| set(rng, account(name))).collect()
}

/// Draws a quota change. It often sets the limit to the current usage, so that plans in flight must
/// be rejected.
pub(crate) fn change(rng: &mut Rng, state: &State) -> Command {
    if rng.chance(500) {
        let account = account(ACCOUNTS[rng.index(2)]);
        let views = quota_views(state, Timestamp(0));
        let view = views.iter().find(|view| view.account == account);
        let held = view.map_or(0, |view| view.used.iter().map(|it| it.gpus.0).sum());
        let guaranteed = GpuCount::ZERO;
        let max = Some(GpuCount(held.max(1)));
        let limit = Some(Limit { class: None, guaranteed, max });
        return Command::SetQuota(SetQuota { account, limit, weight: 0 });
    }
    let account = account(ACCOUNTS[rng.index(ACCOUNTS.len())]);
    let is_largest = !account.as_str().contains('/');
    if rng.chance(200) && !is_largest {
        return Command::RemoveQuota(RemoveQuota { account });
    }
    set(rng, account)
}

fn set(rng: &mut Rng, account: AccountId) -> Command {
    let class = rng.chance(400).then(|| names::classes()[rng.index(2)].clone());
    let max = rng.chance(850).then(|| GpuCount(rng.small(1, 12)));
    let guaranteed = max.unwrap_or(GpuCount(4)).min(GpuCount(rng.small(0, 6)));
    let limit = rng.chance(950).then_some(Limit { class, guaranteed, max });
    let weight = if rng.chance(300) { rng.small(1, 5) } else { 0 };
    Command::SetQuota(SetQuota { account, limit, weight })
}

/// Draws a job's account, and the other fields that only a site with accounts stores.
pub(crate) fn draw(rng: &mut Rng, spec: &mut JobSpec, job_max: Millis) {
    spec.account = match rng.below(10) {
        0..3 => None,
        nth => Some(account(ACCOUNTS[usize::try_from(nth).unwrap_or(0) % ACCOUNTS.len()])),
    };
    spec.preemptible = rng.chance(300).then(|| rng.chance(700));
    if spec.array > 1 && rng.chance(500) {
        spec.array_running_max = rng.small(1, 2);
    }
    if rng.chance(500) {
        // No process runs longer than the smallest of these limits.
        spec.time_limit = Millis(job_max.0 * rng.range(1, 5));
    }
}
