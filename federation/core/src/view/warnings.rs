//! Warnings and refusals for unknown names in jobs and commands. Rules are looked up by name, so a
//! typo would bypass a rule.
//!
//! The names that peers report are only in the leader's memory. These checks therefore run before a
//! command is proposed; `apply` checks only agreed state.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use federation_state::rules::access::Principal;
use federation_state::rules::node_quota::binding_limit;
use federation_state::rules::quota::QuotaExceeded;
use federation_state::rules::suggestions::{COMPARED_MAX, meant};
use federation_state::state::table::Index;
use federation_state::state::{Job, JobPhase, State};
use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, DataName, GpuClass, JobId, NodeId};
use specs::job::JobSpec;
use specs::jobfile::closest;
use specs::quota::Limit;
use specs::unit::{GpuCount, Instant};

use crate::leader::Leader;

/// Refuses a job that reads a data set of which neither this site nor a peer knows. A data set that
/// the principal may not see is reported like an unknown one.
///
/// # Errors
/// The unknown data set, with the closest known name. [`FaultCode::Busy`] while a peer has not yet
/// reported its data sets to this leader.
pub fn check_data(
    state: &State,
    leader: &Leader,
    now: Instant,
    principal: &Principal,
    spec: &JobSpec,
) -> Result<(), Fault> {
    let foreign = spec.data.iter().map(|need| &need.name);
    let mut foreign = foreign
        .filter(|name| state.pushed_sets.get(*name).is_none_or(|set| !principal.sees_pushed(set)))
        .filter(|name| !state.data_sets.contains(*name) || !principal.sees_data_set(state, name))
        .peekable();
    if foreign.peek().is_none() {
        return Ok(());
    }
    let reported =
        state.peers.keys().filter_map(|peer| leader.host_status(peer)).map(|status| &status.data);
    let reported: Vec<&BTreeSet<DataName>> = reported.collect();
    let Some(unknown) = foreign.find(|name| {
        !principal.sees_data_set(state, name) || !reported.iter().any(|names| names.contains(*name))
    }) else {
        return Ok(());
    };
    let mut peers = state.peers.values().filter(|peer| peer.suspicion.is_none());
    if let Some(peer) = peers.find(|peer| leader.peer_silence(now, &peer.site).is_none()) {
        let message = alloc::format!(
            "the data set {unknown} is not known here, and {} has not reported its data sets yet",
            peer.site
        );
        return Err(Fault::new(FaultCode::Busy, message).with_hint("try again in a moment"));
    }
    let all = state.data_sets.keys().chain(reported.into_iter().flatten());
    let visible = all.filter(|name| principal.sees_data_set(state, name)).map(DataName::as_str);
    let message = alloc::format!("no site knows the data set {unknown}, nor where it may be used");
    let hint = alloc::format!(
        "{}see `federation data ls` and `federation site residency ls`; an operator adds data sets with \
         `federation site residency add`",
        meant(unknown.as_str(), visible)
    );
    Err(Fault::new(FaultCode::NotFound, message).with_hint(hint))
}

/// A warning about a pushed data set that the job names without a path.
#[must_use]
pub fn data_remark(state: &State, principal: &Principal, spec: &JobSpec) -> String {
    let mounts = spec.files.as_ref().map_or(&[][..], |files| &files.data);
    let unmounted = spec.data.iter().map(|need| &need.name).find(|name| {
        let set = state.pushed_sets.get(*name).filter(|set| !set.is_removed());
        set.is_some_and(|it| principal.sees_pushed(it)) && mounts.iter().all(|it| it.name != **name)
    });
    let Some(name) = unmounted else { return String::new() };
    alloc::format!("the job gets no files of {name}; for them, use `--data {name}:PATH`")
}

/// A warning about a possibly misspelt account: it has no quota, but a sibling with a similar name
/// has one.
#[must_use]
pub fn account_remark(state: &State, spec: &JobSpec) -> String {
    fn above(account: &AccountId) -> &str {
        account.as_str().rsplit_once('/').map_or("", |(above, _)| above)
    }
    let Some(account) = spec.account.as_ref().filter(|it| !state.quotas.contains(it)) else {
        return String::new();
    };
    let beside = state.quotas.keys().filter(|it| above(it) == above(account));
    let near = closest(account.as_str(), beside.map(AccountId::as_str).take(COMPARED_MAX));
    near.map_or_else(String::new, |near| {
        alloc::format!("the account {account} has no quota of its own, and {near} has one")
    })
}

/// A warning about an excluded node that this site does not have.
#[must_use]
pub fn exclusion_remark(state: &State, spec: &JobSpec) -> Option<String> {
    let unknown = spec.excluded_nodes.iter().find(|node| !state.nodes.contains(node))?;
    let meant = meant(unknown.as_str(), state.nodes.keys().map(NodeId::as_str));
    Some(alloc::format!(
        "this site has no node {unknown} to exclude; {meant}see `federation node ls`"
    ))
}

/// A warning about a job without GPUs that may wait at an idle site; empty for other jobs.
#[must_use]
pub fn cpu_remark(state: &State, leader: &mut Leader, spec: &JobSpec) -> String {
    if !spec.is_cpu_only() || !leader.needs_busy_gpus(state, spec) {
        return String::new();
    }
    "the job asks for more than an eighth of a node with GPUs, so it starts only when jobs that use \
     those GPUs leave enough CPU and memory"
        .into()
}

/// A warning about a job that would exceed its quota of GPUs even if nothing else ran.
#[must_use]
pub fn over_quota_remark(state: &State, job: &Job) -> Option<String> {
    let spec = job.placement_spec();
    binding_limit(state, job, &spec)?;
    let mut idle = state.clone();
    idle.used = Index::default();
    let QuotaExceeded::Account { account, class, max, asked, has_unused, .. } =
        binding_limit(&idle, job, &spec).filter(QuotaExceeded::is_permanent)?
    else {
        return None;
    };
    let of = class.map(|class| alloc::format!(" of {class}")).unwrap_or_default();
    let cause = if has_unused { " on exclusive nodes of this site" } else { "" };
    Some(alloc::format!(
        "the job needs a larger quota: {account} may hold {max} GPUs{of}, and the job alone would \
         hold {asked}{cause}"
    ))
}

/// Warnings for an operator about a limit that is being set for an account.
#[must_use]
pub fn quota_remarks(
    state: &State,
    leader: &Leader,
    account: &AccountId,
    limit: &Limit,
) -> Vec<String> {
    let mut here: BTreeMap<&GpuClass, u32> = BTreeMap::new();
    for gpu in state.nodes.values().flat_map(|node| &node.gpus) {
        *here.entry(&gpu.info.class).or_default() += 1;
    }
    let there = state.peers.keys().flat_map(|peer| leader.peer_capacity(peer));
    let there = there.map(|capacity| &capacity.class);
    for engine in federation_state::rules::engines::known(state).map(|engine| engine.description) {
        if let Some(class) = &engine.class {
            *here.entry(class).or_default() += engine.gpus().0;
        }
    }
    let classes: BTreeSet<&GpuClass> = here.keys().copied().chain(there).collect();
    let mut remarks = Vec::new();
    if classes.is_empty() {
        return remarks;
    }
    if let Some(class) = &limit.class
        && !classes.iter().any(|it| class.covers_at(state.version, it))
    {
        let existing: Vec<&str> = classes.iter().map(|it| it.as_str()).collect();
        let existing = existing.join(", ");
        let meant = meant(class.as_str(), classes.iter().map(|class| class.as_str()));
        let meant = if meant.is_empty() { meant } else { alloc::format!(": {}", meant.trim_end()) };
        remarks.push(alloc::format!(
            "no node and no peer has GPUs of the class {class}, so this limits nothing yet{meant} \
             (the classes are {existing})"
        ));
    }
    let covered = here.iter().filter(|(class, _)| {
        limit.class.as_ref().is_none_or(|limited| limited.covers_at(state.version, class))
    });
    let total = GpuCount(covered.map(|(_, gpus)| gpus).sum());
    if limit.guaranteed > total {
        let of = limit.class.as_ref().map_or_else(|| "GPUs".into(), ToString::to_string);
        remarks.push(alloc::format!(
            "{} GPUs are guaranteed to {account}, but this site has {total} {of}: preemption can \
             free at most that many",
            limit.guaranteed
        ));
    }
    let above = account.line().filter(|above| above != account).filter_map(|above| {
        let limits = &state.quotas.get(&above)?.limits;
        let same = limits.iter().find(|other| other.class == limit.class)?;
        (same.guaranteed > GpuCount::ZERO).then_some((same.guaranteed, above))
    });
    if let Some((gpus, above)) = above.min().filter(|(gpus, _)| limit.guaranteed > *gpus) {
        remarks.push(alloc::format!(
            "{above} is guaranteed {gpus} GPUs, which also limits the guarantee of {account}"
        ));
    }
    remarks
}

/// The agents and host sites of the jobs whose release cannot change the time limit of a running
/// attempt.
#[must_use]
pub fn keep_old_limits(state: &State, leader: &Leader, jobs: &[JobId]) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    for job in jobs.iter().filter_map(|id| state.jobs.get(id)) {
        match &job.phase {
            JobPhase::Leased(leased) => {
                let parts = state.leases.get(&leased.lease).into_iter().flat_map(|it| &it.parts);
                for part in parts.filter(|part| !leader.supports_limits(&part.node)) {
                    push_unique(&mut found, alloc::format!("the agent of {}", part.node));
                }
            }
            JobPhase::Loaned(loan) if !leader.host_supports_limits(&loan.peer) => {
                push_unique(&mut found, alloc::format!("site {}", loan.peer));
            }
            JobPhase::Queued(_) | JobPhase::Loaned(_) | JobPhase::Ended(_) => {}
        }
    }
    found
}

fn push_unique(list: &mut Vec<String>, item: String) {
    if !list.contains(&item) {
        list.push(item);
    }
}
