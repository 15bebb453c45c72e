//! Checks on attempts: exclusive jobs and GPUs, quotas, placement, and GPU health.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Breach, Checked, breach, check};
use crate::history::{AttemptTrace, History, RunTime};

pub(super) const ONE_AT_A_TIME: &str = "two attempts of one job never run at once";
pub(super) const BEGINS_ONCE: &str = "an attempt begins once on each of its nodes";
pub(super) const ONE_OWNER: &str = "a GPU has one owner";
pub(super) const QUOTA: &str = "jobs use no more than their quota at all sites";
pub(super) const SOUND: &str = "nothing starts on a GPU that has failed";
pub(super) const BLAMED: &str = "a GPU is not quarantined for trouble that is none of its own";
pub(super) const PLACE: &str = "jobs run only where they may";

/// How long an agent and its leader may take to detect a failed GPU.
const NOTICE_MILLIS: RunTime = 5_000;
/// How long a thawed machine, which is busy catching up, may run before its watchdog acts.
const WAKE_MILLIS: RunTime = 500;

/// The stretches of execution, except the instant in which a frozen attempt wakes up and is killed.
fn real_stretches(trace: &AttemptTrace) -> impl Iterator<Item = (RunTime, RunTime)> {
    let stretches = trace.stretches.iter().copied().enumerate();
    stretches
        .filter(|(nth, (first, last))| *nth == 0 || last.saturating_sub(*first) > WAKE_MILLIS)
        .map(|(_, stretch)| stretch)
}

/// The first time at which both ran together for longer than their clocks may differ.
fn overlap(one: &AttemptTrace, other: &AttemptTrace, clocks_differ: RunTime) -> Option<RunTime> {
    real_stretches(one)
        .flat_map(|(first, last)| {
            real_stretches(other)
                .filter(move |it| first + clocks_differ < it.1 && it.0 + clocks_differ < last)
                .map(move |it| first.max(it.0))
        })
        .min()
}

fn in_words(trace: &AttemptTrace) -> String {
    let AttemptTrace { job, epoch, node, site, .. } = trace;
    let first = trace.first();
    let last = trace.last();
    format!("{job} (epoch {epoch}) on {node} of {site} from {first} to {last} ms")
}

/// A breach for each pair in a group that overlapped in time, unless `may` allows the pair.
fn at_once(
    groups: &BTreeMap<String, Vec<&AttemptTrace>>,
    clocks_differ: RunTime,
    may: impl Fn(&AttemptTrace, &AttemptTrace) -> bool,
) -> Vec<Breach> {
    let mut found = Vec::new();
    for (key, traces) in groups {
        for (nth, one) in traces.iter().enumerate() {
            for other in traces[nth + 1..].iter().filter(|other| !may(one, other)) {
                if let Some(at) = overlap(one, other, clocks_differ) {
                    let what = format!("{key}: {}, and {}", in_words(one), in_words(other));
                    found.push(breach(&one.job, at, what));
                }
            }
        }
    }
    found
}

pub(super) fn one_at_a_time(history: &History) -> Checked {
    let mut jobs: BTreeMap<String, Vec<&AttemptTrace>> = BTreeMap::new();
    for trace in &history.attempts {
        jobs.entry(trace.job.clone()).or_default().push(trace);
    }
    let seen = format!("{} attempts of {} jobs", history.attempts.len(), jobs.len());
    check("S1", ONE_AT_A_TIME, seen, at_once(&jobs, history.rules.clocks_differ, are_one_gang))
}

fn are_one_gang(one: &AttemptTrace, other: &AttemptTrace) -> bool {
    one.epoch == other.epoch && one.node != other.node
}

pub(super) fn attempts_begin_once(history: &History) -> Checked {
    let mut begun: BTreeMap<(&str, u64, &str), &AttemptTrace> = BTreeMap::new();
    let mut broken = Vec::new();
    for trace in &history.attempts {
        let before = begun.insert((&trace.job, trace.epoch, &trace.node), trace);
        // `one_at_a_time` reports copies that overlap.
        if let Some(before) =
            before.filter(|before| overlap(before, trace, history.rules.clocks_differ).is_none())
        {
            let what = format!("{}, and before that from {} ms", in_words(trace), before.first());
            broken.push(breach(&trace.job, trace.first(), what));
        }
    }
    check("S1", BEGINS_ONCE, format!("{} attempts", history.attempts.len()), broken)
}

pub(super) fn one_owner_for_each_gpu(history: &History) -> Checked {
    let mut gpus: BTreeMap<String, Vec<&AttemptTrace>> = BTreeMap::new();
    for trace in &history.attempts {
        for gpu in &trace.gpus {
            gpus.entry(format!("GPU {gpu} of {} ({})", trace.node, trace.machine))
                .or_default()
                .push(trace);
        }
    }
    // `one_at_a_time` covers two attempts of one job.
    let broken = at_once(&gpus, history.rules.clocks_differ, |one, other| one.job == other.job);
    check("S4", ONE_OWNER, format!("{} GPUs", gpus.len()), broken)
}

fn home_of<'a>(history: &'a History, job: &str) -> Option<&'a String> {
    history.submissions.iter().find(|it| it.job == job).map(|it| &it.site)
}

/// A change in the number of GPUs in use. In the same millisecond, ends sort before starts.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct UsageChange<'a> {
    at: RunTime,
    is_start: bool,
    gpus: i64,
    job: &'a str,
}

pub(super) fn quotas_hold(history: &History) -> Option<Checked> {
    let quotas = &history.rules.quotas;
    let mut broken = Vec::new();
    let mut most = 0;
    for (site, quota) in quotas {
        let mut changes = Vec::new();
        for trace in history.attempts.iter().filter(|it| home_of(history, &it.job) == Some(site)) {
            let gpus = i64::try_from(trace.gpus.len()).unwrap_or(i64::MAX);
            let job = &trace.job;
            for (first, last) in real_stretches(trace) {
                changes.push(UsageChange { at: first, is_start: true, gpus, job });
                changes.push(UsageChange { at: last, is_start: false, gpus: -gpus, job });
            }
        }
        changes.sort();
        let mut used = 0;
        for UsageChange { at, gpus, job, .. } in changes {
            used += gpus;
            most = most.max(used);
            if gpus > 0 && used > i64::try_from(*quota).unwrap_or(i64::MAX) {
                broken.push(breach(
                    job,
                    at,
                    format!("{site} uses {used} GPUs, its quota is {quota}"),
                ));
            }
        }
    }
    let seen = format!("at most {most} GPUs at a time");
    (!quotas.is_empty()).then(|| check("S6", QUOTA, seen, broken))
}

pub(super) fn jobs_stay_where_they_may_run(history: &History) -> Option<Checked> {
    let bound: Vec<_> =
        history.submissions.iter().filter_map(|it| Some((&it.job, it.only.as_ref()?))).collect();
    let mut broken = Vec::new();
    for (job, only) in &bound {
        let elsewhere = history.attempts.iter().filter(|it| it.job == **job && it.site != **only);
        broken.extend(
            elsewhere
                .map(|it| breach(job, it.first(), format!("{}; only {only} may", in_words(it)))),
        );
    }
    (!bound.is_empty()).then(|| check("S7", PLACE, format!("{} jobs", bound.len()), broken))
}

pub(super) fn sound_gpus_stay(history: &History) -> Option<Checked> {
    let broken = history.blamed_gpus.iter().map(|it| {
        let machine = &it.machine;
        let gpu = &it.gpu;
        breach(machine, it.at, format!("GPU {gpu} of {machine} is quarantined: {}", it.why))
    });
    let seen = format!("{} looks at GPUs that had trouble", history.sound_gpus);
    (history.sound_gpus > 0).then(|| check("bound", BLAMED, seen, broken.collect()))
}

pub(super) fn bad_gpus_stay_empty(history: &History) -> Option<Checked> {
    let mut broken = Vec::new();
    for bad in &history.bad_gpus {
        let wrong = history.attempts.iter().filter(|trace| {
            trace.machine == bad.machine
                && trace.gpus.contains(&bad.gpu)
                && (bad.from + NOTICE_MILLIS..bad.until).contains(&trace.first())
        });
        broken.extend(wrong.map(|it| {
            let what = format!("{}; its GPU {} failed at {} ms", in_words(it), bad.gpu, bad.from);
            breach(&it.job, it.first(), what)
        }));
    }
    let seen = format!("{} failed GPUs", history.bad_gpus.len());
    (!history.bad_gpus.is_empty()).then(|| check("S8", SOUND, seen, broken))
}
