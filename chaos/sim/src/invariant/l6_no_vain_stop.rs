//! The scheduler stops no job for a move that could not start, and keeps no GPU for a job that waits
//! for a person. Source: promise L6. The reasons for such a wait are reimplemented here.

use std::collections::BTreeMap;

use federation_core::{Command, CredentialKey, Job, Leader, State};
use specs::id::JobId;
use specs::unit::{Instant, Millis};

use super::BrokenProperties;
use super::yielding::are_in_one_group;

const STOP: &str = "L6: no job is stopped for a move that could not start";
const IDLE: &str = "L6: no GPU idles under a claim whose job waits for a person";
/// A leader repeats a plan after at most 200 ms.
const NOTICED_AFTER: Millis = Millis(500);

/// Checks the stops that one poll proposes.
pub(crate) fn check_stops(state: &State, commands: &[Command]) -> BrokenProperties {
    let mut moved: Vec<JobId> = Vec::new();
    for command in commands {
        if let Command::GrowJob(growth) = command {
            moved.push(growth.job);
        } else if let Command::CallBackJobs(it) = command {
            moved.extend(it.returning.iter().chain(&it.deferred).map(|key| key.job));
        } else if let Command::PreemptJobs(it) = command
            && let Some(by) = state.jobs.get(&it.job)
            && !super::preemption::is_repair(state, by)
        {
            let victims = it.victims.iter().filter_map(|key| state.jobs.get(&key.job));
            let displaced = victims.filter(|job| are_in_one_group(&by.spec(), &job.spec()));
            moved.extend(displaced.map(|job| job.id));
        }
    }
    let jobs = moved.iter().filter_map(|id| state.jobs.get(id));
    jobs.filter_map(|job| Some((STOP, format!("{} {}", job.id, lack(state, job)?)))).collect()
}

/// Checks the claims after one poll. `useless` has the time since which the leader has kept nodes for
/// each job that waits for a person.
pub(crate) fn check_claims(
    leader: &Leader,
    state: &State,
    now: Instant,
    useless: &mut BTreeMap<JobId, Instant>,
) -> BrokenProperties {
    let before = core::mem::take(useless);
    let mut found = BrokenProperties::new();
    let claims = leader.all_claims().filter(|claim| !claim.nodes.is_empty());
    for claim in claims.filter(|_| state.recovering.is_none()) {
        let job = state.jobs.get(&claim.job).filter(|job| job.is_queued());
        let Some(lack) = job.and_then(|job| lack(state, job)) else { continue };
        let since = before.get(&claim.job).copied().unwrap_or(now);
        useless.insert(claim.job, since);
        if now.since(since) > NOTICED_AFTER {
            found.push((IDLE, format!("{} {lack}, and has {:?}", claim.job, claim.kind())));
        }
    }
    found
}

/// What a person has to do before the job's next attempt.
fn lack(state: &State, job: &Job) -> Option<&'static str> {
    let spec = job.spec();
    let account = job.account();
    let has_secrets = spec.secrets.all.iter().all(|secret| {
        let name = secret.name.to_string();
        account
            .line()
            .any(|it| state.secrets.contains(&CredentialKey { account: it, name: name.clone() }))
    });
    let smallest = spec.with_nodes(spec.min_nodes()).gpus();
    let limits = account.line().filter_map(|it| state.quotas.get(&it)).flat_map(|it| &it.limits);
    let mut maxima = limits.filter(|limit| limit.class.is_none()).filter_map(|limit| limit.max);
    if !has_secrets {
        return Some("lacks a secret");
    }
    if job.is_held() {
        return Some("is held");
    }
    // Fractions of a GPU count in thousandths.
    (spec.needs.gpu_milli == 0 && maxima.any(|max| max < smallest)).then_some("exceeds its quota")
}
