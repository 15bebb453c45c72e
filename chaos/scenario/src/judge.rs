//! The verdict on a run, derived from the jobs' own records and the responses to clients.

mod attempts;
mod bounds;
mod counterexample;
mod escrow;
mod files;
mod final_state;
mod idle_capacity;
mod linearizability;
mod recovery;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde::Serialize;

use crate::history::{History, Injected, RunTime};
pub use counterexample::counterexample;
pub use recovery::Recovery;

/// The result of a run in one word.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    Held,
    Broken,
    /// No promise was broken, but a fault had no effect, so the run is inconclusive.
    Unknown,
}

/// One promise, and the run's evidence for or against it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Checked {
    /// As in the manual's list of promises; `files` for stored files; `bound` for a scenario's own.
    pub promise: &'static str,
    pub what: &'static str,
    /// How much evidence was examined.
    pub seen: String,
    pub broken: Vec<Breach>,
}

/// A violation of a promise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Breach {
    pub what: String,
    /// The affected job. Empty if there is none.
    pub job: String,
    pub at: RunTime,
}

/// The complete result of a run.
#[derive(Debug, Clone, Serialize)]
pub struct Judgement {
    pub verdict: Verdict,
    pub checks: Vec<Checked>,
    /// Faults that hit nothing, and why.
    pub missed: Vec<String>,
    /// The longest time that a submission waited to be acknowledged, in milliseconds.
    pub longest_submission: RunTime,
    /// The recovery times after each fault.
    pub recoveries: Vec<Recovery>,
}

/// Longer than the interval between two lines of a task's record.
const MOMENT_MILLIS: RunTime = 1_000;

/// Judges a run.
#[must_use]
pub fn judge(history: &History) -> Judgement {
    let mut checks = Vec::from([
        attempts::one_at_a_time(history),
        attempts::attempts_begin_once(history),
        final_state::all_jobs_end(history),
        final_state::ends_are_true(history),
        final_state::results_are_kept(history),
        attempts::one_owner_for_each_gpu(history),
        linearizability::answers_never_go_back(history),
        final_state::requests_count_once(history),
        final_state::sites_take_jobs_again(history),
        final_state::programs_run_on(history),
    ]);
    checks.extend(final_state::goes_to_its_end(history));
    checks.extend(attempts::quotas_hold(history));
    checks.extend(attempts::jobs_stay_where_they_may_run(history));
    checks.extend(escrow::grants_are_kept(history));
    checks.extend(idle_capacity::own_jobs_have_empty_gpus(history));
    checks.extend(idle_capacity::jobs_leave_a_lost_site(history));
    checks.extend(attempts::bad_gpus_stay_empty(history));
    checks.extend(attempts::sound_gpus_stay(history));
    checks.extend(final_state::cancels_take_effect(history));
    checks.extend(final_state::nodes_are_back(history));
    checks.extend(files::all(history));
    checks.extend(bounds::all(history));
    let mut missed: Vec<String> =
        history.faults.iter().filter_map(|it| why_missed(history, it)).collect();
    if !history.faults.is_empty() && history.faults.iter().all(|fault| fault.hit.is_empty()) {
        missed.push("all faults: none found a machine".to_string());
    }
    if bounds::lacks_restart(history) {
        missed.push("all faults: no job with `restartsWithin` was restarted".to_string());
    }
    let verdict = if checks.iter().any(|check| !check.broken.is_empty()) {
        Verdict::Broken
    } else if missed.is_empty() {
        Verdict::Held
    } else {
        Verdict::Unknown
    };
    let waits = history.submissions.iter().map(|it| it.acknowledged_at.saturating_sub(it.asked_at));
    Judgement {
        verdict,
        checks,
        missed,
        longest_submission: waits.max().unwrap_or_default(),
        recoveries: recovery::recoveries(history),
    }
}

fn why_missed(history: &History, fault: &Injected) -> Option<String> {
    if !fault.missed.is_empty() {
        return Some(format!("{}: {}", fault.fault, fault.missed));
    }
    // An attempt that stops without an end lost its lease, or its process.
    let until = fault.until + history.rules.node_lease;
    let mut cut_short = history.attempts.iter().filter(|it| !it.has_ended);
    // The last line may be a moment older than the fault.
    let from = fault.from.saturating_sub(MOMENT_MILLIS);
    let ran_out = cut_short.any(|it| (from..=until).contains(&it.last()));
    (fault.outlasts_leases && !ran_out)
        .then(|| format!("{}: it outlasts a lease, and no lease ran out", fault.fault))
}

fn check(promise: &'static str, what: &'static str, seen: String, broken: Vec<Breach>) -> Checked {
    Checked { promise, what, seen, broken }
}

fn breach(job: &str, at: RunTime, what: String) -> Breach {
    Breach { what, job: job.to_string(), at }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::history::{
        AttemptTrace, BadGpu, BlamedGpu, Crash, GrantRead, JobEnd, JobStanding, NodeEnd, RunRules,
        SiteRead, Submission,
    };
    use crate::scenario::SiteShape;

    fn ran(job: &str, epoch: u64, node: &str, stretch: (u64, u64)) -> AttemptTrace {
        AttemptTrace {
            job: job.into(),
            epoch,
            site: "berlin".into(),
            node: node.into(),
            machine: node.into(),
            gpus: vec!["0".into()],
            stretches: vec![stretch],
            has_ended: true,
        }
    }

    fn good() -> History {
        History {
            submissions: vec![Submission {
                job: "j1".into(),
                site: "berlin".into(),
                asked_at: 10,
                acknowledged_at: 50,
                ..Submission::default()
            }],
            attempts: vec![ran("j1", 1, "n1", (100, 200)), ran("j1", 2, "n2", (300, 400))],
            ends: vec![JobEnd {
                job: "j1".into(),
                state: "finished".into(),
                exit_code: Some(0),
                epoch: 2,
            }],
            ..History::default()
        }
    }

    fn broken(history: &History) -> Vec<&'static str> {
        let checks = judge(history).checks.into_iter();
        checks.filter(|check| !check.broken.is_empty()).map(|check| check.what).collect()
    }

    #[test]
    fn a_good_run_holds_and_reports_the_longest_submission() {
        let judged = judge(&good());
        assert_eq!((judged.verdict, judged.longest_submission), (Verdict::Held, 40));
    }

    #[test]
    fn a_bound_on_the_restarts_of_a_load_needs_a_restart_in_time() {
        let mut history = good();
        history.submissions[0].restarts_within = Some(100);
        assert_eq!(judge(&history).verdict, Verdict::Unknown);
        history.attempts[0].has_ended = false;
        assert_eq!(judge(&history).verdict, Verdict::Held);
        history.submissions[0].restarts_within = Some(99);
        assert_eq!(broken(&history), [bounds::RESTART]);
    }

    #[test]
    fn attempts_that_run_at_once_are_found() {
        let mut twice = good();
        twice.attempts[1].stretches[0].0 = 150;
        assert_eq!(broken(&twice), [attempts::ONE_AT_A_TIME]);
        let mut copied = good();
        copied
            .attempts
            .push(AttemptTrace { machine: "other".into(), ..ran("j1", 2, "n2", (300, 400)) });
        assert_eq!(broken(&copied), [attempts::ONE_AT_A_TIME]);
        let mut again = good();
        again.attempts.push(ran("j1", 2, "n2", (500, 600)));
        assert_eq!(broken(&again), [attempts::BEGINS_ONCE]);
        let mut shared = good();
        shared.attempts.push(ran("j2", 1, "n2", (350, 360)));
        assert_eq!(broken(&shared), [attempts::ONE_OWNER]);
        let mut gang = good();
        gang.attempts.push(ran("j1", 2, "n3", (290, 410)));
        assert_eq!(judge(&gang).verdict, Verdict::Held);
    }

    #[test]
    fn a_frozen_attempt_does_not_run_and_may_wake_for_an_instant() {
        let mut frozen = good();
        frozen.attempts[0] = AttemptTrace { has_ended: false, ..ran("j1", 1, "n1", (100, 200)) };
        frozen.attempts[0].stretches.push((350, 380));
        assert_eq!(judge(&frozen).verdict, Verdict::Held);
        frozen.attempts[0].stretches[1] = (310, 2_000);
        assert_eq!(broken(&frozen), [attempts::ONE_AT_A_TIME]);
    }

    #[test]
    fn lost_jobs_and_false_ends_are_found() {
        let mut forgotten = good();
        forgotten.ends.clear();
        assert_eq!(broken(&forgotten), [final_state::ALL_END, final_state::KEPT]);
        let mut still = good();
        still.attempts.iter_mut().for_each(|it| it.has_ended = false);
        still.ends[0].state = "running".into();
        still.ends[0].exit_code = None;
        assert_eq!(broken(&still), [final_state::ALL_END]);
        let mut untrue = good();
        untrue.attempts.iter_mut().for_each(|it| it.has_ended = false);
        assert_eq!(broken(&untrue), [final_state::TRUE]);
        let mut dropped = good();
        dropped.ends[0].state = "lost".into();
        dropped.ends[0].exit_code = None;
        assert_eq!(broken(&dropped), [final_state::ALL_END, final_state::KEPT]);
        let mut late = good();
        late.attempts[1].has_ended = false;
        assert_eq!(judge(&late).verdict, Verdict::Held);
    }

    #[test]
    fn quotas_places_cancels_and_nodes_are_checked_where_a_scenario_has_them() {
        let mut over = good();
        over.rules.quotas.insert("berlin".into(), 1);
        over.submissions.push(Submission { job: "j2".into(), ..over.submissions[0].clone() });
        over.attempts.push(ran("j2", 1, "n3", (320, 330)));
        assert!(broken(&over).contains(&attempts::QUOTA));
        let mut elsewhere = good();
        elsewhere.submissions[0].only = Some("giga".into());
        assert_eq!(broken(&elsewhere), [attempts::PLACE]);
        let mut sick = good();
        sick.attempts[1].stretches[0] = (9_000, 9_900);
        let bad = BadGpu { machine: "n2".into(), gpu: "0".into(), from: 250, until: 20_000 };
        sick.bad_gpus.push(bad);
        assert_eq!(broken(&sick), [attempts::SOUND]);
        let mut deaf = good();
        deaf.rules.node_lease = 10;
        deaf.submissions[0].cancelled_at = Some(60);
        deaf.attempts[1].stretches[0].1 = 90_000;
        assert_eq!(broken(&deaf), [final_state::CANCEL]);
        let mut crashed = good();
        let machine = "c1".to_string();
        let said = "panicked".to_string();
        crashed.crashes.push(Crash { machine, said, at: 5, has_reason: true });
        assert_eq!(judge(&crashed).verdict, Verdict::Held);
        crashed.crashes[0].has_reason = false;
        assert_eq!(broken(&crashed), [final_state::CRASH]);
        let mut twice = good();
        twice.strays.push("j7".into());
        assert_eq!(broken(&twice), [final_state::ONCE]);
        let mut deaf_site = good();
        deaf_site.refusals.push("berlin does not take j9".into());
        assert_eq!(broken(&deaf_site), [final_state::TAKES]);
        let mut gone = good();
        let site = "berlin".into();
        let node = "n1".into();
        gone.nodes.push(NodeEnd { site, node, state: "silent".into() });
        assert_eq!(broken(&gone), [final_state::NODES]);
    }

    #[test]
    fn a_sound_gpu_that_is_quarantined_is_found() {
        let mut history = History { sound_gpus: 4, ..good() };
        assert_eq!(judge(&history).verdict, Verdict::Held);
        let machine = "n1".into();
        let gpu = "0".into();
        let why = "it was hot".into();
        history.blamed_gpus.push(BlamedGpu { machine, gpu, at: 300, why });
        assert_eq!(broken(&history), [attempts::BLAMED]);
    }

    #[test]
    fn gpus_that_are_granted_to_one_site_and_used_by_another_are_found() {
        let mut history = good();
        let granted = [("n1/0".to_string(), "giga".to_string())].into();
        let site = "berlin".into();
        let asked_at = 150;
        let answered_at = 160;
        history.grants.push(GrantRead { site, asked_at, answered_at, granted });
        assert_eq!(broken(&history), [escrow::ESCROW]);
        history.submissions[0].site = "giga".into();
        assert_eq!(judge(&history).verdict, Verdict::Held);
        history.grants[0].granted.clear();
        assert_eq!(broken(&history), [escrow::ESCROW]);
        // The attempt ended while the answer was on its way.
        history.grants[0].answered_at = 210;
        assert_eq!(judge(&history).verdict, Verdict::Held);
    }

    /// Two sites with a node each: a job of `berlin` ran at `giga` until 5 s, and again from 60 s.
    fn lost() -> History {
        let mut history = good();
        history.rules = RunRules { node_lease: 6_000, loan: 20_000, ..RunRules::default() };
        let shape = SiteShape {
            controllers: 1,
            nodes: 1,
            gpus: 2,
            lends: true,
            emulated: false,
            hollow: false,
            stores: false,
            quota: None,
        };
        for (site, node) in [("berlin", "n1"), ("giga", "n2")] {
            history.rules.sites.insert(site.into(), shape);
            let site = site.into();
            let node = node.into();
            history.nodes.push(NodeEnd { site, node, state: "ready".into() });
        }
        (history.submissions[0].gpus, history.submissions[0].nodes) = (1, 1);
        let away = ran("j1", 1, "n2", (100, 5_000));
        history.attempts = vec![
            AttemptTrace { site: "giga".into(), has_ended: false, ..away },
            ran("j1", 2, "n1", (60_000, 61_000)),
        ];
        history.faults.push(Injected {
            fault: "kill giga/all".into(),
            from: 5_000,
            until: 58_000,
            hit: vec!["n2".into()],
            lost_sites: vec!["giga".into()],
            ..Injected::default()
        });
        history
    }

    #[test]
    fn a_job_that_stays_at_a_lost_site_is_found() {
        let mut history = lost();
        assert_eq!(broken(&history), [idle_capacity::LEAVES]);
        history.attempts[1].stretches[0].0 = 40_000;
        assert_eq!(judge(&history).verdict, Verdict::Held);
        // No GPU was free earlier.
        history = lost();
        let busy =
            AttemptTrace { gpus: vec!["0".into(), "1".into()], ..ran("j2", 1, "n1", (10, 59_000)) };
        history.attempts.push(busy);
        assert_eq!(judge(&history).verdict, Verdict::Held);
    }

    #[test]
    fn a_job_that_waits_beside_empty_gpus_of_its_site_is_found() {
        let mut history = lost();
        history.faults.clear();
        history.attempts.remove(0);
        assert_eq!(broken(&history), [idle_capacity::EMPTY]);
        // The GPUs may be held for an earlier job.
        let first =
            Submission { job: "j0".into(), acknowledged_at: 20, ..history.submissions[0].clone() };
        history.submissions.push(first);
        history.attempts.push(ran("j0", 1, "n2", (59_000, 59_500)));
        history.ends.push(JobEnd { job: "j0".into(), epoch: 1, ..history.ends[0].clone() });
        let judged = judge(&history);
        let found = judged.checks.iter().find(|it| it.what == idle_capacity::EMPTY).unwrap();
        assert_eq!((found.broken.len(), found.broken[0].job.as_str()), (1, "j0"));
    }

    fn read(asked_at: RunTime, answered_at: RunTime, epoch: u64, state: &str) -> SiteRead {
        SiteRead {
            site: "berlin".into(),
            asked_at,
            answered_at,
            leader: None,
            jobs: [("j1".into(), JobStanding { epoch, state: state.into() })].into(),
        }
    }

    #[test]
    fn a_stale_read_is_found() {
        let mut history = good();
        history.reads = vec![read(20, 60, 1, "running"), read(70, 80, 2, "finished")];
        assert_eq!(judge(&history).verdict, Verdict::Held);
        history.reads.push(read(90, 95, 1, "running"));
        assert_eq!(broken(&history), [linearizability::NEVER_BACK]);
        history.reads[2].jobs.clear();
        assert_eq!(broken(&history), [linearizability::NEVER_BACK]);
        // A read that began before the acknowledgement may miss the job.
        history.reads = vec![SiteRead { jobs: [].into(), ..read(40, 60, 1, "") }];
        assert_eq!(judge(&history).verdict, Verdict::Held);
    }

    #[test]
    fn bounds_count_only_if_they_are_given() {
        let mut slow = good();
        slow.attempts[0].has_ended = false;
        assert_eq!(judge(&slow).verdict, Verdict::Held);
        slow.rules.submission_within = Some(30);
        slow.rules.restart_within = Some(90);
        slow.rules.undisturbed = true;
        slow.submissions[0].starts_within = Some(20);
        assert_eq!(
            broken(&slow),
            [bounds::SUBMISSION, bounds::RESTART, bounds::UNDISTURBED, bounds::START]
        );
    }

    #[test]
    fn a_fault_that_hit_nothing_leaves_the_verdict_open() {
        let mut history = good();
        let mut fault = Injected {
            fault: "cut a <-> b".into(),
            until: 1_000,
            hit: vec!["a".into()],
            ..Injected::default()
        };
        history.faults.push(fault.clone());
        assert_eq!(judge(&history).verdict, Verdict::Held);
        fault.outlasts_leases = true;
        history.faults[0] = fault.clone();
        assert_eq!(judge(&history).verdict, Verdict::Unknown);
        history.attempts[0].has_ended = false;
        assert_eq!(judge(&history).verdict, Verdict::Held);
        history.faults[0].missed = "nobody led".into();
        assert_eq!(judge(&history).verdict, Verdict::Unknown);
    }

    #[test]
    fn a_counterexample_has_only_its_job_and_nearby_faults() {
        let mut history = good();
        history.attempts[1].stretches[0].0 = 150;
        history.attempts.push(ran("j2", 1, "n7", (120, 180)));
        let near = Injected {
            fault: "kill berlin/node".into(),
            from: 120,
            until: 180,
            ..Injected::default()
        };
        let far =
            Injected { fault: "cut".into(), from: 90_000, until: 99_000, ..Injected::default() };
        history.faults = vec![near, far];
        let judged = judge(&history);
        let broken = judged.checks.iter().flat_map(|it| &it.broken).next().unwrap();
        let events = counterexample(&history, broken);
        let events: Vec<&str> = events.iter().map(|(_, what)| what.as_str()).collect();
        assert!(events.iter().any(|it| it.contains("kill berlin/node")), "{events:?}");
        assert!(!events.iter().any(|it| it.contains("cut") || it.contains("n7")), "{events:?}");
        assert!(events[0].contains("submitted"), "{events:?}");
    }
}
