//! Jobs that wait although there is room for them, by what ran where.
//!
//! A wait counts against a promise only while nothing else explains it: no other fault, and no job of the same site that
//! came before and waits, too.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use super::recovery::restarts;
use super::{Checked, MOMENT_MILLIS, breach, check};
use crate::history::{AttemptTrace, History, Injected, RunTime, Submission};

pub(super) const EMPTY: &str = "no job waits beside empty GPUs of its own site";
pub(super) const LEAVES: &str = "jobs of a lost site run elsewhere in time";

/// A job starts so soon where there is room for it, on machines that are busy with much else.
const START_MILLIS: RunTime = 10_000;

/// A job that has no attempt, and gets one in the end.
struct JobWait<'a> {
    submission: &'a Submission,
    from: RunTime,
    until: RunTime,
    /// The one that it had; none before the first.
    lost: Option<&'a AttemptTrace>,
}

/// From, until, and how many GPUs of a node are in use.
type GpuUse = (RunTime, RunTime, u64);

fn waits(history: &History) -> Vec<JobWait<'_>> {
    let mut first: BTreeMap<&str, RunTime> = BTreeMap::new();
    for trace in &history.attempts {
        let known = first.entry(&trace.job).or_insert(RunTime::MAX);
        *known = (*known).min(trace.first());
    }
    let submissions = || history.submissions.iter();
    let mut waits: Vec<JobWait<'_>> = submissions()
        .filter_map(|submission| {
            let until = *first.get(submission.job.as_str())?;
            Some(JobWait { submission, from: submission.acknowledged_at, until, lost: None })
        })
        .collect();
    for (job, from, wait) in restarts(history) {
        let Some(submission) = submissions().find(|it| it.job == job) else { continue };
        let lost = history.attempts.iter().find(|it| it.job == job && it.last() == from);
        waits.push(JobWait { submission, from, until: from + wait, lost });
    }
    waits
}

/// Gangs and jobs that were cancelled only explain why others wait.
fn is_judged(it: &Submission) -> bool {
    it.cancelled_at.is_none() && it.gpus > 0 && it.nodes == 1
}

/// Times that are explained by something else.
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

/// The longest time, within some, in which a node had that many GPUs free.
fn longest_free(
    used: &[GpuUse],
    total: u64,
    wanted: u64,
    (from, until): (RunTime, RunTime),
) -> (RunTime, RunTime) {
    // An end comes before a beginning in the same millisecond.
    let mut changes: Vec<(RunTime, bool, u64)> = Vec::new();
    for (first, last, gpus) in used.iter().filter(|it| it.0 < it.1 && it.0 < until && it.1 > from) {
        changes.push(((*first).max(from), true, *gpus));
        changes.push(((*last).min(until), false, *gpus));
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

/// The longest time for which a node of some sites had room, and the node.
fn longest_room<'a>(
    history: &'a History,
    wait: &JobWait<'_>,
    explained: &[(RunTime, RunTime)],
    sites: impl Fn(&str) -> bool,
) -> Option<(RunTime, RunTime, &'a str)> {
    let span = (wait.from, wait.until);
    let room = |node: &'a crate::history::NodeEnd| {
        let total = u64::from(history.rules.sites.get(&node.site)?.gpus);
        let is_here = |it: &&AttemptTrace| it.site == node.site && it.node == node.node;
        let near = history.attempts.iter().filter(|it| it.first() < span.1).filter(is_here);
        let attempts = near.map(|it| {
            // One that was stopped keeps its GPUs until its lease is surely over.
            let rest = if it.has_ended { 0 } else { history.rules.node_lease * 2 };
            (it.first(), it.last() + rest, it.gpus.len() as u64)
        });
        let bad = history.bad_gpus.iter().filter(|it| it.machine == node.node);
        let bad = bad.map(|it| (it.from, RunTime::MAX, 1));
        let explained = explained.iter().map(|(from, until)| (*from, *until, total));
        let used: Vec<GpuUse> = attempts.chain(bad).chain(explained).collect();
        let (at, lasts) = longest_free(&used, total, wait.submission.gpus.into(), span);
        Some((lasts, at, node.node.as_str()))
    };
    let there = history.nodes.iter().filter(|it| sites(&it.site));
    there.filter_map(room).max().map(|(lasts, at, node)| (at, lasts, node))
}

/// None if no site lends, or the machines are not known.
pub(super) fn own_jobs_have_empty_gpus(history: &History) -> Option<Checked> {
    let shapes = &history.rules.sites;
    let lends = |site: &str| shapes.get(site).is_some_and(|it| it.lends && it.quota.is_none());
    if history.nodes.is_empty() || !shapes.keys().any(|site| lends(site)) {
        return None;
    }
    let waits = waits(history);
    let is_own = |it: &&JobWait<'_>| {
        let Submission { site, only, .. } = it.submission;
        is_judged(it.submission)
            && it.lost.is_none()
            && lends(site)
            && only.as_ref().is_none_or(|only| only == site)
    };
    let mut seen = 0;
    let mut longest = 0;
    let mut broken = Vec::new();
    for wait in waits.iter().filter(is_own) {
        seen += 1;
        if wait.until <= wait.from + START_MILLIS {
            longest = longest.max(wait.until.saturating_sub(wait.from));
            continue;
        }
        let explained = explained(history, wait, &waits, None);
        let home = &wait.submission.site;
        let Some((at, lasts, node)) = longest_room(history, wait, &explained, |site| site == home)
        else {
            continue;
        };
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

/// True if a site was lost to another for longer than all leases.
fn loses(history: &History, fault: &Injected, home: &str, host: &str) -> bool {
    let lost = |site: &str| fault.lost_sites.iter().any(|it| it == site);
    let leases = history.rules.loan + history.rules.node_lease;
    let is_for_home = fault.lost_sites.len() == 1 || lost(home);
    home != host && lost(host) && is_for_home && fault.until >= fault.from + leases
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
        let during = |it: &&Injected| {
            it.from <= lost.last() + MOMENT_MILLIS && lost.last() <= it.until + rules.node_lease
        };
        let mut faults = history.faults.iter().filter(during);
        let Some(fault) = faults.find(|it| loses(history, it, home, &lost.site)) else { continue };
        seen += 1;
        longest = longest.max(wait.until.saturating_sub(fault.from));
        let explained = explained(history, wait, &waits, Some(fault));
        let from = fault.from + rules.loan + rules.node_lease;
        if wait.until <= from + START_MILLIS {
            continue;
        }
        let rest = JobWait { from, ..*wait };
        let may = |site: &str| {
            let lends = rules.sites.get(site).is_some_and(|it| it.lends);
            site != lost.site
                && (site == home || lends)
                && only.as_ref().is_none_or(|only| only == site)
        };
        let Some((at, lasts, node)) = longest_room(history, &rest, &explained, may) else {
            continue;
        };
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
