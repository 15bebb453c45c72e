//! Describes the quota limit that blocks a job, and how to raise it.

use alloc::format;
use alloc::string::{String, ToString};

use federation_state::rules::quota::QuotaExceeded;
use federation_state::state::State;
use specs::job::JobSpec;

use super::messages::Reason;

/// Like [`describe`], labelled as a quota for the line of a site.
pub(super) fn for_site(state: &State, limit: &QuotaExceeded, spec: &JobSpec) -> Reason {
    let reason = describe(state, limit, spec);
    match limit {
        QuotaExceeded::Account { .. }
        | QuotaExceeded::Cpus { .. }
        | QuotaExceeded::Closed { .. } => {
            Reason { constraint: format!("quota: {}", reason.constraint), ..reason }
        }
        QuotaExceeded::Array { .. } | QuotaExceeded::Budget { .. } => reason,
    }
}

pub(super) fn describe(state: &State, limit: &QuotaExceeded, spec: &JobSpec) -> Reason {
    let (account, class, max, used, asked) = match limit {
        QuotaExceeded::Account { account, class, max, used, asked, .. } => {
            (account, class, max, used, asked)
        }
        QuotaExceeded::Cpus { account, max, used_milli } => {
            let asked = cpus_with(0, spec);
            let needed = cpus_with(*used_milli, spec);
            let mut change = format!("`federation account set {account} --cpus {needed}`");
            if asked <= u64::from(*max) {
                let fewer = needed.saturating_sub((*max).into());
                change += &format!(", or {fewer} fewer in use by {account}");
            }
            return Reason::new(format!("{limit}; the job asks {asked}"), change);
        }
        QuotaExceeded::Array { .. } => {
            return Reason::new(limit.to_string(), "the end of one of them");
        }
        QuotaExceeded::Budget { account } => {
            let budget = state.budgets.get(account).copied().unwrap_or_default();
            let renewal = if budget.since.is_none() { ", or the next month" } else { "" };
            let change =
                format!("a larger budget from `federation account set {account}`{renewal}");
            return Reason::new(format!("{limit} of {}", budget.limits_text()), change);
        }
        QuotaExceeded::Closed { account } => {
            let change =
                format!("`federation account set {account} --weight 1`, which sets it up again");
            return Reason::new(limit.to_string(), change);
        }
    };
    let asked = u64::from(asked.0);
    let has_unused = matches!(limit, QuotaExceeded::Account { has_unused: true, .. });
    let max = u64::from(max.0);
    let needed = u64::from(used.0) + asked;
    // `account set` replaces the whole limit, so the command has to repeat the guarantee.
    let limits = state.quotas.get(account).into_iter().flat_map(|quota| &quota.limits);
    let guaranteed = limits.filter(|limit| limit.class == *class).map(|limit| limit.guaranteed.0);
    let guaranteed = guaranteed.filter(|gpus| *gpus > 0).max();
    let guaranteed = guaranteed.map(|gpus| format!(" --guaranteed {gpus}")).unwrap_or_default();
    let class = class.as_ref().map(|class| format!(" --model {class}")).unwrap_or_default();
    let command = format!("`federation account set {account}{class} --max {needed}{guaranteed}`");
    let change = if asked <= max {
        format!("{command}, or {} less in use by {account}", gpus(needed.saturating_sub(max)))
    } else if max == 0 {
        command
    } else if has_unused {
        format!("{command}, or a job without exclusive nodes")
    } else {
        format!("{command}, or a job of at most {}", gpus(max))
    };
    if has_unused {
        return Reason::new(limit.to_string(), change);
    }
    Reason::new(format!("{limit}; the job asks {asked}"), change)
}

/// The CPUs in use once a job without GPUs has started, rounded up.
pub(super) fn cpus_with(used_milli: u64, spec: &JobSpec) -> u64 {
    (used_milli + u64::from(spec.needs.cpu_milli) * u64::from(spec.nodes)).div_ceil(1_000)
}

fn gpus(count: u64) -> String {
    format!("{count} {}", if count == 1 { "GPU" } else { "GPUs" })
}
