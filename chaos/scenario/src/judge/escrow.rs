//! Grants between sites: the GPUs that a host reports as granted, against their actual use.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use super::{Checked, breach, check};
use crate::history::{AttemptTrace, GrantRead, History};

pub(super) const ESCROW: &str = "a GPU is used by the site that has it";

/// True if the attempt ran for the whole time from the query to its response.
fn runs_through(trace: &AttemptTrace, read: &GrantRead) -> bool {
    trace.stretches.iter().any(|(first, last)| *first < read.asked_at && read.answered_at < *last)
}

fn is_bad(history: &History, trace: &AttemptTrace, gpu: &str) -> bool {
    history.bad_gpus.iter().any(|bad| bad.machine == trace.machine && bad.gpu == gpu)
}

/// None if the run queried no grants.
pub(super) fn grants_are_kept(history: &History) -> Option<Checked> {
    let home: BTreeMap<&str, &str> =
        history.submissions.iter().map(|it| (it.job.as_str(), it.site.as_str())).collect();
    let mut own = 0;
    let mut lent = 0;
    let mut broken = Vec::new();
    for read in &history.grants {
        let here = history.attempts.iter().filter(|it| it.site == read.site);
        for trace in here.filter(|it| runs_through(it, read)) {
            let Some(home) = home.get(trace.job.as_str()) else { continue };
            for gpu in trace.gpus.iter().filter(|gpu| !is_bad(history, trace, gpu)) {
                let key = format!("{}/{gpu}", trace.node);
                let granted_to = read.granted.get(&key).map(alloc::string::String::as_str);
                *(if *home == read.site { &mut own } else { &mut lent }) += 1;
                let owner = granted_to.unwrap_or(&read.site);
                if owner != *home {
                    let what =
                        format!("{} of {home} runs on GPU {key}, which {owner} has", trace.job);
                    broken.push(breach(&trace.job, read.asked_at, what));
                }
            }
        }
    }
    let seen = format!("GPUs in use were looked at {own} times at home, {lent} times at a peer");
    (!history.grants.is_empty()).then(|| check("S5", ESCROW, seen, broken))
}
