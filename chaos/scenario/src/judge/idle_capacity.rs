//! Finds jobs that wait although GPUs are free for them, from the records of the attempts.
//!
//! A wait counts against a promise only while nothing else explains it: no other fault, and no
//! earlier job of the same site that also waits.

use alloc::format;
use alloc::vec::Vec;

use super::recovery::{Delay, first_starts, restarts};
use super::{Checked, MOMENT_MILLIS, breach, check};
use crate::history::{AttemptTrace, History, Injected, NodeEnd, RunTime, Submission};

pub(super) const EMPTY: &str = "no job waits beside empty GPUs of its own site";
pub(super) const LEAVES: &str = "jobs of a lost site run elsewhere in time";

/// How soon a job must start once GPUs are free for it, allowing for heavily loaded machines.
const START_MILLIS: RunTime = 10_000;

/// A period in which a job has no attempt, and after which it starts one.
struct JobWait<'a> {
    submission: &'a Submission,
    from: RunTime,
    until: RunTime,
    /// The attempt that it lost. None before the first attempt.
    lost: Option<&'a AttemptTrace>,
}

/// A period in which some GPUs of a node are unavailable.
struct GpuUse {
    from: RunTime,
    until: RunTime,
    gpus: u64,
}

/// A period in which a node had enough free GPUs for a job. Ordered by length first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FreePeriod<'a> {
    lasts: RunTime,
    at: RunTime,
    node: &'a str,
}

fn waits(history: &History) -> Vec<JobWait<'_>> {
    let first = first_starts(history);
    let mut waits: Vec<JobWait<'_>> = history
        .submissions
        .iter()
        .filter_map(|submission| {
            let until = *first.get(submission.job.as_str())?;
            Some(JobWait { submission, from: submission.acknowledged_at, until, lost: None })
        })
        .collect();
    for Delay { job, from, lasts } in restarts(history) {
        let Some(submission) = history.submissions.iter().find(|it| it.job == job) else {
            continue;
        };
        let lost = history.attempts.iter().find(|it| it.job == job && it.last() == from);
        waits.push(JobWait { submission, from, until: from + lasts, lost });
    }
    waits
}

/// Gangs and cancelled jobs are not judged. They only explain why other jobs wait.
fn is_judged(it: &Submission) -> bool {
    it.cancelled_at.is_none() && it.gpus > 0 && it.nodes == 1
}

/// The periods that an earlier waiting job or a fault other than `by` explains.
fn explained(
    history: &History,
    wait: &JobWait<'_>,
    waits: &[JobWait<'_>],
    by: Option<&Injected>,
) -> Vec<(RunTime, RunTime)> {
    let ahead = waits.iter().filter(|it| {
        let one = it.submission;
        let other = wait.submission;
        one.site == other.site && one.acknowledged_at < other.acknowledged_at
    });
    let others = history.faults.iter().filter(|it| by.is_none_or(|by| !core::ptr::eq(*it, by)));
    let heals = history.rules.node_lease + START_MILLIS;
    let faults = others.map(|it| (it.from, it.until + heals));
    ahead.map(|it| (it.from, it.until)).chain(faults).collect()
}

/// The start and length of the longest part of a wait in which a node had enough free GPUs.
fn longest_free(used: &[GpuUse], total: u64, wait: &JobWait<'_>) -> (RunTime, RunTime) {
    let JobWait { from, until, .. } = *wait;
    let wanted = u64::from(wait.submission.gpus);
    // In the same millisecond, ends sort before starts.
    let mut changes: Vec<(RunTime, bool, u64)> = Vec::new();
    for it in used.iter().filter(|it| it.from < it.until && it.from < until && it.until > from) {
        changes.push((it.from.max(from), true, it.gpus));
        changes.push((it.until.min(until), false, it.gpus));
    }
    changes.push((until, true, total));
    changes.sort_unstable();
    let mut taken = 0;
    let mut since = (wanted <= total).then_some(from);
    let mut longest = (from, 0);
    for (at, begins, gpus) in changes {
        if let Some(since) = since.filter(|since| at - since > longest.1) {
            longest = (since, at - since);
        }
        taken = if begins { taken + gpus } else { taken - gpus };
        since = if taken + wanted <= total { since.or(Some(at)) } else { None };
    }
    longest
}

/// The longest unexplained part of a wait in which a node of the given sites had enough free GPUs.
fn longest_free_period<'a>(
    history: &'a History,
    wait: &JobWait<'_>,
    explained: &[(RunTime, RunTime)],
    sites: impl Fn(&str) -> bool,
) -> Option<FreePeriod<'a>> {
    let nodes = history.nodes.iter().filter(|node| sites(&node.site));
    nodes.filter_map(|node| free_period(history, wait, explained, node)).max()
}

fn free_period<'a>(
    history: &History,
    wait: &JobWait<'_>,
    explained: &[(RunTime, RunTime)],
    node: &'a NodeEnd,
) -> Option<FreePeriod<'a>> {
    let total = u64::from(history.rules.sites.get(&node.site)?.gpus);
    let here = history.attempts.iter().filter(|it| it.site == node.site && it.node == node.node);
    let attempts = here.filter(|it| it.first() < wait.until).map(|it| {
        // An interrupted attempt holds its GPUs until its lease has certainly expired.
        let rest = if it.has_ended { 0 } else { history.rules.node_lease * 2 };
        GpuUse { from: it.first(), until: it.last() + rest, gpus: it.gpus.len() as u64 }
    });
    let bad = history.bad_gpus.iter().filter(|it| it.machine == node.node);
    let bad = bad.map(|it| GpuUse { from: it.from, until: RunTime::MAX, gpus: 1 });
    let explained = explained.iter().map(|&(from, until)| GpuUse { from, until, gpus: total });
    let used: Vec<GpuUse> = attempts.chain(bad).chain(explained).collect();
    let (at, lasts) = longest_free(&used, total, wait);
    Some(FreePeriod { lasts, at, node: &node.node })
}

fn lends_without_quota(history: &History, site: &str) -> bool {
    history.rules.sites.get(site).is_some_and(|it| it.lends && it.quota.is_none())
}

/// None if no site lends, or the machines are not known.
pub(super) fn own_jobs_have_empty_gpus(history: &History) -> Option<Checked> {
    let has_lender = history.rules.sites.keys().any(|site| lends_without_quota(history, site));
    if history.nodes.is_empty() || !has_lender {
        return None;
    }
    let waits = waits(history);
    let own = waits.iter().filter(|wait| {
        let Submission { site, only, .. } = wait.submission;
        is_judged(wait.submission)
            && wait.lost.is_none()
            && lends_without_quota(history, site)
            && only.as_ref().is_none_or(|only| only == site)
    });
    let mut seen = 0;
    let mut longest = 0;
    let mut broken = Vec::new();
    for wait in own {
        seen += 1;
        if wait.until <= wait.from + START_MILLIS {
            longest = longest.max(wait.until.saturating_sub(wait.from));
            continue;
        }
        let explained = explained(history, wait, &waits, None);
        let home = &wait.submission.site;
        let free = longest_free_period(history, wait, &explained, |site| site == home);
        let Some(FreePeriod { lasts, at, node }) = free else { continue };
        longest = longest.max(lasts);
        if lasts > START_MILLIS {
            let job = &wait.submission.job;
            let what = format!(
                "{job} waits, and {node} of its site {home} has room for it for {lasts} ms"
            );
            broken.push(breach(job, at, what));
        }
    }
    let seen = format!("{seen} jobs of lenders, room for at most {longest} ms");
    Some(check("S9", EMPTY, seen, broken))
}

/// True if the fault made the host unreachable for the home, for longer than all leases.
fn loses(history: &History, fault: &Injected, home: &str, host: &str) -> bool {
    let lost = &fault.lost_sites;
    let leases = history.rules.loan + history.rules.node_lease;
    let is_for_home = lost.len() == 1 || lost.iter().any(|site| site == home);
    let is_host_lost = lost.iter().any(|site| site == host);
    home != host && is_host_lost && is_for_home && fault.until >= fault.from + leases
}

/// None if no job was at a site that was lost.
pub(super) fn jobs_leave_a_lost_site(history: &History) -> Option<Checked> {
    let rules = &history.rules;
    let waits = waits(history);
    let mut seen = 0;
    let mut longest = 0;
    let mut broken = Vec::new();
    for wait in waits.iter().filter(|it| is_judged(it.submission)) {
        let (Some(lost), Submission { site: home, only, job, .. }) = (wait.lost, wait.submission)
        else {
            continue;
        };
        let mut faults = history.faults.iter().filter(|it| {
            it.from <= lost.last() + MOMENT_MILLIS && lost.last() <= it.until + rules.node_lease
        });
        let Some(fault) = faults.find(|it| loses(history, it, home, &lost.site)) else { continue };
        seen += 1;
        longest = longest.max(wait.until.saturating_sub(fault.from));
        let explained = explained(history, wait, &waits, Some(fault));
        let from = fault.from + rules.loan + rules.node_lease;
        if wait.until <= from + START_MILLIS {
            continue;
        }
        let rest = JobWait { from, ..*wait };
        let free = longest_free_period(history, &rest, &explained, |site| {
            let lends = rules.sites.get(site).is_some_and(|it| it.lends);
            site != lost.site
                && (site == home || lends)
                && only.as_ref().is_none_or(|only| only == site)
        });
        let Some(FreePeriod { lasts, at, node }) = free else { continue };
        if lasts > START_MILLIS {
            let what = format!(
                "{job} was at {}, which was lost, and waits though {node} has room for it for {lasts} ms",
                lost.site
            );
            broken.push(breach(job, at, what));
        }
    }
    let seen_words = format!("{seen} jobs, the last runs again {longest} ms after the loss");
    (seen > 0).then(|| check("L2", LEAVES, seen_words, broken))
}
