//! Checks that submissions and reads are linearizable.
//!
//! Jobs are only ever added, and each only advances: from epoch to epoch, and to one end. A run is
//! therefore linearizable if each read returns everything that was acknowledged or returned before
//! the read began.

use alloc::collections::BTreeMap;
use alloc::format;

use super::{Checked, breach, check};
use crate::history::{History, JobStanding, RunTime, is_over};

pub(super) const NEVER_BACK: &str = "an answer knows all that was said before it";

/// A job's progress as an ordered value: an end is final, and epochs only increase.
fn progress(standing: &JobStanding) -> (bool, u64) {
    (is_over(&standing.state), standing.epoch)
}

pub(super) fn answers_never_go_back(history: &History) -> Checked {
    let mut broken = alloc::vec::Vec::new();
    // The furthest progress that any client has observed of each job, and when.
    let mut observed: BTreeMap<&str, (RunTime, (bool, u64))> = history
        .submissions
        .iter()
        .filter(|it| !it.may_be_lost)
        .map(|it| (it.job.as_str(), (it.acknowledged_at, (false, 0))))
        .collect();
    let home: BTreeMap<&str, &str> =
        history.submissions.iter().map(|it| (it.job.as_str(), it.site.as_str())).collect();
    for read in &history.reads {
        let site = read.site.as_str();
        let known = observed
            .iter_mut()
            .filter(|(job, (at, _))| home.get(*job) == Some(&site) && *at <= read.asked_at);
        for (job, (at, furthest)) in known {
            let shown = read.jobs.get(*job).map(progress);
            let what = match shown {
                Some(shown) if shown >= *furthest => {
                    (*at, *furthest) = (read.answered_at, shown);
                    continue;
                }
                Some(_) => "goes back in it",
                None => "is missing in it",
            };
            let what = format!(
                "{site} was asked at {} ms: {job}, known since {at} ms, {what}",
                read.asked_at
            );
            broken.push(breach(job, read.answered_at, what));
        }
    }
    check("S2", NEVER_BACK, format!("{} answers", history.reads.len()), broken)
}
