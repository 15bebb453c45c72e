//! Checks that the uploads, results, logs and checkpoints of jobs are kept.

use alloc::format;
use alloc::vec::Vec;

use super::{Checked, breach, check};
use crate::history::{AttemptTrace, History, JobFiles, RunTime};

const UPLOADS: &str = "no upload is lost";
const RESULTS: &str = "no result file is lost";
const LOGS: &str = "a log lacks at most the last 10 s of a lost node";
const OUTPUTS: &str = "a job that resumes keeps its outputs, or has a gap";
const CHECKPOINTS: &str = "a restart uses one of the last two checkpoints";

/// For this long, a node may have the only copy of what a job has written.
const SEND_MILLIS: RunTime = 10_000;

/// Empty if no job has files.
pub(super) fn all(history: &History) -> Vec<Checked> {
    if history.files.is_empty() {
        return Vec::new();
    }
    Vec::from([
        uploads(history),
        results(history),
        logs(history),
        checkpoints(history),
        outputs(history),
    ])
}

fn uploads(history: &History) -> Checked {
    let broken = history.files.iter().filter_map(|JobFiles { job, upload_error, .. }| {
        Some(breach(job, 0, format!("the upload of {job}: {}", upload_error.as_ref()?)))
    });
    check("files", UPLOADS, format!("{} uploads", history.files.len()), broken.collect())
}

fn results(history: &History) -> Checked {
    let mut seen = 0;
    let mut broken = Vec::new();
    for JobFiles { job, result_error, .. } in &history.files {
        let has_succeeded = history.ends.iter().any(|it| it.job == *job && it.exit_code == Some(0));
        let ended = history.attempts.iter().rfind(|it| it.job == *job && it.has_ended);
        let Some(ended) = ended else { continue };
        if !has_succeeded || ended.last() >= sent_until(history, ended) {
            continue;
        }
        seen += 1;
        if let Some(error) = result_error {
            broken.push(breach(job, ended.last(), format!("the result of {job}: {error}")));
        }
    }
    check("files", RESULTS, format!("{seen} results"), broken)
}

fn logs(history: &History) -> Checked {
    let mut printed = 0;
    let mut logged = 0;
    let mut broken = Vec::new();
    for JobFiles { job, attempts, .. } in &history.files {
        for (epoch, attempt) in attempts {
            printed += attempt.printed.len();
            logged += attempt.logged;
            let Some(&at) = attempt.printed.get(attempt.logged) else { continue };
            if trace(history, job, *epoch).is_some_and(|it| at < sent_until(history, it)) {
                let what = format!(
                    "the log of {job} (epoch {epoch}) has {} of {} lines",
                    attempt.logged,
                    attempt.printed.len()
                );
                broken.push(breach(job, at, what));
            }
        }
    }
    check("files", LOGS, format!("{logged} of {printed} lines"), broken)
}

fn checkpoints(history: &History) -> Checked {
    let mut seen = 0;
    let mut broken = Vec::new();
    for JobFiles { job, attempts, .. } in &history.files {
        let mut saved = Vec::from([0]);
        for (epoch, attempt) in attempts {
            seen += usize::from(saved.len() > 1);
            let restored = attempt.restored;
            let last_two = &saved[saved.len().saturating_sub(2)..];
            if !last_two.contains(&restored) {
                let at = attempt.printed.first().copied().unwrap_or_default();
                let what = format!(
                    "{job} (epoch {epoch}) starts with {restored} ms of work, and had saved {last_two:?}"
                );
                broken.push(breach(job, at, what));
            }
            // An attempt abandons the checkpoints after the one that it starts with.
            saved.retain(|it| *it <= restored);
            saved.extend(&attempt.saved);
        }
    }
    check("files", CHECKPOINTS, format!("{seen} restarts after a checkpoint"), broken)
}

/// A job without a checkpoint starts from the beginning, and writes its outputs again.
fn outputs(history: &History) -> Checked {
    let mut resumed = 0;
    let mut gaps = 0;
    let mut broken = Vec::new();
    for JobFiles { job, attempts, has_gap, .. } in &history.files {
        let has_succeeded = history.ends.iter().any(|it| it.job == *job && it.exit_code == Some(0));
        if !has_succeeded || attempts.values().all(|attempt| attempt.restored == 0) {
            continue;
        }
        resumed += 1;
        gaps += usize::from(*has_gap);
        let incomplete =
            attempts.iter().filter(|(_, it)| it.missing_rows > 0 && !it.saved.is_empty());
        for (epoch, attempt) in incomplete.filter(|_| !has_gap) {
            let at = attempt.printed.last().copied().unwrap_or_default();
            let what =
                format!("the results of {job} lack {} rows of epoch {epoch}", attempt.missing_rows);
            broken.push(breach(job, at, what));
        }
    }
    check("S10", OUTPUTS, format!("{resumed} jobs that resumed, {gaps} with a gap"), broken)
}

fn trace<'a>(history: &'a History, job: &str, epoch: u64) -> Option<&'a AttemptTrace> {
    history.attempts.iter().find(|it| it.job == job && it.epoch == epoch)
}

/// What the attempt wrote before this time must be kept.
fn sent_until(history: &History, trace: &AttemptTrace) -> RunTime {
    let lost = history.lost_disks.iter().filter(|it| it.machine == trace.node);
    let lost_at = lost.map(|it| it.at).filter(|at| *at >= trace.first());
    // A power loss also discards output, and shows only as an attempt without an end.
    let interrupted_at = (!trace.has_ended).then(|| trace.last());
    lost_at.chain(interrupted_at).min().map_or(RunTime::MAX, |at| at.saturating_sub(SEND_MILLIS))
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::history::{AttemptFiles, JobEnd, LostDisk};
    use crate::judge::judge;

    /// A job that is interrupted on `n1` at 30 s, and ends on `n2` at 70 s.
    fn restarted() -> History {
        let mut history = History::default();
        let mut files = JobFiles { job: "j".into(), ..JobFiles::default() };
        for (epoch, from, restored) in [(1, 0, 0), (2, 40_000, 30)] {
            history.attempts.push(AttemptTrace {
                job: "j".into(),
                epoch,
                node: format!("n{epoch}"),
                stretches: vec![(from, from + 30_000)],
                has_ended: epoch == 2,
                ..AttemptTrace::default()
            });
            let saved = vec![restored + 10, restored + 20, restored + 30];
            let printed = vec![from, from + 19_999, from + 20_000, from + 30_000];
            files.attempts.insert(
                epoch,
                AttemptFiles { restored, saved, printed, logged: 4, missing_rows: 0 },
            );
        }
        history.files.push(files);
        let state = "finished".into();
        history.ends.push(JobEnd { job: "j".into(), state, exit_code: Some(0), epoch: 2 });
        history
    }

    fn attempt(history: &mut History, epoch: u64) -> &mut AttemptFiles {
        history.files[0].attempts.entry(epoch).or_default()
    }

    fn broken(history: &History) -> Vec<&'static str> {
        let checks = judge(history).checks.into_iter();
        checks.filter(|check| !check.broken.is_empty()).map(|check| check.what).collect()
    }

    #[test]
    fn every_job_keeps_its_upload_and_a_successful_one_its_result() {
        let mut history = restarted();
        assert!(broken(&history).is_empty());
        history.files[0].upload_error = Some("gone".into());
        history.files[0].result_error = Some("gone".into());
        assert_eq!(broken(&history), [UPLOADS, RESULTS]);
        history.ends[0].exit_code = None;
        assert_eq!(broken(&history), [UPLOADS]);
    }

    #[test]
    fn rows_of_an_earlier_attempt_may_be_missing_only_with_a_gap() {
        let mut history = restarted();
        attempt(&mut history, 1).missing_rows = 1;
        assert_eq!(broken(&history), [OUTPUTS]);
        history.files[0].has_gap = true;
        assert!(broken(&history).is_empty());
    }

    #[test]
    fn an_interrupted_attempt_may_lose_ten_seconds_of_its_log() {
        let mut history = restarted();
        attempt(&mut history, 1).logged = 2;
        assert!(broken(&history).is_empty());
        attempt(&mut history, 1).logged = 1;
        assert_eq!(broken(&history), [LOGS]);
    }

    #[test]
    fn an_ended_attempt_may_lose_files_only_if_its_node_is_lost_at_once() {
        let mut history = restarted();
        history.files[0].result_error = Some("lost".into());
        attempt(&mut history, 2).logged = 3;
        for (machine, at) in [("n1", 71_000), ("n2", 39_000), ("n2", 80_001)] {
            history.lost_disks.push(LostDisk { machine: machine.into(), at });
            assert_eq!(broken(&history), [RESULTS, LOGS]);
        }
        history.lost_disks.push(LostDisk { machine: "n2".into(), at: 80_000 });
        assert!(broken(&history).is_empty());
    }

    #[test]
    fn only_the_last_two_checkpoints_may_be_restored() {
        let mut history = restarted();
        attempt(&mut history, 2).restored = 20;
        assert!(broken(&history).is_empty());
        for restored in [0, 10, 25] {
            attempt(&mut history, 2).restored = restored;
            assert_eq!(broken(&history), [CHECKPOINTS]);
        }
    }

    #[test]
    fn an_abandoned_checkpoint_is_not_among_the_last_two() {
        let mut history = restarted();
        attempt(&mut history, 2).restored = 20;
        attempt(&mut history, 2).saved = vec![31];
        attempt(&mut history, 3).restored = 20;
        assert!(broken(&history).is_empty());
        attempt(&mut history, 3).restored = 30;
        assert_eq!(broken(&history), [CHECKPOINTS]);
    }
}
